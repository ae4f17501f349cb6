"""A DNS server for the live members, by their tags, names and addresses.

    web.role.gossip.             A and AAAA of the members with the tag role=web
    _http._tcp.web.role.gossip.  SRV: the same members, with the port in their tag `http`
    web-03.node.gossip.          A or AAAA of the member with this name
    10-0-0-5-5001.addr.gossip.   A or AAAA of the member at this address; SRV names its targets so

dnspython reads what strangers send. The records of an answer are ready-made, because that is many times as
fast.
"""

from __future__ import annotations

import struct
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from random import shuffle
from time import monotonic
from typing import Any, NamedTuple

import dns.exception
import dns.message
import dns.name
import dns.rcode
import dns.rdata
import dns.rdataclass
import gevent
from dns.flags import AA, QR, RD, TC
from dns.rcode import Rcode
from dns.rdatatype import RdataType
from gevent import Greenlet, socket
from gevent.server import DatagramServer

from gossip.api import RunningNode
from gossip.core.settings import DnsSettings
from gossip.core.text import normalize_text
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address, is_loopback, parse_port
from gossip.net.server import BackoffServer, open_listening_socket, parse_listen_address
from gossip.util.slices import enable_time_slicing, in_slices

_HEADER_BYTES = 12
QUERY_MAX = 512  # a name has at most 255 bytes; the rest is for EDNS
_DATAGRAM_MAX = 1232  # what gets through every network in one piece
_PLAIN_DATAGRAM_MAX = 512  # for callers without EDNS
_STREAM_MAX = 65_535
_BYTES_PER_SECOND = 65_536  # in datagrams to one network
_DATAGRAMS_PER_WAKEUP = 4
_CLIENTS_MAX = 64
_IDLE_S = 10.0
_BACKLOG = 64
_REBUILD_TIME_SHARE = 0.1  # of the time, at most, goes into putting the members in order
_INLINE_REBUILD_MAX = 500  # members: putting them in order takes some milliseconds
_PROTOCOLS = ("_tcp", "_udp")
_QNAME_POINTER = b"\xc0\x0c"  # stands for the name in the question
_NAME_TAG, _ADDRESS_TAG = "node", "addr"


class IndexedMember(NamedTuple):
    """A live member.

    tags: in lower case, with its name as `node` and its address as `addr`.
    kind, record: its A or AAAA record, without the owner.
    host: its name in `addr`, as DNS writes it.
    is_usable: whether this node can call it, and it is steady and well.
    """

    tags: Mapping[str, str]
    record_type: RdataType
    record: bytes
    target_name: bytes
    is_usable: bool


class NameIndex:
    """What each name stands for, without the domain and in lower case."""

    def __init__(self, members: Iterable[MemberView], domain: bytes) -> None:
        suffix = _encode_label(_ADDRESS_TAG) + domain
        self._by_tag: dict[str, dict[str, list[IndexedMember]]] = defaultdict(dict)  # by tag and value
        for view in in_slices(members):
            live = _index_member(view, suffix)
            for tag, value in live.tags.items():
                self._by_tag[tag].setdefault(value, []).append(live)

    def find(self, labels: Sequence[str]) -> tuple[dict[int, list[bytes]], list[bytes]] | None:
        """Return a name's records by their type, and those of its targets. None: there is no such name."""
        service = None
        if len(labels) > 1 and labels[0].startswith("_") and labels[1] in _PROTOCOLS:
            service, labels = labels[0][1:], labels[2:]
        elif labels and labels[0] in _PROTOCOLS:
            return ({}, []) if self._select(labels[1:]) else None
        members = self._select(labels)
        if service is not None:
            return _srv_records(members, service)
        if not members and not self._has_descendants(labels):
            return None
        records: dict[int, list[bytes]] = defaultdict(list)
        for live in members:
            records[live.record_type].append(_QNAME_POINTER + live.record)
        return records, []

    def _select(self, labels: Sequence[str]) -> list[IndexedMember]:
        """Return the members that have this tag: `web.role`. The value may have dots."""
        *values, tag = labels or ("",)
        found = self._by_tag.get(tag, {}).get(".".join(values), []) if values else []
        return [live for live in found if live.is_usable] or found

    def _has_descendants(self, labels: Sequence[str]) -> bool:
        """Tell whether there is a longer name that ends so. Then this one exists, too, and has no records."""
        *values, tag = labels or ("",)
        end = ".".join(["", *values])
        return not labels or any(value.endswith(end) for value in self._by_tag.get(tag, ()))


def _index_member(view: MemberView, suffix: bytes) -> IndexedMember:
    address = view.entry.address
    label = address_label(address)
    tags = {tag.lower(): value.lower() for tag, value in view.tags.items()}
    tags |= {_NAME_TAG: (view.name or "").lower(), _ADDRESS_TAG: label}
    kind, family = (RdataType.A, socket.AF_INET)
    if address.is_ipv6:
        kind, family = (RdataType.AAAA, socket.AF_INET6)
    record = _encode_record(kind, socket.inet_pton(family, address.host))
    return IndexedMember(tags, kind, record, _encode_label(label) + suffix, view.usable)


def _srv_records(
    members: Sequence[IndexedMember], service: str
) -> tuple[dict[int, list[bytes]], list[bytes]] | None:
    """Return where members serve something, by SRV: on the port in the tag of that name."""
    found, targets = [], []
    for live in members:
        port = parse_port(live.tags.get(service, ""))
        if port is not None:
            data = struct.pack("!HHH", 0, 1, port) + live.target_name
            found.append(_QNAME_POINTER + _encode_record(RdataType.SRV, data))
            targets.append(live.target_name + live.record)
    return ({RdataType.SRV: found}, targets) if found else None


class DnsZone:
    """Answers questions about a domain. `why_untold` says why nobody should be told of them yet.

    It puts many members in order by `later`, because nobody should wait for that.
    """

    def __init__(
        self, domain: str, node: RunningNode, why_not_discoverable: Callable[[], str | None]
    ) -> None:
        self._domain = dns.name.from_text(domain)
        self._owner = self._domain.to_wire() or b""
        self._node = node
        self._why_not_discoverable = why_not_discoverable
        self.run_in_background: Callable[[Callable[[], None]], object] = lambda renew: renew()
        self._is_rebuilding = False
        self._version = -1
        self._next_rebuild_at = 0.0
        own = f"{address_label(node.status().own.address)}.{_ADDRESS_TAG}.{self._domain}"
        soa = f"{own} hostmaster.{self._domain} 1 3600 600 86400 0"
        self._soa, self._ns = (
            self._owner + _encode_record(kind, dns.rdata.from_text("IN", kind, text).to_wire() or b"")
            for kind, text in ((RdataType.SOA, soa), (RdataType.NS, own))
        )
        self._index = NameIndex((), self._owner)

    def answer(self, query: bytes, max_bytes: int | None = None) -> bytes:
        """Return the answer to a message, or b"" if it isn't a question.

        `room`: how long a datagram may get; None: it goes over TCP.
        """
        if len(query) < _HEADER_BYTES or query[2] & 0x80:  # an answer: two servers could go on for ever
            return b""
        if query[2] & 0x78:
            return _header_only_response(query, Rcode.NOTIMP)
        try:
            asked = dns.message.from_wire(query[: QUERY_MAX + 1])
            (question,) = asked.question
        except (dns.exception.DNSException, ValueError):
            return _header_only_response(query, Rcode.FORMERR)
        max_bytes = (
            _STREAM_MAX if max_bytes is None else min(max_bytes, max(asked.payload, _PLAIN_DATAGRAM_MAX))
        )
        name, kind = question.name, question.rdtype
        if asked.edns > 0:
            return _encode_response(asked, max_bytes, Rcode.BADVERS)
        is_ours = question.rdclass == dns.rdataclass.IN and name.is_subdomain(self._domain)
        if not is_ours or kind in (RdataType.AXFR, RdataType.IXFR):
            return _encode_response(asked, max_bytes, Rcode.REFUSED)
        self._refresh_index()
        if self._why_not_discoverable() is not None:
            return _encode_response(asked, max_bytes, Rcode.SERVFAIL)
        labels = [_decode_label(label) for label in name.labels[: -len(self._domain.labels)]]
        found = self._index.find(labels)
        if found is None:
            return _encode_response(asked, max_bytes, Rcode.NXDOMAIN, authority=[self._soa])
        records, targets = found
        if not labels:
            records = {RdataType.SOA: [self._soa], RdataType.NS: [self._ns]}
        if kind == RdataType.ANY:  # one type is enough (RFC 8482)
            records = {RdataType.ANY: next(iter(records.values()), [])}
        if not records.get(kind):
            return _encode_response(asked, max_bytes, Rcode.NOERROR, authority=[self._soa])
        return _encode_response(asked, max_bytes, Rcode.NOERROR, answer=records[kind], additional=targets)

    def _refresh_index(self) -> None:
        """Put the members in order anew after a change, but not all the time."""
        now = self._node.status()
        if now.version == self._version or self._is_rebuilding or monotonic() < self._next_rebuild_at:
            return
        self._is_rebuilding = True
        if now.members > _INLINE_REBUILD_MAX:
            self.run_in_background(self.rebuild_index)
        else:
            self.rebuild_index()

    def rebuild_index(self) -> None:
        try:
            version, began = self._node.status().version, monotonic()
            self._index = NameIndex(self._node.members(), self._owner)
            self._version, now = version, monotonic()
            self._next_rebuild_at = now + (now - began) / _REBUILD_TIME_SHARE
        finally:
            self._is_rebuilding = False


def _encode_response(
    asked: dns.message.Message,
    room: int,
    rcode: Rcode,
    *,
    answer: Iterable[bytes] = (),
    authority: Iterable[bytes] = (),
    additional: Iterable[bytes] = (),
) -> bytes:
    """Write an answer. If its records don't fit, it says so instead, and the caller asks again over TCP."""
    (question,) = asked.question
    asked_for = (question.name.to_wire() or b"") + struct.pack("!HH", question.rdtype, question.rdclass)
    edns = [b"\0" + struct.pack("!HHIH", RdataType.OPT, _DATAGRAM_MAX, rcode >> 4 << 24, 0)]
    edns = edns if asked.edns >= 0 else []
    flags = QR | (asked.flags & RD) | (rcode & 0xF)
    if rcode in (Rcode.NOERROR, Rcode.NXDOMAIN):
        flags |= AA
    needed, more = [_dedupe_and_shuffle(answer), [*authority]], _dedupe_and_shuffle(additional)
    left = room - _HEADER_BYTES - len(asked_for) - sum(map(len, chain(*needed, edns)))
    if left < 0:
        flags, needed = flags | TC, [[], []]
    if left < sum(map(len, more)):  # these the caller can ask for
        more = []
    sections = [*needed, [*more, *edns]]
    return b"".join(
        (struct.pack("!6H", asked.id, flags, 1, *map(len, sections)), asked_for, *chain(*sections))
    )


def _header_only_response(query: bytes, rcode: Rcode) -> bytes:
    """Answer a message that can't be read with nothing but a header."""
    return query[:2] + bytes((0x80 | (query[2] & 0x79), rcode)) + bytes(8)


def _dedupe_and_shuffle(records: Iterable[bytes]) -> list[bytes]:
    """Leave out what is there twice, because members may share an IP, and put the rest in random order."""
    mixed = list(dict.fromkeys(records))
    shuffle(mixed)
    return mixed


def _decode_label(label: bytes) -> str:
    return normalize_text(label.decode("utf-8", "replace")).lower()


def _encode_label(text: str) -> bytes:
    return bytes((len(text),)) + text.encode("ascii")


def _encode_record(kind: RdataType, data: bytes) -> bytes:
    """Return a record without its owner, for a TTL of 0."""
    return struct.pack("!HHIH", kind, dns.rdataclass.IN, 0, len(data)) + data


def address_label(address: Address) -> str:
    """Return an address as one label of a host name: `10-0-0-5-5001`, `2001-db8-0-0-0-0-0-7-5001`."""
    if not address.is_ipv6:
        return f"{address.host.replace('.', '-')}-{address.port}"
    groups = struct.unpack("!8H", socket.inet_pton(socket.AF_INET6, address.host))
    return "-".join([*(f"{group:x}" for group in groups), str(address.port)])


class DnsServer:
    """Serves a zone over UDP and TCP. The constructor raises OSError if it can't listen.

    `on_crash` gets every greenlet that a bug has stopped.
    """

    def __init__(self, zone: DnsZone, settings: DnsSettings, on_crash: Callable[[Greenlet], None]) -> None:
        host, port = parse_listen_address(settings.listen)
        self._zone = zone
        self._on_crash = on_crash
        self._clients: dict[Greenlet, None] = {}  # over TCP, the oldest first
        self._sent: Counter[str] = Counter()  # bytes in datagrams in this second, by network
        self._second = 0
        stream = open_listening_socket(host, port, _BACKLOG)
        try:
            self._datagrams = _datagram_socket(host, port)
        except OSError:
            stream.close()
            raise
        self._tcp = BackoffServer(stream, self._handle_connection, spawn=self._spawn_client)
        self._tcp.on_crash = on_crash
        zone.run_in_background = self._spawn_rebuild
        self._udp = _UdpServer(self._datagrams, self._handle_datagram, spawn=None)

    def start(self) -> None:
        """Begin to answer, once all members that are known already are in order."""
        self._spawn_rebuild(self._zone.rebuild_index).join()
        self._tcp.start()
        self._udp.start()

    def close(self) -> None:
        self._udp.stop()
        self._tcp.stop()
        gevent.killall(list(self._clients))

    def _spawn_rebuild(self, renew: Callable[[], None]) -> Greenlet:
        def run() -> None:
            enable_time_slicing()
            renew()

        greenlet = gevent.spawn(run)
        greenlet.link_exception(self._on_crash)
        return greenlet

    def _handle_datagram(self, query: bytes, sender: tuple[Any, ...]) -> None:
        """Answer a datagram. Its sender may be forged, so no network gets much in a second."""
        host = sender[0].removeprefix("::ffff:").partition("%")[0]
        network = "" if is_loopback(host) else Address(host, 0).network
        if self._second != int(monotonic()):
            self._second = int(monotonic())
            self._sent.clear()
        left = _BYTES_PER_SECOND - self._sent[network] if network else _DATAGRAM_MAX
        answer = self._zone.answer(query, min(_DATAGRAM_MAX, max(0, left)))
        if answer:
            self._sent[network] += len(answer)
            with suppress(OSError):  # the buffer is full: the caller asks again
                self._datagrams.sendto(answer, sender)

    def _spawn_client(self, *args: Any) -> None:
        """Give a caller over TCP a greenlet; one too many ends the oldest."""
        if len(self._clients) >= _CLIENTS_MAX:
            oldest = next(iter(self._clients))
            del self._clients[oldest]
            oldest.kill(block=False)
        greenlet = gevent.spawn(*args)
        self._clients[greenlet] = None
        greenlet.link_exception(self._on_crash)
        greenlet.rawlink(lambda _: self._clients.pop(greenlet, None))

    def _handle_connection(self, sock: Any, _: object) -> None:
        """Answer one message after the other, until the caller ends or says nothing for a while."""
        sock.settimeout(_IDLE_S)
        with suppress(OSError), sock.makefile("rb") as file:
            while (length := int.from_bytes(file.read(2), "big")) <= QUERY_MAX:
                answer = self._zone.answer(file.read(length))
                if not answer:
                    break
                sock.sendall(struct.pack("!H", len(answer)) + answer)
                gevent.sleep(0)  # others have their turn, however fast this one asks


class _UdpServer(DatagramServer):  # type: ignore[misc]
    max_accept = _DATAGRAMS_PER_WAKEUP  # then everything else has its turn


def _datagram_socket(host: str, port: int) -> Any:
    """Return a socket for datagrams that never waits. A wildcard IPv6 socket also gets those of IPv4."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, host != "::")
        sock.bind((host, port))
        sock.setblocking(False)
    except BaseException:
        sock.close()
        raise
    return sock
