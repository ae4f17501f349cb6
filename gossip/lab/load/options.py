"""Parse and validate the command line of `gossipd.py load`."""

import argparse
import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from gossip.common.addressing.own_address import is_own_ip
from gossip.common.config.files import ConfigPaths, as_path_list, list_config_files
from gossip.common.config.loader import SETTINGS, ConfigError, flatten_tables, load_config
from gossip.common.config.setting_types import VerbatimFloat, parse_seconds
from gossip.common.control.sockets import SocketError
from gossip.common.control.targets import AmbiguousNodeError, find_node_address
from gossip.common.usage.arguments import CommandLineParser, bounded_int
from gossip.common.util.cores import count_usable_cores
from gossip.common.util.text_file import UnreadableError
from gossip.common.util.toml_file import read_toml
from gossip.core.settings import PullSettings, TlsSettings
from gossip.core.text import describe_error, printable
from gossip.core.wire.address import DEFAULT_PORT, Address, normalize_host_port, normalize_ip_port
from gossip.core.wire.reply import RawReply
from gossip.lab.load.clients import CLIENT_KINDS, MISBEHAVING_CLIENTS, PULLING_CLIENTS
from gossip.lab.load.summary import MS_PER_UNIT, Expectation, LoadOptions
from gossip.lab.load.target import HOST
from gossip.server.net.client import send_request
from gossip.server.net.resolver import resolve
from gossip.server.net.tls.errors import TlsReason

if TYPE_CHECKING:
    from gossip.lab.load.tls_transport import ClientTls

_CONNECT_TIMEOUT_S = 2.0  # for each address of a host name
_DEFAULT_CLIENTS = 1000
# Each client of a closed loop always has a handshake waiting, and a node sheds those that wait for long.
# This many keep a node busy, but wait for only about 20 ms.
_DEFAULT_TLS_CLIENTS = 20
_DEFAULT_PULLS = 100_000
_DEFAULT_LIMIT_S = 30.0  # of a closed loop; with TLS, those pulls would saturate a node for many minutes
_DEFAULT_MEMBERS = 250
_EPILOG = f"""\
A mix gives each kind of client a weight, as in honest=50,ask=20,pull=25,slow=1. honest, the
default, reads the whole legacy table. gossipd nodes make the other two: pull compares digests, and
ask requests one record. Misbehaving clients: {", ".join(MISBEHAVING_CLIENTS)}."""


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
    except (ValueError, ConfigError) as error:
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
    add("target", nargs="?", metavar="TARGET", help="an address as for --join, or the name of a local node")
    add("--spawn", action="store_true", help="start a temporary node and test it")
    members = f"members in the spawned node's table (default {_DEFAULT_MEMBERS})"
    add("--members", type=bounded_int(1, 100_000), metavar="N", help=members)
    defaults = f"default {_DEFAULT_CLIENTS}, or {_DEFAULT_TLS_CLIENTS} in a closed loop with TLS"
    clients = f"number of concurrent clients; with --rate, the maximum ({defaults})"
    add("--clients", type=bounded_int(1, 1_000_000), metavar="N", help=clients)
    pulls = f"stop after N pulls (default {_DEFAULT_PULLS}, or {_DEFAULT_LIMIT_S:g} s of a closed loop)"
    add("--pulls", type=many, metavar="N", help=pulls)
    add("--duration-s", type=positive_seconds, metavar="S", help="stop after S seconds")
    add(
        "--rate",
        type=positive_number,
        metavar="R",
        help="start R pulls per second, whether or not the node keeps up",
    )
    add("--warmup-s", type=float, default=0.0, metavar="S", help="warm up for S seconds before measuring")
    processes = "run the clients in N processes (default: one per usable core)"
    add("--processes", type=bounded_int(1, 1000), default=count_usable_cores(), metavar="N", help=processes)
    ramp = "raise the rate from --rate, in steps of --duration-s, until the node cannot keep up"
    add("--ramp", action="store_true", help=ramp)
    against = "test this version and another alternately, and report significant differences"
    add("--against", metavar="COMMIT|FOLDER", default="", help=against)
    expect = "exit with status 3 unless this limit is met, such as 'p99<20ms' or 'rate>5000'; repeatable"
    add("--expect", type=_parse_expectation, metavar="LIMIT", action="append", default=[], help=expect)
    config = "a node's settings file or directory, whose [tls] the clients use; repeatable"
    add("-c", "--config", metavar="FILE", action="append", help=config)
    add_credential_arguments(parser, default=[])
    add_client_arguments(parser)
    add("--json", action="store_true", help="print the summary as one JSON object")
    return parser


def add_client_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that `load` and the locustfile share."""
    add = parser.add_argument
    timeout = "a pull fails if an attempt takes S seconds (default 10)"
    add("--mix", metavar="KIND=WEIGHT,...", default="honest=1", help="kinds of clients")
    add("--timeout-s", type=positive_seconds, default=10.0, metavar="S", help=timeout)
    add("--allow-remote", action="store_true", help="allow a TARGET on another host")


def add_credential_arguments(parser: argparse.ArgumentParser, **common: Any) -> None:
    """Add `--secret` and `--set` for `load` and the locustfile, passing `common` to `add_argument`."""
    secret = "the secret of the node's cluster, or a pass"
    parser.add_argument("--secret", metavar="FILE", action="append", help=secret, **common)
    setting = "a tls setting for the clients, or any setting for a spawned node; repeatable"
    parser.add_argument("--set", metavar="SECTION.KEY=VALUE", action="append", help=setting, **common)


def _build_options(args: argparse.Namespace) -> LoadOptions:
    """Build LoadOptions from parsed arguments. Raise ValueError or ConfigError if they are invalid."""
    if not 0 <= args.warmup_s < float("inf"):
        raise ValueError(f"--warmup-s: expected a number from 0 up, found {args.warmup_s}")
    if args.pulls and args.duration_s:
        raise ValueError("argument --duration-s: not allowed with argument --pulls")
    is_closed_loop = not (args.rate or args.ramp)
    pulls = args.pulls
    duration_s = args.duration_s
    if pulls is None and duration_s is None:
        pulls = _DEFAULT_PULLS
        duration_s = _DEFAULT_LIMIT_S if is_closed_loop and not args.against else None
    mix = parse_mix(args.mix)
    target = _validate_target(args)
    tls = _choose_tls_settings(args)
    default_clients = _DEFAULT_TLS_CLIENTS if is_closed_loop and tls.mode != "off" else _DEFAULT_CLIENTS
    clients = distribute_clients(mix, args.clients or default_clients)
    needs_pulls = args.against or args.ramp
    if (pulls is not None or needs_pulls) and not any(kind in clients for kind in PULLING_CLIENTS):
        other = "" if needs_pulls else ", or give --duration-s"
        raise ValueError(f"no client in --mix {args.mix!r} completes pulls: add honest=1{other}")
    secrets = json.dumps(tls.secret[0] if len(tls.secret) == 1 else tls.secret)
    own_settings = [f"tls.secret={secrets}"] if tls.secret and target is None else []
    return LoadOptions(
        target=target,
        mix=mix,
        clients=clients,
        pulls=pulls,
        duration_s=duration_s,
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
        tls=prepare_tls(tls, target or Address(HOST, DEFAULT_PORT)),
    )


def _choose_tls_settings(args: argparse.Namespace) -> TlsSettings:
    """Return the clients' TLS settings. They share those of a spawned node, as its members would."""
    if args.target:
        return read_tls_settings(args.secret, args.set, args.config)
    sets = [text for text in args.set if text.startswith("tls.")]
    if args.against and not (args.secret or sets):  # a comparison ignores GOSSIPD_SECRET_FILE
        return TlsSettings()
    return read_tls_settings(args.secret, sets)


def read_tls_settings(secrets: Sequence[str], sets: Sequence[str], files: ConfigPaths = None) -> TlsSettings:
    """Return [tls] as a node with these `--secret`, `--set` and `--config` has it. Raise ConfigError.

    The files' other sections are ignored. They may need variables and options that only the node's service
    has, such as the URL of an alert receiver.
    """
    if not all(text.startswith("tls.") for text in sets):
        raise ConfigError("--set: the clients take only tls settings; others need `load --spawn`")
    values: dict[str, tuple[str, object]] = {}
    origin = "--config"
    try:
        for file in list_config_files(as_path_list(files), lambda _warning: None):
            origin = printable(file)
            values |= flatten_tables({"tls": read_toml(file, VerbatimFloat).get("tls", {})}, origin)
    except UnreadableError as error:
        raise ConfigError(f"{origin}: {error}") from None
    options = {"tls.secret": ("--secret", secrets)} if any(secrets) else {}
    return load_config(None, sets, options, planned_file=values).settings.tls


def prepare_tls(settings: TlsSettings, target: Address) -> ClientTls | None:
    """Return the clients' credentials, or None if the settings have none. Raise ValueError."""
    if settings.mode == "off":
        return None
    from gossip.lab.load.tls_transport import load_client_tls  # deferred: only TLS needs it

    return load_client_tls(settings, target)


def _validate_target(args: argparse.Namespace) -> Address | None:
    """Return the target's address, or None if `load` starts its own nodes.

    Raise ValueError if the arguments that select the mode conflict.
    """
    if args.config and not args.target:
        raise ValueError("--config needs a TARGET; configure a spawned node with --set")
    if args.against:
        if args.target or args.ramp or args.pulls or args.expect:
            others = "TARGET, --ramp, --pulls and --expect"
            raise ValueError(f"--against starts both nodes itself, without {others}")
        return None
    if args.ramp and args.pulls:
        raise ValueError("--ramp does not take --pulls; set the length of each step with --duration-s")
    if args.spawn == (args.target is not None):
        raise ValueError("give either a TARGET such as 127.0.0.1:5001 or --spawn")
    if args.spawn:
        return None
    if args.members is not None:
        raise ValueError("--members needs --spawn")
    return parse_target("TARGET", args.target, allow_remote=args.allow_remote)


def parse_target(name: str, text: str, *, allow_remote: bool) -> Address:
    """Find one of the user's nodes by name, or resolve `text` as a seed. `name` is the argument's name.

    Of several addresses, return the first that accepts a connection. Without `allow_remote`, only this host's
    addresses are tried. Raise ValueError if there is none.
    """
    not_local = ""
    address = normalize_ip_port(text)
    if text and ":" not in address:
        try:
            return find_node_address(text, name)
        except AmbiguousNodeError as error:
            raise ValueError(str(error)) from None
        except SocketError as error:
            not_local = f", and {error}"
    try:
        seed = normalize_host_port(address)
        SETTINGS["node.join"].rule.check(seed)
        found = resolve(seed)
    except (OSError, ValueError) as error:
        raise ValueError(f"{name} {text!r}: {describe_error(error)}{not_local}") from None
    allowed = [each for each in found if allow_remote or is_own_ip(each.host)]
    if not allowed:
        raise ValueError(
            f"{name} {found[0]} is not on this host: test only nodes that you own, "
            "and confirm that with --allow-remote"
        )
    return next(filter(_is_listening, allowed[:-1]), allowed[-1])


def _is_listening(address: Address) -> bool:
    """Test a port with a whole pull, because a legacy peer stops if a client disconnects early."""
    result = send_request(address, b"", b"", PullSettings(), _CONNECT_TIMEOUT_S, None)
    if isinstance(result, RawReply):
        return True
    return result.reason in (TlsReason.REQUIRED, "timeout") and not result.is_connect_timeout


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
