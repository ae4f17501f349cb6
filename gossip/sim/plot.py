"""Draws how news spreads, beside how it spreads on paper. Only `draw` needs matplotlib.

The textbook's cluster is large, loses nothing and has no liars. News that travels on streams floods a random
graph. Without streams each node asks one random other in every round.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path
from typing import Any

from gossip.config.loader import ConfigError
from gossip.core.text import describe_error
from gossip.sim.results import RunSummary
from gossip.sim.scenario import Links, Scenario
from gossip.util.program import install_extra_command

Curve = list[tuple[float, float]]  # seconds, and the share that knows then
_STEPS = 50  # in a round, or in the longest delay of a link
_STEPS_MAX = 10_000
_KNOWN = 0.9999  # the curve ends where all but so few know


def predict_spread(scenario: Scenario) -> Curve:
    """Return the curve for a change that one node of this scenario makes."""
    settings = scenario.settings
    if settings.streams.dialled and settings.streams.accepted_max:
        return predict_flood_spread(scenario.nodes, settings.streams.dialled, scenario.links)
    return predict_pull_spread(scenario.nodes, settings.gossip.interval_s)


def predict_pull_spread(nodes: int, interval_s: float) -> Curve:
    """Each node asks one random other in every round, at a moment of its own.

    A node still lacks the news if it lacked it a round ago, and then asked one that lacked it, too.
    """
    share = 1 / nodes
    lacking = [1 - share] * _STEPS  # of those that ask at each moment of the round
    curve = [(0.0, share)]
    for step in range(1, _STEPS_MAX):
        at = step % _STEPS
        learned = lacking[at] * share
        lacking[at] -= learned
        share += learned / _STEPS
        curve.append((step * interval_s / _STEPS, share))
        if share > _KNOWN:
            break
    return curve


def predict_flood_spread(nodes: int, dialled: int, links: Links) -> Curve:
    """Each node passes news on at once, to those that it dialled and those that dialled it.

    How many dialled it has a Poisson distribution. A neighbour knows the news if another of its own told it.
    """
    step_s = max(links.delay_high_s, 1e-6) / _STEPS
    drawn = [(at + 0.5) / _STEPS for at in range(_STEPS)]
    if links.delay == "long_tail":
        drawn = [each**5 for each in drawn]
    delays = [
        max(1, round((links.delay_low_s + each * (links.delay_high_s - links.delay_low_s)) / step_s))
        for each in drawn
    ]
    first = 1 / nodes
    told = [first]  # by step, the share of neighbours that know it from others
    curve = [(0.0, first)]
    for step in range(1, _STEPS_MAX):
        silent = 1 - sum(told[step - delay] for delay in delays if delay <= step) / _STEPS
        none_dialled_it = math.exp(dialled * (silent - 1))
        # A neighbour that this node dialled has all its own `dialled` besides; one that dialled has one less.
        others = (silent**dialled + silent ** (dialled - 1)) / 2 * none_dialled_it
        told.append(1 - (1 - first) * others)
        curve.append((step * step_s, 1 - (1 - first) * silent**dialled * none_dialled_it))
        if curve[-1][1] > _KNOWN:
            break
    return curve


_DASHES = ("-", "--", "-.", (0, (5, 1, 1, 1, 1, 1)), (0, (3, 3)))  # for readers without colour vision
_FAR_APART = 20  # times; beyond that only a logarithmic scale shows all settings


def draw_charts(found: Mapping[str, tuple[Scenario, RunSummary]], title: str, path: Path) -> None:
    """Draw the share of nodes that know a change, by time, beside the theory; a line for each setting.

    If a false entry was believed, a second chart shows how many were. Raise ConfigError if it can't be drawn.
    """
    matplotlib = import_matplotlib()
    matplotlib.rcParams["svg.hashsalt"] = "gossipd"  # the same runs give the same file
    is_poisoned = any(max(summary.poisoned, default=0.0) for _, summary in found.values())
    figure = import_module("matplotlib.figure").Figure(
        figsize=(9, 8 if is_poisoned else 5), layout="constrained"
    )
    charts = figure.subplots(1 + is_poisoned, 1, squeeze=False)[:, 0]
    figure.suptitle(title, fontsize=10)
    _draw_spread(charts[0], found)
    if is_poisoned:
        for at, (label, (_, summary)) in enumerate(found.items()):
            rounds = range(1, len(summary.poisoned) + 1)
            charts[1].plot(rounds, summary.poisoned, color=f"C{at}", linestyle=_line_style(at), label=label)
        charts[1].set(xlabel="round of the run", ylabel="share of beliefs that are false", ylim=(-0.02, 1.02))
        charts[1].legend()
    try:
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)
    except (OSError, ValueError) as error:
        raise ConfigError(f"--plot {path}: can't write the chart ({describe_error(error)})") from None


def import_matplotlib() -> Any:
    """Return matplotlib; raise ConfigError that says how to install it."""
    try:
        return import_module("matplotlib")
    except ModuleNotFoundError:
        raise ConfigError(f"--plot needs matplotlib: {install_extra_command('plot')}") from None


def build_measured_curve(summary: RunSummary) -> Curve:
    """Return the share of nodes that know a change, by the seconds since then."""
    first = summary.runs[0]
    honest = first.nodes - first.liars
    times = [0.0, *(first.interval_s * rounds for rounds in summary.median_arrivals)]
    return [(at, known / honest) for known, at in enumerate(times, 1)]


def _draw_spread(chart: Any, found: Mapping[str, tuple[Scenario, RunSummary]]) -> None:
    drawn = {
        label: (build_measured_curve(summary), predict_spread(plan))
        for label, (plan, summary) in found.items()
    }
    ends_s = [curve[-1][0] for pair in drawn.values() for curve in pair]
    is_far = max(ends_s) > _FAR_APART * min(end for end in ends_s if end)
    unit, per_s = ("ms", 1000) if max(ends_s) < 1 else ("s", 1)
    for at, (label, (simulated, expected)) in enumerate(drawn.items()):
        for curve, name, style in (
            (simulated, label, {"linestyle": _line_style(at), "linewidth": 2}),
            (expected, f"{label}: theory", {"linestyle": ":", "linewidth": 1.2}),
        ):
            times, shares = [per_s * when for when, _ in curve], [share for _, share in curve]
            chart.plot(times, shares, color=f"C{at}", label=name, **style)
    chart.set(xlabel=f"{unit} since the change", ylabel="share of nodes that know it", ylim=(0, 1.02))
    if is_far:
        chart.set_xscale("log")
        chart.set_xlim(per_s * min(simulated[1][0] for simulated, _ in drawn.values() if simulated[1:]), None)
    else:
        chart.set_xlim(0, None)
    chart.legend()


def _line_style(at: int) -> Any:
    return _DASHES[at % len(_DASHES)]
