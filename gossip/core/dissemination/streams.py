"""The open connections on which news travels: whom to keep one with, and how much goes out on them.

A node dials a few random members, and takes part in the streams that others dial. What it believes goes out
on all of them at once. It replaces a stream that it dialled now and then, so that nobody can surround it for
long.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from math import inf
from random import Random

from msgspec import Struct

from gossip.core.membership.peer_selection import FairTurns
from gossip.core.membership.table import Table
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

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
