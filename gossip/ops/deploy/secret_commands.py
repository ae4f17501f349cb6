"""The `gossipd secret` and `gossipd pass` subcommands.

`secret` creates a cluster secret or rotates it, either by hand (`--next`) or over ssh (`--rotate`, see
`secret_rotation`). `pass` issues a node certificate from the secret.
"""

import os
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv6Address
from typing import Final

from gossip.common.config import secret_file
from gossip.common.config.hostnames import to_ascii_hostname
from gossip.common.config.loader import ConfigError, load_settings, validate_setting
from gossip.common.config.secret_file import format_secrets, next_rotation_step, rotation_step_number
from gossip.common.usage.arguments import CommandLineParser
from gossip.common.util.formatting import abbreviate
from gossip.common.util.terminal import print_lines, print_note
from gossip.common.util.typos import find_tag_typo
from gossip.core.text import normalize_text, split_key_value
from gossip.core.wire.address import split_host_port
from gossip.core.wire.binding import Binding, parse_binding
from gossip.core.wire.record import check_tags_size
from gossip.ops.deploy.host_list import hosts_from_args
from gossip.ops.deploy.issued_bindings import EARLIER_PASS_NOTE, IssuedBindings
from gossip.ops.deploy.secret_rotation import (
    OLD_PASSES_NOTE,
    SecretRotation,
    load_secrets,
    matches_host,
    save_secrets,
)
from gossip.server.net.tls.secret import issue_pass as issue_node_certificate

_STEPS: Final = {
    1: "nodes will accept the new secret as well as the old one",
    2: "nodes will authenticate with the new secret",
    3: "nodes will accept only the new secret",
}


def secret(argv: Sequence[str]) -> int:
    """Run `gossipd secret` and return the exit status. Raises ConfigError for an unusable file."""
    parser = CommandLineParser(
        prog="gossipd.py secret",
        description="Generate or rotate the cluster secret, which encrypts and authenticates gossip. "
        "To create one: `gossipd.py secret > cluster.secret`.",
        epilog="Start every node with `--secret cluster.secret`. See docs/SECURITY.md for details.",
    )
    add = parser.add_argument
    add("--rotate", metavar="FILE", help="rotate the secret in FILE and on the given hosts, over SSH")
    add("host", nargs="*", metavar="HOST", help="SSH destination of a host that runs a node")
    add("--machines", metavar="FILE", help="file with one host per line, as for `install`")
    add("--without", metavar="HOST", action="append", default=[], help="lock this host out; repeatable")
    add(
        "--next",
        metavar="FILE",
        help="take the next of three rotation steps by hand; then copy FILE to all nodes and `reload` them",
    )
    args = parser.parse_args(argv)
    if args.rotate:
        if args.next:
            parser.error("--rotate and --next cannot be used together")
        hosts = [each for each in hosts_from_args(args) if not matches_host(args.without, each.destination)]
        if not hosts:
            parser.error("expected hosts, as in `gossipd.py secret --rotate cluster.secret web-1 web-2`")
        return SecretRotation(args.rotate).run(hosts, args.without)
    if args.host or args.machines or args.without:
        parser.error("hosts, --machines and --without require --rotate FILE")
    if args.next is None:
        _print_privately(format_secrets([secret_file.generate_secret()]))
        return 0
    secrets = next_rotation_step(load_secrets(args.next))
    save_secrets(args.next, format_secrets(secrets))
    step = rotation_step_number(secrets)
    again = ", then run this command again" if step < 3 else " to complete the rotation"
    advice = f"Copy {abbreviate(args.next)} to all nodes and `reload` them{again}."
    print_lines([f"step {step} of 3: {_STEPS[step]}. {advice}"])
    if step == 3:
        print_lines([OLD_PASSES_NOTE])
    return 0


def issue_pass(argv: Sequence[str]) -> int:
    """Run `gossipd pass`: print a node certificate with its key, and return the exit status."""
    parser = CommandLineParser(
        prog="gossipd.py pass",
        description="Print a pass: a certificate that lets a node at the given addresses join the "
        "cluster, but not admit other nodes. A pass can also bind the node's name and tags.",
        epilog="On that host, use the pass instead of the secret: `--secret web-7.pass`. "
        f"Note that {EARLIER_PASS_NOTE}.",
    )
    parser.add_argument("hosts", nargs="+", metavar="ADDRESS", help="IP address or DNS name of the host")
    parser.add_argument("--secret", metavar="FILE", help="file that contains the cluster secret")
    parser.add_argument("--name", metavar="NAME", help="the only name that the node may have")
    tag_help = "a tag that the node must have, or with KEY= must not have; repeatable"
    parser.add_argument("--tag", metavar="KEY=VALUE", action="append", default=[], help=tag_help)
    args = parser.parse_args(argv)
    binding = _build_binding(args.name, args.tag)
    hosts = [_parse_host(text) for text in args.hosts]
    path = args.secret or next(iter(load_settings().tls.secret), "")
    if not path:
        parser.error("expected --secret FILE with the cluster secret")
    _print_privately(issue_node_certificate(hosts, load_secrets(path), binding=binding))
    issued = IssuedBindings(path)
    try:
        issued.add(hosts, binding)
    except OSError as error:
        risk = "so `install` and key rotation cannot notice if the host replaces this pass"
        print_note(f"warning: {issued.path} cannot be written ({error.strerror}), {risk}")
    if binding:
        print_note(f"This pass binds {binding}. Note that {EARLIER_PASS_NOTE}.")
    return 0


def _build_binding(name: str | None, tags: Sequence[str]) -> Binding:
    """Return the binding for `--name` and each `--tag`, validated as settings are. Raises ConfigError."""
    if name is not None and not (name := validate_setting("node.name", name)):
        raise ConfigError("--name: expected a name; omit the option to leave the name free")
    uris = Binding(name or "").uris
    for text in tags:
        pair = split_key_value(text)
        if pair is None:
            raise ConfigError(f"expected --tag KEY=VALUE, such as --tag role=db; found {abbreviate(text)}")
        if typo := find_tag_typo(text, "--tag "):
            print_note(f"warning: {typo}")
        uris += Binding(tags={pair[0]: validate_setting(f"tags.{pair[0]}", pair[1])}).uris
    try:
        binding = parse_binding(uris)
    except ValueError as error:
        raise ConfigError(f"cannot bind {error}") from None
    if problem := check_tags_size(binding.apply({}), binding.name):
        raise ConfigError(f"--tag: {problem}")
    return binding


def _parse_host(text: str) -> str:
    """Return the IP or ASCII host name in an address, without port or brackets. Raises ConfigError."""
    text = normalize_text(text)
    with suppress(ValueError):
        text = f"[{IPv6Address(text)}]"
    try:
        (address,) = validate_setting("node.join", [text])
        host = split_host_port(address)[0].strip("[]")
        return host if ":" in host else to_ascii_hostname(host)
    except ConfigError, ValueError:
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
