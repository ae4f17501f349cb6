"""What the library knows of members: who is who, who owns a key, and who runs longest."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip import Member
from gossip.client.members import Tags, member_from_row
from gossip.client.rendezvous import OwnerCache
from gossip.client.snapshot import MemberSnapshot

MEMBERS = [Member(f"10.0.0.{number}:5001") for number in range(1, 7)]


def known(members: Sequence[Member]) -> MemberSnapshot:
    return MemberSnapshot({member.address: member for member in members})


def test_a_member_is_the_same_whatever_it_says() -> None:
    member = Member("10.0.0.1:5001", tags=Tags(role="db"))
    pools = {member: "connections"}
    assert pools.pop(replace(member, health="dead", state=4, tags=Tags())) == "connections"
    assert member != Member("10.0.0.2:5001", tags=Tags(role="db"))
    with pytest.raises(TypeError, match="set_tags"):
        member.tags["role"] = "web"  # type: ignore[index]


# Made by commit 7677a42. They stay, because programs of all versions share keys.
@pytest.mark.parametrize(
    ("key", "order"),
    [
        ("user:42", "364251"),
        (b"user:42", "652134"),
        ("", "416532"),
        ("naïve \udce9", "524361"),
        (42, "521463"),
        (("a", 1), "352641"),
        (1.5, "625314"),
        (None, "361452"),
    ],
)
def test_owners_are_those_of_the_released_version(key: object, order: str) -> None:
    chosen = known(MEMBERS).select({})
    assert "".join(member.host[-1] for member in chosen.owners(key)) == order
    assert chosen.owner(key) == chosen.owners(key)[0]


@pytest.mark.parametrize(
    ("key", "why"),
    [
        (object(), "its text differs in each process"),
        ((1, object()), "its text differs in each process"),
        (lambda: 0, "its text differs in each process"),
        ({"a", "b"}, r"a set has no order; use tuple\(sorted"),
    ],
)
def test_a_key_that_differs_from_process_to_process_is_refused(key: object, why: str) -> None:
    for find in (known(MEMBERS).select({}).owner, known(MEMBERS).select({}).owners):
        with pytest.raises(TypeError, match=f"can't be a key: {why}"):
            find(key)


CHANGES = st.lists(st.tuples(st.integers(0, 5), st.sampled_from(["", "cache", "db", "gone"])), max_size=12)


@given(CHANGES)
def test_an_owner_that_is_remembered_is_the_one_that_a_new_search_finds(
    changes: list[tuple[int, str]],
) -> None:
    now = known(MEMBERS[:3])
    for place, role in changes:
        member = None if role == "gone" else replace(MEMBERS[place], tags=Tags(role=role) if role else Tags())
        now = now.with_changes({MEMBERS[place].address: member})
        for tags in ({}, {"role": "cache"}, {"role": ""}):
            for key in map(str, range(8)):
                asked = now.select(tags)
                assert asked.owner(key) == next(iter(asked.owners(key)), None)


def test_only_the_keys_of_a_member_that_goes_get_other_owners() -> None:
    before = known(MEMBERS)
    after = before.with_changes({MEMBERS[3].address: None})
    owners = {key: before.select({}).owner(key) for key in map(str, range(600))}
    shares = [sum(owner == member for owner in owners.values()) for member in MEMBERS]
    assert min(shares) > 50
    for key, owner in owners.items():
        assert (after.select({}).owner(key) == owner) is (owner != MEMBERS[3])


def test_the_keys_that_nobody_asks_for_any_more_are_forgotten() -> None:
    claims = OwnerCache(keys_max=10)
    chosen = known(MEMBERS).select({}).with_owner_cache(claims)
    for key in range(100):
        assert chosen.owner(key) is not None
    assert 0 < len(claims) <= 10


def test_threads_that_ask_while_members_change_get_right_answers() -> None:
    moments = [known(MEMBERS)]
    wrong: list[object] = []

    def ask() -> None:
        while moments[-1].members:
            chosen = moments[-1].select({})
            wrong.extend(
                key for key in range(20) if chosen.owner(key) != next(iter(chosen.owners(key)), None)
            )

    threads = [threading.Thread(target=ask) for _ in range(4)]
    for thread in threads:
        thread.start()
    for number in range(300):
        member = MEMBERS[number % 6]
        moments.append(moments[-1].with_changes({member.address: None if number % 2 else member}))
    moments.append(MemberSnapshot())
    for thread in threads:
        thread.join()
    assert not wrong


def test_the_oldest_stays_when_others_come() -> None:
    def started(number: int, at: int) -> Member:
        return replace(MEMBERS[number], started=at)

    now = known([started(0, 0), started(4, 200), started(3, 100), started(2, 100)])
    assert now.select({}).oldest() == MEMBERS[2]
    assert now.with_changes({MEMBERS[1].address: started(1, 300)}).select({}).oldest() == MEMBERS[2]
    assert now.with_changes({MEMBERS[2].address: None}).select({}).oldest() == MEMBERS[3]
    assert known([started(1, 0), started(0, 0)]).select({}).oldest() == MEMBERS[0]  # none of them says it
    assert known([]).select({}).oldest() is None


def test_what_a_program_says_itself_is_no_tag_of_its_user() -> None:
    row = {"address": "10.0.0.1:5001", "name": None, "state": 3, "status": "ok", "timestamp": 9}
    released = member_from_row(
        row | {"tags": {"role": "db", "gossipd.since": "1797974325", "gossipd.new": "x"}}
    )
    todays = member_from_row(row | {"tags": {"role": "db"}, "started": 1797974325})
    for member in (released, todays):
        assert (member.tags, member.started) == ({"role": "db"}, 1797974325)
    assert member_from_row(row | {"tags": {"gossipd.since": "soon"}}).started == 0


def test_a_member_says_why_not_to_use_it_and_this_node_why_it_can_not() -> None:
    row = {"address": "10.0.0.1:5001", "name": None, "state": 3, "status": "ok", "timestamp": 9, "tags": {}}
    well, ill = (
        member_from_row(row),
        member_from_row(row | {"ill": "drained", "unreachable_s": 5.0, "unsteady_s": None}),
    )
    assert (well.ill, well.unreachable_s, well.unsteady_s) == ("", None, None)
    assert (ill.ill, ill.health, ill.unsteady_s) == ("drained", "ok", None)
    assert ill.unreachable_s is not None and ill.unreachable_s >= 5
