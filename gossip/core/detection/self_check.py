"""How this node stands with the others: do they call it, is it cut off, is its clock wrong?

A node can't see that from its table. Behind a firewall it lists everybody, and nobody lists it. Without a
cable it finds all others dead. And with a wrong clock its words are refused.
"""

from __future__ import annotations

from math import inf

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.lifecycle import Membership
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_NO_INBOUND_ROUNDS = 20  # by chance, a member is left out for as long less than once in a year
_NO_INBOUND_S = 60.0  # others may have longer rounds
_NO_INBOUND_ROUNDS_NEW = 3  # a newcomer should be called back at once
_MIN_LOSSES = 3  # so many members don't die at once where nothing else is heard
_SILENCE_S = 2.0
_SETTLING_S = 10.0  # so long after a cut it takes at most until the living are found again
_CLOCKS_MAX = 64
_CLOCK_TTL_S = 120.0  # so long a peer's clock stays as it was; it is asked again while streams are refused


class SelfCheck:
    """Times are monotonic seconds."""

    def __init__(
        self, settings: LiveSettings, own: Address, membership: Membership, *, is_known: bool
    ) -> None:
        self._local_address = own
        self._membership = membership
        self._settings = settings
        self._saw_inbound = False  # by a node of ours, since the last round began
        self._inbound_rounds_left = _NO_INBOUND_ROUNDS if is_known else _NO_INBOUND_ROUNDS_NEW
        self._last_traffic_at = -inf
        self._partitioned_at: float | None = None
        self._reconnected_at: float | None = None
        # What each peer's clock shows less this monotonic one, and when it said so.
        self._clocks: dict[Address, tuple[float, float]] = {}
        self._skew_reported = False
        self.clock_ahead_s: float | None = None  # if others refuse this node's words for that

    @property
    def is_reachable(self) -> bool:
        """Whether others call this node, as far as it can tell."""
        return self._inbound_rounds_left > 0 or not self._membership.table.native_peers

    @property
    def is_partitioned(self) -> bool:
        """Whether this node lost so many members at once that it is probably cut off itself."""
        return self._partitioned_at is not None

    def observe_inbound(self, caller: str, *, is_native: bool) -> None:
        """Note a caller (its IP). It is a node of ours if it speaks first, or if a member has its IP."""
        if not self._saw_inbound:
            self._saw_inbound = is_native or self._membership.table.count_on_network(Address(caller, 1)) > 0

    def observe_traffic(self, now: float) -> None:
        """Note that something came from another machine, if only a refusal."""
        self._last_traffic_at = now
        if self._partitioned_at is not None and self._reconnected_at is None:
            self._reconnected_at = now

    def observe_peer_clock(self, peer: Address, time_s: float, now: Instant) -> None:
        """Note what the clock of a peer shows, which has just told the time."""
        self._clocks.pop(peer, None)
        self._clocks[peer] = (time_s - now.mono, now.mono)
        if len(self._clocks) > _CLOCKS_MAX:
            del self._clocks[next(iter(self._clocks))]
        self._compare_clocks(now)

    def check_partition(self, now: float, *, has_streams: bool) -> list[ev.Event]:
        """Take the death of a member; tell if this node is probably cut off itself."""
        lost = len(self._membership.tombstones.latest_lost()) + len(self._membership.detector)
        is_heard = has_streams or now - self._last_traffic_at < _SILENCE_S
        if self.is_partitioned or is_heard or lost < _MIN_LOSSES:
            return []
        self._partitioned_at = now
        return [ev.PartitionDetected(lost)]

    def begin_round(self, now: Instant, *, has_inbound_streams: bool) -> list[ev.Event]:
        """Tell what has changed. `has_callers`: whether a stream is open that somebody else dialled."""
        self._compare_clocks(now)
        return [
            *self._check_inbound(has_inbound_streams),
            *self._check_partition_end(now.mono),
            *self._report_clock_skew(),
        ]

    def _check_inbound(self, has_callers: bool) -> list[ev.Event]:
        """Tell once if no member has called for a while: they don't list a node that they can't reach."""
        if self._saw_inbound or has_callers:
            self._saw_inbound = False
            interval_s = self._settings.current.gossip.interval_s
            self._inbound_rounds_left = max(_NO_INBOUND_ROUNDS, int(_NO_INBOUND_S / interval_s))
        elif self._membership.table.native_peers:
            self._inbound_rounds_left -= 1
            if self._inbound_rounds_left == 0:
                return [ev.NoInboundConnections(self._local_address)]
        return []

    def _check_partition_end(self, now: float) -> list[ev.Event]:
        """Tell once that others are heard again, and those that live had the time to be found."""
        if (
            self._partitioned_at is None
            or self._reconnected_at is None
            or now - self._reconnected_at < _SETTLING_S
        ):
            return []
        after_s = round(self._reconnected_at - self._partitioned_at, 3)
        self._partitioned_at = self._reconnected_at = None
        return [ev.PartitionHealed(after_s)]

    def _compare_clocks(self, now: Instant) -> None:
        """Find out how far this clock is ahead of most others. Any of them may have been set since."""
        self._clocks = {
            peer: clock for peer, clock in self._clocks.items() if now.mono - clock[1] <= _CLOCK_TTL_S
        }
        ahead_s = sorted(now.wall - now.mono - less for less, _ in self._clocks.values())
        middle_s = ahead_s[len(ahead_s) // 2] if ahead_s else 0.0
        is_wrong = abs(middle_s) > self._settings.current.gossip.max_clock_skew_s
        self.clock_ahead_s = middle_s if is_wrong else None

    def _report_clock_skew(self) -> list[ev.Event]:
        ahead_s = self.clock_ahead_s
        was_told, self._skew_reported = self._skew_reported, ahead_s is not None
        return [ev.ClockSkewed(round(ahead_s, 1))] if ahead_s is not None and not was_told else []
