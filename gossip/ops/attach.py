"""`gossipd attach` and `gossipd watch`: the terminal shell on a node that runs in another process.

The exit statuses are those of `gossip.ops.call`.
"""

import argparse
import json
import os
import shlex
import signal
import sys
from collections.abc import Sequence

import gevent
from msgspec.structs import replace

from gossip.common.config.loader import PartialConfigError, default_file_path, load_settings
from gossip.common.control.client import ControlClient
from gossip.common.control.progress import progress_note
from gossip.common.control.sockets import SocketError
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.program import program_command
from gossip.core.settings import ShellSettings
from gossip.ops.call import EXIT_OK, NODE_ARGUMENT_HELP, report_socket_error

_ATTACH_EPILOG = "quit and Ctrl-D leave the node running; stop shuts it down."


def run_attach(argv: Sequence[str]) -> int:
    """Open a shell on a running node in this terminal, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py attach", description="Open a shell on a running node.", epilog=_ATTACH_EPILOG
    )
    parser.add_argument(
        "socket", nargs="?", default=argparse.SUPPRESS, metavar="SOCKET", help="the same as --socket"
    )
    parser.add_argument("--socket", metavar="NODE", help=NODE_ARGUMENT_HELP)
    args = parser.parse_args(argv)
    if not (sys.stdin and sys.stdin.isatty() and sys.stdout and sys.stdout.isatty()):
        parser.error(f"attach needs a terminal; without one, use `{program_command()} call COMMAND`")
    return _open_shell(args.socket)


def run_watch(argv: Sequence[str]) -> int:
    """Show a running node's full-screen live view in this terminal, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py watch", description="Show a live, full-screen view of the cluster."
    )
    parser.add_argument(
        "wanted", nargs="*", metavar="NAME|KEY=VALUE", help="only members with this name or tag"
    )
    parser.add_argument("--socket", metavar="NODE", help=NODE_ARGUMENT_HELP)
    args = parser.parse_args(argv)
    return _open_shell(args.socket, shlex.join(["watch", "--", *args.wanted]))


def _adopt_shell_settings(client: ControlClient, defaults: ShellSettings) -> ShellSettings:
    """Return the [shell] settings that the node has changed, and the `defaults` for the others.

    The shell rewrites the history file, so another user's node must not choose it. Raises SocketError.
    """
    outcome = client.request(do="run", line="set shell --changed --json")
    rows = json.loads(outcome["lines"][0]) if outcome["ok"] else []
    chosen = {row["setting"]: row["value"] for row in rows}
    history_file = defaults.history
    if not client.hello["keeps_history"]:
        history_file = ""
    elif "shell.history" in chosen and client.is_same_user():
        history_file = os.path.join(client.directory, os.path.expanduser(chosen["shell.history"]))
    return ShellSettings(
        history=history_file,
        keys=chosen.get("shell.keys", defaults.keys),
        complete_while_typing=chosen.get("shell.complete_while_typing", defaults.complete_while_typing),
    )


def _open_shell(target: str | None, only: str = "") -> int:
    """Connect to the node `target` and run a prompt on it, or just the command `only`; return the status."""
    from gossip.features.shell.prompt import Prompt
    from gossip.features.shell.remote import RemoteShell, open_gevent_client

    try:
        defaults = load_settings(default_file_path()).shell
    except PartialConfigError as error:  # this shell may lack the node's variables
        defaults = error.settings.shell
    try:
        with progress_note(lambda: f"waiting for {target or 'the node'} to respond"):
            client = open_gevent_client(target, only_reads=bool(only))
            settings = _adopt_shell_settings(client, defaults)
    except SocketError as error:
        return report_socket_error(error)
    shell = RemoteShell(client)
    try:
        prompt = Prompt(shell, replace(settings, history="") if only else settings)
        sigterm_handler = gevent.signal_handler(signal.SIGTERM, prompt.close)
        try:
            shell.follow(prompt.notify)
            label = client.address if shell.name() == client.address else f"{shell.name()} ({client.address})"
            banner = [f"attached to {label}; Ctrl-D detaches, stop shuts the node down"]
            prompt.run([] if only else banner, only)
        finally:
            sigterm_handler.cancel()
    except SocketError as error:
        return report_socket_error(error)
    finally:
        shell.close()
    return report_socket_error(client.disconnected_error) if shell.left_while_disconnected else EXIT_OK
