"""Signs of life: only a fresh answer of the node itself ends a doubt, and one serves all that asked."""

from __future__ import annotations

import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    ASK,
    MAX_NONCES,
    MAX_REQUEST_BYTES,
    SUSPECT,
    encode_ack,
    encode_suspect,
    parse_ack,
    parse_nonces,
)
from gossip.core.wire.signing import sign_line, verify_line
from tests.support.core.harness import (
    ED,
    OWN,
    TIMED_OUT,
    A,
    B,
    C,
    D,
    NodeHarness,
    events_of_type,
    nth_address,
    requested_peers,
    requests_by_peer,
    secret_of,
    sent_lines,
)
from tests.unit.core.detection.test_failure_detector import alive


def asked_by(world: NodeHarness, stream: int, *lines: bytes) -> dict[int, list[tuple[bytes, ...]]]:
    """Let a peer say these lines; return the numbers that this node asks for then, by stream."""
    said = sent_lines(world.receive(stream, *lines))
    return {to: [parse_nonces(line) for line in said[to] if line.startswith(SUSPECT)] for to in said}


def test_each_try_in_vain_asks_all_streams_the_same_until_a_sign_has_come() -> None:
    world = NodeHarness()
    world.admit(A, B)
    to_a, to_b = world.open_outbound(A), world.open_outbound(B)
    assert requests_by_peer(world.node.handle_stream_end(to_a, world.now))[A].timeout_s == 0.15
    questions = []
    for _ in range(2):
        world.mono += 0.15
        questions += sent_lines(world.fail(A, TIMED_OUT))[to_b]
        assert requested_peers(world.wake_after(0.1).effects) == [A]  # the next try
    world.mono += 0.01
    world.receive(to_b, world.ack(A))
    assert world.fail(A, TIMED_OUT).effects == []  # that try began before
    assert requested_peers(world.wake_after(3.0).effects) == [A]
    questions += sent_lines(world.fail(A, TIMED_OUT))[to_b]
    first, again, later = questions
    assert first == again == encode_suspect(A, parse_nonces(first))
    assert parse_nonces(later) != parse_nonces(first)


def test_a_member_is_asked_once_for_all_and_each_gets_the_sign_that_answers_it() -> None:
    world = NodeHarness()
    world.admit(A, B, C, D)
    to_a, to_b, to_c, to_d = map(world.open_outbound, (A, B, C, D))
    ((first, own),) = asked_by(world, to_b, encode_suspect(A, [b"1"]))[to_a]
    assert (first, A in world.node.membership.detector) == (b"1", True)
    for stream, number in ((to_c, [b"2"]), (to_d, [])):  # a released node names no number
        assert asked_by(world, stream, encode_suspect(A, number)) == {}
    world.mono += 0.2
    ((*numbers,),) = asked_by(world, to_c, encode_suspect(A, [b"2"]))[to_a]
    assert numbers == [b"1", b"2", own]
    assert (
        sent_lines(world.receive(to_c, world.ack(A, nonces=numbers))) == {}
    )  # it has come through a third node
    early = world.ack(A, nonces=[b"1"])
    assert sent_lines(world.receive(to_a, early)) == {to_b: [early], to_d: [early]}
    late = world.ack(A, nonces=[b"2", b"1"])
    assert sent_lines(world.receive(to_a, late)) == {to_c: [late]}
    assert sent_lines(world.receive(to_a, late)) == {}  # nobody wants it twice


def test_a_sign_that_answers_this_node_too_ends_its_doubt_without_a_call() -> None:
    world = NodeHarness()
    world.admit(A, B)
    to_a, to_b = world.open_outbound(A), world.open_outbound(B)
    world.receive(to_b, encode_suspect(A, [b"1"]))
    world.receive(to_a, world.ack(A, nonces=[b"1"]))  # which B may have had for long
    assert A in world.node.membership.detector
    world.receive(to_a, world.ack(A))
    assert A not in world.node.membership.detector


def test_a_node_repeats_the_numbers_of_a_peer_that_doubts_it_and_signs_a_bounded_number_of_times() -> None:
    world = NodeHarness()
    world.admit(A, B)
    stream, other = world.open_outbound(A), world.open_outbound(B)
    (said,) = sent_lines(world.receive(stream, encode_suspect(OWN, [b"17", b"4"])))[stream]
    sign = parse_ack(said)
    assert sign is not None
    assert sign[:3] == (OWN, int(1000 * world.now.wall), (b"17", b"4"))
    assert verify_line(said, world.node.local_record.key, "", ED)
    signs = []
    for number in range(1000):
        world.mono += 0.001
        for out in (world.receive(stream, encode_suspect(OWN, [b"%d" % number])), world.wake_after(0.0)):
            signs += sent_lines(out).get(stream, [])
    assert len(signs) <= 5
    assert sent_lines(world.receive(other, encode_suspect(OWN, [b"6"])))[
        other
    ]  # it doesn't wait for the greedy one


@pytest.mark.parametrize(
    "kind", ["forged", "old", "another's", "a stranger's", "for a caller", "played back"]
)
def test_no_other_line_keeps_a_dead_member_alive(kind: str) -> None:
    world, stream = alive()
    gone = nth_address(0)
    friend, signs = world.open_outbound(nth_address(1)), []
    world.failing[gone] = TIMED_OUT
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(0.2)
    answer = world.ack(gone)
    assert events_of_type(world.receive(friend, answer), ev.SuspicionCleared)  # it lived until now
    while gone in world.accepted_records():
        world.run(0.1)
        signs.append(answer)
        made = {
            "forged": lambda: world.ack(gone, life=1),
            "old": lambda: answer,
            "another's": lambda: world.ack(nth_address(1)),
            "a stranger's": lambda: world.ack(nth_address(99)),
            "for a caller": lambda: world.ack(gone, nonces=[]),
            "played back": lambda: world.ack(gone, nonces=[b"%d" % number for number in range(32)]),
        }[kind]()
        world.apply_output(world.receive(friend, made))
        assert world.mono < 115.0


@pytest.mark.parametrize(("age_s", "counts"), [(0, True), (55, True), (-55, True), (70, False), (-70, False)])
def test_signs_of_the_release_before_repeat_nothing_and_count_while_a_clock_may_be_wrong(
    age_s: int, counts: bool
) -> None:
    world = NodeHarness()
    world.admit(A, B)
    to_b = world.open_outbound(B)
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    world.fail(A, TIMED_OUT)
    said = f"#alive {A} {round(1000 * (world.now.wall - age_s))}".encode()
    out = world.receive(to_b, sign_line(said, "", secret_of(A), ED))
    assert bool(events_of_type(out, ev.SuspicionCleared)) is counts


def test_the_longest_lines_are_read_whole() -> None:
    member, numbers = Address("2001:db8:1111:2222:3333:4444:5555:6666", 65_535), [b"9" * 20] * MAX_NONCES
    assert parse_nonces(encode_suspect(member, numbers)) == tuple(numbers)
    assert parse_nonces(encode_suspect(member, [b"1", *numbers])) == tuple(numbers)  # the last ones
    line = encode_ack(member, 10**15 - 1, "", secret_of(member), ED, numbers)
    assert len(line) <= MAX_REQUEST_BYTES
    assert parse_ack(line) == (member, 10**15 - 1, tuple(numbers), line)


def test_a_call_brings_a_sign_to_those_that_want_one() -> None:
    """Few streams last where most packets are lost, and some calls get through."""
    world = NodeHarness()
    world.admit(A, B)
    to_b = world.open_outbound(B)
    world.receive(to_b, encode_suspect(A, [b"17"]))
    called = requests_by_peer(world.wake_after(0.1))[A]
    assert called.payload == ASK + b" 17"
    sign = world.ack(A, nonces=[b"17"])
    assert sign in sent_lines(world.reply(A, world.record(A), sign))[to_b]
    for request, numbers in (
        (ASK, (b"-",)),
        (called.payload, (b"17",)),
        (ASK, (b"17",)),
        (ASK + b" 4", (b"4",)),
    ):
        answer = world.node.reply_to(B.host, request, world.now)  # all at once
        assert isinstance(answer, bytes)
        assert parse_ack(answer.splitlines()[-1]).nonces == numbers  # type: ignore[union-attr]


def test_who_asks_for_all_members_is_forgotten_soon() -> None:
    world = NodeHarness(gossip={"max_members_per_ip": 1000})
    world.admit(*(nth_address(number) for number in range(100)))
    liar = world.open_outbound(nth_address(0))
    for _ in range(3):
        for number in range(100):
            world.receive(liar, encode_suspect(nth_address(number), [b"7"]))
    assert sum(map(len, world.node._indirect_probes._relays.values())) <= 100
    world.tick(11.0)
    assert not world.node._indirect_probes._relays
