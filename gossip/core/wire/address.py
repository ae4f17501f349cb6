"""Node addresses: `a.b.c.d:port` or `[ipv6]:port`.

An address identifies a node, so each has exactly one spelling on the wire, which `Address.parse` enforces.
`parse_user_address` also accepts the looser forms that users type.
"""

import ipaddress
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from gossip.core.text import normalize_text

DEFAULT_PORT: Final = 5001
_URL = re.compile(r"(?:(?:https?|tcp)://)?([^/?#@\s]+)/?", re.IGNORECASE)
_LOCALHOST = re.compile(r"^localhost(?=:|$)", re.IGNORECASE)
_OCTET = r"(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4 = re.compile(rf"{_OCTET}(?:\.{_OCTET}){{3}}", re.ASCII)
_PORT = re.compile(r"[1-9][0-9]{0,4}", re.ASCII)
_IPV4_AND_PORT = re.compile(rf"({_OCTET}(?:\.{_OCTET}){{3}}):([1-9][0-9]{{0,4}})", re.ASCII)
_IPV6_TEXT_MAX = 39  # eight groups of four digits: nothing longer is worth parsing


class AddressError(ValueError):
    """The text is not a canonical address, or is an address that no node can have."""


class MalformedAddressError(AddressError):
    """The text does not have the form `ip:port`. `advice` is the message after "expected ip:port"."""

    def __init__(self, advice: str) -> None:
        super().__init__(f"expected ip:port{advice}")
        self.advice = advice


class Address(NamedTuple):
    """An IP address (without brackets) and a port. The constructor does not validate; `parse` does."""

    host: str
    port: int

    def __str__(self) -> str:
        return _format_address(self.host, self.port)

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.host

    @property
    def is_loopback(self) -> bool:
        return is_loopback(self.host)

    @property
    def network(self) -> str:
        """The addresses that one host controls: a single IPv4 address, or the /64 of an IPv6 address."""
        return _ipv6_prefix(self.host) if ":" in self.host else self.host

    @property
    def label(self) -> str:
        """The address as one label of a host name: `10-0-0-5-5001`, `2001-db8-0-0-0-0-0-7-5001`."""
        if not self.is_ipv6:
            return f"{self.host.replace('.', '-')}-{self.port}"
        groups = ipaddress.IPv6Address(self.host).packed.hex(":", 2).split(":")
        return "-".join([*(group.lstrip("0") or "0" for group in groups), str(self.port)])

    @property
    def sort_key(self) -> tuple[int, int, int]:
        """A key that sorts numerically: IPv4 before IPv6, then by IP, then by port."""
        return (*_host_sort_key(self.host), self.port)

    @property
    def file_name(self) -> str:
        """The address without colons and brackets, for use in a file name."""
        return str(self).replace(":", "_").replace("[", "").replace("]", "")

    @classmethod
    def from_file_name(cls, name: str) -> Address | None:
        """Parse the result of `file_name`, or return None."""
        host, _, port = name.rpartition("_")
        return try_parse_address(f"[{host.replace('_', ':')}]:{port}" if "_" in host else f"{host}:{port}")

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse a canonical unicast `a.b.c.d:port` or `[ipv6]:port`. Raise AddressError otherwise."""
        ipv4 = _IPV4_AND_PORT.fullmatch(text)
        if ipv4 is not None:
            host = ipv4[1]
            port = _require_port(ipv4[2])
            _check_unicast(host)
            return cls(host, port)
        host, port = split_host_port(text)
        if host.startswith("["):
            _check_ipv6(host[1:-1])
            return cls(host[1:-1], port)
        raise AddressError("the IP is four numbers from 0 to 255, without leading zeros")


def normalize_host_port(text: str, port: int | None = DEFAULT_PORT) -> str:
    """Normalise a typed `host:port`: drop a URL scheme, canonicalise IPv6, and add the default `port`.

    No port is added if `port` is None. Nothing is validated: malformed text is returned without an error, so
    that the parser can explain the problem.
    """
    text = normalize_text(text)
    url = _URL.fullmatch(text)
    text = url[1] if url else text
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        try:
            ip = ipaddress.IPv6Address(host)
        except ipaddress.AddressValueError:
            return text
        if rest[:1] not in ("", ":"):
            return text
        host = str(ip.ipv4_mapped or f"[{ip}]")
    else:
        host, colon, rest = text.partition(":")
        rest = colon + rest
        if not host or host.isdigit() or ":" in rest[1:]:
            return text
    return f"{host}{rest}" if rest or port is None else f"{host}:{port}"


def normalize_ip_port(text: str, port: int | None = DEFAULT_PORT) -> str:
    """Like `normalize_host_port`, but map `localhost` to 127.0.0.1, and add `port` only to an IP."""
    text = _LOCALHOST.sub("127.0.0.1", normalize_host_port(text, None))
    has_only_ip = text.endswith("]") or _IPV4.fullmatch(text)
    return f"{text}:{port}" if has_only_ip and port is not None else text


def parse_user_address(text: str) -> Address:
    """Parse an address as users type it, such as `localhost:5001`. Raise AddressError if invalid."""
    return Address.parse(normalize_ip_port(text))


def is_loopback(host: str) -> bool:
    return host.startswith("127.") or host == "::1"


class Networks:
    """A set of networks such as `10.0.0.0/8`, and single IPs, that supports `ip in networks`.

    A lookup costs one set access per distinct prefix length, however many networks there are.
    """

    def __init__(self, networks: Iterable[str]) -> None:
        # Network prefixes, by IP version and number of host bits.
        self._starts: dict[tuple[int, int], set[int]] = {}
        for network in map(ipaddress.ip_network, networks):
            host_bits = network.max_prefixlen - network.prefixlen
            self._starts.setdefault((network.version, host_bits), set()).add(
                int(network.network_address) >> host_bits
            )

    def __contains__(self, host: str) -> bool:
        ip = ipaddress.ip_address(host)
        return any(
            version == ip.version and int(ip) >> host_bits in starts
            for (version, host_bits), starts in self._starts.items()
        )


@lru_cache(maxsize=4096)  # peers report the same candidates repeatedly
def is_in_networks(host: str, networks: tuple[str, ...]) -> bool:
    """Return whether the IP `host` is in one of `networks`, which are CIDR blocks or single IPs."""
    return host in _cached_networks(networks)


def is_allowed(node: Address, allow: tuple[str, ...]) -> bool:
    """Return whether `allow`, the value of `gossip.allow`, permits the address. An empty one permits all."""
    return not allow or is_in_networks(node.host, allow)


_cached_networks = lru_cache(maxsize=64)(Networks)


def split_host_port(text: str) -> tuple[str, int]:
    """Split `host:port`, where the host is a name, an IPv4 address or a bracketed IPv6 address.

    Raise AddressError for a bad form or port. The host is not validated, and keeps its brackets.
    """
    host, colon, port = text.rpartition(":")
    if not colon or not host:
        raise MalformedAddressError(", such as 127.0.0.1:5001 or [::1]:5001")
    if "://" in text:
        raise MalformedAddressError(" without http:// and without a path")
    if host.startswith("[") != host.endswith("]") or (":" in host and not host.startswith("[")):
        raise AddressError("an IPv6 address is written in brackets, such as [::1]:5001")
    return host, _require_port(port)


@lru_cache(maxsize=1024)  # a cluster uses few ports, so its addresses can share the int objects
def _require_port(text: str) -> int:
    """Like `parse_port`, but raise AddressError for an invalid port."""
    port = parse_port(text)
    if port is None:
        raise AddressError("the port is a whole number from 1 to 65535, without leading zeros")
    return port


def parse_port(text: str) -> int | None:
    """Parse a port from 1 to 65535 without leading zeros, or return None."""
    return int(text) if _PORT.fullmatch(text) and int(text) <= 65_535 else None


@lru_cache(maxsize=16_384)  # every listing sorts all members
def _host_sort_key(host: str) -> tuple[int, int]:
    """Return an IP's version and numeric value."""
    if ":" in host:
        return 6, int(ipaddress.IPv6Address(host))
    first, second, third, fourth = map(int, host.split("."))  # `ipaddress` takes five times as long
    return 4, first << 24 | second << 16 | third << 8 | fourth


def _check_unicast(host: str) -> None:
    """Raise AddressError if the IPv4 address `host` is unspecified, multicast or broadcast."""
    first = int(host.partition(".")[0])
    if first == 0 or 224 <= first <= 239 or host == "255.255.255.255":
        raise AddressError("cannot gossip with an unspecified, multicast or broadcast address")


def _check_ipv6(host: str) -> None:
    """Raise AddressError unless `host` is a canonical unicast IPv6 address that is not link-local."""
    try:
        readable = len(host) <= _IPV6_TEXT_MAX and "%" not in host
        ip = ipaddress.IPv6Address(host if readable else "")
    except ipaddress.AddressValueError:
        raise AddressError("not an IPv6 address") from None
    if ip.ipv4_mapped is not None:
        raise AddressError("an IPv4 address is written as a.b.c.d:port")
    if str(ip) != host:
        raise AddressError(f"not in canonical form, which is [{ip}]")
    if ip.is_unspecified or ip.is_multicast or ip.is_link_local:
        raise AddressError("cannot gossip with an unspecified, multicast or link-local address")


def _ipv6_prefix(host: str) -> str:
    """Return the /64 prefix of a canonical IPv6 address. `ipaddress` would take 20 times as long."""
    head, gap, tail = host.partition("::")
    groups = head.split(":") if head else []
    rest = tail.split(":") if tail else []
    if gap:
        groups += ["0"] * (8 - len(groups) - len(rest)) + rest
    return ":".join(groups[:4])


@lru_cache(maxsize=4096)  # members store the address they were learned from, and can share the string
def _format_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


_ADDRESS_CHARS_MAX = len("[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535")


def try_parse_address(text: str) -> Address | None:
    """Like `Address.parse`, but cached, and return None for an invalid address."""
    return _parse_short(text) if len(text) <= _ADDRESS_CHARS_MAX else None


@lru_cache(maxsize=4096)  # 150 bytes each, because `try_parse_address` limits the size of the keys
def _parse_short(text: str) -> Address | None:
    try:
        return Address.parse(text)
    except AddressError:
        return None
