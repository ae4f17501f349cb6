"""The one way to write for the screen. No locale and no reader that leaves can make it fail.

What an encoding lacks is written as in JSON: `\u6771` for 東. So a line of JSON stays one. Tables are aligned
for screens and for documents.
"""

from __future__ import annotations

import codecs
import os
import sys
from collections.abc import Iterable
from typing import Any, Final, TextIO

from gossip.core.text import in_place, reason_of
from gossip.util.program import named_here

_PLAIN: Final = {"…": "...", "–": "-", "—": "-", "‘": "'", "’": "'", "“": '"', "”": '"', "█": "#", "░": "."}
_to_utf16: Final = codecs.getencoder("utf-16-be")  # loaded now: a name outside ASCII may come much later
_SUBSTITUTE, _ESCAPE = "gossipd.substitute", "gossipd.escape"


def _substitute(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    text = error.object[error.start : error.end]
    return "".join(_PLAIN.get(character) or escaped(character) for character in text), error.end


def _escape(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return escaped(error.object[error.start : error.end]), error.end


def escaped(text: str) -> str:
    """Escape characters as JSON does: as a surrogate pair beyond U+FFFF."""
    units = _to_utf16(text, "surrogatepass")[0].hex()
    return "".join(f"\\u{units[at : at + 4]}" for at in range(0, len(units), 4))


codecs.register_error(_SUBSTITUTE, _substitute)
codecs.register_error(_ESCAPE, _escape)


def put(lines: Iterable[str]) -> None:
    """Print lines. It is no error if the reader, such as `head`, has read enough."""
    put_on(sys.stdout, lines)


def put_on(stream: TextIO | None, lines: Iterable[str]) -> None:
    try:
        write(stream, lines)
    except BrokenPipeError:
        discard(stream)


def complain(text: object) -> None:
    """Tell on standard error what is wrong, in a line that begins with the program's name."""
    note(f"gossipd: {named_here(str(text))}")


def note(line: str) -> None:
    """Print a line on standard error, where it doesn't get into a command's output."""
    put_on(sys.stderr, [line])


def write(stream: TextIO | None, lines: Iterable[str]) -> None:
    """Write lines; raise BrokenPipeError if nobody reads them. The stream is None if it is closed.

    The program ends if its output has no room, as on a full disk.
    """
    if stream is None:
        return
    shown = (fitting(line, stream.encoding) for line in lines)
    if stream.isatty():
        shown = (line if _is_json(line) else in_place(line) for line in shown)
    try:
        stream.write("".join(f"{line}\n" for line in shown))
        stream.flush()
    except BrokenPipeError:
        raise
    except OSError as error:
        discard(stream)
        if stream is sys.stdout:
            complain(f"the output can't be written ({reason_of(error)})")
            sys.exit(1)


def fitting(text: str, encoding: str | None) -> str:
    """Return a text as an encoding can write it. Programs expect JSON in UTF-8, so it is ASCII elsewhere."""
    name = codecs.lookup(encoding or "utf-8").name
    if _is_json(text):
        name = "utf-8" if name == "utf-8" else "ascii"
        return text.encode(name, _ESCAPE).decode(name)
    return text.encode(name, _SUBSTITUTE).decode(name)


def _is_json(line: str) -> bool:
    return line.startswith(("{", "["))


def discard(stream: Any) -> None:
    """Point a stream without a reader at the null device, because Python flushes it again at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def finish_output() -> None:
    """Write what is left. If nobody can read it, drop it, or Python tries again and exits with status 120."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            discard(stream)
