"""Test `explain` and `history`: member reports and provenance logs."""

import json
import re
import time
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.common.presentation import member_text
from gossip.core import events
from gossip.core.views.models import HistoryEntry, MemberReport, MemberView
from gossip.core.views.provenance import ProvenanceEntry
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.server.commands import explain
from gossip.server.commands.registry import run_command
from tests.support.fake_node import BAD, PEER, FakeNodeApi, tombstone_view
from tests.support.polling import wait_until
from tests.support.processes import HOST, Node, Peer, Spawn, free_ports

A = Address("127.0.0.1", 5001)
B = Address("::1", 5002)
NOW = 1_630_281_200.0


def _member(address: Address, *, failures: int = 0, contact_s: float | None = 3.2) -> MemberView:
    return MemberView(
        str(address),
        7,
        1_630_281_124,
        76.0,
        contact_s,
        None,
        "127.0.0.1:5003",
        failures=failures,
        status="suspect" if failures else "ok",
    )


def _record(
    ago: int, what: str, source: str = "", detail: str = "", *, last: int = 0, times: int = 1
) -> ProvenanceEntry:
    return ProvenanceEntry(int(NOW) - ago, int(NOW) - (last or ago), times, what, source, detail)


def _records(
    address: Address = A,
    row: MemberView | None = None,
    *records: ProvenanceEntry,
) -> list[str]:
    return explain.format_provenance(MemberReport(address, row, records, NOW))


def test_provenance_of_an_unknown_address() -> None:
    assert _records() == ["127.0.0.1:5001: nothing is known about it"]


def test_provenance_of_the_local_node() -> None:
    own = MemberView(str(A), 7, 1_630_281_124, 76.0, None, None, "self", is_own=True)
    assert _records(A, own) == ["127.0.0.1:5001 --> 7: this node itself, announced 1m16s ago"]


@pytest.mark.parametrize(
    ("failures", "contact_s", "end"),
    [
        (0, 3.2, "last contact 3s ago, answering"),
        (1, 65.0, "last contact 1m05s ago, 1 failed pull in a row"),
        (2, None, "last contact never, 2 failed pulls in a row"),
    ],
)
def test_provenance_of_a_member(failures: int, contact_s: float | None, end: str) -> None:
    member = _member(B, failures=failures, contact_s=contact_s)
    assert _records(B, member) == [
        f"[::1]:5002 --> 7: learned from 127.0.0.1:5003, announced 1m16s ago, {end}"
    ]


@pytest.mark.parametrize(
    ("strikes", "distrusted_s", "held"),
    [
        (1, None, "1 strike; "),
        (0, 65.0, "reports ignored for 1m05s; "),
        (2, 3.0, "reports ignored for 3s; 2 strikes; "),
    ],
)
def test_strikes_and_distrust_come_first(strikes: int, distrusted_s: float | None, held: str) -> None:
    member = replace(_member(A), strikes=strikes, distrusted_s=distrusted_s)
    assert _records(A, member) == [
        f"127.0.0.1:5001 --> 7: {held}learned from 127.0.0.1:5003, announced 1m16s ago, "
        "last contact 3s ago, answering"
    ]


@pytest.mark.parametrize(
    ("row", "line"),
    [
        (tombstone_view(A, "refused", 65, 7.5, 2), "dead for 1m05s: refused; next retry in 7s"),
        (tombstone_view(A, "blocked", 1, None, status="blocked"), "blocked manually 1s ago"),
        (tombstone_view(A, "bad\x1b", 0, 0.0), r"dead for 0s: bad\x1b; next retry in 0s"),
    ],
)
def test_provenance_of_a_tombstone(row: MemberView, line: str) -> None:
    assert _records(A, row) == [f"127.0.0.1:5001: {line}"]


def test_provenance_entries_are_aligned_and_oldest_first() -> None:
    lines = _records(
        A,
        _member(A),
        _record(3725, "mentioned", "127.0.0.1:5003"),
        _record(3724, "admitted", "127.0.0.1:5003", "state 2 of 1630277476"),
        _record(600, "pull failed", "", "timeout (round)", last=125, times=3),
        _record(9, "hint disproved", times=2),
        _record(5, "said that it leaves", str(A)),
    )
    assert lines == [
        "127.0.0.1:5001 --> 7: learned from 127.0.0.1:5003, announced 1m16s ago, "
        "last contact 3s ago, answering",
        "  1h02m ago                         mentioned            from 127.0.0.1:5003",
        "  1h02m ago                         admitted             state 2 of 1630277476, from 127.0.0.1:5003",
        "  10m00s ago to 2m05s ago, 3 times  pull failed          timeout (round)",
        "  9s ago, 2 times                   hint disproved",
        "  5s ago                            said that it leaves  from the node itself",
    ]


def test_summary_shows_the_source_and_content_of_the_latest_record() -> None:
    through = replace(
        _member(A), update_source=events.format_relayed_source(B), name="web-1", tags={"role": "db"}
    )
    (line,) = _records(A, through)
    assert line.startswith(
        "127.0.0.1:5001 --> 7: web-1, role=db; learned from 127.0.0.1:5003, "
        "announced 1m16s ago (signed, through [::1]:5002), last contact"
    )
    lines = _records(
        A, None, _record(9, "entry taken", events.FIRST_HAND), _record(8, "x", through.update_source)
    )
    assert [line.split()[3:] for line in lines[1:]] == [
        ["taken", "first-hand"],
        ["signed,", "through", str(B)],
    ]


def test_provenance_of_a_non_member() -> None:
    assert _records(A, None, _record(9, "not admitted", "", "refused")) == [
        "127.0.0.1:5001: not a member",
        "  9s ago  not admitted  refused",
    ]


_TEXTS = st.text(max_size=300)
_RECORDS = st.builds(
    ProvenanceEntry,
    st.integers(0, 2**40),
    st.integers(0, 2**40),
    st.integers(1, 9),
    st.just("x"),
    _TEXTS,
    _TEXTS,
)


@given(st.lists(_RECORDS, max_size=5))
def test_lines_are_printable_for_any_peer_input(records: list[ProvenanceEntry]) -> None:
    assert all(line.isprintable() and len(line) < 500 for line in _records(A, None, *records))


HAPPENED = (
    HistoryEntry(NOW - 9000, "joined", A),
    HistoryEntry(NOW - 5000, "restarted", A, after_s=8.0),
    HistoryEntry(NOW - 4000, "restarted", A),
    HistoryEntry(NOW - 240, "dead", A, detail="refused"),
)


@pytest.fixture
def zone(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Set the local time zone for one test."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("zone", ["XXX-3"], indirect=True)
def test_report_uses_local_time(zone: None) -> None:
    found = MemberReport(A, tombstone_view(A, "refused", 240, 7.5, 2, _member(A)), (), NOW, HAPPENED)
    lines = explain.format_report(found)
    assert "In the last 24 hours it joined at 00:23 and was restarted twice." in lines
    assert lines[-1] == "  02:49  is dead: connection refused"
    assert "it joined at 21:23 UTC" in " ".join(member_text.format_member_report(found))


@pytest.mark.parametrize("zone", ["UTC"], indirect=True)
def test_report_of_a_dead_host(zone: None) -> None:
    row = tombstone_view(A, "refused", 240, 7.5, 2, replace(_member(A), name="web-7", tags={"rack": "d"}))
    assert explain.format_report(MemberReport(A, row, (), NOW, HAPPENED)) == [
        "web-7 (127.0.0.1:5001) has been dead for 4 minutes.",
        "Connections are refused: the host is up, but gossipd is not running.",
        "In the last 24 hours it joined at 21:23 and was restarted twice.",
        "state 7, rack=d",
        "  21:23  joined",
        "  22:30  restarted (stopped for a few seconds)",
        "  22:46  restarted",
        "  23:49  is dead: connection refused",
    ]


def test_many_user_events_do_not_hide_the_hosts_condition() -> None:
    sent = tuple(
        HistoryEntry(NOW - 100 + number, "event", A, detail=f"note {number}") for number in range(30)
    )
    lines = explain.format_report(MemberReport(A, _member(A), (), NOW, sent))
    assert len(lines) < 17
    assert f"  (18 earlier; history {A} --all shows them)" in lines


@pytest.mark.parametrize(
    ("more", "said"),
    [
        ({}, "is healthy."),
        ({"started": int(NOW) - 7200}, "has been healthy for 2 hours."),
        ({"failures": 2}, "is suspect. It is not responding to probes:"),
        ({"strikes": 1}, "is misbehaving. It sent false information:"),
        ({"contradicts": True}, "is misbehaving. It sent false information:"),
        (
            {"unreachable_s": 60.0},
            "has been unreachable for 1 minute. Other members can reach it,",
        ),
        ({"flapping_s": 600.0}, "has been flapping for 10 minutes. It keeps dying or pausing"),
        (
            {
                "unhealthy_reason": "",
                "unhealthy_since": NOW - 660,
                "failing": (FailingCheck("web", 1, "HTTP 503"),),
            },
            "has been unhealthy for 11 minutes. The host",
        ),
        (
            {"unhealthy_reason": "", "unhealthy_since": NOW - 660, "drained": "new disk"},
            "minutes. An operator drained it: new disk.",
        ),
        (
            {"unhealthy_reason": "", "unhealthy_since": NOW - 660, "drained": ""},
            "drained for 11 minutes. An operator drained it.",
        ),
        ({"name": "db\x1b-1", "is_own": True}, "is healthy."),
    ],
)
def test_report_states_the_members_condition(more: dict[str, Any], said: str) -> None:
    found = " ".join(member_text.format_member_report(MemberReport(A, replace(_member(A), **more), (), NOW)))
    assert said in found and found.isprintable()


@pytest.mark.parametrize("command", ["ask", "event"])
def test_routine_commands_and_events_do_not_push_a_death_out_of_history(command: str) -> None:
    node = FakeNodeApi()
    node.history.append("dead", BAD, time.time(), "refused")
    for number in range(30):
        node.history.append_command(events.UserCommand(command, f"n{number}", "ok", "socket"), time.time())
        node.history.append("event", PEER._replace(port=1 + number), time.time(), f"deploy {number}")
    more, death, *routine = run_command(node, "history").lines
    assert (more, len(routine)) == ("(40 earlier; --all shows them)", 20)
    assert "is dead" in death
    assert f"{command} n29" in routine[-2] and "deploy 29" in routine[-1]


def test_the_latest_history_has_no_gaps() -> None:
    """A deploy in which some hosts lacked their change would seem to have failed there."""
    node = FakeNodeApi()
    for number in range(15):
        host = PEER._replace(port=1 + number)
        node.history.append("dead", host, time.time() - 3000 + 200 * number, "refused")
        node.history.append("state", host, time.time() - 2900 + 200 * number, "7")
    more, *latest = run_command(node, "history").lines
    everything = run_command(node, "history --all").lines
    assert more == "(10 earlier; --all shows them)"
    assert [line.split() for line in latest] == [line.split() for line in everything[-20:]]


def test_history_of_all_members() -> None:
    fake_node = FakeNodeApi()
    assert run_command(fake_node, "history").lines == (
        "this node has recorded no changes in the last 24 hours",
    )
    for number in range(24):
        fake_node.history.append("event", PEER, time.time(), f"deploy {number}")
    fake_node.history.append("dead", BAD, time.time(), "refused")
    more, *latest = run_command(fake_node, "history").lines
    assert (more, len(latest)) == ("(5 earlier; --all shows them)", 20)
    assert re.fullmatch(rf"\d\d:\d\d:\d\d  {BAD} +is dead: connection refused", latest[-1])
    assert len(run_command(fake_node, "history --all").lines) == 25
    assert len(run_command(fake_node, f"history {PEER.port} --all").lines) == 24
    (death,) = run_command(fake_node, "history dead").lines
    assert death.split() == latest[-1].split()
    last = json.loads(run_command(fake_node, "history --json").lines[0])[-1]
    assert (last["address"], last["kind"], last["name"]) == (str(BAD), "dead", None)


# A real process.


def test_real_node_explains_its_peers(spawn: Spawn) -> None:
    peer = Peer()
    try:
        node = spawn(Node, free_ports(1)[0], "--join", peer.address)
        [added] = node.wait_event("member_added", member=peer.address)
        summary, *entries = node.ask(f"explain {peer.address} --records")
        assert re.fullmatch(
            rf"{re.escape(peer.address)} --> 4: learned from join, announced \d+s ago \(first-hand\), "
            r"last contact \d+s ago, answering",
            summary,
        )
        what = [re.sub(r"^  \d+s ago(?: to \d+s ago, \d+ times)? +", "", line) for line in entries]
        assert [re.sub(" +", " ", line) for line in what] == [
            "answered join",
            f"admitted state 4 of {added['timestamp']}, from join",
        ]
    finally:
        peer.close()
    node.wait_event("member_blacklisted", member=peer.address)
    summary, *entries = node.ask(f"explain {peer.address} --records")
    assert re.fullmatch(rf"{peer.address}: dead for \d+s: refused; next retry in \d+s", summary)
    assert "answered" in entries[0], "the oldest entry is kept"
    assert any(re.search("[0-9] times +pull failed +refused", line) for line in entries), entries
    assert any(re.search("ago +blacklisted +refused", line) for line in entries), entries


def test_real_node_explains_itself_and_blocked_and_unknown_addresses(spawn: Spawn) -> None:
    node = spawn(Node, free_ports(1)[0], state=3)
    wait_until(lambda: bool(node.ask("state")), "the shell")
    assert re.fullmatch(
        rf"{node.address} --> 3: this node itself, announced \d+s ago, running for \d+s",
        node.ask(f"explain {node.address} --records")[0],
    )
    assert node.ask(f"explain {HOST}:9") == [f"{HOST}:9: nothing is known about it"]
    assert node.ask(f"block {HOST}:9") == [f"{HOST}:9 is blocked"]
    assert node.ask(f"explain {HOST}:9") == [
        f"{HOST}:9 has been blocked for a few seconds.",
        "An operator blocked it.",
        f"  {member_text.format_utc_clock(time.time())}  was blocked by an operator",
    ]
    summary, happened = node.ask(f"explain {HOST}:9 --records")
    assert re.fullmatch(rf"{HOST}:9: blocked manually \d+s ago", summary)
    assert re.fullmatch(r" +\d+s ago  blocked by hand", happened)
    node.ask(f"unblock {HOST}:9")
    assert node.ask(f"explain {HOST}:9")[0] == f"{HOST}:9: not a member"
    assert node.ask("explain nobody") == [
        "no known node is named nobody: expected ip:port, such as 127.0.0.1:5001"
    ]


@pytest.mark.parametrize(
    ("hours", "said"),
    [(1.5, "90 minutes"), (2, "2 hours"), (47, "47 hours"), (48, "2 days"), (180, "8 days")],
)
def test_time_span_uses_a_natural_unit(hours: float, said: str) -> None:
    assert member_text.format_rough_duration(3600 * hours) == said
