"""TODO: split from gossip/core/dissemination/streams.py."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.dissemination.streams import Streams
from gossip.core.effects import CloseStream, Instant, OpenStream, Output, Send
from gossip.core.membership.local_node import OwnWord
from gossip.core.membership.table import Table
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import hello
from gossip.core.wire.record import Word
from gossip.core.wire.signing import Signatures

# What this node says on its streams, and how it opens and ends them.


class Sender(Struct, eq=False):
    """Adds to the output of a handler what is to be said. A line that it `withholds` stays unsaid."""

    _settings: LiveSettings
    _own: OwnWord
    _table: Table
    _streams: Streams
    _signatures: Signatures
    _withholds: Callable[[bytes], bool]

    def say(
        self,
        out: Output,
        now: Instant,
        *,
        state: int | None = None,
        tags: Mapping[str, str] | None = None,
        is_leaving: bool | None = None,
    ) -> None:
        """Say this node's word anew, and tell all streams."""
        before = self._own.word
        word = self._own.say(now, state=state, tags=tags, is_leaving=is_leaving)
        self._table.set_own(word)
        if word.time_ms < before.time_ms:
            ahead_s = round((before.time_ms - word.time_ms) / 1000, 3)
            out.events.append(ev.ClockJumped(ahead_s, word.entry.timestamp))
        if is_leaving or self._streams.may_pass(word.address, now.mono):
            self.send(out, word.line)

    def introduce(self, word: Word, out: Output, now: Instant) -> None:
        """Send a word under a new key to those who dialled a stream to this node; others would ignore it."""
        if self._streams.may_pass(word.address, now.mono) and not self._withholds(word.line):
            out.effects += [Send(number, word.line + b"\n") for number in self._streams.accepted_ones()]

    def pass_on(
        self, words: Sequence[Word], messages: Iterable[bytes], out: Output, now: Instant, but: int | None
    ) -> None:
        """Send what is news to all streams but the one it came from."""
        may_pass, own = self._streams.may_pass, self._own.word.address
        news = [word for word in words if word.is_leaving or may_pass(word.address, now.mono)]
        self.send(out, *(word.line for word in news if word.address != own), but=but)
        self.send(out, *messages, but=but)
        # This node's own word is an answer to the peer that held a newer one.
        self.send(out, *(word.line for word in news if word.address == own))

    def send(self, out: Output, *lines: bytes, but: int | None = None) -> None:
        data = b"".join(line + b"\n" for line in lines if not self._withholds(line))
        if data:
            out.effects += [Send(number, data) for number in self._streams if number != but]

    def catch_up(self, out: Output, now: Instant, is_callable: Callable[[Address], bool]) -> None:
        """Dial the streams that this node lacks, and say the words that had to wait."""
        for peer in self._streams.to_dial(self._table, now.mono, is_callable):
            out.effects.append(self._open(peer, now))
        for subject in self._streams.ripe(now.mono):
            member, own = self._table.get(subject), self._own.word
            word = own if subject == own.address else member.word if member is not None else None
            if self._streams.may_pass(subject, now.mono) and word is not None:
                self.send(out, word.line)

    def dial(self, peer: Address, out: Output, now: Instant) -> None:
        """Dial a stream to a peer that was not chosen at random."""
        self._streams.dial(peer)
        out.effects.append(self._open(peer, now))

    def end(self, number: int, out: Output, now: Instant) -> None:
        stream = self._streams.ended(number, now.mono)
        if stream is not None:
            out.effects.append(CloseStream(number))
            out.events.append(ev.StreamEnded(stream.peer, stream.is_dialled))

    def _open(self, peer: Address, now: Instant) -> OpenStream:
        cluster, secret = self._settings.now.node.cluster, self._own.secret
        own, time_ms = self._own.word.address, int(1000 * now.wall)
        return OpenStream(peer, hello(own, peer, time_ms, cluster, secret, self._signatures))
