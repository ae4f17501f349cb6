"""A simulated user at a terminal, for tests of whole sessions."""

import json
import re
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.processes import Event
from tests.support.terminal.emulator import PROMPT, Terminal

ENTER, CTRL_L = "\r", "\x0c"


class TerminalUser:
    """Type at a terminal, and check the node's log to confirm what the screen reports."""

    def __init__(self, screen: Terminal, own: str, log: Path) -> None:
        self.screen, self.own, self._log = screen, own, log

    def events(self, name: str, **fields: object) -> list[Event]:
        lines = self._log.read_text(encoding="utf-8").rpartition("\n")[0].split("\n")
        found = [json.loads(line) for line in lines if f'"event":"{name}"' in line]
        return [event for event in found if fields.items() <= event.items()]

    def wait_for_event(self, name: str, count: int = 1, **fields: object) -> None:
        wait_until(
            lambda: len(self.events(name, **fields)) >= count,
            lambda: f"{count} of {name} {fields}:\n{self._log.read_text()[-2000:]}",
        )

    def type(self, keys: str, prompt: str) -> None:
        """Type `keys`, and wait until the prompt contains exactly `prompt`."""
        self.screen.type(keys)
        self.screen.wait(lambda: self.screen.prompt() == prompt)

    def clear(self) -> None:
        """Clear the screen and the record of seen lines, so that later waits match only new output."""
        self.screen.type(CTRL_L)
        self.screen.wait(lambda: not any(PROMPT.match(line) for line in self.screen.lines()))
        self.screen.seen.clear()
        self.screen.wait(lambda: self.screen.prompt() == "")

    def run(self, keys: str, *patterns: str) -> list[re.Match[str]]:
        """Run a command on a clear screen; wait for lines that match, and the next prompt."""
        self.clear()
        self.screen.type(keys + ENTER)
        found = [self.screen.wait_line(pattern) for pattern in patterns]
        self.screen.wait(lambda: self.screen.prompt() == "")
        return found

    def wait_for_row(self, row: int, pattern: str) -> None:
        self.screen.wait(lambda: re.search(pattern, self.screen.row(row)) is not None)
