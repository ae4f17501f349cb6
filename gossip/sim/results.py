"""The result of one run, and the summary of many runs of one scenario, as JSON and as a table. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict

from gossip.sim.scenario import Scenario
from gossip.util.tables import format_numeric_row


class RunResult(Struct, frozen=True):
    """One run. Times are in rounds."""

    seed: int
    nodes: int
    liars: int
    interval_s: float
    rounds: float  # how long the faults lasted
    member_hours: float
    news: tuple[float, ...]  # of each change, until all knew it
    news_98: tuple[float, ...]  # likewise until 98 % of the honest nodes knew
    news_99: tuple[float, ...]
    unknown: int  # changes that never reached all
    arrivals: tuple[tuple[float, ...], ...]  # of each change, until the first node heard of it, the second, …
    deaths: tuple[float, ...]  # of each death and observer, until that node noticed
    deaths_all: tuple[float, ...]  # of each death, until all had noticed
    missed: int  # pairs of a death and a node that should have noticed, but didn't
    wrong: int  # live honest members that honest nodes blacklisted
    strikes: int  # that honest nodes gave to honest ones
    distrusted: int  # times that an honest node distrusted an honest one
    caught: float  # the share of all pairs of an honest node and a liar in which it blacklisted the liar
    connections: int  # of all nodes, while faults lasted
    bytes: int  # likewise
    outside: int  # pulls of addresses where no node listens
    victim: int  # pulls of the victim, which is one of those addresses
    poisoned: tuple[float, ...]  # by round, the false share of what honest nodes believe about others
    converged: float | None  # until all agreed after the faults; None if they didn't, or didn't have to
    violation: str | None = None  # the failed safety check, which ended the run


class Distribution(Struct, frozen=True):
    """The number of some times, and their mean, quantiles (by the nearest rank) and maximum."""

    count: int
    mean: float
    p50: float
    p99: float
    max: float


def summarize_values(values: Iterable[float]) -> Distribution | None:
    ranked = sorted(values)
    if not ranked:
        return None
    mean = sum(ranked) / len(ranked)
    return Distribution(len(ranked), mean, quantile(ranked, 0.5), quantile(ranked, 0.99), ranked[-1])


def quantile(ranked: Sequence[float], q: float) -> float:
    return ranked[min(len(ranked) - 1, math.ceil(q * len(ranked)) - 1)]


def predict_pull_rounds(nodes: int) -> float:
    """Return ln n + log2 ln n, the mean rounds until all know when nodes pull from random others."""
    natural = math.log(max(3, nodes))
    return natural + math.log2(natural)


class RunSummary(Struct, frozen=True):
    runs: tuple[RunResult, ...]

    @property
    def violations(self) -> list[RunResult]:
        return [run for run in self.runs if run.violation is not None]

    def total(self, name: str) -> int:
        return sum(getattr(run, name) for run in self.runs)

    def distribution(self, name: str) -> Distribution | None:
        return summarize_values(took for run in self.runs for took in getattr(run, name))

    @property
    def converged(self) -> Distribution | None:
        return summarize_values(run.converged for run in self.runs if run.converged is not None)

    @property
    def median_arrivals(self) -> list[float]:
        """The median times until the first node heard of a change, the second, and so on."""
        changes = [times for run in self.runs for times in run.arrivals]
        most = max(map(len, changes), default=0)
        ranked = ([times[at] if at < len(times) else math.inf for times in changes] for at in range(most))
        medians = (quantile(sorted(times), 0.5) for times in ranked)
        return [each for each in medians if each < math.inf]

    @property
    def false_positive_rate(self) -> float:
        """Wrong blacklistings per member and hour, counting every observer."""
        hours = sum(run.member_hours for run in self.runs)
        return self.total("wrong") / hours if hours else 0.0

    def per_node_round(self, name: str) -> float:
        return self.total(name) / (sum(run.nodes * run.rounds for run in self.runs) or 1.0)

    @property
    def caught(self) -> float:
        return sum(run.caught for run in self.runs) / len(self.runs)

    @property
    def poisoned(self) -> list[float]:
        """The poisoned share round by round: the mean of the runs that lasted until then."""
        length = max((len(run.poisoned) for run in self.runs), default=0)
        rounds = ([run.poisoned[at] for run in self.runs if at < len(run.poisoned)] for at in range(length))
        return [sum(shares) / len(shares) for shares in rounds]


def summary_to_json(summary: RunSummary) -> dict[str, Any]:
    """Return a summary for JSON. The same runs give the same bytes on every machine."""
    first, total, spread = summary.runs[0], summary.total, summary.distribution
    told: dict[str, Any] = {
        "nodes": first.nodes,
        "liars": first.liars,
        "interval_s": first.interval_s,
        "trials": len(summary.runs),
        "news_rounds": spread("news"),
        "news_unknown": total("unknown"),
        "theory_rounds": {
            "pull": predict_pull_rounds(first.nodes),
            "contact_bound": math.log(first.nodes, 3),  # with one two-way contact per node and round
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
    return {key: round_for_json(value) for key, value in told.items()}


def round_for_json(value: Any) -> Any:
    """Return a value for JSON whose numbers have few digits. What is infinite is null."""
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
    total, missed, outside = summary.total, summary.total("missed"), summary.total("outside")
    lines = [*([scenario.story] if scenario.story else []), _format_scenario(summary, scenario), ""]
    lines += [*_format_times(summary), ""]
    if unknown := total("unknown"):
        changes = unknown + sum(len(run.news) for run in summary.runs)
        lines.append(f"{'news lost':26}{unknown} of {changes}")
    if missed:
        lines.append(f"{'deaths not noticed':26}{missed} times, by live nodes")
    lines += [
        f"{'poisoned':26}{_format_poisoning(summary.poisoned)}",
        f"{'wrongly blacklisted':26}{total('wrong')} live members, "
        f"{summary.false_positive_rate:.3g} per member and hour",
        f"{'honest nodes punished':26}{total('strikes')} strikes, {total('distrusted')} times distrusted",
    ]
    if summary.runs[0].liars:
        caught = f"{summary.caught:.1%} of all pairs of an honest node and a liar"
        lines.append(f"{'liars blacklisted':26}{caught}")
    read = summary.per_node_round("bytes")
    size = f"{read:,.0f} bytes" if read < 10_000 else f"{read / 1000:,.0f} kB"
    pulls = summary.per_node_round("connections")
    lines.append(f"{'per node and round':26}{pulls:.2f} pulls, {size} read (while faults last)")
    if outside:
        lines.append(f"{'pulls outside':26}{outside:,}, {total('victim'):,} of them to {scenario.victim}")
    return [*lines, "", *_format_verdict(summary)]


def _format_scenario(summary: RunSummary, scenario: Scenario) -> str:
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
    yield format_numeric_row(("seconds", "mean", "p50", "p99", "max", "number"), _WIDTHS)
    for name, spread in (
        ("news: all know", summary.distribution("news")),
        ("death: one knows", summary.distribution("deaths")),
        ("       all know", summary.distribution("deaths_all")),
        ("all agree after", summary.converged),
    ):
        if spread is not None:
            rounds = (spread.mean, spread.p50, spread.p99, spread.max)
            times = (f"{summary.runs[0].interval_s * each:.3f}" for each in rounds)
            yield format_numeric_row((name, *times, f"{spread.count:,}"), _WIDTHS)


def _format_poisoning(shares: Sequence[float]) -> str:
    most = max(shares, default=0.0)
    if not most:
        return "nothing: no honest node believed a false entry"
    step = -(-len(shares) // _BARS_MAX)
    bars = "".join(_BARS[min(7, int(8 * max(shares[at : at + step])))] for at in range(0, len(shares), step))
    return f"{most:.1%} of beliefs at worst, {shares[-1]:.1%} at the end  {bars}"


def _format_verdict(summary: RunSummary) -> list[str]:
    if bad := summary.violations:
        return [f"VIOLATION with seed {run.seed}: {run.violation}" for run in bad]
    if most := max(summary.poisoned, default=0.0):
        return [
            f"The liars were believed: up to {most:.1%} of what honest nodes held was false.",
            'gossip.trust = "verify" prevents that. All other safety checks passed.',
        ]
    return ["All safety checks passed."]
