"""Measure the protocol's performance targets in the simulator: `python -m tools.figures`, or `make figures`.

Each `measure_*` function returns a value and a line that reports it. `--scale 0.1` uses a tenth of the nodes
and hours. The times are simulated, so the targets hold on any host.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import product
from random import Random

from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.terminal import print_lines
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.events import Event, MemberAdded, MemberBlacklisted
from gossip.core.settings import Settings
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.results import Distribution, RunResult, summarize_values
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import Freeze, Links, Scenario, Stop
from gossip.lab.sim.simulation import reduced_gc, run_scenario
from gossip.lab.sim.world import SimulatedWorld
from tools.event_costs import SecuredCluster
from tools.search.setups import apply_setup

_INTERVAL_S = Settings().gossip.interval_s
_FREEZE_EVERY_S = 60.0
_FROZEN_S = 5.0
_JOINED_WITHIN_S = 60.0
_SETTLED_S = 12.0  # a member that has just started gets a grace period
_CAUGHT_WITHIN_S = 60.0


def measure_dissemination(
    nodes: int, changes: int, seed: int, *, mute: float = 0.0, every_s: float = 0.2
) -> tuple[Distribution, str]:
    """Measure the seconds until all honest nodes have a state change, with one change every `every_s`.

    `mute` is the share of nodes that forward nothing. If it is not 0, the time until 98 % is returned.
    """
    result = _run_checked(
        nodes=nodes,
        news=changes,
        news_every_rounds=every_s / _INTERVAL_S,
        rounds=changes * every_s / _INTERVAL_S,
        liars=mute,
        attack="mute",
        seed=seed,
    )
    everybody = _summarize_in_seconds(result.news)
    most = _summarize_in_seconds(result.news_98)
    mute_note = f", {mute:.0%} of which forward nothing" if mute else ""
    return (most if mute else everybody), (
        f"{nodes} nodes{mute_note}, {changes} changes, one every {every_s:g} s: "
        f"time to reach 98% of honest nodes p99 "
        f"{most.p99:.3f} s, to reach all p50 {everybody.p50:.3f} s, p99 {everybody.p99:.3f} s, "
        f"mean {everybody.mean:.3f} s; {result.unknown} lost"
    )


def measure_failure_detection(
    nodes: int, number: int, seed: int, *, silent: bool = False
) -> tuple[Distribution, str]:
    """Stop `number` nodes one by one, and measure the seconds until all live nodes have detected each.

    A stopped node refuses connections as after a process crash or, if `silent`, does not respond at all.
    """
    stop = Stop(count=number, every_rounds=10.0, how="silent" if silent else "crash")
    found = _run_checked(
        nodes=nodes, news=0, rounds=(number + 1) * stop.every_rounds, seed=seed, faults=(stop,)
    )
    spread = _summarize_in_seconds(found.deaths_all)
    how = "hosts" if silent else "processes"
    return spread, (
        f"{nodes} nodes, {number} {how} die: declared dead by all nodes after p50 {spread.p50:.1f} s, "
        f"max {spread.max:.1f} s; {found.missed} never detected"
    )


def measure_false_positives(nodes: int, hours: float, seed: int) -> tuple[float, str]:
    """Measure false deaths per member and hour, with lossy links and nodes that pause."""
    every = _FREEZE_EVERY_S / _INTERVAL_S
    rounds = hours * 3600 / _INTERVAL_S
    frozen = tuple(
        Freeze(at_round=at * every, count=max(1, nodes // 10), for_s=_FROZEN_S)
        for at in range(int(rounds / every))
    )
    found = _run_checked(nodes=nodes, news=0, rounds=rounds, seed=seed, links=Links(loss=0.05), faults=frozen)
    rate = found.wrong / found.member_hours
    return rate, (
        f"{nodes} nodes, {hours:g} h, 5% of connections fail, 10% of nodes stall for {_FROZEN_S:g} s each "
        f"minute: {found.wrong} false deaths in {found.member_hours:.0f} member-hours, "
        f"summed over all observers: {rate:.4f} per member-hour"
    )


@reduced_gc()
def measure_join_time(nodes: int, seed: int) -> tuple[float, str]:
    """Measure the seconds until nodes that start together all know each other; inf on timeout."""
    world = SimulatedWorld(seed)
    starting = Roster(world, Scenario(nodes=nodes, start="joining", seed=seed), Random(seed)).start()
    known = dict.fromkeys([sim_node.address for sim_node in starting], 0)
    converged = 0
    last_s = float("inf")

    def added(sim_node: SimNode, _: Event, at: float) -> None:
        nonlocal converged, last_s
        known[sim_node.address] += 1
        converged += known[sim_node.address] == nodes - 1
        last_s = at if converged == nodes else last_s

    world.observe(added, MemberAdded)
    while converged < nodes and world.now < _JOINED_WITHIN_S:
        world.run_until(world.now + 0.5)
    requests = world.connections / nodes
    read = world.total_bytes / nodes / 1000
    return last_s, (
        f"{nodes} nodes start together: convergence after {last_s:.1f} s, with {requests:.0f} requests and "
        f"{read:.0f} kB read per node"
    )


@reduced_gc()
def measure_ban_time(nodes: int, attack: str, setup: str, seed: int) -> tuple[float, str]:
    """Measure the seconds from the start of one member's attack until all others have blacklisted it."""
    world = SimulatedWorld(seed)
    *honest, liar = Roster(world, apply_setup(Scenario(nodes=nodes), setup), Random(seed)).start()
    world.run_until(_SETTLED_S)
    began = world.now
    banned_after_s: dict[SimNode, float] = {}

    def blacklisted(sim_node: SimNode, event: Event, at: float) -> None:
        if isinstance(event, MemberBlacklisted) and event.member == liar.address:
            banned_after_s.setdefault(sim_node, at - began)

    world.observe(blacklisted, MemberBlacklisted)
    world.apply_output(liar, liar.node.set_strategy(attack, world.read_clock(liar)))
    while len(banned_after_s) < len(honest) and world.now < began + _CAUGHT_WITHIN_S:
        world.run_until(world.now + 0.5)
    last_s = max(banned_after_s.get(each, float("inf")) for each in honest)
    return last_s, f"{nodes} nodes, {setup}, one runs {attack}: blacklisted by all after {last_s:.1f} s"


def check_ban_times(sizes: Sequence[int]) -> Iterator[tuple[bool, str]]:
    """Yield whether each attack that must be caught is caught in time, and its line."""
    caught = [name for name, attack in STRATEGIES.items() if attack.is_caught]
    for nodes, attack, setup in product(sizes, caught, ("plain", "production")):
        yield from _check(measure_ban_time(nodes, attack, setup, 9), _CAUGHT_WITHIN_S)


def measure_idle_traffic(nodes: int, seed: int) -> tuple[float, str]:
    """Measure the bytes that a node receives per idle round: requests, replies and stream data."""
    found = _run_checked(nodes=nodes, news=0, rounds=10.0, seed=seed)
    read = found.bytes / nodes / found.rounds
    return read, f"{nodes} idle nodes: {read:.0f} bytes read per node and round"


@reduced_gc()
def check_secured_traffic(nodes: int) -> list[tuple[bool, str]]:
    """Check that an idle node with a secret stays within the honest search's budget at this size."""
    read = SecuredCluster(nodes, seed=1).measure_idle_traffic()
    return _check(
        (read, f"{nodes} idle nodes with a secret: {read:.0f} bytes read per node and second"),
        650 // _INTERVAL_S,
    )


def check_events(nodes: int, seed: int) -> Iterator[tuple[bool, str]]:
    """Yield whether each join, restart and loss in a cluster with a secret meets its target, and its line."""
    with reduced_gc():
        for cost in SecuredCluster(nodes, seed).play():
            line = (
                f"{nodes} nodes, seed {seed}, {cost.event}: {cost.took_s:.1f} s (target {cost.target_s:g}), "
                f"{cost.cpu_s:.2f} s of the host's CPU, {cost.false_deaths} false deaths"
            )
            yield cost.took_s <= cost.target_s and not cost.false_deaths, line


def _check(measured: tuple[Distribution | float, str], target: float) -> list[tuple[bool, str]]:
    """Return whether a value, or the 99th percentile of a distribution, meets `target`, and its line."""
    value, line = measured
    figure = value.p99 if isinstance(value, Distribution) else value
    return [(figure <= target, f"{line} (target {target:g})")]


def _run_checked(**plan: object) -> RunResult:
    """Run the `Scenario` with these fields. Exit the program if it violates an invariant."""
    found = run_scenario(Scenario(**plan))  # type: ignore[arg-type]
    if found.violation is not None:
        raise SystemExit(f"gossipd: seed {found.seed}: {found.violation}")
    return found


def _summarize_in_seconds(rounds: Sequence[float]) -> Distribution:
    """Convert times from rounds to seconds and summarise them; infinite if there are none."""
    return summarize_values(each * _INTERVAL_S for each in rounds) or Distribution(0, *[float("inf")] * 4)


def main(argv: Sequence[str]) -> int:
    """Print the measurements that `--only` selects, and count the missed targets. Return 0."""
    parser = CommandLineParser(prog="python -m tools.figures", description="Measure the protocol, simulated.")
    add = parser.add_argument
    share = "this share of the nodes and hours (default 1)"
    add("--scale", type=float, default=1.0, metavar="X", help=share)
    add("--only", default="", metavar="NAME", help="print only the lines that begin with this")
    add("--nodes", type=int, metavar="N", help="one size for liars, traffic and events")
    args = parser.parse_args(argv)
    if not 0.01 <= args.scale <= 1:
        parser.error(f"--scale: expected a number from 0.01 to 1, found {args.scale:g}")
    if args.nodes is not None and args.nodes < 10:
        parser.error(f"--nodes: expected at least 10, found {args.nodes}")

    def of(number: int) -> int:
        return max(10, round(float(args.scale) * number))

    sizes = [args.nodes] if args.nodes else [of(200), of(500)]
    runs = product(sizes, [1] if args.nodes else [1, 2, 3])
    checks: list[tuple[str, Callable[[], Iterable[tuple[bool, str]]]]] = [
        ("updates", lambda: _check(measure_dissemination(of(1000), 50, 1), 0.05)),
        ("updates", lambda: _check(measure_dissemination(of(1000), 50, 2, mute=0.3), 0.1)),
        ("deaths", lambda: _check(measure_failure_detection(of(100), 8, 3), 3)),
        ("deaths", lambda: _check(measure_failure_detection(of(100), 8, 4, silent=True), 12)),
        ("false deaths", lambda: _check(measure_false_positives(of(100), 3.0 * args.scale, 5), 0.01)),
        ("liars", partial(check_ban_times, [args.nodes] if args.nodes else [of(200), of(1000)])),
        ("joins", lambda: _check(measure_join_time(of(1000), 6), 10)),
        ("load", lambda: _check(measure_dissemination(of(200), 10 * of(200), 7, every_s=1 / of(200)), 1)),
        ("idle", lambda: _check(measure_idle_traffic(of(1000), 8), 500)),
        *(("traffic", partial(check_secured_traffic, nodes)) for nodes in sizes),
        *(("events", partial(check_events, nodes, seed)) for nodes, seed in runs),
    ]
    verdicts = []
    for name, check in checks:
        if name.startswith(args.only):
            for is_met, line in check():
                verdicts.append(is_met)
                print_lines([f"{name}: {line}{'' if is_met else ': MISSED'}"])
    print_lines([f"{verdicts.count(False)} of {len(verdicts)} targets missed"])
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
