"""`python gossipd.py load`: runs a load and prints its summary.

Exit status 0: every pull got a complete table. 1: some did not, or nobody answers. 2: wrong arguments.
3: what `--expect` names wasn't reached.
"""

from __future__ import annotations

import json
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime
from math import log, sqrt
from typing import Any, Final, NamedTuple

import gevent
from gevent.event import Event

from gossip.load import compare, report
from gossip.load.measure import measure
from gossip.load.options import parse
from gossip.load.report import Options, Summary
from gossip.load.target import TargetError, listening_pid, spawned
from gossip.util.progress import painter
from gossip.util.system import raise_limit
from gossip.util.terminal import complain, put

_OTHER_DESCRIPTORS = 64  # standard streams, the event loop, files of this program
_FIRST_RATE, _STEP_S, _WARMUP_S = 100.0, 1.0, 0.2
_GROWTH: Final = 1.5
_ENOUGH: Final = 0.95  # of the pulls that are due
_CLOSER: Final = 2  # steps between the last rate that was kept and the first that wasn't
_WIDTH: Final = 40


def main(argv: Sequence[str]) -> int:
    options = parse(argv)
    allowed = raise_limit()
    if options.total_clients + _OTHER_DESCRIPTORS > allowed:
        enough_for = max(0, allowed - _OTHER_DESCRIPTORS)
        complain(
            f"--clients {options.total_clients}: this process may open {allowed} files, enough for "
            f"{enough_for} clients; raise the hard limit (ulimit -Hn) or use fewer"
        )
        return 2
    interrupted = Event()
    ending = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = [gevent.signal_handler(number, interrupted.set) for number in ending]
    try:
        status, found, lines = (_compare if options.against else _load)(options, interrupted)
    except TargetError as error:
        complain(error)
        return 1
    finally:
        for handler in handlers:
            handler.cancel()
    now = datetime.now(UTC).isoformat(timespec="seconds")
    put([json.dumps({"time": now, **found})] if options.as_json else lines)
    return status


Found = tuple[int, Mapping[str, object], Sequence[str]]  # the exit status, and the same for JSON and to read


def _load(options: Options, interrupted: Event) -> Found:
    node: Any = nullcontext((options.target, options.target and listening_pid(options.target)))
    if options.target is None:
        node = spawned(options.members, options.total_clients, options.settings)
    with node as (target, pid):
        if options.is_ramp:
            steps = climb(options, lambda step: measure(step, target, pid, interrupted), interrupted.is_set)
            found = {"kept_up_with": kept_rate(steps), "steps": [step.to_json() for step in steps]}
            return 0, found, ramp_lines(steps)
        summary = measure(options, target, pid, interrupted)
    return summary.exit_status, report.as_json(summary), report.as_lines(summary)


def _compare(options: Options, interrupted: Event) -> Found:
    paint = painter(compare.ROUNDS)
    paint(0, 0.0)
    found = compare.compare(options, options.against, interrupted, lambda done: paint(done, 0.0))
    paint(compare.ROUNDS, 0.0)
    return 0, compare.as_json(options.against, found), compare.as_lines(options.against, found)


# The ramp: the rate rises until the node no longer keeps up.


class Step(NamedTuple):
    """What one rate led to; times are in milliseconds."""

    rate: float
    answered: float
    p50: float
    p99: float
    is_kept: bool
    is_ours: bool  # the clients were too slow, not the node

    def to_json(self) -> dict[str, object]:
        """Return this step as it appears in the JSON report. The keys are a released interface."""
        return {
            "rate": self.rate,
            "answered": self.answered,
            "p50": self.p50,
            "p99": self.p99,
            "is_kept": self.is_kept,
            "is_ours": self.is_ours,
        }


def climb(options: Options, run: Callable[[Options], Summary], is_over: Callable[[], bool]) -> list[Step]:
    """Return the steps by rate. `run` measures one, and `is_over` tells whether the user has enough."""
    steps: list[Step] = []
    rate, closer = options.rate or _FIRST_RATE, 0
    duration_s = options.duration_s or _STEP_S
    while closer <= _CLOSER:
        summary = run(replace(options, rate=rate, pulls=None, duration_s=duration_s, warmup_s=_WARMUP_S))
        if is_over():
            break
        steps.append(_step(rate, summary))
        kept = max((step.rate for step in steps if step.is_kept), default=0.0)
        lost = min((step.rate for step in steps if not step.is_kept), default=0.0)
        if not kept:  # even the first rate is too much
            break
        closer += bool(lost)
        rate = sqrt(kept * lost) if lost else kept * _GROWTH
    return sorted(steps, key=lambda step: step.rate)


def _step(rate: float, summary: Summary) -> Step:
    latency = summary.latency_us
    return Step(
        rate=round(rate, 1),
        answered=round(summary.pulls_per_s, 1),
        p50=latency.quantile(0.5) / 1000,
        p99=latency.quantile(0.99) / 1000,
        is_kept=summary.pulls_per_s >= _ENOUGH * rate and not summary.had_no_client,
        is_ours=summary.was_bottleneck,
    )


def kept_rate(steps: Sequence[Step]) -> float:
    return max((step.rate for step in steps if step.is_kept), default=0.0)


def ramp_lines(steps: Sequence[Step]) -> list[str]:
    """Return the steps as a table with a curve of the slowest hundredth, in doublings."""
    if not steps:
        return ["interrupted before there was anything to show"]
    least = min(step.p99 for step in steps) or 0.001
    most = max(1.0, max(log(step.p99 / least) for step in steps if step.p99))
    lines = [f"{'due/s':>9} {'answered/s':>11} {'p50 ms':>8} {'p99 ms':>8}"]
    for step in steps:
        curve = "█" * (1 + round(_WIDTH * log(max(step.p99, least) / least) / most))
        lines.append(f"{step.rate:9,.0f} {step.answered:11,.0f} {step.p50:8,.3g} {step.p99:8,.3g} {curve}")
    kept, lost = kept_rate(steps), [step for step in steps if not step.is_kept]
    if lost and lost[0].is_ours:
        lines.append(f"The clients were too slow for more than {kept:,.0f} pulls/s, perhaps not the node.")
    else:
        lines.append(f"The node keeps up with {kept:,.0f} pulls/s.")
    return lines
