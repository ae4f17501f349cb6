"""The member table, and its rendering for legacy peers that read only the beginning."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.membership.table import MemberTable
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import BUCKETS
from gossip.core.wire.record import Record, sign_record
from tests.support.core.harness import ED, OWN, WALL, A, B, C, decode_all, nth_address, put_member, secret_of

PREFIX = 40  # the original program's nodes may read no further (PROTOCOL.md, section 1)
OWN_WORD = sign_record(OWN, 1000 * WALL, 3, "", {}, "", secret_of(OWN), ED)


def local_record(state: int, after_s: int = 0) -> Record:
    return sign_record(OWN, 1000 * (WALL + after_s), state, "", {}, "", secret_of(OWN), ED)


def table_of(members: int, render_min_s: float = 0.0) -> MemberTable:
    table = MemberTable(OWN_WORD, render_min_s=render_min_s)
    for number in range(members):
        put_member(table, Entry(nth_address(number), WALL, 0))
    return table


def served(table: MemberTable) -> list[Address]:
    return [entry.address for entry in decode_all(table.legacy.render()).entries]


def test_a_lone_node_serves_its_entry_and_its_record() -> None:
    assert table_of(0).legacy.render() == b"10.0.0.1:5001,1700000000,3\n" + OWN_WORD.line + b"\n"


@pytest.mark.parametrize("members", [0, 1, 39, 40, 300])
def test_every_table_has_a_header_and_no_empty_line(members: int) -> None:
    table = MemberTable(OWN_WORD, b"#cluster prod\n")
    for number in range(members):
        put_member(table, Entry(nth_address(number), WALL, 0))
    for _ in range(3):
        table.legacy.rotate()
        *lines, end = table.legacy.render().split(b"\n")
        assert lines[:3] == [b"#cluster prod", OWN_WORD.entry.line, OWN_WORD.line]
        assert (len(lines), end) == (3 + members, b"")
        assert all(lines)


def test_members_are_counted_by_ip_and_by_the_64_of_ipv6() -> None:
    table = MemberTable(OWN_WORD)
    for port in (1, 2, 3):
        put_member(table, Entry(Address(A.host, port), WALL, 0))
        put_member(table, Entry(Address(A.host, port), WALL, 1))
    put_member(table, Entry(B, WALL, 0))
    table.remove(Address(A.host, 2))
    for host in ("2001:db8::1", "2001:db8::2:1", "2001:db8:1::1"):
        put_member(table, Entry(Address(host, 1), WALL, 0))
    near = Address("2001:db8::3", 1)
    assert [table.count_on_network(address) for address in (A, B, C, near)] == [2, 1, 0, 2]


def test_the_own_entry_comes_first_then_the_last_changes_then_the_rest() -> None:
    table = table_of(30)
    put_member(table, Entry(nth_address(4), WALL + 1, 1))
    put_member(table, Entry(nth_address(17), WALL + 1, 1))
    assert served(table)[:3] == [OWN, nth_address(17), nth_address(4)]


def test_a_short_reader_of_a_long_table_sees_the_last_changes_in_every_rendering() -> None:
    table = table_of(500)
    changed = [nth_address(number) for number in (3, 77, 250, 499)]
    for address in changed:
        put_member(table, Entry(address, WALL + 1, 1))
    for _ in range(20):
        table.legacy.rotate()
        assert set(changed) <= set(served(table)[:PREFIX])


@pytest.mark.parametrize("members", [0, 1, 8, 9, 38, 39, 40, 41, 80, 81, 300])
def test_every_rendering_holds_each_member_exactly_once(members: int) -> None:
    table = table_of(members)
    for _ in range(20):
        assert Counter(served(table)) == Counter([OWN, *(nth_address(number) for number in range(members))])
        table.legacy.rotate()


@pytest.mark.parametrize("members", [39, 40, 41, 60, 100, 300, 1000])
def test_a_short_reader_meets_every_member_within_a_bounded_number_of_renderings(members: int) -> None:
    table, met = table_of(members), set()
    for _ in range(members // 30 + 1):
        met |= set(served(table)[:PREFIX])
        table.legacy.rotate()
    assert met == {OWN, *(nth_address(number) for number in range(members))}


def test_a_short_reader_meets_every_member_while_members_change_all_the_time() -> None:
    table, met, rng = table_of(200), set(), Random(1)
    for moment in range(4 * 200 // 30):
        put_member(table, Entry(nth_address(rng.randrange(200)), WALL + moment, 0))
        met |= set(served(table)[:PREFIX])
    assert len(met) == 201


def test_the_bytes_are_rendered_once_while_nothing_changes() -> None:
    table = table_of(100)
    assert table.legacy.render() is table.legacy.render()
    short = table_of(20)
    rendered = short.legacy.render()
    short.legacy.rotate()  # nothing to rotate where a short reader sees all
    assert short.legacy.render() is rendered


def test_every_change_shows_in_the_next_rendering() -> None:
    table = table_of(0)
    put_member(table, Entry(A, WALL, 1))
    put_member(table, Entry(B, WALL, 1))
    assert served(table) == [OWN, B, A]
    put_member(table, Entry(A, WALL + 1, 2))
    assert Entry(A, WALL + 1, 2) in decode_all(table.legacy.render()).entries
    table.remove(B)
    assert served(table) == [OWN, A]
    table.set_local_record(local_record(9, 5))
    assert decode_all(table.legacy.render()).entries[0] == Entry(OWN, WALL + 5, 9)


def test_a_new_entry_keeps_what_is_known_of_the_member() -> None:
    table = MemberTable(OWN_WORD)
    member = table.add(Entry(A, WALL, 1), None, "10.0.0.9:5001")
    member.last_rtt_s = 2
    table.update(member, Entry(A, WALL + 1, 2), None)
    assert table.get(A) is member
    assert (member.entry.state, member.source, member.last_rtt_s) == (2, "10.0.0.9:5001", 2)
    assert len(table) == 1


operations = st.lists(
    st.tuples(st.sampled_from(["put", "remove", "own"]), st.sampled_from([A, B, C]), st.integers(0, 5)),
    max_size=20,
)


@given(operations)
def test_the_known_lines_are_always_those_served(steps: list[tuple[str, Address, int]]) -> None:
    table, model = MemberTable(OWN_WORD), {OWN: OWN_WORD.entry}
    for step, address, state in steps:
        if step == "put":
            model[address] = Entry(address, WALL, state)
            put_member(table, model[address])
        elif step == "remove":
            if model.pop(address, None) is not None:
                table.remove(address)
        else:
            own = local_record(state)
            model[OWN] = own.entry
            table.set_local_record(own)
        assert set(decode_all(table.legacy.render()).entries) == set(model.values())
        assert table.lines == {table.local_record.line, *(entry.line for entry in model.values())}
        said = b"".join(table.encode_buckets(set(range(BUCKETS)))).splitlines()
        assert {*said} == table.lines - {table.local_record.line, table.local_record.entry.line}
        assert set(table) == set(model) - {OWN}


def test_a_large_table_that_keeps_changing_is_rendered_now_and_then() -> None:
    table = table_of(100, render_min_s=0.1)
    first = table.legacy.render(10.0)
    put_member(table, Entry(nth_address(5), WALL + 1, 2))
    assert table.legacy.render(10.0) is first
    assert table.legacy.render(10.05) is first
    later = table.legacy.render(10.1)
    assert decode_all(later).entries[1] == Entry(nth_address(5), WALL + 1, 2)
    put_member(table, Entry(nth_address(6), WALL + 1, 2))
    assert table.legacy.render(10.15) is later
    assert decode_all(table.legacy.render()).entries[1] == Entry(
        nth_address(6), WALL + 1, 2
    )  # without a time


def test_the_own_entry_in_a_large_table_is_never_late() -> None:
    table = table_of(100, render_min_s=60.0)
    table.legacy.render(10.0)
    put_member(table, Entry(nth_address(5), WALL + 1, 2))
    table.set_local_record(local_record(9, 7))
    entries = decode_all(table.legacy.render(10.0)).entries
    assert entries[0] == Entry(OWN, WALL + 7, 9)
    assert Entry(nth_address(5), WALL + 1, 2) not in entries
    assert len(entries) == 101


def test_a_removed_member_is_not_served_from_a_large_table() -> None:
    table = table_of(101, render_min_s=60.0)
    table.legacy.render(10.0)
    table.remove(nth_address(5))
    assert nth_address(5) not in {entry.address for entry in decode_all(table.legacy.render(10.0)).entries}


def test_a_small_table_is_never_stale() -> None:
    table = table_of(99, render_min_s=60.0)
    table.legacy.render(10.0)
    put_member(table, Entry(nth_address(5), WALL + 1, 2))
    assert Entry(nth_address(5), WALL + 1, 2) in decode_all(table.legacy.render(10.0)).entries
