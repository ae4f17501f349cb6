"""Anti-entropy: repair what the broadcast missed, by comparing digests with one peer per round.

The node sends the digests of its 64 buckets (`membership/table.py`) in a `#pull` request. The peer replies
`#same`, or with the contents of the buckets that differ (`handlers.py`).

With TLS each request costs a handshake, so the node first compares digests on an open stream:

    #pull DIGESTS [EVENTS]       the same fields as in a request
    #compared same|other         after `other`, the node sends a pull request

Only outbound streams are used, because an attacker chooses whom it dials. A round still uses a request:

- every fourth round, so that every member gets its turn;
- after an unanswered comparison, because older versions do not reply;
- while any member is a legacy peer, whose updates arrive only by request.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from gossip.core.dissemination.streams import StreamOverlay
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import COMPARED

_PULL_EVERY_ROUNDS = 4
_SAME = b"same"


class StreamComparisons:
    """Decide when anti-entropy can use a stream instead of a request, and track the replies."""

    def __init__(
        self, settings: LiveSettings, streams: StreamOverlay, table: MemberTable, rng: Random
    ) -> None:
        self._settings = settings
        self._streams = streams
        self._table = table
        self._rng = rng
        self._pending: set[int] = set()  # streams on which a reply is due
        self._unresponsive: set[int] = set()  # streams on which none came
        self._capable_peers: set[Address] = set()  # peers that have replied before

    def begin_round(self, round_number: int, is_free: Callable[[Address], bool]) -> int | None:
        """Return the stream on which to compare digests in this round, or None to use a request."""
        if self._settings.current.tls.mode == "off":
            return None
        was_unanswered = bool(self._pending)
        self._unresponsive = (self._unresponsive | self._pending) & set(self._streams)
        self._capable_peers &= self._table.native_peers - {
            self._peer_of(stream_id) for stream_id in self._pending
        }
        self._pending.clear()
        has_legacy = len(self._table.native_peers) < len(self._table.members)
        if was_unanswered or has_legacy or round_number % _PULL_EVERY_ROUNDS == 0:
            return None
        eligible = [stream_id for stream_id in self._streams if self._may_compare(stream_id, is_free)]
        if not eligible:
            return None
        stream_id = self._rng.choice(eligible)
        self._pending.add(stream_id)
        return stream_id

    def begin_stream(self, stream_id: int) -> bool:
        """Return whether to compare digests on a new outbound stream, and if so expect a reply."""
        is_capable = self._peer_of(stream_id) in self._capable_peers
        if is_capable:
            self._pending.add(stream_id)
        return is_capable

    def handle_compared(self, line: bytes, stream_id: int) -> bool | None:
        """Return whether a `#compared` line reports a difference, or None if it was unsolicited."""
        stream = self._streams.get(stream_id)
        if stream is None or stream_id not in self._pending:
            return None
        self._pending.remove(stream_id)
        self._capable_peers.add(stream.peer)
        return line.removeprefix(COMPARED).split(b" ")[0] != _SAME

    def _peer_of(self, stream_id: int) -> Address | None:
        stream = self._streams.get(stream_id)
        return None if stream is None else stream.peer

    def _may_compare(self, stream_id: int, is_free: Callable[[Address], bool]) -> bool:
        """Return whether a stream is outbound, has ignored no comparison, and its peer `is_free`."""
        stream = self._streams.get(stream_id)
        return (
            stream is not None
            and stream.is_outbound
            and stream_id not in self._unresponsive
            and is_free(stream.peer)
        )


def encode_compared(*, is_same: bool) -> bytes:
    """Return the `#compared` reply, with its newline."""
    return COMPARED + (_SAME if is_same else b"other") + b"\n"
