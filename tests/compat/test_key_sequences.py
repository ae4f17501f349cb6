"""Recorded keys run the same commands as in the latest release."""

from __future__ import annotations

import os
import re
from contextlib import closing
from difflib import ndiff

import pytest

from tests.compat.differences import assert_listed
from tests.compat.released_version import PREVIOUS, unpack
from tests.support.processes import GOSSIPD, free_ports, settings
from tests.support.terminal.emulator import Terminal

UP, DOWN, RIGHT, LEFT = (f"\x1b[{letter}" for letter in "ABCD")
ESC, BACKSPACE = "\x1b", "\x7f"
CTRL_E, CTRL_G, CTRL_N, CTRL_P, CTRL_R, CTRL_U, CTRL_W, CTRL_Y, UNDO = (
    chr(ord(key) - 64) for key in "EGNPRUWY_"
)
HISTORY = ("tags weight=100", "members --sort age", "state 3")
# What is typed first, an entry of the preview that it opens, and the keys that follow.
COMMON = [
    ("st", "stop", UP),
    ("st", "stop", RIGHT),
    ("st", "stop", DOWN),
    ("st", "stop", UP + UP),
    ("st", "stop", LEFT + "e"),
    ("st", "stop", "\t"),
    ("st", "stop", "\t\t\r --json"),
    ("sta", "status", "\t" + DOWN + DOWN + UP),
    ("sta", "status", "\te 4"),
    ("mem", "members", ""),
    ("mem", "members", "\t --j\t"),
    ("mem", "members", BACKSPACE * 3 + "7"),
    ("set p.inter", "gossip.interval_s", "\t"),
    ("explain l", "lb-1", "\t"),
    ("drai", "drain", "n 'C:\\'"),  # unquoted, this backslash now continues the line
    ("ta", "tags", "\x1b[200~gs a=b\nstate 2\x1b[201~"),
    ("ta", "tags", CTRL_R + "gsw"),
    ("ta", "tags", CTRL_R + DOWN + DOWN),
    ("ta", "tags", CTRL_R + DOWN + UP + "gsw"),
    ("ta", "tags", CTRL_R + DOWN + CTRL_U + "msa"),
    ("ta", "tags", CTRL_R + "gsw" + DOWN + " b=c\r d=e"),
    ("ta", "tags", CTRL_R + DOWN + BACKSPACE + CTRL_G),
]
BY_MODE = {
    "emacs": [("sta", "status", keys) for keys in (CTRL_P, CTRL_N, CTRL_E, CTRL_W + CTRL_Y, UNDO + "5")],
    "vi": [("sta", "status", ESC + keys) for keys in ("k", "x", "Ate 6", "0cwtags", "ui5")],
}


def _type_sequence(screen: Terminal, typed: str, entry: str, keys: str, mark: str) -> None:
    """Type one recording and run its line. The unknown command `mark` shows when that is done."""
    screen.wait(lambda: screen.prompt() == "")
    screen.type(typed)
    screen.wait(lambda: (screen.prompt() or "").startswith(typed))
    screen.wait(lambda: any(re.match(rf" +{entry}  ", line) for line in screen.lines()))
    screen.type(f"{keys}\r\r\r{mark}\r")
    screen.wait_line(f"no such command: {mark};.*")


def _replay(program, home, mode: str) -> list[str]:
    """Type all recordings into a node's shell, and return the commands that it ran."""
    history = home / "history"
    home.mkdir()
    history.write_text("".join(f"\n# then\n+{line}\n" for line in HISTORY))
    node = ["--config", os.devnull, "--name", "lb-1", "--listen", f"127.0.0.1:{free_ports(1)[0]}"]
    with closing(
        Terminal(home, [*program, *node, *settings(shell__history=history, shell__keys=mode)])
    ) as screen:
        for number, (typed, entry, keys) in enumerate(COMMON + BY_MODE[mode]):
            _type_sequence(screen, typed, entry, keys, f"zz{number}")
        screen.type("quit\r")
        assert screen.wait_exit() == 0
    return re.findall(r"(?m)^\+(.*)", history.read_text())


@pytest.mark.parametrize("mode", BY_MODE)
def test_keys_run_the_same_commands_while_the_preview_is_open(tmp_path, mode):
    unpack(PREVIOUS.commit)
    before = _replay(PREVIOUS.program, tmp_path / "before", mode)
    assert "tags weight=100 b=c d=e" in before
    changes = ndiff(before, _replay(GOSSIPD, tmp_path / "now", mode))
    assert_listed(f"{mode} keys", (line for line in changes if line.startswith(("-", "+"))))
