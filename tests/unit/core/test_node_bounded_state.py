"""The core's caches and tables stay bounded, whatever peers send and however many members join and leave."""

from random import Random

import pytest

from gossip.core.dissemination.streams import MAX_EXTRA_OUTBOUND, StreamOverlay
from gossip.core.membership.peer_selection import PeerSelector
from gossip.core.settings import LiveSettings, Settings
from gossip.core.states import Cause
from gossip.core.views.history import History
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.messages import encode_suspect
from tests.support.allocations import retained_bytes
from tests.support.core import changes
from tests.support.core.harness import OWN, WALL, A, B, NodeHarness, nth_address


@pytest.mark.parametrize("prefix", [b"#word ", b"#suspect ", b"#alive ", b"#event ", b"#", b""])
def test_overlong_lines_in_a_reply_are_not_cached(prefix):
    world = NodeHarness()
    world.admit(A)

    def reply_with_long_lines():
        for number in range(20):
            world.connect_and_reply(A, world.record(A), b"%s%d%s" % (prefix, number, b"x" * 500_000))

    assert retained_bytes(reply_with_long_lines) < 500_000


def test_the_longest_address_is_still_parsed():
    host = "fd00:ffff:ffff:ffff:ffff:ffff:ffff:ffff"
    assert try_parse_address(f"[{host}]:65535") == Address(host, 65535)


def test_surplus_outbound_streams_end_at_the_host_that_has_most():
    settings = Settings()
    streams = StreamOverlay(LiveSettings(settings), Random(1))
    peers = [A, B, *(Address("10.9.0.1", 2000 + number) for number in range(200))]
    for stream_id, peer in enumerate(peers):
        for replaced in streams.add_outbound(stream_id, peer, 0.0):
            streams.remove(replaced, 0.0)
    assert len(streams) == settings.streams.dialled + MAX_EXTRA_OUTBOUND
    assert streams.has_peer(A) and streams.has_peer(B)


def test_indirect_probes_from_closed_streams_do_not_accumulate():
    world = NodeHarness()
    world.admit(A, B)
    for number in range(100):
        stream_id, _ = world.open_inbound(B)
        world.receive(stream_id, encode_suspect(A, [b"%d" % number]))
    assert world.node._indirect_probes.build_direct_probe(A) == b"#ask 99 uptime"


@pytest.mark.parametrize("departure", ["leaves", "is blocked"])
def test_the_round_trip_time_of_a_departed_member_is_forgotten_with_its_tombstone(departure):
    world = NodeHarness()
    world.admit(A, B)
    if departure == "leaves":
        world.connect_and_reply(A, world.record(A, age_s=0, leaving=True))
    else:
        world.node.block(A, world.now)
    timeouts = world.node.membership.detector.timeouts
    assert set(timeouts._min_rtt_s) == {A, B}
    world.node.retire(A, world.now)
    assert set(timeouts._min_rtt_s) == {B}


def test_the_round_robin_order_forgets_departed_members():
    order = PeerSelector(Random(1))
    for round_number in range(300):
        live = [nth_address(10 * round_number + number) for number in range(10)]
        for member in live:
            order.add(member)
        assert order.select(live, lambda _: True) in live
    assert max(len(order._remaining), len(order._remaining_set), len(order._served_networks)) < 100


def test_the_history_forgets_a_retired_member():
    history = History(OWN, lambda _: None, WALL)
    for event in changes.joined(A), changes.departed(A, "timeout"), changes.forgotten(A, Cause.RETIRED):
        history.handle_event(event, WALL + 1000)
    assert history.healthy_since(A) is None
