"""Run the commands of a manual page as a reader would, and compare their output with what the page shows.

An `sh` block is pasted into a terminal. The `text` block after it lists the expected lines, in any order.
Without such a block, no output is expected. Times may differ. `...` matches any text within a line, and any
number of lines when it stands alone.

Other pages show input after `$` or a node's prompt, such as `web-1>`, with any expected output below it.
"""

import os
import re
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.processes import DEADLINE_S, ROOT, free_ports
from tests.support.terminal.emulator import Terminal

_END = "pasted-"
_STEP = re.compile(r"(.*?)^```sh\n(.*?)^```$(?:\s+^```text\n(.*?)^```$)?", re.MULTILINE | re.DOTALL)
_HOST = re.compile(r"\bOn \*\*(.+?)\*\*")
_TYPED = re.compile(r"^    (\$|[\w.:-]+>) ((?:.*\\\n)*.*)\n((?:    (?!\$ |[\w.:-]+> ).*\n)*)", re.MULTILINE)
_NUMBER = re.compile(r"(?<![\w.:-])\d+(?:\.\d+)?\b(?![.:]\d)|…")
_PORT = re.compile(r"(?<=:)\d{4,5}\b")
_VARIES = re.compile(r"(\.\.\.|\d+:\d\d:\d\d|\b\d+m?s\b)|\s+")
_RUNS_ONCE = re.compile(r"&$|^kill ", re.MULTILINE)
_IN_BETWEEN = re.compile(rf"\[\d+\]|{_END}")  # of bash about its jobs
_REDRAWN = re.compile(r"\x1b\[(\d+)F\x1b\[J(\x1b\[F)?")  # in place of so many lines
_AGAIN_S = 0.2


def needs(*programs: str) -> pytest.MarkDecorator:
    """Skip a test whose page uses programs that are missing."""
    missing = [program for program in programs if shutil.which(program) is None]
    reason = f"{', '.join(missing)} missing; .ci/run installs them on Debian"
    return pytest.mark.skipif(bool(missing), reason=reason)


class Step(NamedTuple):
    """What a reader pastes, and the lines that the page shows for it."""

    commands: str
    shown: list[str]


def pasted_steps(text: str) -> Iterator[tuple[str, Step]]:
    """Yield the step of each `sh` block with its host, which the text last named as in "On **web-1**"."""
    hosts: list[str] = []
    for prose, commands, shown in _STEP.findall(text):
        hosts += _HOST.findall(prose)
        yield hosts[-1], Step(commands, shown.splitlines())


def typed_steps(text: str) -> list[Step]:
    """Return what a text says to type, with free ports; numbers may differ in what comes.

    What is typed at a node's own prompt goes to the first node of the text. In a line that begins with `...`,
    numbers must match, so that a test can wait for `... 3 members ...`.
    """
    text = with_free_ports(text)
    node = re.search(r"127\.0\.0\.1:\d+", text)
    steps = []
    for prompt, typed, shown in _TYPED.findall(text):
        at_node = f"gossipd call {typed} --socket {node and node[0]}"
        lines = [line.removeprefix("    ") for line in shown.splitlines()]
        lines = [line if line.startswith("...") else _NUMBER.sub("...", line) for line in lines]
        steps.append(Step(typed if prompt == "$" else at_node, lines or ["..."]))
    return steps


def with_free_ports(text: str) -> str:
    """Put free ports in the place of those in a text."""
    ports = sorted(set(_PORT.findall(text)))
    if not ports:
        return text
    free = dict(zip(ports, map(str, free_ports(len(ports))), strict=True))
    return re.sub(rf"\b({'|'.join(ports)})\b", lambda found: free[found[0]], text)


def is_as_shown(printed: list[str], shown: list[str]) -> bool:
    """Return whether the printed lines match those that a page shows."""
    rest = list(printed)
    for line in shown:
        if line != "...":
            found = next((one for one in rest if re.fullmatch(_pattern(line), one)), None)
            if found is None:
                return False
            rest.remove(found)
    return not rest or "..." in shown


def _pattern(line: str) -> str:
    parts, at = [], 0
    for varies in _VARIES.finditer(line):
        like = r"\s+" if varies[1] is None else ".*" if varies[1] == "..." else r"[\d:]+m?s?"
        parts += [re.escape(line[at : varies.start()]), like]
        at = varies.end()
    return "".join([*parts, re.escape(line[at:])])


class Reader:
    """A user with a terminal in a directory. If the shell runs in a container, `root` leads to its files."""

    def __init__(self, terminal: Terminal, folder: Path, root: Path = Path("/")) -> None:
        self._terminal = terminal
        self._root = root
        self._pasted = folder / ".pasted"
        self._pastes = 0
        self._read_to = 0
        self._ended_well = True
        self._terminal.type(f"PS1=; stty -echo; cd {shlex.quote(str(folder))}\r")
        self._paste("")

    def follow(self, step: Step, *, may_repeat: bool = True) -> None:
        """Paste the commands of a step; fail if they don't print what the page shows.

        What neither starts nor kills anything is repeated for a while, because readers are slower than tests.
        With `may_repeat=False`, the commands must succeed the first time.
        """
        deadline = time.monotonic() + DEADLINE_S
        self._paste(step.commands)
        while not (is_as_shown(printed := self._printed(), step.shown) and self._ended_well):
            told = "\n".join([step.commands, "should print:", *step.shown, "", "printed:", *printed])
            before = self._terminal.raw[-4000:].decode(errors="replace")
            assert time.monotonic() < deadline, f"{told}\n\nbefore that:\n{before}"
            assert may_repeat or self._ended_well, f"{told}\n\nand failed"
            if may_repeat and not _RUNS_ONCE.search(step.commands):
                time.sleep(_AGAIN_S)
                self._paste(step.commands)
            self._terminal.read()

    def _paste(self, commands: str) -> None:
        """Run commands, and wait for their end."""
        self._read_to = len(self._terminal.raw)
        self._pastes += 1
        (self._root / self._pasted.relative_to("/")).write_text(commands, encoding="utf-8")
        self._terminal.type(f". {shlex.quote(str(self._pasted))}; echo {_END}''{self._pastes} $?\r")
        end = f"{_END}{self._pastes} ".encode()
        self._terminal.wait(lambda: b"\n" in self._terminal.raw[self._read_to :].partition(end)[2])
        self._ended_well = end + b"0\r\n" in self._terminal.raw[self._read_to :]

    def _printed(self) -> list[str]:
        lines: list[str] = []
        for line in self._terminal.raw[self._read_to :].decode().splitlines():
            if redrawn := _REDRAWN.match(line):
                del lines[-int(redrawn[1]) :]
            lines.append(line[redrawn.end() if redrawn else 0 :])
        return [line for line in lines if line and not _IN_BETWEEN.match(line)]


@contextmanager
def reader(folder: Path) -> Iterator[Reader]:
    """Give a reader a terminal in a folder with the project, and end all that still runs there afterwards."""
    for path in ROOT.glob("[!.]*"):
        if path.name != "try":
            (folder / path.name).symlink_to(path)
    (folder / ".venv").symlink_to(sys.prefix)
    bash = ["bash", "--noprofile", "--norc", "--noediting", "-i"]
    search_path = f"{_write_launcher(folder / '.bin')}:{os.environ['PATH']}"
    terminal = Terminal(
        folder, bash, MAKELEVEL="0", MAKEFLAGS="", VIRTUAL_ENV_DISABLE_PROMPT="1", PATH=search_path
    )
    try:
        yield Reader(terminal, folder)
    finally:
        for pid in running_in(folder):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        terminal.close()


def _write_launcher(directory: Path) -> Path:
    """Create the `gossipd` command in a new directory, and return that. `make test` does not install it."""
    directory.mkdir()
    launcher = directory / "gossipd"
    program = f"import sys; sys.path[0] = {str(ROOT)!r}; import gossipd; sys.exit(gossipd.run())"
    launcher.write_text(f"#!{sys.executable}\n{program}\n")
    launcher.chmod(0o755)
    return directory


def follow_in(folder: Path, steps: Iterable[Step]) -> None:
    """Follow these steps as a reader who has activated the virtual environment."""
    with reader(folder) as somebody:
        somebody.follow(Step(". .venv/bin/activate", []))
        for step in steps:
            somebody.follow(step)
        somebody.follow(Step("jobs -s | wc -l", ["0"]))  # the terminal has stopped no background job


def running_in(folder: Path) -> list[int]:
    """Return the pids of the processes whose working directory is `folder`: the reader's shell and its
    children.
    """
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or is another user's
            if (process / "cwd").samefile(folder):
                found.append(int(process.name))
    return found
