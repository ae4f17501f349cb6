"""`gossipd.py sim --scorecard`: simulate every attack with several shares of liars, in both trust modes.

Each cell of the scorecard combines runs with different seeds. It is compared with a baseline that has the
same seeds and no liars, so that any difference is due to the attack.
"""

import argparse
import json
import math
import os
import re
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from gossip.common.config.loader import ConfigError
from gossip.common.usage.arguments import CommandLineParser, bounded_int
from gossip.common.util import terminal
from gossip.common.util.formatting import format_choices, format_value
from gossip.common.util.progress import make_progress_callback
from gossip.common.util.tables import format_numeric_row
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.settings import Settings, TrustMode
from gossip.lab.sim import workers
from gossip.lab.sim.results import RunResult, RunSummary, quantile, round_for_json
from gossip.lab.sim.scenario import NODES_MAX, Scenario
from gossip.lab.sim.simulation import run_scenario

LIAR_SHARES: Final = (0.05, 0.1, 0.2, 0.3, 0.5)
TRUST_MODES: Final[tuple[TrustMode, ...]] = ("verify", "hearsay")
# These take longest. They start first, so that no core idles at the end.
_SLOW = ("endless", "flood", "sybil", "sybil_listening")
type CellKey = tuple[str, float, TrustMode]  # attack ("" for none), share of liars, trust


def main(argv: Sequence[str]) -> int:
    """Run and print the scorecard. Return 1 if any cell is unsafe; raise ConfigError for bad arguments."""
    args = _build_parser().parse_args(argv)
    names = [name for text in args.attack for name in text.split(",")]
    for name in names:
        if name not in STRATEGIES:
            raise ConfigError(f"--attack {format_value(name)}: expected {format_choices(STRATEGIES)}")
    attacks = [name for name in STRATEGIES if not names or name in names]
    if args.worst is not None and not (
        os.path.isfile(args.worst) and has_attack_table(args.worst.read_text("utf-8"))
    ):
        raise ConfigError(
            f"--worst {format_value(str(args.worst))}: expected a file with a table of the attacks"
        )
    pool = workers.create_executor(args.jobs, args.dask)
    cells = run_cells(attacks, args.nodes, range(args.seed, args.seed + args.trials), pool)
    if args.json:
        terminal.print_lines([json.dumps(scorecard_to_json(cells), indent=1)])
    else:
        some = f" --attack {','.join(attacks)}" if len(attacks) < len(STRATEGIES) else ""
        again = f"{some} --nodes {args.nodes} --trials {args.trials} --seed {args.seed}"
        terminal.print_lines([f"python gossipd.py sim --scorecard{again}", *format_scorecard(cells)])
    if any(cell.is_unsafe for cell in cells):
        return 1
    if args.worst is not None:
        args.worst.write_text(fill_in_worst_results(args.worst.read_text("utf-8"), cells), "utf-8")
    return 0


def _build_parser() -> CommandLineParser:
    """Return the argument parser of `sim --scorecard`."""
    parser = CommandLineParser(
        prog="gossipd.py sim --scorecard",
        description="Run every attack with 0, 5, 10, 20, 30 and 50 % liars, in both trust modes.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    some = "run only these attacks; repeatable"
    add("--scorecard", action="store_true", help=argparse.SUPPRESS)
    add("--attack", metavar="NAME,...", action="append", default=[], help=some)
    for name, kind, default, what in (
        ("--nodes", bounded_int(2, NODES_MAX), 100, "how many nodes"),
        ("--trials", bounded_int(1, 1_000_000), 1, "how many runs per cell, each with another seed"),
        ("--seed", bounded_int(0, 2**62), 1, "the first seed"),
    ):
        add(name, metavar="N", type=kind, default=default, help=f"{what} (default {default})")
    workers.add_arguments(parser)
    add("--json", action="store_true", help="print all cells as one JSON object")
    worst = "put the worst figures of each attack into its row of a table, such as that in ATTACKS.md"
    add("--worst", metavar="FILE", type=Path, help=worst)
    return parser


def run_cells(attacks: Sequence[str], nodes: int, seeds: Sequence[int], pool: Executor) -> list[Cell]:
    """Simulate all cells on `pool`, shut the pool down, and return the cells in table order."""
    keys = list(iter_cell_keys(attacks))
    tasks = [(key, seed) for key in keys for seed in seeds]
    tasks.sort(key=lambda task: (task[0][0] not in _SLOW, -task[0][1]))
    paint = make_progress_callback(len(tasks))
    runs: dict[CellKey, list[RunResult]] = {key: [] for key in keys}
    scenarios = [build_cell_scenario(key, nodes, seed) for key, seed in tasks]
    with pool:
        for done, ((key, _), found) in enumerate(
            zip(tasks, pool.map(run_scenario, scenarios), strict=True), 1
        ):
            runs[key].append(found)
            paint(done, 0.0)
    return [summarize_cell(*key, runs[key], runs["", 0.0, key[2]]) for key in keys]


def iter_cell_keys(attacks: Sequence[str]) -> Iterator[CellKey]:
    """Yield the keys of all cells. In each trust mode the baseline comes first."""
    for trust in TRUST_MODES:
        yield "", 0.0, trust
        yield from ((attack, share, trust) for attack in attacks for share in LIAR_SHARES)


def build_cell_scenario(key: CellKey, nodes: int, seed: int) -> Scenario:
    """Return the scenario for one run of a cell."""
    attack, share, trust = key
    usual = Settings()
    settings = replace(usual, gossip=replace(usual.gossip, trust=trust))
    scenario = Scenario(nodes=nodes, rounds=30.0, news=10, liars=share, seed=seed, settings=settings)
    return replace(scenario, attack=attack) if attack else scenario


# The dissemination target: with this share of liars, at most this multiple of the baseline's time.
TARGET_LIAR_SHARE = 0.3
TARGET_MAX_SLOWDOWN = 2.0


class Cell(NamedTuple):
    """The combined runs of one attack, share of liars and trust mode. The baseline has an empty `attack`.

    Times are in rounds. A field that ends in `_x` is a ratio to the baseline: None if there is nothing to
    compare with, and infinite if updates never arrived. The field names are the keys of `--json`.
    """

    attack: str
    share: float
    trust: str
    trials: int
    poisoned: float  # the share of false entries in honest nodes' tables, in the worst round
    poisoned_last: float  # the same in the last round, as the mean of the runs
    news_p50: float
    news_p99: float
    news_p50_x: float | None
    news_p99_x: float | None
    news: int
    unknown: int
    wrong: int  # honest members that honest nodes blacklisted, in all runs
    victim: float  # pulls of the victim per node and hour or part of an hour, in the worst run
    strikes: int  # given by honest nodes to honest nodes, in all runs
    distrusted: int  # times that an honest node distrusted an honest one, in all runs
    caught: float  # the share of (honest node, liar) pairs in which the liar was blacklisted
    pulls: float
    pulls_x: float | None
    violations: tuple[tuple[int, str], ...]

    @property
    def is_unsafe(self) -> bool:
        """Whether an invariant was violated, or a false entry was accepted in `verify` mode."""
        return bool(self.violations) or (self.trust == "verify" and self.poisoned > 0)


def summarize_cell(
    attack: str, share: float, trust: str, runs: Sequence[RunResult], baseline: Sequence[RunResult]
) -> Cell:
    """Combine the runs of a cell. `baseline` are the runs with the same seeds and no attack."""
    both = [RunSummary(tuple(each)) for each in (runs, baseline)]
    all_runs = both[0]
    (p50, baseline_p50), (p99, baseline_p99) = zip(*map(_dissemination_quantiles, both), strict=True)
    pulls, baseline_pulls = (each.per_node_round("connections") for each in both)
    return Cell(
        attack=attack,
        share=share,
        trust=trust,
        trials=len(runs),
        poisoned=max(max(run.poisoned, default=0.0) for run in runs),
        poisoned_last=sum(run.poisoned[-1] for run in runs if run.poisoned) / len(runs),
        news_p50=p50,
        news_p99=p99,
        news_p50_x=_ratio(p50, baseline_p50),
        news_p99_x=_ratio(p99, baseline_p99),
        news=sum(len(run.news) + run.unknown for run in runs),
        unknown=all_runs.total("unknown"),
        wrong=all_runs.total("wrong"),
        victim=max(map(_victim_pull_rate, runs)),
        strikes=all_runs.total("strikes"),
        distrusted=all_runs.total("distrusted"),
        caught=all_runs.caught,
        pulls=pulls,
        pulls_x=_ratio(pulls, baseline_pulls),
        violations=tuple((run.seed, run.violation) for run in runs if run.violation is not None),
    )


def _dissemination_quantiles(summary: RunSummary) -> tuple[float, float]:
    """Return p50 and p99 of the rounds to reach 99 % of honest nodes. Lost updates count as inf."""
    lost = sum(len(run.news) + run.unknown - len(run.news_99) for run in summary.runs)
    ranked = [*sorted(took for run in summary.runs for took in run.news_99), *[math.inf] * lost]
    return (quantile(ranked, 0.5), quantile(ranked, 0.99)) if ranked else (0.0, 0.0)


def _victim_pull_rate(run: RunResult) -> float:
    """Return a run's connections to the victim per node and started hour."""
    honest = run.nodes - run.liars
    hours = math.ceil(run.member_hours / honest)  # nodes retry a refusing address once an hour
    return run.victim / run.nodes / max(1, hours)


def _ratio(value: float, baseline: float) -> float | None:
    """Return `value / baseline`, or None if the baseline is zero or infinite."""
    return value / baseline if 0 < baseline < math.inf else None


class TargetVerdict(NamedTuple):
    """Whether a target was met, and the measurements as text. The field names are keys of `--json`."""

    target: str
    met: bool
    found: str


def evaluate_targets(cells: Sequence[Cell]) -> list[TargetVerdict]:
    """Evaluate each target of `verify` mode for which there are cells."""
    verify = [cell for cell in cells if cell.trust == "verify"]
    at_share = [cell for cell in verify if cell.share == TARGET_LIAR_SHARE]
    slander = [cell for cell in verify if cell.attack == "slander"]
    targets: list[tuple[str, list[Cell], Callable[[Cell], float], float, str]] = [
        ("0 % poisoned, every attack and share", verify, lambda cell: cell.poisoned, 0.0, ".2%"),
        (
            f"honest updates at {TARGET_LIAR_SHARE:.0%}, median: <= {TARGET_MAX_SLOWDOWN} x",
            at_share,
            lambda cell: cell.news_p50_x or 0.0,
            TARGET_MAX_SLOWDOWN,
            ".2f",
        ),
        ("no live honest node blacklisted by slander", slander, lambda cell: cell.wrong, 0, "d"),
        ("a victim: <= 1 connection per node per hour", verify, lambda cell: cell.victim, 1.0, ".2f"),
    ]
    return [_evaluate_target(*one) for one in targets if one[1]]


def _evaluate_target(
    target: str, cells: Sequence[Cell], metric: Callable[[Cell], float], limit: float, number_format: str
) -> TargetVerdict:
    """Check that `metric` is at most `limit` in every cell, and name the cells where it is not."""
    over = sorted((cell for cell in cells if metric(cell) > limit), key=metric, reverse=True)
    if not over:
        return TargetVerdict(target, True, f"at most {max(map(metric, cells)):{number_format}}")
    named = (
        f"{cell.attack or 'no attack'} at {cell.share:.0%} {metric(cell):{number_format}}" for cell in over
    )
    return TargetVerdict(
        target, False, f"{', '.join(named)}; the other {len(cells) - len(over)} cells meet it"
    )


_COLUMNS: Final[tuple[tuple[str, Callable[[Cell], object]], ...]] = (
    ("attack", lambda cell: cell.attack or "none"),
    ("liars", lambda cell: f"{cell.share:.0%}"),
    ("runs", lambda cell: cell.trials),
    ("poisoned", lambda cell: _format_share(cell.poisoned)),
    ("at end", lambda cell: _format_share(cell.poisoned_last)),
    ("news x", lambda cell: _format_ratio(cell.news_p50, cell.news_p50_x)),
    ("p99 x", lambda cell: _format_ratio(cell.news_p99, cell.news_p99_x)),
    ("lost", lambda cell: f"{cell.unknown} of {cell.news}" if cell.unknown else 0),
    ("wrong", lambda cell: cell.wrong),
    ("victim", lambda cell: f"{cell.victim:.2f}" if cell.victim else 0),
    ("strikes", lambda cell: cell.strikes),
    ("distr.", lambda cell: cell.distrusted),
    ("caught", lambda cell: _format_share(cell.caught)),
    ("pulls x", lambda cell: _format_ratio(cell.pulls, cell.pulls_x)),
)
_WIDTHS: Final = (16, 6, 6, *[10] * (len(_COLUMNS) - 3))
_TITLES: Final = {
    "verify": "trust = verify: a node accepts a member's state only from that member",
    "hearsay": "trust = hearsay: a node accepts newer entries about known members from any sender",
}


def format_scorecard(cells: Sequence[Cell]) -> list[str]:
    """Return the report: a table per trust mode, the targets, and any violations."""
    lines: list[str] = []
    for trust, heading in _TITLES.items():
        rows = [[title for title, _ in _COLUMNS]]
        rows += [[str(of(cell)) for _, of in _COLUMNS] for cell in cells if cell.trust == trust]
        lines += ["", heading, *(format_numeric_row(row, _WIDTHS) for row in rows)]
    lines += ["", "targets, in verify:"]
    for one in evaluate_targets(cells):
        lines.append(f"  {'met    ' if one.met else 'NOT MET'}  {one.target}: {one.found}")
    for cell in cells:
        where = f"{cell.attack or 'no attack'} at {cell.share:.0%}, {cell.trust}"
        lines += [f"VIOLATION, {where}, seed {seed}: {what}" for seed, what in cell.violations]
    return lines


# An attack's row in a Markdown table. The last column holds the worst result.
_ATTACK_ROW = re.compile(r"^(\| `(\w+)` \|.*\|) [^|\n]* \|$", re.MULTILINE)
_SIGNIFICANT_RATIO = 1.1  # smaller ratios are noise


def has_attack_table(page: str) -> bool:
    """Return whether a Markdown page has a table that `fill_in_worst_results` can update."""
    return _ATTACK_ROW.search(page) is not None


def fill_in_worst_results(page: str, cells: Sequence[Cell]) -> str:
    """Return the page with each simulated attack's worst result in the last column of its row."""

    def row(written: re.Match[str]) -> str:
        played = [cell for cell in cells if cell.attack == written[2]]
        return f"{written[1]} {_format_worst_result(played)} |" if played else written[0]

    return _ATTACK_ROW.sub(row, page)


def _format_worst_result(played: Sequence[Cell]) -> str:
    """Describe an attack's peak poisoning with `hearsay`, or else its highest cost with `verify`."""
    poisoned = max(cell.poisoned for cell in played if cell.trust == "hearsay")
    if poisoned:
        return f"{_format_share(poisoned)} false"
    here = [cell for cell in played if cell.trust == "verify"]
    most, of = max(
        (max(cell.news_p50_x or 0.0 for cell in here), "time"),
        (max(cell.pulls_x or 0.0 for cell in here), "calls"),
    )
    if most < _SIGNIFICANT_RATIO:
        return "nothing"
    return f"{most:.1f} x {of}" if math.isfinite(most) else "news is lost"


def scorecard_to_json(cells: Sequence[Cell]) -> dict[str, object]:
    """Return the cells and targets for `--json`, rounded to be identical on every host."""
    return {
        "cells": [round_for_json(cell._asdict()) for cell in cells],
        "targets": [one._asdict() for one in evaluate_targets(cells)],
    }


def _format_share(share: float) -> str:
    """Return a percentage, which is 0 only if the share is exactly 0."""
    return "0 %" if not share else f"{100 * share:.2f} %" if share < 0.01 else f"{100 * share:.0f} %"


def _format_ratio(value: float, multiple: float | None) -> str:
    """Format a ratio to the baseline: "never" if `value` is infinite, "-" if there is no ratio."""
    if math.isinf(value):
        return "never"
    return f"{multiple:.2f}" if multiple is not None else "-"
