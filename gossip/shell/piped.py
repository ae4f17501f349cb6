"""TODO: split from gossip/shell/local.py."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any

from gevent.hub import get_hub
from gevent.socket import wait_read, wait_write
from gevent.util import wrap_errors

from gossip.api import NodeApi
from gossip.commands.registry import LINE_MAX, CommandResult, run_command, terminal_required_message
from gossip.util.terminal import make_encodable
from gossip.util.text_file import UnreadableError, split_lines

_CHUNK_BYTES = 65_536


# The shell without a terminal: runs the lines of a pipe or a file, as Pygossip does.


def run_piped_commands(console: NodeApi, input: IO[Any] | None, output: IO[Any] | None) -> None:
    """Run each line of the input until it ends, a command stops the node, or the output breaks.

    A stream is None if it was closed when Python started.
    """
    if input is None or output is None:
        return
    try:
        source, sink, encoding = input.fileno(), output.fileno(), getattr(output, "encoding", None)
        for number, line in enumerate(split_lines(_read_chunks(source), LINE_MAX), 1):
            result = _run_line(console, line, number)
            _write_lines(sink, result.lines, encoding)
            if result.stop:
                return
    except UnreadableError as error:
        _write_lines(sink, [f"standard input: {error}"], encoding)
    except (OSError, ValueError):
        return  # closed or broken: the node runs on without a shell


def _run_line(console: NodeApi, raw: bytes | None, number: int) -> CommandResult:
    if raw is None:
        return CommandResult((f"the line is too long: at most {LINE_MAX} bytes",))
    try:
        result = run_command(console, raw.decode("utf-8"))
    except UnicodeDecodeError:
        return CommandResult((f"line {number} isn't valid UTF-8",))
    return CommandResult((terminal_required_message(result.opens),)) if result.opens else result


def _read_chunks(source: int) -> Iterator[bytes]:
    """Yield what comes, until the stream ends.

    This reads the descriptor, not `sys.stdin`: a thread that waits in `sys.stdin` holds a lock that Python
    needs to exit.
    """
    while True:
        try:
            chunk = _in_thread(os.read, source, _CHUNK_BYTES)
        except BlockingIOError:  # another process made the shared pipe non-blocking
            wait_read(source)
            continue
        if not chunk:
            return
        yield chunk


def _write_lines(sink: int, lines: Iterable[str], encoding: str | None) -> None:
    """Write lines in a thread, so that a slow reader doesn't block the node."""
    rest = "".join(f"{make_encodable(line, encoding)}\n" for line in lines).encode(encoding or "utf-8")
    while rest:
        try:
            rest = rest[_in_thread(os.write, sink, rest) :]
        except BlockingIOError:
            wait_write(sink)


def _in_thread(call: Callable[..., Any], *args: object) -> Any:
    """Make a blocking call in a thread, so that other greenlets can run."""
    # The pool would print a traceback of what is raised there, but a broken pipe isn't a bug.
    found = get_hub().threadpool.apply(wrap_errors(OSError, call), args)
    if isinstance(found, OSError):
        raise found
    return found
