"""Choose the address on which a program's own node listens."""

import os
import re
import socket
import time
import zlib
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from gossip.client.callbacks import LOG
from gossip.client.members import NodeFailed
from gossip.common.addressing.listen import ListenRule, normalize_listen, parse_listen_rule
from gossip.common.addressing.own_address import detect_own_ip, wildcard_addresses
from gossip.common.config.lists import split_words
from gossip.core.wire.address import Address, normalize_host_port, normalize_ip_port

_PORT_TRIES = 5
_ADDRESS_WAIT_S = 60.0
_POLL_S = 0.5


_PORT_RANGE = re.compile(r"(.*:)([0-9]{1,5})-([0-9]{1,5})")
_PORT_MAX = 65_535
# Linux and macOS both hand these out as free ports. Linux prefers the even ones for outgoing connections.
_DERIVED_PORTS = range(49_153, 61_000, 2)
_NAMESAKES_MAX = 64  # further programs with the same name on one host get random ports


def bind_candidates(
    node: Mapping[str, Any], has_secret: bool, resolve_timeout_s: float
) -> Generator[tuple[str, str]]:
    """Yield `(listen, advertise)` pairs to try in order, given the settings of the section `node`.

    Without `listen`, yield the free ones of `_derive_ports`, and then a few others. For a port range, yield
    the free ports. A single address is yielded unchecked. `advertise` is "" where the listen address will do.
    Raise NodeFailed if an interface or network gets no address within a minute.
    """
    listen = normalize_listen(str(node.get("listen", "")))
    advertise = normalize_ip_port(str(node.get("advertise", "")))
    seeds = node.get("join") or ()
    seeds = seeds if isinstance(seeds, list | tuple) else [seeds]
    join = [normalize_host_port(seed) for text in seeds for seed in split_words(str(text))]
    if not listen:
        ip = detect_own_ip(join, resolve_timeout_s) if join or has_secret else "127.0.0.1"
        # A node on loopback may move to another IP, and keeps its port then. So that must be free on all.
        ports = (port for port in _derive_ports(node.get("name"), join) if can_bind(f"0.0.0.0:{port}"))
        yield from _reserve_each((str(Address(ip, port)), advertise) for port in ports)
        yield from ((pick_free_address(ip), advertise) for _ in range(_PORT_TRIES))
        return
    candidates = [(text, advertise) for text in expand_port_range(listen)]
    with suppress(ValueError):  # the node reports an invalid value
        if rules := [rule for text, _ in candidates if (rule := parse_listen_rule(text, advertise))]:
            candidates = _apply_rules(rules, join, resolve_timeout_s)
    if len(candidates) == 1:
        yield candidates[0]
        return
    yield from _reserve_each(candidates)
    # A port that another program reserved is free again if that program's node failed to start.
    yield from (candidate for candidate in candidates if can_bind(candidate[0]))


def _derive_ports(name: object, seeds: Sequence[str]) -> list[int]:
    """Return the ports that a program tries at every start, so that it is the same member as before.

    The seeds count, or else two clusters on one host, such as parallel tests, would merge by taking over each
    other's addresses. A change to this function would move the keys of all users.
    """
    if not (name and seeds):
        return []
    first = zlib.crc32(ascii([name, sorted({*seeds})]).encode())
    return [_DERIVED_PORTS[(first + step) % len(_DERIVED_PORTS)] for step in range(_NAMESAKES_MAX)]


def _reserve_each(candidates: Iterable[tuple[str, str]]) -> Generator[tuple[str, str]]:
    """Yield the candidates that are free, each reserved until the generator is advanced or closed."""
    for candidate in candidates:
        reserved = reserve_address(candidate[0]) if can_bind(candidate[0]) else None
        if reserved is not None:
            with reserved:
                yield candidate


def _apply_rules(rules: Sequence[ListenRule], join: Sequence[str], timeout_s: float) -> list[tuple[str, str]]:
    """Return `(listen, advertise)` for each of `rules`, which differ only in their ports."""
    first = rules[0]
    if first.selector:
        ip = _wait_for_ip(first, join)
        return [(str(Address(ip, rule.port)), rule.advertise) for rule in rules]
    if first.advertise:
        return [found for rule in rules if (found := rule.find_addresses(()))]
    ip = detect_own_ip(join, timeout_s)
    return [wildcard_addresses(str(rule.port), ip=ip) for rule in rules]


def _wait_for_ip(rule: ListenRule, join: Sequence[str]) -> str:
    """Return this host's IP on the rule's interface or network, once it has one. Raise NodeFailed."""
    deadline = time.monotonic() + _ADDRESS_WAIT_S
    if not rule.matching_ips():
        LOG.warning("waiting for an address: %s", rule.describe_wait())
    while not (ip := rule.choose_ip(join)):
        if time.monotonic() >= deadline:
            raise NodeFailed(f"listen={rule.selector!r}: {rule.describe_wait()} after {_ADDRESS_WAIT_S:g} s")
        time.sleep(_POLL_S)
    return ip


def expand_port_range(text: str) -> list[str]:
    """Expand `10.0.0.5:5001-5008` into one address per port. Any other text is returned as a single item.

    Raise NodeFailed if the range is reversed or outside 1 to 65535.
    """
    found = _PORT_RANGE.fullmatch(text)
    if found is None:
        return [text]
    host = found[1]
    first = int(found[2])
    last = int(found[3])
    if not 0 < first <= last <= _PORT_MAX:
        raise NodeFailed(f"{text}: expected the first and the last port, such as {host}5001-5008")
    return [f"{host}{port}" for port in range(first, last + 1)]


def pick_free_address(ip: str) -> str:
    """Return `ip:port` with a port that is free now. The port is not reserved."""
    with _socket_for(ip) as sock:
        sock.bind((ip, 0))
        return str(Address(ip, sock.getsockname()[1]))


def can_bind(address: str) -> bool:
    """Return whether `ip:port` can be bound now. A hostname or a malformed address gives False."""
    host, _, port = address.rpartition(":")
    ip = host.strip("[]")
    with suppress(OSError, ValueError, OverflowError), _socket_for(ip) as sock:
        socket.inet_pton(sock.family, ip)  # reject hostnames, which `bind` would resolve
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((ip, int(port)))
        return True
    return False


def reserve_address(address: str) -> socket.socket | None:
    """Take an advisory lock on `address` while a node starts there; return None if that fails.

    The lock is an abstract Unix socket, and is released by closing the returned socket. It lets programs that
    start together each find a port at the first try. Only Linux has abstract sockets; elsewhere a node that
    finds its port taken is restarted on the next port.
    """
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.bind(f"\0gossipd {os.geteuid()} {address}")
    except OSError:
        sock.close()
        return None
    return sock


def _socket_for(ip: str) -> socket.socket:
    """Return a new TCP socket of the address family of `ip`."""
    return socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET)
