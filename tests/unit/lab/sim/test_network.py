"""The simulated network, clocks and connections obey the same limits as real ones."""

from collections.abc import Iterator
from itertools import repeat
from random import Random

import pytest
from msgspec.structs import replace

from gossip.core.effects import Output, ReplyStep, SendLines, SendRequest
from gossip.core.events import RequestPurpose
from gossip.core.settings import Settings, StreamSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.lab.sim.clock import EPOCH, NodeClock
from gossip.lab.sim.network import SimNetwork, isolate
from gossip.lab.sim.roster import make_node_address
from gossip.lab.sim.scenario import Links
from gossip.lab.sim.world import SimulatedWorld
from tests.support.simulated_nodes import start_cluster

ONE, TWO, THREE = (make_node_address(number) for number in (1, 2, 3))
FIXED = Links(delay_low_s=0.1, delay_high_s=0.1)


def pulled(
    links: Links, answer: bytes | Iterator[ReplyStep], speed: int | None = None
) -> tuple[RawReply | RequestFailure, float]:
    """Let node 1 pull the given reply from node 2, and return the outcome and its arrival time."""
    world = SimulatedWorld(1, links)
    client, target = start_cluster(world, Settings(streams=StreamSettings(dialled=0)), 2)
    for sim_node in (client, target):
        sim_node.timers.clear()
    target.node.reply_to = lambda host, request, now: answer
    if speed is not None:
        world.network.bytes_per_s[target.address] = speed
    results: list[tuple[RawReply | RequestFailure, float]] = []
    call = SendRequest(target.address, RequestPurpose.ROUND, b"", 5.0)
    world.send_request(client, call, lambda found: results.append((found, world.now)))
    world.run_until(100.0)
    assert len(results) == 1
    return results[0]


def waits(*steps: ReplyStep) -> Iterator[ReplyStep]:
    yield from steps


def test_a_table_arrives_after_a_round_trip() -> None:
    assert pulled(FIXED, b"x,1,1\n") == (RawReply(b"x,1,1\n", ReplyEnd.CLOSED), 0.2)


def test_a_peer_that_pauses_longer_than_quiet_s_has_ended_its_table() -> None:
    found, at = pulled(FIXED, waits(b"x,1,1\n", 0.4, b"y,1,1\n", 0.6, b"z,1,1\n"))
    assert found == RawReply(b"x,1,1\ny,1,1\n", ReplyEnd.QUIET)
    assert at == pytest.approx(0.2 + 0.4 + 0.5, abs=0.001)


def test_a_silent_peer_times_out() -> None:
    assert pulled(FIXED, waits(60.0)) == (RequestFailure("timeout", 0), 5.0)


def test_a_slow_reply_is_cut_at_the_timeout_and_its_start_is_read() -> None:
    found, at = pulled(FIXED, (step for step in repeat((b"x,1,1\n", 0.3)) for step in step))
    assert isinstance(found, RawReply)
    assert (found.end, at) == (ReplyEnd.TIMEOUT, 5.0)
    assert found.data.count(b"\n") == 16


@pytest.mark.parametrize(
    ("step", "end"), [(b"x,1,1\n", ReplyEnd.MAX_LINES), (b"x" * 4096, ReplyEnd.MAX_BYTES)]
)
def test_an_endless_answer_ends_where_the_limits_say(step: bytes, end: ReplyEnd) -> None:
    found, _ = pulled(FIXED, repeat(step))
    assert isinstance(found, RawReply)
    assert found.end is end


def test_an_endless_answer_of_nothing_ends() -> None:
    assert pulled(FIXED, repeat(b"")) == (RequestFailure("timeout", 0), 5.0)


def test_a_reply_without_data_is_an_empty_table() -> None:
    assert pulled(FIXED, waits())[0] == RawReply(b"", ReplyEnd.CLOSED)


def test_a_clogged_link_takes_its_time() -> None:
    table = b"x,1,1\n" * 1000
    found, at = pulled(FIXED, table, speed=6000)
    assert found == RawReply(table, ReplyEnd.CLOSED)
    assert at == pytest.approx(0.2 + len(table) / 6000, abs=0.01)


def test_a_truncated_table_is_a_reset_with_partial_data() -> None:
    table = b"x,1,1\n" * 1000
    found, _ = pulled(replace(FIXED, truncated=1.0), table)
    assert isinstance(found, RawReply)
    assert found.end is ReplyEnd.RESET
    assert table.startswith(found.data)
    assert len(found.data) < len(table)


def test_lost_connections_are_reset() -> None:
    assert pulled(replace(FIXED, loss=1.0), b"x,1,1\n\n") == (RequestFailure("reset"), 0.2)


def test_isolate_separates_its_side_from_the_others() -> None:
    cut, one_way = isolate({ONE}), isolate({ONE}, one_way=True)
    assert cut(ONE, TWO) and cut(TWO, ONE)
    assert not cut(TWO, THREE)
    assert one_way(TWO, ONE) and not one_way(ONE, TWO)
    assert not one_way(TWO, THREE)


def test_one_way_faults_have_the_given_share_and_are_stable() -> None:
    network = SimNetwork(Links(one_way=0.3), Random(1))
    pairs = [
        (make_node_address(a), make_node_address(b)) for a in range(1, 60) for b in range(1, 60) if a != b
    ]
    cut = [network.is_blocked(*pair) for pair in pairs]
    assert cut == [network.is_blocked(*pair) for pair in pairs]
    assert sum(cut) / len(cut) == pytest.approx(0.3, abs=0.03)
    network.heal(0.0)
    assert not any(network.is_blocked(*pair) for pair in pairs)


def test_a_long_tail_is_mostly_short_and_within_its_bounds() -> None:
    network = SimNetwork(Links(delay="long_tail", delay_low_s=0.1, delay_high_s=2.1), Random(1))
    delays = sorted(network.draw_delay_s(ONE, TWO) for _ in range(2000))
    assert delays[0] >= 0.1 and delays[-1] <= 2.1
    assert delays[1000] < 0.3
    assert delays[-20] > 1.5


def test_a_clock_is_off_and_drifts_but_never_goes_back() -> None:
    clock = NodeClock(offset_s=-5.0, drift=0.01)
    assert clock.read(100.0) == (EPOCH - 5.0 + 101.0, 101.0)
    assert clock.read(50.0).mono == 101.0
    assert clock.read(clock.to_virtual_time(202.0), 202.0).mono >= 202.0
    clock.offset_s = -3600.0
    assert clock.read(300.0).wall == pytest.approx(EPOCH - 3600.0 + 303.0)


def test_a_restarted_node_keeps_its_state_only_with_its_snapshot() -> None:
    for keep, expected in ((True, 2), (False, 1)):
        world = SimulatedWorld(3)
        settings = replace(Settings(), node=replace(Settings().node, data_dir="kept"))
        address = Address("10.0.0.1", 5001)
        sim_node, other = (
            world.add_node(settings, address),
            world.add_node(settings, Address("10.0.0.2", 5001)),
        )
        world.apply_output(sim_node, sim_node.node.connect(other.address, world.read_clock(sim_node)))
        world.run_until(10.0)
        world.kill(address)
        world.run_until(11.0)
        assert world.restart(address, keep_snapshot=keep).node.views.status().members == expected


def test_lines_that_a_stream_brings_at_the_same_time_are_read_at_once_and_in_order() -> None:
    world = SimulatedWorld(1, FIXED)
    one, two = start_cluster(world, Settings(streams=StreamSettings(dialled=1)), 2)
    world.run_until(2.0)
    read: list[list[bytes]] = []
    two.node.handle_stream_lines = lambda number, lines, now: read.append([*lines]) or Output()
    stream = next(iter(one.node._streams))
    for line in (b"#1\n", b"#2\n#3\n"):
        world.apply_output(one, Output([SendLines(stream, line)]))
    world.run_until(2.05)
    world.apply_output(one, Output([SendLines(stream, b"#4\n")]))
    world.run_until(3.0)
    assert read == [[b"#1", b"#2", b"#3"], [b"#4"]]
