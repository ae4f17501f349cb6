"""The `gossipd secret` and `gossipd pass` subcommands.

`secret` creates a cluster secret or rotates it, either by hand (`--next`) or over ssh (`--replace`, see
`secret_rotation`). `pass` issues a node certificate from the secret.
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
from gossip.config.arguments import CommandLineParser
from gossip.config.loader import ConfigError, load_settings, validate_setting
from gossip.config.own_address import to_ascii_hostname
from gossip.config.secret_file import format_secrets, next_rotation_step, rotation_step_number
from gossip.core.text import normalize_text
from gossip.core.wire.address import split_host_port
from gossip.deploy.host_list import hosts_from_args
from gossip.deploy.secret_rotation import SecretRotation, load_secrets, matches_host, save_secrets
from gossip.net.tls.secret import issue_pass as issue_node_certificate
from gossip.util.formatting import abbreviate
from gossip.util.terminal import print_lines

_STEPS: Final = {
    1: "the nodes will accept a new secret besides",
    2: "they will show themselves by the new one",
    3: "they will accept only that",
}


def secret(argv: Sequence[str]) -> int:
    """Run `gossipd secret` and return the exit status. Raises ConfigError for an unusable file."""
    parser = CommandLineParser(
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
        hosts = [each for each in hosts_from_args(args) if not matches_host(args.without, each.destination)]
        if not hosts:
            parser.error("expected the machines: `gossipd.py secret --replace cluster.secret web-1 web-2`")
        return SecretRotation(args.replace).run(hosts, args.without)
    if args.host or args.machines or args.without:
        parser.error("machines are for --replace FILE")
    if args.next is None:
        _print_privately(format_secrets([secret_file.generate_secret()]))
        return 0
    secrets = next_rotation_step(load_secrets(args.next))
    save_secrets(args.next, format_secrets(secrets))
    step = rotation_step_number(secrets)
    again = "; then do this again" if step < 3 else ", and it is replaced"
    advice = f"Copy {abbreviate(args.next)} to all nodes and `reload` them{again}."
    print_lines([f"step {step} of 3: {_STEPS[step]}. {advice}"])
    return 0


def issue_pass(argv: Sequence[str]) -> int:
    """Run `gossipd pass`: print a node certificate with its key, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py pass",
        description="Print a pass, with which a node at these addresses can join, but admit nobody.",
        epilog="On that machine, it takes the place of the secret: `--secret web-7.pass`.",
    )
    parser.add_argument("hosts", nargs="+", metavar="ADDRESS", help="an IP of the machine, or its name")
    parser.add_argument("--secret", metavar="FILE", help="the cluster's secret")
    args = parser.parse_args(argv)
    hosts = [_parse_host(text) for text in args.hosts]
    path = args.secret or next(iter(load_settings(os.devnull).tls.secret), "")
    if not path:
        parser.error("expected --secret with the file of the cluster's secret")
    _print_privately(issue_node_certificate(hosts, load_secrets(path)))
    return 0


def _parse_host(text: str) -> str:
    """Return the IP or ASCII host name in an address, without port or brackets. Raises ConfigError."""
    text = normalize_text(text)
    with suppress(ValueError):
        text = f"[{IPv6Address(text)}]"
    try:
        (address,) = validate_setting("node.join", [text])
        host = split_host_port(address)[0].strip("[]")
        return host if ":" in host else to_ascii_hostname(host)
    except (ConfigError, ValueError):
        raise ConfigError(f"{abbreviate(text)}: expected an IP or a name, such as 10.0.0.7") from None


def _print_privately(text: str) -> None:
    """Print `text`.

    If standard output is a regular file, first try to remove group and other access to it.
    """
    with suppress(OSError, ValueError, AttributeError):  # stdout is closed, or is another user's file
        output = sys.stdout.fileno()
        mode = os.fstat(output).st_mode
        if stat.S_ISREG(mode):
            os.fchmod(output, stat.S_IMODE(mode) & ~0o077)
    print_lines([text.rstrip("\n")])
