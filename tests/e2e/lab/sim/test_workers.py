"""Where simulations run: in one process or in several. `tests/outside/test_dask.py` has a Dask cluster."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossip.cli import main
from gossip.common.util import program
from gossip.lab.sim import command as sim_command
from gossip.lab.sim import workers
from gossip.lab.sim.results import RunResult
from gossip.lab.sim.scenario import Scenario
from gossip.lab.sim.simulation import run_scenario
from tests.support import launch
from tests.support.plugins.missing_packages import require_module
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD

ARGV = ("sim", "--nodes", "8", "--rounds", "4", "--liars", "0.2", "--trials", "4", "--json")


def simulate(*where: str) -> str:
    """Return the output of four small runs."""
    output = launch.run([*GOSSIPD, *ARGV, *where]).stdout
    assert '"trials": 4' in output
    return output


def test_the_output_is_the_same_from_one_process_and_from_two() -> None:
    assert simulate("--jobs", "1") == simulate("--jobs", "2")


def test_a_run_that_is_killed_takes_its_processes_along() -> None:
    def is_running(pid: str) -> bool:
        stat = Path(f"/proc/{pid}/stat")
        return stat.exists() and ") Z " not in stat.read_text()

    running = launch.start(
        [*GOSSIPD, "sim", "--nodes", "100", "--trials", "9", "--jobs", "2"], stderr=subprocess.PIPE
    )
    children = Path(f"/proc/{running.pid}/task/{running.pid}/children")
    try:
        wait_until(lambda: len(children.read_text().split()) == 2, "two processes")
        started = children.read_text().split()
    finally:
        running.kill()
        _, errors = running.communicate()
    wait_until(lambda: not any(map(is_running, started)), "their end")
    assert not errors


def test_runs_after_a_violation_are_not_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(scenario: Scenario) -> RunResult:
        return replace(run_scenario(scenario), violation="poisoned" if scenario.seed == 4 else None)

    monkeypatch.setattr(sim_command, "run_scenario", broken)
    monkeypatch.setattr(workers, "create_executor", lambda jobs, dask: ThreadPoolExecutor(jobs))
    assert main.main([*ARGV, "--seed", "3", "--jobs", "2"]) == 1
    out, err = capsys.readouterr()
    assert '"trials": 2' in out
    assert err == "to repeat it: python gossipd.py sim --nodes 8 --rounds 4 --liars 0.2 --seed 4\n"


def test_an_unreachable_dask_cluster_is_a_one_line_error() -> None:
    require_module("distributed")
    command = [*GOSSIPD, *ARGV, "--dask", "nonsense"]
    ran = launch.run(command)
    assert ran.returncode == 2
    assert ran.stderr.startswith('gossipd: --dask "nonsense": missing port number')
    assert ran.stderr.count("\n") == 1


def test_dask_without_its_library_says_how_to_get_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)
    assert main.main([*ARGV, "--dask", "127.0.0.1:8786"]) == 2
    assert "pip install -r requirements/dask.txt" in capsys.readouterr().err
    monkeypatch.setattr(program, "_IS_INSTALLED", True)
    assert main.main([*ARGV, "--dask", "127.0.0.1:8786"]) == 2
    assert "pip install distributed" in capsys.readouterr().err


def test_a_closed_output_pipe_is_no_error() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    ran = launch.run([*GOSSIPD, "sim", "--list"], stdout=writing)
    os.close(writing)
    assert (ran.returncode, ran.stderr) == (0, "")
