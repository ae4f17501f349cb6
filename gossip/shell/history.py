"""TODO: split from gossip/shell/keys.py."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Iterable

from prompt_toolkit.buffer import Buffer, CompletionState
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from prompt_toolkit.history import FileHistory, History, InMemoryHistory

from gossip.commands import as_text
from gossip.commands.registry import DETACH_COMMANDS, command_in_line, risk_of

# The menu under the prompt: completions or, during a search, lines that the user typed before.

_SEARCHED_MAX = 5000  # lines; each key starts a new search
_MATCHES_MAX = 40


def fuzzy_search(letters: str, lines: Iterable[str]) -> list[str]:
    """Return the lines with these letters in this order: the closest letters first, then the newest lines.

    `lines` are oldest first. Upper and lower case are the same.
    """
    # Atomic groups take the next letter and never try another, or a long line would take forever.
    first, rest = re.escape(letters[:1]), (f"(?>.*?{re.escape(letter)})" for letter in letters[1:])
    pattern = re.compile(f"(?=({first}{''.join(rest)}))", re.IGNORECASE)
    newest = dict.fromkeys(reversed(list(lines)[-_SEARCHED_MAX:]))
    spans = {line: min((len(found[1]) for found in pattern.finditer(line)), default=None) for line in newest}
    matching = [(span, line) for line, span in spans.items() if span is not None]
    return [line for _, line in sorted(matching, key=lambda found: found[0])[:_MATCHES_MAX]]


def _is_safe_to_persist(line: str) -> bool:
    """Tell whether a line may be offered at another node: none is that could end or endanger it."""
    return not risk_of(line) and command_in_line(line).name not in DETACH_COMMANDS


class _SafeFileHistory(FileHistory):
    """A history file of all nodes; if its disk is full, the prompt warns once and goes on.

    What could end another node by Up and Enter is remembered only until this shell ends.
    """

    def __init__(self, path: str, warn: Callable[[str], None]) -> None:
        super().__init__(path)
        self._warn: Callable[[str], None] | None = warn

    def load_history_strings(self) -> Iterable[str]:
        return filter(_is_safe_to_persist, super().load_history_strings())

    def store_string(self, string: str) -> None:
        if not _is_safe_to_persist(string):
            return
        try:
            super().store_string(string)
        except OSError as error:
            if self._warn is not None:
                self._warn(f"can't save the history: {as_text.escape_text(str(error))}")
            self._warn = None


def open_history(path: str, warn: Callable[[str], None]) -> tuple[History, str]:
    """Open the history file; if that fails, return a history in memory, and a line that says why."""
    if not path:
        return InMemoryHistory(), ""
    expanded = os.path.expanduser(path)
    try:
        if expanded.startswith("~"):
            raise ValueError(f"{path}: this user has no home")
        os.makedirs(os.path.dirname(expanded) or ".", mode=0o700, exist_ok=True)
        # Other users mustn't read what was typed.
        fd = os.open(expanded, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NONBLOCK, 0o600)
        with os.fdopen(fd) as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):  # reading a pipe could wait forever
                raise ValueError(f"{expanded} is not a regular file")
    except (OSError, ValueError) as error:
        return InMemoryHistory(), f"can't save the history: {as_text.escape_text(str(error))}"
    return _SafeFileHistory(expanded, warn), ""


class HistorySearch:
    """A search in the history; it is on from `begin` until `take` or `leave`."""

    def __init__(self) -> None:
        self.is_on = False
        self._before = Document()

    def begin(self, buffer: Buffer) -> None:
        """Begin to search for what the prompt contains, now and as the user types on."""
        self.is_on, self._before = True, buffer.document
        buffer.cursor_position = len(buffer.text)
        self.refresh(buffer)

    def refresh(self, buffer: Buffer) -> None:
        """Show the matches at once, because an Enter could overtake a task."""
        if self.is_on and buffer.completer is not None:
            found = list(buffer.completer.get_completions(buffer.document, CompleteEvent()))
            buffer.complete_state = CompletionState(buffer.document, found) if found else None

    def accept(self, buffer: Buffer) -> None:
        """End the search and put the chosen or first match into the prompt; the next Enter runs it."""
        state = buffer.complete_state
        self.is_on = False
        if state is not None:
            text = (state.current_completion or state.completions[0]).text
            buffer.document = Document(text, len(text))

    def cancel(self, buffer: Buffer) -> None:
        self.is_on = False
        buffer.document = self._before
