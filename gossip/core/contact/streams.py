"""The open connections on which news travels: whom to keep one with, and how much goes out on them.

A node dials a few random members, and takes part in the streams that others dial. What it believes goes out
on all of them at once. It replaces a stream that it dialled now and then, so that nobody can surround it for
long.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import inf
from random import Random

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.belief.fair_shares import FairTurns
from gossip.core.belief.own_word import OwnWord
from gossip.core.belief.table import Table
from gossip.core.effects import CloseStream, Instant, OpenStream, Output, Send
from gossip.core.lines.address import Address
from gossip.core.lines.dialect import COMPARED, hello
from gossip.core.lines.word import Signatures, Word
from gossip.core.settings import LiveSettings

_WORDS_A_SECOND = 5  # of any one member
_DIAL_AGAIN_S = 1.0
EXTRA_DIALLED_MAX = 32  # outbound streams beyond `streams.dialled`, such as those to restarted members


class Stream(Struct):
    """An open stream.

    `is_proven` if it is certain who the peer is: this node dialled it, or it signed its first line with the
    key that it has shown in person. `since`: when it was opened.
    `is_replaced`: the peer said that it ends this stream because it has another one.
    """

    peer: Address
    host: str  # the IP at the other end
    is_dialled: bool
    is_proven: bool
    since: float
    key: bytes = b""  # that the peer named when it called
    renew_at: float = inf
    network: str = ""  # the addresses that the host at the other end can use freely
    is_replaced: bool = False

    def __post_init__(self) -> None:
        self.network = Address(self.host, self.peer.port).network


class Streams:
    """The open streams, by the numbers that the interpreter gives them. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._members = FairTurns(rng)
        self._open: dict[int, Stream] = {}
        self._dialling: set[Address] = set()
        self._dial_at = 0.0
        self._too_few = inf  # so many speakers there were when none was left to dial
        self._passed: dict[Address, list[float]] = {}  # when words of a member were passed on lately
        self._waiting: dict[Address, float] = {}  # members with a word that waits, and until when

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[int]:
        return iter(self._open)

    def get(self, number: int) -> Stream | None:
        return self._open.get(number)

    @property
    def awaits_first(self) -> bool:
        """Whether this node is to dial streams, and none is open yet."""
        is_to_dial = self._settings.now.streams.dialled > 0
        return is_to_dial and not any(each.is_dialled for each in self._open.values())

    @property
    def has_accepted(self) -> bool:
        """Whether a stream is open that somebody else dialled."""
        return any(not each.is_dialled for each in self._open.values())

    def accepted_ones(self) -> Iterator[int]:
        """Yield the streams that others dialled."""
        return (number for number, stream in self._open.items() if not stream.is_dialled)

    def has(self, peer: Address) -> bool:
        """Tell whether there is a stream with a peer, or one is being dialled."""
        return peer in self._dialling or any(stream.peer == peer for stream in self._open.values())

    # Whom to keep one with.

    def to_dial(self, table: Table, now: float, is_callable: Callable[[Address], bool]) -> list[Address]:
        """Choose whom to dial now; the choice counts as being dialled until `opened` or `not_opened`."""
        if now < self._dial_at and len(table.speakers) <= self._too_few:
            return []
        taken = {stream.peer for stream in self._open.values()} | self._dialling
        renewals = [stream.renew_at for stream in self._open.values() if stream.renew_at > now]
        lasting = sum(renew_at < inf for renew_at in renewals)

        chosen: list[Address] = []
        self._too_few = inf
        while lasting + len(self._dialling) < self._settings.now.streams.dialled:
            peer = self._members.next(
                table.speakers, lambda address: address not in taken and is_callable(address)
            )
            if peer is None:
                self._too_few = len(table.speakers)
                break
            taken.add(peer)
            self._dialling.add(peer)
            chosen.append(peer)
        is_short = lasting + len(self._dialling) < self._settings.now.streams.dialled
        self._dial_at = now + _DIAL_AGAIN_S if is_short else min(renewals, default=inf)
        return chosen

    def dial(self, peer: Address) -> None:
        """Count a peer as being dialled, too, until `opened` or `not_opened`."""
        self._dialling.add(peer)

    def opened(self, number: int, peer: Address, now: float) -> list[int]:
        """Note that a dialled stream is open; return the ones to end, because this one replaces them."""
        self._dialling.discard(peer)
        renew_at = now + self._settings.now.streams.renew_s * self._rng.uniform(0.5, 1.5)
        dialled = {other: stream for other, stream in self._open.items() if stream.is_dialled}
        over = [other for other, stream in dialled.items() if stream.renew_at <= now]
        if not over and len(dialled) >= self._settings.now.streams.dialled + EXTRA_DIALLED_MAX:
            over = [_dispensable(dialled)]
        self._open[number] = Stream(peer, peer.host, True, True, now, renew_at=renew_at)
        self._dial_at = min(self._dial_at, renew_at)
        return over[:1]

    def not_opened(self, peer: Address, now: float) -> None:
        """Note that a peer could not be dialled, or didn't take the stream."""
        self._dialling.discard(peer)
        self._dial_at = now + _DIAL_AGAIN_S * self._rng.uniform(0.5, 1.5)

    def accepted(self, number: int, stream: Stream) -> int | None:
        """Take a stream that a peer dialled.

        Return the one to end for it, which is the new one where it has no place.

        A peer has one place. Once all are taken, the most dispensable stream ends.
        """
        for other, known in self._open.items():
            if not known.is_dialled and known.peer == stream.peer and known.is_proven <= stream.is_proven:
                self._open[number] = stream
                return other
        self._open[number] = stream
        accepted = {other: known for other, known in self._open.items() if not known.is_dialled}
        if len(accepted) <= self._settings.now.streams.accepted_max:
            return None
        return _dispensable(accepted)

    def key_shown(self, peer: Address, key: bytes) -> None:
        """Note the key that a peer showed in person: the streams that it signed with that one are its own."""
        for stream in self._open.values():
            if stream.peer == peer and not stream.is_dialled:
                stream.is_proven = stream.key == key

    def called_since(self, peer: Address) -> float | None:
        """Return since when a peer keeps a stream open that it dialled, or None."""
        called = (each.since for each in self._open.values() if each.peer == peer and not each.is_dialled)
        return next(called, None)

    def with_peer(self, peer: Address) -> list[int]:
        return [number for number, stream in self._open.items() if stream.peer == peer]

    def ended(self, number: int, now: float) -> Stream | None:
        """Forget a stream and return it. Another one is dialled soon, if this node had dialled it."""
        stream = self._open.pop(number, None)
        if stream is not None and stream.is_dialled:
            # Not at once: a peer that ends each stream would be dialled all the time.
            self._dial_at = min(self._dial_at, now + _DIAL_AGAIN_S * self._rng.uniform(0.1, 0.5))
        return stream

    # How much goes out.

    def may_pass(self, member: Address, now: float) -> bool:
        """Tell whether a new word of a member may go out now.

        If not, its newest one is `ripe` a little later.
        """
        lately = [at for at in self._passed.get(member, ()) if at > now - 1.0]
        if len(lately) >= _WORDS_A_SECOND:
            self._waiting.setdefault(member, lately[0] + 1.0)
            self._passed[member] = lately
            return False
        self._passed[member] = [*lately, now]
        self._waiting.pop(member, None)
        return True

    def ripe(self, now: float) -> list[Address]:
        """Return the members whose newest word may go out now, after it had to wait."""
        return [member for member, until in self._waiting.items() if until <= now]

    def next_due(self) -> float:
        """Return when a word is ripe or a stream to be dialled; infinity for neither."""
        return min(min(self._waiting.values(), default=inf), self._dial_at)

    def expire(self, now: float) -> None:
        self._passed = {member: times for member, times in self._passed.items() if times[-1] > now - 1.0}


def _dispensable(streams: Mapping[int, Stream]) -> int:
    """Return which of these streams to end when there are too many.

    A stranger gives its place up, the newest on the network with the most streams. Without strangers a member
    does.
    """
    near = Counter((known.is_proven, known.network) for known in streams.values())

    def is_dispensable(number: int) -> tuple[bool, int, int]:
        known = streams[number]
        return not known.is_proven, near[known.is_proven, known.network], number

    return max(streams, key=is_dispensable)


# Pulls without a call. By TLS each call is a handshake, so a node rather asks on a stream that is open.
#
#     #pull DIGESTS [EVENTS]       do you hold what I hold? The fields are those of a call
#     #compared same|other         yes, or no: then the peer is called
#
# Every fourth round is a call all the same, so that each member has its turn. A node asks only on streams
# that it dialled, because a liar chooses whom it dials itself. Peers of earlier versions don't answer: they
# are called. So is somebody in each round while a member speaks only the classic table, as its news comes by
# calls.

_CALL_EVERY_ROUNDS = 4
_SAME = b"same"


class Comparisons(Struct, eq=False):
    """Knows on which streams this node has asked, and who answers there."""

    _settings: LiveSettings
    _streams: Streams
    _table: Table
    _rng: Random
    _asked: set[int] = set()  # an answer is due
    _silent: set[int] = set()  # none came
    _able: set[Address] = set()  # these peers have answered

    def begin_round(self, nth: int, is_free: Callable[[Address], bool]) -> int | None:
        """Return the stream on which to ask in this round, or None if somebody should be called."""
        if self._settings.now.tls.mode == "off":
            return None
        was_in_vain = bool(self._asked)
        self._silent = (self._silent | self._asked) & set(self._streams)
        self._able &= self._table.speakers - {self._peer_of(number) for number in self._asked}
        self._asked.clear()
        has_classic = len(self._table.speakers) < len(self._table.members)
        if was_in_vain or has_classic or nth % _CALL_EVERY_ROUNDS == 0:
            return None
        free = [number for number in self._streams if self._may_ask(number, is_free)]
        if not free:
            return None
        number = self._rng.choice(free)
        self._asked.add(number)
        return number

    def begin_stream(self, number: int) -> bool:
        """Return whether to ask on a stream that was just dialled, instead of calling its peer."""
        is_able = self._peer_of(number) in self._able
        if is_able:
            self._asked.add(number)
        return is_able

    def differs(self, line: bytes, number: int) -> bool | None:
        """Return whether a peer says that it holds something else; None if it wasn't asked."""
        stream = self._streams.get(number)
        if stream is None or number not in self._asked:
            return None
        self._asked.remove(number)
        self._able.add(stream.peer)
        return line.removeprefix(COMPARED).split(b" ")[0] != _SAME

    def _peer_of(self, number: int) -> Address | None:
        stream = self._streams.get(number)
        return None if stream is None else stream.peer

    def _may_ask(self, number: int, is_free: Callable[[Address], bool]) -> bool:
        stream = self._streams.get(number)
        return (
            stream is not None and stream.is_dialled and number not in self._silent and is_free(stream.peer)
        )


def compared(*, is_same: bool) -> bytes:
    """Return the answer on a stream, with its newline."""
    return COMPARED + (_SAME if is_same else b"other") + b"\n"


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
