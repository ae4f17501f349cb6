"""Addresses, records, settings and a hand-driven node for tests of the sans-I/O core."""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from itertools import count, pairwise
from random import Random
from typing import Any

from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.core.effects import (
    CancelRequest,
    CloseStream,
    Effect,
    Instant,
    OpenStream,
    Output,
    Schedule,
    SendLines,
    SendRequest,
    Timer,
)
from gossip.core.events import Event, MemberBlacklisted
from gossip.core.membership.table import MemberTable
from gossip.core.node import Node
from gossip.core.peers import Member
from gossip.core.settings import PullSettings, Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import DecodedReply, EntryRules, decode_reply
from gossip.core.wire.messages import (
    SAME,
    SUSPECT,
    Uptime,
    encode_ack,
    encode_cluster_header,
    encode_hello,
    encode_refutation,
    encode_uptime,
    parse_suspect,
)
from gossip.core.wire.record import Record, sign_record
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader, RequestFailure
from gossip.core.wire.signing import sign_line
from gossip.server.net.signatures import Ed25519

WALL = 1_700_000_000
SKEW_S = 60
PEERS_HEAD_START_S = 1000  # the uptime of the scripted peers when `mono` is 0
OWN = Address("10.0.0.1", 5001)
A, B, C, D = (Address(f"10.0.1.{host}", 5001) for host in (1, 2, 3, 4))
OUTSIDER = Address("203.0.113.9", 7000)
RULES = EntryRules(max_line_bytes=128, max_timestamp=WALL + SKEW_S, loopback_ok=False)
PERMISSIVE_RULES = RULES._replace(max_timestamp=float("inf"), loopback_ok=True)
REFUSED = RequestFailure("refused")
TIMED_OUT = RequestFailure("timeout")  # as from a frozen process
NO_CONNECTION = RequestFailure("timeout", is_connect_timeout=True)  # as from a lost host
type Payload = Record | Entry | bytes  # anything that a peer can send as one line

ips = st.one_of(
    st.sampled_from([A, B, C, D]).map(lambda address: address.host),
    st.ip_addresses(v=4, network="172.16.0.0/12").map(str),
    st.ip_addresses(v=6, network="2001:db8::/32").map(str),
)
addresses = st.builds(Address, ips, st.integers(1, 65_535))
entries = st.builds(Entry, addresses, st.integers(0, WALL), st.integers(0, 9))
# Few different values, so that ties and overlaps are common.
close_entries = st.builds(Entry, st.sampled_from([A, B, C]), st.integers(WALL, WALL + 3), st.integers(0, 3))


def at(mono: float, wall: float | None = None) -> Instant:
    """Return the instant at `mono`. By default the wall clock runs in step with it."""
    return Instant(WALL + mono if wall is None else wall, mono)


def nth_address(number: int) -> Address:
    return Address(f"10.1.{number // 200}.{number % 200 + 1}", 5001)


def make_settings(**sections: dict[str, Any]) -> Settings:
    """Return settings without jitter, with these values of each section replaced."""
    sections["attention"] = {"jitter_rounds": 0.0, **sections.get("attention", {})}
    tags = sections.pop("tags", {})
    changed = {name: replace(getattr(Settings(), name), **values) for name, values in sections.items()}
    return replace(Settings(), tags=tags, **changed)


class CachedEd25519(Ed25519):
    """Real Ed25519 with seeded secrets, and cached results for speed."""

    def __init__(self, seed: int = 0) -> None:
        self._rng = Random(seed)

    def new_secret(self) -> bytes:
        return self._rng.randbytes(32)

    public_key = staticmethod(lru_cache(maxsize=None)(Ed25519().public_key))
    sign = staticmethod(lru_cache(maxsize=1 << 16)(Ed25519().sign))
    verify = staticmethod(lru_cache(maxsize=1 << 16)(Ed25519().verify))


ED = CachedEd25519()


def secret_of(peer: Address, life: int = 0) -> bytes:
    """Return a scripted peer's secret key, which differs for each `life` (restart)."""
    return sha256(f"{peer} {life}".encode("ascii")).digest()


def put_member(table: MemberTable, entry: Entry, record: Record | None = None) -> Member:
    """Add a member to the table, or update it, and return it."""
    member = table.get(entry.address)
    if member is None:
        return table.add(entry, record, "test")
    table.update(member, entry, record)
    return member


def native_member(address: Address) -> Member:
    """Return a member that belongs to no node."""
    own, record = (
        sign_record(each, 1000 * WALL, 0, "", {}, "", secret_of(each), ED) for each in (OWN, address)
    )
    return put_member(MemberTable(own), record.entry, record)


def line_of(payload: Payload) -> bytes:
    return payload if isinstance(payload, bytes) else payload.line


def reply_of(*payloads: Payload) -> RawReply:
    """Return a complete reply that consists of these lines."""
    return RawReply(b"".join(line_of(each) + b"\n" for each in payloads), ReplyEnd.CLOSED)


def decode_all(
    data: bytes, end: ReplyEnd = ReplyEnd.CLOSED, rules: EntryRules = RULES, known: Sequence[bytes] = ()
) -> DecodedReply:
    return decode_reply(RawReply(data, end), set(known), rules, 1_000_000)


def read_in_chunks(chunks: Sequence[bytes], limits: PullSettings) -> RawReply:
    """Feed chunks to a ReplyReader until the reply ends, and check that it keeps to its limits."""
    reader = ReplyReader(limits.max_bytes, limits.max_lines)
    for chunk in chunks:
        end = reader.feed(chunk)
        assert reader.size <= limits.max_bytes + len(chunk)
        if end is not None:
            return reader.to_reply(end)
    return reader.to_reply(ReplyEnd.CLOSED)


def split_at(data: bytes, places: Sequence[int]) -> list[bytes]:
    """Split `data` at these offsets, taken modulo its length."""
    marks = sorted({0, len(data), *(place % (len(data) + 1) for place in places)})
    return [data[start:end] for start, end in pairwise(marks)]


def requests_by_peer(out: Output) -> dict[Address, SendRequest]:
    """Return the SendRequest effects, by peer."""
    return {effect.peer: effect for effect in out.effects if isinstance(effect, SendRequest)}


def requested_peers(effects: Sequence[Effect]) -> list[Address]:
    """Return the peers of the SendRequest effects."""
    return [effect.peer for effect in effects if isinstance(effect, SendRequest)]


def request_purposes(out: Output) -> list[tuple[Address, str]]:
    """Return the peer and purpose of each SendRequest effect."""
    return [(peer, request.purpose) for peer, request in requests_by_peer(out).items()]


def dialled_peers(out: Output) -> list[Address]:
    """Return the peers of the OpenStream effects."""
    return [effect.peer for effect in out.effects if isinstance(effect, OpenStream)]


def sent_lines(out: Output) -> dict[int, list[bytes]]:
    """Return the lines to send, by stream."""
    lines: dict[int, list[bytes]] = {}
    for effect in out.effects:
        if isinstance(effect, SendLines):
            assert effect.data.endswith(b"\n")
            lines.setdefault(effect.stream_id, []).extend(effect.data[:-1].split(b"\n"))
    return lines


def indirect_probe_targets(out: Output) -> dict[int, list[Address | None]]:
    """Return the targets of the `#suspect` lines to send, by stream."""
    return {
        stream: [parse_suspect(line) for line in lines if line.startswith(SUSPECT)]
        for stream, lines in sent_lines(out).items()
    }


def closed_streams(out: Output) -> list[int]:
    """Return the streams to close."""
    return [effect.stream_id for effect in out.effects if isinstance(effect, CloseStream)]


def schedules(out: Output) -> list[Schedule]:
    return [effect for effect in out.effects if isinstance(effect, Schedule)]


def events_of_type(out: Output, *types: type[Event]) -> list[Event]:
    return [event for event in out.events if isinstance(event, types)]


class NodeHarness:
    """A node under test, with scripted peers that sign their messages.

    `mono` is the time for the next handler. A request stays open until the test replies to it.
    """

    node_type = Node

    def __init__(
        self,
        seed: int = 1,
        own: Address = OWN,
        mono: float = 100.0,
        saved: Snapshot | None = None,
        **sections: dict[str, Any],
    ) -> None:
        self.mono = mono
        self.wall_ahead = 0.0
        self.settings = make_settings(**sections)
        self.seed = seed
        self._streams = count(1)
        self.node = self.new_node(own, saved)
        # State for `run`.
        self.failing: dict[Address, RequestFailure] = {}  # peers whose requests fail; all others reply
        self.replaced: dict[Address, list[Payload]] = {}  # another program replies there, with these lines
        self.events: list[tuple[float, Event]] = []
        self.requests: list[tuple[float, SendRequest]] = []
        self.open_requests: list[tuple[float, int, SendRequest]] = []
        self.timers: dict[Timer, float] = {}
        self.wakes = 0

    def new_node(self, own: Address = OWN, saved: Snapshot | None = None) -> Node:
        """Return a node that starts now, optionally from a snapshot."""
        self.seed += 1
        return self.node_type(
            self.settings, own, Random(self.seed), CachedEd25519(self.seed), self.now, saved
        )

    @property
    def now(self) -> Instant:
        return at(self.mono, WALL + self.mono + self.wall_ahead)

    # Messages from peers.

    def entry(self, peer: Address, state: int = 0, age_s: int = 50) -> Entry:
        """Return a legacy peer's entry."""
        return Entry(peer, int(self.now.wall) - age_s, state)

    def record(
        self,
        peer: Address,
        state: int = 0,
        age_s: float = 50,
        *,
        name: str = "",
        tags: Mapping[str, str] | None = None,
        life: int = 0,
        leaving: bool = False,
        secret: bytes = b"",
        started_at: int | None = None,
    ) -> Record:
        """Return a record that a native peer signed `age_s` seconds ago."""
        return sign_record(
            address=peer,
            incarnation_ms=round(1000 * (self.now.wall - age_s)),
            state=state,
            name=name,
            tags=tags or {},
            cluster=self.settings.node.cluster,
            secret=secret or secret_of(peer, life),
            signatures=ED,
            is_leaving=leaving,
            started_at=started_at,
        )

    def forged_record(self, peer: Address, state: int = 9, age_s: float = 0) -> Record:
        """Return a record that names the peer's key but is signed with another."""
        real, other = self.record(peer, state, age_s), self.record(peer, state, age_s, life=99)
        unsigned = real.line.rpartition(b" ")[0]
        return real._replace(line=unsigned + b" " + other.line.rpartition(b" ")[2])

    def ack(
        self, peer: Address, age_s: float = 0, life: int = 0, nonces: Sequence[bytes] | None = None
    ) -> bytes:
        """Return a peer's ack of `nonces`, by default of the node's current nonce for that peer."""
        if nonces is None:
            challenge = self.node._indirect_probes._challenges.get(peer)
            nonces = [challenge.nonce] if challenge is not None else []
        time_ms, cluster = round(1000 * (self.now.wall - age_s)), self.settings.node.cluster
        return encode_ack(peer, time_ms, cluster, secret_of(peer, life), ED, nonces)

    def uptime(self, age_s: float = 0, run: int = 1) -> bytes:
        """Return the `#uptime` line with what any peer's monotonic clock read `age_s` seconds ago."""
        return encode_uptime(self._read_peer_clock(age_s, run))

    def refutation(self, peer: Address, age_s: float = 0, life: int = 0, run: int = 1) -> bytes:
        """Return a refutation that a peer signed `age_s` seconds ago."""
        unsigned = encode_refutation(
            peer, self._read_peer_clock(age_s, run), ED.public_key(secret_of(peer, life))
        )
        return sign_line(unsigned, self.settings.node.cluster, secret_of(peer, life), ED)

    def _read_peer_clock(self, age_s: float, run: int) -> Uptime:
        return Uptime(run, round(1000 * (self.mono + PEERS_HEAD_START_S - age_s)))

    @property
    def in_sync_reply(self) -> list[bytes]:
        """The reply of a peer in this cluster whose digests are equal."""
        return [*encode_cluster_header(self.settings.node.cluster).splitlines(), SAME]

    # Requests.

    def reply(self, peer: Address, *payloads: Payload) -> Output:
        """Reply to the open request to `peer` with these lines."""
        return self.node.handle_reply(peer, reply_of(*payloads), self.now)

    def connect_and_reply(self, peer: Address, *payloads: Payload) -> Output:
        """Run `connect` to `peer`, and reply with these lines.

        The pull that follows first contact with a native peer finds nothing new.
        """
        self.node.connect(peer, self.now)
        out = self.reply(peer, *payloads)
        if peer in requested_peers(out.effects):
            out.effects = [
                each for each in out.effects if not isinstance(each, SendRequest) or each.peer != peer
            ]
            after = self.reply(peer, *self.in_sync_reply)
            out.effects += after.effects
            out.events += after.events
        return out

    def reply_to_all(self) -> None:
        """Reply `#same` to every open request."""
        while self.node._requests._open:
            self.reply(next(iter(self.node._requests._open)), *self.in_sync_reply)

    def fail(self, peer: Address, failure: RequestFailure = REFUSED) -> Output:
        """Fail the open request to `peer`."""
        return self.node.handle_request_failure(peer, failure, self.now)

    def lose(self, member: Address, failure: RequestFailure = REFUSED) -> Output:
        """Fail one request to `member` per second until it is dead. Return the output of the last failure."""
        assert member in self.node.table
        for _ in range(60):
            self.node.connect(member, self.now)
            out = self.fail(member, failure)
            if member in self.node.membership.tombstones:
                return out
            self.mono += 1.0
        raise AssertionError(f"{member} has survived a minute of failed requests")

    def admit(self, *peers: Address) -> list[Record]:
        """Make these native peers members, and return their records."""
        records = [self.record(peer) for peer in peers]
        for record in records:
            self.connect_and_reply(record.address, record)
        return records

    def admit_distant(self, peer: Address, rtt_s: float) -> None:
        """Make a native peer a member, with replies that each take `rtt_s`. Then let those samples age."""
        out = self.node.connect(peer, self.now)
        while peer in requested_peers(out.effects):
            self.mono += rtt_s
            out = self.reply(peer, self.record(peer))
        self.mono += 60.0

    def admit_legacy(self, *peers: Address) -> list[Entry]:
        """Make these legacy peers members, and return their entries."""
        entries = [self.entry(peer) for peer in peers]
        for entry in entries:
            self.connect_and_reply(entry.address, entry)
        return entries

    # Streams.

    def next_stream(self) -> int:
        """Return an unused stream id."""
        return next(self._streams)

    def open_outbound(self, peer: Address) -> int:
        """Open an outbound stream and return its id. The pull that follows finds nothing new."""
        stream_id = next(self._streams)
        if peer in requested_peers(self.node.handle_outbound_stream(stream_id, peer, self.now).effects):
            self.reply(peer, SAME)
        return stream_id

    def hello(self, client: Address, life: int = 0, server: Address | None = None, age_s: float = 0) -> bytes:
        """Return the hello with which `client` dials this node."""
        time_ms, cluster = round(1000 * (self.now.wall - age_s)), self.settings.node.cluster
        own = self.node.local_record.address
        return encode_hello(client, server or own, time_ms, cluster, secret_of(client, life), ED)

    def open_inbound(self, caller: Address, life: int = 0, host: str = "") -> tuple[int, Output]:
        """Let a peer dial this node. Return the stream's id and the handler's output."""
        stream_id = next(self._streams)
        first = self.hello(caller, life)
        return stream_id, self.node.handle_inbound_stream(stream_id, host or caller.host, first, self.now)

    def dial_back(self, lost: Address) -> tuple[int, Output]:
        """Let a lost member dial this node and send its last record. Return the stream and both outputs."""
        stream_id, hello = self.open_inbound(lost)
        out = self.receive(stream_id, self.node.membership.tombstones.get(lost).record)
        return stream_id, Output(hello.effects + out.effects, hello.events + out.events)

    def receive(self, stream: int, *payloads: Payload) -> Output:
        """Deliver these lines on a stream."""
        return self.node.handle_stream_lines(stream, [line_of(each) for each in payloads], self.now)

    # Time.

    def tick(self, after_s: float = 3.0) -> Output:
        """Let time pass, then begin a round."""
        self.mono += after_s
        self.node._next_round_at = self.mono  # the timer fires on time
        return self.node.handle_timer(Timer.ROUND, self.now)

    def wake_after(self, after_s: float) -> Output:
        """Let time pass, then wake the node, as if it had asked for that time."""
        self.mono += after_s
        self.node._wake_at = self.mono
        return self.node.handle_timer(Timer.WAKE, self.now)

    # Simulated time, with timers and requests.

    def apply_output(self, out: Output) -> None:
        """Record a handler's events, and queue its timers and requests for `run`."""
        self.events += [(self.mono, event) for event in out.events]
        for effect in out.effects:
            match effect:
                case Schedule(timer, at):
                    self.timers[timer] = at
                case SendRequest(peer=peer, timeout_s=timeout_s):
                    self.requests.append((self.mono, effect))
                    takes_s = timeout_s if self.failing.get(peer) in (TIMED_OUT, NO_CONNECTION) else 0.001
                    self.open_requests.append((self.mono + takes_s, len(self.requests), effect))
                case CancelRequest(peer):
                    self.open_requests = [each for each in self.open_requests if each[2].peer != peer]
                    self.node.abandon_request(peer, self.now)

    def run(self, for_s: float) -> None:
        """Advance time. Peers reply `#same`, unless they are in `failing` or `replaced`."""
        end = self.mono + for_s
        while True:
            request = min(self.open_requests, default=None, key=lambda each: each[:2])
            timer = min(self.timers, default=None, key=lambda each: self.timers[each])
            at_call = request[0] if request else end
            at_timer = self.timers[timer] if timer else end
            if min(at_call, at_timer) >= end:
                self.mono = end
                return
            self.mono = max(self.mono, min(at_call, at_timer))
            if request is not None and at_call <= at_timer:
                self.open_requests.remove(request)
                self._finish_request(request[2].peer)
            elif timer is not None:
                self.wakes += timer is Timer.WAKE
                del self.timers[timer]
                self.apply_output(self.node.handle_timer(timer, self.now))

    def _finish_request(self, peer: Address) -> None:
        if peer in self.failing:
            self.apply_output(self.fail(peer, self.failing[peer]))
        elif peer in self.replaced:
            self.apply_output(self.reply(peer, *self.replaced[peer]))
        else:
            self.apply_output(self.reply(peer, SAME))

    def death_time(self, peer: Address) -> float | None:
        """Return when a member was found dead."""
        found = (
            at for at, event in self.events if isinstance(event, MemberBlacklisted) and event.member == peer
        )
        return next(found, None) if peer in self.blacklisted() else None

    # The node's view.

    def accepted_records(self) -> dict[Address, Record | Entry]:
        """Return each member's record, or its entry if it is a legacy peer."""
        addresses = [view.entry.address for view in self.node.views.members(self.now) if not view.is_own]
        accepted = {
            address: self.node.table.record_of(address) or self.node.table.entry_of(address)
            for address in addresses
        }
        return {address: each for address, each in accepted.items() if each is not None}

    def blacklisted(self) -> dict[Address, str]:
        """Return the blacklisted addresses and the reasons."""
        return {view.entry.address: view.blacklisted or "" for view in self.node.views.tombstones(self.now)}
