"""Write to standard output and standard error. All output for people goes through this module.

Printing does not fail because of the locale or because the reader has closed the pipe. Characters that the
stream's encoding lacks are replaced by ASCII look-alikes or JSON escapes, so a line of JSON stays valid.
"""

import atexit
import codecs
import os
import sys
from collections.abc import Iterable
from typing import Any, Final, TextIO

from gossip.common.util.journal import PRIORITY_PREFIXES, is_journal
from gossip.common.util.program import adapt_commands
from gossip.core.text import describe_error, isolate_rtl, printable

_ASCII_SUBSTITUTES: Final = {
    "…": "...",
    "–": "-",
    "—": "-",
    "‘": "'",
    "’": "'",
    "“": '"',
    "”": '"',
    **dict(zip("▁▂▃▄▅▆▇█", "__--==##", strict=True)),
    "░": ".",
}
_to_utf16: Final = codecs.getencoder("utf-16-be")  # load the codec now; it may be needed much later
_SUBSTITUTE = "gossipd.substitute"
ESCAPE_ERRORS = "gossipd.escape"  # for `str.encode`
_is_interrupted = False


def _substitute(error: UnicodeError) -> tuple[str, int]:
    """Codec error handler: replace unencodable characters with ASCII look-alikes, or else JSON escapes."""
    assert isinstance(error, UnicodeEncodeError)
    text = error.object[error.start : error.end]
    return "".join(
        _ASCII_SUBSTITUTES.get(character) or json_escape(character) for character in text
    ), error.end


def _escape(error: UnicodeError) -> tuple[str, int]:
    """Codec error handler: replace unencodable characters with JSON escapes."""
    assert isinstance(error, UnicodeEncodeError)
    return json_escape(error.object[error.start : error.end]), error.end


def json_escape(text: str) -> str:
    """Return every character of `text` as a JSON Unicode escape, using surrogate pairs beyond U+FFFF."""
    units = _to_utf16(text, "surrogatepass")[0].hex()
    return "".join(f"\\u{units[at : at + 4]}" for at in range(0, len(units), 4))


codecs.register_error(_SUBSTITUTE, _substitute)
codecs.register_error(ESCAPE_ERRORS, _escape)


def print_lines(lines: Iterable[str]) -> None:
    """Print lines on standard output. A reader that has exited, such as `head`, is not an error."""
    print_lines_to(sys.stdout, lines)


def print_lines_to(stream: TextIO | None, lines: Iterable[str]) -> None:
    """Like `write_lines`, but after a broken pipe, silently discard this and all later output.

    For the exception, see `keep_output_after_interrupt`.
    """
    lines = list(lines)
    try:
        write_lines(stream, lines)
    except BrokenPipeError:
        if _is_interrupted and stream is sys.stdout:
            print_lines_to(sys.stderr, lines)
        else:
            redirect_to_null(stream)


def keep_output_after_interrupt() -> None:
    """From now on, print on standard error what standard output has no reader for. Safe in a signal handler.

    Ctrl-C reaches every program of a pipeline. In `load | tee FILE`, tee exits at once, and the report that
    `load` then prints would be lost. Unlike with `| head`, the user has not asked for that.
    """
    global _is_interrupted
    _is_interrupted = True
    atexit.register(flush_output)  # the lines also remain in the buffer of standard output


def print_error(text: object, level: str = "error") -> None:
    """Print `gossipd: TEXT` on standard error, escaping all control characters but the newline.

    `level` is the priority in systemd's journal.
    """
    lines = adapt_commands(str(text)).split("\n")
    print_note("gossipd: " + "\n".join(map(printable, lines)), level)


def print_note(line: str, level: str = "info") -> None:
    """Print a line on standard error, so that it stays out of a command's output.

    If standard error is systemd's journal, the line gets the priority of the log level `level`.
    """
    prefix = PRIORITY_PREFIXES[level] if is_journal(2) else ""
    print_lines_to(sys.stderr, [prefix + part for part in line.split("\n")])


def write_lines(stream: TextIO | None, lines: Iterable[str]) -> None:
    """Write and flush lines, adding newlines. Does nothing if `stream` is None, which means closed.

    Raises BrokenPipeError if the reader has exited. After any other error, such as a full disk, the stream is
    redirected to the null device; if it is standard output, the program also exits with status 1.
    """
    if stream is None:
        return
    output = (make_encodable(line, stream.encoding) for line in lines)
    if stream.isatty():
        output = (line if _is_json(line) else isolate_rtl(line) for line in output)
    try:
        stream.write("".join(f"{line}\n" for line in output))
        stream.flush()
    except BrokenPipeError:
        raise
    except OSError as error:
        redirect_to_null(stream)
        if stream is sys.stdout:
            print_error(f"the output can't be written ({describe_error(error)})")
            sys.exit(1)


def make_encodable(text: str, encoding: str | None) -> str:
    """Return `text` with substitutes for the characters that `encoding` lacks.

    Programs expect JSON in UTF-8, so for any other encoding a line of JSON is escaped to pure ASCII.
    """
    name = codecs.lookup(encoding or "utf-8").name
    if _is_json(text):
        name = "utf-8" if name == "utf-8" else "ascii"
        return text.encode(name, ESCAPE_ERRORS).decode(name)
    return text.encode(name, _SUBSTITUTE).decode(name)


def _is_json(line: str) -> bool:
    return line.startswith(("{", "["))


def redirect_to_null(stream: Any) -> None:
    """Point a broken stream at the null device, so that Python's flush at exit does not fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def flush_output() -> None:
    """Flush the standard streams, discarding what cannot be written; else Python exits with status 120."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            redirect_to_null(stream)
