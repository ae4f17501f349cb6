"""`load --ramp`: find the highest rate that a node sustains.

The rate grows geometrically until a step is not sustained, and is then bisected. A step is sustained if the
node answers nearly all pulls on time, and meets the `--expect` limits on latency, CPU time and failures.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from math import ceil, floor, log10, sqrt
from typing import Final, NamedTuple

from gossip.core.text import format_significant
from gossip.lab.load.notes import find_notes
from gossip.lab.load.report import (
    errors_to_json,
    format_errors,
    format_setup,
    setup_to_json,
    timeline_to_json,
)
from gossip.lab.load.summary import SUSTAINED_SHARE, LoadOptions, LoadSummary, Verdict, decide_exit_status
from gossip.lab.load.tally import OVERLOADED
from gossip.lab.load.target import TargetError

_FIRST_RATE = 100.0
_STEP_S = 1.0
_LONG_STEP_S = 5.0
_WARMUP_S = 0.2
_GROWTH: Final = 1.5
_BISECTION_STEPS: Final = 2  # steps between the last sustained rate and the first failed one
_BAR_WIDTH: Final = 30


class RampStep(NamedTuple):
    """The load test at one `rate`, in pulls per second."""

    rate: float
    summary: LoadSummary

    @property
    def has_reached_rate(self) -> bool:
        return self.summary.pulls_per_s >= SUSTAINED_SHARE * self.rate

    @property
    def has_faults(self) -> bool:
        """Whether pulls failed unexpectedly. A backlog or a shed handshake only shows the node's limit."""
        summary = self.summary
        return summary.has_unexpected_failures and summary.failed > summary.count_failed(OVERLOADED)

    @property
    def is_sustained(self) -> bool:
        """Whether the node kept up with this rate, within the limits other than `rate`."""
        summary = self.summary
        limits = [each for each in summary.options.expected if each.metric != "rate"]
        return (
            self.has_reached_rate
            and summary.is_complete
            and not summary.total.shed  # a step is too short for the repeats to pile up and fail
            and not summary.ran_out_of_clients
            and not summary.has_unexpected_failures
            and all(each.holds(summary) for each in limits)
        )

    def latency_ms(self, quantile: float) -> float:
        """Return a quantile of the latencies, or 0 if no pull was answered."""
        return self.summary.latency_us.quantile(quantile) / 1000

    def to_json(self) -> dict[str, object]:
        """Return this step as it appears in the JSON report. The keys are a released interface."""
        return {
            "rate": self.rate,
            "answered": round(self.summary.pulls_per_s, 1),
            "p50": self.latency_ms(0.5),
            "p95": self.latency_ms(0.95),
            "p99": self.latency_ms(0.99),
            "is_kept": self.is_sustained,
            "is_ours": self.summary.was_bottleneck,
            "failed": self.summary.failed,
            "errors": errors_to_json(self.summary.total.errors),
            "never_started": self.summary.total.missed,
            "outcomes": self.summary.outcomes._asdict(),
            "per_second": timeline_to_json(self.summary),
            "notes": list(find_notes(self.summary).values()),
        }


class Ramp(NamedTuple):
    """The steps of a ramp, sorted by rate, and the `options` of the first step.

    `error` says why the target could not be tested further.
    """

    steps: Sequence[RampStep]
    options: LoadOptions
    target: str = ""
    error: str = ""
    is_interrupted: bool = False

    @property
    def max_sustained_rate(self) -> float:
        """The highest sustained rate, or 0 if there is none."""
        return max((step.rate for step in self.steps if step.is_sustained), default=0.0)

    @property
    def first_missed(self) -> RampStep | None:
        """The step with the lowest rate that was not sustained."""
        return next((step for step in self.steps if not step.is_sustained), None)

    @property
    def has_lost_worker(self) -> bool:
        return any(step.summary.lost_workers for step in self.steps)

    @property
    def notes(self) -> list[str]:
        """The notes of the step that ended the ramp, or else of the highest step."""
        if not self.steps:
            return []
        step = self.first_missed or self.steps[-1]
        return [f"At {step.rate:,.0f} pulls/s: {note}" for note in find_notes(step.summary).values()]

    @property
    def verdicts(self) -> list[Verdict]:
        """Each `--expect` limit with the step that decides it.

        That is the highest sustained step, or else the first one. A limit on failures must hold in all steps.
        The steps above the highest sustained one may be incomplete, because a ramp overloads the node.
        """
        if not self.steps:
            return []
        best = next((step for step in reversed(self.steps) if step.is_sustained), self.steps[0])
        has_ended_early = self.is_interrupted or bool(self.error) or self.has_lost_worker
        is_cut_short = has_ended_early or not best.summary.is_complete
        verdicts = []
        for limit in self.options.expected:
            deciding = best.summary
            if limit.metric == "failed":  # the pulls that an overloaded step left unfinished do not count
                summaries = (step.summary for step in self.steps)
                missed = (each for each in summaries if not limit.allows(limit.measured_value(each)))
                deciding = next(missed, deciding)
            verdicts.append(Verdict(limit, deciding, is_cut_short))
        return verdicts

    @property
    def exit_status(self) -> int:
        """As for a single test. A ramp also fails if the target stopped answering, or sustained no rate."""
        has_faults = any(step.has_faults for step in self.steps)
        misses_limit = sum(each.is_met for each in self.verdicts) < len(self.options.expected)
        has_no_result = not (self.max_sustained_rate or misses_limit or self.is_interrupted)
        return decide_exit_status(
            has_failed=bool(self.error) or self.has_lost_worker or has_faults or has_no_result,
            misses_limit=misses_limit,
            is_interrupted=self.is_interrupted,
        )

    def to_json(self) -> dict[str, object]:
        """Return the JSON report. Its keys are a released interface."""
        return {
            **setup_to_json(self.options, self.target),
            "kept_up_with": self.max_sustained_rate,
            "steps": [step.to_json() for step in self.steps],
            "failed": sum(step.summary.failed for step in self.steps),
            "expected": [each.to_json() for each in self.verdicts],
            "error": self.error or None,
            "interrupted": self.is_interrupted,
            "notes": self.notes,
        }


def run_ramp(options: LoadOptions, run: Callable[[LoadOptions], LoadSummary]) -> Ramp:
    """Run the steps; `run` performs the load test of one. An interrupted step is discarded.

    Raise TargetError only if the target cannot be tested at all.
    """
    rate = options.rate or _FIRST_RATE
    bisections = 0
    each_step = replace(
        options, pulls=None, duration_s=options.duration_s or _STEP_S, warmup_s=options.warmup_s or _WARMUP_S
    )
    ramp = Ramp([], replace(each_step, rate=rate))
    while bisections <= _BISECTION_STEPS:
        try:
            summary = run(replace(each_step, rate=rate))
        except TargetError as error:
            if not ramp.steps:
                raise
            return ramp._replace(error=str(error))
        ramp = ramp._replace(target=summary.target, options=ramp.options if ramp.steps else summary.options)
        if summary.interrupted:
            return ramp._replace(is_interrupted=True)
        latest = RampStep(round(rate, 1), summary)
        if not options.duration_s and each_step.duration_s == _STEP_S and _is_too_short(latest, ramp):
            each_step = replace(each_step, duration_s=_LONG_STEP_S)
            continue
        steps = [*ramp.steps, latest]
        ramp = ramp._replace(steps=sorted(steps, key=lambda step: step.rate))
        sustained = ramp.max_sustained_rate
        failed = min((step.rate for step in steps if not step.is_sustained), default=0.0)
        if not sustained or summary.lost_workers:  # there is no range to bisect
            break
        if failed:
            bisections += 1
        rate = sqrt(sustained * failed) if failed else sustained * _GROWTH
    return ramp


def _is_too_short(step: RampStep, ramp: Ramp) -> bool:
    """Return whether a step may have missed its rate only because slow replies arrived after its end.

    If one pull in ten takes a second, a step of a second lacks a tenth of its replies at any rate. Unlike an
    overloaded node's, this node's median latency is no higher than in the first step.
    """
    first = ramp.steps[0] if ramp.steps else step
    has_queue = step.summary.total.shed > 0 or step.latency_ms(0.5) > 2 * first.latency_ms(0.5)
    return not (step.has_reached_rate or has_queue or step.summary.failed) and step.summary.is_complete


def format_ramp(ramp: Ramp) -> list[str]:
    """Return the verdicts, a table of the steps with a bar chart of p99, the notes and the conclusion."""
    if not ramp.steps:
        return ["interrupted before there was anything to show"]
    lines = [each.format() for each in ramp.verdicts]
    header = f"{'due/s':>9} {'answered/s':>11} {'failed':>7} {'p50 ms':>8} {'p99 ms':>8}"
    p99s = [p99 for step in ramp.steps if (p99 := step.latency_ms(0.99))]
    scale = _LogScale.covering(p99s) if p99s else None
    lines.append(f"{header} p99 ms, on a logarithmic scale" if scale else header)
    for step in ramp.steps:
        latencies = f"{'-':>8} {'-':>8}"
        if scale and (p99 := step.latency_ms(0.99)):
            bar = "█" * (1 + scale.column_of(p99))
            latencies = f"{format_significant(step.latency_ms(0.5)):>8} {format_significant(p99):>8} {bar}"
        lines.append(
            f"{step.rate:9,.0f} {step.summary.pulls_per_s:11,.0f} {step.summary.failed:7,} {latencies}"
        )
    if scale:
        lines += [f"{'':{len(header)}} {line}" for line in scale.format_axis()]
    lines += format_setup(ramp.options)
    if errors := sum((step.summary.total.errors for step in ramp.steps), Counter[tuple[str, str]]()):
        lines.append(f"errors: {format_errors(errors)}")
    return [*lines, *ramp.notes, _conclusion(ramp)]


class _LogScale(NamedTuple):
    """A logarithmic axis from 10**`low` to 10**`high`."""

    low: int
    high: int

    @classmethod
    def covering(cls, values: Sequence[float]) -> _LogScale:
        """Return the shortest axis of whole decades that includes these positive values."""
        low = floor(log10(min(values)))
        return cls(low, max(low + 1, ceil(log10(max(values)))))

    def column_of(self, value: float) -> int:
        return round(_BAR_WIDTH * (log10(value) - self.low) / (self.high - self.low))

    def format_axis(self) -> tuple[str, str]:
        """Return a line with a tick at each decade, and a line with the labels that have room."""
        ticks = labels = ""
        for value in (10.0**exponent for exponent in range(self.low, self.high + 1)):
            column = self.column_of(value)
            ticks = ticks.ljust(column, "-") + "+"
            if not labels or len(labels) < column:
                labels = labels.ljust(column) + format_significant(value)
        return ticks, labels


def _conclusion(ramp: Ramp) -> str:
    """Return the sentence that states the highest sustained rate, and what kept it from being higher."""
    sustained = f"{ramp.max_sustained_rate:,.0f} pulls/s"
    first_missed = ramp.first_missed
    if ramp.error:
        return f"The node kept up with {sustained}, and then stopped answering."
    if ramp.is_interrupted or ramp.has_lost_worker or first_missed is None:
        return f"The test was interrupted; the node keeps up with at least {sustained}."
    if first_missed.has_faults:
        before = f" None failed at {sustained}." if ramp.max_sustained_rate else ""
        return f"Pulls failed at {first_missed.rate:,.0f} pulls/s.{before}"
    if first_missed.summary.was_bottleneck:
        if not ramp.max_sustained_rate:
            return f"The clients could not reach {first_missed.rate:,.0f} pulls/s; the node may be faster."
        return f"The clients could not exceed {sustained}; the node may be faster."
    within = " within the limits" if any(limit.metric != "rate" for limit in ramp.options.expected) else ""
    if not ramp.max_sustained_rate:
        return f"The node does not keep up with {first_missed.rate:,.0f} pulls/s{within}; try a lower --rate."
    return f"The node keeps up with {sustained}{within}."
