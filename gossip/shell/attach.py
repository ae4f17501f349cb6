"""TODO: split from gossip/control/call.py."""

from __future__ import annotations

import argparse
import shlex
import signal
import sys
from collections.abc import Sequence

from gossip.config.arguments import CommandLineParser
from gossip.control.call import EXIT_OK, NODE_ARGUMENT_HELP, report_socket_error
from gossip.control.client import ControlClient
from gossip.control.progress import progress_note
from gossip.control.sockets import SocketError, locate_node
from gossip.util.program import program_command

_ATTACH_EPILOG = "quit and Ctrl-D leave the node running; stop stops it."


def run_attach(argv: Sequence[str], history_file: str, keys: str = "emacs") -> int:
    """Open a shell on a running node in this terminal, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py attach", description="Open a shell on a running node.", epilog=_ATTACH_EPILOG
    )
    parser.add_argument(
        "socket", nargs="?", default=argparse.SUPPRESS, metavar="SOCKET", help=NODE_ARGUMENT_HELP
    )
    parser.add_argument("--socket", help=argparse.SUPPRESS)  # as `call` has it
    args = parser.parse_args(argv)
    if not (sys.stdin and sys.stdin.isatty() and sys.stdout and sys.stdout.isatty()):
        parser.error(f"attach needs a terminal; without one, use `{program_command()} call COMMAND`")
    return _open_shell(args.socket, history_file, keys)


def run_watch(argv: Sequence[str], keys: str = "emacs") -> int:
    """Show a running node live in this terminal, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py watch", description="Show a running node live, in full screen."
    )
    parser.add_argument("wanted", nargs="*", metavar="NAME|KEY=VALUE", help="only members with it")
    parser.add_argument("--socket", metavar="NODE", help=NODE_ARGUMENT_HELP)
    args = parser.parse_args(argv)
    return _open_shell(args.socket, "", keys, shlex.join(["watch", *args.wanted]))


def _open_shell(where: str | None, history_file: str, keys: str, only: str = "") -> int:
    """Open a shell on a running node, or run `only` one command there."""
    import gevent

    from gossip.shell.prompt import Prompt
    from gossip.shell.remote import RemoteShell

    try:
        with progress_note(lambda: f"waiting for {where or 'the node'} to answer"):
            sock, again = locate_node(where)
            node = ControlClient(sock, target=again)
    except SocketError as error:
        return report_socket_error(error)
    shell = RemoteShell(node)
    try:
        history_file = history_file if node.hello.get("keeps_history", True) else ""
        prompt = Prompt(shell, history_file=history_file, keys=keys)
        held = gevent.signal_handler(signal.SIGTERM, prompt.close)
        try:
            shell.follow(prompt.notify)
            called = node.address if shell.name() == node.address else f"{shell.name()} ({node.address})"
            banner = [f"attached to {called}; Ctrl-D leaves it running, stop stops it"]
            prompt.run([] if only else banner, only)
        finally:
            held.cancel()
    except SocketError as error:
        return report_socket_error(error)
    finally:
        shell.close()
    return report_socket_error(node.disconnected_error) if shell.left_while_disconnected else EXIT_OK
