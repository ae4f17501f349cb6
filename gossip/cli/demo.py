"""`gossipd demo`: its arguments."""

from collections.abc import Sequence

from gossip.cli.node import LOG_FILE_HELP, add_common_options, settings_from_options
from gossip.common.config.loader import ConfigSource
from gossip.common.config.setting_types import WILDCARD
from gossip.common.usage.arguments import CommandLineParser, print_warnings
from gossip.lab.demo.command import MAX_DEMO_NODES, run_demo
from gossip.server.log.queued_stream import queue_standard_error


def main(argv: Sequence[str]) -> int:
    """Parse the arguments of `demo`, run the demo cluster and return the exit status."""
    warnings: list[str] = []
    parser = CommandLineParser(
        prog="gossipd.py demo",
        description="Run a whole cluster in one process, with a shell on node 1.",
        warn=warnings.append,
    )
    add = parser.add_argument
    add("--nodes", type=int, default=5, metavar="N", help="the number of nodes (default 5)")
    add("--liars", type=int, default=0, metavar="N", help="the number of malicious nodes (default 0)")
    add("--attack", metavar="NAME", help="their attack (default forge); see `help adversary` in the shell")
    add("--listen", metavar="ADDR", help="the address of node 1; the other nodes use the following ports")
    every = "change a random node's state every S seconds; 0 is never (default: 10 while the ring is open)"
    add("--change-every-s", type=float, metavar="S", help=every)
    add("--log-file", metavar="PATH", help=LOG_FILE_HELP)
    add_common_options(parser)
    args = parser.parse_args(argv)
    if not 1 <= args.nodes <= MAX_DEMO_NODES:
        parser.error(f"--nodes must be from 1 to {MAX_DEMO_NODES}, found {args.nodes}")
    if not 0 <= args.liars < args.nodes:
        parser.error(
            f"--liars must be from 0 to {args.nodes - 1}, because node 1 is honest; found {args.liars}"
        )
    if not 0 <= (args.change_every_s or 0) < float("inf"):
        parser.error(f"--change-every-s must be 0 or more seconds; found {args.change_every_s}")
    options = settings_from_options(args)
    if args.liars and not (args.attack or any(each.startswith("adversary.strategy=") for each in args.set)):
        options["adversary.strategy"] = ("--liars", "forge")  # no node accepts the default, garbage
    source = ConfigSource(args.config, args.set, options)
    settings = source.loaded.settings
    if source.loaded.awaited_keys or WILDCARD.match(settings.node.listen):
        parser.error("the demo needs one address that this host has now, such as --listen 127.0.0.1:5001")
    warnings += source.loaded.warnings
    with queue_standard_error() as stderr:
        print_warnings(warnings)
        stderr.drain()  # warnings come before the banner
        return run_demo(settings, source, args.nodes, args.liars, args.change_every_s)
