"""The prompt's command history: its persistence, and the fuzzy search behind Ctrl-R."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from prompt_toolkit.buffer import Buffer
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from prompt_toolkit.history import History

from gossip.common.presentation.phrases import escape_text
from gossip.features.shell import toolkit
from gossip.features.shell.blocking_io import call_in_thread
from gossip.features.shell.history_file import HistoryFile, encode_entry, is_safe_to_persist
from gossip.server.log.writer import LogWriter

_LOAD_TIMEOUT_S = 3.0
_SAVE_TIMEOUT_S = 1.0  # when the shell ends
_UNSAVED_MAX = 100  # commands that wait for a slow file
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


class ShellHistory(History):
    """The `loaded` commands, oldest first, and those typed since. Adding a command never waits for `file`.

    Dangerous commands are remembered only until this shell ends, so that Up and Enter cannot stop another
    node. So are commands with credentials. The first failure to save is passed to `warn`.
    """

    def __init__(self, file: HistoryFile | None, loaded: Sequence[str], warn: Callable[[str], None]) -> None:
        super().__init__()
        self._file = file
        self._saved_commands = loaded
        self._warn: Callable[[str], None] | None = warn
        self._writer: LogWriter | None = None

    @contextmanager
    def saving(self) -> Iterator[None]:
        """Save the commands that are added during the block, and wait briefly for the file at its end."""
        if self._file is not None:
            self._writer = LogWriter(self._file, _UNSAVED_MAX)
            self._writer.watch_failures(self._report_failure)
        try:
            yield
        finally:
            if self._writer is not None:
                self._writer.close(_SAVE_TIMEOUT_S)

    def load_history_strings(self) -> Iterable[str]:
        return reversed(self._saved_commands)

    def store_string(self, string: str) -> None:
        if self._writer is not None and is_safe_to_persist(string):
            self._writer.write(encode_entry(string))
            if self._writer.dropped:
                self._report_failure(TimeoutError("the file system does not respond"))

    def _report_failure(self, error: OSError | None) -> None:
        if error is not None and self._warn is not None:
            self._warn(_format_failure(error))
            self._warn = None


def _format_failure(error: Exception) -> str:
    return f"can't save the history: {escape_text(str(error))}"


def open_history(path: str, warn: Callable[[str], None]) -> tuple[ShellHistory, str]:
    """Open or create the history file, and return the history and a warning, which is "" on success.

    If `path` is empty or unusable, the history is kept in memory. `warn` reports a later write error. Blocks
    only this greenlet, for at most three seconds.
    """
    if not path:
        return ShellHistory(None, (), warn), ""
    file = HistoryFile(path)
    try:
        return ShellHistory(file, call_in_thread(file.load, _LOAD_TIMEOUT_S), warn), ""
    except TimeoutError as error:  # it may recover, so new commands are still queued for it
        return ShellHistory(file, (), warn), f"can't load the history: {escape_text(path)}: {error}"
    except (OSError, ValueError) as error:
        return ShellHistory(None, (), warn), _format_failure(error)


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
            toolkit.show_menu(buffer, matches)

    def accept(self, buffer: Buffer) -> None:
        """End the search and put the selected or first match into the buffer, without running it."""
        self.is_on = False
        if (text := toolkit.selected_completion(buffer)) is not None:
            buffer.document = Document(text, len(text))

    def cancel(self, buffer: Buffer) -> None:
        """End the search and restore the text that the buffer had before it."""
        self.is_on = False
        buffer.document = self._before
