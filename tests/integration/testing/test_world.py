"""`gossip.testing.World` behaves like real nodes: most scenarios here run against both."""

import doctest
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

import gossip.aio
import gossip.testing
from gossip import (
    Member,
    MemberDead,
    MemberJoined,
    MemberLeft,
    MemberUpdated,
    NodeFailed,
    NodeGone,
    Refused,
    TooFew,
    UserEvent,
)
from gossip.testing import World
from tests.support.hosts.network import create_network, find_skip_reason
from tests.support.library import call_in_thread, next_event_about, patient_joins, run_async_in_thread
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S
from tests.support.real_world import RealWorld, WorldOfHosts


@pytest.fixture(params=["memory", "processes"])
def world(request: pytest.FixtureRequest) -> Iterator[World | RealWorld]:
    if request.param == "memory":
        yield World()
        return
    with patient_joins(), ExitStack() as end:
        yield RealWorld(end)


@pytest.fixture(params=["memory", "hosts"])
def partitionable(request: pytest.FixtureRequest) -> Iterator[World | WorldOfHosts]:
    if request.param == "memory":
        yield World()
        return
    if reason := find_skip_reason():
        pytest.skip(reason)
    with create_network() as lan, ExitStack() as end:
        yield WorldOfHosts(end, lan)


def test_joins_updates_and_leaves_are_reported(world: World | RealWorld) -> None:
    one = world.join("one", tags={"role": "cache"})
    events, caches = one.events(), one.events(role="cache")
    two = world.join("two", tags={"role": "cache"})
    assert set(one.wait_for(2, role="cache")) == set(two.wait_for(2, role="cache")) == {one.me, two.me}
    joined = events.take(DEADLINE_S)
    assert isinstance(joined, MemberJoined) and (joined.member, joined.member.name) == (two.me, "two")
    two.set_state(4)
    changed = events.take(DEADLINE_S)
    assert isinstance(changed, MemberUpdated) and (changed.before.state, changed.member.state) == (0, 4)
    two.set_tags(role=None, zone="eu")
    assert next_event_about(events, two.address, MemberUpdated) and one.members(zone="eu") == [two.me]
    two.send_event("deploy", "v42")
    assert events.take(DEADLINE_S) == UserEvent("deploy", "v42", two.address)
    two.close()
    assert next_event_about(events, two.address, MemberLeft) and one.members() == [one.me]
    received = [caches.take(0) for _ in range(4)]
    assert [*map(type, received)] == [MemberJoined, MemberUpdated, MemberUpdated, type(None)]
    with pytest.raises(NodeGone, match="this Cluster is closed"):
        two.members()


def test_a_killed_member_is_declared_dead_and_its_cluster_raises(world: World | RealWorld) -> None:
    one, two = world.join("one"), world.join("two")
    events, moves, own = one.events(), one.moves(range(20)), two.events()
    owned = [key for key in range(20) if one.owner(key) == two.me]
    world.kill(two)
    dead = next_event_about(events, two.address, MemberDead)
    assert dead is not None and (dead.member.health, dead.reason) == ("dead", "refused")
    received = [moves.take(DEADLINE_S) for _ in owned]
    assert [(move.key, move.before, move.owner) for move in received if move] == [
        (key, dead.member, one.me) for key in owned
    ]
    with pytest.raises(NodeGone, match=f"the node at {two.address} has stopped"):
        list(own)
    with pytest.raises(NodeGone, match=f"the node at {two.address} has stopped"):
        two.members()
    two.close()


def test_a_frozen_member_is_suspected_and_recovers(world: World | RealWorld) -> None:
    one, two = world.join("one"), world.join("two")
    events = one.events()
    world.suspect(two)
    suspected = next_event_about(events, two.address, MemberUpdated)
    assert suspected is not None and suspected.member.health == "suspect"
    assert set(one.members()) == {one.me, two.me}
    world.heal()
    wait_until(lambda: {member.health for member in one.members()} == {"ok"}, lambda: str(one.members()))


def test_handlers_answer_only_accepted_senders(world: World | RealWorld) -> None:
    networks = ["10.0.0.0/8", "127.0.0.0/8"]
    one, two = world.join("one"), world.join("two", settings={"hooks": {"accept_from": networks}})
    one.wait_for(2)

    @one.answers("size")
    @two.answers("size")
    def size(question: gossip.Question) -> int:
        return len(question.text)

    one.answers("long")(lambda question: 9000 * "x")
    assert [answer.text for answer in one.ask("size", "four")] == ["4", "4"]
    assert one.ask("size", "four", to=two.me).text == "4"
    assert two.ask("size", to=one.me).problem == f"it accepts nothing from {two.address}"
    assert two.ask("load", to=one.me).problem == "it has no hook for load"
    assert one.ask("long", to=one.me).problem == "its answer is 9000 bytes; the limit is 8192"
    with pytest.raises(Refused, match="no member has role=db"):
        one.ask("size", role="db")


def test_errors_match_those_of_real_nodes(world: World | RealWorld) -> None:
    one = world.join("one")
    with pytest.raises(Refused, match="the state is one digit, 0 to 9, not 12"):
        one.set_state(12)
    with pytest.raises(Refused, match="the text is 600 bytes; the limit is 512"):
        one.send_event("deploy", 600 * "x")
    with pytest.raises(NodeFailed, match=r'start: settings={"gossip": {"intervall": 1}}: unknown setting'):
        world.join(settings={"gossip": {"intervall": 1}})


def test_partitioned_members_declare_each_other_dead(partitionable: World | WorldOfHosts) -> None:
    one, two = partitionable.join("one"), partitionable.join("two")
    events = one.events()
    partitionable.cut(one, two)
    dead = next_event_about(events, two.address, MemberDead)
    assert dead is not None and dead.reason == "timeout"
    assert (one.members(), two.members()) == ([one.me], [two.me])
    partitionable.heal()
    assert next_event_about(events, two.address, MemberJoined)


def test_an_indirectly_reachable_member_stays_a_member(partitionable: World | WorldOfHosts) -> None:
    one, two, _ = [partitionable.join(name) for name in ("one", "two", "three")]
    events = one.events()
    partitionable.cut(one, two)  # the third reaches both

    def is_out_of_reach() -> bool:
        (found,) = (member for member in one.members() if member.name == "two")
        return found.health == "ok" and found.unreachable_s is not None

    wait_until(is_out_of_reach, lambda: str(one.members()))
    received = list[Member]()
    while not received or received[-1].unreachable_s is None:
        changed = next_event_about(events, two.address, MemberUpdated)
        assert changed is not None
        received.append(changed.member)
    assert {member.health for member in received} <= {"ok", "suspect"}
    partitionable.heal()
    wait_until(
        lambda: {member.unreachable_s for member in one.members()} == {None}, lambda: str(one.members())
    )


# Scenarios for the simulated World only.


def test_it_works_with_asyncio() -> None:
    world = World()

    async def main() -> None:
        async with gossip.aio.Cluster.over(world.join("one")) as one:
            events = one.events()

            @one.answers("name")
            async def name(question: gossip.Question) -> str:
                return one.me.name

            two = gossip.aio.Cluster.over(world.join("two"))
            async with two:
                assert await anext(events) == MemberJoined(two.me)
                assert await one.wait_for(2) == [one.me, two.me]
                assert (await one.ask("name", to=one.me)).text == "one"
                with pytest.raises(TooFew, match=r"found 2 of 3 members after 0\.01 s"):
                    await one.wait_for(3, timeout_s=0.01)

    run_async_in_thread(main())


def test_a_program_may_come_back_at_its_address() -> None:
    world = World()
    one, two = world.join(), world.join(listen="10.0.0.9:5001-5002")
    with pytest.raises(NodeFailed, match="the port is in use"):
        world.join(listen=two.address)
    world.kill(two)
    events = one.events()
    again = world.join(listen=two.address)
    assert events.take(0) == MemberJoined(again.me)


def test_the_docstring_example_is_true() -> None:
    found = call_in_thread(doctest.testmod, gossip.testing)
    assert found.attempted and not found.failed


def test_a_simulated_worker_that_has_not_joined_does_not_lead() -> None:
    world = World()
    first = world.join()
    world.suspect(first)
    second = world.join()
    assert not second.oldest()
    world.heal()
    assert second.oldest() == first.me and second.me in second.owners("key")


def test_a_member_that_has_left_drops_out_of_discovery_in_virtual_time() -> None:
    world = World()
    client, cache = world.join(), world.join(tags={"role": "cache"})
    cache.close()
    assert [each.health for each in client.discover(role="cache")] == ["left"]
    world.wait(10)
    assert client.discover(role="cache") == []
