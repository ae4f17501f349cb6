"""An outage is described consistently in alerts, the web UI and the shell."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from random import Random
from time import time
from typing import Any

import pytest
from msgspec.structs import replace

from gossip.alerts.formatting import AlertContext, compose_alert
from gossip.alerts.incidents import Incident
from gossip.alerts.scheduler import PendingAlert
from gossip.commands import show
from gossip.commands.explain import read_cluster_state
from gossip.commands.registry import run_command
from gossip.core.events import MemberUnblocked
from gossip.core.views import member_text, outage, outage_text
from gossip.core.views.history import History, HistoryEntry
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.web.cluster_feed import build_host_rows, build_timeline, summarize_cluster
from tests.support.fake_node import FakeNodeApi

AGO_S = 720.0
WALL = time()


def make_host(number: int, **fields: Any) -> MemberView:
    """Return one of twelve hosts in three racks, two of which are databases."""
    tags = {"rack": "abc"[(number - 1) // 4], "role": "db" if number in (3, 4) else "web"}
    return MemberView(f"10.0.0.{number}:5001", 0, 1, 0.0, name=f"m{number}", tags=tags, **fields)


def dead(*numbers: int, why: str = "timeout", ago_s: float = AGO_S, **fields: Any) -> list[MemberView]:
    return [make_host(each, status="dead", blacklisted=why, gone_s=ago_s, **fields) for each in numbers]


def failing(number: int, **services: str) -> MemberView:
    table = tuple(FailingCheck(name, int(WALL - AGO_S), why) for name, why in services.items())
    return make_host(number, ill="", ill_since=int(WALL - AGO_S), failing=table)


class Node(FakeNodeApi):
    """A node that sees the given hosts as dead or unhealthy, and the rest of the twelve as healthy."""

    def __init__(self, problems: Sequence[MemberView]) -> None:
        super().__init__()
        self.found = problems
        self.gone = [view for view in problems if view.tombstone_status is not None]
        self.blocked = [replace(view, retry_in_s=1.0) for view in self.gone]
        self.address = Address.parse("10.0.0.1:5001")
        self.history = History(self.address, lambda member: None, 0.0)

    def members(self) -> list[MemberView]:
        ill = {view.address: view for view in self.found}
        everybody = [ill.get(each.address, each) for each in map(make_host, range(1, 13))]
        first, *others = [view for view in everybody if view.tombstone_status is None]
        return [replace(first, is_own=True), *others]


def causes_alert(view: MemberView) -> bool:
    """Return whether a host's condition causes an alert."""
    is_unhealthy = bool(view.failing or view.more_failing or view.unsteady_s is not None)
    return view.drained is None and (
        view.tombstone_status in ("dead", "misbehaving") or (view.tombstone_status is None and is_unhealthy)
    )


def format_alert(node: Node) -> str:
    """Return the alert that the node would send for all problems that it sees."""
    found, incidents = [view for view in node.found if causes_alert(view)], []
    for view in found:
        is_calm = view.failing or view.more_failing or (view.gone_s or 0.0) >= 60
        lasts_s = (None if is_calm else view.unsteady_s) or view.gone_s or AGO_S
        times = 2 if view.tombstone_status else 3 if view.unsteady_s is not None else 1
        for service in member_text.get_failure_reasons(view) or [""]:
            at = WALL - lasts_s
            incidents.append(Incident(view.entry.address, service, False, 0.0, at, 0.0, times))
    is_few = outage.is_probably_isolated(
        len(node.members()), [view for view in node.gone if causes_alert(view)]
    )
    return compose_alert(
        PendingAlert("lost", incidents, is_few), AlertContext(node.members(), WALL, node.gone)
    ).text


T = f"since {member_text.format_utc_clock(WALL - AGO_S)} UTC"
LATELY = f"since {member_text.format_utc_clock(WALL - 90)} UTC"
JUST = f"since {member_text.format_utc_clock(WALL - 30)} UTC"
LATER = f"since {member_text.format_utc_clock(WALL - 120)} UTC"
AGES = f"since {member_text.format_utc_clock(WALL - 72_000)} UTC, 20 hours ago"
LONG_AGO = f"since {member_text.format_time_with_age(WALL - 90_000, WALL)}"
WEB = [each for each in range(1, 13) if each not in (3, 4)]


@pytest.mark.parametrize(
    ("found", "headline", "more"),
    [
        (dead(5), f"m5 is dead {T}", ["it doesn't answer", "9 of 10 with role web still work."]),
        (dead(5, why="refused"), f"gossipd on m5 is dead {T}", ["the machine runs", "address 10.0.0.5:5001"]),
        (dead(5, 6, 7, 8), f"Rack b is cut off {T}", ["4 of 12 machines, among them m5"]),
        (dead(5, 6, 7, 8, why="reset"), f"Rack b is dead {T}", ["4 of 12 machines, among them m5"]),
        (dead(3, 4), f"2 of 12 machines are dead {T}", ["m3 and m4", "No db is left."]),
        (dead(5, 6, 7, 8, 12), f"5 of 12 machines are dead {T}", ["rack b and m12"]),
        (
            [*dead(5, 6, 7, 8, why="reset"), *dead(9, ago_s=120)],
            f"m9 is dead {LATER}",
            [f"Rack b is dead {T}: 4 of 12 machines", "5 of 10 with role web still work."],
        ),
        (dead(*range(5, 13)), f"Rack a can't reach the 8 others, such as m5, {T}", []),
        (dead(5, ago_s=30, unsteady_s=90.0), f"m5 comes and goes {LATELY}", ["ust now it doesn't answer"]),
        (dead(5, ago_s=30, unsteady_s=30.0), f"m5 comes and goes {JUST}", ["ust now it doesn't answer"]),
        (
            [failing(2, web="HTTP 503")],
            f"web fails on m2 {T}",
            ["HTTP 503", "Its role is web, its address 10"],
        ),
        ([failing(2, disk="full; db fails: no")], f"disk fails on m2 {T}", ["full; db fails: no"]),
        ([failing(each, web="slow") for each in (1, 5, 9)], f"web fails on 3 of 12 machines {T}", ["(slow)"]),
        (
            [replace(failing(2, web="x"), more_failing=7)],
            f"web fails on m2 {T}",
            ["And 7 other services fail."],
        ),
        ([replace(failing(2), more_failing=1, ill="lost")], f"A service fails on m2 {T}", ["lost"]),
        ([replace(failing(2), more_failing=3, ill="lost")], f"3 services fail on m2 {T}", ["lost"]),
        (
            [view for each in range(6, 13) for view in dead(each, ago_s=90_000 * each)],  # one a day
            f"m6 is dead since {member_text.format_time_with_age(WALL - 540_000, WALL)}",
            ["m7 is dead since"],
        ),
        (
            [replace(view, status="misbehaving") for view in dead(5, why="misbehaving")],
            f"m5 is shut out {T}",
            ["it spread lies"],
        ),
        (
            [
                *dead(5, 6, why="reset", ago_s=33),
                *dead(9, unsteady_s=32.0, ago_s=32),
                *dead(7, 8, why="reset", ago_s=31),
            ],
            f"m9 comes and goes since {member_text.format_utc_clock(WALL - 32)} UTC",
            [f"Rack b is dead since {member_text.format_utc_clock(WALL - 33)} UTC: 4 of 12 machines"],
        ),
        (dead(5, why="no gossip"), f"m5 is dead {T}", ["it can't be called: no gossip"]),
        (dead(5, ago_s=90_000), f"m5 is dead {LONG_AGO}", ["it doesn't answer"]),
        ([failing(2, web="", db="")], f"web fails on m2 {T}", [f"db fails on m2 {T}."]),
        ([failing(2, web="It broke.")], f"web fails on m2 {T}", ["It broke. Its role is"]),
        ([failing(2, web="e" * 60)], f"web fails on m2 {T}", [f"{'e' * 60}. Its role is"]),
        ([failing(each, db="slow") for each in range(1, 13)], f"db fails on all 12 machines {T}", ["slow"]),
        (dead(3), f"m3 is dead {T}", ["1 of 2 with role db still works."]),
        (
            [*dead(5, 6), *dead(9, 10, 11, 12, why="refused", ago_s=AGO_S - 30)],
            f"gossipd on rack c is dead since {member_text.format_utc_clock(WALL - AGO_S + 30)} UTC",
            ["the machines run", f"2 of 12 machines are dead {T}: m5 and m6."],
        ),
        (dead(5, ago_s=72_000), f"m5 is dead {AGES}", ["it doesn't answer"]),
    ],
    ids=count(),  # the sentences have the time, and all workers must find the same tests
)
def test_alerts_web_ui_and_shell_agree(
    monkeypatch: pytest.MonkeyPatch, found: list[MemberView], headline: str, more: list[str]
) -> None:
    monkeypatch.setattr(show, "time", lambda: WALL)
    node = Node(found)
    now = read_cluster_state(node, WALL)
    hosts = build_host_rows(node, now, WALL)  # type: ignore[arg-type]
    page = summarize_cluster(now, hosts, [])
    text, status = format_alert(node), " ".join(run_command(node, "status").lines[1:])
    assert page.headline == f"{headline}." and page.is_unhealthy
    assert text.startswith(headline) and status.startswith(headline)
    for each in more:
        assert each in text
        assert outage_text.capitalize_first(each) in " ".join(page.detail) or each in " ".join(page.detail)
    assert "M3" not in " ".join(page.detail)  # it is called m3
    for view in found:
        output = run_command(node, f"explain {view.address}").lines[0]
        assert f" {hosts[view.address].health} " in output, (output, hosts[view.address])


def arbitrary_host(rng: Random, number: int) -> MemberView:
    """Return a host in an arbitrary condition."""
    why, ago_s = rng.choice(("timeout", "refused", "reset", "odd")), rng.choice((30.0, 40.0, 720.0, 90_000.0))
    drained = {"drained": "new disk", "ill": "", "ill_since": int(WALL - ago_s)}
    services = {
        name: rng.choice(("", "HTTP 503")) for name in rng.sample(("web", "db", "disk"), rng.randint(0, 2))
    }
    ill = replace(failing(number, **services), more_failing=rng.choice((0, 0, 1, 4)))
    lost = dead(number, why=why, ago_s=ago_s, unsteady_s=rng.choice((None, None, 90.0)))[0]
    return rng.choice(
        [
            make_host(number),
            make_host(number, unsteady_s=50.0),
            make_host(number, **drained),
            lost,
            lost,
            replace(lost, drained="new disk", ill_since=int(WALL - ago_s)),
            replace(lost, status=rng.choice(("misbehaving", "left", "blocked")), unsteady_s=None),
            ill if ill.failing or ill.more_failing else make_host(number),
        ]
    )


def test_alerts_web_ui_and_shell_agree_for_arbitrary_conditions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(show, "time", lambda: WALL)
    for seed in range(300):
        rng = Random(seed)
        node = Node([arbitrary_host(rng, number) for number in rng.sample(range(2, 13), rng.randint(1, 7))])
        now = read_cluster_state(node, WALL)
        page = summarize_cluster(now, build_host_rows(node, now, WALL), [])  # type: ignore[arg-type]
        status = " ".join(run_command(node, "status").lines[1:])
        if any(map(causes_alert, node.found)):
            output = page.headline.removesuffix(".")
            assert status.startswith(output) and format_alert(node).startswith(output), seed
        else:
            assert not status and not page.is_unhealthy, seed


def test_history_reads_the_same_in_the_web_ui_and_the_shell() -> None:
    node = Node(dead(5, 6, 7, 8, 9))
    for number, why in ((5, "timeout"), (6, "unreachable"), (7, "timeout"), (8, "timeout")):
        view = make_host(number)
        node.history._add(HistoryEntry(WALL, "dead", view.entry.address, f"m{number}", why))
    node.history._add(HistoryEntry(WALL + 100, "dead", make_host(9).entry.address, "m9", "refused"))
    everyone = [*node.members(), *node.gone]
    lines = [f"{each.who} {each.what}" for each in build_timeline(node.history.entries_by_id(), everyone)]
    assert lines == ["Rack b is cut off: 4 machines don't answer", "m9 is dead: it refuses connections"]
    shown = [" ".join(line.split()[1:]) for line in run_command(node, "history").lines]
    assert shown == lines


def test_history_distinguishes_shared_names_and_forgotten_from_blocked() -> None:
    node, (a, b, c) = Node([]), [make_host(number).entry.address for number in (5, 6, 7)]
    for member, name in ((a, "m5"), (b, "m5"), (c, "c")):
        node.history._add(HistoryEntry(WALL, "blocked" if member == c else "dead", member, name, "refused"))
    for member in (a, b, c):
        node.history.handle_event(MemberUnblocked(member), WALL + 60)
    assert [" ".join(line.split()[1:]) for line in run_command(node, "history").lines] == [
        "m5 (10.0.0.5:5001) and m5 (10.0.0.6:5001) are dead: they refuse connections",
        "c was blocked by hand",
        "m5 (10.0.0.5:5001) and m5 (10.0.0.6:5001) were forgotten by hand",
        "c is no longer blocked",
    ]


@pytest.mark.parametrize(
    ("fields", "headline", "more"),
    [
        ({}, "All 12 machines are well.", []),
        ({"failures": 1}, "All 12 machines are well.", []),  # for some seconds
        (
            {"ill": "", "ill_since": int(WALL - AGO_S), "drained": "new disk"},
            "11 machines are well, 1 drained.",
            [f"m5 is drained {T}: new disk."],
        ),
        (
            {
                "status": "dead",
                "blacklisted": "timeout",
                "gone_s": 9.0,
                "ill_since": int(WALL - AGO_S),
                "drained": "new disk",
            },
            "11 machines are well, 1 drained.",
            [f"m5 is drained {T}: new disk; doesn't answer."],
        ),
    ],
)
def test_the_web_ui_reports_a_healthy_cluster(fields: dict[str, Any], headline: str, more: list[str]) -> None:
    node = Node([make_host(5, **fields)])
    now = read_cluster_state(node, WALL)
    page = summarize_cluster(now, build_host_rows(node, now, WALL), [])  # type: ignore[arg-type]
    assert (page.headline, page.detail, page.is_unhealthy) == (headline, more, False)
    assert len(run_command(node, "status").lines) == 1
    output = run_command(node, "explain 10.0.0.5:5001").lines[0]
    assert ("drained" in output) == ("drained" in headline)


def test_an_ambiguous_name_comes_with_the_address() -> None:
    old, new = dead(5)[0], replace(dead(6)[0], name="m5")
    assert format_alert(Node([old, new])).startswith(
        f"2 of 12 machines are dead {T}: m5 (10.0.0.5:5001) and m5 (10."
    )
    node = Node([new])
    node.gone.append(replace(old, status="left"))
    assert format_alert(node).startswith(
        f"m5 (10.0.0.6:5001) is dead {T}: it doesn't answer. Its role is web. "
    )
