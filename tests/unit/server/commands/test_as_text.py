"""Test the text formatting of durations, tables, the toolbar and notices."""

import math

import pytest

from gossip.common.presentation.phrases import format_duration
from gossip.common.util.tables import align_columns
from gossip.core import events
from gossip.core.views.models import MemberView, NodeStatus
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.server.api import JoinReport
from gossip.server.commands import as_text, notices
from tests.support.fake_node import tombstone_view

A = Address("127.0.0.1", 5001)
B = Address("::1", 5002)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0.0, "0s"),
        (3.9, "3s"),
        (59.99, "59s"),
        (125, "2m05s"),
        (3720, "1h02m"),
        (86_399, "23h59m"),
        (4 * 86_400 + 3 * 3600, "4d03h"),
        (-0.4, "0s"),
        (-65, "-1m05s"),
        (None, "never"),
        (math.inf, "never"),
        (math.nan, "never"),
    ],
)
def test_duration(seconds: float | None, text: str) -> None:
    assert format_duration(seconds) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(None, "-"), (0.0, "<1ms"), (0.0123, "12ms"), (0.9994, "999ms"), (0.9996, "1.0s"), (12.34, "12.3s")],
)
def test_round_trip(seconds: float | None, text: str) -> None:
    assert as_text.format_round_trip(seconds) == text


def test_member_table_is_aligned() -> None:
    members = [
        MemberView(str(A), 1, 1630281124, 3723, is_own=True),
        MemberView(str(B), 2, 1630281124, 9, None, None, "join"),
        MemberView(
            str(Address("10.10.10.10", 50000)),
            9,
            1,
            90000,
            65,
            1.21,
            "127.0.0.1:5001",
            failures=2,
            status="suspect",
        ),
        MemberView(str(Address("10.10.10.11", 7)), 9, 1, 1, 1, None, "caller", strikes=1),
        MemberView(str(Address("10.10.10.12", 7)), 9, 1, 1, 1, None, "caller", strikes=1, distrusted_s=9),
    ]
    assert as_text.format_member_table(members) == [
        "address            state  health",
        "127.0.0.1:5001     1      healthy",
        "[::1]:5002         2      healthy",
        "10.10.10.10:50000  9      suspect (2)",
        "10.10.10.11:7      9      1 strike",
        "10.10.10.12:7      9      distrusted",
    ]
    assert as_text.format_member_table(members, has_times=True) == [
        "address            state  health       age    contact  round-trip",
        "127.0.0.1:5001     1      healthy      1h02m  -        -",
        "[::1]:5002         2      healthy      9s     never    -",
        "10.10.10.10:50000  9      suspect (2)  1d01h  1m05s    1.2s",
        "10.10.10.11:7      9      1 strike     1s     1s       -",
        "10.10.10.12:7      9      distrusted   1s     1s       -",
    ]


def test_blacklist_table() -> None:
    rows = [
        tombstone_view(A, "refused", 65, 7.5, 2),
        tombstone_view(B, "timeout", 65, 7.5, 2, status="unreachable"),
        tombstone_view(B, "left", 65, 7.5, 2, status="left"),
        tombstone_view(B, "blocked", 1, None, 0, status="blocked"),
    ]
    assert as_text.format_blacklist_table(rows) == [
        "address         status                since  next retry       retries",
        "127.0.0.1:5001  dead: refused         1m05s  7s               2",
        "[::1]:5002      unreachable: timeout  1m05s  7s               2",
        "[::1]:5002      left                  1m05s  7s               2",
        "[::1]:5002      blocked               1s     never (blocked)  0",
    ]
    assert as_text.format_blacklist_table([]) == ["the blacklist is empty"]


@pytest.mark.parametrize(
    ("report", "text"),
    [
        (
            JoinReport(str(A), None, 3, 5),
            "127.0.0.1:5001 --> 3: a member",
        ),
        (
            JoinReport(str(A), None, None, 4, against="no_own_entry"),
            "127.0.0.1:5001 answered with 4 entries but isn't a member: its table has no entry for itself",
        ),
        (
            JoinReport(str(A), None, None, 4, against="no_own_entry", detail="its own entry is odd"),
            "127.0.0.1:5001 answered with 4 entries but isn't a member: its own entry is odd",
        ),
        (
            JoinReport(str(A), None, None, 2),
            "127.0.0.1:5001 answered with 2 entries but isn't a member",
        ),
        (JoinReport(str(A), "stopping"), "127.0.0.1:5001 failed: stopping"),
        (
            JoinReport(str(A), "time\nout", is_blacklisted=True),
            r"127.0.0.1:5001 failed: time\nout",
        ),
    ],
)
def test_join_report(report: JoinReport, text: str) -> None:
    assert as_text.format_join_report(report) == text


def test_toolbar() -> None:
    honest = NodeStatus(Entry(A, 1, 3), 12, 5, {"dead": 1, "left": 2, "blocked": 0}, None, "verify")
    assert as_text.format_toolbar(honest) == "127.0.0.1:5001 --> 3 | 5 members | 1 dead, 2 left"
    unreached = NodeStatus(Entry(A, 1, 3), 12, 5, {}, None, "verify", is_reachable=False)
    assert as_text.format_toolbar(unreached, is_ready=False).endswith("| not ready | no inbound connections")
    ill = NodeStatus(Entry(A, 1, 3), 12, 5, {}, None, "verify", unhealthy_reason="drained: new disk")
    assert as_text.format_toolbar(ill).endswith("5 members | drained: new disk")
    liar = NodeStatus(Entry(A, 1, 3), 12, 1, {}, "rubbish", "hearsay")
    assert as_text.format_toolbar(liar) == (
        "127.0.0.1:5001 --> 3 | 1 member | ADVERSARIAL: rubbish | trust hearsay"
    )


@pytest.mark.parametrize(
    ("event", "text"),
    [
        (events.StateChanged(A, 1, 4, 1, events.FIRST_HAND), "127.0.0.1:5001 --> 4"),
        (events.StateChanged(A, 1, 4, 1, str(B)), "127.0.0.1:5001 --> 4, reported by [::1]:5002"),
        (
            events.HintDisproved(A, B, 1, 4),
            "[::1]:5002 reported 127.0.0.1:5001 --> 4, which 127.0.0.1:5001 denies",
        ),
        (
            events.MemberBlacklisted(A, "refused", 10),
            "127.0.0.1:5001 is dead: connection refused; next retry in 10s",
        ),
        (
            events.MemberBlacklisted(A, "misbehaving", 10),
            "127.0.0.1:5001 is blacklisted: misbehaving; next retry in 10s",
        ),
        (events.MemberBlacklisted(A, "left", 10), "127.0.0.1:5001 has left"),
        (events.QueryReceived(A, "gossipd:retire", str(B)), "127.0.0.1:5001 is retiring [::1]:5002"),
        (
            events.MemberUnreachable(A, B),
            "127.0.0.1:5001 is alive, but reachable only through other members, such as [::1]:5002",
        ),
        (
            events.MemberUnreachable(A, A),
            "127.0.0.1:5001 connects to this node, but this node can't connect to it",
        ),
        (
            events.MemberFlapping(A, 3, "web-1"),
            "web-1 (127.0.0.1:5001) is flapping: its status changed 3 times in 5 minutes",
        ),
        (events.MemberUnhealthy(A, "", 1, drained="new disk"), "127.0.0.1:5001 is drained: new disk"),
        (
            events.MemberUnhealthy(A, "", 1, failing={"web": "HTTP 503"}),
            "127.0.0.1:5001 is failing health check web (HTTP 503)",
        ),
        (events.MemberStable(A, 61.0), "127.0.0.1:5001 stopped flapping after 1m01s"),
        (
            events.PartitionDetected(7),
            "this node is probably partitioned: it lost 7 members at once, and no peer responds",
        ),
        (events.PartitionHealed(9.0), "this node reconnected to the cluster after 9s"),
        (
            events.ClockSkewed(3600.0),
            "this host's clock is 1h00m ahead of its peers' clocks, so they reject this node",
        ),
        (
            events.ClockSkewed(-90.0),
            "this host's clock is 1m30s behind its peers' clocks, so they reject this node",
        ),
        (events.MemberAdded(A, 2, 3, "first-hand"), "127.0.0.1:5001 has joined with state 2"),
        (
            events.MemberAdded(A, 2, 3, "first-hand", "web\x1b"),
            r"web\x1b (127.0.0.1:5001) has joined with state 2",
        ),
        (events.MemberDescribed(A, "web-1", {"role": "db"}, "first-hand"), None),  # it has just joined
        (events.MemberDescribed(A, "web\x1b", {}, "first-hand", "", {}), r"127.0.0.1:5001 is now web\x1b"),
        (
            events.MemberDescribed(A, "web-1", {"zone": "eu", "role": "db"}, "first-hand", "web-1", {}),
            "web-1 (127.0.0.1:5001) now has the tags role=db zone=eu",
        ),
        (
            events.MemberDescribed(A, "db-1", {"role": "db"}, "first-hand", "web-1", {}),
            "web-1 (127.0.0.1:5001) is now db-1, role=db",
        ),
        (
            events.MemberDescribed(A, "web-1", {}, "first-hand", "web-1", {"role": "db"}),
            "web-1 (127.0.0.1:5001) now has no tags",
        ),
        (
            events.MemberDescribed(A, "", {}, "first-hand", "web-1", {}),
            "web-1 (127.0.0.1:5001) is now unnamed",
        ),
        (events.StateChanged(A, 1, 2, 3, events.format_relayed_source(B)), "127.0.0.1:5001 --> 2"),
        (events.StateChanged(A, 1, 2, 3, "first-hand", "web-1"), "web-1 (127.0.0.1:5001) --> 2"),
        (events.KeyChanged(A), None),
        (events.MemberRejoined(A, 2, 125), "127.0.0.1:5001 is back after 2m05s with state 2"),
        (events.MemberForgotten(A), "127.0.0.1:5001 was forgotten"),
        (
            events.OwnEntryRefuted(B, 9, 4, 10),
            "[::1]:5002 has a false entry for this node, state 4; refuted",
        ),
        (
            events.ClockJumped(3600.0, 1),
            "the clock jumped: this node's last timestamp was 1h00m ahead, and has been replaced",
        ),
        (
            events.NoInboundConnections(A),
            "no member has connected to this node: check that they can reach 127.0.0.1:5001, "
            "or they won't list it",
        ),
        (events.StrikeGiven(B, "a\x1b", 2), r"[::1]:5002 misbehaved: a\x1b (strike 2)"),
        (
            events.ClusterMismatch(A, "test", "prod"),
            "127.0.0.1:5001 is in cluster test, but this node is in prod; node.cluster must match",
        ),
        (
            events.ClusterMismatch(B, "", "prod"),
            "[::1]:5002 is in an unnamed cluster, but this node is in prod; node.cluster must match",
        ),
        (
            events.ClusterMismatch(A, "prod", ""),
            "127.0.0.1:5001 is in cluster prod, but this node is in an unnamed cluster; "
            "node.cluster must match",
        ),
        (events.JoinFailed("a:1", "refused"), "can't join a:1: refused; trying again"),
        (events.JoinFailed("a:1", "tls_x", "why"), "can't join a:1: tls_x: why; trying again"),
        (events.JoinFailed("a:1", "cluster_mismatch", "it is"), None),
        (events.JoinRecovered("a:1"), "a:1 is responding now"),
        (
            events.HookFailed("query=x\x1b", "query:up", A, 1.0, None, "exit status 1"),
            r"hook query=x\x1b failed on query:up: exit status 1",
        ),
        (
            events.HookSkipped("user=x", "user:up", A, "not_accepted"),
            "hook user=x didn't run on user:up: 127.0.0.1 is not in hooks.accept_from",
        ),
        (
            events.HookSkipped("x", "member-join", A, "queue_full"),
            "hook x didn't run on member-join: its event queue is full",
        ),
        (events.HookFinished("x", "member-join", A, 1.0, None), None),
        (events.SuspicionReceived(A, B), None),
        (events.ClientRefused("10.0.0.2", "bad_hello"), None),
        (
            events.PeerDistrusted(B, 600),
            "[::1]:5002 is misbehaving: its reports on others are ignored for 10m00s",
        ),
        (events.OwnStateSet(1, 2, 3), None),
        (events.MemberSuspected(A, 1), None),
        (events.MemberBlocked(A), None),
        (events.EntryRefreshed(A, 1, 2, "x"), None),
    ],
)
def test_notice_for_each_event(event: events.Event, text: str | None) -> None:
    assert notices.format_notice(event, lambda node: MemberView(str(node), 0)) == text


def test_notices_use_member_names() -> None:
    names = {A: "web-1", B: "db\x1b"}
    line = notices.format_notice(
        events.MemberUnreachable(A, B), lambda node: MemberView(str(node), 0, name=names[node])
    )
    assert (
        line == r"web-1 (127.0.0.1:5001) is alive, but reachable only through other members, "
        r"such as db\x1b ([::1]:5002)"
    )


def test_columns_are_aligned_as_terminals_show_them() -> None:
    rows = align_columns([("name", "address"), ("東京", "a"), ("Köln", "b"), ("Ko\u0308ln", "c")])
    assert rows == ["name  address", "東京  a", "Köln  b", "Ko\u0308ln  c"]
