"""The result of one run, and the summary of several runs of a scenario as JSON or text. No I/O."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import batched, zip_longest
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict

from gossip.common.util.tables import format_numeric_row
from gossip.lab.sim.scenario import Scenario


class RunResult(Struct, frozen=True):
    """The measurements of one run. Times are in rounds."""

    seed: int
    nodes: int
    liars: int
    interval_s: float
    rounds: float  # how long the faults lasted
    member_hours: float
    news: tuple[float, ...]  # per change, until all live honest nodes had it
    news_98: tuple[float, ...]  # per change, until 98 % of the honest nodes had it
    news_99: tuple[float, ...]
    unknown: int  # changes that never reached all nodes
    arrivals: tuple[tuple[float, ...], ...]  # per change, until it reached the first node, the second, ...
    deaths: tuple[float, ...]  # per death and observer, until detection
    deaths_all: tuple[float, ...]  # per death, until all observers had detected it
    missed: int  # pairs of a death and an observer that never detected it
    wrong: int  # false positives: live honest members that honest nodes blacklisted
    strikes: int  # given by honest nodes to honest nodes
    distrusted: int  # times that an honest node distrusted an honest one
    caught: float  # the share of (honest node, liar) pairs in which the liar was blacklisted
    connections: int  # of all nodes, while faults lasted
    bytes: int  # received by all nodes while faults lasted
    outside: int  # pulls of addresses where no node listens
    victim: int  # pulls of the victim, which is one of those addresses
    poisoned: tuple[float, ...]  # by round, the share of false entries in honest nodes' tables
    converged: float | None  # from the end of the faults; None if not reached or not required
    violation: str | None = None  # the failed safety check, which ended the run


class Distribution(Struct, frozen=True):
    """The count, mean, nearest-rank quantiles and maximum of a sample."""

    count: int
    mean: float
    p50: float
    p99: float
    max: float


def summarize_values(values: Iterable[float]) -> Distribution | None:
    """Return the distribution of `values`, or None if there are none."""
    ranked = sorted(values)
    if not ranked:
        return None
    mean = sum(ranked) / len(ranked)
    return Distribution(len(ranked), mean, quantile(ranked, 0.5), quantile(ranked, 0.99), ranked[-1])


def quantile(ranked: Sequence[float], q: float) -> float:
    """Return the nearest-rank quantile `q`, above 0 and up to 1, of a sorted, non-empty sequence."""
    return ranked[min(len(ranked) - 1, math.ceil(q * len(ranked)) - 1)]


def predict_pull_rounds(nodes: int) -> float:
    """Return ln n + log2 ln n, the expected rounds until pull gossip informs all n nodes."""
    natural = math.log(max(3, nodes))
    return natural + math.log2(natural)


class RunSummary(Struct, frozen=True):
    """Aggregates over runs of one scenario with different seeds."""

    runs: tuple[RunResult, ...]

    @property
    def violations(self) -> list[RunResult]:
        """The runs that violated an invariant."""
        return [run for run in self.runs if run.violation is not None]

    def total(self, name: str) -> int:
        """Return the sum over all runs of the `RunResult` field `name`."""
        return sum(getattr(run, name) for run in self.runs)

    def distribution(self, name: str) -> Distribution | None:
        """Return the distribution of the times in the `RunResult` field `name`, over all runs."""
        return summarize_values(took for run in self.runs for took in getattr(run, name))

    @property
    def converged(self) -> Distribution | None:
        """The distribution of the rounds to converge, over the runs that did."""
        return summarize_values(run.converged for run in self.runs if run.converged is not None)

    @property
    def median_arrivals(self) -> list[float]:
        """The median time until a change reached its first node, its second node, and so on."""
        changes = [times for run in self.runs for times in run.arrivals]
        medians = (quantile(sorted(times), 0.5) for times in zip_longest(*changes, fillvalue=math.inf))
        return [each for each in medians if each < math.inf]

    @property
    def false_positive_rate(self) -> float:
        """Wrong blacklistings per member per hour, counting every observer."""
        hours = sum(run.member_hours for run in self.runs)
        return self.total("wrong") / hours if hours else 0.0

    def per_node_round(self, name: str) -> float:
        """Return the `RunResult` field `name` per node per round of the fault phase."""
        return self.total(name) / (sum(run.nodes * run.rounds for run in self.runs) or 1.0)

    @property
    def caught(self) -> float:
        """The mean share of (honest node, liar) pairs in which the liar was blacklisted."""
        return sum(run.caught for run in self.runs) / len(self.runs)

    @property
    def poisoned(self) -> list[float]:
        """The share of false entries by round, averaged over the runs that lasted that long."""
        length = max((len(run.poisoned) for run in self.runs), default=0)
        rounds = ([run.poisoned[at] for run in self.runs if at < len(run.poisoned)] for at in range(length))
        return [sum(shares) / len(shares) for shares in rounds]


def summary_to_json(summary: RunSummary) -> dict[str, Any]:
    """Return the object that `sim --json` prints. It is rounded to be identical on every host."""
    first = summary.runs[0]
    total = summary.total
    spread = summary.distribution
    fields: dict[str, Any] = {
        "nodes": first.nodes,
        "liars": first.liars,
        "interval_s": first.interval_s,
        "trials": len(summary.runs),
        "news_rounds": spread("news"),
        "news_unknown": total("unknown"),
        "theory_rounds": {
            "pull": predict_pull_rounds(first.nodes),
            "contact_bound": math.log(first.nodes, 3),  # with one two-way contact per node per round
        },
        "death_rounds": spread("deaths"),
        "death_rounds_until_all": spread("deaths_all"),
        "deaths_missed": total("missed"),
        "wrong_blacklistings": total("wrong"),
        "wrong_blacklistings_per_member_hour": summary.false_positive_rate,
        "honest_strikes": total("strikes"),
        "honest_distrusted": total("distrusted"),
        "liars_blacklisted_share": summary.caught,
        "pulls_per_node_round": summary.per_node_round("connections"),
        "bytes_per_node_round": summary.per_node_round("bytes"),
        "pulls_outside": total("outside"),
        "pulls_victim": total("victim"),
        "poisoned_share": summary.poisoned,
        "converged_rounds": summary.converged,
        "violations": [{"seed": run.seed, "what": run.violation} for run in summary.violations],
        "seeds": [run.seed for run in summary.runs],
    }
    return {key: round_for_json(value) for key, value in fields.items()}


def round_for_json(value: Any) -> Any:
    """Round all floats in a nested value to six decimals. Non-finite floats become None."""
    if isinstance(value, float):
        return round(value, 6) if math.isfinite(value) else None
    if isinstance(value, Mapping):
        return {key: round_for_json(each) for key, each in value.items()}
    if isinstance(value, Struct):
        return round_for_json(asdict(value))
    return [*map(round_for_json, value)] if isinstance(value, list | tuple) else value


_BARS = "▁▂▃▄▅▆▇█"
_BARS_MAX = 60
_WIDTHS = (26, 10, 10, 10, 10, 9)  # of the table of times


def format_summary(summary: RunSummary, scenario: Scenario) -> list[str]:
    """Return the lines of the report that `sim` prints."""
    total = summary.total
    lines = [*([scenario.story] if scenario.story else []), _format_scenario(summary, scenario), ""]
    lines += [*_format_times(summary), ""]
    if unknown := total("unknown"):
        changes = unknown + sum(len(run.news) for run in summary.runs)
        lines.append(f"{'updates lost':26}{unknown} of {changes}")
    if missed := total("missed"):
        lines.append(f"{'deaths not noticed':26}{missed} times, by live nodes")
    lines += [
        f"{'poisoned':26}{_format_poisoning(summary.poisoned)}",
        f"{'wrongly blacklisted':26}{total('wrong')} live members, "
        f"{summary.false_positive_rate:.3g} per member per hour",
        f"{'honest nodes punished':26}{total('strikes')} strikes, {total('distrusted')} times distrusted",
    ]
    if summary.runs[0].liars:
        caught = f"{summary.caught:.1%} of all pairs of an honest node and a liar"
        lines.append(f"{'liars blacklisted':26}{caught}")
    read = summary.per_node_round("bytes")
    size = f"{read:,.0f} bytes" if read < 10_000 else f"{read / 1000:,.0f} kB"
    pulls = summary.per_node_round("connections")
    lines.append(f"{'per node per round':26}{pulls:.2f} pulls, {size} read (while faults last)")
    if outside := total("outside"):
        lines.append(f"{'pulls outside':26}{outside:,}, {total('victim'):,} of them to {scenario.victim}")
    return [*lines, "", *_format_verdict(summary)]


def _format_scenario(summary: RunSummary, scenario: Scenario) -> str:
    """Return one line with the scenario's main parameters and the seeds."""
    runs = summary.runs
    parts = [f"{scenario.nodes:,} nodes"]
    if scenario.liar_count:
        parts.append(f"{scenario.liar_count:,} of them liars ({scenario.attack})")
    if scenario.links.loss:
        parts.append(f"{scenario.links.loss:.0%} of connections lost")
    parts.append(f"trust {scenario.settings.gossip.trust}")
    parts.append(f"{scenario.rounds:g} rounds of {scenario.settings.gossip.interval_s:g} s")
    seeds = f"seeds {runs[0].seed} to {runs[-1].seed}" if len(runs) > 1 else f"seed {runs[0].seed}"
    return f"{', '.join(parts)}; {seeds}"


def _format_times(summary: RunSummary) -> Iterator[str]:
    """Yield the table of dissemination, detection and convergence times, in seconds."""
    yield format_numeric_row(("seconds", "mean", "p50", "p99", "max", "number"), _WIDTHS)
    for name, spread in (
        ("update: all know", summary.distribution("news")),
        ("death: one knows", summary.distribution("deaths")),
        ("       all know", summary.distribution("deaths_all")),
        ("all agree after", summary.converged),
    ):
        if spread is not None:
            rounds = (spread.mean, spread.p50, spread.p99, spread.max)
            times = (f"{summary.runs[0].interval_s * each:.3f}" for each in rounds)
            yield format_numeric_row((name, *times, f"{spread.count:,}"), _WIDTHS)


def _format_poisoning(shares: Sequence[float]) -> str:
    """Describe the share of false entries: its peak, its final value, and a sparkline."""
    most = max(shares, default=0.0)
    if not most:
        return "nothing: no honest node believed a false entry"
    step = -(-len(shares) // _BARS_MAX)
    bars = "".join(_BARS[min(7, int(8 * max(group)))] for group in batched(shares, step, strict=False))
    return f"{most:.1%} of beliefs at worst, {shares[-1]:.1%} at the end  {bars}"


def _format_verdict(summary: RunSummary) -> list[str]:
    """Return the closing lines: the violations, or whether any lie was accepted."""
    if bad := summary.violations:
        return [f"VIOLATION with seed {run.seed}: {run.violation}" for run in bad]
    if most := max(summary.poisoned, default=0.0):
        return [
            f"The liars were believed: up to {most:.1%} of the entries on honest nodes were false.",
            'gossip.trust = "verify" prevents that. All other safety checks passed.',
        ]
    return ["All safety checks passed."]
