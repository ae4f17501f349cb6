"""Test that the command `pull` gives each line the same verdict as the node does, for any input."""

import json
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core import events
from gossip.core.views.inspection import LineSubject, LineVerdict, TableInspection, inspect_table
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import EntryRules, RejectReason, decode_reply
from gossip.core.wire.messages import parse_cluster_name
from gossip.core.wire.record import Record, sign_record
from gossip.core.wire.reply import RawReply, ReplyEnd
from gossip.server.commands.registry import run_command
from gossip.server.net.signatures import Ed25519
from tests.support.daemons import running_daemons
from tests.support.fake_node import OWN, PEER, FakeNodeApi
from tests.support.peers import ON_LOOPBACK, FakePeer, free_addresses, sends
from tests.support.polling import wait_until

NOW = 1_630_284_847
RULES = EntryRules(128, NOW + 60, loopback_ok=False)
HELD = b"10.0.0.9:5001,1630281200,7"
KNOWN = frozenset({HELD})
WORD = b"128.84.213.13:5678,1630281124,1"
SIGNATURES = Ed25519()
SECRET = bytes(range(32))


def _said(by: Address, cluster: str = "") -> Record:
    return sign_record(by, 1_630_281_125_500, 2, "web-1", {"role": "db"}, cluster, SECRET, SIGNATURES)


SIGNED = _said(PEER).line


def _inspect(data: bytes, end: ReplyEnd = ReplyEnd.CLOSED, cluster: str = "") -> TableInspection:
    return inspect_table(
        RawReply(data, end),
        PEER,
        OWN,
        KNOWN,
        RULES,
        20_000,
        lambda word: word.verify(cluster, SIGNATURES),
        cluster,
    )


def _words(data: bytes, end: ReplyEnd = ReplyEnd.CLOSED) -> list[tuple[str, str]]:
    return [(verdict.finding, verdict.subject) for verdict in _inspect(data, end).verdicts]


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (WORD + b"\n", [("ok", "own: first-hand")]),
        (HELD + b"\r\n", [("known", "another node")]),
        (b"10.0.0.9:5001,1630281200,8\n", [("ok", "another node")]),
        (b"127.0.0.9:5001,5,8\n", [("loopback", "another node")]),  # the peer is not on loopback itself
        (b"128.84.213.13:5678,1630288888,1\n", [("future", "own: first-hand")]),
        (b"#same\n", [("our dialect", "-")]),
        (SIGNED, [("signed", "own: first-hand")]),
        (SIGNED.replace(b" 2 here", b" 3 here"), [("forged", "own: first-hand")]),
        (SIGNED[:-1], [("malformed", "-")]),
        (_said(OWN).line, [("signed", "this node")]),
        (_said(OWN, "prod").line, [("forged", "this node")]),
        (b"\x00\n", [("not_ascii", "-")]),
        (b"\x1b[2J\x1b]0;owned\x07\n", [("not_ascii", "-")]),
        ("\u202eabc\u05d0,1,1\n".encode(), [("not_ascii", "-")]),
        ("\uff11.2.3.4:5,\u0663,1\n".encode(), [("not_ascii", "-")]),
        (b"1.2.3.4:5,1\r,2\n", [("not_ascii", "-")]),
        (b"a" * 100_000 + b"\n", [("too_long", "-")]),
        (b"1.2.3.4:5,1,2,3\n", [("bad_fields", "-")]),
        (b"1.2.3.4:05,1,2\n", [("bad_address", "-")]),
        (b"1.2.3.4:5,01,2\n", [("bad_timestamp", "-")]),
        (b"1.2.3.4:5,1,x\n", [("bad_state", "-")]),
        (b"", []),
        (WORD, [("ok", "own: first-hand")]),  # no newline, and whole all the same
        (WORD[:-1], [("bad_state", "-")]),
        (b" \n\t\n", [("bad_fields", "-"), ("not_ascii", "-")]),
    ],
)
def test_the_verdict_on_each_line(data: bytes, words: list[tuple[str, str]]) -> None:
    assert _words(data) == words


@pytest.mark.parametrize("end", [ReplyEnd.TIMEOUT, ReplyEnd.RESET, ReplyEnd.MAX_BYTES])
def test_half_a_line_of_a_table_that_was_cut_is_not_judged(end: ReplyEnd) -> None:
    assert _words(WORD + b"\n1.2.3", end) == [("ok", "own: first-hand"), ("unfinished", "-")]


def test_reasons_to_reject_a_table() -> None:
    assert _inspect(WORD).rejection == ""
    assert _inspect(b"").rejection == "no_own_entry"
    assert _inspect(HELD).rejection == "no_own_entry"
    assert _inspect(WORD + b"\nx\ny\n").rejection == "rejected_lines"
    assert _inspect(WORD + b"\nx\n").rejection == ""
    cluster = b"#cluster prod\n" + WORD + b"\n"
    assert _inspect(cluster, cluster="prod").rejection == ""
    assert _inspect(cluster, cluster="test").rejection == "cluster_mismatch"
    assert _inspect(WORD, cluster="prod").rejection == "cluster_mismatch"
    assert _inspect(WORD + b"\n" + WORD[:-1] + b"9\n").entry == Entry(PEER, 1_630_281_124, 9)


def test_signed_record_counts_as_the_peers_own_entry_but_a_forged_one_does_not() -> None:
    assert _inspect(SIGNED).entry == Entry(PEER, 1_630_281_125, 2)
    assert _inspect(WORD + b"\n" + SIGNED.replace(b" 2 here", b" 3 here")).entry == Entry(
        PEER, 1_630_281_124, 1
    )
    assert _inspect(_said(OWN).line).rejection == "no_own_entry"


_LINES = st.sampled_from(
    [WORD, HELD, b"x", b"", b"#y", b"1.2.3.4:5,9999999999,1", b"[::1]:5,1,1", b"\xff", b"z" * 200]
)
_TABLES = st.one_of(st.binary(max_size=200), st.lists(_LINES, max_size=9).map(b"\n".join))


@given(_TABLES, st.sampled_from(ReplyEnd))
@example(b"#cluster x", ReplyEnd.CLOSED)
def test_verdicts_agree_with_the_parser(data: bytes, end: ReplyEnd) -> None:
    pulled = RawReply(data, end)
    decoded, found = decode_reply(pulled, KNOWN, RULES, 20_000), _inspect(data, end)
    judged = [verdict for verdict in found.verdicts if verdict.finding != "unfinished"]
    refused = [verdict.finding for verdict in judged if verdict.is_refused]
    assert len(judged) == decoded.lines
    assert {word: refused.count(word) for word in refused} == decoded.rejected
    assert sum(verdict.finding == "ok" for verdict in judged) == len(decoded.entries)
    assert [verdict.line for verdict in judged if verdict.finding == "our dialect"] == decoded.messages
    assert found.entry == decoded.newest_entry(PEER, None)
    against = "rejected_lines" if decoded.mostly_rejected else ""
    against = against if found.entry is not None else "no_own_entry"
    assert found.rejection == ("cluster_mismatch" if parse_cluster_name(data) else against)


# The command.


@pytest.fixture
def fake_node() -> FakeNodeApi:
    made = FakeNodeApi()
    made.tables[PEER] = WORD + b"\n\x1b[2J\xd9\xa3\n10.0.0.2:7000,5,1\n"
    return made


def test_pull_without_options_prints_a_summary(fake_node: FakeNodeApi) -> None:
    result = run_command(fake_node, f"pull {PEER}")
    assert result.ok
    assert result.lines == (
        f"{PEER}: 3 lines, 57 bytes in 1.25 ms, ended by the peer, which closed the connection",
        "  known      1  an entry or record that this node already has",
        "  not_ascii  1  a byte outside printable ASCII",
        "  ok         1  a valid entry that this node doesn't have: new or false",
        "its own entry: state 1, since 1630281124",
    )


def test_raw_shows_every_line_escaped_and_refused_only_those(fake_node: FakeNodeApi) -> None:
    rows = run_command(fake_node, f"pull {PEER} --raw").lines[1:5]
    assert rows == (
        " line  verdict    about            bytes",
        "    1  known      own: first-hand  128.84.213.13:5678,1630281124,1",
        r"    2  not_ascii  -                \x1b[2J\xd9\xa3",
        "    3  ok         another node     10.0.0.2:7000,5,1",
    )
    only = run_command(fake_node, f"pull {PEER} --refused").lines
    assert [line.split()[:2] for line in only[1:3]] == [["line", "verdict"], ["2", "not_ascii"]]
    assert only[3].startswith("  known")


def test_long_listing_is_cut_with_a_hint(fake_node: FakeNodeApi) -> None:
    fake_node.tables[PEER] = b"".join(b"10.0.%d.%d:7000,5,1\n" % (i // 250, i % 250) for i in range(1000))
    lines = run_command(fake_node, f"pull {PEER} --raw").lines
    assert lines[202] == "(800 more lines; --all shows them)"
    assert lines[-1] == "its table has no entry for itself: it would not be admitted as a new member"
    assert len(run_command(fake_node, f"pull {PEER} --raw --all").lines) == len(lines) + 800 - 1
    fake_node.tables[PEER] = b"x" * 100_000 + b"\n"
    row = run_command(fake_node, f"pull {PEER} --raw").lines[2]
    assert row.endswith("x... (100000 bytes)")
    assert len(row) < 200


def test_as_json(fake_node: FakeNodeApi) -> None:
    found: dict[str, Any] = json.loads(run_command(fake_node, f"pull {PEER} --json").lines[0])
    assert found == {
        "address": str(PEER),
        "failure": None,
        "duration_ms": 1.25,
        "bytes": 57,
        "end": "closed",
        "lines": 3,
        "verdicts": {"known": 1, "not_ascii": 1, "ok": 1},
        "state": 1,
        "against": None,
    }
    table = json.loads(run_command(fake_node, f"pull {PEER} --json --refused").lines[0])["table"]
    bad = {"number": 2, "verdict": "not_ascii", "about": "-", "bytes": 6, "line": r"\x1b[2J\xd9\xa3"}
    assert table == [bad]
    failed = run_command(fake_node, "pull 10.0.0.2:7000 --json")
    assert (failed.ok, json.loads(failed.lines[0])["failure"]) == (False, "refused")


@given(st.binary(max_size=300), st.sampled_from(["", " --raw", " --refused", " --json", " --raw --json"]))
def test_whatever_is_sent_the_lines_are_printable_ascii(data: bytes, options: str) -> None:
    fake_node = FakeNodeApi()
    fake_node.tables[PEER] = data
    for line in run_command(fake_node, f"pull {PEER}{options}").lines:
        assert line.isascii()
        assert line.isprintable()


_WORDS = ["ok", "known", "signed", "forged", "malformed", "our dialect", "unfinished", *RejectReason]


@pytest.mark.parametrize("end", ReplyEnd)
@pytest.mark.parametrize("against", ["", "cluster_mismatch", "no_own_entry", "rejected_lines"])
def test_every_verdict_and_end_reason_has_a_description(
    fake_node: FakeNodeApi, end: ReplyEnd, against: str
) -> None:
    verdicts = tuple(LineVerdict(b"", word, LineSubject.NOBODY) for word in _WORDS)
    found = replace(fake_node.read_table(PEER), end=end, inspection=TableInspection(verdicts, None, against))
    fake_node.read_table = lambda address: found
    assert len(run_command(fake_node, f"pull {PEER}").lines) == 1 + len(_WORDS) + bool(against)


# A real node.


class TestOnLoopback:
    pytestmark = ON_LOOPBACK

    def test_table_is_read_but_not_merged(self) -> None:
        own, nobody = free_addresses(2)
        with running_daemons() as start:
            node = start(own, interval_s=30).daemon
            mine = node.read_table(own)
            assert mine.inspection is not None
            assert [v.finding for v in mine.inspection.verdicts] == [
                "known",
                "known",
            ]  # the legacy entry and the record
            assert mine.end == "closed"
            assert node.read_table(nobody).failure == "refused"
            with FakePeer(sends(b"1.2.3.4:5,1,1\nrubbish\n")) as peer:
                strange = node.read_table(peer.address)
                assert strange.inspection is not None
                assert [v.finding for v in strange.inspection.verdicts] == ["ok", "bad_fields"]
                assert (strange.end, strange.inspection.rejection) == ("closed", "no_own_entry")
                assert len(peer.client_ips) == 1
            assert len(node.members()) == 1
            assert not node.blacklist()
            assert not node.explain(peer.address).provenance

    def test_pull_command_waits_for_a_pull_in_progress(self) -> None:
        (own,) = free_addresses(1)
        with running_daemons() as start, FakePeer(sends(0.2, b"\n")) as peer:
            one = start(own, peer.address, interval_s=30)
            wait_until(lambda: bool(peer.client_ips), "the join's call")
            assert one.daemon.read_table(peer.address).inspection is not None
            # The join's pull was over before the reading began.
            pulls = [e for e in one.log.events if isinstance(e, events.PullFinished | events.PullFailed)]
            assert [e.purpose for e in pulls] == ["join"]
