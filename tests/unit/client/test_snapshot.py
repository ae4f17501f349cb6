"""Member identity, member snapshots, rendezvous hashing and the oldest member."""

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
from gossip.common.control.rows import MemberRow

MEMBERS = [Member(f"10.0.0.{number}:5001") for number in range(1, 7)]


def snapshot_of(members: Sequence[Member]) -> MemberSnapshot:
    return MemberSnapshot({member.address: member for member in members})


def test_members_are_equal_by_address() -> None:
    member = Member("10.0.0.1:5001", tags=Tags(role="db"))
    pools = {member: "connections"}
    assert pools.pop(replace(member, health="dead", state=4, tags=Tags())) == "connections"
    assert member != Member("10.0.0.2:5001", tags=Tags(role="db"))
    with pytest.raises(TypeError, match="set_tags"):
        member.tags["role"] = "web"


# Recorded from a released version. These must never change: programs of all versions share keys.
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
    selection = snapshot_of(MEMBERS).select({})
    assert "".join(member.host[-1] for member in selection.owners(key)) == order
    assert selection.owner(key) == selection.owners(key)[0]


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
    for find in (snapshot_of(MEMBERS).select({}).owner, snapshot_of(MEMBERS).select({}).owners):
        with pytest.raises(TypeError, match=f"can't be a key: {why}"):
            find(key)


CHANGES = st.lists(st.tuples(st.integers(0, 5), st.sampled_from(["", "cache", "db", "gone"])), max_size=12)


@given(CHANGES)
def test_a_cached_owner_equals_the_recomputed_owner(
    changes: list[tuple[int, str]],
) -> None:
    now = snapshot_of(MEMBERS[:3])
    for position, role in changes:
        member = (
            None if role == "gone" else replace(MEMBERS[position], tags=Tags(role=role) if role else Tags())
        )
        now = now.with_changes({MEMBERS[position].address: member})
        for tags in ({}, {"role": "cache"}, {"role": ""}):
            for key in map(str, range(8)):
                selection = now.select(tags)
                assert selection.owner(key) == next(iter(selection.owners(key)), None)


def test_only_the_keys_of_a_removed_member_move() -> None:
    before = snapshot_of(MEMBERS)
    after = before.with_changes({MEMBERS[3].address: None})
    owners = {key: before.select({}).owner(key) for key in map(str, range(600))}
    shares = [sum(owner == member for owner in owners.values()) for member in MEMBERS]
    assert min(shares) > 50
    for key, owner in owners.items():
        assert (after.select({}).owner(key) == owner) is (owner != MEMBERS[3])


def test_the_owner_cache_is_bounded() -> None:
    cache = OwnerCache(keys_max=10)
    selection = replace(snapshot_of(MEMBERS).select({}), owner_cache=cache)
    for key in range(100):
        assert selection.owner(key) is not None
    assert 0 < len(cache) <= 10


def test_concurrent_lookups_are_correct_while_members_change() -> None:
    snapshots = [snapshot_of(MEMBERS)]
    wrong: list[object] = []

    def ask() -> None:
        while snapshots[-1].members:
            selection = snapshots[-1].select({})
            wrong.extend(
                key for key in range(20) if selection.owner(key) != next(iter(selection.owners(key)), None)
            )

    threads = [threading.Thread(target=ask) for _ in range(4)]
    for thread in threads:
        thread.start()
    for number in range(300):
        member = MEMBERS[number % 6]
        snapshots.append(snapshots[-1].with_changes({member.address: None if number % 2 else member}))
    snapshots.append(MemberSnapshot())
    for thread in threads:
        thread.join()
    assert not wrong


def test_the_oldest_is_stable_when_members_join() -> None:
    def started(number: int, at: int) -> Member:
        return replace(MEMBERS[number], started=at)

    now = snapshot_of([started(0, 0), started(4, 200), started(3, 100), started(2, 100)])
    assert now.select({}).oldest() == MEMBERS[2]
    assert now.with_changes({MEMBERS[1].address: started(1, 300)}).select({}).oldest() == MEMBERS[2]
    assert now.with_changes({MEMBERS[2].address: None}).select({}).oldest() == MEMBERS[3]
    assert (
        snapshot_of([started(1, 0), started(0, 0)]).select({}).oldest() == MEMBERS[0]
    )  # neither has a start time
    assert snapshot_of([]).select({}).oldest() is None


def test_reserved_tags_are_hidden() -> None:
    row = {"address": "10.0.0.1:5001", "tags": {"role": "db", "gossipd.new": "x"}, "started": 1797974325}
    member = member_from_row(MemberRow(row))
    assert (member.tags, member.started) == ({"role": "db"}, 1797974325)


def test_health_and_reachability_are_read_from_a_row() -> None:
    row = {"address": "10.0.0.1:5001", "name": None, "state": 3, "status": "ok", "timestamp": 9, "tags": {}}
    healthy, unhealthy = (
        member_from_row(MemberRow(row)),
        member_from_row(MemberRow(row | {"ill": "drained", "unreachable_s": 5.0, "unsteady_s": None})),
    )
    assert (healthy.ill, healthy.unreachable_s, healthy.unsteady_s) == ("", None, None)
    assert (unhealthy.ill, unhealthy.health, unhealthy.unsteady_s) == ("drained", "ok", None)
    assert unhealthy.unreachable_s is not None and unhealthy.unreachable_s >= 5
