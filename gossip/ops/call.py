"""`gossipd call`: run a command on a running node through its control socket.

The exit status is 0 on success, 1 if the node refused the command, 2 for a usage error or if several nodes
are running and none was chosen, and 3 if there is no node or the connection was lost.

Scripts run `call` every few seconds, so it must start fast. This module therefore imports
`gossip.server.commands` only on the paths that need it.
"""

import os
import re
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from itertools import islice
from queue import Full, Queue
from select import select
from threading import Thread
from types import SimpleNamespace
from typing import Any

from gossip.common.control.client import ControlClient, InvalidRequestError, require_subscription
from gossip.common.control.progress import progress_note
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import AmbiguousNodeError, connect_to_node
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.usage.command_names import (
    LIVE_COMMANDS,
    READ_ONLY_COMMANDS,
    SHOWING_COMMANDS,
    is_shell_command,
)
from gossip.common.util.folding import fold_departed
from gossip.common.util.terminal import print_error, print_lines_to, print_note, redirect_to_null, write_lines
from gossip.core.text import printable

EXIT_OK = 0
EXIT_REFUSED = 1
EXIT_USAGE = 2
EXIT_NO_NODE = 3
_EXIT_POLL_S = 0.05
_STOP_S = 90.0  # longer than the maximum of node.shutdown_s
_TRACE_QUEUE_MAX = 500  # trace lines buffered while standard output is blocked
_SKIPPED_LISTED_MAX = 10
_CALL_USAGE = "gossipd.py call [NODE] COMMAND [ARGUMENT | OPTION]... [--json] [--socket NODE]"
_CALL_EPILOG = """\
NODE is a node's name, port, ip:port or control socket.
`call help` lists the commands, `call help COMMAND` explains one.
Without a command, the lines of standard input run until one fails.
# starts a comment.
Exit status: 0 success, 1 refused, 2 usage error, 3 no node found."""
_NODE_LOCATION = re.compile(r"\S*[:/]\S+|\d{4,5}")  # an address, a path or a port, but never a command
_HELP = {"-h": "\0-h", "--help": "\0--help"}  # hidden from argparse
NODE_ARGUMENT_HELP = "the node's name, port, ip:port or control socket; optional if only one node is running"
_SELECTION_HELP = """\
On the command line, --socket NODE selects the node by its name, port, ip:port
or control socket. It is optional if only one node is running."""


def run_call(argv: Sequence[str]) -> int:
    """Run the command in `argv` on a running node, print its output, and return the exit status.

    Without a command, run the lines of standard input until one fails.
    """
    parser = CommandLineParser(
        prog="gossipd.py call",
        usage=_CALL_USAGE,
        description="Run one command on a running node.",
        epilog=_CALL_EPILOG,
        allow_abbrev=False,
    )
    parser.add_argument("--socket", metavar="NODE", help=NODE_ARGUMENT_HELP)
    # The remaining words are for the node to parse, including the -h of `call ask df -h`.
    args, words = parser.parse_known_args([*argv[:1], *(_HELP.get(word, word) for word in argv[1:])])
    words = [word.removeprefix("\0") for word in words]
    if words in (["-h"], ["--help"]):
        parser.print_help()
        return EXIT_OK
    if words[:1] == ["--json"]:
        words = [*words[1:], "--json"]
    if args.socket is None and words and _begins_with_node(words):
        args.socket, *words = words
    if not words and (status := _run_script(args.socket)) is not None:
        return status
    if not any(words) or not words[0].strip() or words[0].startswith("--"):
        parser.error(f"expected a command, such as members; got {' '.join(words) or 'nothing'}")
    return _run_remote_command(words if len(words) > 1 else words[0], args.socket)


def _begins_with_node(words: Sequence[str]) -> bool:
    """Return whether the first word selects a node, as in `call web-1 members`, rather than a command.

    If the command names do not settle it, try to connect to a node of that name.
    """
    first, *rest = words
    if not first.strip() or first.startswith("-") or is_shell_command(first.split()[0]):
        return False
    if rest and is_shell_command(rest[0]) and not rest[0].isdigit():
        return True
    if not rest and _NODE_LOCATION.fullmatch(first):
        return True
    with suppress(SocketError):  # one word is a typo, or a command of another version
        connect_to_node(first).close()
        return True
    return False


def _run_script(target: str | None) -> int | None:
    """Run the commands on standard input until one fails, and return the exit status.

    Return None if there is no command, or standard input is a terminal.
    """
    from gossip.common.util.text_file import UnreadableError
    from gossip.server.commands.registry import LINE_MAX, strip_comment
    from gossip.server.commands.script import FAULT_REASONS, ScriptFault, read_script

    if sys.stdin is None or sys.stdin.isatty():
        return None
    status = None

    def read_chunk() -> bytes:
        # After a failure, take only what has arrived: the writer may be waiting for this process to end.
        if status and not select([sys.stdin], [], [], 0)[0]:
            return b""
        return os.read(sys.stdin.fileno(), LINE_MAX)

    try:
        lines = read_script(iter(read_chunk, b""), sys.stdin.fileno())
        commands = (each for each in lines if isinstance(each[1], ScriptFault) or strip_comment(each[1]))
        for number, line in commands:
            if isinstance(line, ScriptFault):
                status = EXIT_USAGE
                fault = FAULT_REASONS.get(line, "it is too long or not valid UTF-8")
                print_error(f"line {number} failed: {fault}")
            elif status := _run_remote_command(strip_comment(line), target):
                print_error(f"line {number} failed")
            if status:
                _report_skipped([number for number, _ in islice(commands, _SKIPPED_LISTED_MAX + 1)])
                break
    except (OSError, UnreadableError) as error:
        print_error(f"standard input: {error}")
        return status or EXIT_USAGE
    return status


def _report_skipped(numbers: Sequence[int]) -> None:
    """Print the line numbers of the commands that follow a failed one. Their text may hold a password."""
    if numbers:
        listed = ", ".join(f"line {number}" for number in numbers[:_SKIPPED_LISTED_MAX])
        rest = " and the rest" if len(numbers) > _SKIPPED_LISTED_MAX else ""
        print_error(f"not run: {listed}{rest}")


def _run_remote_command(line: str | Sequence[str], target: str | None) -> int:
    """Connect to the node `target`, run one command, print its output, and return the exit status.

    `trace` streams until it is interrupted, and `stop` waits until the node is down. Help works without a
    node.
    """
    name, *more = line.split() if isinstance(line, str) else line
    is_help = name == "help" or more in (["-h"], ["--help"])
    is_query = name in SHOWING_COMMANDS and more in ([], ["--json"])
    only_reads = name in READ_ONLY_COMMANDS or is_query or is_help
    try:
        with (
            progress_note(lambda: _progress_message(line)) as cancel_progress,
            closing(ControlClient(connect_to_node(target, only_reads=only_reads))) as client,
        ):
            on_partial = (lambda message: _print_lines([message["line"]])) if name in LIVE_COMMANDS else None
            outcome = client.request(on_partial, do="run", line=line)
            opens = outcome["opens"]
            if opens.split()[:1] == ["trace"]:
                cancel_progress()
                return _stream_trace(client, outcome["lines"], opens.split()[1:])
            if outcome["stop"]:
                outcome |= _wait_until_stopped(client)
    except SocketError as error:
        if not is_help:
            return report_socket_error(error)
        outcome = _run_help_locally(line)
        opens = ""
    except BrokenPipeError:  # standard output was closed during streamed output
        redirect_to_null(sys.stdout)
        return EXIT_OK
    if opens:
        from gossip.server.commands.registry import terminal_required_message

        outcome |= {"lines": [terminal_required_message(opens)], "ok": False}
    if is_help and outcome["ok"] and "--json" not in more:
        outcome["lines"] = [*outcome["lines"], *_SELECTION_HELP.splitlines()]
    elif outcome["is_misuse"] and target is None:
        outcome["lines"] = [*outcome["lines"], *_hint_at_selection(name, more)]
    _print_result(outcome)
    if outcome.get("warning"):
        print_note(printable(outcome["warning"]))
    if name in READ_ONLY_COMMANDS and outcome.get("hint") and os.isatty(2):
        print_note(printable(outcome["hint"]))
    if outcome["ok"]:
        return EXIT_OK
    return EXIT_USAGE if outcome["is_misuse"] else EXIT_REFUSED


def _wait_until_stopped(client: ControlClient) -> dict[str, Any]:
    """Wait until the node closes the connection. Return the fields of the outcome that have changed."""
    changed: dict[str, Any] = {}
    try:
        while message := client.read(_STOP_S):
            if message["is"] == "unsaved":
                changed["warning"] = f"unsaved changes may be lost: {message['reason']}"
                if message["is_unfinished"] and _is_stuck(client):
                    line = f"{client.address} has left, but its process may remain until the disk responds"
                    changed |= {"ok": False, "lines": [line]}
    except TimeoutError:
        line = f"{client.address} has not stopped after {_STOP_S:g} s; check its disk and its log"
        changed |= {"ok": False, "lines": [line]}
    return changed


def _is_stuck(client: ControlClient) -> bool:
    """Wait for the node's process to end, as it does on a slow disk; return whether it is seen to remain."""
    from gossip.common.util.disk import HUNG_S

    # A process that has ended lists one thread until it is reaped. Any other thread is waiting for the disk.
    # `os.pidfd_open` would need no polling, but portable builds of Python, such as conda's, lack it.
    deadline = time.monotonic() + HUNG_S
    with suppress(OSError, AttributeError):  # it has ended, it is in another container, or this is not Linux
        threads = f"/proc/{client.find_local_pid()}/task"
        while len(os.listdir(threads)) > 1:
            if time.monotonic() >= deadline:
                return True
            time.sleep(_EXIT_POLL_S)
    return False


def _hint_at_selection(name: str, arguments: Sequence[str]) -> list[str]:
    """Return a hint if a rejected command looks like an attempt to select a node, as in `leave web-1`."""
    from gossip.server.commands.registry import NONE, REGISTRY, suggest_command

    if name not in REGISTRY:
        is_name = not (arguments or name.isdigit() or is_shell_command(name) or suggest_command(name))
        return [f"no running node of yours is named {name} either"] if is_name else []
    if REGISTRY[name].arity == NONE and arguments and not arguments[0].startswith(("-", "|", ">")):
        return [f"to select a node of this host, use --socket {arguments[0]}"]
    if any(word.partition("=")[0] in ("-c", "--config") for word in arguments):
        return ["a settings file does not select a running node; use --socket NODE"]
    return []


def _run_help_locally(line: str | Sequence[str]) -> dict[str, Any]:
    """Run a help command without a node, and return its result in the form of an `outcome` message."""
    from gossip.core.adversary.controller import list_strategies
    from gossip.core.settings import AdversarySettings
    from gossip.server.commands.registry import run_command

    # Help needs nothing from a node but the names of the adversarial strategies.
    stub_node: Any = SimpleNamespace(strategies=lambda: list_strategies(AdversarySettings()))
    result = run_command(stub_node, line)
    return {"lines": result.lines, "ok": result.ok, "is_misuse": result.is_usage_error, "kinds": {}}


def _progress_message(line: str | Sequence[str]) -> str:
    """Return what a slow command is waiting for. The registry is imported only if that is needed."""
    from gossip.server.commands.registry import progress_message

    return progress_message(line)


def _stream_trace(client: ControlClient, first: Sequence[str], words: Sequence[str]) -> int:
    """Print the lines `first`, then the trace that `words` (an address and options) asks for.

    Return `EXIT_OK` on Ctrl-C or when standard output is closed. Raise SocketError if the node disconnects.
    """
    queue: Queue[Sequence[str]] = Queue(_TRACE_QUEUE_MAX)
    try:
        _print_lines(first)
        require_subscription(client.request(do="trace", address=words[0], json="--json" in words))
        Thread(target=_queue_trace_lines, args=(client, queue), daemon=True).start()
        while lines := queue.get():
            _print_lines(lines)
    except BrokenPipeError:
        redirect_to_null(sys.stdout)
        return EXIT_OK
    except KeyboardInterrupt:
        return EXIT_OK
    raise client.disconnected_error


def _queue_trace_lines(client: ControlClient, queue: Queue[Sequence[str]]) -> None:
    """Read trace messages into a queue until the connection ends, then queue an empty list.

    This runs in its own thread, because the node would disconnect a client that stopped reading while its
    output was blocked. Lines that do not fit in the queue are dropped and counted.
    """
    lost = 0
    while message := client.read():
        if message.get("is") != "trace":  # a newer node may send other messages
            continue
        lost += message["lost"]
        lines = [f"({lost} lines dropped)"] if lost else []
        lines += [message["line"]] if message["line"] else []
        try:
            queue.put_nowait(lines)
            lost = 0
        except Full:
            lost += 1
    queue.put([])


def _print_result(outcome: dict[str, Any]) -> None:
    """Print an `outcome` message: to standard output if it succeeded or has data, else to standard error.

    For a terminal, the rows of long-departed members are folded, and long cells of tables are broken.
    """
    has_data = "data" in outcome["kinds"].values()
    stream = sys.stdout if outcome["ok"] or has_data else sys.stderr
    lines: Sequence[str] = [*map(printable, outcome["lines"])]
    if sys.stdout is not None and sys.stdout.isatty() and not has_data:
        from gossip.common.util.long_cells import fit_to_terminal

        lines = fold_departed(lines, [outcome["kinds"].get(str(number), "") for number in range(len(lines))])
        lines = fit_to_terminal(lines, stream)
    print_lines_to(stream, lines)


def _print_lines(lines: Iterable[str]) -> None:
    """Escape lines and write them to standard output."""
    write_lines(sys.stdout, map(printable, lines))


def report_socket_error(error: SocketError) -> int:
    """Print the error to standard error and return the exit status for it."""
    print_error(error)
    return EXIT_USAGE if isinstance(error, AmbiguousNodeError | InvalidRequestError) else EXIT_NO_NODE
