"""`python gossipd.py load`: run a load test, a ramp or a comparison of versions, and print the report.

Exit status: 0 if every pull got a valid reply, 1 if some failed or the node is unreachable, 2 for invalid
arguments, 3 if an `--expect` limit was missed. Failed pulls do not affect the status of a ramp or comparison.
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
_FIRST_RATE = 100.0
_STEP_S = 1.0
_WARMUP_S = 0.2
_GROWTH: Final = 1.5
_SUSTAINED_SHARE: Final = 0.95  # a rate is sustained if this share of the scheduled pulls is answered
_BISECTION_STEPS: Final = 2  # steps between the last sustained rate and the first failed one
_BAR_WIDTH: Final = 40


def main(argv: Sequence[str]) -> int:
    """Run the subcommand with the arguments that follow `load`, and return the exit status."""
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
    stop_signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = [gevent.signal_handler(number, interrupted.set) for number in stop_signals]
    try:
        run = _run_comparison if options.against else _run_load
        status, json_report, lines = run(options, interrupted)
    except TargetError as error:
        print_error(error)
        return 1
    finally:
        for handler in handlers:
            handler.cancel()
    now = datetime.now(UTC).isoformat(timespec="seconds")
    print_lines([json.dumps({"time": now, **json_report})] if options.as_json else lines)
    return status


_CommandResult = tuple[int, Mapping[str, object], Sequence[str]]  # exit status, JSON report, text report


def _run_load(options: LoadOptions, interrupted: Event) -> _CommandResult:
    """Run one load test or a ramp, against the given target or a spawned node. Raise TargetError."""
    node: Any = nullcontext((options.target, options.target and find_listening_pid(options.target)))
    if options.target is None:
        node = spawn_node(options.members, options.total_clients, options.settings)
    with node as (target, pid):
        if options.is_ramp:
            steps = run_ramp(
                options, lambda step: run_load(step, target, pid, interrupted), interrupted.is_set
            )
            json_report = {
                "kept_up_with": max_sustained_rate(steps),
                "steps": [step.to_json() for step in steps],
            }
            return 0, json_report, format_ramp(steps)
        summary = run_load(options, target, pid, interrupted)
    return summary.exit_status, report.summary_to_json(summary), report.format_summary(summary)


def _run_comparison(options: LoadOptions, interrupted: Event) -> _CommandResult:
    """Run `load --against` with a progress bar. Raise TargetError if a version cannot be started."""
    paint = make_progress_callback(compare.ROUNDS)
    paint(0, 0.0)
    comparisons = compare.compare_versions(
        options, options.against, interrupted, lambda done: paint(done, 0.0)
    )
    paint(compare.ROUNDS, 0.0)
    return (
        0,
        compare.comparison_to_json(options.against, comparisons),
        compare.format_comparison(options.against, comparisons),
    )


# `--ramp`: find the highest rate that the node sustains.


class RampStep(NamedTuple):
    """The result of one rate. `rate` and `answered` are pulls per second; latencies are in milliseconds."""

    rate: float
    answered: float
    p50: float
    p99: float
    is_sustained: bool
    is_generator_bound: bool  # the load generator, not the node, may have been the bottleneck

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
    """Raise the rate geometrically until it is not sustained, then bisect. Return the steps sorted by rate.

    `run` performs the load test of one step. A step during which `is_interrupted` becomes true is discarded.
    """
    steps: list[RampStep] = []
    rate = options.rate or _FIRST_RATE
    bisections = 0
    duration_s = options.duration_s or _STEP_S
    while bisections <= _BISECTION_STEPS:
        summary = run(replace(options, rate=rate, pulls=None, duration_s=duration_s, warmup_s=_WARMUP_S))
        if is_interrupted():
            break
        steps.append(_summarize_step(rate, summary))
        sustained = max((step.rate for step in steps if step.is_sustained), default=0.0)
        failed = min((step.rate for step in steps if not step.is_sustained), default=0.0)
        if not sustained:  # even the first rate is too much
            break
        if failed:
            bisections += 1
        rate = sqrt(sustained * failed) if failed else sustained * _GROWTH
    return sorted(steps, key=lambda step: step.rate)


def _summarize_step(rate: float, summary: LoadSummary) -> RampStep:
    """Reduce the summary of a load test at `rate` pulls per second to a step of the ramp."""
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
    """Return the highest sustained rate, or 0 if there is none."""
    return max((step.rate for step in steps if step.is_sustained), default=0.0)


def format_ramp(steps: Sequence[RampStep]) -> list[str]:
    """Return the steps as a table with a logarithmic bar chart of p99, followed by the conclusion."""
    if not steps:
        return ["interrupted before there was anything to show"]
    least = min(step.p99 for step in steps) or 0.001
    most = max(1.0, max(log(step.p99 / least) for step in steps if step.p99))
    lines = [f"{'due/s':>9} {'answered/s':>11} {'p50 ms':>8} {'p99 ms':>8}"]
    for step in steps:
        curve = "█" * (1 + round(_BAR_WIDTH * log(max(step.p99, least) / least) / most))
        lines.append(f"{step.rate:9,.0f} {step.answered:11,.0f} {step.p50:8,.3g} {step.p99:8,.3g} {curve}")
    sustained = max_sustained_rate(steps)
    failed = [step for step in steps if not step.is_sustained]
    if failed and failed[0].is_generator_bound:
        lines.append(f"The clients could not exceed {sustained:,.0f} pulls/s; the node may be faster.")
    else:
        lines.append(f"The node keeps up with {sustained:,.0f} pulls/s.")
    return lines
