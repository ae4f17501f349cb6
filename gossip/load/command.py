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
from gossip.load.measure import run_load
from gossip.load.options import parse_options
from gossip.load.report import LoadOptions, LoadSummary
from gossip.load.target import TargetError, find_listening_pid, spawn_node
from gossip.util.progress import make_progress_callback
from gossip.util.system import raise_open_files_limit
from gossip.util.terminal import print_error, print_lines

_OTHER_DESCRIPTORS = 64  # standard streams, the event loop, files of this program
_FIRST_RATE, _STEP_S, _WARMUP_S = 100.0, 1.0, 0.2
_GROWTH: Final = 1.5
_SUSTAINED_SHARE: Final = 0.95  # of the pulls that are due
_BISECTION_STEPS: Final = 2  # steps between the last rate that was kept and the first that wasn't
_BAR_WIDTH: Final = 40


def main(argv: Sequence[str]) -> int:
    options = parse_options(argv)
    allowed = raise_open_files_limit()
    if options.total_clients + _OTHER_DESCRIPTORS > allowed:
        enough_for = max(0, allowed - _OTHER_DESCRIPTORS)
        print_error(
            f"--clients {options.total_clients}: this process may open {allowed} files, enough for "
            f"{enough_for} clients; raise the hard limit (ulimit -Hn) or use fewer"
        )
        return 2
    interrupted = Event()
    ending = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = [gevent.signal_handler(number, interrupted.set) for number in ending]
    try:
        status, found, lines = (_run_comparison if options.against else _run_load)(options, interrupted)
    except TargetError as error:
        print_error(error)
        return 1
    finally:
        for handler in handlers:
            handler.cancel()
    now = datetime.now(UTC).isoformat(timespec="seconds")
    print_lines([json.dumps({"time": now, **found})] if options.as_json else lines)
    return status


_CommandResult = tuple[
    int, Mapping[str, object], Sequence[str]
]  # the exit status, and the same for JSON and to read


def _run_load(options: LoadOptions, interrupted: Event) -> _CommandResult:
    node: Any = nullcontext((options.target, options.target and find_listening_pid(options.target)))
    if options.target is None:
        node = spawn_node(options.members, options.total_clients, options.settings)
    with node as (target, pid):
        if options.is_ramp:
            steps = run_ramp(
                options, lambda step: run_load(step, target, pid, interrupted), interrupted.is_set
            )
            found = {"kept_up_with": max_sustained_rate(steps), "steps": [step.to_json() for step in steps]}
            return 0, found, format_ramp(steps)
        summary = run_load(options, target, pid, interrupted)
    return summary.exit_status, report.summary_to_json(summary), report.format_summary(summary)


def _run_comparison(options: LoadOptions, interrupted: Event) -> _CommandResult:
    paint = make_progress_callback(compare.ROUNDS)
    paint(0, 0.0)
    found = compare.compare_versions(options, options.against, interrupted, lambda done: paint(done, 0.0))
    paint(compare.ROUNDS, 0.0)
    return (
        0,
        compare.comparison_to_json(options.against, found),
        compare.format_comparison(options.against, found),
    )


# The ramp: the rate rises until the node no longer keeps up.


class RampStep(NamedTuple):
    """What one rate led to; times are in milliseconds."""

    rate: float
    answered: float
    p50: float
    p99: float
    is_sustained: bool
    is_generator_bound: bool  # the clients were too slow, not the node

    def to_json(self) -> dict[str, object]:
        """Return this step as it appears in the JSON report. The keys are a released interface."""
        return {
            "rate": self.rate,
            "answered": self.answered,
            "p50": self.p50,
            "p99": self.p99,
            "is_kept": self.is_sustained,
            "is_ours": self.is_generator_bound,
        }


def run_ramp(
    options: LoadOptions, run: Callable[[LoadOptions], LoadSummary], is_interrupted: Callable[[], bool]
) -> list[RampStep]:
    """Return the steps by rate. `run` measures one, and `is_over` tells whether the user has enough."""
    steps: list[RampStep] = []
    rate, closer = options.rate or _FIRST_RATE, 0
    duration_s = options.duration_s or _STEP_S
    while closer <= _BISECTION_STEPS:
        summary = run(replace(options, rate=rate, pulls=None, duration_s=duration_s, warmup_s=_WARMUP_S))
        if is_interrupted():
            break
        steps.append(_summarize_step(rate, summary))
        kept = max((step.rate for step in steps if step.is_sustained), default=0.0)
        lost = min((step.rate for step in steps if not step.is_sustained), default=0.0)
        if not kept:  # even the first rate is too much
            break
        closer += bool(lost)
        rate = sqrt(kept * lost) if lost else kept * _GROWTH
    return sorted(steps, key=lambda step: step.rate)


def _summarize_step(rate: float, summary: LoadSummary) -> RampStep:
    latency = summary.latency_us
    return RampStep(
        rate=round(rate, 1),
        answered=round(summary.pulls_per_s, 1),
        p50=latency.quantile(0.5) / 1000,
        p99=latency.quantile(0.99) / 1000,
        is_sustained=summary.pulls_per_s >= _SUSTAINED_SHARE * rate and not summary.ran_out_of_clients,
        is_generator_bound=summary.was_bottleneck,
    )


def max_sustained_rate(steps: Sequence[RampStep]) -> float:
    return max((step.rate for step in steps if step.is_sustained), default=0.0)


def format_ramp(steps: Sequence[RampStep]) -> list[str]:
    """Return the steps as a table with a curve of the slowest hundredth, in doublings."""
    if not steps:
        return ["interrupted before there was anything to show"]
    least = min(step.p99 for step in steps) or 0.001
    most = max(1.0, max(log(step.p99 / least) for step in steps if step.p99))
    lines = [f"{'due/s':>9} {'answered/s':>11} {'p50 ms':>8} {'p99 ms':>8}"]
    for step in steps:
        curve = "█" * (1 + round(_BAR_WIDTH * log(max(step.p99, least) / least) / most))
        lines.append(f"{step.rate:9,.0f} {step.answered:11,.0f} {step.p50:8,.3g} {step.p99:8,.3g} {curve}")
    kept, lost = max_sustained_rate(steps), [step for step in steps if not step.is_sustained]
    if lost and lost[0].is_generator_bound:
        lines.append(f"The clients were too slow for more than {kept:,.0f} pulls/s, perhaps not the node.")
    else:
        lines.append(f"The node keeps up with {kept:,.0f} pulls/s.")
    return lines
