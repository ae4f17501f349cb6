"""Test member names: their use in place of addresses, and name conflicts."""

import json
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core import events
from gossip.core.membership.table import MemberTable
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.server.commands.line_completion import complete_line
from gossip.server.commands.registry import run_command
from tests.support.core.harness import OWN as SELF
from tests.support.core.harness import A, B, C, NodeHarness, events_of_type, make_settings, put_member
from tests.support.fake_node import OWN, FakeNodeApi, tombstone_view

WEB, DB, TWIN, OLD, LOST = (Address("10.0.0.9", port) for port in (7001, 7002, 7003, 7004, 7005))


def member(address: Address, name: str) -> MemberView:
    return MemberView(str(address), 7, 1_630_281_200, 49.0, 1.0, None, "caller", name=name)


@pytest.fixture
def fake_node() -> FakeNodeApi:
    """A node that knows a live web-1 and a dead one, a dead db-2, and two live members called twin."""
    made = FakeNodeApi()
    made.others = [member(WEB, "web-1"), member(DB, "twin"), member(TWIN, "twin")]
    dead = {OLD: "web-1", LOST: "db-2"}
    made.blocked = [
        tombstone_view(address, "refused", 4.0, 9.0, last=member(address, name))
        for address, name in dead.items()
    ]
    return made


@pytest.mark.parametrize(
    ("line", "begins"),
    [
        ("explain web-1", f"web-1 ({WEB}) is healthy."),
        ("explain db-2", f"db-2 ({LOST}) has been dead for a few seconds."),
        ("block web-1", f"{WEB} is blocked"),
        ("unblock web-1", f"{OLD} is off the blacklist"),
        ("join db-2", f"{LOST} failed"),
        ("+db-2", f"{LOST} failed"),
        ("trace db-2", f"db-2 ({LOST}) has been dead"),
        ("pull web-1", f"{WEB} failed"),
        ("explain twin", f"2 nodes are named twin: expected one of {DB}, {TWIN}"),
        ("explain web-2", "no known node is named web-2; did you mean web-1?"),
        ("drain web-1", f"drain applies only to {OWN}; run it in the shell of web-1"),
        (f"drain {WEB}", f"drain applies only to {OWN}; run it in the shell of {WEB}"),
        ("drain slower than web-1", f"{OWN} is drained; undrain returns it to service"),
        ("web-1", "no such command: web-1; type explain web-1"),
        ("explain WIN", "no known node is named WIN; did you mean twin?"),
    ],
)
def test_a_name_is_as_good_as_an_address(fake_node: FakeNodeApi, line: str, begins: str) -> None:
    assert run_command(fake_node, line).lines[0].startswith(begins)


@pytest.mark.parametrize("name", [str(WEB), str(WEB.port), f":{WEB.port}"])
def test_name_cannot_shadow_an_address_or_port(fake_node: FakeNodeApi, name: str) -> None:
    fake_node.others[1] = member(DB, name)
    assert run_command(fake_node, f"block {name}").lines == (f"{WEB} is blocked",)


@pytest.mark.parametrize(
    ("text", "texts"),
    [
        ("explain ", ["web-1", str(DB), str(TWIN), "db-2", str(OLD), "127.0.0.1:5001"]),
        ("unblock ", ["web-1", "db-2"]),
        ("explain w", ["web-1"]),
        ("explain 10.0.0.9:7001", [str(WEB)]),
        ("explain 7005", [str(LOST)]),
    ],
)
def test_only_unambiguous_names_are_completed(
    fake_node: FakeNodeApi, text: str, texts: Sequence[str]
) -> None:
    assert sorted(suggestion.text for suggestion in complete_line(fake_node, text)) == sorted(texts)


@pytest.mark.parametrize("name", ["""'"' '""", "-x", "+x", "12", "a:1", "a\x1b"])
def test_a_name_that_cannot_be_typed_is_not_offered(fake_node: FakeNodeApi, name: str) -> None:
    fake_node.others = [member(WEB, name)]
    assert str(WEB) in [suggestion.text for suggestion in complete_line(fake_node, "block ")]


@pytest.mark.parametrize(
    ("text", "whole"),
    [
        ("explain my", "explain 'my 1 (old)'"),
        ("explain 'my 1", "explain 'my 1 (old)'"),
        ("members --name my", "members --name 'my 1 (old)'"),
        ("members --tag disk=v", "members --tag 'disk=very slow'"),
        ('members disk="very s', "members 'disk=very slow'"),
        ("explain it", 'explain "it\'s me"'),
        ("+my", f"+{WEB}"),
    ],
)
def test_tab_adds_the_quotes_that_a_text_needs(fake_node: FakeNodeApi, text: str, whole: str) -> None:
    fake_node.others = [replace(member(WEB, "my 1 (old)"), tags={"disk": "very slow"}), member(DB, "it's me")]
    (suggestion,) = complete_line(fake_node, text)
    assert text[: len(text) - suggestion.replaces] + suggestion.text == whole
    assert str(DB if "it's" in whole else WEB) in "".join(run_command(fake_node, whole).lines)


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("members web-1", [WEB, OLD]),
        ("members web", [WEB, OLD]),
        ("members web-*", [WEB, OLD]),
        ("members twin 7002", [DB, TWIN]),
        ("members role=db", [DB]),
        ("members 10.0.0.9", [WEB, DB, TWIN, OLD, LOST]),
        ("members nobody", []),
        ("members dead", [OLD, LOST]),
    ],
)
def test_members_arguments_filter_the_list(fake_node: FakeNodeApi, line: str, found: list[Address]) -> None:
    fake_node.others[1] = replace(fake_node.others[1], tags={"role": "db"})
    received = json.loads(run_command(fake_node, f"{line} --json").lines[0])
    assert {one["address"] for one in received} == set(map(str, found))


# Name conflicts in the core.


@given(st.lists(st.tuples(st.sampled_from([A, B, C]), st.sampled_from(["", "x", "y", None]))))
def test_table_finds_members_by_name(steps: list[tuple[Address, str | None]]) -> None:
    world = NodeHarness()
    table, names = MemberTable(world.node.local_record), dict[Address, str]()
    for address, name in steps:
        if name is None:
            if names.pop(address, None) is not None:
                table.remove(address)
        else:
            word = world.record(address, name=name)
            put_member(table, word.entry, word)
            names[address] = name
        for each in ("x", "y"):
            assert {*table.find_by_name(each)} == {address for address, name in names.items() if name == each}
    assert not names or {*table._by_name} == {*names.values()} - {""}


def test_name_conflict_is_reported_once() -> None:
    world = NodeHarness(node={"name": "me"})
    world.connect_and_reply(A, world.record(A, name="web-1"))
    twin = world.connect_and_reply(B, world.record(B, name="web-1"))
    assert events_of_type(twin, events.NameConflict) == [events.NameConflict(B, "web-1", A)]
    renamed = world.connect_and_reply(B, world.record(B, age_s=9, name="web-2"))
    again = world.connect_and_reply(B, world.record(B, age_s=8, name="web-1"))
    restarted = world.connect_and_reply(A, world.record(A, age_s=7, name="web-1", life=1))
    assert events_of_type(renamed, events.NameConflict) == events_of_type(again, events.NameConflict) == []
    assert events_of_type(restarted, events.NameConflict) == []
    mine = world.connect_and_reply(C, world.record(C, name="me"))
    assert events_of_type(mine, events.NameConflict) == [events.NameConflict(C, "me", SELF)]


def test_name_conflict_with_the_local_node_is_reported() -> None:
    world = NodeHarness()
    world.connect_and_reply(A, world.record(A, name="web-1"))
    out = world.node.apply_settings(make_settings(node={"name": "web-1"}), world.now)
    assert events_of_type(out, events.NameConflict) == [events.NameConflict(SELF, "web-1", A)]


def test_death_and_rejoin_events_carry_the_name() -> None:
    world = NodeHarness()
    world.connect_and_reply(A, world.record(A, name="web-1"))
    (left,) = events_of_type(
        world.connect_and_reply(A, world.record(A, name="web-1", age_s=0, leaving=True)),
        events.MemberBlacklisted,
    )
    (back,) = events_of_type(
        world.connect_and_reply(A, world.record(A, name="web-1", age_s=0, life=1)), events.MemberRejoined
    )
    assert left.name == back.name == "web-1"
