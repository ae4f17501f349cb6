"""An authoritative DNS server that resolves tags, names and addresses to live members.

    shop.service.gossip.         A, AAAA and SRV of the instances of the named service `shop`
    _shop._tcp.service.gossip.   SRV: the same instances; as in Consul, the label `service` is optional
    web.role.gossip.             A and AAAA of the members with the tag role=web
    _http._tcp.web.role.gossip.  SRV: the same members, with the port in their tag `http`
    web-03.node.gossip.          A or AAAA of the member with this name
    10-0-0-5-5001.addr.gossip.   A or AAAA of the member at this address; the form of SRV targets

Queries are untrusted and are parsed by dnspython. Responses are assembled from pre-encoded resource records,
which is many times faster than encoding them with dnspython. UDP responses are rate-limited per network,
to prevent amplification attacks.
"""

import struct
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate, chain
from random import sample
from sys import getsizeof
from time import monotonic
from typing import Any, NamedTuple

import dns.exception
import dns.message
import dns.name
import dns.rcode
import dns.rdata
import dns.rdataclass
import gevent
from dns.flags import AA, DO, QR, RD, TC
from dns.rcode import Rcode
from dns.rdatatype import RdataType
from gevent import Greenlet, socket

from gossip.core.settings import DnsSettings
from gossip.core.text import normalize_text
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Availability, Query, Service, is_discoverable, is_present, select
from gossip.core.views.services import list_instances, select_instances
from gossip.core.wire.address import Address, is_loopback
from gossip.server.api import RunningNode
from gossip.server.directory import Directory, Index, Topic
from gossip.server.net.datagram_server import ReplyingDatagramServer
from gossip.server.net.server import (
    BackoffServer,
    open_datagram_socket,
    open_listening_socket,
    parse_listen_address,
)

_HEADER_BYTES = 12
QUERY_MAX = 512  # a name has at most 255 bytes; the rest is for EDNS
_DATAGRAM_MAX = 1232  # avoids IP fragmentation
_PLAIN_DATAGRAM_MAX = 512  # for clients without EDNS
_STREAM_MAX = 65_535
_BYTES_PER_SECOND = 65_536  # UDP rate limit for each client network
_CLIENTS_MAX = 64
_IDLE_S = 10.0
_BACKLOG = 64
_PROTOCOLS = ("_tcp", "_udp")
_QNAME_POINTER = b"\xc0\x0c"  # compression pointer to the question's name
_NAME_TAG = "node"
_ADDRESS_TAG = "addr"
_SERVICE_TAG = "service"
_INDEXES = {_NAME_TAG: Index.NAME, _ADDRESS_TAG: Index.ADDRESS}
_RECORD_BYTES_MIN = 16  # an A record
_ADDRESS_TYPES = (RdataType.A, RdataType.AAAA)

# A name's records by type, and its additional records.
type _Records = tuple[dict[int, list[bytes]], list[bytes]]


class EncodedMember(NamedTuple):
    """A discoverable host, prepared for DNS lookups.

    tags: lower-cased, plus the member's name as `node` and its address label as `addr`.
    record_type, record: its A or AAAA record, encoded without the owner name.
    target_name: its name under `addr`, in wire format.
    """

    tags: Mapping[str, str]
    record_type: RdataType
    record: bytes
    target_name: bytes
    availability: Availability


class NameLookup:
    """Looks names up in a directory, which keeps the encoded records. `domain` is in wire format.

    Lookups take lower-case labels without the domain. A named service hides the same value of a tag called
    `service`, so that no member can take over the service's name.
    """

    def __init__(self, directory: Directory, domain: bytes) -> None:
        self._directory = directory
        self._policy = directory.policy
        self._ttl_s = directory.settings.dns.ttl_s
        self._suffix = _encode_label(_ADDRESS_TAG) + domain

    def find(self, labels: Sequence[str]) -> _Records | None:
        """Return a name's encoded records by type and its additional records, or None for NXDOMAIN."""
        if self._policy.services and labels and labels[-1] == _SERVICE_TAG:
            return self._find_by_service(labels[:-1]) or self._find_by_tag(labels)
        if self._policy.services and labels and labels[-1] in _PROTOCOLS:
            return self._find_by_service(labels) or self._find_by_tag(labels)
        return self._find_by_tag(labels)

    def _remember(
        self, topic: Topic, port_tag: str | None, build: Callable[[], _Records | None]
    ) -> _Records | None:
        """Return the records about a topic, at a port tag or without one."""
        revision = self._directory.revision_of(topic)
        return self._directory.remember((self._suffix, topic, port_tag), revision, build, _measure_records)

    def _find_by_service(self, labels: Sequence[str]) -> _Records | None:
        """Look up the labels before `service`. Return None if they do not name a defined service."""
        match labels:
            case [] | ["_tcp" | "_udp"]:
                return {}, []
            case ["_tcp" | "_udp", name]:
                return ({}, []) if self._policy.find_service(name) else None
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
        build = partial(self._find_instances, service, port_tag)
        records, targets = self._remember((Index.SERVICE, name), port_tag, build) or ({}, [])
        return (records if len(labels) == 1 else {RdataType.SRV: records[RdataType.SRV]}), targets

    def _find_instances(self, service: Service, port_tag: str) -> _Records:
        """Return the address and SRV records of a service's instances, at their ports or at `port_tag`."""
        instances = list_instances(service, self._list_hosts((Index.SERVICE, service.name)))
        # Like every label, `port_tag` is in lower case, but a member's own tags may not be.
        spellings = (tag for each in instances for tag in each.tags if tag.lower() == port_tag)
        port_tag = port_tag and next(spellings, port_tag)
        query = Query((), (port_tag,) if port_tag else ())
        chosen = [
            (self._encode(each.member), int(each.tags[port_tag]) if port_tag else each.port)
            for each in select_instances(service, instances, self._policy, query)
        ]
        records, targets = _srv_records([(member, port) for member, port in chosen if port], self._ttl_s)
        return _address_records(member for member, _ in chosen) | records, targets

    def _find_by_tag(self, labels: Sequence[str]) -> _Records | None:
        """Look up a name that selects members by a tag, their name or their address."""
        port_tag = None
        if len(labels) > 1 and labels[0].startswith("_") and labels[1] in _PROTOCOLS:
            port_tag = labels[0][1:]
            labels = labels[2:]
        elif labels and labels[0] in _PROTOCOLS:
            return ({}, []) if self._match(labels[1:], None) else None
        found = self._match(labels, port_tag)
        return found or (({}, []) if port_tag is None and self._has_descendants(labels) else None)

    def _match(self, labels: Sequence[str], port_tag: str | None) -> _Records | None:
        """Look up labels such as `web.role`. The last is the tag, and the others form its value."""
        *values, tag = labels or ("",)
        topic = (_INDEXES.get(tag, tag), ".".join(values))
        if not values or not self._directory.revision_of(topic):  # unknown names must not evict answers
            return None
        return self._remember(topic, port_tag, partial(self._find_members, topic, tag, port_tag))

    def _find_members(self, topic: Topic, tag: str, port_tag: str | None) -> _Records | None:
        """Return the address records of a topic's members, or their SRV records at `port_tag`."""
        found = [self._encode(view) for view in self._list_hosts(topic)]
        query = Query(((tag, None),), () if port_tag is None else (port_tag,))
        if not any(query.matches(member.tags) for member in found):  # it exists even if none is selected
            return None
        members = select(found, query, self._policy)
        if port_tag is not None:
            return _srv_records([(member, int(member.tags[port_tag])) for member in members], self._ttl_s)
        if tag in _INDEXES:  # a host's own name always resolves, for logins
            members = members or found
        return _address_records(members), []

    def _has_descendants(self, labels: Sequence[str]) -> bool:
        """Return whether a longer name ends in `labels`, which makes this name an empty non-terminal."""
        *values, tag = labels or ("",)
        end = ".".join(["", *values])
        index = _INDEXES.get(tag, tag)
        longer = (value for value in self._directory.list_values(index) if value.endswith(end))
        return not labels or any(self._list_hosts((index, value)) for value in longer)

    def _list_hosts(self, topic: Topic) -> list[MemberView]:
        """Return the hosts that have a topic's name. An address is the target of a service's SRV records."""
        exists = is_discoverable if topic[0] in (Index.SERVICE, Index.ADDRESS) else is_present
        return [*filter(exists, self._directory.list_hosts(topic))]

    def _encode(self, view: MemberView) -> EncodedMember:
        """Encode a member's address record and its target name."""
        address = view.entry.address
        label = address.label
        tags = {tag.lower(): value.lower() for tag, value in view.tags.items()}
        tags |= {_NAME_TAG: (view.name or "").lower(), _ADDRESS_TAG: label}
        kind, family = (RdataType.AAAA, socket.AF_INET6) if address.is_ipv6 else (RdataType.A, socket.AF_INET)
        record = _encode_record(kind, socket.inet_pton(family, address.host), self._ttl_s)
        return EncodedMember(tags, kind, record, _encode_label(label) + self._suffix, view.availability)


def _measure_records(found: _Records | None) -> int:
    return 0 if found is None else sum(map(getsizeof, chain(*found[0].values(), found[1])))


def _address_records(members: Iterable[EncodedMember]) -> dict[int, list[bytes]]:
    """Return the members' A and AAAA records, by type. Members may share an IP."""
    records: dict[int, list[bytes]] = defaultdict(list)
    for member in members:
        records[member.record_type].append(_QNAME_POINTER + member.record)
    return {kind: [*dict.fromkeys(found)] for kind, found in sorted(records.items())}


def _srv_records(ports: Iterable[tuple[EncodedMember, int]], ttl_s: int) -> _Records:
    """Return an SRV record for each member and port, and the address records of their targets."""
    found = []
    targets = []
    for member, port in ports:
        data = struct.pack("!HHH", 0, 1, port) + member.target_name
        found.append(_QNAME_POINTER + _encode_record(RdataType.SRV, data, ttl_s))
        targets.append(member.target_name + member.record)
    return {RdataType.SRV: [*dict.fromkeys(found)]}, [*dict.fromkeys(targets)]


class DnsZone:
    """Answers DNS queries for one domain from a node's members. Does no network I/O.

    Queries get SERVFAIL while `why_not_discoverable` returns a reason.
    """

    def __init__(
        self, domain: str, node: RunningNode, why_not_discoverable: Callable[[], str | None]
    ) -> None:
        self._domain = dns.name.from_text(domain)
        self._owner = self._domain.to_wire() or b""
        self._node = node
        self._why_not_discoverable = why_not_discoverable
        own = f"{node.status().own.address.label}.{_ADDRESS_TAG}.{self._domain}"
        soa = f"{own} hostmaster.{self._domain} 1 3600 600 86400 0"
        self._soa = self._encode_apex_record(RdataType.SOA, soa)
        self._ns = self._encode_apex_record(RdataType.NS, own)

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
            return _encode_rejection(query, Rcode.NOTIMP)
        try:
            request = dns.message.from_wire(query[: QUERY_MAX + 1])
            (question,) = request.question
        except dns.exception.DNSException, ValueError:
            return _encode_rejection(query, Rcode.FORMERR)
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
        if self._why_not_discoverable() is not None:
            return _encode_response(request, max_bytes, Rcode.SERVFAIL)
        labels = [_decode_label(label) for label in name.labels[: -len(self._domain.labels)]]
        directory = self._node.directory
        found = NameLookup(directory, self._owner).find(labels)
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
            if limit := directory.settings.dns.max_addresses:
                answer = sample(answer, min(limit, len(answer)))
        return _encode_response(request, max_bytes, Rcode.NOERROR, answer=answer, additional=targets)


def _encode_response(
    request: dns.message.Message,
    max_bytes: int,
    rcode: Rcode,
    *,
    answer: Sequence[bytes] = (),
    authority: Iterable[bytes] = (),
    additional: Sequence[bytes] = (),
) -> bytes:
    """Encode the response to `request`, with its answer records shuffled.

    Additional records are dropped if they exceed `max_bytes`. If the others do, the response has the answers
    that fit, and the TC flag tells the client to retry over TCP.
    """
    (question,) = request.question
    question_bytes = (question.name.to_wire() or b"") + struct.pack("!HH", question.rdtype, question.rdclass)
    edns = [_encode_opt(rcode, request.ednsflags)] if request.edns >= 0 else []
    flags = QR | (request.flags & RD) | (rcode & 0xF)
    if rcode in (Rcode.NOERROR, Rcode.NXDOMAIN):
        flags |= AA
    too_many = max_bytes // _RECORD_BYTES_MIN + 1
    needed = [sample(answer, min(len(answer), too_many)), [*authority]]
    optional = additional[:too_many]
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


def _encode_rejection(query: bytes, rcode: Rcode) -> bytes:
    """Encode the error for a query that was not parsed: a header, and OPT if the query has one (RFC 6891)."""
    edns_flags = _find_edns_flags(query[:QUERY_MAX])
    opt = b"" if edns_flags is None else _encode_opt(rcode, edns_flags)
    return query[:2] + struct.pack("!BB4H", 0x80 | (query[2] & 0x79), rcode, 0, 0, 0, bool(opt)) + opt


def _find_edns_flags(query: bytes) -> int | None:
    """Return the flags of a query's OPT record, if any. Skips the records' data, which may be malformed."""
    _, _, questions, *records = struct.unpack_from("!6H", query)
    offset = _HEADER_BYTES
    with suppress(dns.exception.DNSException, struct.error):
        for _ in range(questions):
            offset += dns.name.from_wire(query, offset)[1] + struct.calcsize("!HH")
        for _ in range(sum(records)):
            offset += dns.name.from_wire(query, offset)[1]
            kind, _, flags, length = struct.unpack_from("!HHIH", query, offset)
            if kind == RdataType.OPT:
                return int(flags)
            offset += struct.calcsize("!HHIH") + length
    return None


def _encode_opt(rcode: Rcode, query_flags: int) -> bytes:
    """Encode an OPT record with the upper bits of `rcode`, and the query's DO bit (RFC 3225)."""
    flags = (rcode >> 4 << 24) | (query_flags & DO)
    return b"\0" + struct.pack("!HHIH", RdataType.OPT, _DATAGRAM_MAX, flags, 0)


def _decode_label(label: bytes) -> str:
    """Decode a query's label into the normalised, lower-case form that the index uses."""
    return normalize_text(label.decode("utf-8", "replace")).lower()


def _encode_label(text: str) -> bytes:
    """Encode an ASCII label in wire format, with its length first."""
    return bytes((len(text),)) + text.encode("ascii")


def _encode_record(kind: RdataType, data: bytes, ttl_s: int = 0) -> bytes:
    """Encode a resource record of class IN, without its owner name."""
    return struct.pack("!HHIH", kind, dns.rdataclass.IN, ttl_s, len(data)) + data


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
            datagrams = open_datagram_socket(host, port)
        except OSError:
            stream.close()
            raise
        self._tcp = BackoffServer(stream, self._handle_connection, spawn=self._spawn_client)
        self._udp = ReplyingDatagramServer(datagrams, self._answer_datagram)

    def start(self) -> None:
        """Start serving."""
        self._tcp.start()
        self._udp.start()

    def close(self) -> None:
        """Stop serving and disconnect all TCP clients."""
        self._udp.stop()
        self._tcp.stop()
        gevent.sleep(0)  # a handler that is killed before it starts does not close its socket
        gevent.killall(list(self._clients))

    def _answer_datagram(self, query: bytes, sender_ip: str) -> bytes:
        """Answer a UDP query. The source may be spoofed, so a network over its rate limit gets no records.

        Loopback clients are not limited.
        """
        host = sender_ip.removeprefix("::ffff:").partition("%")[0]
        network = "" if is_loopback(host) else Address(host, 0).network
        if self._second != int(monotonic()):
            self._second = int(monotonic())
            self._sent.clear()
        left = _BYTES_PER_SECOND - self._sent[network] if network else _DATAGRAM_MAX
        answer = self._zone.answer(query, min(_DATAGRAM_MAX, max(0, left)))
        if answer:
            self._sent[network] += len(answer)
        return answer

    def _spawn_client(self, *args: Any) -> None:
        """Spawn the greenlet for a TCP client, evicting the oldest client if the limit is reached."""
        if len(self._clients) >= _CLIENTS_MAX:
            oldest = next(iter(self._clients))
            del self._clients[oldest]
            gevent.spawn(oldest.kill)  # not before it has started; see `close`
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
