"""Simulated streams behave like TCP connections between real daemons."""

from gossip.core.events import StreamEnded, StreamOpened, UserEventReceived
from gossip.core.settings import Settings
from tests.support.simulated_nodes import start_cluster
from tools.scripted_world import ScriptedWorld


def start_pair(kind):
    """Return a world with two connected nodes, and a list that receives the times of later events."""
    world = ScriptedWorld(1)
    one, other = start_cluster(world, Settings(), 2)
    world.run_until(10)
    times = []
    world.observe(lambda _, __, at: times.append(at), kind)
    return world, one, other, times


def block_until(world, repaired_at):
    world.network.filters.append(lambda *_: world.now < repaired_at)
    world.streams.watch_for_silence()


def test_lines_that_a_link_drops_are_retransmitted_with_back_off():
    world, one, _, received = start_pair(UserEventReceived)
    block_until(world, 10.7)
    world.apply_output(one, one.node.send_event("deploy", "", {}, world.read_clock(one)))
    world.run_until(12)
    assert [round(at, 1) for at in received] == [10.0, 11.4]


def test_a_close_does_not_cross_a_broken_link():
    world, _, other, ended = start_pair(StreamEnded)
    block_until(world, 100)
    world.kill(other.address)
    world.run_until(40)
    assert ended and min(ended) > 12


def test_a_refused_hello_is_a_failed_dial():
    world, one, other, opened = start_pair(StreamOpened)
    world.streams.dial(one, other.address, b"#stream nonsense")
    world.run_until(10.1)
    assert opened == []


def test_the_total_bytes_include_requests_and_hellos():
    world = ScriptedWorld(1)
    sent = []
    world.on_send.append(sent.append)
    for sim_node in start_cluster(world, Settings(), 2):
        sim_node.reply_filter = lambda reply: sent.append(reply) or reply
    world.run_until(10)
    assert any(data.startswith(b"#stream") for data in sent)
    assert world.total_bytes == sum(map(len, sent))
