"""Signs of life: only a fresh answer of the node itself ends a doubt, and one serves all that asked."""

from __future__ import annotations

import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    ASK,
    NUMBERS_MAX,
    REQUEST_BYTES,
    SUSPECT,
    alive_line,
    read_alive,
    read_numbers,
    suspect_line,
)
from gossip.core.wire.signing import is_signed, signed
from tests.support.core.harness import (
    ED,
    OWN,
    SILENT,
    A,
    B,
    C,
    D,
    World,
    calls,
    nth,
    of_kind,
    pulls,
    secret_of,
    sent,
)
from tests.unit.core.detection.test_failure_detector import alive


def asked_by(world: World, stream: int, *lines: bytes) -> dict[int, list[tuple[bytes, ...]]]:
    """Let a peer say these lines; return the numbers that this node asks for then, by stream."""
    said = sent(world.news(stream, *lines))
    return {to: [read_numbers(line) for line in said[to] if line.startswith(SUSPECT)] for to in said}


def test_each_try_in_vain_asks_all_streams_the_same_until_a_sign_has_come() -> None:
    world = World()
    world.admit(A, B)
    to_a, to_b = world.dialled(A), world.dialled(B)
    assert calls(world.node.handle_stream_end(to_a, world.now))[A].timeout_s == 0.15
    questions = []
    for _ in range(2):
        world.mono += 0.15
        questions += sent(world.fail(A, SILENT))[to_b]
        assert pulls(world.wake_after(0.1).effects) == [A]  # the next try
    world.mono += 0.01
    world.news(to_b, world.sign(A))
    assert world.fail(A, SILENT).effects == []  # that try began before
    assert pulls(world.wake_after(3.0).effects) == [A]
    questions += sent(world.fail(A, SILENT))[to_b]
    first, again, later = questions
    assert first == again == suspect_line(A, read_numbers(first))
    assert read_numbers(later) != read_numbers(first)


def test_a_member_is_asked_once_for_all_and_each_gets_the_sign_that_answers_it() -> None:
    world = World()
    world.admit(A, B, C, D)
    to_a, to_b, to_c, to_d = map(world.dialled, (A, B, C, D))
    ((first, own),) = asked_by(world, to_b, suspect_line(A, [b"1"]))[to_a]
    assert (first, A in world.node.membership.detector) == (b"1", True)
    for stream, number in ((to_c, [b"2"]), (to_d, [])):  # a released node names no number
        assert asked_by(world, stream, suspect_line(A, number)) == {}
    world.mono += 0.2
    ((*numbers,),) = asked_by(world, to_c, suspect_line(A, [b"2"]))[to_a]
    assert numbers == [b"1", b"2", own]
    assert sent(world.news(to_c, world.sign(A, numbers=numbers))) == {}  # it has come through a third node
    early = world.sign(A, numbers=[b"1"])
    assert sent(world.news(to_a, early)) == {to_b: [early], to_d: [early]}
    late = world.sign(A, numbers=[b"2", b"1"])
    assert sent(world.news(to_a, late)) == {to_c: [late]}
    assert sent(world.news(to_a, late)) == {}  # nobody wants it twice


def test_a_sign_that_answers_this_node_too_ends_its_doubt_without_a_call() -> None:
    world = World()
    world.admit(A, B)
    to_a, to_b = world.dialled(A), world.dialled(B)
    world.news(to_b, suspect_line(A, [b"1"]))
    world.news(to_a, world.sign(A, numbers=[b"1"]))  # which B may have had for long
    assert A in world.node.membership.detector
    world.news(to_a, world.sign(A))
    assert A not in world.node.membership.detector


def test_a_node_repeats_the_numbers_of_a_peer_that_doubts_it_and_signs_a_bounded_number_of_times() -> None:
    world = World()
    world.admit(A, B)
    stream, other = world.dialled(A), world.dialled(B)
    (said,) = sent(world.news(stream, suspect_line(OWN, [b"17", b"4"])))[stream]
    sign = read_alive(said)
    assert sign is not None
    assert sign[:3] == (OWN, int(1000 * world.now.wall), (b"17", b"4"))
    assert is_signed(said, world.node.own.key, "", ED)
    signs = []
    for number in range(1000):
        world.mono += 0.001
        for out in (world.news(stream, suspect_line(OWN, [b"%d" % number])), world.wake_after(0.0)):
            signs += sent(out).get(stream, [])
    assert len(signs) <= 5
    assert sent(world.news(other, suspect_line(OWN, [b"6"])))[other]  # it doesn't wait for the greedy one


@pytest.mark.parametrize(
    "kind", ["forged", "old", "another's", "a stranger's", "for a caller", "played back"]
)
def test_no_other_line_keeps_a_dead_member_alive(kind: str) -> None:
    world, stream = alive()
    gone = nth(0)
    friend, signs = world.dialled(nth(1)), []
    world.gone[gone] = SILENT
    world.carry_out(world.node.handle_stream_end(stream, world.now))
    world.run(0.2)
    answer = world.sign(gone)
    assert of_kind(world.news(friend, answer), ev.MemberAnswered)  # it lived until now
    while gone in world.believed():
        world.run(0.1)
        signs.append(answer)
        made = {
            "forged": lambda: world.sign(gone, life=1),
            "old": lambda: answer,
            "another's": lambda: world.sign(nth(1)),
            "a stranger's": lambda: world.sign(nth(99)),
            "for a caller": lambda: world.sign(gone, numbers=[]),
            "played back": lambda: world.sign(gone, numbers=[b"%d" % number for number in range(32)]),
        }[kind]()
        world.carry_out(world.news(friend, made))
        assert world.mono < 115.0


@pytest.mark.parametrize(("age_s", "counts"), [(0, True), (55, True), (-55, True), (70, False), (-70, False)])
def test_signs_of_the_release_before_repeat_nothing_and_count_while_a_clock_may_be_wrong(
    age_s: int, counts: bool
) -> None:
    world = World()
    world.admit(A, B)
    to_b = world.dialled(B)
    world.node.handle_stream_end(world.dialled(A), world.now)
    world.fail(A, SILENT)
    said = f"#alive {A} {round(1000 * (world.now.wall - age_s))}".encode()
    out = world.news(to_b, signed(said, "", secret_of(A), ED))
    assert bool(of_kind(out, ev.MemberAnswered)) is counts


def test_the_longest_lines_are_read_whole() -> None:
    member, numbers = Address("2001:db8:1111:2222:3333:4444:5555:6666", 65_535), [b"9" * 20] * NUMBERS_MAX
    assert read_numbers(suspect_line(member, numbers)) == tuple(numbers)
    assert read_numbers(suspect_line(member, [b"1", *numbers])) == tuple(numbers)  # the last ones
    line = alive_line(member, 10**15 - 1, "", secret_of(member), ED, numbers)
    assert len(line) <= REQUEST_BYTES
    assert read_alive(line) == (member, 10**15 - 1, tuple(numbers), line)


def test_a_call_brings_a_sign_to_those_that_want_one() -> None:
    """Few streams last where most packets are lost, and some calls get through."""
    world = World()
    world.admit(A, B)
    to_b = world.dialled(B)
    world.news(to_b, suspect_line(A, [b"17"]))
    called = calls(world.wake_after(0.1))[A]
    assert called.request == ASK + b" 17"
    sign = world.sign(A, numbers=[b"17"])
    assert sign in sent(world.answer(A, world.word(A), sign))[to_b]
    for request, numbers in (
        (ASK, (b"-",)),
        (called.request, (b"17",)),
        (ASK, (b"17",)),
        (ASK + b" 4", (b"4",)),
    ):
        answer = world.node.answer(B.host, request, world.now)  # all at once
        assert isinstance(answer, bytes)
        assert read_alive(answer.splitlines()[-1]).numbers == numbers  # type: ignore[union-attr]


def test_who_asks_for_all_members_is_forgotten_soon() -> None:
    world = World(gossip={"max_members_per_ip": 1000})
    world.admit(*(nth(number) for number in range(100)))
    liar = world.dialled(nth(0))
    for _ in range(3):
        for number in range(100):
            world.news(liar, suspect_line(nth(number), [b"7"]))
    assert sum(map(len, world.node._signs._wanted.values())) <= 100
    world.tick(11.0)
    assert not world.node._signs._wanted
