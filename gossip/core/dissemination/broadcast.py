"""TODO: split from gossip/core/dissemination/streams.py."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.dissemination.streams import StreamOverlay
from gossip.core.effects import CloseStream, Instant, OpenStream, Output, SendLines
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import encode_hello
from gossip.core.wire.record import Record
from gossip.core.wire.signing import SignatureScheme

# What this node says on its streams, and how it opens and ends them.


class Broadcaster(Struct, eq=False):
    """Adds to the output of a handler what is to be said. A line that it `withholds` stays unsaid."""

    _settings: LiveSettings
    _local: LocalNode
    _table: MemberTable
    _streams: StreamOverlay
    _signatures: SignatureScheme
    _withholds: Callable[[bytes], bool]

    def announce(
        self,
        out: Output,
        now: Instant,
        *,
        state: int | None = None,
        tags: Mapping[str, str] | None = None,
        is_leaving: bool | None = None,
    ) -> None:
        """Say this node's word anew, and tell all streams."""
        before = self._local.record
        word = self._local.announce(now, state=state, tags=tags, is_leaving=is_leaving)
        self._table.set_local_record(word)
        if word.incarnation_ms < before.incarnation_ms:
            ahead_s = round((before.incarnation_ms - word.incarnation_ms) / 1000, 3)
            out.events.append(ev.ClockJumped(ahead_s, word.entry.timestamp))
        if is_leaving or self._streams.try_broadcast(word.address, now.mono):
            self.broadcast(out, word.line)

    def introduce(self, word: Record, out: Output, now: Instant) -> None:
        """Send a word under a new key to those who dialled a stream to this node; others would ignore it."""
        if self._streams.try_broadcast(word.address, now.mono) and not self._withholds(word.line):
            out.effects += [SendLines(number, word.line + b"\n") for number in self._streams.inbound_ids()]

    def forward(
        self, words: Sequence[Record], messages: Iterable[bytes], out: Output, now: Instant, skip: int | None
    ) -> None:
        """Send what is news to all streams but the one it came from."""
        may_pass, own = self._streams.try_broadcast, self._local.record.address
        news = [word for word in words if word.is_leaving or may_pass(word.address, now.mono)]
        self.broadcast(out, *(word.line for word in news if word.address != own), skip=skip)
        self.broadcast(out, *messages, skip=skip)
        # This node's own word is an answer to the peer that held a newer one.
        self.broadcast(out, *(word.line for word in news if word.address == own))

    def broadcast(self, out: Output, *lines: bytes, skip: int | None = None) -> None:
        data = b"".join(line + b"\n" for line in lines if not self._withholds(line))
        if data:
            out.effects += [SendLines(number, data) for number in self._streams if number != skip]

    def flush(self, out: Output, now: Instant, is_callable: Callable[[Address], bool]) -> None:
        """Dial the streams that this node lacks, and say the words that had to wait."""
        for peer in self._streams.choose_peers_to_dial(self._table, now.mono, is_callable):
            out.effects.append(self._open_stream_effect(peer, now))
        for subject in self._streams.due_broadcasts(now.mono):
            member, own = self._table.get(subject), self._local.record
            word = own if subject == own.address else member.record if member is not None else None
            if self._streams.try_broadcast(subject, now.mono) and word is not None:
                self.broadcast(out, word.line)

    def dial(self, peer: Address, out: Output, now: Instant) -> None:
        """Dial a stream to a peer that was not chosen at random."""
        self._streams.mark_dialling(peer)
        out.effects.append(self._open_stream_effect(peer, now))

    def close_stream(self, number: int, out: Output, now: Instant) -> None:
        stream = self._streams.remove(number, now.mono)
        if stream is not None:
            out.effects.append(CloseStream(number))
            out.events.append(ev.StreamEnded(stream.peer, stream.is_outbound))

    def _open_stream_effect(self, peer: Address, now: Instant) -> OpenStream:
        cluster, secret = self._settings.current.node.cluster, self._local.secret
        own, time_ms = self._local.record.address, int(1000 * now.wall)
        return OpenStream(peer, encode_hello(own, peer, time_ms, cluster, secret, self._signatures))
