"""What a node shows of others: what became of each, what it says about itself, and how that came."""

from __future__ import annotations

import pytest

from gossip.core import events as ev
from gossip.core.views.models import former
from tests.support.core.harness import REFUSED, SILENT, A, B, C, World, of_kind, pulls


def fate_of_a(world: World) -> str:
    (row,) = world.node.shown.blacklist(world.now)
    assert former([row]) == [row]
    assert row.address == str(A)
    assert world.node.shown.status().gone == {row.status: 1}
    assert world.node.shown.dead(world.now) == [row] * (row.status in ("dead", "unreachable"))
    return row.status


def lose(world: World) -> None:
    """Let A refuse connections until it is dead."""
    world.dialled(B)
    world.node.handle_stream_end(world.dialled(A), world.now)
    while A in world.believed():
        if world.node._calls.get(A) is not None:
            world.fail(A, REFUSED)
        world.wake_after(2.3)


def test_one_that_refuses_connections_is_dead() -> None:
    world = World()
    world.admit(A, B)
    lose(world)
    assert fate_of_a(world) == "dead"


@pytest.mark.parametrize("is_newer", [True, False])
def test_who_has_the_name_of_a_dead_machine_and_began_later_has_replaced_it(is_newer: bool) -> None:
    world = World(mono=400.0)
    world.admit(B)
    world.say(A, World(own=A, mono=400.0, node={"name": "web-3"}).node.own)
    lose(world)
    assert fate_of_a(world) == "dead"
    world.mono += 60
    began = world.mono - 1 if is_newer else 100.0
    world.say(C, World(own=C, mono=began, node={"name": "web-3"}).node.own)
    assert fate_of_a(world) == ("left" if is_newer else "dead")
    (row,) = world.node.shown.blacklist(world.now)
    assert row.blacklisted == (f"replaced by {C}" if is_newer else "refused")


def test_one_that_lives_but_cannot_be_called_from_here_is_a_member_and_shown_as_unreachable() -> None:
    world = World()
    world.admit(A, B)
    to_b = world.dialled(B)
    world.node.handle_stream_end(world.dialled(A), world.now)
    events = []
    for _ in range(2):
        world.mono += 0.2
        world.fail(A, SILENT)
        world.mono += 0.01
        events += of_kind(world.news(to_b, world.sign(A)), ev.MemberAnswered, ev.MemberUnreachable)
        assert A in pulls(world.wake_after(5.0).effects)
    assert events == [ev.MemberAnswered(A), ev.MemberUnreachable(A, B)]
    _, shown, _ = world.node.shown.members(world.now)
    assert shown.status == "ok"
    assert shown.unreachable_s == pytest.approx(10.2, abs=0.1)
    world.answer(A, world.word(A))
    assert world.node.shown.members(world.now)[1].unreachable_s is None


def test_a_suspect_is_a_member_and_shown_as_one() -> None:
    world = World()
    world.admit(A)
    world.node.connect(A, world.now)
    world.node._calls.get(A).purpose = ev.Purpose.CHECK  # type: ignore[union-attr]
    world.fail(A)
    _, shown = world.node.shown.members(world.now)
    assert (shown.status, shown.failures) == ("suspect", 1)


def test_left_and_blocked_are_neither() -> None:
    world = World()
    world.admit(A, B)
    world.news(world.dialled(B), world.word(A, age_s=0, leaving=True))
    assert fate_of_a(world) == "left"
    world.node.block(A, world.now)
    assert fate_of_a(world) == "blocked"


def test_name_and_tags_and_how_the_last_word_came() -> None:
    world = World()
    said = world.word(A, name="web-1", tags={"role": "db"})
    described = of_kind(world.say(A, said), ev.MemberDescribed)
    assert described == [ev.MemberDescribed(A, "web-1", {"role": "db"}, ev.FIRST_HAND)]
    world.admit(B)
    newer = world.word(A, 7, age_s=1, name="web-1", tags={"role": "web"})
    out = world.news(world.dialled(B), newer)
    through = ev.signed_through(B)
    assert of_kind(out, ev.StateChanged, ev.MemberDescribed) == [
        ev.StateChanged(A, 0, 7, newer.entry.timestamp, through, "web-1"),
        ev.MemberDescribed(A, "web-1", {"role": "web"}, through, "web-1", {"role": "db"}),
    ]
    shown = next(view for view in world.node.shown.members(world.now) if view.entry.address == A)
    assert (shown.name, shown.tags, shown.told_by) == ("web-1", {"role": "web"}, through)


def test_a_member_without_name_and_tags_is_not_described() -> None:
    world = World()
    assert of_kind(world.say(A, world.word(A)), ev.MemberDescribed) == []
    assert of_kind(world.say(B, world.entry(B)), ev.MemberDescribed) == []


@pytest.mark.parametrize("dialled", [True, False])
def test_a_stream_that_opens_and_ends_is_told(dialled: bool) -> None:
    world = World()
    world.admit(C)
    if dialled:
        number = world.next_stream()
        out = world.node.handle_stream(number, C, world.now)
    else:
        number, out = world.called(C)
    assert of_kind(out, ev.StreamOpened) == [ev.StreamOpened(C, dialled)]
    assert world.node.shown.figures(0, 0).streams == 1
    ended = world.node.handle_stream_end(number, world.now)
    assert of_kind(ended, ev.StreamEnded) == [ev.StreamEnded(C, dialled)]
    assert of_kind(world.node.handle_stream_end(number, world.now), ev.StreamEnded) == []
