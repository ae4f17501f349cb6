"""Run Spin: search a model's whole state space, or take random runs through it."""

import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

_MODELS = Path(__file__).parent
_STEP = re.compile(r"^\s*step (.+) -> (.+)$", re.MULTILINE)


class ModelError(Exception):
    """A check has failed, or could not run."""


class Step(NamedTuple):
    """One step of a run: what happened, and the observer's view afterwards."""

    action: str
    arguments: Sequence[str]
    view: str

    def __str__(self) -> str:
        return " ".join([self.action, *self.arguments, "->", self.view])


class SearchResult(NamedTuple):
    """The number of states visited, and a shortest run that violates an assertion, or [] if there is none."""

    states: int
    counterexample: list[Step]


def search(model: str, switches: Sequence[str]) -> SearchResult:
    """Search a model exhaustively, with these macros defined. Raise ModelError if it is cut short."""
    options = [f"-D{switch}" for switch in switches]
    with TemporaryDirectory() as directory:
        source = Path(shutil.copy(_MODELS / f"{model}.pml", directory)).name
        _run(["spin", *options, "-a", source], directory)
        _run(["cc", "-DBFS", "-DSAFETY", "-DNOREDUCE", "-w", "-o", "pan", "pan.c"], directory)
        report = _run(["./pan", "-w20"], directory)
        states = re.search(r"(\d+) states, stored", report)
        is_violated = "assertion violated" in report
        is_complete = "errors: 0" in report and not re.search("not completed|too small", report)
        if states is None or not (is_violated or is_complete):
            raise ModelError(f"the search of {source} did not finish:\n{report}")
        trail = _run(["spin", *options, "-t", "-T", "-B", source], directory) if is_violated else ""
    steps = _parse_steps(trail)
    if is_violated and not steps:
        raise ModelError(f"Spin could not print the counterexample in {source}:\n{trail}")
    return SearchResult(int(states[1]), steps)


def simulate(model: str, switches: Sequence[str], seed: int, statements: int) -> list[Step]:
    """Return the random run with this seed, cut off after so many Promela statements."""
    options = [f"-D{switch}" for switch in switches]
    with TemporaryDirectory() as directory:
        source = str(_MODELS / f"{model}.pml")
        return _parse_steps(
            _run(["spin", *options, f"-n{seed}", f"-u{statements}", "-T", "-B", source], directory)
        )


def _parse_steps(output: str) -> list[Step]:
    return [Step(text.split()[0], text.split()[1:], view.strip()) for text, view in _STEP.findall(output)]


def _run(command: Sequence[str], directory: str) -> str:
    """Return a program's output. Raise ModelError if it is missing or fails."""
    try:
        done = subprocess.run(command, cwd=directory, capture_output=True, encoding="utf-8", check=False)
    except FileNotFoundError:
        raise ModelError(f"{command[0]} is not installed; on Debian: apt-get install spin gcc") from None
    if done.returncode:
        raise ModelError(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout
