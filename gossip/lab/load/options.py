"""Parse and validate the command line of `gossipd.py load`."""

from __future__ import annotations

import argparse
import json
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from gossip.common.addressing.own_address import detect_own_ip
from gossip.common.config.loader import load_settings
from gossip.common.config.setting_types import parse_seconds
from gossip.common.control.sockets import SocketError, find_node_address
from gossip.common.usage.arguments import CommandLineParser, bounded_int
from gossip.core.wire.address import Address, AddressError, parse_user_address
from gossip.lab.load.clients import CLIENT_KINDS, MISBEHAVING_CLIENTS, PULLING_CLIENTS, ClientCredentials
from gossip.lab.load.summary import MS_PER_UNIT, Expectation, LoadOptions

_DEFAULT_PULLS = 100_000
_DEFAULT_MEMBERS = 250
_EPILOG = f"""\
A mix gives each kind of client a weight, as in honest=50,ask=20,pull=25,slow=1. honest reads the
legacy table; ask and pull use the native protocol. Misbehaving clients: {", ".join(MISBEHAVING_CLIENTS)}."""


# The limits of `--expect`.

_EXPECTATION: Final = re.compile(r"\s*([a-z][a-z0-9.]*)\s*([<>]=?)\s*(\d+(?:\.\d+)?)\s*([a-zµ/%]*)\s*")
_PERCENTILE: Final = re.compile(r"p(?:\d{1,2}(?:\.\d+)?|100(?:\.0+)?)")
_UNITS: Final[Mapping[str, Mapping[str, float]]] = {
    **dict.fromkeys(("max", "mean", "cpu"), MS_PER_UNIT),
    "rate": {"": 1.0, "/s": 1.0},
    "failed": {"": 1.0, "%": 1.0},
}


def _parse_expectation(text: str) -> Expectation:
    """Parse an `--expect` limit such as `p99<20ms`. Raise ArgumentTypeError if it is invalid."""
    match = _EXPECTATION.fullmatch(text)
    if match is None or not (match[1] in _UNITS or _PERCENTILE.fullmatch(match[1])):
        metrics = f"{', '.join(_UNITS)} or a percentile up to p100"
        raise argparse.ArgumentTypeError(f"{text!r}: expected {metrics} with a limit, as in p99<20ms")
    metric, comparison, limit, unit = match.groups()
    units = _UNITS.get(metric, MS_PER_UNIT)
    if unit not in units:
        allowed = " or ".join(unit or "no unit" for unit in units)
        raise argparse.ArgumentTypeError(f"{text!r}: expected {allowed} after {limit}")
    return Expectation(text.strip(), metric, comparison, float(limit), unit)


# The arguments.


def positive_number(text: str) -> float:
    """Parse a finite number above 0, as an argparse `type`."""
    with suppress(ValueError):
        if 0 < (number := float(text)) < float("inf"):
            return number
    raise argparse.ArgumentTypeError(f"expected a number above 0, found {text!r}")


def positive_seconds(text: str) -> float:
    """Parse a duration above 0, such as `2`, `500ms` or `5min`, as an argparse `type`."""
    with suppress(ValueError):
        if 0 < (seconds := parse_seconds(text)) < float("inf"):
            return seconds
    raise argparse.ArgumentTypeError(f"expected a number above 0, or a duration such as 2s, found {text!r}")


def parse_options(argv: Sequence[str]) -> LoadOptions:
    """Parse the arguments. If they are invalid, print one line and exit with status 2."""
    parser = _build_parser()
    args = parser.parse_args(argv)
    try:
        return _build_options(args)
    except ValueError as error:
        parser.error(str(error))


def _build_parser() -> argparse.ArgumentParser:
    """Return the argument parser of `gossipd.py load`."""
    parser = CommandLineParser(
        prog="gossipd.py load",
        usage="gossipd.py load {TARGET | --spawn} [options]",
        description="Load test one node with many concurrent clients.",
        epilog=_EPILOG,
    )
    add = parser.add_argument
    many = bounded_int(1, 2**63)
    add("target", nargs="?", metavar="TARGET", help="a node's address, or the name of a node on this host")
    add("--spawn", action="store_true", help="start a temporary node and test it")
    members = f"members in the spawned node's table (default {_DEFAULT_MEMBERS})"
    add("--members", type=bounded_int(1, 100_000), metavar="N", help=members)
    setting = "a setting for the spawned node; repeatable"
    add("--set", metavar="SECTION.KEY=VALUE", action="append", default=[], help=setting)
    clients = "number of concurrent clients (default 1000)"
    add("--clients", type=bounded_int(1, 1_000_000), default=1000, metavar="N", help=clients)
    length = parser.add_mutually_exclusive_group()
    length.add_argument(
        "--pulls", type=many, metavar="N", help=f"stop after N pulls (default {_DEFAULT_PULLS})"
    )
    length.add_argument("--duration-s", type=positive_seconds, metavar="S", help="stop after S seconds")
    add(
        "--rate",
        type=positive_number,
        metavar="R",
        help="start R pulls per second, whether or not the node keeps up",
    )
    add("--warmup-s", type=float, default=0.0, metavar="S", help="warm up for S seconds before measuring")
    processes = "run the clients in N processes (default: one per core)"
    add("--processes", type=bounded_int(1, 1000), default=os.cpu_count() or 1, metavar="N", help=processes)
    ramp = "raise the rate from --rate, in steps of --duration-s, until the node cannot keep up"
    add("--ramp", action="store_true", help=ramp)
    against = "test this version and another alternately, and report significant differences"
    add("--against", metavar="COMMIT|FOLDER", default="", help=against)
    expect = "exit with status 3 unless this limit is met, such as 'p99<20ms' or 'rate>5000'; repeatable"
    add("--expect", type=_parse_expectation, metavar="LIMIT", action="append", default=[], help=expect)
    add("--secret", metavar="FILE", help="the secret of the node's cluster, or a pass")
    add_client_arguments(parser)
    add("--json", action="store_true", help="print the summary as one JSON object")
    return parser


def add_client_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that `load` and the locustfile share."""
    add = parser.add_argument
    timeout = "a pull fails after S seconds (default 10)"
    add("--mix", metavar="KIND=WEIGHT,...", default="honest=1", help="kinds of clients")
    add("--timeout-s", type=positive_seconds, default=10.0, metavar="S", help=timeout)
    add("--allow-remote", action="store_true", help="allow a TARGET on another host")


def _build_options(args: argparse.Namespace) -> LoadOptions:
    """Build LoadOptions from parsed arguments. Raise ValueError if they conflict or the secret is bad."""
    if not 0 <= args.warmup_s < float("inf"):
        raise ValueError(f"--warmup-s: expected a number from 0 up, found {args.warmup_s}")
    pulls = args.pulls if args.pulls is not None or args.duration_s is not None else _DEFAULT_PULLS
    mix = parse_mix(args.mix)
    clients = distribute_clients(mix, args.clients)
    needs_pulls = args.against or args.ramp
    if (pulls is not None or needs_pulls) and not any(kind in clients for kind in PULLING_CLIENTS):
        other = "" if needs_pulls else ", or give --duration-s"
        raise ValueError(f"no client in --mix {args.mix!r} completes pulls: add honest=1{other}")
    target = _validate_target(args)
    secret = "" if args.against else args.secret or next(iter(load_settings().tls.secret), "")
    own_settings = [f"tls.secret={json.dumps(secret)}"] if secret and target is None else []
    return LoadOptions(
        target=target,
        mix=mix,
        clients=clients,
        pulls=pulls,
        duration_s=args.duration_s,
        rate=args.rate,
        timeout_s=args.timeout_s,
        warmup_s=args.warmup_s,
        processes=args.processes,
        members=args.members or _DEFAULT_MEMBERS,
        settings=(*own_settings, *args.set),
        expected=tuple(args.expect),
        against=args.against,
        is_ramp=args.ramp,
        as_json=args.json,
        credentials=_load_credentials(secret, target) if secret else None,
    )


def _load_credentials(secret: str, target: Address | None) -> ClientCredentials:
    """Return TLS credentials for this host from a file with a secret or a pass. Raise ValueError."""
    from gossip.server.net.tls.files import TlsFileError, export_pem  # deferred: only TLS needs it

    try:
        return ClientCredentials(
            *export_pem(secret, "127.0.0.1" if target is None else detect_own_ip([str(target)]))
        )
    except TlsFileError as error:
        raise ValueError(str(error)) from None


def _validate_target(args: argparse.Namespace) -> Address | None:
    """Return the target's address, or None if `load` starts its own nodes.

    Raise ValueError if the arguments that select the mode conflict.
    """
    if args.against:
        if args.target or args.ramp or args.pulls or args.expect or args.secret:
            others = "TARGET, --ramp, --pulls, --expect and --secret"
            raise ValueError(f"--against starts both nodes itself, without {others}")
        return None
    if args.ramp and args.pulls:
        raise ValueError("--ramp does not take --pulls; set the length of each step with --duration-s")
    if args.spawn == (args.target is not None):
        raise ValueError("give either a TARGET such as 127.0.0.1:5001 or --spawn")
    if args.spawn:
        return None
    if args.members is not None or args.set:
        raise ValueError("--members and --set need --spawn")
    return parse_target("TARGET", args.target, allow_remote=args.allow_remote)


def parse_target(name: str, text: str, *, allow_remote: bool) -> Address:
    """Parse an address, or look up one of the user's nodes by name; `name` is the argument's name in errors.

    Raise ValueError if that fails, or for an address other than loopback if `allow_remote` is false.
    """
    try:
        target = parse_user_address(text)
    except AddressError as error:
        if not text or ":" in text:
            raise ValueError(f"{name} {text!r}: {error}") from None
        try:
            return find_node_address(text, name)
        except SocketError as lookup_error:
            raise ValueError(f"{name} {text!r}: {error}, and {lookup_error}") from None
    if not target.is_loopback and not allow_remote:
        raise ValueError(
            f"{name} {target} is not on this host (127.0.0.0/8 or [::1]): test only nodes that you own, "
            "and confirm that with --allow-remote"
        )
    return target


def parse_mix(text: str) -> dict[str, int]:
    """Parse `kind=weight,...` and drop weights of 0. Raise ValueError with a message for the user."""
    mix: dict[str, int] = {}
    for part in text.split(","):
        kind, _, weight = part.partition("=")
        if kind not in CLIENT_KINDS:
            raise ValueError(f"--mix: expected one of {', '.join(CLIENT_KINDS)}, found {kind!r}")
        if kind in mix:
            raise ValueError(f"--mix: {kind} appears twice")
        if not (weight.isascii() and weight.isdigit() and len(weight) < 10):
            raise ValueError(f"--mix: {kind}: expected a whole number as weight, found {weight!r}")
        mix[kind] = int(weight)
    mix = {kind: weight for kind, weight in mix.items() if weight}
    if not mix:
        raise ValueError("--mix: every weight is 0")
    return mix


def distribute_clients(mix: Mapping[str, int], clients: int) -> dict[str, int]:
    """Divide `clients` among the kinds by weight (largest remainder method), at least one for each kind.

    Raise ValueError if there are fewer clients than kinds.
    """
    if clients < len(mix):
        raise ValueError(f"--clients {clients} is too few for a mix of {len(mix)} kinds")
    unassigned = clients - len(mix)
    total_weight = sum(mix.values())
    exact = {kind: clients * weight / total_weight for kind, weight in mix.items()}
    counts = dict.fromkeys(mix, 1)
    # Hand out the whole parts first: one client at a time would be slow for many clients.
    for kind in sorted(mix, key=lambda kind: -exact[kind]):
        more = min(unassigned, max(0, int(exact[kind]) - 1))
        counts[kind] += more
        unassigned -= more
    for kind in sorted(mix, key=lambda kind: counts[kind] - exact[kind])[:unassigned]:
        counts[kind] += 1
    return counts
