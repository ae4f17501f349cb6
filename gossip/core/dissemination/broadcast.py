"""Broadcast: flood accepted records and user events over the stream overlay.

A node sends each update on all streams except the one it arrived on. Flooding terminates because only newly
accepted updates are forwarded. There are no retransmissions; anti-entropy repairs losses.

At most five records per second are sent for any one member. Further records are coalesced, and the newest is
sent when the limit allows. Leave records are never delayed.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf

from gossip.core import events as ev
from gossip.core.dissemination.streams import StreamOverlay
from gossip.core.effects import CloseStream, Instant, OpenStream, Output, SendLeave, SendLines
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import encode_hello, encode_relayed_probe
from gossip.core.wire.record import Record
from gossip.core.wire.signing import SignatureScheme

_RECORDS_PER_SECOND = 5  # per member


class RecordRateLimiter:
    """Limit how often each member's records are broadcast, using a one-second sliding window."""

    def __init__(self) -> None:
        self._sent_times: dict[Address, list[float]] = {}
        self._deferred: dict[Address, float] = {}  # when each delayed member's record may be sent

    def try_broadcast(self, member: Address, now: float) -> bool:
        """Return whether a record of `member` may be sent now. Count it if so, and defer it if not."""
        recent = [at for at in self._sent_times.get(member, ()) if at > now - 1.0]
        if len(recent) >= _RECORDS_PER_SECOND:
            self._deferred.setdefault(member, recent[0] + 1.0)
            self._sent_times[member] = recent
            return False
        self._sent_times[member] = [*recent, now]
        self._deferred.pop(member, None)
        return True

    def due_broadcasts(self, now: float) -> list[Address]:
        """Return the members whose deferred record may be sent now."""
        return [member for member, until in self._deferred.items() if until <= now]

    def next_due(self) -> float:
        """Return when the next deferred record may be sent, or infinity."""
        return min(self._deferred.values(), default=inf)

    def expire(self, now: float) -> None:
        """Forget the members for which nothing was sent in the last second."""
        self._sent_times = {
            member: times for member, times in self._sent_times.items() if times[-1] > now - 1.0
        }


class Broadcaster:
    """Add the effects that open, write to and close streams to a handler's `Output`.

    `line_filter` selects the records and broadcast lines to send; by default, all.
    """

    def __init__(
        self,
        settings: LiveSettings,
        local: LocalNode,
        table: MemberTable,
        streams: StreamOverlay,
        signatures: SignatureScheme,
    ) -> None:
        self._settings = settings
        self._local = local
        self._table = table
        self._streams = streams
        self._signatures = signatures
        self.line_filter: Callable[[bytes], bool] = lambda line: True
        self.limiter = RecordRateLimiter()

    def announce(
        self,
        out: Output,
        now: Instant,
        *,
        state: int | None = None,
        tags: Mapping[str, str] | None = None,
        is_leaving: bool | None = None,
    ) -> None:
        """Sign a new local record with the given changes, store it in the table, and broadcast it."""
        previous = self._local.record
        record = self._local.announce(now, state=state, tags=tags, is_leaving=is_leaving)
        self._table.set_local_record(record)
        if record.incarnation_ms < previous.incarnation_ms:
            ahead_s = round((previous.incarnation_ms - record.incarnation_ms) / 1000, 3)
            out.events.append(ev.ClockJumped(ahead_s, record.entry.timestamp))
        if is_leaving or self.limiter.try_broadcast(record.address, now.mono):
            self.broadcast(out, record.line)

    def introduce(self, record: Record, out: Output, now: Instant) -> None:
        """Send a record with a new key on inbound streams only: peers ignore new keys from their clients."""
        if self.limiter.try_broadcast(record.address, now.mono) and self.line_filter(record.line):
            out.effects += [
                SendLines(stream_id, record.line + b"\n") for stream_id in self._streams.inbound_ids()
            ]

    def forward(
        self,
        records: Sequence[Record],
        messages: Iterable[bytes],
        out: Output,
        now: Instant,
        skip: int | None = None,
    ) -> None:
        """Broadcast accepted records, within the rate limit, and user events on all streams but `skip`."""
        local_address = self._local.record.address
        allowed = [
            record
            for record in records
            if record.is_leaving or self.limiter.try_broadcast(record.address, now.mono)
        ]
        self.broadcast(
            out, *(record.line for record in allowed if record.address != local_address), skip=skip
        )
        self.broadcast(out, *messages, skip=skip)
        # A local record here is a refutation, which the peer that prompted it needs too.
        self.broadcast(out, *(record.line for record in allowed if record.address == local_address))

    def broadcast(self, out: Output, *lines: bytes, skip: int | None = None) -> None:
        """Send lines, adding newlines, on all streams but `skip`. No rate limit applies."""
        data = b"".join(line + b"\n" for line in lines if self.line_filter(line))
        if data:
            out.effects += [SendLines(stream_id, data) for stream_id in self._streams if stream_id != skip]

    def flush(self, out: Output, now: Instant) -> None:
        """Send the deferred records that are now due."""
        for subject in self.limiter.due_broadcasts(now.mono):
            record = self._table.record_of(subject)
            if self.limiter.try_broadcast(subject, now.mono) and record is not None:
                self.broadcast(out, record.line)

    def dial(self, peer: Address, out: Output, now: Instant) -> None:
        """Dial a stream to `peer`."""
        self._streams.mark_dialling(peer)
        out.effects.append(OpenStream(peer, self._sign_hello(peer, now)))

    def offer_leave(self, peer: Address, late_s: float, out: Output, now: Instant) -> None:
        """Send the local leave record on a new stream, followed by a probe whose ack confirms it."""
        lines = self._local.record.line + b"\n" + encode_relayed_probe(peer, ()) + b"\n"
        out.effects.append(SendLeave(peer, self._sign_hello(peer, now), lines, late_s))

    def close_stream(self, stream_id: int, out: Output, now: Instant) -> None:
        """Close a stream and emit StreamEnded, if the stream is still open."""
        stream = self._streams.remove(stream_id, now.mono)
        if stream is not None:
            out.effects.append(CloseStream(stream_id))
            out.events.append(ev.StreamEnded(stream.peer, stream.is_outbound))

    def _sign_hello(self, peer: Address, now: Instant) -> bytes:
        return encode_hello(
            client=self._local.record.address,
            server=peer,
            time_ms=int(1000 * now.wall),
            cluster=self._settings.current.node.cluster,
            secret=self._local.secret,
            signatures=self._signatures,
        )
