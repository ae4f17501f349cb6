"""Indirect probes: only a fresh ack from the target ends a suspicion, and one ack serves all probers."""

from itertools import count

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
from gossip.core.wire.signing import verify_line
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


def relayed_nonces(world: NodeHarness, stream: int, *lines: bytes) -> dict[int, list[tuple[bytes, ...]]]:
    """Deliver these lines from a peer, and return the nonces that this node then sends, by stream."""
    said = sent_lines(world.receive(stream, *lines))
    return {to: [parse_nonces(line) for line in said[to] if line.startswith(SUSPECT)] for to in said}


def test_a_prober_repeats_one_nonce_until_an_ack_and_draws_another_for_the_recheck() -> None:
    world = NodeHarness()
    world.admit(A, B)
    to_a, to_b = world.open_outbound(A), world.open_outbound(B)
    assert requests_by_peer(world.node.handle_stream_end(to_a, world.now))[A].timeout_s == 0.15
    questions = sent_lines(world.fail(A, TIMED_OUT))[to_b]
    assert requested_peers(world.wake_after(0.5).effects) == [A]  # the next probe
    questions += sent_lines(world.wake_after(2.0))[to_b]
    world.mono += 0.01
    world.receive(to_b, world.ack(A))
    late_failure = world.fail(A, TIMED_OUT)  # that probe began earlier
    assert not sent_lines(late_failure) and not requested_peers(late_failure.effects)
    assert requested_peers(world.wake_after(3.0).effects) == [A]
    questions += sent_lines(world.fail(A, TIMED_OUT))[to_b]
    first, again, later = questions
    assert first == again == encode_suspect(A, parse_nonces(first))
    assert parse_nonces(later) != parse_nonces(first)


def test_a_relay_probes_once_for_all_and_returns_each_ack_to_its_prober() -> None:
    world = NodeHarness()
    world.admit(A, B, C, D)
    to_a, to_b, to_c, to_d = map(world.open_outbound, (A, B, C, D))
    ((first, own),) = relayed_nonces(world, to_b, encode_suspect(A, [b"1"]))[to_a]
    assert (first, A in world.node.membership.detector) == (b"1", True)
    for stream, nonce in ((to_c, [b"2"]), (to_d, [])):  # the nonce is optional
        assert relayed_nonces(world, stream, encode_suspect(A, nonce)) == {}
    world.mono += 0.2
    ((*nonces,),) = relayed_nonces(world, to_c, encode_suspect(A, [b"2"]))[to_a]
    assert nonces == [b"1", b"2", own]
    assert (
        sent_lines(world.receive(to_c, world.ack(A, nonces=nonces))) == {}
    )  # it has come through a third node
    early = world.ack(A, nonces=[b"1"])
    record = world.node.table.record_of(A).line
    assert sent_lines(world.receive(to_a, early)) == {to_b: [record, early], to_d: [record, early]}
    late = world.ack(A, nonces=[b"2", b"1"])
    assert sent_lines(world.receive(to_a, late)) == {to_c: [record, late]}
    assert sent_lines(world.receive(to_a, late)) == {}  # nobody wants it twice


def test_an_ack_of_the_relays_own_nonce_settles_its_suspicion_without_a_request() -> None:
    world = NodeHarness()
    world.admit(A, B)
    to_a, to_b = world.open_outbound(A), world.open_outbound(B)
    world.receive(to_b, encode_suspect(A, [b"1"]))
    world.receive(to_a, world.ack(A, nonces=[b"1"]))  # which B may have had for long
    assert world.node.membership.detector.has_open_suspicion(A)
    world.receive(to_a, world.ack(A))
    assert not world.node.membership.detector.has_open_suspicion(A)


def test_a_target_acks_nonces_at_a_bounded_rate() -> None:
    world = NodeHarness()
    world.admit(A, B)
    stream, other = world.open_outbound(A), world.open_outbound(B)
    (said,) = sent_lines(world.receive(stream, encode_suspect(OWN, [b"17", b"4"])))[stream]
    ack = parse_ack(said)
    assert ack is not None
    assert ack[:3] == (OWN, int(1000 * world.now.wall), (b"17", b"4"))
    assert verify_line(said, world.node.local_record.key, "", ED)
    acks = []
    for nonce in range(1000):
        world.mono += 0.001
        for out in (world.receive(stream, encode_suspect(OWN, [b"%d" % nonce])), world.wake_after(0.0)):
            acks += sent_lines(out).get(stream, [])
    assert len(acks) <= 5
    assert sent_lines(world.receive(other, encode_suspect(OWN, [b"6"])))[
        other
    ]  # it doesn't wait for the greedy one


@pytest.mark.parametrize(
    "kind", ["forged", "old", "another's", "a stranger's", "for a caller", "played back"]
)
def test_no_other_line_keeps_a_dead_member_alive(kind: str) -> None:
    world, stream = alive()
    gone = nth_address(0)
    friend, acks = world.open_outbound(nth_address(1)), []
    world.failing[gone] = TIMED_OUT
    world.apply_output(world.node.handle_stream_end(stream, world.now))
    world.run(0.2)
    answer = world.ack(gone)
    assert events_of_type(world.receive(friend, answer), ev.SuspicionCleared)  # it lived until now
    while gone in world.accepted_records():
        world.run(0.1)
        acks.append(answer)
        made = {
            "forged": lambda: world.ack(gone, life=1),
            "old": lambda: answer,
            "another's": lambda: world.ack(nth_address(1)),
            "a stranger's": lambda: world.ack(nth_address(99)),
            "for a caller": lambda: world.ack(gone, nonces=[]),
            "played back": lambda: world.ack(gone, nonces=[b"%d" % nonce for nonce in range(32)]),
        }[kind]()
        world.apply_output(world.receive(friend, made))
        assert world.mono < 115.0


def test_the_longest_lines_are_read_whole() -> None:
    member, nonces = Address("2001:db8:1111:2222:3333:4444:5555:6666", 65_535), [b"9" * 20] * MAX_NONCES
    assert parse_nonces(encode_suspect(member, nonces)) == tuple(nonces)
    assert parse_nonces(encode_suspect(member, [b"1", *nonces])) == tuple(nonces)  # the last ones
    line = encode_ack(member, 10**15 - 1, "", secret_of(member), ED, nonces)
    assert len(line) <= MAX_REQUEST_BYTES
    assert parse_ack(line) == (member, 10**15 - 1, tuple(nonces), line)


def test_a_direct_probe_fetches_an_ack_for_waiting_probers() -> None:
    """Few streams last where most packets are lost, and some requests get through."""
    world = NodeHarness()
    world.admit(A, B)
    to_b = world.open_outbound(B)
    world.receive(to_b, encode_suspect(A, [b"17"]))
    called = requests_by_peer(world.wake_after(0.1))[A]
    assert called.payload == ASK + b" 17 uptime"
    ack = world.ack(A, nonces=[b"17"])
    assert ack in sent_lines(world.reply(A, world.record(A), ack))[to_b]
    for request, nonces in (
        (ASK, (b"-",)),
        (called.payload, (b"17",)),
        (ASK, (b"17",)),
        (ASK + b" 4", (b"4",)),
    ):
        answer = world.node.reply_to(B.host, request, world.now)  # all at once
        assert isinstance(answer, bytes)
        assert parse_ack(answer.splitlines()[1]).nonces == nonces


def test_relay_state_expires() -> None:
    world = NodeHarness(gossip={"max_members_per_ip": 1000})
    world.admit(*(nth_address(nonce) for nonce in range(100)))
    liar = world.open_outbound(nth_address(0))
    for _ in range(3):
        for nonce in range(100):
            world.receive(liar, encode_suspect(nth_address(nonce), [b"7"]))
    assert sum(map(len, world.node._indirect_probes._relays.values())) <= 100
    world.tick(11.0)
    assert not world.node._indirect_probes._relays


@pytest.mark.parametrize("ahead", [0, 20, 60])
@pytest.mark.parametrize("changes_nonces", [False, True])
def test_a_crowd_of_probers_cannot_starve_a_nonce(ahead: int, changes_nonces: bool) -> None:
    """Sixty streams compete for 32 slots, and ask again at once, before or after the target's ack."""
    world = NodeHarness()
    world.admit(A, B)
    to_a, to_b = world.open_outbound(A), world.open_outbound(B)
    crowd = [world.open_inbound(nth_address(number))[0] for number in range(60)]
    fresh = (b"%d" % number for number in count(100))

    def ask(streams: list[int]) -> None:
        for stream in streams:
            world.receive(stream, encode_suspect(A, [next(fresh)]))

    ask(crowd[:ahead])
    world.receive(to_b, encode_suspect(A, [b"1"]))
    ask(crowd[ahead:])
    acks = []
    for _ in range(2):
        world.mono += 0.25
        (nonces,) = relayed_nonces(world, to_b, encode_suspect(A, [b"1"]))[to_a]
        ask(crowd if changes_nonces else [])
        acks += sent_lines(world.receive(to_a, world.ack(A, nonces=nonces))).get(to_b, [])
        ask(crowd)
    assert acks


@pytest.mark.parametrize("ahead", [1, 40])
def test_a_relay_sends_a_held_back_nonce_without_being_asked_again(ahead: int) -> None:
    """The rate limit holds the nonce back, and behind 40 others it also misses the next line."""
    world = NodeHarness(streams={"dialled": 0})
    world.admit(A, B)
    to_a = world.open_outbound(A)
    for number in range(ahead):
        world.receive(world.open_inbound(nth_address(number))[0], encode_suspect(A, [b"10%d" % number]))
    from_b, _ = world.open_inbound(B)
    assert sent_lines(world.receive(from_b, encode_suspect(A, [b"1"]))) == {}
    acks: list[bytes] = []
    for _ in range(1 + ahead // MAX_NONCES):
        assert not acks
        (probe,) = sent_lines(world.wake_after(0.25))[to_a]
        acks += sent_lines(world.receive(to_a, world.ack(A, nonces=parse_nonces(probe)))).get(from_b, [])
    assert [line.split()[0] for line in acks] == [b"#word", b"#alive"]
    assert sent_lines(world.wake_after(0.25)) == {}
