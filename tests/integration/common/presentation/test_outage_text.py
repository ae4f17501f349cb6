"""An outage is described consistently in alerts, the web UI and the shell."""

import re
from collections.abc import Sequence
from itertools import count
from random import Random
from time import time
from typing import Any

import pytest
from msgspec.structs import replace

from gossip.common.presentation import member_text, outage, outage_text
from gossip.core.states import Cause
from gossip.core.views.history import History
from gossip.core.views.models import HistoryEntry, MemberView
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.features.alerts.formatting import AlertContext, compose_alert
from gossip.features.alerts.incidents import Incident
from gossip.features.alerts.scheduler import PendingAlert
from gossip.features.web.cluster_feed import build_host_rows, build_timeline
from gossip.server.commands import show
from gossip.server.commands.registry import run_command
from gossip.server.problems.cluster_state import read_cluster_state
from tests.support.core import changes
from tests.support.fake_node import FakeNodeApi
from tests.support.problems import read_outages_in_status, summarize_page

AGO_S = 720.0
WALL = time()


def make_host(number: int, **fields: Any) -> MemberView:
    """Return one of twelve hosts in three racks, two of which are databases."""
    tags = {"rack": "abc"[(number - 1) // 4], "role": "db" if number in (3, 4) else "web"}
    return MemberView(f"10.0.0.{number}:5001", 0, 1, 0.0, name=f"m{number}", tags=tags, **fields)


def dead(*numbers: int, why: str = "timeout", ago_s: float = AGO_S, **fields: Any) -> list[MemberView]:
    return [
        make_host(each, status="dead", blacklisted=why, tombstone_age_s=ago_s, **fields) for each in numbers
    ]


def failing(number: int, **services: str) -> MemberView:
    table = tuple(FailingCheck(name, int(WALL - AGO_S), why) for name, why in services.items())
    return make_host(
        number, unhealthy_reason="", usable=False, unhealthy_since=int(WALL - AGO_S), failing=table
    )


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
    is_unhealthy = bool(view.failing or view.more_failing or view.flapping_s is not None)
    return view.drained is None and (
        view.tombstone_status in ("dead", "misbehaving") or (view.tombstone_status is None and is_unhealthy)
    )


def format_alert(node: Node) -> str:
    """Return the alert that the node would send for all problems that it sees."""
    found, incidents = [view for view in node.found if causes_alert(view)], []
    for view in found:
        is_calm = view.failing or view.more_failing or (view.tombstone_age_s or 0.0) >= 60
        lasts_s = (None if is_calm else view.flapping_s) or view.tombstone_age_s or AGO_S
        times = 2 if view.tombstone_status else 3 if view.flapping_s is not None else 1
        for service in member_text.get_failure_reasons(view) or [""]:
            at = WALL - lasts_s
            incidents.append(Incident(view.entry.address, service, False, 0.0, at, 0.0, times))
    is_few = outage.is_probably_isolated(
        len(node.members()), [view for view in node.gone if causes_alert(view)]
    )
    return compose_alert(
        PendingAlert("lost", incidents, is_few), AlertContext(node.members(), WALL, node.gone)
    ).text


def strip_identity(alert: str) -> str:
    """Remove the role and address, which only alerts add to a host's name."""
    return re.sub(r" \(role \w+, [\d.:]+\)", "", alert)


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
        (dead(5), f"m5 has been dead {T}", ["no response", "Still healthy: web 9/10."]),
        (dead(5, why="refused"), f"gossipd on m5 has been dead {T}", ["The host is still up."]),
        (dead(5, 6, 7, 8), f"Rack b has been unresponsive {T}", ["m5, m6, m7, m8."]),
        (dead(5, 6, 7, 8, why="reset"), f"Rack b has been dead {T}", ["m5, m6, m7, m8."]),
        (dead(3, 4), f"2 of 12 hosts have been dead {T}", ["m3, m4", "No db host is known to be healthy."]),
        (
            dead(5, 6, 7, 8, 12),
            f"5 of 12 hosts have been dead {T}",
            ["m5, m6, m7, m8, m12. This includes every host in rack b."],
        ),
        (
            [*dead(5, 6, 7, 8, why="reset"), *dead(9, ago_s=120)],
            f"m9 has been dead {LATER}",
            [f"Rack b has been dead {T}: m5, m6, m7, m8.", "Still healthy: web 5/10."],
        ),
        (dead(*range(5, 13)), f"Rack a has been unable to reach 8 other hosts {T}", []),
        (
            dead(5, ago_s=30, flapping_s=90.0),
            f"m5 has been flapping {LATELY}",
            ["t is currently dead (no response)"],
        ),
        (
            dead(5, ago_s=30, flapping_s=30.0),
            f"m5 has been flapping {JUST}",
            ["t is currently dead (no response)"],
        ),
        (
            [failing(2, web="HTTP 503")],
            f"Health check web has been failing on m2 {T}",
            ["HTTP 503"],
        ),
        (
            [failing(2, disk="full; db fails: no")],
            f"Health check disk has been failing on m2 {T}",
            ["full; db fails: no"],
        ),
        (
            [failing(each, web="slow") for each in (1, 5, 9)],
            f"Health check web has been failing on 3 of 12 hosts {T}",
            ["m1, m5, m9. Reason: slow"],
        ),
        (
            [replace(failing(2, web="x"), more_failing=7)],
            f"Health check web has been failing on m2 {T}",
            ["7 more health checks are failing."],
        ),
        (
            [replace(failing(2), more_failing=1, unhealthy_reason="lost")],
            f"A health check has been failing on m2 {T}",
            ["lost"],
        ),
        (
            [replace(failing(2), more_failing=3, unhealthy_reason="lost")],
            f"3 health checks have been failing on m2 {T}",
            ["lost"],
        ),
        (
            [view for each in range(6, 13) for view in dead(each, ago_s=90_000 * each)],  # one a day
            f"m6 has been dead since {member_text.format_time_with_age(WALL - 540_000, WALL)}",
            ["m7 has been dead since"],
        ),
        (
            [replace(view, status="misbehaving") for view in dead(5, why="misbehaving")],
            f"m5 has been blacklisted {T}",
            ["misbehaving (sent false information)"],
        ),
        (
            [
                *dead(5, 6, why="reset", ago_s=33),
                *dead(9, flapping_s=32.0, ago_s=32),
                *dead(7, 8, why="reset", ago_s=31),
            ],
            f"Rack b has been dead since {member_text.format_utc_clock(WALL - 33)} UTC",
            ["m5, m6, m7, m8.", f"m9 has been flapping since {member_text.format_utc_clock(WALL - 32)} UTC"],
        ),
        (dead(5, why="no gossip"), f"m5 has been dead {T}", ["probe failed: no gossip"]),
        (dead(5, ago_s=90_000), f"m5 has been dead {LONG_AGO}", ["no response"]),
        (
            [failing(2, web="", db="")],
            f"Health check web has been failing on m2 {T}",
            [f"Health check db has been failing on m2 {T}."],
        ),
        ([failing(2, web="It broke.")], f"Health check web has been failing on m2 {T}", ["It broke."]),
        ([failing(2, web="e" * 60)], f"Health check web has been failing on m2 {T}", [f"{'e' * 60}."]),
        (
            [failing(each, db="slow") for each in range(1, 13)],
            f"Health check db has been failing on all 12 hosts {T}",
            ["slow"],
        ),
        (dead(3), f"m3 has been dead {T}", ["Still healthy: db 1/2."]),
        (
            [*dead(5, 6), *dead(9, 10, 11, 12, why="refused", ago_s=AGO_S - 30)],
            f"gossipd in rack c has been dead since {member_text.format_utc_clock(WALL - AGO_S + 30)} UTC",
            [
                "The hosts are still up: m9, m10, m11, m12.",
                f"2 of 12 hosts have been dead {T}: m5, m6.",
            ],
        ),
        (dead(5, ago_s=72_000), f"m5 has been dead {AGES}", ["no response"]),
    ],
    ids=count(),  # the sentences have the time, and all workers must find the same tests
)
def test_alerts_web_ui_and_shell_agree(
    monkeypatch: pytest.MonkeyPatch, found: list[MemberView], headline: str, more: list[str]
) -> None:
    monkeypatch.setattr(show, "time", lambda: WALL)
    node = Node(found)
    now = read_cluster_state(node, WALL)
    hosts = build_host_rows(node, now, WALL)
    page = summarize_page(node, WALL)
    text, status = strip_identity(format_alert(node)), read_outages_in_status(node)
    assert page.headline == f"{headline}." and page.is_unhealthy
    assert text.startswith(headline) and status.startswith(headline)
    below = " ".join([*page.detail, *(each.message for each in page.problems)])
    for each in more:
        assert each in text
        assert outage_text.capitalize_first(each) in below or each in below
    if len(found) == 1:
        (only,) = found
        assert f"{only.name} (role {only.tags['role']}, {only.address})" in format_alert(node)
        assert f"Role: {only.tags['role']}. Address: {only.address}." in page.detail
    assert "M3" not in below  # it is called m3
    for view in found:
        output = run_command(node, f"explain {view.address}").lines[0]
        assert f" {member_text.format_label(hosts[view.address].health)} " in output, (
            output,
            hosts[view.address],
        )


def arbitrary_host(rng: Random, number: int) -> MemberView:
    """Return a host in an arbitrary condition."""
    why, ago_s = rng.choice(("timeout", "refused", "reset", "odd")), rng.choice((30.0, 40.0, 720.0, 90_000.0))
    drained = {"drained": "new disk", "unhealthy_reason": "", "unhealthy_since": int(WALL - ago_s)}
    services = {
        name: rng.choice(("", "HTTP 503")) for name in rng.sample(("web", "db", "disk"), rng.randint(0, 2))
    }
    ill = replace(failing(number, **services), more_failing=rng.choice((0, 0, 1, 4)))
    lost = dead(number, why=why, ago_s=ago_s, flapping_s=rng.choice((None, None, 90.0)))[0]
    return rng.choice(
        [
            make_host(number),
            make_host(number, flapping_s=50.0),
            make_host(number, **drained),
            lost,
            lost,
            replace(lost, drained="new disk", unhealthy_since=int(WALL - ago_s)),
            replace(lost, status=rng.choice(("misbehaving", "left", "blocked")), flapping_s=None),
            ill if ill.failing or ill.more_failing else make_host(number),
        ]
    )


def test_alerts_web_ui_and_shell_agree_for_arbitrary_conditions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(show, "time", lambda: WALL)
    monkeypatch.setattr(Node, "absent", lambda self: [])  # departures have an alert of their own
    for seed in range(300):
        rng = Random(seed)
        node = Node([arbitrary_host(rng, number) for number in rng.sample(range(2, 13), rng.randint(1, 7))])
        page = summarize_page(node, WALL)
        status = read_outages_in_status(node)
        if any(map(causes_alert, node.found)):
            output = page.headline.removesuffix(".")
            assert status.startswith(output) and strip_identity(format_alert(node)).startswith(output), seed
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
    assert lines == ["Rack b is unresponsive: no response from 4 hosts", "m9 is dead: connection refused"]
    shown = [" ".join(line.split()[1:]) for line in run_command(node, "history").lines]
    assert shown == lines


def test_history_distinguishes_shared_names_and_forgotten_from_blocked() -> None:
    node, (a, b, c) = Node([]), [make_host(number).entry.address for number in (5, 6, 7)]
    for member, name in ((a, "m5"), (b, "m5"), (c, "c")):
        node.history._add(HistoryEntry(WALL, "blocked" if member == c else "dead", member, name, "refused"))
    for member in (a, b, c):
        node.history.handle_event(changes.forgotten(member, Cause.RETIRED), WALL + 60)
    assert [" ".join(line.split()[1:]) for line in run_command(node, "history").lines] == [
        "m5 (10.0.0.5:5001) and m5 (10.0.0.6:5001) are dead: connection refused",
        "c was blocked by an operator",
        "m5 (10.0.0.5:5001) and m5 (10.0.0.6:5001) were forgotten by an operator",
        "c is no longer blocked",
    ]


@pytest.mark.parametrize(
    ("fields", "headline", "more"),
    [
        ({}, "All 12 hosts are healthy.", []),
        ({"failures": 1}, "All 12 hosts are healthy.", []),  # for some seconds
        (
            {"unhealthy_reason": "", "unhealthy_since": int(WALL - AGO_S), "drained": "new disk"},
            "11 hosts are healthy, 1 drained.",
            [f"m5 has been drained {T}: new disk."],
        ),
        (
            {
                "status": "dead",
                "blacklisted": "timeout",
                "tombstone_age_s": 9.0,
                "unhealthy_since": int(WALL - AGO_S),
                "drained": "new disk",
            },
            "11 hosts are healthy, 1 drained.",
            [f"m5 has been drained {T}: new disk; no response."],
        ),
    ],
)
def test_the_web_ui_reports_a_healthy_cluster(fields: dict[str, Any], headline: str, more: list[str]) -> None:
    node = Node([make_host(5, **fields)])
    page = summarize_page(node, WALL)
    assert (page.headline, page.detail, page.is_unhealthy) == (headline, [], False)
    assert [each.message for each in page.problems] == more
    assert not read_outages_in_status(node)
    output = run_command(node, "explain 10.0.0.5:5001").lines[0]
    assert ("drained" in output) == ("drained" in headline)


def starting(number: int) -> MemberView:
    """Return a host whose check `web` fails, but is still within `health.startup_s`."""
    view = failing(number, web="HTTP 503")
    return replace(view, starting=view.failing, excused=("web",))


@pytest.mark.parametrize(
    ("others", "headline", "title"),
    [
        ([], "11 hosts are healthy, 1 starting.", "1 starting"),
        ([failing(6, web="HTTP 500")], f"Health check web has been failing on m6 {T}.", "1 unhealthy: m6"),
    ],
    ids=["alone", "beside an outage"],
)
def test_the_web_ui_shows_a_starting_host_but_not_as_an_outage(
    others: list[MemberView], headline: str, title: str
) -> None:
    node: Any = Node([starting(5), *others])
    page = summarize_page(node, WALL)
    assert (page.headline, page.title, page.is_unhealthy) == (headline, title, bool(others))
    assert page.problems[-1].message == f"m5 has been starting {T}: waiting for health check web (HTTP 503)."


def test_an_alert_does_not_name_a_starting_host() -> None:
    """That host would get no recovery alert."""
    broken = failing(6, web="HTTP 500")
    incident = Incident(broken.entry.address, "web", False, 0.0, WALL - AGO_S, 0.0, 1)
    context = AlertContext(Node([starting(5), broken]).members(), WALL)
    text = strip_identity(compose_alert(PendingAlert("lost", [incident], False), context).text)
    assert text == f"Health check web has been failing on m6 {T}: HTTP 500. Still healthy: web 8/10."


def test_an_ambiguous_name_comes_with_the_address() -> None:
    old, new = dead(5)[0], replace(dead(6)[0], name="m5")
    assert format_alert(Node([old, new])).startswith(
        f"2 of 12 hosts have been dead {T}: m5 (10.0.0.5:5001), m5 (10."
    )
    node = Node([new])
    node.gone.append(replace(old, status="left"))
    assert format_alert(node).startswith(f"m5 (role web, 10.0.0.6:5001) has been dead {T}: no response. ")


@pytest.mark.parametrize(
    ("found", "sentence"),
    [
        (dead(5, 6, 7, 8), "m5, m6, m7, m8."),
        ([failing(5, web="db.lan is down")], "db.lan is down."),
        ([replace(failing(5, web="vega is full"), name="vega")], "vega is full."),
        ([failing(5, web="disk is full")], "Disk is full."),
    ],
)
def test_a_name_keeps_its_case_at_the_start_of_a_sentence(found, sentence):
    assert summarize_page(Node(found), WALL).detail[0] == sentence


CUT = dead(*range(7, 13))


@pytest.mark.parametrize(
    "unrelated",
    [
        dead(6, why="refused", ago_s=AGO_S + 30),
        dead(6, why="refused", ago_s=AGO_S + 1),
        dead(6, why="refused", ago_s=60),
        dead(6, ago_s=AGO_S + 30),
        dead(6, ago_s=AGO_S - 30),
        dead(6, ago_s=90_000),
        dead(6, accepts_connections=True),
        [replace(view, status="misbehaving") for view in dead(6, why="misbehaving", ago_s=AGO_S + 5)],
        [make_host(6, flapping_s=AGO_S + 100)],
    ],
    ids=count(),
)
def test_a_partition_has_neither_the_date_nor_the_host_of_another_failure(
    monkeypatch: pytest.MonkeyPatch, unrelated: list[MemberView]
) -> None:
    monkeypatch.setattr(show, "time", lambda: WALL)
    node = Node([*unrelated, *CUT])
    partition, other = read_cluster_state(node, WALL).outages
    assert (partition.kind, partition.since) == ("silent", WALL - AGO_S)
    assert [view.name for view in partition.hosts] == [view.name for view in CUT]
    assert [view.name for view in other.hosts] == ["m6"]
    for text in (format_alert(node), read_outages_in_status(node), summarize_page(node, WALL).headline):
        assert f"unable to reach 6 other hosts {T}" in text


def test_a_flapping_host_behind_a_partition_does_not_date_it() -> None:
    node = Node([*dead(6, ago_s=10, flapping_s=200.0), *dead(*range(7, 13), ago_s=10)])
    (partition,) = read_cluster_state(node, WALL).outages
    assert (partition.since, len(partition.hosts)) == (WALL - 10, 7)


@pytest.mark.parametrize("numbers", [range(5, 9), range(5, 13)], ids=["a rack", "most hosts"])
def test_hung_processes_are_not_blamed_on_the_network(numbers: range) -> None:
    node = Node(dead(*numbers, accepts_connections=True))
    status = "".join(run_command(node, "status").lines)
    assert "restart gossipd" in status and "network" not in status
    assert "gossipd is frozen or hung" in run_command(node, "explain 10.0.0.5:5001").lines[1]


@pytest.mark.parametrize("flapping_s", [5.0, 29.0, 200.0])
def test_a_flapping_host_that_goes_down_with_its_rack_is_part_of_that_outage(
    monkeypatch: pytest.MonkeyPatch, flapping_s: float
) -> None:
    monkeypatch.setattr(show, "time", lambda: WALL)
    node = Node([*dead(5, ago_s=30, flapping_s=flapping_s), *dead(6, 7, 8, ago_s=30)])
    expected = f"Rack b has been unresponsive {JUST}"
    assert summarize_page(node, WALL).headline == f"{expected}."
    for text in (read_outages_in_status(node), format_alert(node)):
        assert text.startswith(f"{expected}: m5, m6, m7, m8.") and "flapping" not in text


def test_a_flapping_host_is_not_added_to_the_outage_of_another_rack() -> None:
    node = Node([*dead(9, ago_s=29, flapping_s=29), *dead(5, 6, 7, 8, ago_s=30)])
    assert summarize_page(node, WALL).headline == f"Rack b has been unresponsive {JUST}."
    assert "m9 has been flapping" in strip_identity(format_alert(node))


def test_a_flapping_host_stays_apart_from_deaths_of_another_time_or_kind() -> None:
    for others in (dead(6, 7, 8, ago_s=90), dead(6, 7, 8, ago_s=30, why="refused")):
        assert "m5 has been flapping" in read_outages_in_status(
            Node([*dead(5, ago_s=30, flapping_s=200), *others])
        )


def test_a_rack_that_flaps_as_a_whole_is_called_flapping() -> None:
    node = Node(dead(5, 6, 7, 8, ago_s=30, flapping_s=90))
    assert summarize_page(node, WALL).headline == f"Rack b has been flapping {LATELY}."


def test_a_line_about_several_hosts_also_has_the_words_for_one() -> None:
    entries = [HistoryEntry(WALL, "well", make_host(each).entry.address, after_s=5.0) for each in (1, 5)]
    (line,) = build_timeline(dict(enumerate(entries)))
    assert line.what == "are healthy again after a few seconds"
    assert line.what_each == "is healthy again after a few seconds"
