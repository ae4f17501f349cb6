"""The command line: dispatch a subcommand, or else run a node.

`gossip.common.usage.subcommands` is the table of subcommands. Only the chosen one is imported, because `call`
must start quickly.

Exit statuses:

- 0: the node stopped as requested, or `--check-config` found no error
- 1: the node could not start (a port is in use, a log cannot be opened), a part of it crashed, `doctor` found
  something to fix, or `roll` stopped early
- 2: invalid arguments or settings
- 3: `call`, `attach`, `follow --once`, `roll`, `inventory` or a shell command found no running node
- 130: interrupted before the node had stopped
"""

import gc
import signal
import sys
from collections.abc import Callable, Sequence
from pkgutil import resolve_name

from gossip.cli.interrupts import accept_sigterm, defer_interrupt
from gossip.cli.node import is_legacy_invocation, parse_node_arguments, run_node
from gossip.common.config.errors import ConfigError
from gossip.common.usage.command_names import FREE_TEXT_COMMANDS, PROMPT_COMMANDS, is_shell_command
from gossip.common.usage.subcommands import CLI_SUBCOMMANDS, SUBCOMMANDS
from gossip.common.util.lifeline import STOP_SIGNALS
from gossip.common.util.terminal import print_error


def main(argv: Sequence[str]) -> int:
    """Run the command in `argv` (without the program's name) and return the exit status.

    `--help` and invalid arguments raise SystemExit.
    """
    try:
        return _dispatch(_normalize_argv(argv))
    except ConfigError as error:
        for problem in error.problems:
            print_error(problem)
        return error.exit_status
    except KeyboardInterrupt:  # during startup, or when the user does not wait for the shutdown
        print_error("interrupted")
        return 130


def _dispatch(argv: Sequence[str]) -> int:
    """Import and run the subcommand that `argv` names, or else a node. Return the exit status."""
    gc.set_threshold(10_000, 10, 60)  # collect less often, already during the imports
    command = SUBCOMMANDS.get(argv[0]) if argv else None
    if command is None or not command.entry_point:
        accept_sigterm()
        args = parse_node_arguments(argv)
        if args.embedded is not None:
            signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)  # see `process/parent.py`
        return run_node(args)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGUSR1})  # `gossipd.py` blocks both, for nodes
    if command.ends_on_hangup:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP})
    with defer_interrupt():
        run: Callable[[Sequence[str]], int] = resolve_name(command.entry_point)
    return run(argv[1:])


def _normalize_argv(argv: Sequence[str]) -> Sequence[str]:
    """Rewrite shorthand command lines into their canonical form.

    Drops a pasted `# comment`, translates `version` and `help COMMAND`, moves a leading `--socket NODE`
    behind the command, and puts `call` before shell commands such as `members`. `watch` is a subcommand of
    its own at a terminal, and `call watch` elsewhere.
    """
    if "#" in argv and not FREE_TEXT_COMMANDS.intersection(argv):  # zsh passes a pasted comment as arguments
        argv = argv[: argv.index("#")]
    argv = _move_socket_option(argv)
    if argv == ["version"]:
        return ["--version"]
    if argv[:1] == ["help"] and argv[1:]:
        return [argv[1], "--help"] if argv[1] in CLI_SUBCOMMANDS else ["call", *argv]
    if argv[:2] == ["call", "watch"] or argv[:1] == ["watch"]:
        watch_argv = argv[argv.index("watch") :]
        at_terminal = all(file and file.isatty() for file in (sys.stdin, sys.stdout))
        return watch_argv if at_terminal else ["call", *watch_argv]
    return ["call", *argv] if _is_for_running_node(argv) else argv


def _move_socket_option(argv: Sequence[str]) -> Sequence[str]:
    """Turn `--socket NODE COMMAND ...` into `COMMAND --socket NODE ...`. Return any other line unchanged."""
    name, equals, _ = argv[0].partition("=") if argv else ("", "", "")
    length = 1 if equals else 2
    if name != "--socket" or len(argv) <= length or argv[length].startswith("-"):
        return argv
    return [argv[length], *argv[:length], *argv[length + 1 :]]


def _is_for_running_node(argv: Sequence[str]) -> bool:
    """Return whether `argv` is a shell command that needs no prompt. A bare `help` is the program's own."""
    if not argv or argv[0] in (*PROMPT_COMMANDS, "help"):
        return False
    return is_shell_command(argv[0]) and not (argv[0].isdigit() and is_legacy_invocation(argv))
