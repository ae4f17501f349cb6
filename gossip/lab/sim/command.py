"""`gossipd.py sim`: run a scenario and print a summary.

The exit status is 0 on success, 1 if an invariant was violated or a student's node failed, and 2 for invalid
arguments, settings or scenarios. A violation is printed with the command that reproduces it.
"""

import argparse
import json
import shlex
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from gossip.common.config.loader import ConfigError
from gossip.common.usage.arguments import CommandLineParser, bounded_int
from gossip.common.util import progress
from gossip.common.util.formatting import abbreviate
from gossip.common.util.paths import expand_path
from gossip.common.util.program import program_command
from gossip.common.util.tables import align_columns
from gossip.common.util.terminal import print_lines, print_note
from gossip.lab.sim import plot, results, scorecard, workers
from gossip.lab.sim.recorder import open_recording
from gossip.lab.sim.scenario import (
    Links,
    Scenario,
    ScenarioFile,
    apply_settings,
    find_scenario_file,
    list_shipped_scenarios,
    parse_field,
    read_scenario_file,
    validate_scenario,
)
from gossip.lab.sim.simulation import run_scenario
from gossip.lab.sim.student import grading

_EPILOG = "Options override the scenario. The same seed gives the same run."
# An argument, its placeholder and type, the class whose field it replaces, and its help.
_OVERRIDE_OPTIONS: tuple[tuple[str, str, type, Any, str], ...] = (
    ("--nodes", "N", int, Scenario, "how many nodes"),
    ("--liars", "SHARE", float, Scenario, "the share of nodes that lie after the warm-up, 0 to 1"),
    ("--attack", "NAME", str, Scenario, "the attack that they use"),
    ("--loss", "SHARE", float, Links, "the share of connections that fail, 0 to 1"),
    ("--rounds", "N", float, Scenario, "how many rounds the faults last"),
    ("--news", "N", int, Scenario, "how many state changes to time"),
    ("--seed", "N", int, Scenario, "the random seed; with --trials, the first run's seed"),
)


def main(argv: Sequence[str]) -> int:
    """Run the `sim` subcommand and return its exit status. Raise ConfigError for invalid input."""
    if "--scorecard" in argv:
        return scorecard.main(argv)
    args = _build_parser().parse_args(argv)
    if args.node is not None:
        return _grade_student_node(args)
    if args.list:
        shipped = list_shipped_scenarios().items()
        print_lines(
            align_columns([(name, read_scenario_file(path).scenario.story) for name, path in shipped])
        )
        return 0
    variants = _build_variants(argv, args)
    if args.plot is not None:
        plot.import_matplotlib()
    found = {}
    for label, (arguments, scenario) in variants.items():
        found[label] = scenario, (summary := _run_trials(scenario, args))
        if not args.json:
            print_lines([*([f"{label}:"] if label else []), *results.format_summary(summary, scenario)])
        for broken in summary.violations:
            print_note(f"to repeat it: {format_repeat_command(arguments, broken.seed)}")
    if args.json:
        as_json = {label: results.summary_to_json(summary) for label, (_, summary) in found.items()}
        print_lines([json.dumps(as_json if args.vary else as_json[""], indent=1)])
    if args.plot is not None:
        labelled = {label or f"{scenario.nodes} nodes": each for label, each in found.items()}
        plot.draw_charts(labelled, scenario.story or "Update propagation", Path(expand_path(args.plot)))
    return 1 if any(summary.violations for _, summary in found.values()) else 0


def _grade_student_node(args: argparse.Namespace) -> int:
    """Run the program of `--node` once per seed and print its grade. Return 1 if any run failed."""
    if args.vary or args.dask or args.plot or (args.record and args.trials > 1):
        raise ConfigError("--node: expected no --vary, --dask and --plot, and --record only with one run")
    args.scenario = args.scenario or grading.DEFAULT_SCENARIO
    recording = args.record and Path(expand_path(args.record))
    program = Path(expand_path(args.node))
    scenario = _build_scenario(args)
    paint = progress.make_progress_callback(args.trials)
    graders = {}
    for number in range(args.trials):
        seeded = replace(scenario, seed=scenario.seed + number)
        graders[seeded.seed] = grading.grade_program(program, seeded, partial(paint, number), recording)
    paint(args.trials, 0.0)
    failed = [seed for seed, grader in graders.items() if not grader.has_passed]
    if args.json:
        print_lines(
            [json.dumps([grading.grade_to_json(seed, grader) for seed, grader in graders.items()], indent=1)]
        )
        return 1 if failed else 0
    seed = failed[0] if failed else scenario.seed
    print_lines(
        grading.format_grade(graders[seed], replace(scenario, seed=seed), is_recorded=bool(recording))
    )
    if args.trials > 1:
        passed = args.trials - len(failed)
        print_lines(["", f"It passed {passed} of {args.trials} runs, each with a different seed."])
    if recording:
        print_lines(["", f"To see it: {program_command()} replay {shlex.quote(args.record)}"])
    return 1 if failed else 0


def format_repeat_command(argv: Sequence[str], seed: int) -> str:
    """Return the command line that repeats one run of `argv` with `seed`, without output options."""
    arguments = []
    remaining = iter(argv)
    for argument in remaining:
        name, equals, _ = argument.partition("=")
        if name in ("--seed", "--trials", "--jobs", "--dask", "--plot", "--record", "--vary"):
            if not equals:
                next(remaining, None)
        elif name != "--json":
            arguments.append(argument)
    return f"{program_command()} {shlex.join(['sim', *arguments, '--seed', str(seed)])}"


def _run_trials(scenario: Scenario, args: argparse.Namespace) -> results.RunSummary:
    """Run a scenario with `--trials` consecutive seeds. The summary ends at the first violation."""
    paint = progress.make_progress_callback(args.trials)
    runs: list[results.RunResult] = []
    if args.trials == 1 and args.dask is None:  # in this process, which can show progress within the run
        with open_recording(None if args.record is None else Path(expand_path(args.record))) as record:
            runs.append(run_scenario(scenario, partial(paint, 0), record))
    else:
        seeded = [replace(scenario, seed=scenario.seed + number) for number in range(args.trials)]
        with workers.create_executor(args.jobs, args.dask) as pool:
            for found in pool.map(run_scenario, seeded):
                runs.append(found)
                paint(len(runs), 0.0)
                if found.violation is not None:
                    break
    paint(args.trials, 0.0)
    return results.RunSummary(tuple(runs))


def _build_parser() -> argparse.ArgumentParser:
    """Return the argument parser of `sim`."""
    parser = CommandLineParser(
        prog="gossipd.py sim",
        description="Simulate a cluster, with the code that real nodes run.",
        epilog=_EPILOG,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--scenario", metavar="NAME|FILE", help="the cluster and its faults; see --list")
    add("--list", action="store_true", help="list the scenarios that come with gossipd")
    add("--scorecard", action="store_true", help="run every attack; see `sim --scorecard --help`")
    for name, metavar, kind, _, what in _OVERRIDE_OPTIONS:
        add(name, metavar=metavar, type=kind, help=what)
    add("--node", metavar="FILE", help="test your own node implementation in the scenario own_node")
    add(
        "--trials", metavar="N", type=bounded_int(1, 1_000_000), default=1, help="how many runs, one per seed"
    )
    workers.add_arguments(parser)
    config = "read settings from a file or directory; repeatable"
    add("-c", "--config", metavar="FILE", action="append", help=config)
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help="one setting; repeatable")
    add("--json", action="store_true", help="print the summary as one JSON object")
    vary = "run once per value, such as nodes=10,100 or streams.dialled=0,4"
    add("--vary", metavar="WHAT=VALUE,...", help=vary)
    add("--record", metavar="FILE", help="save the logs of all nodes, for `gossipd.py replay`")
    add("--plot", metavar="FILE", help="draw a chart, such as out.svg (needs matplotlib)")
    return parser


def _build_variants(
    argv: Sequence[str], args: argparse.Namespace
) -> dict[str, tuple[Sequence[str], Scenario]]:
    """Return (arguments, scenario) by label for each value of `--vary`; without it, one labelled ""."""
    if args.record is not None and (args.trials > 1 or args.vary or args.dask):
        raise ConfigError("--record: expected one run, without --trials, --vary and --dask")
    if args.vary is None:
        return {"": (argv, _build_scenario(args))}
    key, _, values = args.vary.partition("=")
    if "." not in key and isinstance(getattr(args, key, False), bool):  # --json and --list have no values
        raise ConfigError(f"--vary {abbreviate(key)}: expected an option such as nodes, or a setting")
    if not values:
        raise ConfigError(f"--vary {abbreviate(key)}: expected a list of values, such as nodes=10,100")
    variants: dict[str, tuple[Sequence[str], Scenario]] = {}
    for value in values.split(","):
        option = ["--set", f"{key}={value}"] if "." in key else [f"--{key}={value}"]
        arguments = [*argv, *option]
        variants[f"{key} = {value}"] = arguments, _build_scenario(_build_parser().parse_args(arguments))
    return variants


def _build_scenario(args: argparse.Namespace) -> Scenario:
    """Load the scenario and apply the command-line overrides. Raise ConfigError if it is invalid."""
    content = ScenarioFile(Scenario(), {})
    if args.scenario is not None:
        content = read_scenario_file(find_scenario_file(args.scenario))
    scenario = apply_settings(content, args.config, args.set)
    given: dict[Any, dict[str, Any]] = {Scenario: {}, Links: {}}
    for name, _, _, part, _ in _OVERRIDE_OPTIONS:
        key = name.removeprefix("--")
        value = getattr(args, key)
        if value is not None:
            given[part][key] = parse_field(part, key, value, name)
    links = replace(scenario.links, **given[Links])
    scenario = replace(scenario, **given[Scenario], links=links)
    validate_scenario(scenario, args.scenario or "sim")
    return scenario
