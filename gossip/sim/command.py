"""`python gossipd.py sim`: runs a scenario and prints a summary.

Exit status 0: fine. 1: a safety check failed, and the command that repeats the run is printed. 2: wrong
arguments, settings or scenario.
"""

from __future__ import annotations

import argparse
import json
import shlex
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from gossip.config.arguments import Parser, whole
from gossip.config.loader import ConfigError
from gossip.sim import plot, results, scorecard, workers
from gossip.sim import scenario as scenarios
from gossip.sim.recorder import record_to
from gossip.sim.scenario import Links, Scenario
from gossip.sim.simulation import run
from gossip.sim.student import grading
from gossip.util import progress
from gossip.util.formatting import cut
from gossip.util.paths import place
from gossip.util.program import command
from gossip.util.tables import aligned
from gossip.util.terminal import note, put

_EPILOG = "Arguments replace what the scenario says. The same seed gives the same run."
# An argument, its placeholder and type, the class whose field it replaces, and its help.
_REPLACING: tuple[tuple[str, str, type, Any, str], ...] = (
    ("--nodes", "N", int, Scenario, "how many nodes"),
    ("--liars", "SHARE", float, Scenario, "the share of nodes that lie after the warm-up, 0 to 1"),
    ("--attack", "NAME", str, Scenario, "the attack that they use"),
    ("--loss", "SHARE", float, Links, "the share of connections that fail, 0 to 1"),
    ("--rounds", "N", float, Scenario, "how many rounds the faults last"),
    ("--news", "N", int, Scenario, "how many changes of state to time"),
    ("--seed", "N", int, Scenario, "decides every random choice; with --trials, the first run's seed"),
)


def main(argv: Sequence[str]) -> int:
    if "--scorecard" in argv:
        return scorecard.main(argv)
    args = _parser().parse_args(argv)
    if args.node is not None:
        return _examine(args)
    if args.list:
        shipped = scenarios.shipped().items()
        put(aligned([(name, scenarios.read(path).scenario.story) for name, path in shipped]))
        return 0
    variants = _variants(argv, args)
    if args.plot is not None:
        plot.library()
    found = {}
    for label, (words, scenario) in variants.items():
        found[label] = scenario, (summary := _run(scenario, args))
        if not args.json:
            put([*([f"{label}:"] if label else []), *results.as_lines(summary, scenario)])
        for broken in summary.violations:
            note(f"to repeat it: {repeat(words, broken.seed)}")
    if args.json:
        as_json = {label: results.as_json(summary) for label, (_, summary) in found.items()}
        put([json.dumps(as_json if args.vary else as_json[""], indent=1)])
    if args.plot is not None:
        labelled = {label or f"{scenario.nodes} nodes": each for label, each in found.items()}
        plot.draw(labelled, scenario.story or "How news spreads", Path(place(args.plot)))
    return 1 if any(summary.violations for _, summary in found.values()) else 0


def _examine(args: argparse.Namespace) -> int:
    """Play a student's node among ours, once for each seed, and return 1 if it failed."""
    if args.vary or args.dask or args.plot or (args.record and args.trials > 1):
        raise ConfigError("--node: expected no --vary, --dask and --plot, and --record only with one run")
    args.scenario = args.scenario or grading.SCENARIO
    film, program = args.record and Path(place(args.record)), Path(place(args.node))
    scenario, paint = _scenario(args), progress.painter(args.trials)
    judges = {}
    for number in range(args.trials):
        seeded = replace(scenario, seed=scenario.seed + number)
        judges[seeded.seed] = grading.play(program, seeded, partial(paint, number), film)
    paint(args.trials, 0.0)
    failed = [seed for seed, judge in judges.items() if not judge.has_passed]
    if args.json:
        put([json.dumps([grading.as_json(seed, judge) for seed, judge in judges.items()], indent=1)])
        return 1 if failed else 0
    seed = failed[0] if failed else scenario.seed
    put(grading.as_lines(judges[seed], replace(scenario, seed=seed), is_filmed=bool(film)))
    if args.trials > 1:
        passed = args.trials - len(failed)
        put(["", f"It passed {passed} of {args.trials} runs, each with a seed of its own."])
    if film:
        put(["", f"To see it: {command()} replay {shlex.quote(args.record)}"])
    return 1 if failed else 0


def repeat(argv: Sequence[str], seed: int) -> str:
    kept, words = [], iter(argv)
    for word in words:
        name, equals, _ = word.partition("=")
        if name in ("--seed", "--trials", "--jobs", "--dask", "--plot", "--record", "--vary"):
            if not equals:
                next(words, None)
        elif name != "--json":
            kept.append(word)
    return f"{command()} {shlex.join(['sim', *kept, '--seed', str(seed)])}"


def _run(scenario: Scenario, args: argparse.Namespace) -> results.Summary:
    """Run a scenario with as many seeds as there are trials; the first violation is the last run told."""
    paint = progress.painter(args.trials)
    runs: list[results.Result] = []
    if args.trials == 1 and args.dask is None:  # here, where it can tell how far it is
        attempt = run if args.record is None else partial(record_to, Path(place(args.record)))
        runs.append(attempt(scenario, lambda share: paint(0, share)))
    else:
        seeded = [replace(scenario, seed=scenario.seed + number) for number in range(args.trials)]
        with workers.executor(args.jobs, args.dask) as pool:
            for found in pool.map(run, seeded):
                runs.append(found)
                paint(len(runs), 0.0)
                if found.violation is not None:
                    break
    paint(args.trials, 0.0)
    return results.Summary(tuple(runs))


def _parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="gossipd.py sim",
        description="Simulate a cluster, with the code that real nodes run.",
        epilog=_EPILOG,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--scenario", metavar="NAME|FILE", help="the cluster and its faults; see --list")
    add("--list", action="store_true", help="list the scenarios that come with gossipd")
    add("--scorecard", action="store_true", help="play every attack; see `sim --scorecard --help`")
    for name, metavar, kind, _, what in _REPLACING:
        add(name, metavar=metavar, type=kind, help=what)
    add("--node", metavar="FILE", help="let a node of your own play, in the scenario own_node")
    add("--trials", metavar="N", type=whole(1, 1_000_000), default=1, help="how many runs, one per seed")
    workers.add_arguments(parser)
    add("--config", metavar="FILE", help="read settings from FILE, not config/gossipd.toml")
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help="one setting; repeatable")
    add("--json", action="store_true", help="print the summary as one JSON object")
    vary = "one run each, such as nodes=10,100 or streams.dialled=0,4"
    add("--vary", metavar="WHAT=VALUE,...", help=vary)
    add("--record", metavar="FILE", help="write what all nodes log, for `gossipd.py replay`")
    add("--plot", metavar="FILE", help="draw a chart, such as out.svg (needs matplotlib)")
    return parser


def _variants(argv: Sequence[str], args: argparse.Namespace) -> dict[str, tuple[Sequence[str], Scenario]]:
    """Return arguments and scenario for each value of `--vary`, or the only ones; raise ConfigError."""
    if args.record is not None and (args.trials > 1 or args.vary or args.dask):
        raise ConfigError("--record: expected one run, without --trials, --vary and --dask")
    if args.vary is None:
        return {"": (argv, _scenario(args))}
    key, _, values = args.vary.partition("=")
    if "." not in key and isinstance(getattr(args, key, False), bool):  # --json and --list have no values
        raise ConfigError(f"--vary {cut(key)}: expected an option such as nodes, or a setting")
    if not values:
        raise ConfigError(f"--vary {cut(key)}: expected its values, too, such as nodes=10,100")
    variants: dict[str, tuple[Sequence[str], Scenario]] = {}
    for value in values.split(","):
        option = ["--set", f"{key}={value}"] if "." in key else [f"--{key}={value}"]
        words = [*argv, *option]
        variants[f"{key} = {value}"] = words, _scenario(_parser().parse_args(words))
    return variants


def _scenario(args: argparse.Namespace) -> Scenario:
    """Return the scenario that the arguments ask for; raise ConfigError."""
    content = scenarios.ScenarioFile(Scenario(), {})
    if args.scenario is not None:
        content = scenarios.read(scenarios.find(args.scenario))
    scenario = scenarios.with_settings(content, args.config, args.set)
    given: dict[Any, dict[str, Any]] = {Scenario: {}, Links: {}}
    for name, _, _, part, _ in _REPLACING:
        key = name.removeprefix("--")
        value = getattr(args, key)
        if value is not None:
            given[part][key] = scenarios.value_of(part, key, value, name)
    links = replace(scenario.links, **given[Links])
    scenario = replace(scenario, **given[Scenario], links=links)
    scenarios.check(scenario, args.scenario or "sim")
    return scenario
