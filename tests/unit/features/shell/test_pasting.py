"""Commands that are pasted with the program's name."""

import pytest

from gossip.features.shell.history import is_safe_to_persist
from gossip.features.shell.pasting import strip_program


@pytest.mark.parametrize(
    "program",
    [
        "gossipd",
        " $ sudo gossipd call",
        ".venv/bin/python gossipd.py",
        "python3 -m gossipd",
        "'/a b/gossipd'",
    ],
)
def test_the_program_is_ignored_also_by_the_history(program):
    assert strip_program(f"{program} members | wc") == "members | wc"
    assert not is_safe_to_persist(f"{program} stop")


@pytest.mark.parametrize("line", ["drain gossipd roll", "gossipd", "gossipd --socket 5002 drain"])
def test_other_lines_are_unchanged(line):
    assert strip_program(line) == line
