"""Self-checks: detect faults of this node that its member table does not reveal.

- No inbound connections: behind a firewall, a node lists every peer but no peer lists it. This is reported
  after a number of rounds in which no peer connected. Peers with TLS connect so rarely that this can be
  chance, so the node first provokes a few probes. It keeps doing so after the report, to notice a repair.
  Peers on the same host pass any firewall, so they count only once a peer on another host has admitted it.
- Partition: a node without a network sees all peers die. This is reported when several members are lost
  together, no stream is open, and nothing was received recently.
- Clock skew: peers reject the records of a node whose clock is wrong. This is reported when the clocks in
  most peers' acks differ from this one by more than `gossip.max_clock_skew_s`. A peer with a wrong clock is
  probed most often, so after any disagreement the node asks further members before it blames itself.
"""

from collections.abc import Collection
from math import inf
from random import Random
from typing import Protocol

from gossip.core import events as ev
from gossip.core.bounded_dict import put_bounded
from gossip.core.effects import Instant
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_NO_INBOUND_ROUNDS = 20
_PROVOKE_AT_ROUNDS_LEFT = (9, 6, 3)
_PROVOKE_AGAIN_ROUNDS = 10  # after the report; by themselves, peers retry only about once a minute
_NO_INBOUND_S = 60.0  # peers may have longer rounds
_NO_INBOUND_ROUNDS_NEW = 3  # peers probe a new node immediately
_MIN_LOSSES = 3  # this many simultaneous deaths, with no other traffic, suggest a partition
_SILENCE_S = 2.0
_SETTLING_S = 10.0  # the time needed to find live members again after a partition
_CLOCKS_MAX = 64
_CLOCK_WITNESSES = 15  # most of this many members, or of all if there are fewer, must disagree
_CLOCK_RECHECK_S = 30.0
_CLOCK_TTL_S = 120.0  # how long a clock sample counts; peers are probed again while they refuse streams


class PeerSummary(Protocol):
    """What `SelfCheck` needs to know about the cluster. `Membership` implements this."""

    @property
    def native_peers(self) -> Collection[Address]: ...

    def has_member_near(self, host: str) -> bool: ...

    def count_recent_losses(self) -> int: ...


class SelfCheck:
    """Detect three local faults: no peer can connect, the node is partitioned, or its clock is skewed.

    `is_known` means that the node was restored from a snapshot, so peers need not probe it at once. Times are
    monotonic seconds.
    """

    def __init__(
        self, settings: LiveSettings, local_address: Address, membership: PeerSummary, *, is_known: bool
    ) -> None:
        self._local_address = local_address
        self._membership = membership
        self._settings = settings
        self._saw_inbound = False  # from a peer, since the last round began
        self.has_remote_request = False  # as `_saw_inbound`, but from another IP and since the start
        self._is_listed_remotely = False
        self._first_rounds = _NO_INBOUND_ROUNDS if is_known else _NO_INBOUND_ROUNDS_NEW
        self._inbound_rounds_left = self._first_rounds
        self._last_traffic_at = -inf
        self._partitioned_at: float | None = None
        self._reconnected_at: float | None = None
        # By peer: its wall clock minus the local monotonic clock, and when that was sampled.
        self._clocks: dict[Address, tuple[float, float]] = {}
        # How far this clock is ahead of the peers that disagree with it, all in the same direction.
        self._disputing: dict[Address, float] = {}
        self.is_skew_reported = False  # as of the last tick

    @property
    def clock_ahead_s(self) -> float | None:
        """The median offset from the clocks of a majority that disagrees, or None. Negative if behind."""
        if not self._disputing:
            return None
        candidates = {*self._clocks, *self._membership.native_peers}  # a sampled peer may not be a member
        voters = max(len(self._clocks), min(_CLOCK_WITNESSES, len(candidates)))
        offsets_s = sorted(self._disputing.values())
        return offsets_s[len(offsets_s) // 2] if 2 * len(offsets_s) > voters else None

    @property
    def is_reachable(self) -> bool:
        """Whether peers have connected recently enough, or there is no native peer that would."""
        if self._inbound_rounds_left > 0 or not self._membership.native_peers:
            return True
        return self._saw_inbound and not self.awaits_admission

    @property
    def awaits_admission(self) -> bool:
        """Whether there are native peers at other IPs, but no sign that any has admitted this node.

        A peer connects in order to admit a new key. But it takes back a known key without connecting, even
        through a firewall, and then counts on that node's program. Only the peer's table shows that.
        """
        if self.has_remote_request or self._is_listed_remotely:
            return False
        return any(peer.host != self._local_address.host for peer in self._membership.native_peers)

    @property
    def needs_inbound_probe(self) -> bool:
        """Whether to provoke a peer's probe in this round, because no peer has connected for a while."""
        left = self._inbound_rounds_left
        is_repeat = not self.is_reachable and left < 0 and left % _PROVOKE_AGAIN_ROUNDS == 0
        return left in _PROVOKE_AT_ROUNDS_LEFT or is_repeat

    @property
    def is_partitioned(self) -> bool:
        """Whether this node lost so many members at once that it is probably partitioned itself."""
        return self._partitioned_at is not None

    def observe_inbound(self, client_host: str, *, is_native: bool) -> None:
        """Record an inbound connection. It counts if the client is native or on a member's network."""
        is_news = not (self._saw_inbound and self.has_remote_request)
        if is_news and (is_native or self._membership.has_member_near(client_host)):
            self._saw_inbound = True
            self.has_remote_request |= client_host != self._local_address.host

    def observe_listing(self, peer: Address) -> None:
        """Record that the table of `peer` has this node's current record."""
        self._is_listed_remotely |= peer.host != self._local_address.host

    def observe_traffic(self, now: float) -> None:
        """Record that something arrived from another host, even if only a refusal."""
        self._last_traffic_at = now
        if self._partitioned_at is not None and self._reconnected_at is None:
            self._reconnected_at = now

    def observe_peer_clock(self, peer: Address, time_s: float, now: Instant) -> None:
        """Record the wall-clock time that a peer has just reported, and update `clock_ahead_s`."""
        put_bounded(self._clocks, peer, (time_s - now.mono, now.mono), _CLOCKS_MAX)
        self._compare_clocks(now)

    def choose_clock_witnesses(self, members: Collection[Address], now: float, rng: Random) -> list[Address]:
        """Return the members to probe for their clocks: none unless a peer disagrees.

        Peers with wrong clocks are probed most often, so further members are asked until they outnumber the
        peers that disagree. If those could become the majority, they are asked again, because their clocks
        may have been corrected.
        """
        if not self._disputing:
            return []
        unasked = sorted(member for member in members if member not in self._clocks)
        missing = max(0, min(_CLOCK_WITNESSES, 2 * len(self._disputing) + 1) - len(self._clocks))
        witnesses = rng.sample(unasked, min(missing, len(unasked)))
        if 2 * len(self._disputing) > min(_CLOCK_WITNESSES, len(members)):
            outdated = (peer for peer in self._disputing if now - self._clocks[peer][1] > _CLOCK_RECHECK_S)
            witnesses += [peer for peer in outdated if peer in members]
        return witnesses[:_CLOCK_WITNESSES]

    def check_partition(self, now: float, *, has_streams: bool) -> list[ev.Event]:
        """After a member's death, return PartitionDetected if this node has just become isolated."""
        lost = self._membership.count_recent_losses()
        has_contact = has_streams or now - self._last_traffic_at < _SILENCE_S
        if self.is_partitioned or has_contact or lost < _MIN_LOSSES:
            return []
        self._partitioned_at = now
        return [ev.PartitionDetected(lost)]

    def tick(self, now: Instant) -> list[ev.Event]:
        """Run the periodic checks, and return events for the conditions that changed."""
        self._compare_clocks(now)
        return [*self._check_partition_end(now.mono), *self._report_clock_skew()]

    def begin_round(self, *, has_inbound_streams: bool) -> list[ev.Event]:
        """Count a round without inbound connections, and report once when there have been too many.

        A partition explains their absence, so it restarts the count. It does not end an earlier report.
        """
        is_explained = self.is_partitioned and self._inbound_rounds_left > 0
        is_called = self._saw_inbound or has_inbound_streams
        if self.awaits_admission:
            is_called = False
            self._inbound_rounds_left = min(self._inbound_rounds_left, self._first_rounds)
        if is_called or is_explained:
            self._saw_inbound = False
            interval_s = self._settings.current.gossip.interval_s
            self._inbound_rounds_left = max(_NO_INBOUND_ROUNDS, int(_NO_INBOUND_S / interval_s))
        elif self._membership.native_peers:
            self._inbound_rounds_left -= 1
            if self._inbound_rounds_left == 0:
                return [ev.NoInboundConnections(self._local_address)]
        return []

    def _check_partition_end(self, now: float) -> list[ev.Event]:
        """Report the end of a partition, once traffic has resumed and the membership has settled."""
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
        """Drop old samples, and find the peers whose clocks disagree with this one."""
        self._clocks = {
            peer: clock for peer, clock in self._clocks.items() if now.mono - clock[1] <= _CLOCK_TTL_S
        }
        ahead_s = {peer: now.wall - now.mono - offset for peer, (offset, _) in self._clocks.items()}
        limit_s = self._settings.current.gossip.max_clock_skew_s
        behind = {peer: each for peer, each in ahead_s.items() if each < -limit_s}
        ahead = {peer: each for peer, each in ahead_s.items() if each > limit_s}
        self._disputing = max(behind, ahead, key=len)

    def _report_clock_skew(self) -> list[ev.Event]:
        """Return ClockSkewed once each time the clock becomes skewed."""
        ahead_s = self.clock_ahead_s
        was_reported = self.is_skew_reported
        self.is_skew_reported = ahead_s is not None
        return [ev.ClockSkewed(round(ahead_s, 1))] if ahead_s is not None and not was_reported else []
