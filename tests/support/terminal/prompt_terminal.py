"""The prompt of a fake node in a real terminal."""

import re
import signal
import sys
from pathlib import Path

from tests.support.terminal import emulator

HOST_SCRIPT = Path(__file__).with_name("prompt_host.py")


class PromptTerminal(emulator.Terminal):
    """A prompt that waits for its first line."""

    def __init__(self, history: Path, **variables: str) -> None:
        command = [sys.executable, str(HOST_SCRIPT), str(history)]
        super().__init__(history.parent, command, rows=60, columns=90, **variables)
        self.wait_prompt("")

    def wait_line(self, pattern: str) -> re.Match[str]:
        """Wait for a line that matches as a whole; return the last such line now on the screen."""
        self.wait(lambda: any(re.fullmatch(pattern, line) for line in self.lines()))
        return [m for line in self.lines() if (m := re.fullmatch(pattern, line))][-1]

    def wait_prompt(self, text: str) -> None:
        self.wait(lambda: self.prompt() == text)

    def emit(self, number: signal.Signals) -> None:
        self.child.send_signal(number)

    def wait_last_line(self) -> str:
        """Return the last line once the process has ended with status 0."""
        assert self.wait_exit() == 0
        return self.lines()[-1]
