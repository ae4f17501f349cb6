"""The stream overlay: a random graph of long-lived TCP connections that carries broadcasts.

Each node dials `streams.dialled` random native members, and accepts up to `streams.accepted_max` inbound
streams. Outbound streams are replaced about every `streams.renew_s`, so an attacker cannot eclipse a node for
long.

A member that has lost its data or was just joined may know nobody, and learns of the cluster only from a
hello. A random dial can take minutes to reach it, so a stream to such a member is *required*: the dial is
repeated until the two nodes have a stream.

A member that answers a probe just after a failed dial has *refused* the stream, usually because of a wrong
clock. Further dials are likely to fail too, and each costs both nodes two connections, so the node backs off.

Streams also carry heartbeats. The driver sends an empty line on an idle stream, and calls
`Node.handle_missed_heartbeat` when the peer is silent, which triggers a probe. A silent stream stays open
while its peer is under suspicion, because it is the cheapest way for a slow peer to answer.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from math import inf
from random import Random

from msgspec import Struct

from gossip.core.backoff import jitter, next_backoff_s
from gossip.core.bounded_dict import put_bounded
from gossip.core.membership.peer_selection import PeerSelector
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_REDIAL_S, _REFUSED_MAX_S = 1.0, 8.0
MAX_EXTRA_OUTBOUND = 32  # outbound streams beyond `streams.dialled`, such as those to restarted members


class Stream(Struct):
    """An open stream.

    `is_authenticated`: the peer's identity is certain, because this node dialled it, or it signed its hello
    with the key that it presented first-hand. `is_replaced`: the peer sent `#end`, so the stream's closing is
    no reason for suspicion.
    """

    peer: Address
    host: str  # the IP at the other end
    is_outbound: bool
    is_authenticated: bool
    opened_at: float
    key: bytes = b""  # the key in the hello of an inbound stream
    renew_at: float = inf
    network: str = ""  # `Address.network` of `host`
    is_replaced: bool = False
    has_garbage: bool = False  # a line has arrived that is no protocol message

    def __post_init__(self) -> None:
        self.network = Address(self.host, self.peer.port).network


class StreamOverlay:
    """Track open streams by the ids that the driver assigns, and choose whom to dial.

    Methods only update state; `Broadcaster` emits the effects. Times are monotonic seconds.
    """

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._selector = PeerSelector(rng)
        self._open: dict[int, Stream] = {}
        self._dialling: set[Address] = set()
        self.awaiting_probe: set[Address] = set()  # peers that are dialled only if their probe succeeds
        self._required: dict[Address, float] = {}  # when to check for a stream with each of these peers
        self._last_failed: Address | None = None  # the peer of the last failed dial, until it replies
        self._refusal_wait_s = 0.0  # grows with each refusal since a dial last succeeded
        self._dial_at = 0.0
        self._exhausted_at_count = inf  # the number of native peers when none was left to dial

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[int]:
        return iter(self._open)

    def is_open(self, stream_id: int) -> bool:
        return stream_id in self._open

    def get(self, stream_id: int) -> Stream | None:
        return self._open.get(stream_id)

    @property
    def awaits_first_outbound(self) -> bool:
        """Whether this node is configured to dial streams, but has no outbound stream yet."""
        wants_outbound = self._settings.current.streams.dialled > 0
        return wants_outbound and not any(each.is_outbound for each in self._open.values())

    @property
    def has_room_for_join(self) -> bool:
        """Whether to dial a seed ahead of the random peers. In a mass start, any node may be a seed."""
        outbound = len(self._dialling) + sum(each.is_outbound for each in self._open.values())
        return outbound < 2 * self._settings.current.streams.dialled

    @property
    def has_inbound(self) -> bool:
        """Whether any inbound stream is open."""
        return any(not each.is_outbound for each in self._open.values())

    def inbound_ids(self) -> Iterator[int]:
        """Yield the ids of the inbound streams."""
        return (stream_id for stream_id, stream in self._open.items() if not stream.is_outbound)

    def authenticated_host(self, stream_id: int) -> str | None:
        """Return the IP at the other end of a stream, or None unless it is open and authenticated."""
        stream = self._open.get(stream_id)
        return stream.host if stream is not None and stream.is_authenticated else None

    def peers(self) -> Iterator[Address]:
        """Yield the peer of each open stream."""
        return (stream.peer for stream in self._open.values())

    def has_peer(self, peer: Address) -> bool:
        """Return whether a stream with `peer` is open or being dialled."""
        return peer in self._dialling or any(stream.peer == peer for stream in self._open.values())

    def has_garbled(self, peer: Address) -> bool:
        """Return whether `peer` has sent garbage on a stream that is still open."""
        return any(stream.peer == peer and stream.has_garbage for stream in self._open.values())

    # Opening and closing.

    def choose_peers_to_dial(
        self, table: MemberTable, now: float, is_available: Callable[[Address], bool]
    ) -> list[Address]:
        """Return the peers to dial for missing or expiring outbound streams, and mark them as dialling."""
        if now < self._dial_at and len(table.native_peers) <= self._exhausted_at_count:
            return []
        taken = {stream.peer for stream in self._open.values()} | self._dialling
        renewals = [stream.renew_at for stream in self._open.values() if stream.renew_at > now]
        lasting = sum(renew_at < inf for renew_at in renewals)

        chosen: list[Address] = []
        self._exhausted_at_count = inf
        while lasting + len(self._dialling) < self._settings.current.streams.dialled:
            peer = self._selector.select(
                table.native_peers, lambda address: address not in taken and is_available(address)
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

    def require_stream(self, peer: Address, now: float) -> None:
        """Let `choose_peers_to_redial` check, after `blacklist_base_s`, that a stream with `peer` is open."""
        check_at = now + self._settings.current.blacklist.blacklist_base_s
        put_bounded(self._required, peer, check_at, MAX_EXTRA_OUTBOUND)

    def choose_peers_to_redial(
        self, table: MemberTable, now: float, is_available: Callable[[Address], bool]
    ) -> list[Address]:
        """Return the members that still lack their required stream, and mark them as dialling."""
        chosen: list[Address] = []
        for peer in [peer for peer, check_at in self._required.items() if check_at <= now]:
            if self.ids_for_peer(peer):
                del self._required[peer]
            elif peer in table.native_peers and is_available(peer) and peer not in self._dialling:
                self.require_stream(peer, now)
                self._dialling.add(peer)
                chosen.append(peer)
        return chosen

    def mark_dialling(self, peer: Address) -> None:
        """Mark `peer` as being dialled, until the stream opens, or the dial fails or is cancelled."""
        self._dialling.add(peer)

    def add_outbound(self, stream_id: int, peer: Address, now: float) -> list[int]:
        """Register an outbound stream. Return at most one stream to close: expired, or over the limit."""
        self._dialling.discard(peer)
        self._last_failed = None
        self._refusal_wait_s = 0.0
        renew_at = now + self._settings.current.streams.renew_s * self._rng.uniform(0.5, 1.5)
        outbound = {other: stream for other, stream in self._open.items() if stream.is_outbound}
        replaced = [other for other, stream in outbound.items() if stream.renew_at <= now]
        if not replaced and len(outbound) >= self._settings.current.streams.dialled + MAX_EXTRA_OUTBOUND:
            replaced = [_choose_eviction(outbound)]
        self._open[stream_id] = Stream(
            peer, peer.host, is_outbound=True, is_authenticated=True, opened_at=now, renew_at=renew_at
        )
        self._dial_at = min(self._dial_at, renew_at)
        return replaced[:1]

    def handle_dial_failure(self, peer: Address, now: float, extra_s: float) -> None:
        """Record that dialling `peer` failed, and delay the next dial by about a second plus `extra_s`."""
        self._last_failed = peer
        self.cancel_dial(peer, now, extra_s)

    def handle_reply(self, peer: Address, now: float) -> None:
        """Note that a member has replied. If the last failed dial was to that member, back off."""
        if peer == self._last_failed:
            self._last_failed = None
            if self._refusal_wait_s:  # one refusal may be chance
                self.cancel_awaited_dial(peer, now)
                self._dial_at = max(self._dial_at, now + jitter(self._refusal_wait_s, 0.25, self._rng))
            self._refusal_wait_s = next_backoff_s(self._refusal_wait_s, _REDIAL_S, _REFUSED_MAX_S)

    def end_backoff(self, now: float) -> None:
        """Dial again at once, because the wrong clock that made peers refuse has been corrected."""
        self._dial_at = now

    def cancel_dial(self, peer: Address, now: float, extra_s: float = 0.0) -> None:
        """Give up dialling `peer`, and delay the next dial by about a second plus `extra_s`."""
        self._dialling.discard(peer)
        self._dial_at = now + jitter(_REDIAL_S + extra_s, 0.5, self._rng)

    def cancel_awaited_dial(self, peer: Address, now: float) -> None:
        """Give up dialling `peer`, if that was waiting for a probe."""
        if peer in self.awaiting_probe:
            self.awaiting_probe.remove(peer)
            self.cancel_dial(peer, now)

    def add_inbound(self, stream_id: int, stream: Stream) -> int | None:
        """Register an inbound stream. Return the id of a stream to close, possibly the new one, or None.

        A peer's new stream replaces its old one, unless only the old one is authenticated. Beyond
        `streams.accepted_max`, one stream is evicted.
        """
        for other, known in self._open.items():
            if (
                not known.is_outbound
                and known.peer == stream.peer
                and known.is_authenticated <= stream.is_authenticated
            ):
                self._open[stream_id] = stream
                return other
        self._open[stream_id] = stream
        inbound = {other: known for other, known in self._open.items() if not known.is_outbound}
        if len(inbound) <= self._settings.current.streams.accepted_max:
            return None
        return _choose_eviction(inbound)

    def authenticate(self, peer: Address, key: bytes) -> None:
        """Mark the peer's inbound streams as authenticated exactly if their hello used its trusted `key`."""
        for stream in self._open.values():
            if stream.peer == peer and not stream.is_outbound:
                stream.is_authenticated = stream.key == key

    def inbound_since(self, peer: Address) -> float | None:
        """Return when the peer's inbound stream was opened, or None if it has none."""
        opened_times = (
            each.opened_at for each in self._open.values() if each.peer == peer and not each.is_outbound
        )
        return next(opened_times, None)

    def ids_for_peer(self, peer: Address) -> list[int]:
        """Return the ids of all open streams with `peer`."""
        return [stream_id for stream_id, stream in self._open.items() if stream.peer == peer]

    def remove(self, stream_id: int, now: float) -> Stream | None:
        """Unregister and return a stream, or return None. An outbound stream is replaced soon."""
        stream = self._open.pop(stream_id, None)
        if stream is not None and stream.is_outbound:
            # Wait briefly, or a peer that closes every stream would cause a tight dial loop.
            self._dial_at = min(self._dial_at, now + _REDIAL_S * self._rng.uniform(0.1, 0.5))
        return stream

    def next_due(self) -> float:
        """Return when to call `choose_peers_to_dial` again, or infinity."""
        return self._dial_at


def _choose_eviction(streams: Mapping[int, Stream]) -> int:
    """Return the stream to close when there are too many.

    Unauthenticated streams go first. Among equals, choose the newest on the network with the most streams,
    and there on the IP with the most: honest members may share an IPv6 /64 with a malicious host.
    """
    per_network = Counter((known.is_authenticated, known.network) for known in streams.values())
    per_ip = Counter((known.is_authenticated, known.host) for known in streams.values())

    def is_dispensable(stream_id: int) -> tuple[bool, int, int, int]:
        known = streams[stream_id]
        on_network = per_network[known.is_authenticated, known.network]
        on_ip = per_ip[known.is_authenticated, known.host]
        return not known.is_authenticated, on_network, on_ip, stream_id

    return max(streams, key=is_dispensable)
