"""`gossipd secret` makes a cluster's secret or replaces it, and `gossipd pass` makes a pass from it.

`--replace` gives a cluster another secret by ssh, while all nodes run. It takes the three steps of `--next`.
None begins before all machines have the one before, so all nodes understand each other all the time. The file
of the secret says which step it is. Until the end a comment says that it isn't done, so that the same command
goes on where it stopped. A pass is made anew in each step, with that comment, too. Without it, as after
`gossipd pass`, a node gives the old secret up as soon as it sees the new one.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv6Address
from typing import Final

from gossip.config import secret_file
from gossip.config.arguments import Parser
from gossip.config.loader import ConfigError, checked, load_settings
from gossip.config.own_address import ascii_name
from gossip.config.secret_file import step_of, successors, written
from gossip.core.text import clean
from gossip.core.wire.address import split_host_port
from gossip.deploy.host_list import machines_of
from gossip.deploy.secret_rotation import Replacement, _replace, _secrets_in, is_one_of
from gossip.net.tls.secret import pass_for
from gossip.util.formatting import cut
from gossip.util.terminal import put

_STEPS: Final = {
    1: "the nodes will accept a new secret besides",
    2: "they will show themselves by the new one",
    3: "they will accept only that",
}


def secret(argv: Sequence[str]) -> int:
    parser = Parser(
        prog="gossipd.py secret",
        description="Print a new secret, which closes a cluster: `gossipd.py secret > cluster.secret`.",
        epilog="Start every node with `--secret cluster.secret`. docs/SECRET.md has more.",
    )
    add = parser.add_argument
    add("--replace", metavar="FILE", help="replace the secret in this file and on these machines, by ssh")
    add("host", nargs="*", metavar="HOST", help="a machine with a node, as ssh takes it")
    add("--machines", metavar="FILE", help="a file with a line for each, as for `install`")
    add("--without", metavar="HOST", action="append", default=[], help="lock this one out; repeatable")
    add(
        "--next",
        metavar="FILE",
        help="take one of the three steps by hand: after each, copy the file to all nodes and `reload` them",
    )
    args = parser.parse_args(argv)
    if args.replace:
        if args.next:
            parser.error("give either --replace or --next")
        machines = [each for each in machines_of(args) if not is_one_of(args.without, each.where)]
        if not machines:
            parser.error("expected the machines: `gossipd.py secret --replace cluster.secret web-1 web-2`")
        return Replacement(args.replace).run(machines, args.without)
    if args.host or args.machines or args.without:
        parser.error("machines are for --replace FILE")
    if args.next is None:
        _print_privately(written([secret_file.new_secret()]))
        return 0
    secrets = successors(_secrets_in(args.next))
    _replace(args.next, written(secrets))
    step = step_of(secrets)
    again = "; then do this again" if step < 3 else ", and it is replaced"
    put([f"step {step} of 3: {_STEPS[step]}. Copy {cut(args.next)} to all nodes and `reload` them{again}."])
    return 0


def issue(argv: Sequence[str]) -> int:
    parser = Parser(
        prog="gossipd.py pass",
        description="Print a pass, with which a node at these addresses can join, but admit nobody.",
        epilog="On that machine, it takes the place of the secret: `--secret web-7.pass`.",
    )
    parser.add_argument("hosts", nargs="+", metavar="ADDRESS", help="an IP of the machine, or its name")
    parser.add_argument("--secret", metavar="FILE", help="the cluster's secret")
    args = parser.parse_args(argv)
    hosts = [_host(text) for text in args.hosts]
    path = args.secret or next(iter(load_settings(os.devnull).tls.secret), "")
    if not path:
        parser.error("expected --secret with the file of the cluster's secret")
    _print_privately(pass_for(hosts, _secrets_in(path)))
    return 0


def _host(text: str) -> str:
    """Return the host in an address, which may have a port; raise ConfigError."""
    text = clean(text)
    with suppress(ValueError):
        text = f"[{IPv6Address(text)}]"
    try:
        (address,) = checked("node.join", [text])
        host = split_host_port(address)[0].strip("[]")
        return host if ":" in host else ascii_name(host)
    except (ConfigError, ValueError):
        raise ConfigError(f"{cut(text)}: expected an IP or a name, such as 10.0.0.7") from None


def _print_privately(text: str) -> None:
    """Print a text; if a file takes it, only its owner may read that."""
    with suppress(OSError, ValueError, AttributeError):  # closed, or another user's
        output = sys.stdout.fileno()
        mode = os.fstat(output).st_mode
        if stat.S_ISREG(mode):
            os.fchmod(output, stat.S_IMODE(mode) & ~0o077)
    put([text.rstrip("\n")])
