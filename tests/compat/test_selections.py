"""Selections keep the results of 0.11.0 and 0.12.0, unless a release dropped one of the words."""

import json
from collections import Counter
from random import Random

from tests.compat import selecting
from tests.compat.released_version import Version0110, Version0120, run_there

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


def had_dropped_word(command, hosts, words):
    if "role!=" in words and not any("role!" in host["tags"] for host in hosts):
        return True  # it held for every host
    if command == "roll" and "5002" in words and all(host["name"] != "5002" for host in hosts):
        return True  # a port was ignored
    keys = [word.partition("=")[0] for word in {*words} if "=" in word]
    return command in ("roll", "event") and len({*keys}) < len(keys)  # only the last value counted


def test_released_selections_keep_their_results():
    rng = Random(1)
    cases = [draw_case(rng) for _ in range(2000)]
    released = json.loads(run_there(Version0110.commit, selecting.__file__, text=json.dumps(cases)))
    compared = Counter()
    for case, before in zip(cases, released, strict=True):
        for command, now in selecting.select_everywhere(*case).items():
            if before[command] and not had_dropped_word(command, *case):
                assert now == before[command], (command, *case)
                compared[command] += 1
    assert all(compared[command] > 100 for command in released[0])


def has_unknown_name_beside_state(hosts, words):
    """0.12.0 dropped such a name, unless it differed from a known one only in its numbers."""
    states = {"ok", "healthy", "suspect", "dead"}
    known = " ".join(host["name"] or "" for host in hosts)
    names = [word for word in words if word not in states and not {*word} & {*"=*?.:"}]
    return not states.isdisjoint(words) and any(name not in known for name in names)


def test_selections_keep_the_results_of_0_12_0_even_if_empty():
    rng = Random(2)
    cases = [draw_case(rng) for _ in range(2000)]
    released = json.loads(run_there(Version0120.commit, selecting.__file__, text=json.dumps(cases)))
    for case, before in zip(cases, released, strict=True):
        for command, now in selecting.select_everywhere(*case).items():
            if command in ("members", "watch") and not now and has_unknown_name_beside_state(*case):
                continue
            assert now == before[command], (command, *case)
