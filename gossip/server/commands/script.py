r"""Read the commands of a script, so that each runs either whole or not at all.

A near miss of a continuation, such as `event deploy v42\`, is a valid command by itself. Only the next line
shows the mistake: no command begins with a dash, so `--tag role=web` must be the rest of that command. The
reader therefore looks ahead, but only at input that has arrived, because the writer may be waiting for the
command's output.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from select import select  # noqa: TID251 - it only polls, and `call` runs without gevent
from typing import Final

from gossip.common.util.text_lines import split_chunks
from gossip.core.text import is_encodable
from gossip.server.commands import continuation
from gossip.server.commands.registry import LINE_MAX

MISPLACED_BACKSLASH: Final = (
    "the command seems to go on in another line; to continue a command, end its line with a space and one "
    "backslash, without a comment"
)
PART_OF_REFUSED: Final = "it seems to belong to the refused command above"
_LINE_READ_MAX_BYTES: Final = 1 << 20  # even a line that is too long to run is read, to see how it ends


class ScriptFault(Enum):
    """Why a command in a script must not run."""

    TOO_LONG = auto()
    NOT_UTF8 = auto()
    NOT_CONTINUED = auto()
    MISPLACED_BACKSLASH = auto()
    PART_OF_REFUSED = auto()


# Why a command was not run, for the faults that every reader of scripts words alike.
FAULT_REASONS: Final = {
    ScriptFault.NOT_CONTINUED: continuation.NOT_CONTINUED,
    ScriptFault.MISPLACED_BACKSLASH: MISPLACED_BACKSLASH,
    ScriptFault.PART_OF_REFUSED: PART_OF_REFUSED,
}


class _Lines:
    """The lines of the `chunks` that are read from the descriptor `source`. `number` counts those taken."""

    def __init__(self, chunks: Iterable[bytes], source: int) -> None:
        self.number = 0
        self._batches = split_chunks(chunks, _LINE_READ_MAX_BYTES)
        self._source = source
        self._arrived: deque[bytes] = deque()
        self._unfinished = b""

    def take(self) -> bytes | None:
        """Wait for the next line and return it, or None at the end of the input."""
        while not self._arrived:
            if not self._read_chunk():
                return None
        self.number += 1
        return self._arrived.popleft()

    def count_until_rest(self, text: str) -> int:
        """Return how many lines ahead the command `text` evidently goes on, or 0. Never waits.

        The evidence is an option without a command. If `text` would continue at the prompt, further values
        and near misses may come first, because the slip is usually on every line.
        """
        looks_continued = continuation.find_typed_start(text) is not None
        for ahead in range(continuation.LOOK_AHEAD_LINES):
            line = continuation.shorten_overlong(_decode(self._peek(ahead)).lstrip())
            if line.startswith("-"):
                return ahead + 1
            if ahead >= len(self._arrived):
                break
            if not line or line.startswith("#"):
                continue
            if not looks_continued:
                break
            if not continuation.begins_command(line):
                if " --" in line:
                    return ahead + 1
            elif not continuation.continues_only_at_prompt(line):
                break
        return 0

    def _peek(self, ahead: int) -> bytes:
        """Return as much of a later line as has arrived."""
        while ahead >= len(self._arrived):
            is_readable = bool(select([self._source], [], [], 0)[0])
            if not (is_readable and self._read_chunk()):
                return self._unfinished
        return self._arrived[ahead]

    def _read_chunk(self) -> bool:
        batch = next(self._batches, None)
        if batch is None:
            return False
        lines, self._unfinished = batch
        for line in lines:
            if line is None:  # its end is unknown, so assume that it continues
                line = b"x" * LINE_MAX + b" \\"
            self._arrived.append(line)
        return True


def read_script(chunks: Iterable[bytes], source: int) -> Iterator[tuple[int, str | ScriptFault]]:
    """Yield each command as soon as it is complete, after the number of its first line.

    Each of the `chunks` is one read from the descriptor `source`. A fault in any line of a command replaces
    the whole command. Raises UnreadableError as `split_chunks` does.
    """
    lines = _Lines(chunks, source)
    while (first := lines.take()) is not None:
        number = lines.number
        command, last = _read_command(first, lines)
        yield number, command
        if isinstance(command, ScriptFault):
            for skipped in _skip_rest(last, lines, is_first=lines.number == number):
                yield skipped, ScriptFault.PART_OF_REFUSED


def _read_command(line: bytes, lines: _Lines) -> tuple[str | ScriptFault, bytes]:
    """Return the command that begins with `line`, or its first fault, and the last line that was taken."""
    start = ""
    while len(line) <= LINE_MAX:
        text = continuation.join_line(start, _decode(line))
        longer_start = continuation.find_script_start(text)
        if longer_start is None:
            return _find_fault(start, text, lines) or text, line
        start = longer_start
        if len(start) > LINE_MAX:
            break
        line = lines.take() or b""
    return ScriptFault.TOO_LONG, line


def _find_fault(start: str, text: str, lines: _Lines) -> ScriptFault | None:
    """Return why the command `text` must not run, or None. `start` is its part before the last line."""
    if len(text) > LINE_MAX:
        return ScriptFault.TOO_LONG
    if continuation.is_abandoned(start, text):
        return ScriptFault.NOT_CONTINUED
    if not is_encodable(text):
        return ScriptFault.NOT_UTF8
    if (start.strip() or continuation.is_near_miss(text)) and lines.count_until_rest(text):
        return ScriptFault.MISPLACED_BACKSLASH
    return None


def _skip_rest(last: bytes, lines: _Lines, *, is_first: bool) -> Iterator[int]:
    """Discard the lines of a refused command that follow its line `last`, or they would run as commands.

    Yield the number of each line that could also have been meant as a command of its own.
    """
    line = continuation.shorten_overlong(_decode(last))
    while True:
        count = lines.count_until_rest(line)
        is_continued = continuation.find_script_start(line) is not None
        # A first line may be a whole command that ends in `C:\`. A later line was meant to continue.
        if not count and (is_continued or (not is_first and continuation.continues_refused_command(line))):
            count = 1
        if not count:
            return
        for _ in range(count):
            is_certain = continuation.find_script_start(line) is not None
            line = continuation.shorten_overlong(_decode(lines.take() or b""))
            if continuation.begins_command(line) and not is_certain:
                yield lines.number
        is_first = False


def _decode(line: bytes) -> str:
    return line.decode("utf-8", "surrogateescape")
