"""Connections cost the round trips and the CPU time that they cost real processes."""

from random import Random

import pytest

from gossip.core.settings import Settings, TlsSettings
from gossip.core.wire.reply import RequestFailure
from gossip.lab.sim.clock import NodeClock, Scheduler
from gossip.lab.sim.node import Endpoint
from gossip.lab.sim.roster import make_node_address
from gossip.lab.sim.scenario import Links
from tools.cpu_model.cpu import CpuLimit, SharedCpus
from tools.cpu_model.handshakes import Handshakes
from tools.cpu_model.network import PacketNetwork

LIMIT = CpuLimit(cores=200)


class Hosts:
    """A server, and clients that connect to it with a deadline of 5 s."""

    def __init__(self, mode="require", round_trip_s=0.0):
        self.scheduler = Scheduler()
        self.network = PacketNetwork(Links(delay_low_s=0, delay_high_s=0), Random(1))
        self.network.distance_s = lambda *_: round_trip_s / 2
        self.cpus = SharedCpus(self.scheduler, LIMIT)
        self.handshakes = Handshakes(self.scheduler, self.network, self.cpus)
        self.settings = Settings(tls=TlsSettings(mode=mode))
        self.server = Endpoint(make_node_address(1), self.settings, NodeClock())

    def connect(self, clients=1):
        """Return the time and the failure, if any, of each client's result."""
        results = []
        for number in range(clients):
            client = Endpoint(make_node_address(2 + number), self.settings, NodeClock())
            self.handshakes.connect(
                client, self.server, 5.0, lambda failure: results.append((self.scheduler.now, failure))
            )
        self.scheduler.run_until(60)
        return results


@pytest.mark.parametrize(("mode", "round_trips"), [("off", 1), ("require", 2)])
def test_tcp_and_tls_each_take_a_round_trip(mode, round_trips):
    assert Hosts(mode, round_trip_s=0.3).connect() == [(pytest.approx(0.3 * round_trips, abs=0.01), None)]


def test_a_paused_server_completes_no_handshake_and_later_pays_for_the_abandoned_ones():
    hosts = Hosts()
    hosts.cpus.pause(hosts.server.address)
    hosts.scheduler.call_at(6.0, lambda: hosts.cpus.resume(hosts.server.address))
    assert hosts.connect(10) == [(5.0, RequestFailure("timeout"))] * 10
    assert hosts.cpus.used_s[hosts.server.address] == pytest.approx(10 * LIMIT.drop_s)


def test_a_throttled_server_sheds_clients_and_pays_for_that():
    hosts = Hosts()
    hosts.cpus.set_quota(hosts.server.address, 0.025)
    failures = [failure for _, failure in hosts.connect(50)]
    served = failures.count(None)
    shed = failures.count(RequestFailure("timeout", is_shed=True))
    assert 0 < served < shed
    spent_s = 50 * LIMIT.accept_s + served * LIMIT.handshake_s + shed * LIMIT.shed_s
    assert hosts.cpus.used_s[hosts.server.address] == pytest.approx(spent_s)


def test_a_quota_is_spent_at_full_speed_in_each_period():
    hosts = Hosts()
    finished = []
    hosts.cpus.set_quota(hosts.server.address, 0.1)
    hosts.cpus.run(hosts.server.address, 0.025, lambda: finished.append(hosts.scheduler.now))
    hosts.scheduler.run_until(1)
    assert finished == [pytest.approx(0.205)]


@pytest.mark.parametrize(("reason", "after_s"), [("refused", 0.1), ("unreachable", 0.1), ("timeout", 5.0)])
def test_a_firewall_rejects_at_once_or_drops(reason, after_s):
    hosts = Hosts(round_trip_s=0.1)
    hosts.network.firewall = lambda *_: reason
    assert hosts.connect() == [(after_s, RequestFailure(reason, is_connect_timeout=reason == "timeout"))]


def test_a_dropped_syn_is_repeated_with_back_off():
    hosts = Hosts("off")
    hosts.network.filters.append(lambda *_: hosts.scheduler.now < 1.5)
    assert hosts.connect() == [(pytest.approx(3.0, abs=0.01), None)]


def test_packet_loss_delays_a_syn_by_whole_retries_and_may_time_out_the_connect():
    hosts = Hosts("off")
    hosts.network.packet_loss[hosts.server.address] = 0.3
    results = {(round(at), failure) for at, failure in hosts.connect(100)}
    assert results == {
        (0, None),
        (1, None),
        (3, None),
        (5, RequestFailure("timeout", is_connect_timeout=True)),
    }


def test_data_that_is_lost_after_the_syn_is_no_connect_timeout():
    hosts = Hosts(round_trip_s=0.1)
    hosts.scheduler.call_at(0.05, lambda: hosts.network.packet_loss.update({hosts.server.address: 0.999}))
    assert hosts.connect() == [(5.0, RequestFailure("timeout"))]
