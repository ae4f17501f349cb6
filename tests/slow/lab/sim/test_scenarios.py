"""Scenario files, the command line of the simulator, and that a seed decides everything."""

import json
import os
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from math import ceil
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from gossip.cli import main as cli
from gossip.common.config.loader import ConfigError
from gossip.common.util.progress import format_progress_bar
from gossip.core.settings import Settings, StreamSettings
from gossip.lab.sim import plot, workers
from gossip.lab.sim import scenario as scenarios
from gossip.lab.sim.command import format_repeat_command, main
from gossip.lab.sim.results import RunSummary, format_summary
from gossip.lab.sim.scenario import Fault, Scenario, Stop, TargetedFault
from gossip.lab.sim.simulation import run_scenario
from tests.support.log.line_schema import schema_violation
from tests.support.plugins.missing_packages import require_module

ROOT = Path(__file__).resolve().parents[4]
SMALL, SHORT = 12, 8.0


def shrunk(scenario: Scenario) -> Scenario:
    """Return the same scenario with fewer nodes and rounds."""
    scale = SHORT / scenario.rounds

    def shorter(fault: Fault) -> Fault:
        changes: dict[str, Any] = {"at_round": fault.at_round * scale}
        for key in ("for_rounds", "every_rounds"):
            if hasattr(fault, key):
                changes[key] = getattr(fault, key) * scale
        if isinstance(fault, TargetedFault):
            changes["count"] = min(fault.count, SMALL, ceil(fault.count * SMALL / scenario.nodes))
        return replace(fault, **changes)

    return replace(
        scenario,
        nodes=SMALL,
        racks=min(scenario.racks, SMALL),
        rounds=SHORT,
        news=min(3, scenario.news),
        news_every_rounds=1.0,
        faults=tuple(map(shorter, scenario.faults)),
    )


@pytest.mark.parametrize("name", scenarios.list_shipped_scenarios())
def test_every_shipped_scenario_has_a_description_and_passes(name: str) -> None:
    result = scenarios.read_scenario_file(scenarios.find_scenario_file(name))
    scenario = shrunk(scenarios.apply_settings(result, None, ()))
    assert scenario.story.endswith((".", "?"))
    found = run_scenario(scenario)
    assert found.violation is None
    assert (found.wrong, found.strikes, found.distrusted) == (0, 0, 0), "honest nodes harmed each other"
    assert found.news
    lines = format_summary(RunSummary((found,)), scenario)
    assert lines[0] == scenario.story
    assert lines[-1] == "All safety checks passed."


def test_a_dozen_scenarios_are_shipped(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["sim", "--list"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == len(scenarios.list_shipped_scenarios()) >= 12
    assert all(len(line) <= 110 for line in lines)


def test_a_seed_gives_the_same_bytes_whatever_the_hashes_are() -> None:
    argv = shlex.split("sim --scenario churn --nodes 10 --rounds 6 --liars 0.2 --attack forge --json")
    outs = []
    for hash_seed in ("1", "2"):
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        done = subprocess.run(
            [sys.executable, "gossipd.py", *argv], cwd=ROOT, env=environment, capture_output=True, timeout=60
        )
        assert done.returncode == 0, done.stderr
        outs.append(done.stdout)
    assert outs[0] == outs[1]
    assert json.loads(outs[0])["news_rounds"]["count"] > 0


def test_another_seed_gives_another_run() -> None:
    one = Scenario(nodes=10, rounds=5)
    assert run_scenario(one) == run_scenario(one)
    assert run_scenario(one).news != run_scenario(replace(one, seed=2)).news


def test_values_accept_units_and_shorthand(tmp_path: Path) -> None:
    (tmp_path / "s.toml").write_text('nodes = "10"\n[[fault]]\nkind = "STOP "\nat_round = "5"\ncount = "2"')
    scenario = scenarios.read_scenario_file(tmp_path / "s.toml").scenario
    assert (scenario.nodes, scenario.faults[0].at_round) == (10, 5)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("nodes = 1", "x.toml: nodes = 1: expected a whole number from 2 to 10000"),
        ("nods = 1", "x.toml: nods: unknown; expected one of story, nodes, "),
        ('[links]\nloss = "a"', 'x.toml: links.loss = "a": expected a number from 0 to 1'),
        ("links = 1", "x.toml: links = 1: expected a section, as [links]"),
        ("fault = 1", "x.toml: fault = 1: expected a list of tables"),
        ("[[fault]]\ncount = 1", 'x.toml: fault 1: kind = "": expected "stop" or '),
        ('[[fault]]\nkind = "stop"', "expected one of count, share and rack above 0"),
        ('[[fault]]\nkind = "stop"\ncount = 1\njump_s = 1', "fault 1: jump_s: unknown; expected one of"),
        (
            'rounds = 9\n[[fault]]\nkind = "storm"\n[[fault]]\nkind = "storm"\nat_round = 9',
            "x.toml: fault 2: at_round = 9: expected less than rounds = 9, when all faults end",
        ),
        ('[[fault]]\nkind = "stop"\nrack = 2', "x.toml: fault 1: rack = 2: expected at most racks = 1"),
        ('attack = "nice"', 'x.toml: attack = "nice": expected "garbage" or '),
        ("[links]\ndelay_low_s = 1", "links.delay_low_s = 1.0: expected at most delay_high_s = 0.005"),
        ("nodes = 2\nracks = 3", "x.toml: racks = 3: expected at most nodes = 2"),
        ('victim = "home"', 'x.toml: victim = "home": '),
        ("nodes =", "x.toml: not valid TOML: "),
    ],
)
def test_a_mistake_in_a_scenario_is_one_line(tmp_path: Path, text: str, expected: str) -> None:
    file = tmp_path / "x.toml"
    file.write_text(text)
    with pytest.raises(ConfigError) as caught:
        scenarios.read_scenario_file(file)
    assert expected in str(caught.value)
    assert "\n" not in str(caught.value)


def test_settings_come_from_the_file_then_the_scenario_then_the_command_line(tmp_path: Path) -> None:
    file = tmp_path / "x.toml"
    file.write_text("[settings]\nstreams.dialled = 1\ngossip.interval_s = 7\n")
    scenario = scenarios.apply_settings(scenarios.read_scenario_file(file), None, ["streams.dialled=3"])
    assert (scenario.settings.streams.dialled, scenario.settings.gossip.interval_s) == (3, 7)
    file.write_text("[settings]\nstreams.dialled = -1\n")
    with pytest.raises(
        ConfigError, match=r"x\.toml: settings: streams\.dialled = -1: expected a whole number"
    ):
        scenarios.apply_settings(scenarios.read_scenario_file(file), None, ())


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--liars 2", "--liars = 2: expected a number from 0 to 1"),
        ("--trials 0", "--trials: expected a whole number from 1 to"),
        ("--vary foo=1", "--vary foo: expected an option such as nodes, or a setting"),
        ("--scenario nothing", "--scenario nothing: unknown; expected a file or one of bad_clocks, "),
        ("--scenario no/file", "gossipd: no/file: cannot be read"),
        ("--vary json=1", "--vary json: expected an option such as nodes, or a setting"),
        ("--vary nodes", "--vary nodes: expected a list of values, such as nodes=10,100"),
        ("--attack nice", 'gossipd: --attack = "nice": expected "garbage" or '),
        ("--set streams.dialled=x", "--set streams.dialled=x: expected"),
    ],
)
def test_a_mistake_in_the_arguments_is_one_line(
    capsys: pytest.CaptureFixture[str], words: str, expected: str
) -> None:
    try:
        status = cli.main(["sim", *words.split()])
    except SystemExit as stopped:
        status = stopped.code
    assert status == 2
    error = capsys.readouterr().err
    assert expected in error
    assert error.count("\n") == 1


def test_arguments_replace_what_the_scenario_says(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(workers, "create_executor", lambda jobs, dask: ThreadPoolExecutor(jobs))
    argv = shlex.split("--scenario rumour --nodes 10 --rounds 4 --news 1 --loss 0.1 --seed 9 --trials 2")
    assert main(argv) == 0
    out = capsys.readouterr().out
    assert "10 nodes, 10% of connections lost, trust verify, 4 rounds of 3 s; seeds 9 to 10" in out
    assert main([*argv, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["seeds"] == [9, 10]


def test_the_command_that_repeats_a_run_names_its_seed_alone() -> None:
    given = shlex.split(
        "--nodes 9 --seed 3 --trials=5 --jobs 2 --dask a:1 --json --plot 'a b.svg' --set 'a.b=c d'"
    )
    assert format_repeat_command(given, 7) == "python gossipd.py sim --nodes 9 --set 'a.b=c d' --seed 7"


def test_a_chart_without_its_library_says_how_to_get_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    assert cli.main(["sim", "--nodes", "5", "--plot", "out.svg"]) == 2
    assert "pip install -r requirements/plot.txt" in capsys.readouterr().err


def test_a_chart_is_the_same_for_the_same_run(tmp_path: Path) -> None:
    scenario = Scenario(nodes=10, rounds=8, faults=(Stop(count=1),))
    found = {"ten nodes": (scenario, RunSummary((run_scenario(scenario),)))}
    for name in ("one.svg", "two.svg"):
        plot.draw_charts(found, "How news spreads", tmp_path / name)
    assert (tmp_path / "one.svg").read_bytes() == (tmp_path / "two.svg").read_bytes()


def test_vary_runs_each_value_separately(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    require_module("matplotlib")
    chart = tmp_path / "chart.svg"
    argv = ["--nodes=9", "--rounds=9", "--vary", "streams.dialled=0,3", "--json", "--plot", str(chart)]
    assert main(argv) == 0
    found = json.loads(capsys.readouterr().out)
    asking, result = found["streams.dialled = 0"], found["streams.dialled = 3"]
    assert asking["news_rounds"]["p50"] > 1 > 0.1 > result["news_rounds"]["p50"]
    assert "streams.dialled = 3: theory" in chart.read_text()


@pytest.mark.parametrize(("dialled", "rounds"), [(0, 20.0), (4, 2.0)])
def test_dissemination_matches_the_theory(dialled: int, rounds: float) -> None:
    settings = Settings(streams=StreamSettings(dialled=dialled))
    scenario = Scenario(nodes=60, rounds=rounds, news=9, news_every_rounds=rounds / 20, settings=settings)
    half_s = next(
        at for at, share in plot.build_measured_curve(RunSummary((run_scenario(scenario),))) if share >= 0.5
    )
    expected_s = next(at for at, share in plot.predict_spread(scenario) if share >= 0.5)
    assert 0.75 < half_s / expected_s < 1.33


def test_a_recording_is_a_complete_log(tmp_path: Path) -> None:
    file = tmp_path / "run.json"
    argv = ["--nodes=6", "--rounds=8", "--news=1", "--liars=0.2", "--attack=forge", "--record", str(file)]
    assert main(argv) == 0
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    pictures = [line for line in lines if line["event"] == "picture"]
    assert [len(picture["rows"]) for picture in pictures] == [6] * 6
    assert [line["ts"] for line in lines] == sorted(line["ts"] for line in lines)
    change = next(line for line in lines if line["event"] == "own_state_set")
    received = {
        line["node"]
        for line in lines
        if line.get("member") == change["node"] and line["event"] == "state_changed"
    }
    assert len(received) == 5
    logged = [line for line in file.read_bytes().splitlines() if b'"picture"' not in line]
    assert not any(map(schema_violation, logged))
    with pytest.raises(ConfigError, match="expected one run"):
        main([*argv, "--trials", "2"])


def test_the_progress_bar_shows_the_completed_share() -> None:
    assert format_progress_bar(0.5, "run 4 of 8") == "█" * 15 + "░" * 15 + "  50%  run 4 of 8"
