"""The core's caches and tables stay bounded, whatever peers send and however many members join and leave."""

from random import Random

import pytest

from gossip.core import events as ev
from gossip.core.dissemination.streams import EXTRA_DIALLED_MAX, Streams
from gossip.core.membership.peer_selection import FairTurns
from gossip.core.settings import LiveSettings, Settings
from gossip.core.views.history import History
from gossip.core.wire.address import Address, parse_cached
from gossip.core.wire.messages import suspect_line
from tests.support.allocations import retained_bytes
from tests.support.core.harness import OWN, WALL, A, B, World, nth


@pytest.mark.parametrize("prefix", [b"#word ", b"#suspect ", b"#alive ", b"#event ", b"#", b""])
def test_overlong_lines_in_a_reply_are_not_cached(prefix):
    world = World()
    world.admit(A)

    def reply_with_long_lines():
        for number in range(20):
            world.say(A, world.word(A), b"%s%d%s" % (prefix, number, b"x" * 500_000))

    assert retained_bytes(reply_with_long_lines) < 500_000


def test_the_longest_address_is_still_parsed():
    host = "fd00:ffff:ffff:ffff:ffff:ffff:ffff:ffff"
    assert parse_cached(f"[{host}]:65535") == Address(host, 65535)


def test_surplus_outbound_streams_end_at_the_host_that_has_most():
    settings = Settings()
    streams = Streams(LiveSettings(settings), Random(1))
    peers = [A, B, *(Address("10.9.0.1", 2000 + number) for number in range(200))]
    for stream_id, peer in enumerate(peers):
        for replaced in streams.opened(stream_id, peer, 0.0):
            streams.ended(replaced, 0.0)
    assert len(streams) == settings.streams.dialled + EXTRA_DIALLED_MAX
    assert streams.has(A) and streams.has(B)


def test_indirect_probes_from_closed_streams_do_not_accumulate():
    world = World()
    world.admit(A, B)
    for number in range(100):
        stream_id, _ = world.called(B)
        world.news(stream_id, suspect_line(A, [b"%d" % number]))
    assert world.node._signs.ask_line(A) == b"#ask 99"


@pytest.mark.parametrize("departure", ["leaves", "is blocked"])
def test_the_round_trip_time_of_a_departed_member_is_forgotten(departure):
    world = World()
    world.admit(A, B)
    if departure == "leaves":
        world.say(A, world.word(A, age_s=0, leaving=True))
    else:
        world.node.block(A, world.now)
    assert set(world.node.membership.detector.patience._least_s) == {B}


def test_the_round_robin_order_forgets_departed_members():
    order = FairTurns(Random(1))
    for round_number in range(300):
        live = [nth(10 * round_number + number) for number in range(10)]
        for member in live:
            order.add(member)
        assert order.next(live, lambda _: True) in live
    assert max(len(order._left), len(order._is_left), len(order._had_turn)) < 100


def test_the_history_forgets_a_retired_member():
    history = History(OWN, lambda _: None, WALL, (), [], lambda _: True)
    for event in (
        ev.MemberAdded(A, 0, WALL, "caller"),
        ev.MemberBlacklisted(A, "timeout", 1.0),
        ev.MemberUnblocked(A),
        ev.MemberSteady(A, 1.0),
    ):
        history.take(event, WALL + 1000)
    assert history.well_since(A) is None
