"""Lost packets delay data and heartbeats as they do in TCP."""

from collections import Counter
from random import Random

from gossip.core.events import StreamEnded
from gossip.core.settings import Settings
from gossip.lab.sim.roster import make_node_address
from gossip.lab.sim.scenario import Links
from tests.support.simulated_nodes import start_cluster
from tools.cpu_model.cpu import CpuLimit
from tools.cpu_model.network import PacketNetwork
from tools.cpu_model.world import CpuLimitedWorld


def test_packet_loss_delays_data_by_timeouts_that_double():
    network = PacketNetwork(Links(delay_low_s=0, delay_high_s=0), Random(1))
    lossy, one, other = map(make_node_address, (1, 2, 3))
    network.packet_loss[lossy] = 0.2
    for link in ((lossy, one), (one, lossy)):
        delays_s = Counter(round(network.draw_delay_s(*link), 1) for _ in range(1000))
        assert sorted(delays_s)[:4] == [0.0, 0.2, 0.6, 1.4]
        assert 750 < delays_s[0.0] < 850
    assert {network.draw_delay_s(one, other) for _ in range(100)} == {0.0}


def test_packet_loss_delays_heartbeats_until_a_stream_times_out():
    world = CpuLimitedWorld(1, cpu_limit=CpuLimit(cores=2, start_s=0.0))
    one, _ = start_cluster(world, Settings(), 2)
    world.run_until(10)
    ended = []
    world.observe(lambda _, __, at: ended.append(at), StreamEnded)
    world.network.packet_loss[one.address] = 0.7
    world.run_until(30)
    assert ended and min(ended) > 12
