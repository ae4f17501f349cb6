"""The prompt's command history: its persistence, and the fuzzy search behind Ctrl-R.

The shells of all nodes share one file of limited size. The format is prompt_toolkit's: a `# TIME` line, then
each line of the command after a `+`. A later `# refused CHECKSUM` line marks a command that must not be
suggested. Shells lock the file while they change it. All file access blocks, so it belongs in a native
thread.
"""

import fcntl
import os
import re
import stat
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import BinaryIO

from prompt_toolkit.auto_suggest import AutoSuggest, Suggestion
from prompt_toolkit.buffer import Buffer
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from prompt_toolkit.history import History

from gossip.common.config.loader import SETTINGS
from gossip.common.presentation.phrases import escape_text
from gossip.common.usage.command_names import is_shell_command
from gossip.common.util.password_redaction import redact_passwords
from gossip.core.redaction import redact_to_hosts
from gossip.features.shell import toolkit
from gossip.features.shell.blocking_io import call_in_thread
from gossip.features.shell.pasting import strip_program
from gossip.server.commands.registry import DETACH_COMMANDS, command_in_line, risk_of, split_words
from gossip.server.log.destinations import Destination
from gossip.server.log.writer import LogWriter

_LOAD_TIMEOUT_S = 3.0
_SAVE_TIMEOUT_S = 1.0  # when the shell ends
_UNSAVED_MAX = 100  # commands that wait for a slow file
_SEARCHED_MAX = 5000  # lines; each key starts a new search
_MATCHES_MAX = 40
FILE_MAX_BYTES = 128 * 1024
_TRIMMED_BYTES = FILE_MAX_BYTES * 3 // 4  # leaves room, so that few commands cause a rewrite
_ENTRY_MAX_BYTES = FILE_MAX_BYTES // 8  # one pasted line must not displace the whole history
_READ_MAX_BYTES = FILE_MAX_BYTES + _UNSAVED_MAX * _ENTRY_MAX_BYTES  # a full file, and a full queue
_ENTRY_START = re.compile(rb"(?=\n# )")
_REFUSAL = b"\n# refused "
_FOREIGN_LINE = re.compile(rb"\n[^#+\r\n\0]")  # a crash can leave zeros in our own file
_SAMPLE_LINES_MIN = 20  # fewer may all be typos
# A receiver, a hook, or a program with arguments. A password there need not look like one.
_PRIVATE_VALUE = re.compile(r"""(?i)(?:notify\.urls?|hooks\.run)["']?[\s=]+[^\s=|>#-]|exec:\s*\S+\s+\S""")
# A webhook, or a place where one is likely: a pipeline, a program's arguments, or an alert setting.
_WEBHOOK_CONTEXT = re.compile(r"(?i)hook|ntfy|notify|exec:|\|")
_WINDOW_CHARS = 1000  # as much as `redact_passwords` reads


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
    node. So are commands with credentials, and lines that are no command, such as those of a pasted log. The
    first failure to save is passed to `warn`.
    """

    def __init__(self, file: HistoryFile | None, loaded: Sequence[str], warn: Callable[[str], None]) -> None:
        super().__init__()
        self._file = file
        self._saved_commands = loaded
        self._warn: Callable[[str], None] | None = warn
        self._writer: LogWriter | None = None
        self._refusals = set() if file is None else set(file.refusals)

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

    def add(self, command: str) -> None:
        """Remember a whole command, unless it is empty or repeats the previous one."""
        if command and self.get_strings()[-1:] != [command]:
            super().append_string(command)

    def append_string(self, string: str) -> None:
        """Ignore a line that prompt_toolkit has accepted. The prompt passes whole commands to `add`.

        One line of a continued command is useless to recall, and `is_safe_to_persist` could miss its
        password.
        """

    def store_string(self, string: str) -> None:
        self._save(string, encode_entry(string))

    def _save(self, command: str, entry: bytes) -> None:
        is_command = bool(command_in_line(strip_program(command)).name)
        if self._writer is not None and is_command and is_safe_to_persist(command):
            self._writer.write(entry)
            if self._writer.dropped:
                self._report_failure(TimeoutError("the file system does not respond"))

    def record_outcome(self, command: str, is_refused: bool) -> None:
        """Remember whether the shell has refused a command, which Up and Ctrl-R recall in either case."""
        refusal = _encode_refusal(command)
        if not is_refused:
            if refusal in self._refusals:
                self._refusals.remove(refusal)
                self.store_string(command)  # clears the file's mark; Up and Enter saves no entry by itself
            return
        self._refusals.add(refusal)
        self._save(command, refusal)

    def was_refused(self, command: str) -> bool:
        return _encode_refusal(command) in self._refusals

    def _report_failure(self, error: OSError | None) -> None:
        if error is not None and self._warn is not None:
            self._warn(_format_failure(error))
            self._warn = None


class HistorySuggestion(AutoSuggest):
    """Suggest the latest command that begins with the typed text, except those that the shell refused."""

    def __init__(self, history: ShellHistory) -> None:
        self._history = history

    def get_suggestion(self, buffer: Buffer, document: Document) -> Suggestion | None:
        """Return the rest of that command, or None if there is nothing to add."""
        typed = document.text.rpartition("\n")[2]
        if not typed.strip():
            return None
        for command in reversed(self._history.get_strings()):
            for line in reversed(command.splitlines()):
                if line == typed:  # refused or not, it adds nothing, and Right must not complete another line
                    return None
                if line.startswith(typed) and not self._history.was_refused(command):
                    return Suggestion(line.removeprefix(typed))
        return None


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
    """The state of an incremental history search, which is active from `begin` until `accept` or `cancel`.

    The buffer holds the letters to search for, until the user chooses a match in the menu and edits it. From
    then on `is_editing` is set, and the buffer holds the wanted line. Emptying it starts a new search.
    """

    def __init__(self) -> None:
        self.is_on = False
        self.is_editing = False
        self._before = Document()
        self._menu = toolkit.TrackedMenu()

    def begin(self, buffer: Buffer) -> None:
        """Start searching for the buffer's text, remembering it for `cancel`."""
        self.is_on = True
        self.is_editing = False
        self._menu = toolkit.TrackedMenu()
        self._before = buffer.document
        buffer.cursor_position = len(buffer.text)
        self.refresh(buffer)

    def refresh(self, buffer: Buffer) -> None:
        """Update the menu of matches, synchronously, because an Enter could overtake a task."""
        if not self.is_on or self._menu.reopen_if_unedited(buffer):
            return
        if not buffer.text:
            self.is_editing = False
        elif self._menu.has_choice():
            self.is_editing = True
        self._menu.show(buffer, list(buffer.completer.get_completions(buffer.document, CompleteEvent())))

    def accept(self, buffer: Buffer) -> None:
        """End the search with the edited line, or else the selected or first match, without running it."""
        self.is_on = False
        if (match := toolkit.selected_completion(buffer)) is not None:
            text = buffer.text if self.is_editing else match
            buffer.document = Document(text, len(text))
            if text != match:
                toolkit.show_menu(buffer, [])

    def cancel(self, buffer: Buffer) -> None:
        """End the search and restore the text that the buffer had before it."""
        self.is_on = False
        buffer.document = self._before


def has_credentials(line: str) -> bool:
    """Return whether a command sets receivers or a program's arguments, or has what looks like a password.

    A webhook's key need not look like one. So every URL with a path counts where a webhook is likely, and in
    a mistyped command or setting.
    """
    windows = (line[at : at + _WINDOW_CHARS] for at in range(0, len(line), _WINDOW_CHARS // 2))
    if _PRIVATE_VALUE.search(line) or any(redact_passwords(text, ()) != text for text in windows):
        return True
    name = command_in_line(line).name
    key = "".join(split_words(line)[1:2]).partition("=")[0]
    is_known = (key in SETTINGS or key.startswith(("tags.", "checks."))) if name == "set" else bool(name)
    may_have_webhook = not is_known or _WEBHOOK_CONTEXT.search(line) is not None
    return may_have_webhook and redact_to_hosts(line) != line


def is_safe_to_persist(line: str) -> bool:
    """Return whether a command may be saved: it must not hold credentials, or stop or endanger a node."""
    line = strip_program(line)
    return not (risk_of(line) or command_in_line(line).name in DETACH_COMMANDS or has_credentials(line))


def encode_entry(command: str) -> bytes:
    """Return a command as an entry of the file, with the current time."""
    lines = "".join(f"+{line}\n" for line in command.split("\n"))
    return f"\n# {datetime.now()}\n{lines}".encode("utf-8", "replace")


def _encode_refusal(command: str) -> bytes:
    """Return the entry that marks a command as refused."""
    return b"%s%08x\n" % (_REFUSAL, zlib.crc32(command.encode("utf-8", "replace")))


def _find_refusals(entries: Iterable[bytes]) -> set[bytes]:
    """Return the marks of the commands that were refused when they were last saved."""
    refusals: set[bytes] = set()
    for entry in entries:
        if entry.startswith(_REFUSAL):
            refusals.add(entry)
        else:
            refusals.discard(_encode_refusal(_decode_entry(entry)))
    return refusals


def _decode_entry(entry: bytes) -> str:
    lines = entry.decode("utf-8", "replace").split("\n")
    return "\n".join(line[1:] for line in lines if line.startswith("+"))


class HistoryFile(Destination):
    """The file at `path`. It is opened for each access, because it may have been deleted or replaced."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.refusals: set[bytes] = set()  # as `load` found them

    def load(self) -> list[str]:
        """Create or clean the file, and return its commands, oldest first. Raise OSError."""
        with self._open_locked() as file:
            entries = _clean(file)
        self.refusals = _find_refusals(entries)
        return list(filter(None, map(_decode_entry, entries)))

    def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
        """Append results of `encode_entry`, and remove the oldest entries if the file gets too large."""
        try:
            with self._open_locked() as file:
                file.seek(0, os.SEEK_END)
                file.writelines(entry for entry in lines if len(entry) <= _ENTRY_MAX_BYTES)
                if file.tell() > FILE_MAX_BYTES:
                    _clean(file)
        except OSError as error:
            return 0, error
        return len(lines), None

    def close(self) -> None:
        """Do nothing: no descriptor stays open."""

    @contextmanager
    def _open_locked(self) -> Iterator[BinaryIO]:
        path = os.path.expanduser(self._path)
        if path.startswith("~"):
            raise OSError(f"{path}: this user has no home directory")
        os.makedirs(os.path.dirname(path) or ".", mode=0o700, exist_ok=True)
        with open(path, "r+b", opener=_open_private_file) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if _is_foreign(file):
                raise OSError(
                    f"{path} was written by another program, and is left unchanged; "
                    "set shell.history to another file"
                )
            yield file


def _open_private_file(path: str, flags: int) -> int:
    """Open a regular file, or create it so that other users cannot read it. Raise OSError."""
    fd = os.open(path, flags | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY, 0o600)
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(f"{path} is not a regular file")
    return fd


def _is_foreign(file: BinaryIO) -> bool:
    """Return whether the start or the end of a file shows that another program has written to it.

    Programs such as pgcli use the same format, so a file is also foreign if it has many distinct lines and
    hardly any of them is one of our commands. Those programs have `help`, `set` and `exit` too.
    """
    head = b"\n" + file.read(FILE_MAX_BYTES)
    file.seek(max(file.tell(), file.seek(0, os.SEEK_END) - FILE_MAX_BYTES))
    if _FOREIGN_LINE.search(head) or _FOREIGN_LINE.search(file.read(FILE_MAX_BYTES)):
        return True
    lines = {strip_program(_decode_entry(entry)).strip() for entry in _ENTRY_START.split(head)} - {""}
    names = [line.split()[0] for line in lines]
    has_setting = any(word in SETTINGS for line in lines for word in line.split()[1:2])
    # Such a file is ours, even if a log was pasted by accident.
    if len(names) < _SAMPLE_LINES_MIN or "members" in names or has_setting:
        return False
    ours = [name for name in names if is_shell_command(name) and name not in ("help", "set", "exit", "quit")]
    return len(ours) < len(names) / 10


def _clean(file: BinaryIO) -> list[bytes]:
    """Remove unsafe entries, and trim a file that is too large. Return the remaining entries.

    Refused commands go first, and then the oldest. The lines of a pasted diff or shell trace begin with `+`,
    which is a command, and would otherwise displace all that the user has typed.

    The file is rewritten in place, which preserves its lock, its owner and any links to it.
    """
    size = file.seek(0, os.SEEK_END)
    start = file.seek(max(0, size - _READ_MAX_BYTES))
    entries = _ENTRY_START.split(file.read(_READ_MAX_BYTES))[1 if start else 0 :]  # the first may be cut
    if size > FILE_MAX_BYTES:
        refusals = _find_refusals(entries)
        commands = (entry for entry in entries if not entry.startswith(_REFUSAL))
        accepted = b"".join(each for each in commands if _encode_refusal(_decode_entry(each)) not in refusals)
        entries = _ENTRY_START.split(accepted[-_TRIMMED_BYTES:])[1:]  # the first is empty or cut
    safe = set(filter(is_safe_to_persist, set(map(_decode_entry, entries))))
    retained = [entry for entry in entries if _decode_entry(entry) in safe]
    if sum(map(len, retained)) != size:
        file.seek(0)
        file.writelines(retained)
        file.truncate()
    return retained
