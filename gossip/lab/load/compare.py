"""`load --against`: compare this version with another one, and test whether the differences are significant.

Speed varies over time and from one process start to the next. Each round therefore restarts both versions
and alternates their order, and a paired permutation test over the rounds separates differences from noise.

The CPU cost of a request varies by more than 10 % with the number of connections that the node accepts at
once. To measure it, the node is paused with SIGSTOP until a fixed burst of clients has connected. Both nodes
are pinned to the same core and take turns of a few milliseconds.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import product
from math import exp, log
from operator import mul
from pathlib import Path
from random import Random
from statistics import mean, median, quantiles
from typing import Final, NamedTuple

import gevent
from gevent import Greenlet
from gevent.event import Event

from gossip.client.subprocesses import GOSSIPD_SCRIPT, gossipd_command
from gossip.core.text import format_significant
from gossip.core.wire.address import Address
from gossip.lab.load.clients import CLIENT_KINDS, PULLING_CLIENTS, LoadContext
from gossip.lab.load.measure import run_load
from gossip.lab.load.notes import find_notes
from gossip.lab.load.options import distribute_clients
from gossip.lab.load.report import errors_to_json, format_errors
from gossip.lab.load.summary import LoadOptions, LoadSummary
from gossip.lab.load.tally import OVERLOADED, BadReply
from gossip.lab.load.target import TargetError, spawn_node
from gossip.lab.load.usage import read_cpu_s, read_usage

ROUNDS: Final = 10
_TURN_S = 0.4
_WARMUP_S = 0.1
_BURST_MAX = 100  # the listener accepts this many connections in one batch
_REPEATS = 12
_SIGNIFICANCE_LEVEL: Final = 0.01  # the accepted probability of a false positive
_MIN_RELATIVE_CHANGE: Final = 0.01  # smaller changes are never reported as significant
_METRIC_LABELS: Final = {
    "cpu_us_per_pull": "CPU µs/pull",
    "pulls_per_s": "pulls/s",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
}


class MetricComparison(NamedTuple):
    """One metric's value in each round, for the other version (`baseline`) and this one (`current`)."""

    baseline: Sequence[float]
    current: Sequence[float]

    @property
    def _log_ratios(self) -> list[float]:
        """The logarithm of current / baseline in each round."""
        return [
            log(current / baseline) for current, baseline in zip(self.current, self.baseline, strict=True)
        ]

    @property
    def relative_change(self) -> float:
        """The geometric mean of current / baseline, minus 1: 0.05 means 5 % higher in this version."""
        return exp(mean(self._log_ratios)) - 1

    @property
    def is_significant(self) -> bool:
        """Whether the change is more than noise, by an exact two-sided sign-flip permutation test.

        If the versions were equal, each round's ratio would be as likely as its inverse. The p-value is the
        share of all combinations of inversions that give at least the observed difference.
        """
        logs = self._log_ratios
        observed = abs(sum(logs)) - 1e-9
        sums = [abs(sum(map(mul, logs, signs, strict=False))) for signs in product((1, -1), repeat=len(logs))]
        return (
            sum(each >= observed for each in sums) < _SIGNIFICANCE_LEVEL * len(sums)
            and abs(self.relative_change) > _MIN_RELATIVE_CHANGE
        )


class FailedPulls(NamedTuple):
    """The failed pulls of each version, counted by `(kind, reason)`."""

    baseline: Counter[tuple[str, str]]
    current: Counter[tuple[str, str]]


def compare_versions(
    options: LoadOptions, against: str, interrupted: Event, on_round_done: Callable[[int], None]
) -> tuple[dict[str, MetricComparison], FailedPulls, list[str], str]:
    """Load-test this version and `against` (a directory or a commit); return metrics, failures and notes.

    The last result is the error that ended the comparison early, or "". Only finished rounds count, and
    `on_round_done` receives their number. Metrics that could not be measured are omitted. Raise TargetError
    if a version cannot be found or started.
    """
    rounds: list[Sequence[dict[str, float]]] = []
    failures = FailedPulls(Counter(), Counter())
    summaries: list[list[LoadSummary]] = []
    error = ""
    with checkout_version(against) as other:
        for number in range(ROUNDS):
            step = -1 if number % 2 else 1  # alternate which version runs first
            try:
                results = _run_round(options, (other, GOSSIPD_SCRIPT)[::step], interrupted)[::step]
            except TargetError as problem:
                if not rounds:
                    raise
                error = str(problem)
                break
            if lost := [summary for summary, _ in results if summary.lost_workers]:
                error = find_notes(lost[0])["generator_lost"]
            if error or interrupted.is_set():
                break
            rounds.append([_metrics(summary, cost_us) for summary, cost_us in results])
            summaries.append([summary for summary, _ in results])
            for counts, (summary, _) in zip(failures, results, strict=True):
                counts.update(summary.failed_pulls)
                if summary.has_unexpected_failures and summary.outcomes.unfinished:
                    counts[options.commonest_pull, "unfinished"] += summary.outcomes.unfinished
                if summary.has_shed_below_rate:
                    counts[options.commonest_pull, OVERLOADED] += summary.total.retried
            on_round_done(number + 1)
    comparisons = {}
    for name in _METRIC_LABELS:
        pairs = [(baseline[name], current[name]) for baseline, current in rounds]
        if measured := [pair for pair in pairs if all(pair)]:
            comparisons[name] = MetricComparison(*zip(*measured, strict=True))
    return comparisons, failures, collect_notes(against, summaries), error


def collect_notes(against: str, rounds: Sequence[Sequence[LoadSummary]]) -> list[str]:
    """Return one note per version and cause, from the last round with that cause, and how many had it.

    Each round has the summaries of `against` and of this version.
    """
    lines = []
    for index, where in enumerate((f"In {against}", "Here")):
        found = [find_notes(each[index]) for each in rounds]
        latest = {cause: note for notes in found for cause, note in notes.items()}
        for cause, note in latest.items():
            lines.append(
                f"{where}, in {sum(cause in notes for notes in found)} of {len(rounds)} rounds: {note}"
            )
    return lines


def _run_round(
    options: LoadOptions, programs: Sequence[Path], interrupted: Event
) -> Sequence[tuple[LoadSummary, float]]:
    """Start a node of each of two programs and load them in turn. Return each summary and CPU µs per pull."""
    turn = replace(options, pulls=None, duration_s=options.duration_s or _TURN_S, warmup_s=_WARMUP_S)
    spawn = partial(spawn_node, options.members, options.total_clients, options.settings)
    commands = [gossipd_command(program=program) for program in programs]
    with spawn(command=commands[0]) as one, spawn(command=commands[1]) as two:
        summaries = [run_load(turn, address, pid, interrupted) for address, pid in (one, two)]
        try:
            costs_us = (0.0, 0.0) if interrupted.is_set() else _measure_cpu_us(options, (one, two))
        except OSError as error:
            raise TargetError(f"a node has exited, or cannot be measured ({error.strerror})") from None
    return list(zip(summaries, costs_us, strict=True))


def _metrics(summary: LoadSummary, cost_us: float) -> dict[str, float]:
    """Return the metrics of one version in one round; 0 is unknown."""
    return {
        "cpu_us_per_pull": cost_us,
        "pulls_per_s": summary.pulls_per_s,
        "p50_ms": summary.latency_us.quantile(0.5) / 1000,
        "p99_ms": summary.latency_us.quantile(0.99) / 1000,
    }


def _measure_cpu_us(options: LoadOptions, nodes: Sequence[tuple[Address, int]]) -> Sequence[float]:
    """Return the CPU µs per request of two nodes, each given as `(address, pid)`; zeros without /proc.

    Both nodes are pinned to one core and measured in the order A, B, B, A, which cancels drift.
    """
    if read_usage(nodes[0][1]) is None:
        return 0.0, 0.0
    core = min(os.sched_getaffinity(0))
    for _, pid in nodes:
        os.sched_setaffinity(pid, {core})
    bursts = [_burst_costs_us(options, address, pid) for address, pid in nodes]
    costs = [[next(bursts[which]) for which in (0, 1, 1, 0)] for _ in range(_REPEATS)]
    first = median((a1 + a2) / 2 for a1, _, _, a2 in costs)
    # The host's speed drifts, but hardly within four bursts, so derive B from the ratio within each group.
    return first, first * median((b1 + b2) / (a1 + a2) for a1, b1, b2, a2 in costs)


def _burst_costs_us(options: LoadOptions, address: Address, pid: int) -> Iterator[float]:
    """Send a node one burst of simultaneous requests per iteration, and yield its CPU µs per request."""
    load = LoadContext(address, options.timeout_s, Random(), options.tls)
    counts = distribute_clients(options.clients, min(options.total_clients, _BURST_MAX))
    kinds = [kind for kind, count in counts.items() for _ in range(count)]
    clients: dict[int, Greenlet] = {}

    def run_client(kind: str) -> None:
        with suppress(OSError, BadReply):  # errors are counted in the ordinary load test
            CLIENT_KINDS[kind](load)

    try:
        while True:
            before = read_cpu_s(pid)
            os.kill(pid, signal.SIGSTOP)
            free = [n for n in range(len(kinds)) if n not in clients or clients[n].ready()]
            clients |= {n: gevent.spawn(run_client, kinds[n]) for n in free}
            gevent.idle()  # until all clients have connected
            os.kill(pid, signal.SIGCONT)
            gevent.joinall([clients[n] for n, kind in enumerate(kinds) if kind in PULLING_CLIENTS])
            yield 1_000_000 * (read_cpu_s(pid) - before) / len(free)
    finally:
        gevent.killall(list(clients.values()))


@contextmanager
def checkout_version(against: str) -> Iterator[Path]:
    """Yield the path of another version's `gossipd.py`.

    `against` is a directory, or a commit of this repository, which is extracted into a temporary directory.
    Raise TargetError if it is neither.
    """
    program = Path(against).expanduser() / GOSSIPD_SCRIPT.name
    if os.path.isfile(program):
        yield program
        return
    git = partial(subprocess.run, cwd=GOSSIPD_SCRIPT.parent, capture_output=True, text=True, check=True)
    with tempfile.TemporaryDirectory(prefix="gossipd-against-") as name:
        archive = Path(name, "version.zip")
        try:
            resolved = git(["git", "rev-parse", "--verify", "--end-of-options", f"{against}^{{commit}}"])
            git(["git", "archive", "--format=zip", f"--output={archive}", resolved.stdout.strip()])
        except OSError, subprocess.CalledProcessError:
            expected = "expected a directory with gossipd.py, or a commit of this project"
            raise TargetError(f"--against {against!r}: {expected}") from None
        shutil.unpack_archive(archive, name)
        yield Path(name, GOSSIPD_SCRIPT.name)


def comparison_to_json(
    against: str, comparisons: dict[str, MetricComparison], failures: FailedPulls
) -> dict[str, object]:
    """Return the JSON report of `load --against`. Its keys are a released interface."""
    metrics = {
        name: {
            "there": list(each.baseline),
            "here": list(each.current),
            "difference": round(each.relative_change, 4),
            "is_more_than_noise": each.is_significant,
        }
        for name, each in comparisons.items()
    }
    errors = {"there": errors_to_json(failures.baseline), "here": errors_to_json(failures.current)}
    return {"against": against, "rounds": _count_rounds(comparisons), "figures": metrics, "errors": errors}


def format_failures(against: str, failures: FailedPulls) -> list[str]:
    """Return a line for each version in which pulls failed."""
    versions = ((f"in {against}", failures.baseline), ("here", failures.current))
    return [f"Pulls failed {where}: {format_errors(errors)}" for where, errors in versions if errors]


def format_comparison(against: str, comparisons: dict[str, MetricComparison]) -> list[str]:
    """Return the comparison as a table: each version's median and quartiles, then the difference."""
    rounds = _count_rounds(comparisons)
    if rounds < 2:
        return ["interrupted before there was anything to compare"]
    lines = [f"{'':14} {against[:24]:24} {'here':24} difference in {rounds} rounds"]
    for name, each in comparisons.items():
        if len(each.current) > 1:  # quartiles need two rounds in which pulls were answered
            verdict = "more than noise" if each.is_significant else "no more than noise"
            both = f"{_format_quartiles(each.baseline):24} {_format_quartiles(each.current):24}"
            lines.append(f"{_METRIC_LABELS[name]:14} {both} {each.relative_change:+.1%}, {verdict}")
    return lines


def _count_rounds(comparisons: dict[str, MetricComparison]) -> int:
    """Return the number of rounds of the metric that was measured most often."""
    return max((len(each.current) for each in comparisons.values()), default=0)


def _format_quartiles(values: Sequence[float]) -> str:
    """Format at least two values as `median (lower quartile to upper quartile)`."""
    low, middle, high = map(format_significant, quantiles(values, n=4))
    return f"{middle} ({low} to {high})"
