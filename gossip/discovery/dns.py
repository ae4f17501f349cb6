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
from gossip.core.text import clean
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address, is_loopback, port_of
from gossip.net.server import Patient, host_and_port, listening_socket
from gossip.util.slices import in_slices, work_in_slices

_HEADER_BYTES = 12
QUERY_MAX = 512  # a name has at most 255 bytes; the rest is for EDNS
_DATAGRAM_MAX = 1232  # what gets through every network in one piece
_PLAIN_DATAGRAM_MAX = 512  # for callers without EDNS
_STREAM_MAX = 65_535
_BYTES_A_SECOND = 65_536  # in datagrams to one network
_DATAGRAMS_A_TURN = 4
_CALLERS_MAX = 64
_IDLE_S = 10.0
_BACKLOG = 64
_SHARE = 0.1  # of the time, at most, goes into putting the members in order
_MANY = 500  # members: putting them in order takes some milliseconds
_PROTOCOLS = ("_tcp", "_udp")
_QUESTION = b"\xc0\x0c"  # stands for the name in the question
_NAME, _ADDRESS = "node", "addr"


class Live(NamedTuple):
    """A live member.

    tags: in lower case, with its name as `node` and its address as `addr`.
    kind, record: its A or AAAA record, without the owner.
    host: its name in `addr`, as DNS writes it.
    is_usable: whether this node can call it, and it is steady and well.
    """

    tags: Mapping[str, str]
    kind: RdataType
    record: bytes
    host: bytes
    is_usable: bool


class Names:
    """What each name stands for, without the domain and in lower case."""

    def __init__(self, members: Iterable[MemberView], domain: bytes) -> None:
        suffix = _label(_ADDRESS) + domain
        self._tagged: dict[str, dict[str, list[Live]]] = defaultdict(dict)  # by tag and value
        for view in in_slices(members):
            live = _live(view, suffix)
            for tag, value in live.tags.items():
                self._tagged[tag].setdefault(value, []).append(live)

    def find(self, labels: Sequence[str]) -> tuple[dict[int, list[bytes]], list[bytes]] | None:
        """Return a name's records by their type, and those of its targets. None: there is no such name."""
        service = None
        if len(labels) > 1 and labels[0].startswith("_") and labels[1] in _PROTOCOLS:
            service, labels = labels[0][1:], labels[2:]
        elif labels and labels[0] in _PROTOCOLS:
            return ({}, []) if self._chosen(labels[1:]) else None
        members = self._chosen(labels)
        if service is not None:
            return _served(members, service)
        if not members and not self._has_below(labels):
            return None
        records: dict[int, list[bytes]] = defaultdict(list)
        for live in members:
            records[live.kind].append(_QUESTION + live.record)
        return records, []

    def _chosen(self, labels: Sequence[str]) -> list[Live]:
        """Return the members that have this tag: `web.role`. The value may have dots."""
        *values, tag = labels or ("",)
        found = self._tagged.get(tag, {}).get(".".join(values), []) if values else []
        return [live for live in found if live.is_usable] or found

    def _has_below(self, labels: Sequence[str]) -> bool:
        """Tell whether there is a longer name that ends so. Then this one exists, too, and has no records."""
        *values, tag = labels or ("",)
        end = ".".join(["", *values])
        return not labels or any(value.endswith(end) for value in self._tagged.get(tag, ()))


def _live(view: MemberView, suffix: bytes) -> Live:
    address = view.entry.address
    label = label_of(address)
    tags = {tag.lower(): value.lower() for tag, value in view.tags.items()}
    tags |= {_NAME: (view.name or "").lower(), _ADDRESS: label}
    kind, family = (RdataType.A, socket.AF_INET)
    if address.is_ipv6:
        kind, family = (RdataType.AAAA, socket.AF_INET6)
    record = _record(kind, socket.inet_pton(family, address.host))
    return Live(tags, kind, record, _label(label) + suffix, view.usable)


def _served(members: Sequence[Live], service: str) -> tuple[dict[int, list[bytes]], list[bytes]] | None:
    """Return where members serve something, by SRV: on the port in the tag of that name."""
    found, targets = [], []
    for live in members:
        port = port_of(live.tags.get(service, ""))
        if port is not None:
            data = struct.pack("!HHH", 0, 1, port) + live.host
            found.append(_QUESTION + _record(RdataType.SRV, data))
            targets.append(live.host + live.record)
    return ({RdataType.SRV: found}, targets) if found else None


class Zone:
    """Answers questions about a domain. `why_untold` says why nobody should be told of them yet.

    It puts many members in order by `later`, because nobody should wait for that.
    """

    def __init__(self, domain: str, node: RunningNode, why_untold: Callable[[], str | None]) -> None:
        self._domain = dns.name.from_text(domain)
        self._owner = self._domain.to_wire() or b""
        self._node = node
        self._why_untold = why_untold
        self.later: Callable[[Callable[[], None]], object] = lambda renew: renew()
        self._is_renewing = False
        self._version = -1
        self._again_at = 0.0
        own = f"{label_of(node.status().own.address)}.{_ADDRESS}.{self._domain}"
        soa = f"{own} hostmaster.{self._domain} 1 3600 600 86400 0"
        self._soa, self._ns = (
            self._owner + _record(kind, dns.rdata.from_text("IN", kind, text).to_wire() or b"")
            for kind, text in ((RdataType.SOA, soa), (RdataType.NS, own))
        )
        self._names = Names((), self._owner)

    def answer(self, query: bytes, room: int | None = None) -> bytes:
        """Return the answer to a message, or b"" if it isn't a question.

        `room`: how long a datagram may get; None: it goes over TCP.
        """
        if len(query) < _HEADER_BYTES or query[2] & 0x80:  # an answer: two servers could go on for ever
            return b""
        if query[2] & 0x78:
            return _refusal(query, Rcode.NOTIMP)
        try:
            asked = dns.message.from_wire(query[: QUERY_MAX + 1])
            (question,) = asked.question
        except (dns.exception.DNSException, ValueError):
            return _refusal(query, Rcode.FORMERR)
        room = _STREAM_MAX if room is None else min(room, max(asked.payload, _PLAIN_DATAGRAM_MAX))
        name, kind = question.name, question.rdtype
        if asked.edns > 0:
            return _write(asked, room, Rcode.BADVERS)
        is_ours = question.rdclass == dns.rdataclass.IN and name.is_subdomain(self._domain)
        if not is_ours or kind in (RdataType.AXFR, RdataType.IXFR):
            return _write(asked, room, Rcode.REFUSED)
        self._look()
        if self._why_untold() is not None:
            return _write(asked, room, Rcode.SERVFAIL)
        labels = [_text(label) for label in name.labels[: -len(self._domain.labels)]]
        found = self._names.find(labels)
        if found is None:
            return _write(asked, room, Rcode.NXDOMAIN, authority=[self._soa])
        records, targets = found
        if not labels:
            records = {RdataType.SOA: [self._soa], RdataType.NS: [self._ns]}
        if kind == RdataType.ANY:  # one type is enough (RFC 8482)
            records = {RdataType.ANY: next(iter(records.values()), [])}
        if not records.get(kind):
            return _write(asked, room, Rcode.NOERROR, authority=[self._soa])
        return _write(asked, room, Rcode.NOERROR, answer=records[kind], additional=targets)

    def _look(self) -> None:
        """Put the members in order anew after a change, but not all the time."""
        now = self._node.status()
        if now.version == self._version or self._is_renewing or monotonic() < self._again_at:
            return
        self._is_renewing = True
        if now.members > _MANY:
            self.later(self.renew)
        else:
            self.renew()

    def renew(self) -> None:
        try:
            version, began = self._node.status().version, monotonic()
            self._names = Names(self._node.members(), self._owner)
            self._version, now = version, monotonic()
            self._again_at = now + (now - began) / _SHARE
        finally:
            self._is_renewing = False


def _write(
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
    needed, more = [_shuffled(answer), [*authority]], _shuffled(additional)
    left = room - _HEADER_BYTES - len(asked_for) - sum(map(len, chain(*needed, edns)))
    if left < 0:
        flags, needed = flags | TC, [[], []]
    if left < sum(map(len, more)):  # these the caller can ask for
        more = []
    sections = [*needed, [*more, *edns]]
    return b"".join(
        (struct.pack("!6H", asked.id, flags, 1, *map(len, sections)), asked_for, *chain(*sections))
    )


def _refusal(query: bytes, rcode: Rcode) -> bytes:
    """Answer a message that can't be read with nothing but a header."""
    return query[:2] + bytes((0x80 | (query[2] & 0x79), rcode)) + bytes(8)


def _shuffled(records: Iterable[bytes]) -> list[bytes]:
    """Leave out what is there twice, because members may share an IP, and put the rest in random order."""
    mixed = list(dict.fromkeys(records))
    shuffle(mixed)
    return mixed


def _text(label: bytes) -> str:
    return clean(label.decode("utf-8", "replace")).lower()


def _label(text: str) -> bytes:
    return bytes((len(text),)) + text.encode("ascii")


def _record(kind: RdataType, data: bytes) -> bytes:
    """Return a record without its owner, for a TTL of 0."""
    return struct.pack("!HHIH", kind, dns.rdataclass.IN, 0, len(data)) + data


def label_of(address: Address) -> str:
    """Return an address as one label of a host name: `10-0-0-5-5001`, `2001-db8-0-0-0-0-0-7-5001`."""
    if not address.is_ipv6:
        return f"{address.host.replace('.', '-')}-{address.port}"
    groups = struct.unpack("!8H", socket.inet_pton(socket.AF_INET6, address.host))
    return "-".join([*(f"{group:x}" for group in groups), str(address.port)])


class DnsServer:
    """Serves a zone over UDP and TCP. The constructor raises OSError if it can't listen.

    `on_crash` gets every greenlet that a bug has stopped.
    """

    def __init__(self, zone: Zone, settings: DnsSettings, on_crash: Callable[[Greenlet], None]) -> None:
        host, port = host_and_port(settings.listen)
        self._zone = zone
        self._on_crash = on_crash
        self._callers: dict[Greenlet, None] = {}  # over TCP, the oldest first
        self._sent: Counter[str] = Counter()  # bytes in datagrams in this second, by network
        self._second = 0
        stream = listening_socket(host, port, _BACKLOG)
        try:
            self._datagrams = _datagram_socket(host, port)
        except OSError:
            stream.close()
            raise
        self._tcp = Patient(stream, self._converse, spawn=self._hold)
        self._tcp.on_crash = on_crash
        zone.later = self._later
        self._udp = _Udp(self._datagrams, self._reply, spawn=None)

    def start(self) -> None:
        """Begin to answer, once all members that are known already are in order."""
        self._later(self._zone.renew).join()
        self._tcp.start()
        self._udp.start()

    def close(self) -> None:
        self._udp.stop()
        self._tcp.stop()
        gevent.killall(list(self._callers))

    def _later(self, renew: Callable[[], None]) -> Greenlet:
        def run() -> None:
            work_in_slices()
            renew()

        greenlet = gevent.spawn(run)
        greenlet.link_exception(self._on_crash)
        return greenlet

    def _reply(self, query: bytes, sender: tuple[Any, ...]) -> None:
        """Answer a datagram. Its sender may be forged, so no network gets much in a second."""
        host = sender[0].removeprefix("::ffff:").partition("%")[0]
        network = "" if is_loopback(host) else Address(host, 0).network
        if self._second != int(monotonic()):
            self._second = int(monotonic())
            self._sent.clear()
        left = _BYTES_A_SECOND - self._sent[network] if network else _DATAGRAM_MAX
        answer = self._zone.answer(query, min(_DATAGRAM_MAX, max(0, left)))
        if answer:
            self._sent[network] += len(answer)
            with suppress(OSError):  # the buffer is full: the caller asks again
                self._datagrams.sendto(answer, sender)

    def _hold(self, *args: Any) -> None:
        """Give a caller over TCP a greenlet; one too many ends the oldest."""
        if len(self._callers) >= _CALLERS_MAX:
            oldest = next(iter(self._callers))
            del self._callers[oldest]
            oldest.kill(block=False)
        greenlet = gevent.spawn(*args)
        self._callers[greenlet] = None
        greenlet.link_exception(self._on_crash)
        greenlet.rawlink(lambda _: self._callers.pop(greenlet, None))

    def _converse(self, sock: Any, _: object) -> None:
        """Answer one message after the other, until the caller ends or says nothing for a while."""
        sock.settimeout(_IDLE_S)
        with suppress(OSError), sock.makefile("rb") as file:
            while (length := int.from_bytes(file.read(2), "big")) <= QUERY_MAX:
                answer = self._zone.answer(file.read(length))
                if not answer:
                    break
                sock.sendall(struct.pack("!H", len(answer)) + answer)
                gevent.sleep(0)  # others have their turn, however fast this one asks


class _Udp(DatagramServer):  # type: ignore[misc]
    max_accept = _DATAGRAMS_A_TURN  # then everything else has its turn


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
