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

from gossip.core.text import describe_error, isolate_rtl
from gossip.util.program import adapt_commands

_ASCII_SUBSTITUTES: Final = {
    "…": "...",
    "–": "-",
    "—": "-",
    "‘": "'",
    "’": "'",
    "“": '"',
    "”": '"',
    "█": "#",
    "░": ".",
}
_to_utf16: Final = codecs.getencoder("utf-16-be")  # loaded now: a name outside ASCII may come much later
_SUBSTITUTE, _ESCAPE = "gossipd.substitute", "gossipd.escape"


def _substitute(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    text = error.object[error.start : error.end]
    return "".join(
        _ASCII_SUBSTITUTES.get(character) or json_escape(character) for character in text
    ), error.end


def _escape(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return json_escape(error.object[error.start : error.end]), error.end


def json_escape(text: str) -> str:
    """Escape characters as JSON does: as a surrogate pair beyond U+FFFF."""
    units = _to_utf16(text, "surrogatepass")[0].hex()
    return "".join(f"\\u{units[at : at + 4]}" for at in range(0, len(units), 4))


codecs.register_error(_SUBSTITUTE, _substitute)
codecs.register_error(_ESCAPE, _escape)


def print_lines(lines: Iterable[str]) -> None:
    """Print lines. It is no error if the reader, such as `head`, has read enough."""
    print_lines_to(sys.stdout, lines)


def print_lines_to(stream: TextIO | None, lines: Iterable[str]) -> None:
    try:
        write_lines(stream, lines)
    except BrokenPipeError:
        redirect_to_null(stream)


def print_error(text: object) -> None:
    """Tell on standard error what is wrong, in a line that begins with the program's name."""
    print_note(f"gossipd: {adapt_commands(str(text))}")


def print_note(line: str) -> None:
    """Print a line on standard error, where it doesn't get into a command's output."""
    print_lines_to(sys.stderr, [line])


def write_lines(stream: TextIO | None, lines: Iterable[str]) -> None:
    """Write lines; raise BrokenPipeError if nobody reads them. The stream is None if it is closed.

    The program ends if its output has no room, as on a full disk.
    """
    if stream is None:
        return
    shown = (make_encodable(line, stream.encoding) for line in lines)
    if stream.isatty():
        shown = (line if _is_json(line) else isolate_rtl(line) for line in shown)
    try:
        stream.write("".join(f"{line}\n" for line in shown))
        stream.flush()
    except BrokenPipeError:
        raise
    except OSError as error:
        redirect_to_null(stream)
        if stream is sys.stdout:
            print_error(f"the output can't be written ({describe_error(error)})")
            sys.exit(1)


def make_encodable(text: str, encoding: str | None) -> str:
    """Return a text as an encoding can write it. Programs expect JSON in UTF-8, so it is ASCII elsewhere."""
    name = codecs.lookup(encoding or "utf-8").name
    if _is_json(text):
        name = "utf-8" if name == "utf-8" else "ascii"
        return text.encode(name, _ESCAPE).decode(name)
    return text.encode(name, _SUBSTITUTE).decode(name)


def _is_json(line: str) -> bool:
    return line.startswith(("{", "["))


def redirect_to_null(stream: Any) -> None:
    """Point a stream without a reader at the null device, because Python flushes it again at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def flush_output() -> None:
    """Write what is left. If nobody can read it, drop it, or Python tries again and exits with status 120."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            redirect_to_null(stream)
