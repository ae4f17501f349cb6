"""TODO: split from gossip/core/dissemination/streams.py."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from msgspec import Struct

from gossip.core.dissemination.streams import StreamOverlay
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import COMPARED

# Pulls without a call. By TLS each call is a handshake, so a node rather asks on a stream that is open.
#
#     #pull DIGESTS [EVENTS]       do you hold what I hold? The fields are those of a call
#     #compared same|other         yes, or no: then the peer is called
#
# Every fourth round is a call all the same, so that each member has its turn. A node asks only on streams
# that it dialled, because a liar chooses whom it dials itself. Peers of earlier versions don't answer: they
# are called. So is somebody in each round while a member speaks only the classic table, as its news comes by
# calls.

_PULL_EVERY_ROUNDS = 4
_SAME = b"same"


class StreamComparisons(Struct, eq=False):
    """Knows on which streams this node has asked, and who answers there."""

    _settings: LiveSettings
    _streams: StreamOverlay
    _table: MemberTable
    _rng: Random
    _pending: set[int] = set()  # an answer is due
    _unresponsive: set[int] = set()  # none came
    _capable_peers: set[Address] = set()  # these peers have answered

    def begin_round(self, nth: int, is_free: Callable[[Address], bool]) -> int | None:
        """Return the stream on which to ask in this round, or None if somebody should be called."""
        if self._settings.current.tls.mode == "off":
            return None
        was_in_vain = bool(self._pending)
        self._unresponsive = (self._unresponsive | self._pending) & set(self._streams)
        self._capable_peers &= self._table.native_peers - {self._peer_of(number) for number in self._pending}
        self._pending.clear()
        has_classic = len(self._table.native_peers) < len(self._table.members)
        if was_in_vain or has_classic or nth % _PULL_EVERY_ROUNDS == 0:
            return None
        free = [number for number in self._streams if self._may_compare(number, is_free)]
        if not free:
            return None
        number = self._rng.choice(free)
        self._pending.add(number)
        return number

    def begin_stream(self, number: int) -> bool:
        """Return whether to ask on a stream that was just dialled, instead of calling its peer."""
        is_able = self._peer_of(number) in self._capable_peers
        if is_able:
            self._pending.add(number)
        return is_able

    def handle_compared(self, line: bytes, number: int) -> bool | None:
        """Return whether a peer says that it holds something else; None if it wasn't asked."""
        stream = self._streams.get(number)
        if stream is None or number not in self._pending:
            return None
        self._pending.remove(number)
        self._capable_peers.add(stream.peer)
        return line.removeprefix(COMPARED).split(b" ")[0] != _SAME

    def _peer_of(self, number: int) -> Address | None:
        stream = self._streams.get(number)
        return None if stream is None else stream.peer

    def _may_compare(self, number: int, is_free: Callable[[Address], bool]) -> bool:
        stream = self._streams.get(number)
        return (
            stream is not None
            and stream.is_outbound
            and number not in self._unresponsive
            and is_free(stream.peer)
        )


def encode_compared(*, is_same: bool) -> bytes:
    """Return the answer on a stream, with its newline."""
    return COMPARED + (_SAME if is_same else b"other") + b"\n"
