"""Find out what a starting node still lacks: probes of possible members, or a peer that vouches for a table.

A peer vouches for its table only if its own list is complete. Otherwise a seed and another node that restart
without data would accept each other's empty lists, beside a running cluster.

In a new cluster every node is waiting, and only time tells the two cases apart: a running cluster finds its
restarted seed within `_FOUND_WITHIN_S` (`membership/tombstones.py`). Once the seed has run for that
long, each waiting node pulls again from two members: its first, which is usually the seed, and its latest,
which may be from the running cluster. If neither has anything left to probe, the cluster is new.

`completeness.py` puts a deadline on all of this. Times are monotonic seconds.
"""

from collections.abc import Sequence
from math import inf

from gossip.core.backoff import next_backoff_s
from gossip.core.detection.self_check import SelfCheck
from gossip.core.dissemination.completeness import Awaited, Completeness
from gossip.core.dissemination.join import JoinSchedule
from gossip.core.dissemination.join_progress import JoinProgress
from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import PendingProbe
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import DecodedReply
from gossip.core.wire.messages import SyncStage, find_uptime, parse_join_stage, parse_sync_stage

_FOUND_WITHIN_S = 2.0
_MASS_START_PEERS = 2  # this many probing peers suggest that there are many more
_PULL_AGAIN_S, _PULL_AGAIN_MAX_S = 0.25, 3.0


class InitialSync:
    """Keep `completeness` and `join` current for a node started at `now`. Call `update` after handlers."""

    def __init__(
        self,
        membership: Membership,
        requests: RequestScheduler,
        join_schedule: JoinSchedule,
        self_check: SelfCheck,
        now: float,
    ) -> None:
        self.completeness = Completeness(now)
        self.join = JoinProgress(membership, join_schedule, self_check)
        self._membership = membership
        self._table = membership.table
        self._requests = requests
        self._self_check = self_check
        self._join_schedule = join_schedule
        # A node with saved members need not wait to be found.
        self._has_saved_members = bool(membership.restored)
        self._found_by = now if self._has_saved_members else now + _FOUND_WITHIN_S
        self._has_voucher = False
        self._is_exhausted: dict[Address, bool] = {}  # by peer: it had nothing to probe after `_found_by`
        self._listed_tombstones: set[Address] = set()  # former members that a peer takes for members
        self._probing_peers: set[Address] = set()
        self._pull_wait_s = 0.0
        self._pulled_at = -inf

    # The tables of peers.

    def observe_table(self, peer: Address, reply: DecodedReply, now: float) -> None:
        """Note a member's whole table, or all its differences from this node's, after they were merged."""
        if self._table.local_record.line in reply.seen:
            self._self_check.observe_listing(peer)
        if self.completeness.is_final and self.join.stage is None:
            return
        for tombstone in self._membership.tombstones:
            record = tombstone.record
            if record and record.line in reply.seen and not (record.is_leaving or tombstone.is_banned):
                self._listed_tombstones.add(tombstone.address)
        last_line = reply.messages[-1] if reply.messages else b""
        uptime = find_uptime(last_line + b"\n")
        stage = parse_sync_stage(last_line)
        if uptime is not None:
            if peer in self._membership.tombstones.seeds and not self._has_saved_members:
                self._found_by = now - uptime.ms / 1000 + _FOUND_WITHIN_S
            # A peer whose own list is complete reports no stage. Its uptime shows that others could find it.
            self._has_voucher |= stage is None and uptime.ms >= 1000 * _FOUND_WITHIN_S
            self.join.observe_table(peer, parse_join_stage(last_line))
        else:  # a native peer serves the legacy table if the request came late, and must be asked again
            member = self._table.members[peer]
            if member.record is None or member.entry.line not in reply.seen:
                self._has_voucher = True
                self.join.observe_table(peer, None)
        if stage is SyncStage.PROBING:
            self._probing_peers.add(peer)
        self._is_exhausted[peer] = stage is not SyncStage.PROBING and now >= self._found_by

    def observe_same_table(self, peer: Address) -> None:
        """Note a `#compared same`, which does not show whether the peer is waiting."""
        if not self.completeness.is_final:
            self._is_exhausted.setdefault(peer, False)

    def find_own_stage(self, now: float) -> SyncStage | None:
        """Return what to report with this node's table, or None if the node vouches for it."""
        if self.completeness.find_awaited(now) is None:
            return None
        return SyncStage.PROBING if self._is_probing() or self._join_schedule.awaits_seed else SyncStage.IDLE

    def next_due(self, now: float) -> float:
        """Return when to call `take_due_pulls`."""
        if self.completeness.find_awaited(now) is None:
            is_needed = self.join.stage is not None and len(self._table) > 0  # a member may have joined since
        else:
            is_needed = self._find_missing() is Awaited.VOUCHER
        if not is_needed:
            return inf
        return max(self._found_by, self._pulled_at + self._pull_wait_s)

    def take_due_pulls(self, now: float) -> list[Address]:
        """Return the members to pull from now in search of a voucher, with exponential back-off."""
        if now < self.next_due(now):
            return []
        self._pulled_at = now
        self._pull_wait_s = next_backoff_s(self._pull_wait_s, _PULL_AGAIN_S, _PULL_AGAIN_MAX_S)
        due = self._list_first_and_latest()
        if self.join.stage is not None:
            seeds = filter(self._join_schedule.is_seed, self._list_reachable())
            due += [seed for seed in seeds if seed not in due][:1]
        return due

    def _list_reachable(self) -> list[Address]:
        native = (each for each in self._table.members if each in self._table.native_peers)
        return [*filter(self._membership.detector.is_reachable, native)]

    def _list_first_and_latest(self) -> list[Address]:
        members = self._list_reachable()
        return members if len(members) <= 2 else [members[0], members[-1]]

    # The decision.

    def update(self, now: float, next_timer_at: float) -> None:
        """Update `completeness`. Time after `next_timer_at` is a local stall, which the deadline ignores."""
        self.join.update()
        answered = len(self._table) - len(self._membership.restored)
        if self.completeness.is_final or not (answered or self.completeness.find_awaited(now)):
            return
        self._listed_tombstones = {*filter(self._membership.has_tombstone, self._listed_tombstones)}
        clock_stops_at = now if self._is_holding_back(now) else next_timer_at
        self.completeness.update(answered, self._find_missing(), now, clock_stops_at)
        is_alone = len(self._probing_peers) < _MASS_START_PEERS
        congestion = self._membership.detector.congestion
        congestion.observe_join(is_joining_alone=is_alone and not self.completeness.is_final)

    @property
    def awaits_only_seeds(self) -> bool:
        """Whether an incomplete list lacks at most some silent seeds, which no peer lists as members."""
        if self.completeness.is_final or (len(self._table) > 0 and not self._has_voucher):
            return False
        if self._has_pending_members() or self._membership.candidates.list_unverified():
            return False
        seeds = self._membership.tombstones.seeds
        return all(peer in seeds or peer in self._table for peer in self._requests)

    def _find_missing(self) -> Awaited | None:
        has_read_table = bool(self._is_exhausted)
        if not has_read_table or self._is_probing():
            return Awaited.MEMBERS
        if self._has_voucher:  # other members may know more than the voucher
            return Awaited.MEMBERS if any(peer in self._table for peer in self._requests) else None
        asked = self._list_first_and_latest()
        is_new_cluster = bool(asked) and all(map(self._is_exhausted.get, asked))
        return None if is_new_cluster and not self._join_schedule.awaits_seed else Awaited.VOUCHER

    def _is_probing(self) -> bool:
        """Return whether any node that may be a member is still unverified."""
        return self._has_pending_members() or self._awaits_reply()

    def _has_pending_members(self) -> bool:
        """Return whether a saved, former or queued node may still turn out to be a member."""
        if self._membership.restored or self._listed_tombstones:
            return True
        return any(self._may_be_member(probe.subject, [probe]) for probe in self._membership.probe_queue)

    def _awaits_reply(self) -> bool:
        return any(self._may_be_member(peer, self._requests.require(peer).probes) for peer in self._requests)

    def _may_be_member(self, address: Address, probes: Sequence[PendingProbe]) -> bool:
        """Return whether a request may add a member. The routine retry of a tombstone is unlikely to."""
        if address in self._membership.tombstones:
            return address in self._listed_tombstones or any(probe.source is not None for probe in probes)
        return address not in self._table or address in self._membership.restored

    def _is_holding_back(self, now: float) -> bool:
        """Return whether only this node's own limits delay a probe that is likely to succeed.

        That stops the deadline's clock. Invented candidates could stop it too, by filling the congestion
        window, so a node that is not busy does not count as holding back while such probes are open. Once
        they have failed, their source is no longer credible.
        """
        is_busy = self._membership.detector.is_sending_less
        if not is_busy and self._awaits_reply():
            return False
        due = self._membership.probe_queue.iter_credible(now)
        return any(self._may_be_member(probe.subject, [probe]) for probe in due)
