"""The command line of `gossipd roll`."""

import argparse
import shlex
from collections.abc import Sequence
from typing import Any, Final

from gossip.common.config.shell_operators import check_split_command
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.usage.selector import SelectorError, parse_selector
from gossip.ops.deploy.member_list import add_node_arguments

_DAY_S: Final = 86_400
# The options that a later roll over other hosts of the group should repeat.
_REPEATED: Final = ("at", "socket", "settle_s", "health_timeout_s", "timeout_s", "tty", "force")


def build_parser() -> CommandLineParser:
    """Return the parser for the arguments before `--`."""
    parser = CommandLineParser(
        prog="gossipd.py roll",
        usage="gossipd.py roll KEY=VALUE|NAME... [options] -- COMMAND...",
        description="Rolling deploy: drain each host in turn, run a command on it, wait for its health "
        "checks to pass and return it to service. Stops at the first host that fails.",
        epilog="See docs/ROLLING.md for details.",
    )
    add = parser.add_argument

    def add_seconds(option: str, help_text: str, **more: Any) -> None:
        add(option, metavar="S", type=float, help=help_text, **more)

    add("group", nargs="+", metavar="KEY=VALUE|NAME", help="select hosts by tag or by name, as in members")
    add("--at-once", metavar="N", type=int, default=1, help="hosts to update in parallel (default 1)")
    add("--from", dest="first", metavar="NAME", help="resume a stopped deploy at this host")
    add_seconds(
        "--settle-s",
        "how long to let open requests finish, and how long health checks must keep passing (default 5)",
        default=5.0,
    )
    add_seconds(
        "--health-timeout-s",
        "how long to wait for a host's health checks to pass (default 60)",
        default=60.0,
    )
    add_seconds("--canary-s", "update the first host alone, and watch it in service this long", default=0.0)
    add_seconds("--timeout-s", "stop the command if it runs longer on a host (default: no limit)")
    add("--tty", action="store_true", help="run the command in a terminal, like ssh -t")
    add(
        "--force",
        action="store_true",
        help="proceed even if other hosts are dead or a host still gets traffic",
    )
    add("--dry-run", action="store_true", help="only print the order of the hosts and check SSH access")
    add("--json", action="store_true", help="print one line of JSON per host")
    add_node_arguments(parser)
    return parser


def parse_arguments(parser: CommandLineParser, argv: Sequence[str]) -> argparse.Namespace:
    """Parse and validate the arguments.

    Adds `selector`; `command`, the words after `--`; and `line`, the shell command that they stand for.
    """
    separator = argv.index("--") if "--" in argv else len(argv)
    args = parser.parse_args(argv[:separator])
    args.command = argv[separator + 1 :]
    if not "".join(args.command).strip():
        parser.error("expected -- and a command, as in: roll role=web -- sudo systemctl restart shop")
    try:
        args.selector = parse_selector(args.group)
    except SelectorError as error:
        parser.error(str(error))
    if args.at_once < 1:
        parser.error(f"--at-once must be at least 1, found {args.at_once}")
    waits = {
        "--settle-s": args.settle_s,
        "--health-timeout-s": args.health_timeout_s,
        "--canary-s": args.canary_s,
    }
    for option, seconds in waits.items():
        if not 0 <= seconds <= _DAY_S:
            parser.error(f"{option} must be between 0 and {_DAY_S} seconds, found {seconds:g}")
    if args.timeout_s is not None and not 0 < args.timeout_s <= _DAY_S:
        parser.error(
            f"--timeout-s must be above 0 and at most {_DAY_S} seconds, found {args.timeout_s:g}; "
            "omit it for no limit"
        )
    if len(args.command) > 1:
        try:
            check_split_command(args.command)
        except ValueError as error:
            parser.error(f"after --: {error}")
    args.line = args.command[0] if len(args.command) == 1 else shlex.join(args.command)
    return args


def format_command_for(args: argparse.Namespace, selectors: Sequence[str]) -> str:
    """Return the command line that runs the same deploy on other hosts."""
    parser = build_parser()
    words = ["gossipd", "roll", *selectors]
    for name in _REPEATED:
        value = getattr(args, name)
        if value != parser.get_default(name):
            words.append(f"--{name.replace('_', '-')}")
            words += [] if value is True else [value if isinstance(value, str) else f"{value:g}"]
    return shlex.join([*words, "--", *args.command])
