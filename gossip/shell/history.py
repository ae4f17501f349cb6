"""The prompt's command history: its file, and the fuzzy search behind Ctrl-R."""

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

_SEARCHED_MAX = 5000  # lines; each key starts a new search
_MATCHES_MAX = 40


def fuzzy_search(letters: str, lines: Iterable[str]) -> list[str]:
    """Return up to 40 distinct lines that contain `letters` as a subsequence, ignoring case.

    `lines` is oldest first, and only the last 5,000 are searched. The tightest matches come first, then the
    newest.
    """
    # Atomic groups prevent backtracking, which would take far too long on a long line.
    first = re.escape(letters[:1])
    rest = (f"(?>.*?{re.escape(letter)})" for letter in letters[1:])
    pattern = re.compile(f"(?=({first}{''.join(rest)}))", re.IGNORECASE)
    newest = dict.fromkeys(reversed(list(lines)[-_SEARCHED_MAX:]))
    spans = {line: min((len(found[1]) for found in pattern.finditer(line)), default=None) for line in newest}
    matching = [(span, line) for line, span in spans.items() if span is not None]
    return [line for _, line in sorted(matching, key=lambda found: found[0])[:_MATCHES_MAX]]


def _is_safe_to_persist(line: str) -> bool:
    """Return whether a line may go into the shared history: it must not stop or endanger a node."""
    return not risk_of(line) and command_in_line(line).name not in DETACH_COMMANDS


class _SafeFileHistory(FileHistory):
    """The history file that the shells of all nodes share. A write error produces one warning.

    Dangerous commands are remembered only until this shell ends, so that Up and Enter cannot stop another
    node.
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
    """Open or create the history file, and return the history and a warning, which is "" on success.

    If `path` is empty or unusable, the history is kept in memory. `warn` reports a later write error.
    """
    if not path:
        return InMemoryHistory(), ""
    expanded = os.path.expanduser(path)
    try:
        if expanded.startswith("~"):
            raise ValueError(f"{path}: this user has no home directory")
        os.makedirs(os.path.dirname(expanded) or ".", mode=0o700, exist_ok=True)
        # Other users must not be able to read the history.
        fd = os.open(expanded, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NONBLOCK, 0o600)
        with os.fdopen(fd) as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):  # reading a pipe could wait forever
                raise ValueError(f"{expanded} is not a regular file")
    except (OSError, ValueError) as error:
        return InMemoryHistory(), f"can't save the history: {as_text.escape_text(str(error))}"
    return _SafeFileHistory(expanded, warn), ""


class HistorySearch:
    """The state of an incremental history search, which is active from `begin` until `accept` or `cancel`."""

    def __init__(self) -> None:
        self.is_on = False
        self._before = Document()

    def begin(self, buffer: Buffer) -> None:
        """Start searching for the buffer's text, remembering it for `cancel`."""
        self.is_on = True
        self._before = buffer.document
        buffer.cursor_position = len(buffer.text)
        self.refresh(buffer)

    def refresh(self, buffer: Buffer) -> None:
        """Update the menu of matches, synchronously, because an Enter could overtake a task."""
        if self.is_on and buffer.completer is not None:
            matches = list(buffer.completer.get_completions(buffer.document, CompleteEvent()))
            buffer.complete_state = CompletionState(buffer.document, matches) if matches else None

    def accept(self, buffer: Buffer) -> None:
        """End the search and put the selected or first match into the buffer, without running it."""
        state = buffer.complete_state
        self.is_on = False
        if state is not None:
            text = (state.current_completion or state.completions[0]).text
            buffer.document = Document(text, len(text))

    def cancel(self, buffer: Buffer) -> None:
        """End the search and restore the text that the buffer had before it."""
        self.is_on = False
        buffer.document = self._before
