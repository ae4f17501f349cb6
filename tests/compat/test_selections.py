"""Selections give the results of the latest release, apart from the listed differences."""

import json
from collections import Counter
from random import Random

from tests.compat import selecting
from tests.compat.differences import assert_listed
from tests.compat.released_version import PREVIOUS, run_there

_NAMES = ["web-1", "web-10", "web-2", "web", "db-1", "5002", "w*", "role=db", "dead", None]
_IPS = ["10.0.0.1", "10.0.0.10", "10.0.1.2", "10.0.1.3", "[fd00::1]"]
_KEYS = ["role", "role", "zone", "role!"]
_VALUES = ["web", "web", "webs", "db", "w*", "=db", "a,b"]
_WORDS = [
    *filter(None, _NAMES),
    *("web-*", "*-1", "*1", "*", "?b*", "eb", "1", "10.0.0.1", "10.0.1", "10.0.1.*", "[fd00::1]:5001"),
    *("fd00::1", "ok", "healthy", "suspect", "joined"),
    *(f"{key}={value}" for key in _KEYS for value in (*_VALUES, "", "*b")),
]
_CHECKS = ["http", "disk", "cert"]
_PROBLEMS = ["dead", "left", "drained", "suspect"]
_HEALTHY = {"ok", "healthy"}
_ANY_CHECK = {"unhealthy", "failing"}
_STATES = {*_PROBLEMS, *_HEALTHY, *_ANY_CHECK}


def draw_case(rng):
    hosts = [
        {
            "address": f"{ip}:{rng.choice([5001, 5002])}",
            "name": rng.choice(_NAMES),
            "tags": {rng.choice(_KEYS): rng.choice(_VALUES) for _ in range(2)},
            "failures": rng.choice([0, 0, 1]),
        }
        for ip in _IPS
    ]
    return hosts, rng.choices(_WORDS, k=rng.choice([1, 2, 2, 3]))


def draw_trouble(rng):
    """Draw hosts that fail checks, are drained or are gone, and a question about them."""
    hosts = []
    for ip, name in zip(_IPS, ["web-1", "web-2", "web-3", "db-1", "lb-1"], strict=True):
        host = {"address": f"{ip}:5001", "name": name, "tags": {"role": name[:-2]}}
        host["status"] = rng.choices(["ok", "suspect", "dead", "left"], [7, 1, 2, 1])[0]
        host["failures"] = int(host["status"] == "suspect")
        host["drained"] = rng.choice([None, None, None, ""])
        if host["status"] in ("ok", "suspect"):
            host["failing"] = rng.sample(_CHECKS, rng.choice([0, 0, 1, 2]))
        hosts.append(host)
    words = rng.choice(["", "", "*", "web", "web db", "db-1", "role=web", "role!=db", "cache"]).split()
    words += rng.choices([*_CHECKS * 3, *_PROBLEMS, *sorted(_STATES)], k=rng.choice([1, 2, 2, 3]))
    if rng.random() < 0.3:
        rng.shuffle(words)
    return hosts, words


def test_selections_keep_their_results():
    rng = Random(2)
    cases = [draw(rng) for draw in (draw_case, draw_trouble) for _ in range(2000)]
    released = json.loads(run_there(PREVIOUS.commit, selecting.__file__, text=json.dumps(cases)))
    compared = Counter()
    changes = []
    for (hosts, words), before in zip(cases, released, strict=True):
        for command, now in selecting.select_everywhere(hosts, words).items():
            compared[command] += bool(before[command])
            if now != before[command]:
                changes.append(f"{command} {' '.join(words)}: was {before[command]}; now {now}")
    assert_listed("selections", changes)
    assert all(compared[command] > 100 for command in released[0])
