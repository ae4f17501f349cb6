"""Plot simulated dissemination against epidemic theory. Only drawing needs matplotlib.

The theoretical models assume a large cluster without loss or liars. With streams, an update floods a random
graph. Without streams, each node pulls from one random peer per round.
"""

import math
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path
from typing import Any

from gossip.common.config.loader import ConfigError
from gossip.common.util.program import install_extra_command
from gossip.core.text import describe_error
from gossip.lab.sim.results import RunSummary
from gossip.lab.sim.scenario import Links, Scenario

type Curve = list[tuple[float, float]]  # (seconds, informed share of the nodes)
_STEPS = 50  # per round, or per maximum link delay
_STEPS_MAX = 10_000
_KNOWN = 0.9999  # a curve ends at this share


def predict_spread(scenario: Scenario) -> Curve:
    """Return the theoretical curve for one update, by the model that fits the scenario's settings."""
    settings = scenario.settings
    if settings.streams.dialled and settings.streams.accepted_max:
        return predict_flood_spread(scenario.nodes, settings.streams.dialled, scenario.links)
    return predict_pull_spread(scenario.nodes, settings.gossip.interval_s)


def predict_pull_spread(nodes: int, interval_s: float) -> Curve:
    """Return the curve for pull gossip: each node pulls from one random peer per round, at its own offset.

    A node still lacks the update if it lacked it a round ago and then pulled from a peer that lacked it too.
    """
    share = 1 / nodes
    lacking = [1 - share] * _STEPS  # by the offset at which nodes pull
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
    """Return the curve for flooding: each node forwards an update at once on all of its streams.

    A node has `dialled` outbound streams and a Poisson-distributed number of inbound streams. A neighbour has
    the update if one of its other neighbours has delivered it.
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
    informed = [first]  # by step, the share of neighbours informed by other nodes
    curve = [(0.0, first)]
    for step in range(1, _STEPS_MAX):
        silent = 1 - sum(informed[step - delay] for delay in delays if delay <= step) / _STEPS
        no_inbound_informed = math.exp(dialled * (silent - 1))
        # An outbound neighbour has `dialled` other outbound streams; an inbound neighbour has one fewer.
        others = (silent**dialled + silent ** (dialled - 1)) / 2 * no_inbound_informed
        informed.append(1 - (1 - first) * others)
        curve.append((step * step_s, 1 - (1 - first) * silent**dialled * no_inbound_informed))
        if curve[-1][1] > _KNOWN:
            break
    return curve


_DASHES = ("-", "--", "-.", (0, (5, 1, 1, 1, 1, 1)), (0, (3, 3)))  # for readers without colour vision
_FAR_APART = 20  # a ratio of durations above which the time axis is logarithmic


def draw_charts(found: Mapping[str, tuple[Scenario, RunSummary]], title: str, path: Path) -> None:
    """Write a chart of the informed share over time, simulated and predicted, for each labelled result.

    If any false entry was accepted, a second chart shows their share. Raise ConfigError if matplotlib is
    missing or the file cannot be written.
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
            charts[1].plot(
                rounds, summary.poisoned, color=f"C{at}", linestyle=_DASHES[at % len(_DASHES)], label=label
            )
        charts[1].set(xlabel="round of the run", ylabel="share of beliefs that are false", ylim=(-0.02, 1.02))
        charts[1].legend()
    try:
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)
    except (OSError, ValueError) as error:
        raise ConfigError(f"--plot {path}: can't write the chart ({describe_error(error)})") from None


def import_matplotlib() -> Any:
    """Import and return matplotlib, or raise ConfigError with installation advice."""
    try:
        return import_module("matplotlib")
    except ModuleNotFoundError:
        raise ConfigError(f"--plot needs matplotlib: {install_extra_command('plot')}") from None


def build_measured_curve(summary: RunSummary) -> Curve:
    """Return the share of honest nodes that have a change over time, from the median arrivals."""
    first = summary.runs[0]
    honest = first.nodes - first.liars
    times = [0.0, *(first.interval_s * rounds for rounds in summary.median_arrivals)]
    return [(at, known / honest) for known, at in enumerate(times, 1)]


def _draw_spread(chart: Any, found: Mapping[str, tuple[Scenario, RunSummary]]) -> None:
    """Draw each result's measured and predicted curves, on a logarithmic time axis if they differ widely."""
    drawn = {
        label: (build_measured_curve(summary), predict_spread(plan))
        for label, (plan, summary) in found.items()
    }
    ends_s = [curve[-1][0] for pair in drawn.values() for curve in pair]
    is_far = max(ends_s) > _FAR_APART * min(end for end in ends_s if end)
    unit, per_s = ("ms", 1000) if max(ends_s) < 1 else ("s", 1)
    for at, (label, (simulated, expected)) in enumerate(drawn.items()):
        for curve, name, style in (
            (simulated, label, {"linestyle": _DASHES[at % len(_DASHES)], "linewidth": 2}),
            (expected, f"{label}: theory", {"linestyle": ":", "linewidth": 1.2}),
        ):
            times = [per_s * when for when, _ in curve]
            shares = [share for _, share in curve]
            chart.plot(times, shares, color=f"C{at}", label=name, **style)
    chart.set(xlabel=f"{unit} since the change", ylabel="share of nodes that know it", ylim=(0, 1.02))
    if is_far:
        chart.set_xscale("log")
        chart.set_xlim(per_s * min(simulated[1][0] for simulated, _ in drawn.values() if simulated[1:]), None)
    else:
        chart.set_xlim(0, None)
    chart.legend()
