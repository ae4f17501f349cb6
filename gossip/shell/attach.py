"""TODO: split from gossip/control/call.py."""

from __future__ import annotations

import argparse
import shlex
import signal
import sys
from collections.abc import Sequence

from gossip.config.arguments import Parser
from gossip.control.call import _WHERE, DONE, _fail
from gossip.control.client import Link
from gossip.control.progress import telling
from gossip.control.sockets import SocketError, find
from gossip.util.program import command

_ATTACH_EPILOG = "quit and Ctrl-D leave the node running; stop stops it."


def attach(argv: Sequence[str], history_file: str, keys: str = "emacs") -> int:
    """Open a shell on a running node in this terminal, and return the exit status."""
    parser = Parser(
        prog="gossipd.py attach", description="Open a shell on a running node.", epilog=_ATTACH_EPILOG
    )
    parser.add_argument("socket", nargs="?", default=argparse.SUPPRESS, metavar="SOCKET", help=_WHERE)
    parser.add_argument("--socket", help=argparse.SUPPRESS)  # as `call` has it
    args = parser.parse_args(argv)
    if not (sys.stdin and sys.stdin.isatty() and sys.stdout and sys.stdout.isatty()):
        parser.error(f"attach needs a terminal; without one, use `{command()} call COMMAND`")
    return _open(args.socket, history_file, keys)


def watch(argv: Sequence[str], keys: str = "emacs") -> int:
    """Show a running node live in this terminal, and return the exit status."""
    parser = Parser(prog="gossipd.py watch", description="Show a running node live, in full screen.")
    parser.add_argument("wanted", nargs="*", metavar="NAME|KEY=VALUE", help="only members with it")
    parser.add_argument("--socket", metavar="NODE", help=_WHERE)
    args = parser.parse_args(argv)
    return _open(args.socket, "", keys, shlex.join(["watch", *args.wanted]))


def _open(where: str | None, history_file: str, keys: str, only: str = "") -> int:
    """Open a shell on a running node, or run `only` one command there."""
    import gevent

    from gossip.shell.prompt import Prompt
    from gossip.shell.remote import RemoteShell

    try:
        with telling(lambda: f"waiting for {where or 'the node'} to answer"):
            sock, again = find(where)
            node = Link(sock, where=again)
    except SocketError as error:
        return _fail(error)
    shell = RemoteShell(node)
    try:
        history_file = history_file if node.hello.get("keeps_history", True) else ""
        prompt = Prompt(shell, history_file=history_file, keys=keys)
        held = gevent.signal_handler(signal.SIGTERM, prompt.close)
        try:
            shell.follow(prompt.tell)
            called = node.address if shell.name() == node.address else f"{shell.name()} ({node.address})"
            banner = [f"attached to {called}; Ctrl-D leaves it running, stop stops it"]
            prompt.run([] if only else banner, only)
        finally:
            held.cancel()
    except SocketError as error:
        return _fail(error)
    finally:
        shell.close()
    return _fail(node.gone) if shell.was_away else DONE
