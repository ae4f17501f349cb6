"""The arguments that start a node: parse them, turn them into settings and run the node.

Every command imports this module. Most imports here are deferred, so that `--help` and `call` are quick.
"""

import argparse
import json
import os
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from gossip.cli.interrupts import defer_interrupt
from gossip.common.config.errors import ConfigError
from gossip.common.usage.arguments import CommandLineParser, print_warnings
from gossip.common.usage.command_names import PROMPT_COMMANDS, is_shell_command
from gossip.common.usage.subcommands import SUBCOMMANDS, group_subcommands
from gossip.common.util import program
from gossip.common.util.lifeline import EMBEDDED_OPTION
from gossip.common.util.python_settings import read_settings_json
from gossip.common.util.terminal import print_error, print_lines
from gossip.common.util.typos import did_you_mean
from gossip.core.text import normalize_text, printable, split_key_value
from gossip.version import full_version

if TYPE_CHECKING:
    from gossip.common.config.loader import ConfigSource
    from gossip.core.settings import Settings
    from gossip.ops.settings_sources import SettingsSources

# Subcommands with which other programs start a node.
_START_SYNONYMS = ("start", "run", "serve", "server", "up", "agent", "node", "daemon")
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
LOG_FILE_HELP = "write the log to this file as JSON lines; - is standard output"

_USAGE = """\
gossipd.py [FILE.toml] [options]
       gossipd.py COMMAND [arguments]
       gossipd.py IP PORT STATE [options]"""

_DESCRIPTION = """\
Cluster membership, health checks and service discovery, without a central
server. Without a command, gossipd starts a node and opens its shell.
IP PORT STATE does the same with Pygossip's arguments."""

_EPILOG = """\
examples:
  gossipd.py members --tag role=web
  gossipd.py status
  gossipd.py services
  gossipd.py checks
  gossipd.py demo
  gossipd.py --listen :5001 --name web-1 --tag role=web --join 10.0.0.7
  gossipd.py -c /etc/gossipd/gossipd.toml --no-shell
  gossipd.py drain kernel upgrade
  gossipd.py roll role=web -- sudo systemctl restart app

Every command of the shell works as COMMAND; `gossipd.py call help` lists them.
If several nodes run on this host, select one with --socket NODE: its name,
port, ip:port or control socket.
For the options of a command, run `gossipd.py COMMAND --help`.
For the keys that --set accepts, run `gossipd.py settings`."""


class _PrintVersion(argparse.Action):
    """Prints the version and exits. Unlike argparse's action, it asks git only if the option is given."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
        print_lines([f"gossipd {full_version()}"])
        parser.exit()


class _StorePositionals(argparse.Action):
    """Stores `IP PORT STATE`, and treats the path of a settings file as if `--config` preceded it."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        namespace.seed = [word for word in values if not is_settings_path(word)]
        if files := [word for word in values if is_settings_path(word)]:
            namespace.config = [*(namespace.config or ()), *files]


def is_settings_path(word: str) -> bool:
    """Return whether an argument names settings: `*.toml`, or an existing file or directory.

    A plain word is a mistyped command, and an IP an address, even if a file has that name.
    """
    is_path = "/" in word or ("." in word and any(map(str.isalpha, word)))
    return word.endswith(".toml") or (is_path and os.path.exists(word))


def is_legacy_invocation(argv: Sequence[str]) -> bool:
    """Return whether `argv` has Pygossip's form, `IP PORT STATE`. The first argument may be a host name."""
    return len(argv) > 2 and argv[1].isdigit() and argv[2].isdigit()


def _is_hostname(host: str) -> bool:
    """Return whether the IP of `IP PORT STATE` is a name, which `node.listen` would take for an interface."""
    return host[:1].isalpha() and ":" not in host and "." not in host and host.lower() != "localhost"


def _format_command_groups() -> str:
    """Return the list of commands for `--help`, with a heading for each group."""
    lines = []
    for group, commands in group_subcommands().items():
        lines += ["", f"{group}:"]
        lines += [f"  {command.name:9}  {command.summary}" for command in commands]
    return "\n".join(lines)


def parse_node_arguments(argv: Sequence[str]) -> argparse.Namespace:
    """Parse the arguments that start a node. Raises SystemExit after `--help` or an invalid argument.

    Warnings are not printed, but returned in the attribute `warnings`.
    """
    warnings: list[str] = []
    parser = CommandLineParser(
        warn=warnings.append,
        prog="gossipd.py",
        usage=_USAGE,
        description=f"{_DESCRIPTION}\n{_format_command_groups()}",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("seed", nargs="*", action=_StorePositionals, metavar="IP PORT STATE", help=argparse.SUPPRESS)
    add(
        "--listen",
        metavar="ADDR",
        help="the address to listen on, such as 127.0.0.1:5001, :5001 for all interfaces, wg0 or 10.0.0.0/8",
    )
    add("--advertise", metavar="ADDR", help="the address that other nodes use to reach this node")
    add("--state", metavar="D", help="the initial state, a digit from 0 to 9")
    add("--name", metavar="NAME", help="the name of this node")
    add("--tag", metavar="KEY=VALUE", action="append", help="a tag to announce, such as role=db; repeatable")
    add("--join", metavar="ADDR", action="append", help="a member to join through; repeatable")
    add("--no-shell", action="store_true", help="run without a shell, and log to standard output")
    until_eof = "like --no-shell, but exit without a graceful leave when standard input is closed"
    add("--until-eof", action="store_true", help=until_eof)
    add(EMBEDDED_OPTION, nargs="*", help=argparse.SUPPRESS)
    add(program.FROM_PYTHON_OPTION, type=read_settings_json, help=argparse.SUPPRESS)
    add("--log-file", metavar="PATH", help=LOG_FILE_HELP)
    add("--check-config", action="store_true", help="validate settings and files without starting the node")
    add("--version", action=_PrintVersion, nargs=0, help="print the version")
    add_common_options(parser, default_file=program.describe_default_config())
    if argv and argv[0][:1].isalpha() and not (is_legacy_invocation(argv) or is_settings_path(argv[0])):
        _reject_unknown_command(parser, argv)
    args = parser.parse_args(argv)
    args.warnings = warnings
    args.is_bare_check = args.check_config and len(argv) == 1
    args.reads_default_file = not args.config and args.from_python is None
    first = args.seed[0] if args.seed else ""
    if first.isalpha() and (first in SUBCOMMANDS or is_shell_command(first)):
        parser.error(f"{first} is a command, so it must come before any option")
    if len(args.seed) not in (0, 3):
        hint = "; for a settings file, use --config FILE" if len(args.seed) == 1 else ""
        parser.error(f"expected IP PORT STATE or none of them, found {' '.join(args.seed)!r}{hint}")
    tags: dict[str, str] = {}
    for tag in args.tag or ():
        pair = split_key_value(tag)
        if pair is None:
            parser.error(f"expected --tag KEY=VALUE, such as --tag role=db; found {tag!r}")
        if tags.setdefault(*pair) != pair[1]:
            warnings.append(f"--tag {printable(pair[0])} is repeated, and only the last counts")
    if args.seed and _is_hostname(args.seed[0]):
        parser.error(f"IP PORT: expected an IP, such as 127.0.0.1, not the name {args.seed[0]!r}")
    if args.seed and (args.listen or args.state):
        parser.error("give either IP PORT STATE or --listen and --state")
    return args


def _load_planned(argv: Sequence[str]) -> tuple[Settings, SettingsSources]:
    """Return the settings and settings files of a node with these arguments. Raises ConfigError."""
    from gossip.common.config.lint import find_omitted_edits

    args = parse_node_arguments(argv)
    settings, source = _load_node_settings(args, may_wait=False)
    print_warnings([*args.warnings, *find_omitted_edits(args.config or ()), *source.loaded.warnings])
    return settings, _find_sources(args, source)


def _find_sources(args: argparse.Namespace, source: ConfigSource) -> SettingsSources:
    from gossip.ops.settings_sources import SettingsSources

    return SettingsSources(source.loaded.files, is_default=args.reads_default_file)


def _refuse_unsecured_start(settings: Settings, files: Sequence[str]) -> None:
    """Raise ConfigError if the node would be open to all because its package lacks the clone's settings.

    A package has the original settings files, not the edited ones of the clone that it was built from.
    """
    from gossip.common.config.lint import find_omitted_security

    if omitted := find_omitted_security(files):
        from gossip.server.problems.security import is_open_to_all

        # A node that only prefers TLS was given its credential in another way, and was open before too.
        if is_open_to_all(settings) and settings.tls.mode != "prefer":
            raise ConfigError(f"anyone could join this node, because {omitted}")


def run_node(args: argparse.Namespace) -> int:
    """Run a node until it stops, or only validate its settings (`--check-config`); return the exit status."""
    with defer_interrupt():
        from gossip.common.config.lint import find_command_hints, find_omitted_edits, find_setting_warnings
        from gossip.server.log.catalogue import find_shadowed_fields

    if args.is_bare_check:
        _select_service_settings(args)
    settings, source = _load_node_settings(args, may_wait=not args.check_config)
    warnings = [
        *args.warnings,
        *find_omitted_edits(args.config or ()),
        *source.loaded.warnings,
        *find_setting_warnings(settings, is_typed=source.is_typed),
        *find_command_hints(settings),
        *find_shadowed_fields(settings.log.fields),
    ]
    if args.check_config:
        from gossip.server.check_config import check_settings

        _refuse_unsecured_start(settings, args.config or ())
        headline, *details = check_settings(settings, args.config, source.loaded)
        report = [headline, *_find_sources(args, source).format_lines("--check-config"), *details]
        print_lines(map(printable, [*report, *(f"warning: {each}" for each in warnings)]))
        return 0
    with defer_interrupt():
        from gossip.process import run
        from gossip.process.network_wait import find_offline_warning
        from gossip.server.net.tls.errors import AddressNotCoveredError

    if offline := find_offline_warning(source.listen_rule):
        warnings.append(offline)
    shell = not (args.no_shell or args.until_eof)
    with run.logging_early_failure(settings, shell=shell):
        _refuse_unsecured_start(settings, args.config or ())
    try:
        return run.run_node(
            settings,
            source,
            args.config,
            shell=shell,
            until_eof=args.until_eof,
            embedded=args.embedded,
            warnings=warnings,
        )
    except AddressNotCoveredError as error:
        if source.listen_rule is None or "NOTIFY_SOCKET" not in os.environ:
            raise
        print_error(error)
        return 1  # the certificate's IP may yet appear, and systemd does not restart after status 2


def _select_service_settings(args: argparse.Namespace) -> None:
    """Point a bare `--check-config` at the installed service, unless the user has edited the default file.

    An operator runs it before `systemctl restart`, and an "OK" for the defaults would pass any typo. A user
    with fewer rights than the service would see faults that the service does not have, such as an unwritable
    data directory. That user gets the report on the defaults, which says what to run as root.
    """
    from gossip.common.config.loader import is_default_file_edited
    from gossip.ops.deploy import layout, systemd_unit
    from gossip.ops.deploy.target import InstallTarget

    directory = layout.DATA_DIR if os.path.exists(layout.DATA_DIR) else os.path.dirname(layout.DATA_DIR)
    has_rights = os.access(layout.SETTINGS_FILE, os.R_OK) and os.access(directory, os.W_OK)
    if has_rights and not is_default_file_edited():
        args.config = [layout.SETTINGS_FILE]
        args.reads_default_file = False
        # The unit provides these three. A collector's spool needs the first.
        args.set = [f"node.data_dir={layout.DATA_DIR}"]
        os.chdir(os.path.dirname(layout.SETTINGS_FILE))
        os.environ.update(systemd_unit.read_service_environment(InstallTarget("/"), may_reload=False) or {})


def _reject_unknown_command(parser: CommandLineParser, argv: Sequence[str]) -> None:
    """Exit with help or a hint if `argv[0]` needs a prompt, is a synonym of "start" or is unknown.

    Returns if the arguments may be an attempt at `HOST PORT STATE`, which the parser then checks.
    """
    from gossip.server.commands.registry import suggest_command

    word = argv[0]
    if argv == ["help"]:
        parser.print_help()
        parser.exit()
    if word in PROMPT_COMMANDS:
        hint = "" if word == "clear" else f"; to stop a node, run {program.program_command()} leave"
        parser.exit(2, f"gossipd: {word} works only in a node's shell{hint}\n")
    if word in _START_SYNONYMS:
        parser.error(
            f"{word} is not needed; to start a node, run {program.program_command()} --listen ADDRESS"
        )
    if argv[1:] and argv[1].isdigit():  # a host and its port, but no state
        return
    suggestion = suggest_command(word, [name for name, each in SUBCOMMANDS.items() if each.entry_point])
    if suggestion or len(argv) != 3 or argv[1].startswith("-"):
        parser.error(f"no such command: {word}{suggestion and f'; {did_you_mean(suggestion)}'}")


def add_common_options(parser: argparse.ArgumentParser, default_file: str = "none") -> None:
    """Add the options that a node and the demo share: `--secret`, `--config` and `--set`."""
    add = parser.add_argument
    secret = "the cluster secret or a pass; only nodes with the same secret can join or read the traffic"
    add("--secret", metavar="FILE", action="append", help=secret)
    config = f"a settings file, or a directory of *.toml files; repeatable (default {default_file})"
    add("-c", "--config", metavar="FILE", action="append", help=config)
    override = "override a setting; repeatable"
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help=override)


def _load_node_settings(args: argparse.Namespace, *, may_wait: bool) -> tuple[Settings, ConfigSource]:
    """Return the settings for parsed node arguments, and the source that reloads them. Raises ConfigError.

    With `may_wait`, block until each interface or network to listen on has an address. An empty
    `args.config` is set to the default file, except for a node that the library starts.
    """
    from gossip.common.addressing.listen import ListenRule
    from gossip.common.config.loader import (
        AddressChooser,
        ConfigSource,
        PartialConfigError,
        default_file_path,
        flatten_tables,
    )

    options: dict[str, tuple[str, object]] = {}
    if args.from_python is not None:
        options |= flatten_tables(json.loads(args.from_python), program.FROM_PYTHON_OPTION)
    elif args.reads_default_file:
        args.config = [default_file_path()]
    if args.seed:
        host, port, state = args.seed
        options["node.listen"] = ("IP PORT", f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        options["node.state"] = ("STATE", state)
    options |= settings_from_options(args)
    for tag in args.tag or ():
        key, _, value = tag.partition("=")
        options[f"tags.{normalize_text(key)}"] = ("--tag", value)
    choose_addresses: AddressChooser = ListenRule.find_addresses
    if may_wait:
        with defer_interrupt():
            from gossip.process.network_wait import wait_for_addresses

            if args.until_eof:
                from gossip.process.parent import is_start_cancelled

        def is_cancelled() -> bool:
            return bool(args.until_eof) and is_start_cancelled(is_embedded=args.embedded is not None)

        choose_addresses = partial(wait_for_addresses, is_cancelled=is_cancelled)
    try:
        source = ConfigSource(args.config, args.set, options, choose_addresses)
    except PartialConfigError as error:
        from gossip.server.check_config import add_host_faults

        if args.reads_default_file:  # `doctor` reports on the files that the user named
            error.files = ()
        raise add_host_faults(error) from None
    return source.loaded.settings, source


def settings_from_options(args: argparse.Namespace) -> dict[str, tuple[str, object]]:
    """Map each setting given by a dedicated option to `(option name, value)`, as `load_settings` expects."""
    found = {
        key: (name, getattr(args, name[2:].replace("-", "_"), None))
        for key, name in _OPTION_BY_SETTING.items()
    }
    return {key: option for key, option in found.items() if option[1] is not None}


def run_doctor(argv: Sequence[str]) -> int:
    """Run `doctor`, which accepts the arguments of a node."""
    with defer_interrupt():
        from gossip.ops.doctor import command as doctor

    words = [word for word in argv if word != "--json"]
    if len(words) == 1 and words[0].endswith(".toml") and not words[0].startswith("-"):  # not a node's name
        argv = [f"--config={word}" if word in words else word for word in argv]
    return doctor.main(argv, _load_planned)


def run_notify(argv: Sequence[str]) -> int:
    """Run `notify`, which accepts the arguments of a node."""
    with defer_interrupt():
        from gossip.ops import notify

    return notify.main(argv, _load_planned)
