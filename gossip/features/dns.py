"""An authoritative DNS server that resolves tags, names and addresses to live members.

    shop.service.gossip.         A, AAAA and SRV of the instances of the named service `shop`
    _shop._tcp.service.gossip.   SRV: the same instances
    web.role.gossip.             A and AAAA of the members with the tag role=web
    _http._tcp.web.role.gossip.  SRV: the same members, with the port in their tag `http`
    web-03.node.gossip.          A or AAAA of the member with this name
    10-0-0-5-5001.addr.gossip.   A or AAAA of the member at this address; the form of SRV targets

Queries are untrusted and are parsed by dnspython. Responses are assembled from pre-encoded resource records,
which is many times faster than encoding them with dnspython. UDP responses are rate-limited per network,
to prevent amplification attacks.
"""

from __future__ import annotations

import struct
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate, chain
from math import inf
from random import sample, shuffle
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple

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

from gossip.common.util.slices import enable_time_slicing, in_slices
from gossip.core.settings import DnsSettings
from gossip.core.text import normalize_text
from gossip.core.views.models import MemberView, find_policy
from gossip.core.views.selection import DEPARTED_S, Availability, Policy, Query, Service, Tier, select
from gossip.core.wire.address import Address, is_loopback
from gossip.server.api import RunningNode
from gossip.server.net.server import (
    BackoffServer,
    open_datagram_socket,
    open_listening_socket,
    parse_listen_address,
)

if TYPE_CHECKING:
    from gossip.core.views.services import Instance

_HEADER_BYTES = 12
QUERY_MAX = 512  # a name has at most 255 bytes; the rest is for EDNS
_DATAGRAM_MAX = 1232  # avoids IP fragmentation
_PLAIN_DATAGRAM_MAX = 512  # for clients without EDNS
_STREAM_MAX = 65_535
_BYTES_PER_SECOND = 65_536  # UDP rate limit for each client network
_DATAGRAMS_PER_WAKEUP = 4
_CLIENTS_MAX = 64
_IDLE_S = 10.0
_BACKLOG = 64
_REBUILD_TIME_SHARE = 0.1  # the largest fraction of time spent on rebuilding the index
_INLINE_REBUILD_MAX = 500  # members; a larger index takes milliseconds and is built in the background
_PROTOCOLS = ("_tcp", "_udp")
_QNAME_POINTER = b"\xc0\x0c"  # compression pointer to the question's name
_NAME_TAG = "node"
_ADDRESS_TAG = "addr"
_SERVICE_TAG = "service"
_ADDRESS_TYPES = (RdataType.A, RdataType.AAAA)

_Records = tuple[dict[int, list[bytes]], list[bytes]]  # a name's records by type, and its additional records


class IndexedMember(NamedTuple):
    """A live or recently departed member, prepared for DNS lookups.

    tags: lower-cased, plus the member's name as `node` and its address label as `addr`.
    record_type, record: its A or AAAA record, encoded without the owner name.
    target_name: its name under `addr`, in wire format.
    """

    tags: Mapping[str, str]
    record_type: RdataType
    record: bytes
    target_name: bytes
    availability: Availability


class NameIndex:
    """An immutable index of members by tag and value. `domain` is the zone's name in wire format.

    Lookups take lower-case labels without the domain. A named service hides the same value of a tag called
    `service`, so that no member can take over the service's name.
    """

    def __init__(self, members: Sequence[MemberView], domain: bytes, ttl_s: int = 0) -> None:
        self._policy = find_policy(members)
        self._ttl_s = ttl_s
        self._by_address: dict[str, IndexedMember] = {}  # only if there are services
        self._instances: dict[str, list[Instance[MemberView]]] = {}  # by service
        suffix = _encode_label(_ADDRESS_TAG) + domain
        self._by_tag: dict[str, dict[str, list[IndexedMember]]] = defaultdict(dict)  # by tag and value
        for view in in_slices(members):
            member = _index_member(view, suffix, ttl_s)
            for tag, value in member.tags.items():
                self._by_tag[tag].setdefault(value, []).append(member)
            if self._policy.services:
                self._by_address[view.address] = member
        for service in self._policy.services:
            from gossip.core.views.services import list_instances

            self._instances[service.name] = list_instances(service, in_slices(members))

    def find(self, labels: Sequence[str]) -> _Records | None:
        """Return a name's encoded records by type and its additional records, or None for NXDOMAIN."""
        if self._instances and labels and labels[-1] == _SERVICE_TAG:
            return self._find_by_service(labels[:-1]) or self._find_by_tag(labels)
        return self._find_by_tag(labels)

    def _find_by_service(self, labels: Sequence[str]) -> _Records | None:
        """Look up the labels before `service`. Return None if they do not name a defined service."""
        match labels:
            case [] | ["_tcp" | "_udp"]:
                return {}, []
            case ["_tcp" | "_udp", name]:
                return ({}, []) if name in self._instances else None
            case [name]:
                port_tag = ""
            case [prefix, "_tcp" | "_udp"] if prefix.startswith("_"):
                name = prefix[1:]
                port_tag = ""
            case [prefix, "_tcp" | "_udp", name] if prefix.startswith("_"):
                port_tag = prefix[1:]
            case _:
                return None
        service = self._policy.find_service(name)
        if service is None:
            return None
        records, targets = self._find_instances(service, port_tag)
        return (records if len(labels) == 1 else {RdataType.SRV: records[RdataType.SRV]}), targets

    def _find_instances(self, service: Service, port_tag: str) -> _Records:
        """Return the address and SRV records of a service's instances, at their ports or at `port_tag`."""
        from gossip.core.views.services import select_instances

        instances = self._instances[service.name]
        # Like every label, `port_tag` is in lower case, but a member's own tags may not be.
        spellings = (tag for each in instances for tag in each.tags if tag.lower() == port_tag)
        port_tag = port_tag and next(spellings, port_tag)
        query = Query((), (port_tag,) if port_tag else ())
        chosen = [
            (self._by_address[each.member.address], int(each.tags[port_tag]) if port_tag else each.port)
            for each in select_instances(service, instances, self._policy, query)
        ]
        records, targets = _srv_records([(member, port) for member, port in chosen if port], self._ttl_s)
        return _address_records(member for member, _ in chosen) | records, targets

    def _find_by_tag(self, labels: Sequence[str]) -> _Records | None:
        """Look up a name that selects members by a tag, their name or their address."""
        service = None
        if len(labels) > 1 and labels[0].startswith("_") and labels[1] in _PROTOCOLS:
            service = labels[0][1:]
            labels = labels[2:]
        elif labels and labels[0] in _PROTOCOLS:
            return ({}, []) if self._match(labels[1:]) else None
        found = self._match(labels)
        if not found:
            return ({}, []) if service is None and self._has_descendants(labels) else None
        query = Query(((labels[-1], None),), () if service is None else (service,))
        members = select(found, query, self._policy)
        if service is not None:
            # The name exists while any member offers the service, even if none is selected now.
            is_offered = members or any(query.matches(member.tags) for member in found)
            ports = [(member, int(member.tags[service])) for member in members]
            return _srv_records(ports, self._ttl_s) if is_offered else None
        if labels[-1] in (_NAME_TAG, _ADDRESS_TAG):  # a host's own name always resolves, for logins
            members = members or found
        return _address_records(members), []

    def _match(self, labels: Sequence[str]) -> list[IndexedMember]:
        """Return all members for labels such as `web.role`.

        The last label is the tag. The others form its value, which may contain dots.
        """
        *values, tag = labels or ("",)
        return self._by_tag.get(tag, {}).get(".".join(values), []) if values else []

    def _has_descendants(self, labels: Sequence[str]) -> bool:
        """Return whether a longer name ends in `labels`, which makes this name an empty non-terminal."""
        *values, tag = labels or ("",)
        end = ".".join(["", *values])
        return not labels or any(value.endswith(end) for value in self._by_tag.get(tag, ()))


def _index_member(view: MemberView, suffix: bytes, ttl_s: int) -> IndexedMember:
    """Pre-encode a member's address record and its target name, which ends in the wire-format `suffix`."""
    address = view.entry.address
    label = address_label(address)
    tags = {tag.lower(): value.lower() for tag, value in view.tags.items()}
    tags |= {_NAME_TAG: (view.name or "").lower(), _ADDRESS_TAG: label}
    kind = RdataType.A
    family = socket.AF_INET
    if address.is_ipv6:
        kind = RdataType.AAAA
        family = socket.AF_INET6
    record = _encode_record(kind, socket.inet_pton(family, address.host), ttl_s)
    return IndexedMember(tags, kind, record, _encode_label(label) + suffix, view.availability)


def _address_records(members: Iterable[IndexedMember]) -> dict[int, list[bytes]]:
    """Return the members' A and AAAA records, by type."""
    records: dict[int, list[bytes]] = defaultdict(list)
    for member in members:
        records[member.record_type].append(_QNAME_POINTER + member.record)
    return records


def _srv_records(ports: Iterable[tuple[IndexedMember, int]], ttl_s: int) -> _Records:
    """Return an SRV record for each member and port, and the address records of their targets."""
    found = []
    targets = []
    for member, port in ports:
        data = struct.pack("!HHH", 0, 1, port) + member.target_name
        found.append(_QNAME_POINTER + _encode_record(RdataType.SRV, data, ttl_s))
        targets.append(member.target_name + member.record)
    return {RdataType.SRV: found}, targets


class DnsZone:
    """Answers DNS queries for one domain from a node's members. Does no network I/O.

    Queries get SERVFAIL while `why_not_discoverable` returns a reason. The index of a large cluster is
    rebuilt through `run_in_background`, and queries use the old index meanwhile. By default that call is
    synchronous. `settings` returns the current TTL and limit on addresses.
    """

    def __init__(
        self,
        domain: str,
        node: RunningNode,
        why_not_discoverable: Callable[[], str | None],
        settings: Callable[[], DnsSettings] = DnsSettings,
    ) -> None:
        self._settings = settings
        self._domain = dns.name.from_text(domain)
        self._owner = self._domain.to_wire() or b""
        self._node = node
        self._why_not_discoverable = why_not_discoverable
        self.run_in_background: Callable[[Callable[[], None]], object] = lambda rebuild: rebuild()
        self._is_rebuilding = False
        self._revision: tuple[int, Policy, int] | None = None
        self._expires_at = inf  # when the first departed member must leave the index
        self._next_rebuild_at = 0.0
        own = f"{address_label(node.status().own.address)}.{_ADDRESS_TAG}.{self._domain}"
        soa = f"{own} hostmaster.{self._domain} 1 3600 600 86400 0"
        self._soa = self._encode_apex_record(RdataType.SOA, soa)
        self._ns = self._encode_apex_record(RdataType.NS, own)
        self._index = NameIndex((), self._owner)

    def _encode_apex_record(self, kind: RdataType, text: str) -> bytes:
        """Encode a record of the domain itself, from its data in zone-file syntax."""
        return self._owner + _encode_record(kind, dns.rdata.from_text("IN", kind, text).to_wire() or b"")

    def answer(self, query: bytes, max_bytes: int | None = None) -> bytes:
        """Return the wire-format response to `query`, or b"" if it is too short or is itself a response.

        `max_bytes` limits a UDP response; None means TCP. A malformed query gets an error response.
        """
        if len(query) < _HEADER_BYTES or query[2] & 0x80:  # a response: replying could start a loop
            return b""
        if query[2] & 0x78:  # an opcode other than QUERY
            return _header_only_response(query, Rcode.NOTIMP)
        try:
            request = dns.message.from_wire(query[: QUERY_MAX + 1])
            (question,) = request.question
        except (dns.exception.DNSException, ValueError):
            return _header_only_response(query, Rcode.FORMERR)
        max_bytes = (
            _STREAM_MAX if max_bytes is None else min(max_bytes, max(request.payload, _PLAIN_DATAGRAM_MAX))
        )
        name = question.name
        kind = question.rdtype
        if request.edns > 0:
            return _encode_response(request, max_bytes, Rcode.BADVERS)
        is_in_zone = question.rdclass == dns.rdataclass.IN and name.is_subdomain(self._domain)
        if not is_in_zone or kind in (RdataType.AXFR, RdataType.IXFR):
            return _encode_response(request, max_bytes, Rcode.REFUSED)
        self._refresh_index()
        if self._why_not_discoverable() is not None:
            return _encode_response(request, max_bytes, Rcode.SERVFAIL)
        labels = [_decode_label(label) for label in name.labels[: -len(self._domain.labels)]]
        found = self._index.find(labels)
        if found is None:
            return _encode_response(request, max_bytes, Rcode.NXDOMAIN, authority=[self._soa])
        records, targets = found
        if not labels:
            records = {RdataType.SOA: [self._soa], RdataType.NS: [self._ns]}
        if kind == RdataType.ANY:  # one type is enough (RFC 8482)
            kind = RdataType(next(iter(records), kind))
        if not (answer := records.get(kind)):
            return _encode_response(request, max_bytes, Rcode.NOERROR, authority=[self._soa])
        if kind in _ADDRESS_TYPES:
            targets = []
            if limit := self._settings().max_addresses:
                distinct = [*dict.fromkeys(answer)]
                answer = sample(distinct, min(limit, len(distinct)))
        return _encode_response(request, max_bytes, Rcode.NOERROR, answer=answer, additional=targets)

    def _refresh_index(self) -> None:
        """Rebuild the index if it is out of date, unless a rebuild is running or was too recent."""
        status = self._node.status()
        now = monotonic()
        revision = (status.revision, status.policy, self._settings().ttl_s)
        is_current = self._revision == revision and now < self._expires_at
        if is_current or self._is_rebuilding or now < self._next_rebuild_at:
            return
        self._is_rebuilding = True
        if status.members + status.blacklisted > _INLINE_REBUILD_MAX:
            self.run_in_background(self.rebuild_index)
        else:
            self.rebuild_index()

    def rebuild_index(self) -> None:
        """Index the current members, and delay the next rebuild in proportion to the time this took."""
        try:
            status = self._node.status()
            ttl_s = self._settings().ttl_s
            began = monotonic()
            members = self._node.members()
            departed = [
                view for view in in_slices(self._node.blacklist()) if view.availability.base is Tier.DEPARTED
            ]
            self._index = NameIndex([*members, *departed], self._owner, ttl_s)
            self._expires_at = min(
                (began + DEPARTED_S - (view.tombstone_age_s or 0) for view in departed), default=inf
            )
            self._revision = (status.revision, status.policy, ttl_s)
            now = monotonic()
            self._next_rebuild_at = now + (now - began) / _REBUILD_TIME_SHARE
        finally:
            self._is_rebuilding = False


def _encode_response(
    request: dns.message.Message,
    max_bytes: int,
    rcode: Rcode,
    *,
    answer: Iterable[bytes] = (),
    authority: Iterable[bytes] = (),
    additional: Iterable[bytes] = (),
) -> bytes:
    """Encode the response to `request`, with its answer and additional records shuffled.

    Additional records are dropped if they exceed `max_bytes`. If the others do, the response has the answers
    that fit, and the TC flag tells the client to retry over TCP.
    """
    (question,) = request.question
    question_bytes = (question.name.to_wire() or b"") + struct.pack("!HH", question.rdtype, question.rdclass)
    edns = [b"\0" + struct.pack("!HHIH", RdataType.OPT, _DATAGRAM_MAX, rcode >> 4 << 24, 0)]
    edns = edns if request.edns >= 0 else []
    flags = QR | (request.flags & RD) | (rcode & 0xF)
    if rcode in (Rcode.NOERROR, Rcode.NXDOMAIN):
        flags |= AA
    needed = [_dedupe_and_shuffle(answer), [*authority]]
    optional = _dedupe_and_shuffle(additional)
    spare_bytes = max_bytes - _HEADER_BYTES - len(question_bytes) - sum(map(len, chain(*needed, edns)))
    if spare_bytes < 0:
        flags = flags | TC
        room = spare_bytes + sum(map(len, chain(*needed)))
        fitting = sum(size <= room for size in accumulate(map(len, needed[0])))
        needed = [needed[0][:fitting], []]
    if spare_bytes < sum(map(len, optional)):  # optional: the client can query them separately
        optional = []
    sections = [*needed, [*optional, *edns]]
    return b"".join(
        (struct.pack("!6H", request.id, flags, 1, *map(len, sections)), question_bytes, *chain(*sections))
    )


def _header_only_response(query: bytes, rcode: Rcode) -> bytes:
    """Return an error response with no sections, for a query that was not parsed."""
    return query[:2] + bytes((0x80 | (query[2] & 0x79), rcode)) + bytes(8)


def _dedupe_and_shuffle(records: Iterable[bytes]) -> list[bytes]:
    """Return the distinct records in random order. Duplicates arise when members share an IP."""
    mixed = list(dict.fromkeys(records))
    shuffle(mixed)
    return mixed


def _decode_label(label: bytes) -> str:
    """Decode a query's label into the normalised, lower-case form that the index uses."""
    return normalize_text(label.decode("utf-8", "replace")).lower()


def _encode_label(text: str) -> bytes:
    """Encode an ASCII label in wire format, with its length first."""
    return bytes((len(text),)) + text.encode("ascii")


def _encode_record(kind: RdataType, data: bytes, ttl_s: int = 0) -> bytes:
    """Encode a resource record of class IN, without its owner name."""
    return struct.pack("!HHIH", kind, dns.rdataclass.IN, ttl_s, len(data)) + data


def address_label(address: Address) -> str:
    """Return an address as one label of a host name: `10-0-0-5-5001`, `2001-db8-0-0-0-0-0-7-5001`."""
    if not address.is_ipv6:
        return f"{address.host.replace('.', '-')}-{address.port}"
    groups = struct.unpack("!8H", socket.inet_pton(socket.AF_INET6, address.host))
    return "-".join([*(f"{group:x}" for group in groups), str(address.port)])


class DnsServer:
    """Serves a DnsZone over UDP and TCP. The constructor binds both sockets, or raises OSError."""

    def __init__(self, zone: DnsZone, settings: DnsSettings) -> None:
        host, port = parse_listen_address(settings.listen)
        self._zone = zone
        self._clients: dict[Greenlet, None] = {}  # TCP clients, oldest first
        self._sent: Counter[str] = Counter()  # UDP bytes sent in the current second, by network
        self._second = 0
        stream = open_listening_socket(host, port, _BACKLOG)
        try:
            self._datagrams = open_datagram_socket(host, port)
        except OSError:
            stream.close()
            raise
        self._tcp = BackoffServer(stream, self._handle_connection, spawn=self._spawn_client)
        zone.run_in_background = self._spawn_rebuild
        self._udp = _UdpServer(self._datagrams, self._handle_datagram, spawn=None)

    def start(self) -> None:
        """Index the members that are already known, then start serving."""
        self._spawn_rebuild(self._zone.rebuild_index).join()
        self._tcp.start()
        self._udp.start()

    def close(self) -> None:
        """Stop serving and disconnect all TCP clients."""
        self._udp.stop()
        self._tcp.stop()
        gevent.killall(list(self._clients))

    def _spawn_rebuild(self, rebuild: Callable[[], None]) -> Greenlet:
        """Run `rebuild` in a new greenlet that regularly yields to the event loop."""

        def run() -> None:
            enable_time_slicing()
            rebuild()

        return gevent.spawn(run)

    def _handle_datagram(self, query: bytes, sender: tuple[Any, ...]) -> None:
        """Answer a UDP query. The source may be spoofed, so a network over its rate limit gets no records.

        Loopback clients are not limited.
        """
        host = sender[0].removeprefix("::ffff:").partition("%")[0]
        network = "" if is_loopback(host) else Address(host, 0).network
        if self._second != int(monotonic()):
            self._second = int(monotonic())
            self._sent.clear()
        left = _BYTES_PER_SECOND - self._sent[network] if network else _DATAGRAM_MAX
        answer = self._zone.answer(query, min(_DATAGRAM_MAX, max(0, left)))
        if answer:
            self._sent[network] += len(answer)
            with suppress(OSError):  # the send buffer is full; the client will retry
                self._datagrams.sendto(answer, sender)

    def _spawn_client(self, *args: Any) -> None:
        """Spawn the greenlet for a TCP client, evicting the oldest client if the limit is reached."""
        if len(self._clients) >= _CLIENTS_MAX:
            oldest = next(iter(self._clients))
            del self._clients[oldest]
            oldest.kill(block=False)
        greenlet = gevent.spawn(*args)
        self._clients[greenlet] = None
        greenlet.rawlink(lambda _: self._clients.pop(greenlet, None))

    def _handle_connection(self, sock: Any, _: object) -> None:
        """Answer length-prefixed queries until the client disconnects, idles or sends something else."""
        sock.settimeout(_IDLE_S)
        with suppress(OSError), sock.makefile("rb") as file:
            while (length := int.from_bytes(file.read(2), "big")) <= QUERY_MAX:
                answer = self._zone.answer(file.read(length))
                if not answer:
                    break
                sock.sendall(struct.pack("!H", len(answer)) + answer)
                gevent.sleep(0)  # yield, so that a fast client cannot starve others


class _UdpServer(DatagramServer):  # type: ignore[misc]
    max_accept = _DATAGRAMS_PER_WAKEUP  # then yield to the event loop
