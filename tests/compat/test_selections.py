"""Selections keep the results of the releases since 0.11.0, apart from the differences listed here."""

import json
from collections import Counter
from random import Random
from typing import NamedTuple

import pytest

from tests.compat import selecting
from tests.compat.released_version import ALL_RELEASED, Version0110, Version0120, Version0130, run_there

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


def list_problems(host):
    """Return the words for a host's problems, beginning with the one that starts its health column."""
    status = "suspect" if host["failures"] else host.get("status", "ok")
    problems = [] if status == "ok" else [status]
    if host.get("drained") is not None and status != "left":
        problems.append("drained")
    if host.get("failing"):
        problems += [*host["failing"], "failing"]
        if host["drained"] is None:
            problems.append("unhealthy")
    return problems


class Difference(NamedTuple):
    """A `host` that only today's code lists, if it `is_added`, or that only a release lists."""

    hosts: list
    words: list
    host: dict
    is_added: bool

    @property
    def conditions(self):
        """The words that are no tag or pattern, and are not found in a name or address."""
        known = " ".join(f"{host['name']} {host['address']}" for host in self.hosts)
        return [word for word in self.words if not {*word} & {*"=*?"} and word not in known]

    def asks_about_unknown_host(self):
        """`db-1 healthy` and `cache dead` list nobody. 0.12.0 ignored the unknown name."""
        others = {*self.conditions} - _STATES
        if not others or _STATES.isdisjoint(self.conditions):
            return False
        if any("=" not in word and word not in self.conditions for word in self.words):
            return False
        failing = {check for host in self.hosts for check in host.get("failing", ())}
        return bool(_HEALTHY & {*self.words}) or (self.conditions[0] in others and not others & failing)


def omits_hosts_for_unknown_name(change):
    """A question about an unknown host is not answered with other hosts."""
    return not change.is_added and change.asks_about_unknown_host()


def omits_failing_check_beside_healthy(change):
    """`web http healthy` does not list the hosts that fail http."""
    matched = {*change.words} & {*list_problems(change.host)}
    return not change.is_added and _HEALTHY & {*change.words} and matched and matched <= {*_CHECKS}


def finds_problem_behind_another(change):
    """0.12.0 matched only the start of the health column, and so missed a second check or `unhealthy`."""
    matched = {*change.words} & {*list_problems(change.host)[1:]}
    return change.is_added and matched and not change.asks_about_unknown_host()


def finds_one_of_several_problems(change):
    """In `http disk`, 0.13.0 hid hosts if disk passed everywhere, or if another host failed both checks."""
    if not change.is_added or _HEALTHY & {*change.words} or change.asks_about_unknown_host():
        return False
    conditions = {*change.conditions}
    return len(conditions) > 1 and conditions - _STATES and conditions & {*list_problems(change.host)}


# The permitted differences, which concern only `members` and `watch`. Each must occur. The reading of bare
# words is frozen, so later releases get no entry.
PERMITTED = {
    Version0120: [
        omits_hosts_for_unknown_name,
        omits_failing_check_beside_healthy,
        finds_problem_behind_another,
    ],
    Version0130: [finds_one_of_several_problems],
}


@pytest.mark.parametrize("release", ALL_RELEASED[ALL_RELEASED.index(Version0120) :])
def test_selections_differ_from_a_release_only_as_permitted(release):
    rng = Random(2)
    cases = [draw(rng) for draw in (draw_case, draw_trouble) for _ in range(2000)]
    released = json.loads(run_there(release.commit, selecting.__file__, text=json.dumps(cases)))
    permitted = PERMITTED.get(release, [])
    occurred = set()
    for (hosts, words), results in zip(cases, released, strict=True):
        by_address = {host["address"]: host for host in hosts}
        for command, now in selecting.select_everywhere(hosts, words).items():
            before = results[command]
            if command not in ("members", "watch") or {*now} == {*before}:
                assert now == before, (command, words, hosts)
                continue
            for address in {*now} ^ {*before}:
                change = Difference(hosts, words, by_address[address], is_added=address in now)
                reasons = {reason for reason in permitted if reason(change)}
                assert reasons, f"{command}: {change}"
                occurred |= reasons
    assert occurred == {*permitted}
