"""`load --against`: loads this version and another in turns, and says what differs by more than noise.

A machine is slower at one moment than at the next, and one start of a program than another. So each round
starts both versions anew.

What a call costs a node depends on how many it accepts at once, by more than a tenth. So for that figure the
node is stopped until a crowd has called. Both nodes run on the same core, in turns of some milliseconds.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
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
from gossip.core.wire.address import Address
from gossip.load.clients import CLIENT_KINDS, PULLING_CLIENTS, LoadContext
from gossip.load.measure import run_load
from gossip.load.options import distribute_clients
from gossip.load.report import LoadOptions
from gossip.load.tally import BadReply
from gossip.load.target import TargetError, spawn_node
from gossip.load.usage import read_cpu_s, read_usage

ROUNDS: Final = 10
_TURN_S, _WARMUP_S = 0.4, 0.1
_BURST_MAX = 100  # a listener accepts so many before it does anything else
_REPEATS = 12
_SIGNIFICANCE_LEVEL: Final = 0.01  # that a difference is called real if there is none
_MIN_RELATIVE_CHANGE: Final = 0.01  # smaller differences interest nobody
_METRIC_LABELS: Final = {
    "cpu_us_per_pull": "CPU µs a pull",
    "pulls_per_s": "pulls/s",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
}


class MetricComparison(NamedTuple):
    """One figure of both versions in each round."""

    baseline: Sequence[float]
    current: Sequence[float]

    @property
    def _log_ratios(self) -> list[float]:
        return [log(here / there) for here, there in zip(self.current, self.baseline, strict=True)]

    @property
    def relative_change(self) -> float:
        """How much more it is here than there."""
        return exp(mean(self._log_ratios)) - 1

    @property
    def is_significant(self) -> bool:
        """Whether it is more than noise.

        If nothing had changed, each round would be as likely to show the reverse. So count how many of all
        such reversals make as large a difference.
        """
        logs = self._log_ratios
        found = abs(sum(logs)) - 1e-9
        sums = [abs(sum(map(mul, logs, signs))) for signs in product((1, -1), repeat=len(logs))]
        return (
            sum(each >= found for each in sums) < _SIGNIFICANCE_LEVEL * len(sums)
            and abs(self.relative_change) > _MIN_RELATIVE_CHANGE
        )


def compare_versions(
    options: LoadOptions, against: str, interrupted: Event, on_round_done: Callable[[int], None]
) -> dict[str, MetricComparison]:
    """Load both versions in turns; call `tell` with the number of each round that is done.

    Return each figure's difference, over the rounds until the user interrupts.
    """
    rounds: list[Sequence[dict[str, float]]] = []
    with checkout_version(against) as other:
        for number in range(ROUNDS):
            step = -1 if number % 2 else 1  # which one comes first
            figures = _run_round(options, (other, GOSSIPD_SCRIPT)[::step], interrupted)[::step]
            if interrupted.is_set():
                break
            rounds.append(figures)
            on_round_done(number + 1)
    found = {}
    for name in _METRIC_LABELS:
        known = [(there[name], here[name]) for there, here in rounds if there[name] and here[name]]
        if known:
            found[name] = MetricComparison(*zip(*known, strict=True))
    return found


def _run_round(
    options: LoadOptions, programs: Sequence[Path], interrupted: Event
) -> Sequence[dict[str, float]]:
    """Return the figures of each program; 0 is unknown."""
    turn = replace(options, pulls=None, duration_s=options.duration_s or _TURN_S, warmup_s=_WARMUP_S)
    node = (options.members, options.total_clients, options.settings)
    commands = [gossipd_command(program=program) for program in programs]
    with spawn_node(*node, command=commands[0]) as one, spawn_node(*node, command=commands[1]) as two:
        turns = [run_load(turn, *each, interrupted) for each in (one, two)]
        costs_us = (0.0, 0.0) if interrupted.is_set() else _measure_cpu_us(options, (one, two))
    return [
        {
            "cpu_us_per_pull": cost_us,
            "pulls_per_s": turn.pulls_per_s,
            "p50_ms": turn.latency_us.quantile(0.5) / 1000,
            "p99_ms": turn.latency_us.quantile(0.99) / 1000,
        }
        for turn, cost_us in zip(turns, costs_us, strict=True)
    ]


def _measure_cpu_us(options: LoadOptions, nodes: Sequence[tuple[Address, int]]) -> Sequence[float]:
    """Return the CPU time that a call costs each of two nodes; 0 where the system doesn't say."""
    if read_usage(nodes[0][1]) is None:
        return 0.0, 0.0
    core = min(os.sched_getaffinity(0))
    for _, pid in nodes:
        os.sched_setaffinity(pid, {core})
    crowds = [_burst_costs_us(options, *node) for node in nodes]
    costs = [[next(crowds[which]) for which in (0, 1, 1, 0)] for _ in range(_REPEATS)]
    first = median((one + four) / 2 for one, _, _, four in costs)
    # The machine's speed changes meanwhile, but hardly within four calls.
    return first, first * median((two + three) / (one + four) for one, two, three, four in costs)


def _burst_costs_us(options: LoadOptions, address: Address, pid: int) -> Iterator[float]:
    """Let clients call a node at the same moment, again and again; yield what a call cost it, in µs."""
    load = LoadContext(address, options.timeout_s, Random())
    counts = distribute_clients(options.clients, min(options.total_clients, _BURST_MAX))
    kinds = [kind for kind, count in counts.items() for _ in range(count)]
    clients: dict[int, Greenlet] = {}
    reaper = gevent.spawn(load.enforce_timeouts)

    def call(kind: str) -> None:
        with suppress(OSError, BadReply):  # `measure` counts them
            CLIENT_KINDS[kind](load)

    try:
        while True:
            before = read_cpu_s(pid)
            os.kill(pid, signal.SIGSTOP)
            free = [n for n in range(len(kinds)) if n not in clients or clients[n].ready()]
            clients |= {n: gevent.spawn(call, kinds[n]) for n in free}
            gevent.idle()  # until all have called
            os.kill(pid, signal.SIGCONT)
            gevent.joinall([clients[n] for n, kind in enumerate(kinds) if kind in PULLING_CLIENTS])
            yield 1_000_000 * (read_cpu_s(pid) - before) / len(free)
    finally:
        gevent.killall([reaper, *clients.values()])


@contextmanager
def checkout_version(against: str) -> Iterator[Path]:
    """Yield the `gossipd.py` of another version: in a folder, or of a commit; raise TargetError."""
    program = Path(against).expanduser() / GOSSIPD_SCRIPT.name
    if os.path.isfile(program):
        yield program
        return
    git = partial(subprocess.run, cwd=GOSSIPD_SCRIPT.parent, capture_output=True, text=True, check=True)
    with tempfile.TemporaryDirectory(prefix="gossipd-against-") as name:
        archive = Path(name, "version.zip")
        try:
            asked = git(["git", "rev-parse", "--verify", "--end-of-options", f"{against}^{{commit}}"])
            git(["git", "archive", "--format=zip", f"--output={archive}", asked.stdout.strip()])
        except (OSError, subprocess.CalledProcessError):
            expected = "expected a folder with gossipd.py, or a commit of this project"
            raise TargetError(f"--against {against!r}: {expected}") from None
        shutil.unpack_archive(archive, name)
        yield Path(name, GOSSIPD_SCRIPT.name)


def comparison_to_json(against: str, found: dict[str, MetricComparison]) -> dict[str, object]:
    figures = {
        name: {
            "there": list(each.baseline),
            "here": list(each.current),
            "difference": round(each.relative_change, 4),
            "is_more_than_noise": each.is_significant,
        }
        for name, each in found.items()
    }
    return {"against": against, "rounds": _count_rounds(found), "figures": figures}


def format_comparison(against: str, found: dict[str, MetricComparison]) -> list[str]:
    """Return the comparison as lines to read: of each figure the quartiles, then the difference."""
    rounds = _count_rounds(found)
    if rounds < 2:
        return ["interrupted before there was anything to compare"]
    lines = [f"{'':14} {against[:24]:24} {'here':24} difference in {rounds} rounds"]
    for name, each in found.items():
        if len(each.current) > 1:  # else nearly nothing was answered
            verdict = "more than noise" if each.is_significant else "no more than noise"
            both = f"{_format_quartiles(each.baseline):24} {_format_quartiles(each.current):24}"
            lines.append(f"{_METRIC_LABELS[name]:14} {both} {each.relative_change:+.1%}, {verdict}")
    return lines


def _count_rounds(found: dict[str, MetricComparison]) -> int:
    return max((len(each.current) for each in found.values()), default=0)


def _format_quartiles(values: Sequence[float]) -> str:
    low, middle, high = quantiles(values, n=4)
    digits = ".0f" if middle > 100 else ".3g"
    return f"{middle:,{digits}} ({low:,{digits}} to {high:,{digits}})"
