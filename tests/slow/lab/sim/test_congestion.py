"""Congestion control in the simulator: under a CPU limit, across distance, and with malicious members."""

from collections import Counter
from collections.abc import Iterator, Sequence
from math import inf
from statistics import median

import pytest
from msgspec.structs import replace

from gossip.core.detection import failure_detector
from gossip.core.detection.congestion import CongestionControl
from gossip.core.effects import Instant, ReplyStep
from gossip.core.events import Event, MemberBlacklisted, PullFailed, PullFinished
from gossip.core.wire.address import Address
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.roster import make_node_address
from tests.support.core.harness import make_settings
from tools.cpu_model.cpu import CpuLimit
from tools.cpu_model.world import CpuLimitedWorld
from tools.scripted_world import ScriptedWorld

# A slow host, so that 45 nodes overload it as 200 overload a real one.
SLOW_HOST = CpuLimit(
    cores=1,
    handshake_s=0.014,
    handler_s=0.0004,
    line_s=0.0001,
    accept_s=0.0006,
    drop_s=0.00026,
    shed_s=0.0004,
)


def on_one_host(count: int, host: str = "10.9.9.9") -> list[Address]:
    return [Address(host, 5001 + number) for number in range(count)]


def on_own_hosts(count: int) -> list[Address]:
    return [make_node_address(1 + number) for number in range(count)]


class NoCongestionControl(CongestionControl):
    """Ignores all measurements, and excuses nothing."""

    def observe_timer_lag(self, late_s: float, now: float) -> None:
        pass

    def observe_reply(self, peer: Address, began: float, now: float, distance_s: float) -> None:
        self.window = 64.0

    def excuse_shed(self, peer: Address, began: float, now: float, members_on_host: int) -> None:
        pass


def switch_off_congestion_control(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failure_detector, "CongestionControl", NoCongestionControl)
    # Without signs that a member is busy, there is no grace period at its start.
    monkeypatch.setattr(failure_detector.FailureDetector, "mark_busy", lambda self, member, at: None)


class Cluster:
    """Nodes that require TLS and join through the first address, with counts of their events."""

    def __init__(self, addresses: Sequence[Address], limit: CpuLimit | None = None, seed: int = 1) -> None:
        self.world = ScriptedWorld(seed) if limit is None else CpuLimitedWorld(seed, cpu_limit=limit)
        self.addresses = addresses
        self.counts = Counter[type[Event]]()
        self.world.observe(self._count, PullFinished, PullFailed, MemberBlacklisted)

    def _count(self, sim_node: SimNode, event: Event, at: float) -> None:
        self.counts[type(event)] += 1

    def start(self, gap_s: float = 0.0) -> Cluster:
        settings = make_settings(node={"join": (str(self.addresses[0]),)}, tls={"mode": "require"})
        for address in self.addresses:
            self.world.add_node(replace(settings, explain=replace(settings.explain, history=0)), address)
            self.run(gap_s)
        return self

    def run(self, for_s: float) -> None:
        self.world.run_until(self.world.now + for_s)

    @property
    def known_share(self) -> float:
        """The share of all pairs of nodes in which the first has the second as a member."""
        size = len(self.addresses)
        return sum(len(each.node.table.members) for each in self.world.live_nodes()) / (size * (size - 1))

    @property
    def failed_share(self) -> float:
        return self.counts[PullFailed] / (self.counts[PullFailed] + self.counts[PullFinished])

    def time_convergence(self, within_s: float) -> float:
        """Return the seconds until all nodes know each other, or infinity."""
        began = self.world.now
        while self.known_share < 1:
            if self.world.now - began > within_s:
                return inf
            self.run(0.1)
        return self.world.now - began

    def time_detection(self, victim: Address, observers: Sequence[Address]) -> float:
        """Cut the victim's power, and return the seconds until all observers have declared it dead."""
        began = self.world.now
        self.world.kill(victim, silent=True)
        while any(victim in self.world.nodes[each].node.table for each in observers):
            assert self.world.now - began < 60
            self.run(0.1)
        return self.world.now - began


def test_a_mass_start_collapses_without_congestion_control(monkeypatch: pytest.MonkeyPatch) -> None:
    switch_off_congestion_control(monkeypatch)
    cluster = Cluster(on_one_host(45), SLOW_HOST).start(gap_s=0.4)
    assert cluster.time_convergence(within_s=200) == inf
    assert cluster.known_share < 0.5
    assert cluster.failed_share > 0.5


@pytest.mark.parametrize("addresses", [on_one_host(45), on_own_hosts(45)], ids=["one IP", "containers"])
def test_a_mass_start_converges_with_congestion_control(addresses: list[Address]) -> None:
    cluster = Cluster(addresses, SLOW_HOST).start(gap_s=0.4)
    assert cluster.time_convergence(within_s=200) < inf
    assert cluster.failed_share <= 0.15  # about 0.05; a collapse has over 0.5
    assert cluster.counts[MemberBlacklisted] == 0


def test_after_outside_load_all_agree_and_detect_failures_as_fast_as_before() -> None:
    cluster = Cluster(on_one_host(12), CpuLimit(cores=1)).start()
    assert cluster.time_convergence(within_s=10) < inf
    cluster.run(10)
    cpus = cluster.world.cpus
    for hog in on_own_hosts(200):  # together they keep the core busy for 20 s
        cpus.run(hog, 0.1, lambda: None)
    cluster.run(30)
    assert (cluster.known_share, cluster.counts[MemberBlacklisted]) == (1, 0)
    cluster.run(110)  # probes timed out meanwhile, and a weak link is remembered for 100 s
    *observers, victim = cluster.addresses
    assert cluster.time_detection(victim, observers) < 7.5


@pytest.mark.parametrize("is_distant", [False, True], ids=["one site", "two sites 200 ms apart"])
def test_idle_nodes_are_not_throttled(monkeypatch: pytest.MonkeyPatch, is_distant: bool) -> None:
    def measure() -> tuple[float, float, float]:
        # About one seed in eight delays the detection by a round, with or without congestion control.
        joined, detected, windows = zip(*map(measure_once, range(1, 6)), strict=True)
        return median(joined), median(detected), min(windows)

    def measure_once(seed: int) -> tuple[float, float, float]:
        cluster = Cluster(on_own_hosts(20), CpuLimit(cores=20, start_s=0.001), seed)
        if is_distant:
            local = set(cluster.addresses[:5])
            draw_delay_s = cluster.world.network.draw_delay_s
            monkeypatch.setattr(
                cluster.world.network,
                "draw_delay_s",
                lambda one, other: draw_delay_s(one, other) + 0.2 * ((one in local) != (other in local)),
            )
        joined_s = cluster.start().time_convergence(within_s=30)
        windows = []
        for _ in range(15):
            cluster.run(1)
            windows += [
                each.node.membership.detector.congestion.window for each in cluster.world.live_nodes()
            ]
        *observers, victim = cluster.addresses
        return joined_s, cluster.time_detection(victim, observers), min(windows)

    joined_s, detected_s, smallest_window = measure()
    switch_off_congestion_control(monkeypatch)
    unlimited_joined_s, unlimited_detected_s, _ = measure()
    assert smallest_window >= 12
    # The 15 distant members exceed the initial window, so the last three wait for one request of 1.2 s.
    assert joined_s <= unlimited_joined_s + (1.2 if is_distant else 0.2) < inf
    assert detected_s <= unlimited_detected_s + (0.6 if is_distant else 0.2)  # seeds differ by a round trip


@pytest.mark.parametrize(
    ("honest", "malicious"),
    [
        (on_own_hosts(6), on_one_host(1)),
        (on_own_hosts(6), on_one_host(8)),
        (on_one_host(7)[:6], on_one_host(7)[6:]),
    ],
    ids=["one member", "a host with most members", "on the same host"],
)
def test_slow_replies_of_a_malicious_host_do_not_delay_failure_detection(
    monkeypatch: pytest.MonkeyPatch, honest: list[Address], malicious: list[Address]
) -> None:
    cluster = Cluster([*honest, *malicious]).start()
    world = cluster.world
    assert cluster.time_convergence(within_s=10) < inf
    cluster.run(15)
    build_reply = SimNode.build_reply
    attack_began = world.now

    def reply_late(self: SimNode, client_ip: str, request: bytes, now: Instant) -> Iterator[ReplyStep]:
        if self.address in malicious:  # ever later, as the peers' timeouts for it adapt
            yield min(1.5, 0.1 + (world.now - attack_began) / 10)
        reply = build_reply(self, client_ip, request, now)
        assert isinstance(reply, bytes)
        yield reply

    def provoke_probes() -> None:
        for address in malicious:
            for stream_id in world.streams.list_ids(world.nodes[address]):
                world.streams.close(stream_id)
                node = world.nodes[address]
                world.apply_output(node, node.node.handle_stream_end(stream_id, world.read_clock(node)))
        world.call_at(world.now + 1, provoke_probes)

    monkeypatch.setattr(SimNode, "build_reply", reply_late)
    provoke_probes()
    cluster.run(20)
    *observers, victim = honest
    assert cluster.time_detection(victim, observers) < 7.5
