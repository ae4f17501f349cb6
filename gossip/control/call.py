"""`gossipd.py call` runs one command at a running node; `gossipd.py attach` opens a shell on it.

Exit status: 0 done; 1 the node refused; 2 the command or its arguments are wrong, or several nodes are
running and the user chose none; 3 there is no node, or it went away.

Scripts run `call` every few seconds, so it must start fast: this module imports only the standard library and
a little of ours. `attach` imports the rest late.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from queue import Full, Queue
from threading import Thread
from types import SimpleNamespace
from typing import Any

from gossip.config.arguments import CommandLineParser
from gossip.control.client import ControlClient, InvalidRequestError, join_if_plain
from gossip.control.progress import progress_note
from gossip.control.sockets import AmbiguousNodeError, SocketError, connect_to_node
from gossip.core.text import printable
from gossip.util.command_names import OTHER_COMMANDS, READ_ONLY_COMMANDS
from gossip.util.terminal import print_error, print_lines_to, redirect_to_null, write_lines

EXIT_OK, EXIT_REFUSED, EXIT_USAGE, EXIT_NO_NODE = 0, 1, 2, 3
_STOP_S = 90.0  # longer than node.shutdown_s may be
_TRACE_QUEUE_MAX = 500  # lines of a trace that wait for a slow output
_STREAMING_COMMANDS = ("ask",)  # commands that have lines before they end
_CALL_USAGE = "gossipd.py call [NODE] COMMAND [ARGUMENT | OPTION]... [--json] [--socket NODE]"
_CALL_EPILOG = """\
NODE is a node's name, port, ip:port or control socket.
`call help` lists the commands, `call help COMMAND` explains one.
Without a command, it runs the lines of its standard input; # begins a comment.
Exit status: 0 done, 1 refused, 2 wrong usage, 3 no node found."""
_HELP = {"-h": "\0-h", "--help": "\0--help"}  # hidden from argparse
NODE_ARGUMENT_HELP = "the node's name, port, ip:port or control socket; not needed if you run only one node"


def run_call(argv: Sequence[str]) -> int:
    """Run one command at a running node, print the answer, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py call",
        usage=_CALL_USAGE,
        description="Run one command at a running node.",
        epilog=_CALL_EPILOG,
        allow_abbrev=False,
    )
    parser.add_argument("--socket", metavar="NODE", help=NODE_ARGUMENT_HELP)
    # The rest belongs to the command, and the node checks it: also the -h of `call ask df -h`.
    args, words = parser.parse_known_args([*argv[:1], *(_HELP.get(word, word) for word in argv[1:])])
    words = [word.removeprefix("\0") for word in words]
    if words in (["-h"], ["--help"]):
        parser.print_help()
        return EXIT_OK
    if words[:1] == ["--json"]:
        words = [*words[1:], "--json"]
    if args.socket is None and words and _begins_with_node(words):
        args.socket, *words = words
    if not words and (statuses := [_run_script_line(*each, args.socket) for each in _read_stdin_commands()]):
        return next(filter(None, statuses), EXIT_OK)
    if not any(words) or not words[0].strip() or words[0].startswith("--"):
        parser.error(f"expected a command, such as members; got {' '.join(words) or 'nothing'}")
    return _run_remote_command(join_if_plain(words) if len(words) > 1 else words[0], args.socket)


def _begins_with_node(words: Sequence[str]) -> bool:
    """Tell whether a node comes before the command, as `attach` has it."""
    are_commands = [
        word.startswith("+") or word in READ_ONLY_COMMANDS or word in OTHER_COMMANDS for word in words[:2]
    ]
    if words[0].startswith("-") or len(words) == 1 or are_commands[0]:
        return False
    if are_commands[1] and not words[1].isdigit():
        return True
    with suppress(SocketError):  # one of the two is a slip, or a command that only this node has
        connect_to_node(words[0]).close()
        return True
    return False


def _read_stdin_commands() -> Iterator[tuple[int, str | None]]:
    """Yield the commands from standard input as they come, with their line numbers; None is no command."""
    from gossip.commands.registry import LINE_MAX, strip_comment
    from gossip.util.text_file import UnreadableError, split_lines

    if sys.stdin is None or sys.stdin.isatty():
        return
    try:
        source = sys.stdin.fileno()
        for number, line in enumerate(split_lines(iter(lambda: os.read(source, LINE_MAX), b""), LINE_MAX), 1):
            try:
                text = None if line is None else strip_comment(line.decode())
            except UnicodeDecodeError:
                text = None
            if text is None or text:
                yield number, text
    except (OSError, UnreadableError) as error:
        print_error(f"standard input: {error}")


def _run_script_line(number: int, line: str | None, where: str | None) -> int:
    """Run a line of a file, and return the exit status; say which line it was that failed."""
    status = EXIT_USAGE if line is None else _run_remote_command(line, where)
    if status != EXIT_OK:
        print_error(f"line {number} failed" + (": it is too long, or no UTF-8" if line is None else ""))
    return status


def _run_remote_command(line: str | Sequence[str], where: str | None) -> int:
    name, *more = line.split() if isinstance(line, str) else line
    try:
        with (
            progress_note(lambda: _registry().progress_message(line)) as answered,
            closing(ControlClient(connect_to_node(where))) as node,
        ):
            early = (lambda message: _print_lines([message["line"]])) if name in _STREAMING_COMMANDS else None
            outcome = node.request(early, do="run", line=line)
            opens = outcome["opens"]
            if opens.split()[:1] == ["trace"]:
                answered()
                return _stream_trace(node, outcome["lines"], opens.split()[1:])
            if outcome["stop"]:
                with suppress(TimeoutError):
                    while node.read(_STOP_S):  # the node ends the connection once it is down
                        pass
    except SocketError as error:
        if name != "help" and more not in (["-h"], ["--help"]):
            return report_socket_error(error)
        outcome, opens = _run_help_locally(line), ""
    except BrokenPipeError:  # nobody reads the lines that come early
        redirect_to_null(sys.stdout)
        return EXIT_OK
    if opens:
        outcome |= {"lines": [_registry().needs_terminal(opens)], "ok": False}
    _print_result(outcome)
    if outcome["ok"]:
        return EXIT_OK
    return EXIT_USAGE if outcome["is_misuse"] else EXIT_REFUSED


def _run_help_locally(line: str | Sequence[str]) -> dict[str, Any]:
    """Return the outcome of a line that asks for help, which needs no node."""
    from gossip.core.adversary.controller import list_strategies
    from gossip.core.settings import AdversarySettings

    result = _registry().run(SimpleNamespace(strategies=lambda: list_strategies(AdversarySettings())), line)
    return {"lines": result.lines, "ok": result.ok, "is_misuse": result.is_usage_error, "kinds": {}}


def _registry() -> Any:
    from gossip.commands import registry

    return registry


def _stream_trace(node: ControlClient, first: Sequence[str], words: Sequence[str]) -> int:
    traced: Queue[Sequence[str]] = Queue(_TRACE_QUEUE_MAX)
    try:
        _print_lines(first)
        node.request(do="trace", address=words[0], json="--json" in words)
        Thread(target=_queue_trace_lines, args=(node, traced), daemon=True).start()
        while lines := traced.get():
            _print_lines(lines)
    except BrokenPipeError:
        redirect_to_null(sys.stdout)
        return EXIT_OK
    except KeyboardInterrupt:
        return EXIT_OK
    raise node.disconnected_error


def _queue_trace_lines(node: ControlClient, traced: Queue[Sequence[str]]) -> None:
    """Queue the lines of a trace: if a stuck output stopped the reading, the node would disconnect."""
    lost = 0
    while answer := node.read():
        if answer.get("is") != "trace":  # a newer node may send other messages
            continue
        lost += answer["lost"]
        lines = [f"({lost} lines left out)"] if lost else []
        lines += [answer["line"]] if answer["line"] else []
        try:
            traced.put_nowait(lines)
            lost = 0
        except Full:
            lost += 1
    traced.put([])


def _print_result(outcome: dict[str, Any]) -> None:
    """Print data and results to standard output, a refusal to standard error."""
    is_result = outcome["ok"] or "data" in outcome["kinds"].values()
    print_lines_to(sys.stdout if is_result else sys.stderr, map(printable, outcome["lines"]))


def _print_lines(lines: Iterable[str]) -> None:
    write_lines(sys.stdout, map(printable, lines))


def report_socket_error(error: SocketError) -> int:
    print_error(error)
    return EXIT_USAGE if isinstance(error, AmbiguousNodeError | InvalidRequestError) else EXIT_NO_NODE
