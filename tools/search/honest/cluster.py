"""Play a plan in the simulator. Each node has its own host with one core, unless all share a core."""

from functools import partial
from math import inf
from random import Random

from gossip.core.effects import Instant
from gossip.core.settings import ExplainSettings, GossipSettings, NodeSettings, Settings, TlsSettings
from gossip.core.wire.address import Address
from gossip.lab.sim.clock import EPOCH, NodeClock
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.roster import make_node_address
from gossip.lab.sim.scenario import Links
from tools.cpu_model.cpu import CpuLimit
from tools.cpu_model.world import CpuLimitedWorld
from tools.search.honest.plan import (
    START_S,
    CpuQuota,
    CpuShortage,
    Cut,
    Distance,
    FailingCheck,
    Fault,
    Join,
    LateStart,
    Outage,
    PacketLoss,
    Pause,
    Plan,
    Restart,
    WrongClock,
)

_LAN = Links(delay_low_s=0.0001, delay_high_s=0.001)
_MAX_DRIFT = 0.0001
_MAX_UPTIME_S = 1e6

_CROWDED_HANDSHAKE_S = 0.007  # on each end: 200 real nodes complete about 135 requests/s on two cores
_COMPETITOR_JOB_S = 0.003

type _Link = tuple[Address, Address]


def _choose_cpu_limit(plan: Plan) -> CpuLimit:
    """Return a core for each node, or one shared core whose costs are scaled to `nodes_per_core`."""
    if not plan.nodes_per_core:
        return CpuLimit(cores=plan.nodes, start_s=0.0)
    usual = CpuLimit()
    slowdown = plan.nodes_per_core / plan.nodes
    return CpuLimit(
        cores=1,
        handshake_s=slowdown * _CROWDED_HANDSHAKE_S,
        handler_s=slowdown * usual.handler_s,
        line_s=slowdown * usual.line_s,
        start_s=0.0,
        accept_s=slowdown * usual.accept_s,
        drop_s=slowdown * usual.drop_s,
        shed_s=slowdown * usual.shed_s,
    )


class _HostClock(NodeClock):
    """Clocks whose monotonic reading counts from the host's last boot."""

    _booted_at = 0.0

    def boot(self, at: float) -> None:
        """Count the monotonic clock from the virtual time `at`. The node must not be running."""
        self._booted_at = at
        self._mono = 0.0

    def read(self, now: float, mono: float = 0.0) -> Instant:
        since_boot = super().read(now - self._booted_at, mono)
        return Instant(EPOCH + self.offset_s + now * self._rate, since_boot.mono)

    def to_virtual_time(self, mono: float) -> float:
        return self._booted_at + super().to_virtual_time(mono)


class HonestCluster:
    """The world of a plan, with every start, fault and repair scheduled. Run it with `world.run_until`."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.world = CpuLimitedWorld(plan.random_seed, _LAN, cpu_limit=_choose_cpu_limit(plan))
        self.addresses = {node: make_node_address(node) for node in range(1, plan.nodes + 1)}
        for subnet, nodes in enumerate(plan.subnets, start=1):
            for node in nodes:
                self.addresses[node] = Address(f"fd00:{subnet}::{node}", self.addresses[node].port)
        self.numbers = {address: node for node, address in self.addresses.items()}
        self._clocks = {node: self._draw_clock(node) for node in self.addresses}
        self._failures: dict[_Link, str] = {}  # how new connections fail
        self._blocked: set[_Link] = set()
        self._delays_s: dict[_Link, float] = {}
        network = self.world.network
        network.filters.append(lambda client, peer: (client, peer) in self._blocked)
        network.firewall = lambda client, peer: self._failures.get((client, peer))
        network.distance_s = lambda sender, receiver: self._delays_s.get((sender, receiver), 0.0)
        for fault in plan.faults:
            self.world.call_at(fault.at_s, partial(self._begin, fault))
            if fault.until_s < inf:
                self.world.call_at(fault.until_s, partial(self._repair, fault))
        for node in self.addresses:
            self.world.call_at(START_S * (node - 1) / plan.nodes, partial(self._start, node))

    def find_running(self, node: int) -> SimNode | None:
        """Return a node if its process exists, even if it is paused."""
        sim_node = self.world.nodes.get(self.addresses[node])
        return sim_node if sim_node is not None and sim_node.alive else None

    def _draw_clock(self, node: int) -> _HostClock:
        """Return a clock with a small error, on a host that has been up for some time."""
        rng = Random(f"{self.plan.random_seed} clock {node}")
        error_s = self.plan.clock_error_s
        clock = _HostClock(rng.uniform(-error_s, error_s), rng.uniform(-_MAX_DRIFT, _MAX_DRIFT))
        clock.boot(-rng.uniform(0, _MAX_UPTIME_S))
        return clock

    def _build_settings(self, node: int) -> Settings:
        """Return a node's settings. Snapshots are slow, so it has a data directory only if it needs one."""
        plan = self.plan
        has_data = any(node in fault.nodes and fault.keeps_data for fault in plan.find(Restart, 0, inf))
        return Settings(
            node=NodeSettings(
                listen=str(self.addresses[node]),
                join=tuple(str(self.addresses[seed]) for seed in plan.seeds_of(node)),
                cluster=plan.cluster_name,
                data_dir="data" if has_data else "",
            ),
            gossip=GossipSettings(interval_s=plan.interval_s),
            tls=TlsSettings(secret=("cluster.secret",), mode="require") if plan.has_secret else TlsSettings(),
            explain=ExplainSettings(history=0),
        )

    def _start(self, node: int, *, keeps_data: bool = False) -> None:
        """Start a node, unless it is running or a fault keeps it down."""
        world = self.world
        faults = self.plan.find(Fault, world.now, world.now)
        is_held = any(node in fault.nodes and isinstance(fault, Restart | LateStart) for fault in faults)
        if is_held or self.find_running(node) is not None:
            return
        address = self.addresses[node]
        if address in world.nodes:
            world.restart(address, keep_snapshot=keeps_data)
        else:
            world.add_node(self._build_settings(node), address, clock=self._clocks[node])

    def _begin(self, fault: Fault) -> None:
        """Inject a fault."""
        world = self.world
        self._update_environment(fault)
        if isinstance(fault, CpuShortage):
            for port in range(1, 1 + round(self.plan.nodes * (1 / fault.share - 1))):
                self._compete(Address("127.0.0.1", port), fault.until_s)
        for node in fault.nodes:
            sim_node = self.find_running(node)
            match fault:
                case WrongClock():
                    self._clocks[node].offset_s += fault.offset_s
                case Pause() if sim_node is not None and fault.until_s > sim_node.frozen_until:
                    world.freeze(sim_node.address, fault.for_s)
                case Restart() if sim_node is not None:
                    self._stop(sim_node, fault)
                case Join() if sim_node is not None:
                    join = partial(self._join, sim_node, self.addresses[fault.target])
                    world.when_awake(sim_node, sim_node.generation, join)
                case FailingCheck():
                    self._set_check_result(node, "refused")

    def _compete(self, process: Address, until_s: float) -> None:
        """Run a busy loop on the shared core until `until_s`, as a process outside the cluster."""
        if self.world.now < until_s:
            self.world.cpus.run(process, _COMPETITOR_JOB_S, partial(self._compete, process, until_s))

    def _repair(self, fault: Fault) -> None:
        """End a fault."""
        self._update_environment(fault)
        for node in fault.nodes:
            match fault:
                case WrongClock():
                    self._clocks[node].offset_s -= fault.offset_s
                case Restart():
                    self._start(node, keeps_data=fault.keeps_data)
                case LateStart():
                    self._start(node)
                case FailingCheck():
                    self._set_check_result(node, None)

    def _set_check_result(self, node: int, why: str | None) -> None:
        """Pass the result of a health check to a node as soon as it is awake, unless it is stopped."""
        world = self.world
        sim_node = self.find_running(node)
        if sim_node is None:
            return

        def report() -> None:
            out = sim_node.node.set_health_check_result("web", why, world.read_clock(sim_node))
            world.apply_output(sim_node, out)

        world.when_awake(sim_node, sim_node.generation, report)

    def _stop(self, sim_node: SimNode, fault: Restart) -> None:
        """Stop a node. A paused process cannot announce a leave, and a loss of power resets the uptime."""
        world = self.world
        if fault.how == "leave" and sim_node.frozen_until <= world.now:
            world.stop(sim_node.address)
        else:
            world.kill(sim_node.address, silent=fault.how == "power")
        world.thaw(sim_node.address)
        if fault.how == "power":
            self._clocks[self.numbers[sim_node.address]].boot(world.now)

    def _join(self, sim_node: SimNode, target: Address) -> None:
        self.world.apply_output(sim_node, sim_node.node.connect(target, self.world.read_clock(sim_node)))

    def _update_environment(self, changed: Fault) -> None:
        """Derive the links and quotas from all faults in effect, because faults may overlap."""
        now = self.world.now
        match changed:
            case Cut() | Outage():
                self._update_links()
            case Distance():
                self._delays_s.clear()
                for fault in sorted(self.plan.find(Distance, now, now), key=lambda each: each.round_trip_s):
                    links = self._list_links(fault.nodes, fault.others) + self._list_links(
                        fault.others, fault.nodes
                    )
                    self._delays_s |= dict.fromkeys(links, fault.round_trip_s / 2)
            case PacketLoss():
                losses = sorted(self.plan.find(PacketLoss, now, now), key=lambda each: each.share)
                self.world.network.packet_loss = {
                    self.addresses[node]: each.share for each in losses for node in each.nodes
                }
            case CpuQuota():
                for node in changed.nodes:
                    shares = [each.share for each in self.plan.find(CpuQuota, now, now) if node in each.nodes]
                    self.world.cpus.set_quota(self.addresses[node], min(shares, default=None))

    def _update_links(self) -> None:
        """Set which links drop packets, and how new connections fail."""
        now = self.world.now
        everyone = tuple(self.addresses)
        self._failures.clear()
        self._blocked.clear()
        for cut in self.plan.find(Cut, now, now):
            links = self._list_links(cut.nodes, cut.others)
            if not cut.is_one_way:
                links += self._list_links(cut.others, cut.nodes)
                self._blocked.update(links)
            self._failures |= dict.fromkeys(links, cut.how)
        for outage in self.plan.find(Outage, now, now):
            inbound = self._list_links(everyone, outage.nodes)
            outbound = self._list_links(outage.nodes, everyone)
            self._blocked.update(inbound, outbound)
            self._failures |= dict.fromkeys(inbound, "timeout") | dict.fromkeys(outbound, outage.how)

    def _list_links(self, clients: tuple[int, ...], peers: tuple[int, ...]) -> list[_Link]:
        return [(self.addresses[client], self.addresses[peer]) for client in clients for peer in peers]
