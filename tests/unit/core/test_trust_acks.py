"""Proof of life: an ack counts only if the member's key signed it, for a nonce that is secret and fresh."""

from random import Random

import pytest

from gossip.core import events as ev
from gossip.core.node import Node
from gossip.core.wire.messages import (
    ASK,
    MAX_NONCES,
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
    CachedEd25519,
    NodeHarness,
    events_of_type,
    nth_address,
    secret_of,
    sent_lines,
)


def with_relay(**sections):
    """Return a node with the members A and B, and its stream to B."""
    world = NodeHarness(streams={"dialled": 0}, **sections)
    world.admit(A, B)
    return world, world.open_outbound(B)


def nonces_sent(out, stream):
    """Return the nonces of the one indirect probe that `out` sends on `stream`."""
    (probe,) = [line for line in sent_lines(out)[stream] if line.startswith(SUSPECT)]
    return parse_nonces(probe)


def fail_a_probe(world, relay, member=A):
    """End a stream to `member` and let the probe time out. Return the nonces of the indirect probe."""
    world.node.handle_stream_end(world.open_inbound(member)[0], world.now)
    return nonces_sent(world.fail(member, TIMED_OUT), relay)


def fail_a_retry(world):
    """Let a request to the lost member A fail."""
    world.node.connect(A, world.now)
    return world.fail(A)


def lose_and_retry(world, relay):
    """Lose A and fail one retry. Return the nonces of the indirect probe."""
    world.lose(A)
    world.mono += 0.5
    return nonces_sent(fail_a_retry(world), relay)


def status_of_a(world):
    view = world.node.views.member(A, world.now) or world.node.views.tombstone(A, world.now)
    return view.status


# Drawing nonces.


def test_nonces_depend_on_a_secret_and_not_on_anything_that_a_peer_can_know():
    def first_nonces(secrets_seed):
        world = NodeHarness(streams={"dialled": 0})
        saved = world.node.snapshot(world.now)  # the same identity, as after a restart
        world.node = Node(world.settings, OWN, Random(1), CachedEd25519(secrets_seed), world.now, saved)
        world.admit(A, B)
        return fail_a_probe(world, world.open_outbound(B))

    assert first_nonces(1) == first_nonces(1)
    assert first_nonces(1) != first_nonces(2)


def test_no_nonce_is_drawn_twice_and_each_has_64_bits():
    world, relay = with_relay()
    members = [nth_address(number) for number in range(8)]
    world.admit(*members)
    drawn = {int(nonce) for member in members for nonce in fail_a_probe(world, relay, member)}
    assert len(drawn) == len(members)
    assert 2**56 < max(drawn) < 2**64


def test_a_suspicion_that_begins_at_the_moment_of_drawing_keeps_its_nonce():
    world, relay = with_relay()
    first = fail_a_probe(world, relay)
    assert nonces_sent(world.wake_after(2.5), relay) == first


# Suspects.


@pytest.mark.parametrize("cluster", ["", "prod"])
def test_only_the_members_key_and_this_clusters_name_make_an_ack_valid(cluster):
    world = NodeHarness(streams={"dialled": 0}, node={"cluster": cluster})
    for peer in (A, B):
        world.connect_and_reply(peer, *world.in_sync_reply[:-1], world.record(peer))
    relay, _ = world.open_inbound(B)
    nonces = fail_a_probe(world, relay)
    time_ms = int(1000 * world.now.wall)
    for name, secret in ((cluster, secret_of(B)), (cluster, secret_of(A, life=1)), ("test", secret_of(A))):
        world.receive(relay, encode_ack(A, time_ms, name, secret, ED, nonces))
        assert status_of_a(world) == "suspect"
    world.receive(relay, world.ack(A, nonces=nonces))
    assert status_of_a(world) == "ok"


def test_the_nonce_of_an_earlier_suspicion_does_not_clear_a_later_one():
    world, relay = with_relay()
    held_back = world.ack(A, nonces=fail_a_probe(world, relay))
    world.connect_and_reply(A, world.record(A))
    world.mono += 0.1
    world.node.handle_stream_end(world.open_outbound(A), world.now)
    world.mono += 0.01
    world.receive(relay, held_back)  # the probe is in flight, so no newer nonce exists yet
    assert events_of_type(world.fail(A, TIMED_OUT), ev.MemberSuspected)
    assert status_of_a(world) == "suspect"


def test_an_ack_for_a_peers_nonce_is_relayed_but_clears_no_suspicion_here():
    world, relay = with_relay()
    to_a = world.open_outbound(A)
    fail_a_probe(world, relay)
    world.receive(relay, encode_suspect(A, [b"17"]))
    ack = world.ack(A, nonces=[b"17"])
    assert sent_lines(world.receive(to_a, ack)) == {relay: [world.node.table.record_of(A).line, ack]}
    assert status_of_a(world) == "suspect"


def test_a_forged_ack_is_not_relayed_and_does_not_use_up_the_request():
    world, relay = with_relay()
    to_a = world.open_outbound(A)
    world.receive(relay, encode_suspect(A, [b"17"]))
    assert sent_lines(world.receive(to_a, world.ack(A, life=1, nonces=[b"17"]))) == {}
    ack = world.ack(A, nonces=[b"17"])
    assert sent_lines(world.receive(to_a, ack)) == {relay: [world.node.table.record_of(A).line, ack]}


def test_a_nonce_outlasts_a_round_while_its_member_is_suspect():
    world, relay = with_relay()
    nonces = fail_a_probe(world, relay)
    world.tick(0.01)
    world.receive(relay, world.ack(A, nonces=nonces))
    assert status_of_a(world) == "ok"


def test_an_ack_without_nonces_proves_nothing_however_recent():
    world, relay = with_relay()
    fail_a_probe(world, relay)
    unsigned = f"#alive {A} {int(1000 * world.now.wall)}".encode()
    world.receive(relay, sign_line(unsigned, "", secret_of(A), ED))
    assert status_of_a(world) == "suspect"


# Lost members.


def test_an_ack_for_the_nonce_of_the_latest_retry_revives_a_lost_member():
    world, relay = with_relay()
    nonces = lose_and_retry(world, relay)
    world.tick(0.01)
    assert events_of_type(world.receive(relay, world.ack(A, nonces=nonces)), ev.MemberRejoined)
    assert A in world.accepted_records()


def test_an_ack_for_a_nonce_from_before_the_death_revives_nobody():
    world, relay = with_relay()
    held_back = world.ack(A, nonces=fail_a_probe(world, relay))
    world.mono += 0.1
    world.lose(A)
    assert status_of_a(world) == "dead"
    assert world.receive(relay, held_back).events == []
    assert status_of_a(world) == "dead"


def test_an_ack_for_the_nonce_of_an_earlier_retry_revives_nobody():
    world, relay = with_relay()
    earlier = lose_and_retry(world, relay)
    world.mono += 0.1
    assert nonces_sent(fail_a_retry(world), relay) != earlier
    world.receive(relay, world.ack(A, nonces=earlier))
    assert status_of_a(world) == "dead"


def test_an_ack_with_another_key_revives_nobody():
    world, relay = with_relay()
    world.receive(relay, world.ack(A, life=1, nonces=lose_and_retry(world, relay)))
    assert status_of_a(world) == "dead"


@pytest.mark.parametrize("status", ["left", "blocked"])
def test_a_fresh_ack_does_not_revive_a_member_that_left_or_was_blocked(status):
    world, relay = with_relay()
    nonces = lose_and_retry(world, relay)
    if status == "left":
        world.receive(relay, world.record(A, age_s=0, leaving=True))
    else:
        world.node.block(A, world.now)
    world.receive(relay, world.ack(A, nonces=nonces))
    assert status_of_a(world) == status


def test_an_ack_does_not_revive_a_member_into_a_full_table():
    world, relay = with_relay(gossip={"max_members": 2})
    nonces = lose_and_retry(world, relay)
    world.admit(C)
    world.receive(relay, world.ack(A, nonces=nonces))
    assert status_of_a(world) == "dead"


# Answering and relaying.


def test_a_direct_probe_gets_a_signed_ack_that_is_reused_only_for_a_moment():
    world = NodeHarness(node={"cluster": "prod"})

    def ack_after(wait_s, request=ASK + b" 17"):
        world.mono += wait_s
        return parse_ack(world.node.reply_to(A.host, request, world.now).splitlines()[-1])

    first = ack_after(0)
    assert (first.address, first.time_ms, first.nonces) == (OWN, 1000 * world.now.wall, (b"17",))
    assert verify_line(first.line, world.node.local_record.key, "prod", ED)
    assert ack_after(0) == ack_after(1 / 64) == first
    assert ack_after(1 / 64).time_ms == int(1000 * world.now.wall)
    assert ack_after(0, ASK + b" 17,18").nonces == (b"17", b"18")


def test_a_relay_leaves_room_for_its_own_nonce_and_drops_none_that_waited_longer():
    world, _ = with_relay()
    waiting = [b"%d" % number for number in range(MAX_NONCES + 1)]
    for number, nonce in enumerate(waiting):
        stream, _ = world.open_inbound(nth_address(number))
        world.receive(stream, encode_suspect(A, [nonce]))
    to_a = world.open_outbound(A)
    world.node.handle_missed_heartbeat(to_a, world.now)
    *relayed, own = nonces_sent(world.receive(stream, encode_suspect(A, waiting[-1:])), to_a)
    assert relayed == waiting[: MAX_NONCES - 1]
    assert own not in waiting


@pytest.mark.parametrize(("wait_s", "is_relayed"), [(9.5, True), (10.0, False)])
def test_a_relay_keeps_a_peers_nonce_for_ten_seconds(wait_s, is_relayed):
    world, relay = with_relay()
    to_a = world.open_outbound(A)
    world.receive(relay, encode_suspect(A, [b"17"]))
    world.tick(wait_s)
    assert (relay in sent_lines(world.receive(to_a, world.ack(A, nonces=[b"17"])))) is is_relayed


@pytest.mark.parametrize("is_direct_probe", [True, False])
def test_an_ack_in_a_reply_counts_only_if_a_direct_probe_asked_for_it(is_direct_probe):
    world, relay = with_relay()
    if not is_direct_probe:
        world.node.connect(A, world.now)
    world.receive(relay, encode_suspect(A, [b"17"]))
    world.wake_after(0.1)
    ack = world.ack(A, nonces=[b"17"])
    assert (ack in sent_lines(world.reply(A, world.record(A), ack)).get(relay, [])) is is_direct_probe


def test_a_cached_ack_is_not_reused_after_20_ms():
    world = NodeHarness(mono=0.0)
    first = world.node.reply_to(A.host, ASK, world.now)
    world.mono = 0.02
    assert world.node.reply_to(A.host, ASK, world.now) != first


def test_a_relay_that_suspects_nothing_adds_no_nonce_of_its_own():
    world, _ = with_relay()
    to_a = world.open_outbound(A)
    assert nonces_sent(world.receive(world.open_inbound(B)[0], encode_suspect(A, [b"17"])), to_a) == (b"17",)
