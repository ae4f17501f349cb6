"""A student's node in the simulator. That of READING.md passes, that of SIMULATION.md fails."""

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from gossip.cli import main
from gossip.lab.sim.student.node import STUDENT_ADDRESS
from tests.e2e.lab.sim.test_reading import program
from tests.support.processes import ROOT

type Play = Callable[..., tuple[int, str]]

PAGE = (ROOT / "docs" / "internals" / "SIMULATION.md").read_text("utf-8")
(NAIVE,) = re.findall(r"^```python\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


@pytest.fixture
def play(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Play:
    """Return a function that grades a program, and returns the exit status and the output."""

    def play(code: str, *more: str) -> tuple[int, str]:
        (tmp_path / "mine.py").write_text(code)
        status = main.main(["sim", "--node", str(tmp_path / "mine.py"), *more])
        return status, capsys.readouterr().out

    return play


def test_a_node_that_verifies_first_hand_passes(play: Play) -> None:
    status, output = play(program())
    assert "Your node passed: it believed no lie" in output
    assert status == 0


def test_a_node_that_trusts_hearsay_is_shown_each_lie_and_its_source(play: Play, tmp_path: Path) -> None:
    """The recording contains both the ground truth and the student's table."""
    status, output = play(NAIVE, "--record", str(tmp_path / "film"))
    shown = re.findall(r"^    (round .*)", PAGE, re.MULTILINE)
    assert shown and set(shown) <= set(output.splitlines())
    assert (status, "Your node failed: it believed " in output) == (1, True)
    lie = r"believes that (\S+) has state (\d); \1 never said that; it came from the liar (\S+),"
    match = re.search(lie, output)
    assert match is not None, output
    member, state, liar = f"{match[1]}:5001", int(match[2]), f"{match[3]}:5001"

    lines = [json.loads(line) for line in (tmp_path / "film").read_bytes().splitlines()]

    def logged(**fields: object) -> list[dict[str, object]]:
        return [line for line in lines if fields.items() <= line.items()]

    assert logged(event="adversary_set", node=liar, strategy="forge")
    assert logged(node=member) and not logged(event="own_state_set", node=member, state=state)
    belief = {"event": "state_changed", "member": member, "state": state, "source": liar}
    assert logged(node=str(STUDENT_ADDRESS), **belief)


def test_several_runs_are_summarised(play: Play) -> None:
    status, output = play(program(), "--nodes", "8", "--trials", "2", "--json")
    assert [(run["seed"], run["passed"], run["lies_believed"]) for run in json.loads(output)] == [
        (1, True, 0),
        (2, True, 0),
    ]
    assert status == 0
    status, output = play(NAIVE, "--nodes", "8", "--trials", "2", "--seed", "4")
    assert "; seed 4" in output and output.endswith("It passed 0 of 2 runs, each with a different seed.\n")
    assert status == 1


@pytest.mark.parametrize(
    ("code", "report"),
    [
        ("x = (", "mine.py fails with SyntaxError: '(' was never closed at line 1: x = ("),
        ("def start(me, seeds):\n return {}", "mine.py has no function ask()"),
        ("def told(node, peer, table):\n return node[peer]", "told() in mine.py fails with KeyError: '10."),
        ("def told(node, peer, table):\n node['x'] = 1", "told() in mine.py returned None, and not a dict"),
        ("def told(node, peer, table):\n return {'believed': {peer: 7}}", "returned the belief '10."),
        (
            "def told(node, peer, table):\n return {'believed': {'x': (1, 7)}}",
            'names "x", which is not an address',
        ),
        ("def ask(node):\n return node['seeds'][0]", "', and not a list of addresses"),
        ("def ask(node):\n while True: print('here')", "never returns at line 11: while True: print('here')"),
        ("def ask(node):\n raise SystemExit", "ask() in mine.py ended the whole program, as exit() does"),
    ],
)
def test_an_error_in_the_program_is_reported_with_its_line(play: Play, code: str, report: str) -> None:
    is_whole = "def told" not in code and "def ask" not in code
    status, output = play(code if is_whole else NAIVE + code, "--nodes", "2", "--rounds", "1")
    assert (status, report in output, "Traceback" in output) == (1, True, False), output
