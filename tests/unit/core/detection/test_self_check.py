"""How a node stands with the others: cut off, or with a wrong clock."""

import pytest

from gossip.core import events as ev
from gossip.core.wire.messages import SAME
from tests.support.core.harness import OWN, SILENT, A, B, C, D, World, calls, nth, of_kind


def lose_all(world, *members):
    """Let every call fail without an answer until these members are dead; return all that happened."""
    told = []
    for _ in range(200):
        for peer in list(world.node._calls._open):
            told += world.fail(peer, SILENT).events
        if not {view.entry.address for view in world.node.shown.members(world.now)} & set(members):
            return told
        told += world.wake_after(0.5).events
        told += world.tick(0.0).events
    raise AssertionError("they are still alive")


def test_who_loses_several_at_once_and_hears_nobody_is_cut_off_until_others_are_heard():
    world = World()
    world.admit(A, B, C, D)
    told = lose_all(world, A, B, C, D)
    kinds = [type(event) for event in told if isinstance(event, ev.CutOff | ev.MemberBlacklisted)]
    assert kinds == [ev.CutOff, *[ev.MemberBlacklisted] * 4]  # so that no hook runs for any of them
    assert world.node.shown.status().is_cut_off
    world.say(A, world.word(A))
    back = [event for _ in range(5) for event in of_kind(world.tick(), ev.BackInTouch)]
    assert len(back) == 1 and not world.node.shown.status().is_cut_off


def test_the_survivor_of_two_is_not_cut_off():
    world = World()
    world.admit(A)
    assert not [event for event in lose_all(world, A) if isinstance(event, ev.CutOff)]


def test_several_deaths_are_real_if_somebody_else_is_heard():
    world = World()
    world.admit(A, B, C, D)
    stream = world.dialled(D)
    told = []
    for _ in range(200):
        for peer in list(world.node._calls._open):
            told += (world.answer(D, world.word(D), SAME) if peer == D else world.fail(peer, SILENT)).events
        world.news(stream, b"")
        told += [*world.wake_after(0.5).events, *world.tick(0.0).events]
    assert len([event for event in told if isinstance(event, ev.MemberBlacklisted)]) == 3
    assert not [event for event in told if isinstance(event, ev.CutOff)]


def test_a_node_whose_clock_is_wrong_says_so_once_and_again_when_it_is_right():
    world = World()
    peers = [nth(number) for number in range(3)]
    world.admit(*peers)
    standing = world.node._standing
    for ahead_s, told, shown in ((3600.0, [3600.0], 3600.0), (3600.0, [], 3600.0), (0.5, [], None)):
        for peer in peers:
            standing.heard_clock(peer, world.now.wall - ahead_s, world.now)
        assert [event.ahead_s for event in of_kind(world.tick(), ev.ClockWrong)] == told
        assert world.node.shown.status().clock_ahead_s == (shown and pytest.approx(shown))


def test_a_clock_is_right_once_it_was_set_and_what_others_told_grows_old():
    for is_set, after_s in ((True, 3.0), (False, 130.0)):
        world = World()
        world.admit(A)
        world.wall_ahead = 3600.0
        world.node._standing.heard_clock(A, world.now.wall - 3600.0, world.now)
        world.tick()
        assert world.node.shown.status().clock_ahead_s == pytest.approx(3600.0)
        world.wall_ahead = 0.0 if is_set else 3600.0  # else all others were wrong, and have been set
        world.tick(after_s)
        assert world.node.shown.status().clock_ahead_s is None


def test_a_member_that_is_asked_for_a_sign_of_life_tells_the_time_and_only_its_own():
    world = World()
    world.admit(A, B)
    for teller, ahead_s in ((B, None), (A, 3600.0)):
        assert A in calls(world.node.handle_stream_end(world.dialled(A), world.now))
        world.answer(A, world.word(A), world.sign(teller, age_s=3600))
        assert world.node.shown.status().clock_ahead_s == (ahead_s and pytest.approx(ahead_s))


def test_one_wrong_clock_among_the_others_says_nothing_about_this_one():
    world = World()
    world.admit(A, B, C)
    for peer, ahead_s in ((A, -9999.0), (B, 0.1), (C, 0.2)):
        world.node._standing.heard_clock(peer, world.now.wall - ahead_s, world.now)
    assert world.node.shown.status().clock_ahead_s is None
    assert world.node.own.address == OWN
