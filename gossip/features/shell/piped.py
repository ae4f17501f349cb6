"""The shell without a terminal: run commands from a pipe or a file, as Pygossip does.

Reads and writes happen in gevent's thread pool, so that a stalled pipe does not block the node.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any, assert_never

from gevent.hub import get_hub
from gevent.socket import wait_read, wait_write
from gevent.util import wrap_errors

from gossip.common.util.terminal import make_encodable
from gossip.common.util.text_file import UnreadableError
from gossip.server.api import NodeApi
from gossip.server.commands.audit import identify_own_user, run_audited
from gossip.server.commands.registry import LINE_MAX, CommandResult, terminal_required_message
from gossip.server.commands.script import FAULT_REASONS, ScriptFault, read_script

_CHUNK_BYTES = 65_536


def run_piped_commands(node: NodeApi, input: IO[Any] | None, output: IO[Any] | None) -> None:
    """Run each line of `input` until it ends, a command stops the node, or a stream fails.

    A stream is None if it was closed when Python started, in which case nothing runs. Stream errors are not
    raised.
    """
    if input is None or output is None:
        return
    try:
        source = input.fileno()
        sink = output.fileno()
        encoding = getattr(output, "encoding", None)
        for number, line in read_script(_read_chunks(source), source):
            result = _run_line(node, line, number)
            _write_lines(sink, result.lines, encoding)
            if result.stop:
                return
    except UnreadableError as error:
        _write_lines(sink, [f"standard input: {error}"], encoding)
    except OSError, ValueError:
        return  # closed or broken: the node runs on without a shell


def _run_line(node: NodeApi, line: str | ScriptFault, number: int) -> CommandResult:
    """Run the command that begins on input line `number`. Views such as `watch` are refused."""
    match line:
        case ScriptFault.TOO_LONG:
            return CommandResult((f"the line is too long: at most {LINE_MAX} bytes",))
        case ScriptFault.NOT_UTF8:
            return CommandResult((f"line {number} isn't valid UTF-8",))
        case ScriptFault.NOT_CONTINUED | ScriptFault.MISPLACED_BACKSLASH | ScriptFault.PART_OF_REFUSED:
            return CommandResult((f"line {number} was not run: {FAULT_REASONS[line]}",))
        case str():
            result = run_audited(node, line, identify_own_user("stdin"))
            return CommandResult((terminal_required_message(result.opens),)) if result.opens else result
        case _:
            assert_never(line)


def _read_chunks(source: int) -> Iterator[bytes]:
    """Yield data from a file descriptor until end of file.

    This bypasses `sys.stdin`, because a thread blocked in it holds a lock that Python needs in order to exit.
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
    """Write lines to a file descriptor, adapted to `encoding`. Only the calling greenlet blocks."""
    rest = "".join(f"{make_encodable(line, encoding)}\n" for line in lines).encode(encoding or "utf-8")
    while rest:
        try:
            rest = rest[_in_thread(os.write, sink, rest) :]
        except BlockingIOError:
            wait_write(sink)


def _in_thread(function: Callable[..., Any], *args: object) -> Any:
    """Call a blocking function in the thread pool and return its result, re-raising any OSError."""
    # The pool prints a traceback for any exception, but a broken pipe is not a bug.
    result = get_hub().threadpool.apply(wrap_errors(OSError, function), args)
    if isinstance(result, OSError):
        raise result
    return result
