"""A node's address, `a.b.c.d:port` or `[ipv6]:port`, which identifies it, and its entry in the table."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from gossip.core.text import normalize_text

DEFAULT_PORT: Final = 5001  # where a node listens if nobody says anything else
_URL = re.compile(r"(?:(?:https?|tcp)://)?([^/?#@\s]+)/?", re.IGNORECASE)
_LOCALHOST = re.compile(r"^localhost(?=:|$)", re.IGNORECASE)
_OCTET = r"(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4 = re.compile(rf"{_OCTET}(?:\.{_OCTET}){{3}}", re.ASCII)
_PORT = re.compile(r"[1-9][0-9]{0,4}", re.ASCII)
_IPV4_AND_PORT = re.compile(rf"({_OCTET}(?:\.{_OCTET}){{3}}):([1-9][0-9]{{0,4}})", re.ASCII)
_IPV6_TEXT_MAX = 39  # eight groups of four digits: nothing longer is worth parsing


class AddressError(ValueError): ...


class MalformedAddressError(AddressError):
    """A text hasn't the form of an address; `how` is what follows "expected ip:port"."""

    def __init__(self, advice: str) -> None:
        super().__init__(f"expected ip:port{advice}")
        self.advice = advice


class Address(NamedTuple):
    """A checked IP, without brackets, and a port; make one with `parse`."""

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
        """The addresses that one host can use freely: a single IPv4 address, or the /64 of an IPv6 one."""
        return _ipv6_prefix(self.host) if ":" in self.host else self.host

    @property
    def sort_key(self) -> tuple[int, int, int]:
        """Order addresses as numbers: IPv4 before IPv6, then IP, then port."""
        return (*_host_sort_key(self.host), self.port)

    @property
    def file_name(self) -> str:
        """The address as part of a file's name: without colons and brackets."""
        return str(self).replace(":", "_").replace("[", "").replace("]", "")

    @classmethod
    def from_file_name(cls, name: str) -> Address | None:
        host, _, port = name.rpartition("_")
        return try_parse_address(f"[{host.replace('_', ':')}]:{port}" if "_" in host else f"{host}:{port}")

    @classmethod
    def parse(cls, text: str) -> Address:
        """Read `a.b.c.d:port` or `[ipv6]:port`; raise AddressError, which says what is wrong."""
        usual = _IPV4_AND_PORT.fullmatch(text)
        if usual is not None:
            host, port = usual[1], _require_port(usual[2])
            _check_unicast(host)
            return cls(host, port)
        host, port = split_host_port(text)
        if host.startswith("["):
            _check_ipv6(host[1:-1])
            return cls(host[1:-1], port)
        _check_ipv4(host)
        return cls(host, port)


def normalize_host_port(text: str, port: int | None = DEFAULT_PORT) -> str:
    """Return `host:port` as people mean it: without http://, with our port, IPv6 in its usual form.

    An unclear text is returned unchanged. The check that follows then says how to write it.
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
    text = _LOCALHOST.sub("127.0.0.1", normalize_host_port(text, None))
    has_only_ip = text.endswith("]") or _IPV4.fullmatch(text)
    return f"{text}:{port}" if has_only_ip and port is not None else text


def parse_user_address(text: str) -> Address:
    """Read the address of a node as people type it, such as `localhost:5001`; raise AddressError."""
    return Address.parse(normalize_ip_port(text))


def is_loopback(host: str) -> bool:
    return host.startswith("127.") or host == "::1"


class Networks:
    """Networks such as `10.0.0.0/8`, and single IPs. A look-up takes as long in 10,000 as in ten."""

    def __init__(self, networks: Iterable[str]) -> None:
        self._starts: dict[tuple[int, int], set[int]] = {}  # by the IP's version and the free bits after them
        for network in map(ipaddress.ip_network, networks):
            free = network.max_prefixlen - network.prefixlen
            self._starts.setdefault((network.version, free), set()).add(int(network.network_address) >> free)

    def __contains__(self, host: str) -> bool:
        ip = ipaddress.ip_address(host)
        return any(
            version == ip.version and int(ip) >> free in starts
            for (version, free), starts in self._starts.items()
        )


@lru_cache(maxsize=4096)  # strangers are mentioned again and again
def is_in_networks(host: str, networks: tuple[str, ...]) -> bool:
    return host in _cached_networks(networks)


_cached_networks = lru_cache(maxsize=64)(Networks)


def split_host_port(text: str) -> tuple[str, int]:
    """Split `host:port`, where host is a name, an IPv4 or a bracketed IPv6, and check the port."""
    host, colon, port = text.rpartition(":")
    if not colon or not host:
        raise MalformedAddressError(", such as 127.0.0.1:5001 or [::1]:5001")
    if "://" in text:
        raise MalformedAddressError(" without http:// and without a path")
    if host.startswith("[") != host.endswith("]") or (":" in host and not host.startswith("[")):
        raise AddressError("an IPv6 address is written in brackets, such as [::1]:5001")
    return host, _require_port(port)


@lru_cache(maxsize=1024)  # a cluster uses few ports: its addresses share the objects
def _require_port(text: str) -> int:
    port = parse_port(text)
    if port is None:
        raise AddressError("the port is a whole number from 1 to 65535, without leading zeros")
    return port


def parse_port(text: str) -> int | None:
    return int(text) if _PORT.fullmatch(text) and int(text) <= 65_535 else None


@lru_cache(maxsize=16_384)  # whatever lists the members sorts all of them
def _host_sort_key(host: str) -> tuple[int, int]:
    if ":" in host:
        return 6, int(ipaddress.IPv6Address(host))
    first, second, third, fourth = map(int, host.split("."))  # `ipaddress` takes five times as long
    return 4, first << 24 | second << 16 | third << 8 | fourth


def _check_ipv4(host: str) -> None:
    if not _IPV4.fullmatch(host):
        raise AddressError("the IP is four numbers from 0 to 255, without leading zeros")
    _check_unicast(host)


def _check_unicast(host: str) -> None:
    first = int(host.partition(".")[0])
    if first == 0 or 224 <= first <= 239 or host == "255.255.255.255":
        raise AddressError("nobody can gossip with an unspecified, multicast or broadcast address")


def _check_ipv6(host: str) -> None:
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
        raise AddressError("nobody can gossip with an unspecified, multicast or link-local address")


def _ipv6_prefix(host: str) -> str:
    """Return the first four groups of a canonical IPv6. (`ipaddress` takes 20 times as long.)"""
    begin, gap, end = host.partition("::")
    groups, rest = begin.split(":") if begin else [], end.split(":") if end else []
    if gap:
        groups += ["0"] * (8 - len(groups) - len(rest)) + rest
    return ":".join(groups[:4])


@lru_cache(maxsize=4096)  # members keep the text of the address they were learned from: let them share it
def _format_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


_ADDRESS_CHARS_MAX = len("[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535")


def try_parse_address(text: str) -> Address | None:
    """Parse like `Address.parse`, but return None for a bad address. The codec's hot path uses this."""
    return _parse_short(text) if len(text) <= _ADDRESS_CHARS_MAX else None


@lru_cache(maxsize=4096)  # 150 bytes each, because `parse_cached` limits the size of the keys
def _parse_short(text: str) -> Address | None:
    try:
        return Address.parse(text)
    except AddressError:
        return None
