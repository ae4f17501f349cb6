"""Simulate a cluster under autoscaling: `python -m tools.churn`, or `make churn`.

Stable members run throughout. Short-lived members join at random times, each at a new address, and most of
them leave gracefully; the hosts of the others are switched off. After each day, one row reports the memory,
snapshot, requests and log of an observed stable member, and how fast real deaths are detected. The run fails
unless these figures level off.

All members run the real core. Observed members have the default settings. To save CPU time, the others have
long rounds, rarely renew their streams, and keep no tombstones or audit trails. They join, broadcast and
detect failures as usual. With `--observers` equal to `--stable`, all stable members are observed.
"""

import gc
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count
from random import Random
from statistics import fmean
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from gossip.common.usage.arguments import CommandLineParser, bounded_int
from gossip.common.util.terminal import print_lines
from gossip.core import events as ev
from gossip.core.effects import SendRequest
from gossip.core.membership.feed import HostChange
from gossip.core.settings import GossipSettings, Settings
from gossip.core.views.history import History
from gossip.core.wire.address import Address
from gossip.lab.sim.clock import EPOCH, NodeClock
from gossip.lab.sim.node import Endpoint, SimNode
from gossip.lab.sim.simulation import reduced_gc
from gossip.lab.sim.world import SimulatedWorld
from gossip.server.log.logger import EventLog
from tools.search.invariants import reachable_objects

_BACKGROUND_ROUND_S = 300.0
_BACKGROUND_RENEW_S = 3600.0
_SETTLE_S = 30.0  # for a start, a death or a restart to reach all members
_SHUTDOWN_S = 0.5  # between a leave record and the end of the process
_TOLERANCE = 1.25  # how much a figure may exceed its reference


class Workload(NamedTuple):
    """The size of a run. `day_s` also sets `blacklist.forget_after_s`, so a short day makes a short run."""

    days: int = 7
    stable: int = 50
    observers: int = 1
    per_day: int = 2000
    lifetime_s: float = 600.0  # the mean
    crash_share: float = 0.1
    day_s: float = 86_400.0
    trials: int = 3  # deaths of each kind per day
    seed: int = 1


class DayReport(NamedTuple):
    """The first observer's state at the end of a day, and its activity that day. Day 0 has no churn."""

    day: int
    tombstones: int
    memory_bytes: int  # of the core and the member history
    snapshot_bytes: int
    requests_per_s: float
    log_bytes_per_s: float
    warnings: int
    switched_off: int  # the deaths of that day, including the trials
    false_deaths: int  # of running members, by any member
    crash_s: float  # the mean time until all stable members have detected a crashed process
    silence_s: float  # the same for a host that stops responding


class _BackgroundGossip(GossipSettings, frozen=True):
    """Settings with which a member also does its upkeep only once per round."""

    @property
    def tick_s(self) -> float:
        return self.interval_s


class _ChurnWorld(SimulatedWorld):
    """A world whose nodes can be removed for good."""

    def remove_host(self, address: Address) -> None:
        """Free a stopped node's memory. Connections to its address time out from now on."""
        settings = self.nodes.pop(address).settings
        del self._routes[address]
        self.add_guest(Endpoint(address, settings, NodeClock(), alive=False, silent=True))


class _LogMeter:
    """A log sink that counts bytes and warnings."""

    def __init__(self) -> None:
        self.render_dropped: Callable[[int], bytes] | None = None
        self.bytes = 0
        self.warnings = 0

    def write(self, line: bytes) -> None:
        self.bytes += len(line)
        self.warnings += b'"level":"warning"' in line


class ChurnSimulation:
    """One run of a `Workload`."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._world = world = _ChurnWorld(workload.seed)
        self._rng = Random(f"{workload.seed} churn")
        self._numbers = count()
        self._stable: list[Address] = []
        for number in range(workload.stable):
            self._stable.append(self._add_member("db", is_observer=number < workload.observers))
        self._observer = world.nodes[self._stable[0]]
        self._observer.node.follow_hosts(world.read_clock(self._observer))
        membership = self._observer.node.membership
        self._history = History(self._observer.address, membership.last_record_of, EPOCH)
        self._meter = _LogMeter()
        # The log does not suppress repeats, so its volume is an upper bound.
        self._log = EventLog(self._meter, Settings().log.level).bind(str(self._observer.address))
        self._log.set_name_lookup(self._observer.address, lambda member: membership.name_of(member) or "")
        self._requests = 0
        self._switched_off = 0
        self._false_deaths = 0
        self._victim: Address | None = None
        self._detected_at: dict[Address, float] = {}  # when each member found the victim dead
        world.observe(self._handle_event)
        world.observe(self._handle_removal, ev.MemberBlacklisted)
        world.on_request.append(self._count_request)

    def run(self) -> Iterator[DayReport]:
        """Yield a report of the cluster without churn, and then one for each day."""
        workload = self._workload
        world = self._world
        world.run_until(_SETTLE_S)
        for day in range(workload.days + 1):
            began = world.now
            self._requests = self._switched_off = self._false_deaths = 0
            self._meter.bytes = self._meter.warnings = 0
            for _ in range(workload.per_day if day else 0):
                world.call_at(began + self._rng.uniform(0, workload.day_s), self._start_short_lived)
            trials_s = 2 * workload.trials * 2 * _SETTLE_S
            world.run_until(began + (workload.day_s - trials_s if day else workload.day_s / 24))
            crash_s = fmean(self._time_detection(silent=False) for _ in range(workload.trials))
            silence_s = fmean(self._time_detection(silent=True) for _ in range(workload.trials))
            yield self._build_report(day, world.now - began, crash_s, silence_s)

    def _build_report(self, day: int, took_s: float, crash_s: float, silence_s: float) -> DayReport:
        node = self._observer.node
        snapshot = node.snapshot(self._world.read_clock(self._observer))
        return DayReport(
            day=day,
            tombstones=len(node.membership.tombstones),
            memory_bytes=sum(map(sys.getsizeof, reachable_objects([node, self._history]))),
            snapshot_bytes=len(msgspec.json.encode(replace(snapshot, history=tuple(self._history)))),
            requests_per_s=self._requests / took_s,
            log_bytes_per_s=self._meter.bytes / took_s,
            warnings=self._meter.warnings,
            switched_off=self._switched_off,
            false_deaths=self._false_deaths,
            crash_s=crash_s,
            silence_s=silence_s,
        )

    def _add_member(self, role: str, *, is_observer: bool = False) -> Address:
        """Start a member at a new address. Its seeds are two of the stable members."""
        number = next(self._numbers)
        address = Address(f"10.{number // 62_500}.{number // 250 % 250}.{number % 250 + 1}", 5001)
        seeds = self._rng.sample(self._stable, min(2, len(self._stable)))
        settings = Settings(tags={"role": role})
        settings = replace(
            settings,
            node=replace(settings.node, name=f"{role}-{number}", join=tuple(map(str, seeds))),
            blacklist=replace(settings.blacklist, forget_after_s=self._workload.day_s),
        )
        self._world.add_node(settings if is_observer else _slow_down(settings), address)
        return address

    def _start_short_lived(self) -> None:
        """Start a member, and schedule its departure."""
        lifetime_s = self._workload.lifetime_s * self._rng.uniform(0.5, 1.5)
        self._world.call_at(self._world.now + lifetime_s, partial(self._depart, self._add_member("web")))

    def _depart(self, address: Address) -> None:
        """Stop a short-lived member, gracefully or not, and remove its host."""
        world = self._world
        sim_node = world.nodes[address]
        if self._rng.random() < self._workload.crash_share:
            self._switched_off += 1
            world.kill(address, silent=True)
        else:
            world.apply_output(sim_node, sim_node.node.handle_stop(world.read_clock(sim_node)))
            world.call_at(world.now + _SHUTDOWN_S, partial(world.kill, address))
        world.call_at(world.now + _SETTLE_S, partial(world.remove_host, address))

    def _time_detection(self, *, silent: bool) -> float:
        """Kill a stable member and restart it. Return the seconds until all stable members found it dead."""
        world = self._world
        self._stable.insert(1, self._stable.pop())  # take turns, and spare the first observer
        self._victim = victim = self._stable[1]
        self._detected_at.clear()
        self._switched_off += 1
        killed_at = world.now
        world.kill(victim, silent=silent)
        world.run_until(killed_at + _SETTLE_S)
        times = [self._detected_at.get(each, float("inf")) for each in self._stable if each != victim]
        restarted = world.restart(victim, keep_snapshot=False)
        world.apply_output(restarted, restarted.node.connect(self._stable[0], world.read_clock(restarted)))
        world.run_until(world.now + _SETTLE_S)
        return max(times) - killed_at

    def _handle_event(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        if sim_node is self._observer:
            if not isinstance(event, HostChange):
                self._log.emit(event)
            self._history.handle_event(event, EPOCH + now)

    def _handle_removal(self, sim_node: SimNode, event: ev.Event, now: float) -> None:
        assert isinstance(event, ev.MemberBlacklisted)
        removed = self._world.nodes.get(event.member)
        if removed is not None and removed.alive and not removed.node.local_record.is_leaving:
            self._false_deaths += 1
        elif event.member == self._victim:
            self._detected_at.setdefault(sim_node.address, now)

    def _count_request(self, sim_node: SimNode, _: SendRequest) -> None:
        self._requests += sim_node is self._observer


def _slow_down(settings: Settings) -> Settings:
    """Return settings with less periodic work. Delays that count in rounds keep their length in seconds."""
    scale = settings.gossip.interval_s / _BACKGROUND_ROUND_S
    attention = settings.attention
    return replace(
        settings,
        gossip=_BackgroundGossip(interval_s=_BACKGROUND_ROUND_S),
        attention=replace(
            attention,
            checks_per_round=round(attention.checks_per_round / scale),
            checks_per_round_joining=1000,
            cooldown_rounds=attention.cooldown_rounds * scale,
            jitter_rounds=attention.jitter_rounds * scale,
        ),
        streams=replace(settings.streams, renew_s=_BACKGROUND_RENEW_S),
        blacklist=replace(settings.blacklist, blacklist_base_s=2 * _BACKGROUND_ROUND_S, forget_after_s=1.0),
        explain=replace(settings.explain, history=0),
    )


def find_problems(reports: Sequence[DayReport]) -> list[str]:
    """Return the targets that a run of at least three days missed.

    Tombstones accumulate on the first day, so the last day is compared with the second. Detection times are
    compared with those before the churn began.
    """
    baseline, _, second, *_, last = reports
    problems = [
        f"{label} grew from {getattr(second, name):g} on day 2 to {getattr(last, name):g} on day {last.day}"
        for name, label in (
            ("memory_bytes", "memory in bytes"),
            ("snapshot_bytes", "snapshot size in bytes"),
            ("requests_per_s", "requests per second"),
            ("log_bytes_per_s", "log bytes per second"),
        )
        if getattr(last, name) > _TOLERANCE * getattr(second, name)
    ]
    for report in reports:
        problems += [
            f"detecting {failure} took {getattr(report, name):.1f} s on day {report.day}, "
            f"and {getattr(baseline, name):.1f} s without churn"
            for name, failure in (("crash_s", "a killed process"), ("silence_s", "an unresponsive host"))
            if not getattr(report, name) < _TOLERANCE * getattr(baseline, name)
        ]
        if report.false_deaths:
            problems.append(f"{report.false_deaths} live members were declared dead on day {report.day}")
    return problems


def _format_row(report: DayReport) -> str:
    """Format a report as a row of a Markdown table."""
    cells = (
        str(report.day or "no churn"),
        f"{report.tombstones:,}",
        f"{report.memory_bytes / 1e6:.2f} MB",
        f"{report.snapshot_bytes / 1e6:.2f} MB",
        f"{report.requests_per_s:.2f}",
        f"{report.log_bytes_per_s * 86_400 / 1e6:.1f} MB",
        f"{report.warnings} / {report.switched_off}",
        f"{report.crash_s:.1f} s",
        f"{report.silence_s:.1f} s",
    )
    return f"| {' | '.join(cells)} |"


def main(argv: Sequence[str]) -> int:
    """Print one row per simulated day. Return 1 if a target was missed."""
    defaults = Workload()
    parser = CommandLineParser(
        prog="python -m tools.churn", description="Simulate a cluster under autoscaling."
    )
    for option, low, meaning in (
        ("days", 3, "simulated days"),
        ("stable", 3, "stable members"),
        ("observers", 1, "stable members with default settings"),
        ("per_day", 0, "short-lived members per day"),
        ("seed", 0, "the seed of all random choices"),
    ):
        default = getattr(defaults, option)
        parser.add_argument(
            f"--{option.replace('_', '-')}",
            type=bounded_int(low, 100_000),
            default=default,
            metavar="N",
            help=f"{meaning} (default {default})",
        )
    workload = Workload(**vars(parser.parse_args(argv)))
    if workload.observers > workload.stable:
        parser.error("--observers must not exceed --stable")
    header = (
        "day|former members|memory|snapshot|requests per second|log per day|warnings / deaths"
        "|killed process detected|unresponsive host detected"
    )
    print_lines([f"| {header.replace('|', ' | ')} |", "|" + " --- |" * (header.count("|") + 1)])
    reports = []
    with reduced_gc():
        gc.enable()
        for report in ChurnSimulation(workload).run():
            reports.append(report)
            print_lines([_format_row(report)])
    problems = find_problems(reports)
    print_lines(problems or ["all figures level off, and no live member was declared dead"])
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
