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

from gossip.core.membership.peer_selection import PeerSelector
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_RECORDS_PER_SECOND = 5  # of any one member
_REDIAL_S = 1.0
MAX_EXTRA_OUTBOUND = 32  # outbound streams beyond `streams.dialled`, such as those to restarted members


class Stream(Struct):
    """An open stream.

    `is_proven` if it is certain who the peer is: this node dialled it, or it signed its first line with the
    key that it has shown in person. `since`: when it was opened.
    `is_replaced`: the peer said that it ends this stream because it has another one.
    """

    peer: Address
    host: str  # the IP at the other end
    is_outbound: bool
    is_authenticated: bool
    opened_at: float
    key: bytes = b""  # that the peer named when it called
    renew_at: float = inf
    network: str = ""  # the addresses that the host at the other end can use freely
    is_replaced: bool = False

    def __post_init__(self) -> None:
        self.network = Address(self.host, self.peer.port).network


class StreamOverlay:
    """The open streams, by the numbers that the interpreter gives them. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._selector = PeerSelector(rng)
        self._open: dict[int, Stream] = {}
        self._dialling: set[Address] = set()
        self._dial_at = 0.0
        self._exhausted_at_count = inf  # so many speakers there were when none was left to dial
        self._sent_times: dict[Address, list[float]] = {}  # when words of a member were passed on lately
        self._deferred: dict[Address, float] = {}  # members with a word that waits, and until when

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[int]:
        return iter(self._open)

    def get(self, number: int) -> Stream | None:
        return self._open.get(number)

    @property
    def awaits_first_outbound(self) -> bool:
        """Whether this node is to dial streams, and none is open yet."""
        is_to_dial = self._settings.current.streams.dialled > 0
        return is_to_dial and not any(each.is_outbound for each in self._open.values())

    @property
    def has_inbound(self) -> bool:
        """Whether a stream is open that somebody else dialled."""
        return any(not each.is_outbound for each in self._open.values())

    def inbound_ids(self) -> Iterator[int]:
        """Yield the streams that others dialled."""
        return (number for number, stream in self._open.items() if not stream.is_outbound)

    def has_peer(self, peer: Address) -> bool:
        """Tell whether there is a stream with a peer, or one is being dialled."""
        return peer in self._dialling or any(stream.peer == peer for stream in self._open.values())

    # Whom to keep one with.

    def choose_peers_to_dial(
        self, table: MemberTable, now: float, is_callable: Callable[[Address], bool]
    ) -> list[Address]:
        """Choose whom to dial now; the choice counts as being dialled until `opened` or `not_opened`."""
        if now < self._dial_at and len(table.native_peers) <= self._exhausted_at_count:
            return []
        taken = {stream.peer for stream in self._open.values()} | self._dialling
        renewals = [stream.renew_at for stream in self._open.values() if stream.renew_at > now]
        lasting = sum(renew_at < inf for renew_at in renewals)

        chosen: list[Address] = []
        self._exhausted_at_count = inf
        while lasting + len(self._dialling) < self._settings.current.streams.dialled:
            peer = self._selector.select(
                table.native_peers, lambda address: address not in taken and is_callable(address)
            )
            if peer is None:
                self._exhausted_at_count = len(table.native_peers)
                break
            taken.add(peer)
            self._dialling.add(peer)
            chosen.append(peer)
        is_short = lasting + len(self._dialling) < self._settings.current.streams.dialled
        self._dial_at = now + _REDIAL_S if is_short else min(renewals, default=inf)
        return chosen

    def mark_dialling(self, peer: Address) -> None:
        """Count a peer as being dialled, too, until `opened` or `not_opened`."""
        self._dialling.add(peer)

    def add_outbound(self, number: int, peer: Address, now: float) -> list[int]:
        """Note that a dialled stream is open; return the ones to end, because this one replaces them."""
        self._dialling.discard(peer)
        renew_at = now + self._settings.current.streams.renew_s * self._rng.uniform(0.5, 1.5)
        dialled = {other: stream for other, stream in self._open.items() if stream.is_outbound}
        over = [other for other, stream in dialled.items() if stream.renew_at <= now]
        if not over and len(dialled) >= self._settings.current.streams.dialled + MAX_EXTRA_OUTBOUND:
            over = [_choose_eviction(dialled)]
        self._open[number] = Stream(peer, peer.host, True, True, now, renew_at=renew_at)
        self._dial_at = min(self._dial_at, renew_at)
        return over[:1]

    def handle_dial_failure(self, peer: Address, now: float) -> None:
        """Note that a peer could not be dialled, or didn't take the stream."""
        self._dialling.discard(peer)
        self._dial_at = now + _REDIAL_S * self._rng.uniform(0.5, 1.5)

    def add_inbound(self, number: int, stream: Stream) -> int | None:
        """Take a stream that a peer dialled.

        Return the one to end for it, which is the new one where it has no place.

        A peer has one place. Once all are taken, the most dispensable stream ends.
        """
        for other, known in self._open.items():
            if (
                not known.is_outbound
                and known.peer == stream.peer
                and known.is_authenticated <= stream.is_authenticated
            ):
                self._open[number] = stream
                return other
        self._open[number] = stream
        accepted = {other: known for other, known in self._open.items() if not known.is_outbound}
        if len(accepted) <= self._settings.current.streams.accepted_max:
            return None
        return _choose_eviction(accepted)

    def authenticate(self, peer: Address, key: bytes) -> None:
        """Note the key that a peer showed in person: the streams that it signed with that one are its own."""
        for stream in self._open.values():
            if stream.peer == peer and not stream.is_outbound:
                stream.is_authenticated = stream.key == key

    def inbound_since(self, peer: Address) -> float | None:
        """Return since when a peer keeps a stream open that it dialled, or None."""
        called = (
            each.opened_at for each in self._open.values() if each.peer == peer and not each.is_outbound
        )
        return next(called, None)

    def ids_for_peer(self, peer: Address) -> list[int]:
        return [number for number, stream in self._open.items() if stream.peer == peer]

    def remove(self, number: int, now: float) -> Stream | None:
        """Forget a stream and return it. Another one is dialled soon, if this node had dialled it."""
        stream = self._open.pop(number, None)
        if stream is not None and stream.is_outbound:
            # Not at once: a peer that ends each stream would be dialled all the time.
            self._dial_at = min(self._dial_at, now + _REDIAL_S * self._rng.uniform(0.1, 0.5))
        return stream

    # How much goes out.

    def try_broadcast(self, member: Address, now: float) -> bool:
        """Tell whether a new word of a member may go out now.

        If not, its newest one is `ripe` a little later.
        """
        lately = [at for at in self._sent_times.get(member, ()) if at > now - 1.0]
        if len(lately) >= _RECORDS_PER_SECOND:
            self._deferred.setdefault(member, lately[0] + 1.0)
            self._sent_times[member] = lately
            return False
        self._sent_times[member] = [*lately, now]
        self._deferred.pop(member, None)
        return True

    def due_broadcasts(self, now: float) -> list[Address]:
        """Return the members whose newest word may go out now, after it had to wait."""
        return [member for member, until in self._deferred.items() if until <= now]

    def next_due(self) -> float:
        """Return when a word is ripe or a stream to be dialled; infinity for neither."""
        return min(min(self._deferred.values(), default=inf), self._dial_at)

    def expire(self, now: float) -> None:
        self._sent_times = {
            member: times for member, times in self._sent_times.items() if times[-1] > now - 1.0
        }


def _choose_eviction(streams: Mapping[int, Stream]) -> int:
    """Return which of these streams to end when there are too many.

    A stranger gives its place up, the newest on the network with the most streams. Without strangers a member
    does.
    """
    near = Counter((known.is_authenticated, known.network) for known in streams.values())

    def is_dispensable(number: int) -> tuple[bool, int, int]:
        known = streams[number]
        return not known.is_authenticated, near[known.is_authenticated, known.network], number

    return max(streams, key=is_dispensable)
