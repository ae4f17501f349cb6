"""Anti-entropy: repair what the broadcast missed, by comparing digests with one peer per round.

The node sends the digests of its 64 buckets (`membership/table.py`) in a `#pull` request. The peer replies
`#same`, or with the contents of the buckets that differ, which `replies.py` merges like any other reply.

With TLS each request costs a handshake, so the node first compares digests on an open stream:

    #pull DIGESTS [EVENTS]       the same fields as in a request
    #compared same|other         after `other`, the node sends a pull request

Only outbound streams are used, because an attacker chooses whom it dials. A round still uses a request:

- every fourth round, so that every member gets its turn;
- after an unanswered comparison, because a peer may ignore it on an unauthenticated stream;
- while any member is not known to be native, because its updates arrive only by request.

A member that may be lying gets further pulls (`membership/audits.py`).
"""

from collections.abc import Iterator, Sequence
from itertools import islice, zip_longest
from random import Random

from msgspec.structs import replace

from gossip.core.dissemination.initial_sync import InitialSync
from gossip.core.dissemination.requests import OpenRequest, RequestScheduler
from gossip.core.dissemination.streams import Stream, StreamOverlay
from gossip.core.effects import BufferedReply, Instant, Output, ReplyStep, SendLines, SendRequest
from gossip.core.events import Event, RequestPurpose
from gossip.core.membership.audits import Audits
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.membership.table import bucket_of
from gossip.core.membership.witnesses import Witnesses
from gossip.core.settings import LiveSettings
from gossip.core.user_messages import UserMessages
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import DecodedReply
from gossip.core.wire.messages import (
    COMPARED,
    MAX_SUSPECTS_PER_REPLY,
    PULL,
    SAME,
    Digest,
    encode_audit,
    encode_pull,
    encode_suspect,
    parse_pull,
)

_PULL_EVERY_ROUNDS = 4
_MAX_LEAVE_RECORDS_PER_REPLY = 64
_MAX_JOINED_REPLY_BYTES = 65_536
_QUEUE_NEARLY_EMPTY = 32  # pending probes
_MIN_MEMBERS_GAINED = 100  # a truncated pull is resumed only if it led to this many new members
_COMPARED_SAME = b"same"


class AntiEntropy:
    """Both sides of anti-entropy: choose a peer and pull from it, and answer the pulls of peers."""

    def __init__(
        self,
        settings: LiveSettings,
        membership: Membership,
        messages: UserMessages,
        streams: StreamOverlay,
        requests: RequestScheduler,
        initial_sync: InitialSync,
        audits: Audits,
        rng: Random,
    ) -> None:
        self._settings = settings
        self._membership = membership
        self._table = membership.table
        self._messages = messages
        self._streams = streams
        self._requests = requests
        self._initial_sync = initial_sync
        self._audits = audits
        self._rng = rng
        # The streams on which a `#compared` is due, with the purpose of the pull that may follow.
        self._pending: dict[int, RequestPurpose] = {}
        self._unresponsive: set[int] = set()  # streams on which none came
        self._capable_peers: set[Address] = set()  # peers that have sent one before
        # A peer whose reply was not read in full, and the size of the table after that reply.
        self._truncated: tuple[Address, int] | None = None
        self._witnesses = Witnesses(membership.hosts)

    # Pulling.

    def build_pull(self, now: Instant, *wanted: Address) -> bytes:
        """Return the `#pull` line with this node's digests, altered for the buckets of `wanted`.

        A wrong digest makes the peer send that bucket, with its leave records. Suppose that db-1 left while
        this node was off, and web-2 took its address. Once web-2 is admitted, the digests agree, and db-1
        would count as dead. So the buckets of displaced hosts that may have left are altered too.
        """
        if self._initial_sync.join.is_unreached:  # to learn whether the peer lists this node
            wanted = (*wanted, self._table.local_record.address)
        digests = self._table.digests.copy()
        for bucket in {*map(bucket_of, [*wanted, *self._membership.hosts.list_possible_leavers(now.mono)])}:
            digests[bucket] ^= 1
        return encode_pull(digests, self._messages.bucket_digests(now))

    def build_admission_pull(self, peer: Address, probes: list[PendingProbe], now: Instant) -> bytes | None:
        """Return the `#pull` line that verifies a stream's client or a banned node, or None for any other.

        The client may be the only link to another group, whose records do not count on an inbound stream. A
        pull in place of the probe fetches them without a further handshake. The stream may be closed
        already, because a seed often has no room for it.

        A liar may answer probes honestly, so a banned node must answer the request in which it has lied.
        """
        if peer in self._membership.tombstones.misbehaving:
            return self.build_pull(now)
        has_dialled = any(probe.reason is ProbeReason.INBOUND for probe in probes)
        is_client = has_dialled or self._streams.inbound_since(peer) is not None
        return self.build_pull(now) if is_client and peer not in self._table else None

    def tick(self, out: Output, now: Instant) -> None:
        """Pull from a witness if a host's absence is unexplained."""
        out.events += self._witnesses.tick(now)
        native = self._table.native_peers
        if witnesses := [each for each in self._witnesses.find() if each in native and self._may_pull(each)]:
            witness = self._rng.choice(witnesses)
            pull = self.build_pull(now, self._table.local_record.address)  # `#same` would list no deaths
            out.effects.append(self._requests.open(witness, RequestPurpose.PROBE, now, pull))
            self._requests.require(witness).unexplained = self._membership.hosts.list_unexplained()

    def begin_round(self, out: Output, now: Instant) -> None:
        """Compare digests on a stream, or pull from the next member."""
        if (stream_id := self._choose_stream()) is not None:
            self._compare(stream_id, RequestPurpose.ROUND, out, now)
        elif self._membership.detector.congestion.try_pull():
            peer = self._membership.pull_order.select(self._table.members, self._may_pull)
            if peer is not None:
                out.effects.append(self._pull(peer, now))

    def synchronise(self, stream_id: int, peer: Address, out: Output, now: Instant) -> None:
        """Fetch what this node missed before its new outbound stream to `peer` was open."""
        if peer in self._capable_peers:
            self._compare(stream_id, RequestPurpose.PROBE, out, now)
        elif self._requests.may_open(peer):
            pull = self.build_pull(now)
            out.effects.append(self._requests.open(peer, RequestPurpose.PROBE, now, pull))

    def handle_compared(self, line: bytes, stream_id: int, peer: Address, out: Output, now: Instant) -> bool:
        """Pull from a peer whose `#compared` reports a difference. Return whether it is in sync instead.

        An unsolicited line is ignored.
        """
        if stream_id not in self._pending:
            return False
        purpose = self._pending.pop(stream_id)
        self._capable_peers.add(peer)
        if line.removeprefix(COMPARED).split(b" ")[0] == _COMPARED_SAME:
            self._initial_sync.observe_same_table(peer)
            return True
        if self._may_pull(peer) and self._membership.detector.congestion.try_pull():
            out.effects.append(self._pull(peer, now, purpose))
        return False

    def handle_reply(
        self, peer: Address, request: OpenRequest, reply: DecodedReply, now: Instant
    ) -> list[Event]:
        """Draw conclusions from what a member's reply does not list. The reply has been read to its end."""
        is_table = request.payload.startswith(PULL) or self._table.record_of(peer) is None
        if is_table and not reply.skipped_messages:
            self._initial_sync.observe_table(peer, reply, now.mono)
        if not request.unexplained:
            return []
        return self._witnesses.settle(peer, request.unexplained, reply.seen, now)

    def observe_truncation(self, peer: Address) -> None:
        """Note that the reply of a native peer was not read in full."""
        self._truncated = (peer, len(self._table))

    def resume_truncated_pull(self, out: Output, now: Instant) -> None:
        """Pull again from a peer whose reply was truncated, once the probe queue is nearly empty.

        The first reply must have led to many new members. Otherwise a peer that invents nodes could keep this
        node busy.
        """
        if self._truncated is None or len(self._membership.probe_queue) > _QUEUE_NEARLY_EMPTY:
            return
        peer, members_before = self._truncated
        self._truncated = None
        if len(self._table) >= members_before + _MIN_MEMBERS_GAINED and self._requests.may_open(peer):
            out.effects.append(self._pull(peer, now))

    def seek_voucher(self, out: Output, now: Instant) -> None:
        """Pull again if this node has read only the tables of peers that were waiting for their own lists."""
        for peer in filter(self._may_pull, self._initial_sync.take_due_pulls(now.mono)):
            out.effects.append(self._requests.open(peer, RequestPurpose.PROBE, now, self.build_pull(now)))

    def start_audits(self, out: Output, now: Instant) -> None:
        """Pull from the members whose audit is due. An audit waits while either node is busy."""
        for peer in self._audits.take_due(now.mono):
            if self._may_pull(peer) and not self._requests.is_held_back(now.mono):
                out.effects.append(replace(self._pull(peer, now, RequestPurpose.PROBE), needs_table=True))
            elif self._membership.detector.is_reachable(peer):
                self._audits.schedule(peer, now.mono)

    def _pull(
        self, peer: Address, now: Instant, purpose: RequestPurpose = RequestPurpose.ROUND
    ) -> SendRequest:
        """Open a pull: by digests from a native peer, or the whole table from any other."""
        if peer not in self._table.native_peers:
            return self._requests.open(peer, purpose, now)
        timeout_s = self._membership.detector.timeouts.pull_timeout_s(peer, now.mono)
        return self._requests.open(peer, purpose, now, self.build_pull(now), timeout_s)

    def _may_pull(self, peer: Address) -> bool:
        """Return whether `peer` is reachable and not overloaded, and a request to it may be opened."""
        return self._membership.detector.is_available(peer) and self._requests.may_open(peer)

    def _compare(self, stream_id: int, purpose: RequestPurpose, out: Output, now: Instant) -> None:
        """Send this node's digests on a stream, and expect a `#compared`."""
        self._pending[stream_id] = purpose
        out.effects.append(SendLines(stream_id, self.build_pull(now) + b"\n"))

    def _choose_stream(self) -> int | None:
        """Return the stream on which to compare digests in this round, or None to use a request."""
        if self._settings.current.tls.mode == "off":
            return None
        was_unanswered = self._expire_comparisons()
        are_all_native = len(self._table.native_peers) == len(self._table)
        if was_unanswered or not are_all_native or self._requests.rounds % _PULL_EVERY_ROUNDS == 0:
            return None
        eligible = [stream_id for stream_id in self._streams if self._may_compare(stream_id)]
        return self._rng.choice(eligible) if eligible else None

    def _expire_comparisons(self) -> bool:
        """Give up on the streams and peers that owe a `#compared`. Return whether there were any."""
        unanswered = set(self._pending)
        self._pending.clear()
        self._unresponsive = (self._unresponsive | unanswered) & set(self._streams)
        silent_peers = {stream.peer for stream in map(self._streams.get, unanswered) if stream is not None}
        self._capable_peers &= self._table.native_peers - silent_peers
        return bool(unanswered)

    def _may_compare(self, stream_id: int) -> bool:
        """Return whether a stream is outbound, has ignored no comparison, and its peer may be pulled from."""
        stream = self._streams.get(stream_id)
        return (
            stream is not None
            and stream.is_outbound
            and stream_id not in self._unresponsive
            and self._may_pull(stream.peer)
        )

    # Answering.

    def reply_to_pull(self, theirs: Digest, last_line: bytes, now: Instant) -> bytes | Iterator[ReplyStep]:
        """Return `#same`, or this node's record, the differing buckets, recent suspects and user events.

        Digests do not cover tombstones. So recent deaths are sent as suspicions, which make a peer that
        missed one probe the node itself. Recent bans and leave records are sent too. The reply ends with
        `last_line`.
        """
        table = self._table
        membership = self._membership
        differing, events = self._find_differences(theirs, now)
        if not differing and not events:
            return table.header + SAME + b"\n" + last_line
        dead = membership.tombstones.latest_dead(MAX_SUSPECTS_PER_REPLY)
        displaced = (
            each.address for each in membership.hosts.displaced if each.is_reported_dead and each.is_vacant
        )
        dead += [address for address in displaced if bucket_of(address) in differing]
        suspects = [*dict.fromkeys([*membership.detector.suspects(), *dead])][:MAX_SUSPECTS_PER_REPLY]
        leave_records = membership.hosts.latest_leave_records(_MAX_LEAVE_RECORDS_PER_REPLY)
        pieces = [table.encode_local_record(), *table.encode_buckets(differing)]
        pieces += [record.line + b"\n" for record in leave_records if bucket_of(record.address) in differing]
        pieces += [encode_suspect(suspect) + b"\n" for suspect in suspects]
        banned = islice(reversed(membership.tombstones.misbehaving), MAX_SUSPECTS_PER_REPLY)
        pieces += [encode_audit(each) + b"\n" for each in banned if bucket_of(each) in differing]
        pieces += [*events, last_line]
        # A slow client holds a long reply for a while, so long replies share the cached buckets.
        return b"".join(pieces) if sum(map(len, pieces)) <= _MAX_JOINED_REPLY_BYTES else BufferedReply(pieces)

    def answer_comparison(
        self, line: bytes, stream_id: int, stream: Stream, out: Output, now: Instant
    ) -> None:
        """Answer a `#pull` on a stream with `#compared`, if the stream is authenticated."""
        if stream.is_authenticated:
            theirs = parse_pull(line)
            is_same = theirs is not None and not any(self._find_differences(theirs, now))
            verdict = _COMPARED_SAME if is_same else b"other"
            out.effects.append(SendLines(stream_id, COMPARED + verdict + b"\n"))

    def _find_differences(self, theirs: Digest, now: Instant) -> tuple[set[int], Sequence[bytes]]:
        """Return the member buckets that differ from a peer's digests, and the user events it may lack."""
        events = self._messages.events_in_buckets(
            _differing_buckets(self._messages.bucket_digests(now), theirs.events), now
        )
        return _differing_buckets(self._table.digests, theirs.members), events


def _differing_buckets(ours: Sequence[int], theirs: Sequence[int]) -> set[int]:
    """Return the indexes of the buckets whose digests differ. Missing digests count as empty buckets."""
    pairs = zip_longest(ours, theirs, fillvalue=0)
    return {at for at, (one, other) in enumerate(pairs) if one != other}
