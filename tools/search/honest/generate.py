"""Draw a plan from a seed.

As in swarm testing, each plan uses only a few kinds of incident, so that no kind always masks another. An
incident is one or more faults that belong together, such as a CPU quota and a pause of the same node.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import combinations, pairwise
from math import inf
from random import Random
from typing import get_args

from msgspec.structs import replace

from tools.search.honest.plan import (
    SHORT_OUTAGE_S,
    START_S,
    CpuQuota,
    CpuShortage,
    Cut,
    Distance,
    FailingCheck,
    Fault,
    Join,
    LateStart,
    LinkFailure,
    Nodes,
    Outage,
    PacketLoss,
    Pause,
    Plan,
    Restart,
    WrongClock,
)
from tools.search.rounds import USUAL_INTERVAL_S, draw_interval_s

MIN_NODES = 3
MAX_NODES = 200
# Ranges of cluster sizes, and their weights. The CPU time of a run grows with the square of its size.
_SIZES = {(3, 6): 36, (7, 16): 32, (17, 49): 20, (50, 100): 9, (101, 200): 3}
_ROUND_TRIPS_S = (0.002, 0.03, 0.08, 0.15, 0.3, 0.5)
_FIRST_FAULT_S = 40.0  # after the first check of recovery
_SINGLE_INCIDENT_EVERY = 4  # seeds
_UNREPAIRED_SHARE = 0.15
_HOURS_UP_TO_NODES = 5
_OFTEN_MINUTES_UP_TO_NODES = 16
_LARGE_NODES = 50
_RELAYING_S = 60.0
_TAILS_S = (30.0, 30.0, 120.0)  # the longest lets the cluster become idle
_SHORTAGE_EVERY = 20  # seeds
_SHORTAGE_SIZES = range(30, 46)
_NODES_PER_CORE = (25, 50, 100, 100)  # up to the limit under Sizing in docs/DEPLOYMENT.md
_DEDICATED_EVERY = 10  # seeds
_DEDICATED = {7: "failover", 3: "scale_in"}  # incidents with seeds of their own, by the seed's remainder
_MAX_GROUP_LINKS = 1600  # each link that a fault breaks costs CPU time for as long as the fault lasts


class _Draw:
    """The random choices of one plan. Each public method yields the faults of one incident at `at_s`."""

    def __init__(self, rng: Random, nodes: int) -> None:
        self._rng = rng
        self._all = tuple(range(1, nodes + 1))
        self._running = [*self._all]  # not yet stopped by `scale_in`
        count = min(rng.choice((1, 1, 2, 2, 3, 4)), nodes - 1)
        borders = [0, *sorted(rng.sample(range(1, nodes), count - 1)), nodes]
        self.sites = [self._all[start:end] for start, end in pairwise(borders)]
        # Faults cluster on a few nodes, which include a seed, so that they often overlap.
        self._unlucky = (rng.choice(self.sites)[0], rng.choice(self._all), rng.choice(self._all))

    def _node(self) -> int:
        return self._rng.choice(self._unlucky if self._rng.random() < 0.6 else self._all)

    def _peer_of(self, node: int) -> int:
        return self._rng.choice(self._others((node,)))

    def _others(self, nodes: Nodes) -> Nodes:
        return tuple(each for each in self._all if each not in nodes)

    def _group(self) -> Nodes:
        """Return a site, or some nodes if there is only one site. In a large cluster, return only a part."""
        if len(self.sites) > 1:
            group = self._rng.choice(self.sites)
        else:
            group = tuple(sorted(self._rng.sample(self._all, self._rng.randint(1, len(self._all) // 2))))
        return group[: _MAX_GROUP_LINKS // len(self._all)]

    def _duration_s(self) -> float:
        """Return seconds, or in smaller clusters also minutes or hours, or infinity for no repair."""
        rng = self._rng
        if rng.random() < _UNREPAIRED_SHARE:
            return inf
        ranges = [(0.5, 8.0), (8.0, 45.0), (8.0, 45.0)]
        if len(self._all) < _LARGE_NODES:
            ranges += [(60.0, 240.0)] * (2 if len(self._all) <= _OFTEN_MINUTES_UP_TO_NODES else 1)
        if len(self._all) <= _HOURS_UP_TO_NODES and rng.random() < 0.25:
            ranges.append((1800.0, 7500.0))
        return self._between(*rng.choice(ranges))

    def _between(self, low: float, high: float) -> float:
        return round(self._rng.uniform(low, high), 1)

    def _link_failure(self) -> LinkFailure:
        failure: LinkFailure = self._rng.choice(("timeout", *get_args(LinkFailure)))
        return failure

    def _cpu_share(self) -> float:
        """Return a CPU quota. The smallest grows with the cluster."""
        return max(self._rng.choice((0.025, 0.025, 0.05, 0.1)), len(self._all) / 4000)

    def _clock_offset_s(self) -> float:
        return self._rng.choice((-1, 1)) * self._rng.choice((5, 20, 45, 90, 300, 300, 3600, 86_400))

    def _restart(self, nodes: Nodes, at_s: float, for_s: float) -> Restart:
        rng = self._rng
        return Restart(
            nodes, at_s, for_s, how=rng.choice(("leave", "crash", "power")), keeps_data=rng.random() < 0.4
        )

    # The cluster.

    def draw_distances(self) -> Iterator[Fault]:
        """Yield the round-trip times between the sites, and of a few single links."""
        for one, other in combinations(self.sites, 2):
            yield Distance(one, 0.0, others=other, round_trip_s=self._rng.choice(_ROUND_TRIPS_S))
        for _ in range(self._rng.choice((0, 0, 1, 3))):
            node = self._node()
            others = (self._peer_of(node),)
            yield Distance((node,), 0.0, others=others, round_trip_s=self._rng.choice(_ROUND_TRIPS_S))

    def draw_seeds(self) -> tuple[dict[int, Nodes], list[Fault]]:
        """Return the seeds of the nodes, and the commands that connect sites without a common seed."""
        layout = self._rng.choice(("first", "first", "shared", "per site", "per site"))
        if layout == "first":
            return {}, []
        if layout == "shared":
            return dict.fromkeys(self._all, tuple(sorted(self._rng.sample(self._all, 2)))), []
        seeds = {node: site[:1] for site in self.sites for node in site}
        return seeds, [Join((1,), START_S + 1, 0.0, target=site[0]) for site in self.sites[1:]]

    def draw_subnets(self) -> tuple[Nodes, ...]:
        """Return no IPv6 subnets, one for all nodes, or one for each site."""
        return self._rng.choice(((), (), (self._all,), tuple(self.sites)))

    # Incidents.

    def pause(self, at_s: float) -> Iterator[Fault]:
        """Pause a node: briefly, or once or twice for longer than its peers wait."""
        nodes = (self._node(),)
        if self._rng.random() < 0.6:
            yield Pause(nodes, at_s, self._between(0.5, 4.5))
        else:
            first = Pause(nodes, at_s, self._duration_s())
            yield first
            if first.until_s < inf and self._rng.random() < 0.5:
                yield Pause(nodes, first.until_s + self._between(12, 40), self._between(6, 20))

    def cpu(self, at_s: float) -> Iterator[Fault]:
        """Limit a node's CPU, and usually pause it briefly."""
        nodes = (self._node(),)
        share = self._cpu_share()
        yield CpuQuota(nodes, at_s, self._rng.choice((30.0, inf)), share=share)
        if self._rng.random() < 0.8:
            yield Pause(nodes, at_s + 3, self._between(2.5, 4.5))

    def links(self, at_s: float) -> Iterator[Fault]:
        """Break single links, up to one for every four nodes. Relays fail rarely, so they need some time."""
        for_s = self._duration_s() + (_RELAYING_S if len(self._all) >= _LARGE_NODES else 0.0)
        how = self._link_failure()
        is_one_way = self._rng.random() < 0.2
        ends = self._rng.sample(self._all, 2 * self._rng.randint(1, min(20, max(1, len(self._all) // 4))))
        for node, peer in zip(ends[::2], ends[1::2], strict=True):
            yield Cut((node,), at_s, for_s, others=(peer,), how=how, is_one_way=is_one_way)

    def partition(self, at_s: float) -> Iterator[Fault]:
        """Cut a group off from all other nodes, or from some of them. It may return by a longer route."""
        group = self._group()
        others = self._others(group)
        if self._rng.random() < 0.3:
            others = tuple(sorted(self._rng.sample(others, max(1, len(others) // 3))))
        yield Cut(group, at_s, self._duration_s(), others=others, how=self._link_failure())
        if self._rng.random() < 0.25:
            yield Distance(group, at_s, others=others, round_trip_s=self._rng.choice(_ROUND_TRIPS_S[2:]))

    def outage(self, at_s: float) -> Iterator[Fault]:
        """Take a node's own link down, up to three times."""
        nodes = (self._node(),)
        how: LinkFailure = self._rng.choice(("timeout", "unreachable"))
        for number in range(self._rng.randint(1, 3)):
            outage = Outage(nodes, at_s, self._between(3, 20) if number else self._duration_s(), how=how)
            yield outage
            at_s = outage.until_s + self._between(5, 35)
            if at_s == inf:
                return

    def clock(self, at_s: float) -> Iterator[Fault]:
        """Step a node's clock, or let the node start with a wrong one."""
        offset_s = self._clock_offset_s()
        for_s = self._duration_s()
        if self._rng.random() < 0.2:
            yield WrongClock((self._node(),), 0.0, at_s + for_s, offset_s=offset_s)
        else:
            yield WrongClock((self._node(),), at_s, for_s, offset_s=offset_s)

    def restart(self, at_s: float) -> Iterator[Fault]:
        """Restart one node. Often the first node, usually a seed, leaves for minutes and keeps no data."""
        if self._rng.random() < 0.4 and len(self._all) < _LARGE_NODES:
            yield Restart((1,), at_s, self._between(60, 300), how="leave")
        else:
            yield self._restart((self._node(),), at_s, self._duration_s())

    def site(self, at_s: float) -> Iterator[Fault]:
        """Restart a group or the whole cluster. The group's uplink may return later than its nodes."""
        is_whole = self._rng.random() < 0.15 and len(self._all) < _LARGE_NODES
        group = self._all if is_whole else self._group()
        restart = self._restart(group, at_s, self._duration_s())
        yield restart
        if group != self._all and self._rng.random() < 0.5:
            yield Cut(group, at_s, restart.for_s + self._between(2, 20), others=self._others(group))

    def newcomer(self, at_s: float) -> Iterator[Fault]:
        """Start a node late. Its link to one member may come up later still."""
        node = self._rng.choice(self._all[1:])
        yield LateStart((node,), 0.0, at_s)
        if self._rng.random() < 0.7:
            others = (self._peer_of(node),)
            yield Cut((node,), at_s, self._between(1, 20), others=others, how=self._link_failure())

    def join(self, at_s: float) -> Iterator[Fault]:
        """Run `join` with the address of a member, while the link is broken or the member is paused."""
        node = self._node()
        target = self._peer_of(node)
        if self._rng.random() < 0.7:
            yield Cut((node,), at_s, self._between(10, 30), others=(target,), how=self._link_failure())
        else:
            yield Pause((target,), at_s, self._between(2, 4.5))
        yield Join((node,), at_s + self._between(0, 2), 0.0, target=target)

    def reroute(self, at_s: float) -> Iterator[Fault]:
        """Give a group a longer route to all other nodes."""
        group = self._group()
        round_trip_s = self._rng.choice(_ROUND_TRIPS_S[2:])
        yield Distance(group, at_s, self._duration_s(), others=self._others(group), round_trip_s=round_trip_s)

    def stutter(self, at_s: float) -> Iterator[Fault]:
        """Let a node run for only 0.2 s between pauses, for long enough that its peers must avoid it."""
        nodes = (self._node(),)
        ends_at = at_s + 110
        longest_s = self._between(4, 9)
        while at_s < ends_at:
            pause = Pause(nodes, at_s, self._between(4, longest_s))
            yield pause
            at_s = round(pause.until_s + 0.2, 1)

    def vanish(self, at_s: float) -> Iterator[Fault]:
        """Lose, kill or freeze a node just after a start, a short pause, or a pause that it must refute."""
        rng = self._rng
        nodes = (self._node(),)
        before = rng.choice(
            (
                self._restart(nodes, at_s, self._between(0.5, 8)),
                Pause(nodes, at_s, self._between(0.5, 2.5)),
                Pause(nodes, at_s, self._between(2.5, 4.5)),
            )
        )
        yield before
        at_s = round(before.until_s + self._between(0.1, 4), 1)
        power = Restart(nodes, at_s, how="power")
        yield rng.choice((power, power, Restart(nodes, at_s, how="crash"), Pause(nodes, at_s)))

    def half(self, at_s: float) -> Iterator[Fault]:
        """Stop half the cluster for good. One of the other nodes may have a CPU quota."""
        rng = self._rng
        nodes = tuple(sorted(rng.sample(self._all, len(self._all) // 2)))
        yield Restart(nodes, at_s, how=rng.choice(("crash", "power")))
        if rng.random() < 0.4:
            yield CpuQuota((rng.choice(self._others(nodes)),), at_s - 2, share=self._cpu_share())

    def health(self, at_s: float) -> Iterator[Fault]:
        """Fail a node's health check, often while its clock is wrong."""
        nodes = (self._node(),)
        if self._rng.random() < 0.5:
            yield WrongClock(nodes, at_s, offset_s=self._clock_offset_s())
        yield FailingCheck(nodes, at_s + self._between(0, 20), self._duration_s())

    def relayed(self, at_s: float) -> Iterator[Fault]:
        """Break a link for good, and then restart the node at one end with its data."""
        node = self._node()
        yield Cut((node,), at_s, others=(self._peer_of(node),), how=self._link_failure())
        restart = self._restart((node,), at_s + self._between(1, 25), self._between(1, 45))
        yield replace(restart, keeps_data=True)

    def loss(self, at_s: float) -> Iterator[Fault]:
        """Let a node's own link drop some of its packets."""
        share = self._rng.choice((0.02, 0.05, 0.1, 0.2))
        yield PacketLoss((self._node(),), at_s, self._duration_s(), share=share)

    def failover(self, at_s: float) -> Iterator[Fault]:
        """Cut off a node, a site or all nodes for a few seconds, as a switch does when it fails over."""
        rng = self._rng
        for_s = rng.choice((SHORT_OUTAGE_S, self._between(2, SHORT_OUTAGE_S)))
        how: LinkFailure = rng.choice(("timeout", "timeout", "unreachable"))
        site = self._group()
        outages = [Outage(nodes, at_s, for_s, how=how) for nodes in ((self._node(),), site, self._all)]
        yield rng.choice((*outages, Cut(site, at_s, for_s, others=self._others(site), how=how)))

    def scale_in(self, at_s: float) -> Iterator[Fault]:
        """Stop a random share of the remaining nodes gracefully, at once or milliseconds apart."""
        rng = self._rng
        count = int(len(self._running) * rng.uniform(0.4, 0.95))
        gap_s = rng.choice((0.0, 0.0, 0.002, 0.01))
        nodes = rng.sample(self._running, count)
        self._running = [each for each in self._running if each not in nodes]
        for number, node in enumerate(nodes):
            yield Restart((node,), round(at_s + number * gap_s, 3), how="leave")


INCIDENTS: dict[str, Callable[[_Draw, float], Iterator[Fault]]] = {
    incident.__name__: incident
    for incident in (
        _Draw.pause,
        _Draw.cpu,
        _Draw.links,
        _Draw.partition,
        _Draw.outage,
        _Draw.clock,
        _Draw.restart,
        _Draw.site,
        _Draw.newcomer,
        _Draw.join,
        _Draw.reroute,
        _Draw.stutter,
        _Draw.vanish,
        _Draw.half,
        _Draw.health,
        _Draw.relayed,
        _Draw.loss,
        _Draw.failover,
        _Draw.scale_in,
    )
}


_SHORTAGE = "shortage"  # it needs a shared core, so it is not combined with other incidents
INCIDENT_NAMES = (*INCIDENTS, _SHORTAGE)


def _generate_shortage(seed: int, sizes: Sequence[int]) -> Plan:
    """Return a plan in which nodes share a core, and lose most of it while they form a cluster or later.

    Meanwhile a node may crash, a host may be lost, or the network may fail briefly.
    """
    rng = Random(f"{seed} shortage")
    nodes = rng.choice(sizes or _SHORTAGE_SIZES)
    nodes_per_core = rng.choice(_NODES_PER_CORE)
    forming_s = nodes * nodes_per_core / 50  # with time to spare: two handshakes per pair, at both ends
    at_s = round(START_S + forming_s * rng.uniform(0.2, 1.5), 1)
    everyone = tuple(range(1, nodes + 1))
    shortage = CpuShortage(everyone, at_s, rng.choice((20.0, 60.0, 60.0)), share=rng.choice((0.3, 0.5)))
    during_s = round(rng.uniform(at_s, shortage.until_s), 1)
    victims = (rng.choice(everyone[1:]),)  # not the seed, which some nodes may still need
    accidents: list[list[Fault]] = [
        [],
        [Restart(victims, during_s, how="crash")],
        [Restart(victims, during_s, how="power")],
        [Outage(everyone, during_s, SHORT_OUTAGE_S)],
    ]
    return Plan(
        nodes=nodes,
        faults=(shortage, *rng.choice(accidents)),
        nodes_per_core=nodes_per_core,
        tail_s=120.0 + forming_s,
        random_seed=seed,
    )


def _list_allowed(seed: int, incidents: Collection[str]) -> list[str]:
    """Return the kinds of incident to draw from.

    By default, some kinds have seeds of their own, because most other incidents would excuse a death.
    """
    if incidents:
        return [name for name in INCIDENTS if name in incidents]
    if dedicated := _DEDICATED.get(seed % _DEDICATED_EVERY):
        return [dedicated]
    return [name for name in INCIDENTS if name not in _DEDICATED.values()]


def generate_plan(seed: int, sizes: Sequence[int] = (), incidents: Collection[str] = ()) -> Plan:
    """Return a seed's plan. `sizes` and `incidents`, unless empty, are the only ones to choose from."""
    names = {*(incidents or INCIDENT_NAMES)}
    if names == {_SHORTAGE} or (_SHORTAGE in names and (seed + 1) % _SHORTAGE_EVERY == 0):
        return _generate_shortage(seed, sizes)
    rng = Random(f"{seed} honest")
    low, high = rng.choices(list(_SIZES), list(_SIZES.values()))[0]
    nodes = rng.choice(sizes or range(low, high + 1))
    draw = _Draw(rng, nodes)
    seeds, commands = draw.draw_seeds()
    faults = [*draw.draw_distances(), *commands]
    allowed = _list_allowed(seed, incidents)
    kinds = rng.sample(allowed, min(len(allowed), rng.randint(1, 4)))
    if nodes >= _LARGE_NODES:  # such a cluster is expensive to form, so try what only its size can show
        kinds = [*dict.fromkeys([*kinds, *(name for name in ("cpu", "links") if name in allowed)])]
    at_s = _FIRST_FAULT_S
    count = rng.randint(len(kinds), 6)
    # A later incident often repairs what an earlier one broke, as a restart ends a back-off.
    if nodes < _LARGE_NODES and seed % _SINGLE_INCIDENT_EVERY == 0:
        count = 1
    for number in range(count):
        faults += INCIDENTS[kinds[number % len(kinds)]](draw, at_s)
        at_s = round(at_s + rng.choice((1, 5, 20, 45)) * rng.uniform(0.5, 1.5), 1)
    plan = Plan(
        nodes=nodes,
        faults=tuple(faults),
        seeds=seeds,
        subnets=draw.draw_subnets(),
        has_secret=rng.random() < 0.75,
        cluster_name=rng.choice(("", "shop")),
        clock_error_s=rng.choice((0.0, 0.05, 2.0)),
        interval_s=draw_interval_s(seed) if nodes <= _OFTEN_MINUTES_UP_TO_NODES else USUAL_INTERVAL_S,
        tail_s=rng.choice(_TAILS_S),
        random_seed=seed,
    )
    return replace(plan, tail_s=max(plan.tail_s, plan.repair_s))
