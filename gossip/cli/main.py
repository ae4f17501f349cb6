"""The command line: dispatch a subcommand, or turn the arguments into settings and run a node.

`_COMMANDS`, at the end of this module, is the table of subcommands.

Exit statuses:

- 0: the node stopped as requested, or `--check-config` found no error
- 1: the node could not start (a port is in use, a log cannot be opened), a part of it crashed, `doctor` found
  something to fix, or `roll` stopped early
- 2: invalid arguments or settings
- 3: `call`, `attach`, `follow --once`, `roll`, `inventory` or a read-only command found no running node
- 130: interrupted before the node had stopped
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from gossip.config.arguments import CommandLineParser, VerbatimHelpFormatter
from gossip.core.text import normalize_text, printable, split_key_value
from gossip.util import program
from gossip.util.command_names import DRAIN_COMMANDS, READ_ONLY_COMMANDS, READ_ONLY_MAX_ARGS
from gossip.util.terminal import print_error, print_lines

if TYPE_CHECKING:
    from gossip.config.loader import SettingsLoader
    from gossip.core.settings import Settings

# All other imports are deferred: `call` and --help must start quickly, and modules that block must be
# imported after gevent's monkey patches.
_LIGHTWEIGHT_COMMANDS = ("call", "follow", "settings", "events", "files")  # need neither gevent nor settings
_WITHOUT_GEVENT = ("sim", "secret", "install", "uninstall", "roll", "inventory")  # need real threads
_CLIENT_COMMANDS = ("attach", "watch", "call", "follow", "load", "sim", "replay", "lesson")
# Subcommands with which other programs start a node.
_START_SYNONYMS = ("start", "run", "serve", "server", "up", "agent", "node", "daemon")
_FREE_TEXT_COMMANDS = {"event", "ask", "drain"}  # their free text may contain "#"
_OPTION_BY_SETTING = {
    "node.listen": "--listen",
    "node.advertise": "--advertise",
    "node.name": "--name",
    "node.state": "--state",
    "node.join": "--join",
    "tls.secret": "--secret",
    "adversary.strategy": "--attack",
    "log.file": "--log-file",
}
_DEFAULT_PORT = "5001"
_NETWORK_S = 60.0  # how long a service waits for its host's network
_LOG_FILE_HELP = "write the log to this file as JSON lines; - is standard output"

_USAGE = """\
gossipd.py [options]
       gossipd.py COMMAND [arguments]
       gossipd.py IP PORT STATE [options]"""

# The commands in `--help` and in docs/COMMANDS.md: for each group, the summary of each command.
COMMAND_GROUPS: Mapping[str, Mapping[str, str]] = {
    "run a node": {
        "attach": "open a shell on a running node",
        "call": "run one shell command on a running node",
        "drain": "take this host out of service for maintenance",
        "undrain": "return this host to service",
        "follow": "render the members into a file on every change",
    },
    "inspect": {
        "members": "list the members (likewise status, explain, history and more)",
        "watch": "show the cluster live, in full screen",
        "doctor": "diagnose a node and suggest fixes",
        "settings": "describe the settings and their defaults",
        "events": "describe the events in the log",
        "files": "print a template, the systemd unit or a manual page",
    },
    "deploy": {
        "install": "install a node as a service, locally or over ssh",
        "uninstall": "remove the service",
        "secret": "generate or rotate the cluster secret",
        "pass": "issue a node certificate for joining without the secret",
        "roll": "run a command on one drained host at a time (rolling deploy)",
        "inventory": "print the members as an Ansible inventory",
        "notify": "send a test alert to every receiver (with --test)",
    },
    "test and learn": {
        "demo": "run a whole cluster in one process",
        "load": "load-test a running node",
        "sim": "simulate a cluster with faults and malicious members",
        "replay": "replay logs or a simulation in a browser",
        "lesson": "show in a browser how gossip works and how a lie spreads",
    },
}

_DESCRIPTION = """\
Cluster membership, health checks and service discovery, without a central
server. Without a command, gossipd starts a node and opens its shell.
IP PORT STATE does the same with Pygossip's arguments."""

_EPILOG = """\
examples:
  gossipd.py demo
  gossipd.py --listen :5001 --name web-1 --tag role=web --join 10.0.0.7
  gossipd.py -c /etc/gossipd/gossipd.toml --no-shell
  gossipd.py members --tag role=web
  gossipd.py drain kernel upgrade
  gossipd.py roll role=web -- sudo systemctl restart app

For the options of a command, run `gossipd.py COMMAND --help`.
For the keys that --set accepts, run `gossipd.py settings`."""


def main(argv: Sequence[str], patch: Callable[[], None] = lambda: None) -> int:
    """Run the command in `argv` (without the program's name) and return the exit status.

    `patch` applies gevent's monkey patches; it is called first if the command needs gevent. `--help` and
    invalid arguments raise SystemExit.
    """
    try:
        argv = _normalize_argv(argv)
        name = argv[0] if argv else ""
        if name in _CLIENT_COMMANDS:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP})  # `gossipd.py` blocks it, for nodes
        if name in _LIGHTWEIGHT_COMMANDS:
            return _COMMANDS[name](argv[1:])
        args = None if name in _COMMANDS else _parse_node_arguments(argv)
        if name not in _WITHOUT_GEVENT:
            patch()
        from gossip.config.loader import ConfigError

        try:
            return _COMMANDS[name](argv[1:]) if args is None else _run_node(args)
        except ConfigError as error:
            print_error(error)
            return 2
    except KeyboardInterrupt:  # during startup, or when the user does not wait for the shutdown
        print_error("interrupted")
        return 130


def _normalize_argv(argv: Sequence[str]) -> Sequence[str]:
    """Rewrite shorthand command lines into their canonical form.

    Drops a pasted `# comment`, translates `version` and `help COMMAND`, and puts `call` before `drain`,
    `undrain` and read-only shell commands such as `members`. `watch` is a subcommand of its own at a
    terminal, and `call watch` elsewhere.
    """
    if "#" in argv and not _FREE_TEXT_COMMANDS.intersection(argv):  # zsh passes a pasted comment as arguments
        argv = argv[: argv.index("#")]
    if argv == ["version"]:
        return ["--version"]
    if argv[:1] == ["help"] and argv[1:]:
        is_subcommand = argv[1] in _COMMANDS and argv[1] not in READ_ONLY_COMMANDS
        return [argv[1], "--help"] if is_subcommand else ["call", *argv]
    if argv[:2] == ["call", "watch"] or (argv[:1] == ["watch"] and not _is_legacy_invocation(argv)):
        watch_argv = argv[argv.index("watch") :]
        at_terminal = all(file and file.isatty() for file in (sys.stdin, sys.stdout))
        return watch_argv if at_terminal else ["call", *watch_argv]
    is_drain = bool(argv) and argv[0] in DRAIN_COMMANDS and not _is_legacy_invocation(argv)
    return ["call", *argv] if is_drain or _is_read_only_command(argv) else argv


def _is_read_only_command(argv: Sequence[str]) -> bool:
    """Return whether `argv` is a shell command that only reads the state of a running node."""
    if not argv or _is_legacy_invocation(argv):
        return False
    words = re.sub(r"--json|--socket[ =]\S+", "", " ".join(argv[1:])).split()
    return argv[0] in READ_ONLY_COMMANDS or (
        len(words) <= READ_ONLY_MAX_ARGS.get(argv[0], -1) and "=" not in "".join(words)
    )


def _is_legacy_invocation(argv: Sequence[str]) -> bool:
    """Return whether `argv` has Pygossip's form, `IP PORT STATE`. The first argument may be a host name."""
    return len(argv) > 2 and argv[1].isdigit() and argv[2].isdigit()


def _run_print_command(command: str, description: str, name_help: str, argv: Sequence[str]) -> int:
    """Run `settings`, `events` or `files`: print the item named in `argv`, or all items.

    `description` and `name_help` are texts for `--help`. Exits with status 2 if the name is unknown.
    """
    parser = CommandLineParser(prog=f"gossipd.py {command}", description=description)
    parser.add_argument("name", nargs="?", metavar="NAME", help=name_help)
    name = parser.parse_args(argv).name
    try:
        print_lines(_reference_lines(command, name))
    except ValueError as error:
        parser.exit(2, f"gossipd: {printable(str(error))}\n")
    return 0


def _reference_lines(command: str, name: str | None) -> Iterable[str]:
    """Return the output of `settings`, `events` or `files` for `name`; raise ValueError if it is unknown."""
    if command == "files":
        return (
            program.list_bundled_files() if name is None else [program.read_bundled_file(name).rstrip("\n")]
        )
    if command == "events":
        from gossip.cli import events

        return events.list_events() if name is None else events.explain_events(name)
    from gossip.config import reference

    text = reference.read_reference() if name is None else reference.find_excerpt(name)
    return [program.adapt_references(text).rstrip("\n")]


def _run_call(argv: Sequence[str]) -> int:
    from gossip.control import call

    return call.run_call(argv)


def _run_attach(argv: Sequence[str], *, is_watch: bool = False) -> int:
    """Run `attach`, or `watch` if `is_watch`, with the [shell] settings of the default settings file."""
    from gossip.config.loader import load_settings
    from gossip.shell import attach

    shell = load_settings().shell
    return (
        attach.run_watch(argv, shell.keys) if is_watch else attach.run_attach(argv, shell.history, shell.keys)
    )


def _format_command_groups() -> str:
    """Return the list of commands for `--help`, with a heading for each group."""
    lines = []
    for group, commands in COMMAND_GROUPS.items():
        lines += ["", f"{group}:"]
        lines += [f"  {name:9}  {summary}" for name, summary in commands.items()]
    return "\n".join(lines)


def _parse_node_arguments(argv: Sequence[str]) -> argparse.Namespace:
    """Parse the arguments that start a node. Raises SystemExit after `--help` or an invalid argument."""
    parser = CommandLineParser(
        prog="gossipd.py",
        usage=_USAGE,
        description=f"{_DESCRIPTION}\n{_format_command_groups()}",
        epilog=_EPILOG,
        formatter_class=VerbatimHelpFormatter,
    )
    add = parser.add_argument
    add("seed", nargs="*", metavar="IP PORT STATE", help=argparse.SUPPRESS)
    add(
        "--listen",
        metavar="ADDR",
        help="the address to listen on, such as 127.0.0.1:5001, or :5001 for all interfaces",
    )
    add("--advertise", metavar="ADDR", help="the address that other nodes use to reach this node")
    add("--state", metavar="D", help="the initial state, a digit from 0 to 9")
    add("--name", metavar="NAME", help="the name of this node")
    add("--tag", metavar="KEY=VALUE", action="append", help="a tag to announce, such as role=db; repeatable")
    add("--join", metavar="ADDR", action="append", help="a member to join through; repeatable")
    add("--no-shell", action="store_true", help="run without a shell, and log to standard output")
    until_eof = "like --no-shell, but exit without a graceful leave when standard input is closed"
    add("--until-eof", action="store_true", help=until_eof)
    add(program.FROM_PYTHON_OPTION, help=argparse.SUPPRESS)
    add("--log-file", metavar="PATH", help=_LOG_FILE_HELP)
    add("--check-config", action="store_true", help="validate settings and files without starting the node")
    version = f"gossipd {program.full_version()}" if any(word.startswith("--v") for word in argv) else ""
    add("--version", action="version", version=version, help="print the version")
    _add_common_options(parser)
    if argv and argv[0][:1].isalpha() and not _is_legacy_invocation(argv):
        _reject_unknown_command(parser, argv)
    args = parser.parse_args(argv)
    if len(args.seed) not in (0, 3):
        parser.error(f"expected IP PORT STATE or none of them, found {' '.join(args.seed)!r}")
    for tag in args.tag or ():
        if split_key_value(tag) is None:
            parser.error(f"expected --tag KEY=VALUE, such as --tag role=db; found {tag!r}")
    if args.seed and (args.listen or args.state):
        parser.error("give either IP PORT STATE or --listen and --state")
    return args


def _settings_from_argv(argv: Sequence[str]) -> Settings:
    """Return the settings that a node started with these arguments would have. Raises ConfigError."""
    return _load_node_settings(_parse_node_arguments(argv))[0]


def _run_node(args: argparse.Namespace) -> int:
    """Run a node until it stops, or only validate its settings (`--check-config`); return the exit status."""
    from gossip.config.lint import find_setting_warnings

    settings, reload_settings = _load_node_settings(args)
    warnings = [f"warning: {warning}" for warning in find_setting_warnings(settings)]
    if args.check_config:
        from gossip.agent.check_config import check_settings

        print_lines([*check_settings(settings, args.config), *warnings])
        return 0
    for line in warnings:
        print_error(line)
    from gossip.agent import process

    shell = not (args.no_shell or args.until_eof)
    return process.run_node(settings, reload_settings, args.config, shell=shell, until_eof=args.until_eof)


def _reject_unknown_command(parser: CommandLineParser, argv: Sequence[str]) -> None:
    """Exit with help or a hint if `argv[0]` is a shell command, a synonym of "start" or an unknown command.

    Returns if the arguments may be an attempt at `HOST PORT STATE`, which the parser then checks.
    """
    from gossip.commands.registry import REGISTRY, suggest_command

    word = argv[0]
    if argv == ["help"]:
        parser.print_help()
        parser.exit()
    if word in REGISTRY:
        line = printable(f"{program.program_command()} call {shlex.join(argv)}")
        parser.exit(2, f"gossipd: {word} is a command for a running node: {line}\n")
    if word in _START_SYNONYMS:
        parser.error(
            f"{word} is not needed; to start a node, run {program.program_command()} --listen ADDRESS"
        )
    if argv[1:] and argv[1].isdigit():  # a host and its port, but no state
        return
    suggestion = suggest_command(word, _COMMANDS)
    if suggestion or len(argv) != 3 or argv[1].startswith("-"):
        parser.error(f"no such command: {word}{suggestion and f'; did you mean {suggestion}?'}")


def _run_demo(argv: Sequence[str]) -> int:
    """Parse the arguments of `demo`, run the demo cluster and return the exit status."""
    from gossip.config.loader import load_reloadable_settings
    from gossip.demo.command import MAX_DEMO_NODES, run_demo

    parser = CommandLineParser(
        prog="gossipd.py demo", description="Run a whole cluster in one process, with a shell on node 1."
    )
    add = parser.add_argument
    add("--nodes", type=int, default=5, metavar="N", help="the number of nodes (default 5)")
    add("--liars", type=int, default=0, metavar="N", help="the number of malicious nodes (default 0)")
    add("--attack", metavar="NAME", help="their attack (default forge); see `help adversary` in the shell")
    add("--listen", metavar="ADDR", help="the address of node 1; the other nodes use the following ports")
    every = "change a random node's state every S seconds; 0 is never (default: 10 while the ring is open)"
    add("--change-every-s", type=float, metavar="S", help=every)
    add("--log-file", metavar="PATH", help=_LOG_FILE_HELP)
    _add_common_options(parser)
    args = parser.parse_args(argv)
    if not 1 <= args.nodes <= MAX_DEMO_NODES:
        parser.error(f"--nodes must be from 1 to {MAX_DEMO_NODES}, found {args.nodes}")
    if not 0 <= args.liars < args.nodes:
        parser.error(
            f"--liars must be from 0 to {args.nodes - 1}, because node 1 is honest; found {args.liars}"
        )
    if not 0 <= (args.change_every_s or 0) < float("inf"):
        parser.error(f"--change-every-s must be 0 or more seconds; found {args.change_every_s}")
    options = _settings_from_options(args)
    if args.liars and not (args.attack or any(each.startswith("adversary.strategy=") for each in args.set)):
        options["adversary.strategy"] = ("--liars", "forge")  # no node accepts the default, garbage
    settings, reload_settings = load_reloadable_settings(args.config, args.set, options)
    return run_demo(settings, reload_settings, args.nodes, args.liars, args.change_every_s)


def _add_common_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that a node and the demo share: `--secret`, `--config` and `--set`."""
    add = parser.add_argument
    secret = "the cluster secret or a pass; only nodes with the same secret can join or read the traffic"
    add("--secret", metavar="FILE", action="append", help=secret)
    add("-c", "--config", metavar="FILE", help="the settings file (default config/gossipd.toml)")
    override = "override a setting; repeatable"
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help=override)


def _load_node_settings(args: argparse.Namespace) -> tuple[Settings, SettingsLoader]:
    """Return the settings for parsed node arguments, and a function that reloads them. Raises ConfigError."""
    from gossip.config.loader import flatten_tables, load_reloadable_settings, validate_setting
    from gossip.config.own_address import wildcard_port

    options: dict[str, tuple[str, object]] = {}
    if args.from_python is not None:
        import json  # deferred; see `install_lazy_imports`

        options |= flatten_tables(json.loads(args.from_python), program.FROM_PYTHON_OPTION)
    if args.seed:
        host, port, state = args.seed
        options["node.listen"] = ("IP PORT", f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        options["node.state"] = ("STATE", state)
    elif (port := wildcard_port(args.listen)) and args.advertise is None:
        args.listen, args.advertise = _choose_addresses(port, validate_setting("node.join", args.join or []))
    options |= _settings_from_options(args)
    for tag in args.tag or ():
        key, _, value = tag.partition("=")
        options[f"tags.{normalize_text(key)}"] = ("--tag", value)
    return load_reloadable_settings(args.config, args.set, options, partial(_choose_addresses, _DEFAULT_PORT))


def _settings_from_options(args: argparse.Namespace) -> dict[str, tuple[str, object]]:
    """Map each setting given by a dedicated option to `(option name, value)`, as `load_settings` expects."""
    found = {
        key: (name, getattr(args, name[2:].replace("-", "_"), None))
        for key, name in _OPTION_BY_SETTING.items()
    }
    return {key: option for key, option in found.items() if option[1] is not None}


def _choose_addresses(port: str, join: Sequence[str]) -> tuple[str, str]:
    """Return `(listen, advertise)` for a node that listens on all interfaces and joins `join`.

    Under systemd, an offline host waits up to a minute for its network and then exits with status 1.
    Otherwise an offline host falls back to loopback and prints a warning.
    """
    from gossip.config.own_address import is_offline, wildcard_addresses

    # A service may start before its host has an address.
    if "NOTIFY_SOCKET" in os.environ and is_offline():
        print_error("waiting for the network to come up")
        until = time.monotonic() + _NETWORK_S
        while is_offline():
            if time.monotonic() >= until:
                sys.exit(1)  # systemd restarts it; on loopback it would stay isolated
            time.sleep(1)
    listen, advertise = wildcard_addresses(port, join)
    if is_offline():
        print_error(f"this host is offline, so {listen} is reachable only locally; restart once it is online")
    return listen, advertise


def _run_follow(argv: Sequence[str]) -> int:
    from gossip.discovery import follow

    return follow.main(argv)


def _run_doctor(argv: Sequence[str]) -> int:
    from gossip.cli import doctor

    return doctor.main(argv, _settings_from_argv)


def _run_load(argv: Sequence[str]) -> int:
    from gossip.load import command

    return command.main(argv)


def _run_sim(argv: Sequence[str]) -> int:
    from gossip.sim import command

    return command.main(argv)


def _run_replay(argv: Sequence[str]) -> int:
    from gossip.web import replay

    return replay.main(argv)


def _run_lesson(argv: Sequence[str]) -> int:
    from gossip.demo import lesson

    return lesson.main(argv)


def _run_secret(argv: Sequence[str]) -> int:
    from gossip.deploy import secret_commands

    return secret_commands.secret(argv)


def _run_pass(argv: Sequence[str]) -> int:
    from gossip.deploy import secret_commands

    return secret_commands.issue_pass(argv)


def _run_notify(argv: Sequence[str]) -> int:
    from gossip.alerts import notify_command

    return notify_command.main(argv, _settings_from_argv)


def _run_install(argv: Sequence[str]) -> int:
    from gossip.deploy import install_command

    return install_command.install(argv)


def _run_uninstall(argv: Sequence[str]) -> int:
    from gossip.deploy import install_command

    return install_command.uninstall(argv)


def _run_roll(argv: Sequence[str]) -> int:
    from gossip.deploy import roll

    return roll.roll(argv)


def _run_inventory(argv: Sequence[str]) -> int:
    from gossip.deploy import inventory

    return inventory.inventory(argv)


_COMMANDS: Mapping[str, Callable[[Sequence[str]], int]] = {
    "call": _run_call,
    "follow": _run_follow,
    "settings": partial(
        _run_print_command,
        "settings",
        "Print the settings with their descriptions and defaults, in the format of a settings file.",
        "a section or a setting, such as log or log.file",
    ),
    "events": partial(
        _run_print_command,
        "events",
        "Describe the events that a node logs.",
        "an event or a module, such as membership",
    ),
    "files": partial(
        _run_print_command,
        "files",
        "Print a file that is bundled with gossipd. Without a name, list the files.",
        "a file such as nginx.j2, gossipd.service or SECURITY.md",
    ),
    "demo": _run_demo,
    "attach": _run_attach,
    "watch": partial(_run_attach, is_watch=True),
    "doctor": _run_doctor,
    "load": _run_load,
    "sim": _run_sim,
    "replay": _run_replay,
    "lesson": _run_lesson,
    "secret": _run_secret,
    "pass": _run_pass,
    "notify": _run_notify,
    "install": _run_install,
    "uninstall": _run_uninstall,
    "roll": _run_roll,
    "inventory": _run_inventory,
}
