"""What each attack sends, as the real parsers read it."""

from itertools import islice, pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core.adversary.attacks import FLOOD_LINES, STRATEGIES
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import BLAMELESS_REASONS, DecodedReply, RejectReason
from gossip.core.wire.messages import SAME, encode_suspect, parse_cluster_name
from gossip.core.wire.record import Record, parse_record
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from tests.support.attacks import (
    DEAD,
    HONEST,
    LIAR,
    OTHERS,
    SIGNATURES,
    VICTIM,
    make_attack_context,
    read_attack_reply,
    sign_entry,
)
from tests.support.core.harness import RULES, WALL, A, decode_all, secret_of

UNBOUNDED = PullSettings(max_bytes=64 << 20, max_lines=1_000_000)
TRUE_ENTRIES = {entry.address: entry for entry in OTHERS}
# Clients do not admit a node that runs one of these attacks. They do admit all others.
NO_OWN_ENTRY = {"garbage", "silent"}


def decoded(name: str, seed: int = 1, **changes: object) -> DecodedReply:
    pulled = read_attack_reply(name, make_attack_context(seed, **changes))
    assert isinstance(pulled, RawReply)
    return decode_all(pulled.data, pulled.end)


def reply_entries(name: str, seed: int = 1, **changes: object) -> dict[Address, Entry]:
    return {entry.address: entry for entry in decoded(name, seed, **changes).entries}


def broadcast_lines(name: str, **changes: object) -> list[bytes]:
    """Return the lines that an attacker broadcasts on its streams."""
    build_updates = STRATEGIES[name].build_updates
    assert build_updates is not None
    *lines, end = build_updates(make_attack_context(**changes)).split(b"\n")
    assert end == b""
    return lines


def signed_records(name: str, **changes: object) -> list[Record]:
    """Return the records among the lines, and check that all are correctly signed."""
    records = [record for record in map(parse_record, broadcast_lines(name, **changes)) if record is not None]
    assert all(record.verify("", SIGNATURES) for record in records)
    return records


BROADCASTING = [name for name, attack in STRATEGIES.items() if attack.build_updates is not None]


@pytest.mark.parametrize("name", STRATEGIES)
def test_an_attack_yields_bytes_and_waits_and_one_seed_reproduces_it(name: str) -> None:
    steps = list(islice(STRATEGIES[name].build_reply(make_attack_context()), 100))
    assert steps
    assert all(isinstance(step, bytes) or step >= 0 for step in steps)
    assert list(islice(STRATEGIES[name].build_reply(make_attack_context()), 100)) == steps
    summary = STRATEGIES[name].summary
    assert summary.isprintable() and 10 < len(summary) <= 70


@pytest.mark.parametrize("name", STRATEGIES)
def test_an_attacker_stays_a_member_where_the_attack_allows(name: str) -> None:
    """The table has the liar's entry and few bad lines, so it costs neither a failure nor a strike."""
    pulled = read_attack_reply(name, make_attack_context())
    if name in NO_OWN_ENTRY:
        assert isinstance(pulled, RequestFailure) or decode_all(pulled.data, pulled.end).mostly_rejected
        return
    table = decoded(name)
    assert table.newest_entry(LIAR, None) is not None
    assert not table.mostly_rejected
    assert len(pulled.data) <= PullSettings().max_bytes


@pytest.mark.parametrize("name", sorted(STRATEGIES.keys() - NO_OWN_ENTRY))
def test_the_cluster_is_named_where_there_is_one(name: str) -> None:
    table = b"#cluster prod\n" + make_attack_context().table
    answer = read_attack_reply(name, make_attack_context(cluster="prod", table=table))
    assert isinstance(answer, RawReply)
    assert parse_cluster_name(answer.data) == "prod"


@pytest.mark.parametrize("name", BROADCASTING)
def test_updates_respect_the_line_limit(name: str) -> None:
    many = tuple(Entry(Address(f"10.9.{n // 250}.{n % 250}", 1), WALL - 5, 1) for n in range(300))
    records = [sign_entry(entry, secret_of(LIAR)) for entry in many]
    for others in (OTHERS, many):
        lines = broadcast_lines(
            name,
            others=others,
            dead=others,
            initial_entries=others,
            records=records,
            superseded_records=records,
            max_update_lines=40,
        )
        assert 0 < len(lines) <= 41


# Individual attacks.


def test_garbage_sends_pygossips_sentence_and_no_entry() -> None:
    assert read_attack_reply("garbage", make_attack_context()) == RawReply(
        b"Gossiping something adversarial:)\n", ReplyEnd.CLOSED
    )
    assert decoded("garbage").rejected == {RejectReason.BAD_FIELDS: 1}


def test_truncate_ends_in_the_middle_of_any_line_but_its_own() -> None:
    cuts = set()
    for seed in range(40):
        table = decoded("truncate", seed)
        assert table.entries[0] == make_attack_context().own
        assert sum(table.rejected.values()) == 1
        cuts.add(table.lines)
    assert cuts == {3, 4, 5, 6}
    alone = b"\n".join([make_attack_context().own.line, make_attack_context().own_record_line, b""])
    assert decoded("truncate", table=alone, others=()).entries == [make_attack_context().own]


def test_endless_ends_at_the_readers_limit_only_and_every_line_parses() -> None:
    pulled = read_attack_reply("endless", make_attack_context())
    assert isinstance(pulled, RawReply)
    assert pulled.end is ReplyEnd.MAX_LINES
    assert decode_all(pulled.data, pulled.end).rejected == {}
    by_bytes = read_attack_reply("endless", make_attack_context(), replace(UNBOUNDED, max_bytes=4 << 20))
    assert isinstance(by_bytes, RawReply) and by_bytes.end is ReplyEnd.MAX_BYTES


def test_drip_sends_its_own_line_and_then_a_byte_a_second() -> None:
    first, *steps = STRATEGIES["drip"].build_reply(make_attack_context())
    assert first == make_attack_context().own.line + b"\n"
    assert set(steps[::2]) == {1.0}
    assert first + b"".join(steps[1::2]) == make_attack_context().table
    assert read_attack_reply("drip", make_attack_context()) == RawReply(first, ReplyEnd.QUIET)
    patient = replace(PullSettings(), quiet_s=4.0)
    assert read_attack_reply("drip", make_attack_context(), patient) == RawReply(
        make_attack_context().table[: len(first) + 4], ReplyEnd.TIMEOUT
    )


def test_silent_sends_nothing_for_as_long_as_anybody_waits() -> None:
    assert read_attack_reply(
        "silent", make_attack_context(), replace(PullSettings(), pull_timeout_s=60.0)
    ) == RequestFailure("timeout")


def test_flood_is_65536_lines_of_as_many_members() -> None:
    steps = list(STRATEGIES["flood"].build_reply(make_attack_context()))
    assert max(len(step) for step in steps if isinstance(step, bytes)) < 65_536
    flood = read_attack_reply("flood", make_attack_context(), UNBOUNDED)
    assert isinstance(flood, RawReply)
    table = decode_all(flood.data, flood.end)
    assert (table.lines, table.rejected) == (FLOOD_LINES, {})
    assert (
        len({entry.address for entry in table.entries}) == FLOOD_LINES - 1 == 65_535
    )  # one line is the attacker's record
    assert read_attack_reply("flood", make_attack_context()).end is ReplyEnd.MAX_LINES


@pytest.mark.parametrize("name", ["forge", "freeze", "future"])
def test_forgeries_give_every_target_a_wrong_state_that_supersedes_its_own(name: str) -> None:
    for entries in (reply_entries(name), {record.address: record.entry for record in signed_records(name)}):
        assert entries.keys() - {LIAR} == set(HONEST)
        for peer in HONEST:
            assert entries[peer].supersedes(TRUE_ENTRIES[peer])
            assert entries[peer].state != TRUE_ENTRIES[peer].state
    assert reply_entries(name)[LIAR] == make_attack_context().own


@pytest.mark.parametrize(
    ("name", "timestamp"), [("forge", WALL - 49), ("freeze", WALL), ("future", WALL + 60)]
)
def test_forged_timestamps(name: str, timestamp: int) -> None:
    entries = reply_entries(name)
    assert {entries[peer].timestamp for peer in HONEST} == {timestamp}


def test_an_identifiable_client_gets_no_lie_about_itself() -> None:
    for name in ("forge", "freeze", "future", "max"):
        assert reply_entries(name, client_ip=A.host).get(A, TRUE_ENTRIES[A]) == TRUE_ENTRIES[A]
        assert A in reply_entries(name, client_ip=LIAR.host)


def test_forge_never_exceeds_the_accepted_timestamp() -> None:
    late = tuple(entry._replace(timestamp=WALL + 60) for entry in OTHERS)
    assert {reply_entries("forge", others=late)[peer].timestamp for peer in HONEST} == {WALL + 60}


def test_freeze_repeats_its_lie_after_the_table_changes() -> None:
    started = (make_attack_context().own, *OTHERS)
    believed = tuple(entry._replace(state=(entry.state + 5) % 10) for entry in OTHERS)
    for others in (OTHERS, believed):
        entries = reply_entries("freeze", initial_entries=started, others=others)
        assert [entries[peer].state for peer in HONEST] == [1, 2, 3, 4]


def test_max_hides_the_largest_timestamp_among_as_many_honest_lines() -> None:
    table = decoded("max")
    assert table.rejected == {RejectReason.FUTURE: 4}
    assert table.entries == [make_attack_context().own, *OTHERS]
    largest = decode_all(
        read_attack_reply("max", make_attack_context()).data, rules=RULES._replace(max_timestamp=1e13)
    )
    assert {entry.timestamp for entry in largest.entries[5:]} == {999_999_999_999}


def test_stale_repeats_the_initial_table() -> None:
    assert decoded("stale").entries == [make_attack_context().own, *OTHERS[:2]]


@pytest.mark.parametrize(("name", "lines"), [("sybil", 1025), ("endless", 19_999), ("flood", 19_999)])
@pytest.mark.parametrize(
    ("own", "network"),
    [("10.0.9.9:5001", "198.1"), ("127.0.0.1:5001", "127.1"), ("[2001:db8::7]:5001", "2001:db8::")],
)
def test_fake_members_use_reserved_addresses(name: str, lines: int, own: str, network: str) -> None:
    table = read_attack_reply(name, make_attack_context(own=Entry(Address.parse(own), WALL, 1), others=()))
    assert isinstance(table, RawReply)
    entries = decode_all(table.data, rules=RULES._replace(loopback_ok=True)).entries
    assert len({entry.address for entry in entries}) == lines
    assert all(entry.address.host.startswith(network) for entry in entries[1:])


def test_sybil_invents_others_each_time() -> None:
    shown = make_attack_context()
    one, other = (decode_all(read_attack_reply("sybil", shown).data).entries for _ in range(2))
    assert one[:5] == other[:5] == [shown.own, *OTHERS]
    assert len({e.address for e in one[5:]} & {e.address for e in other[5:]}) < 1024
    assert len({record.address for record in signed_records("sybil")} - {LIAR, *HONEST}) == 64


def test_sybil_listening_lists_only_its_aliases() -> None:
    assert list(reply_entries("sybil_listening")) == [LIAR, *make_attack_context().aliases]
    assert STRATEGIES["sybil_listening"].aliases == 32


def test_slander_suspects_all_the_living_behind_an_honest_table() -> None:
    assert read_attack_reply("slander", make_attack_context()).data == make_attack_context().table
    assert broadcast_lines("slander") == [encode_suspect(peer) for peer in HONEST]


def test_resurrect_lists_the_dead_as_of_now() -> None:
    assert reply_entries("resurrect")[DEAD] == Entry(DEAD, WALL, 7)
    assert [record.entry for record in signed_records("resurrect")] == [Entry(DEAD, WALL, 7)]


def test_reflect_keeps_the_victim_newer_than_anything() -> None:
    assert reply_entries("reflect")[VICTIM].timestamp == WALL + 60
    assert signed_records("reflect")[0].address == VICTIM
    assert broadcast_lines("reflect")[-1] == encode_suspect(VICTIM)


def test_inject_covers_what_breaks_lines_and_terminals() -> None:
    table = decoded("inject")
    assert table.entries[:5] == [make_attack_context().own, *OTHERS]
    assert table.rejected.keys() == set(RejectReason) - BLAMELESS_REASONS
    assert table.sample is not None and table.sample.isprintable()
    sent = read_attack_reply("inject", make_attack_context()).data
    for poison in (
        b"\x1b]0;",
        b"\x00",
        b"\r",
        b'{"ts"',
        "\u202e".encode(),
        b"#leaving",
        b"#from",
        b"A" * 9000,
    ):
        assert poison in sent
    assert not signed_records("inject")


def test_equivocate_gives_each_client_its_own_state_with_one_timestamp() -> None:
    seen = {reply_entries("equivocate", client_ip=f"10.0.1.{n}")[LIAR] for n in range(10)}
    assert {entry.timestamp for entry in seen} == {WALL - 9}
    assert len({entry.state for entry in seen}) == 10
    assert reply_entries("equivocate", seed=1) == reply_entries("equivocate", seed=2)
    same_ip = {reply_entries("equivocate", seed, client_ip=LIAR.host)[LIAR].state for seed in range(40)}
    assert len(same_ip) == 10
    records = [decoded("equivocate", client_ip=f"10.0.1.{n}").messages[0] for n in range(2)]
    assert records[0] != records[1]


def test_frame_gives_one_client_newer_entries() -> None:
    selves = [LIAR, *make_attack_context().aliases]
    framed, other = reply_entries("frame", client_ip=A.host), reply_entries("frame", client_ip=HONEST[1].host)
    assert {framed[one].timestamp for one in selves} == {WALL}
    assert {other[one] for one in selves} == {
        make_attack_context().own._replace(address=one) for one in selves
    }
    same_ip = [reply_entries("frame", seed, client_ip=LIAR.host)[LIAR].timestamp for seed in range(80)]
    assert 5 < same_ip.count(WALL) < 40


def test_counterfeits_keep_the_true_keys_and_fail_verification() -> None:
    lies = [record for record in map(parse_record, broadcast_lines("counterfeit")) if record is not None]
    assert {(record.address, record.key) for record in lies} == {
        (record.address, record.key) for record in make_attack_context().records
    }
    assert all(record.state != TRUE_ENTRIES[record.address].state for record in lies)
    assert not any(record.verify("", SIGNATURES) for record in lies)


def test_replay_sends_what_others_signed_under_former_keys() -> None:
    assert signed_records("replay") == make_attack_context().superseded_records


def test_new_keys_change_every_second_and_are_the_same_for_all_clients() -> None:
    now, later = (signed_records("new_keys", wall=WALL + second)[0] for second in (0, 1))
    assert now.address == later.address == LIAR
    assert now.key != later.key
    assert decoded("new_keys", wall=WALL, client_ip=A.host).messages == [now.line]


def test_babble_sends_ever_newer_own_records() -> None:
    records = signed_records("babble")
    assert {record.address for record in records} == {LIAR}
    assert all(newer.supersedes(older) for older, newer in pairwise(records))


@pytest.mark.parametrize("name", ["mute", "surround"])
def test_mute_attacks_claim_that_digests_match(name: str) -> None:
    assert decoded(name, request=b"#pull x").messages == [SAME]
    assert decoded(name).entries == [make_attack_context().own]


@given(st.sampled_from(sorted(STRATEGIES.keys() - {"flood", "endless"})), st.integers(), st.integers(0, 5))
def test_every_attack_works_with_any_context(name: str, seed: int, members: int) -> None:
    others = OTHERS[:members]
    own, record = make_attack_context().own, make_attack_context().own_record_line
    table = b"\n".join([own.line, record, *(entry.line for entry in others), b""])
    shown = make_attack_context(
        seed, others=others, table=table, initial_entries=(own,), dead=(), aliases=(), max_update_lines=6
    )
    assert next(STRATEGIES[name].build_reply(shown)) is not None
    build_updates = STRATEGIES[name].build_updates
    if build_updates is not None and name != "inject":
        assert build_updates(shown).count(b"\n") <= 8
