"""Tombstones: nodes that are dead, have left or are banned. The user interface calls them the blacklist.

A tombstone keeps a node's last record, so that stale gossip cannot resurrect it, and schedules retries.

A *lost* node is a native member that this node found dead. It may return at any moment, as after a partition,
so it is retried at a steady rate: about three times per tick by the whole cluster. If many are lost, each
node retries about one per second, and the most recently lost get half of those retries. All other nodes are
retried with exponential back-off, except those that the operator blocked, which are never retried.

A *banned* member serves its first back-off in full. After that, its own dials and peers' reports bring a
retry forward. So a member that has lied for an hour is still readmitted soon after it stops.

Autoscaling leaves thousands of tombstones of members that left for good. Once their back-off has reached its
limit, they share one retry per `blacklist_base_s`. A member that returns contacts the cluster itself.

A returning seed may contact nobody, because the first node of a cluster has no seeds of its own. So whether
it died or left, a seed is retried at least every `blacklist_base_s` on average. While it may be restarting,
the cluster retries it several times per second, because a seed without data soon assumes that its cluster is
new (`dissemination/initial_sync.py`).

See PROTOCOL.md, section 4. Times are monotonic seconds.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Set
from heapq import heapify, heappop, heappush
from itertools import islice
from math import inf
from random import Random
from typing import Literal, get_args

from gossip.core.backoff import backoff_s
from gossip.core.peers import Tombstone
from gossip.core.settings import LiveSettings, Settings
from gossip.core.states import MemberState
from gossip.core.wire.address import Address

LEFT = "left"  # the reason in events, for a node that sent a leave record
TombstoneStatus = Literal["dead", "left", "misbehaving", "blocked"]
TOMBSTONE_STATUSES: tuple[TombstoneStatus, ...] = get_args(TombstoneStatus)
# What users see. For the last three, this is also the tombstone's reason.
STATUS_BY_STATE: Mapping[MemberState, TombstoneStatus] = {
    MemberState.DEAD: "dead",
    MemberState.MISSING: "dead",
    MemberState.FAILED: "dead",
    MemberState.REPLACED: "left",
    MemberState.LEFT: "left",
    MemberState.BANNED: "misbehaving",
    MemberState.BLOCKED: "blocked",
}
_RETRIES_PER_TICK = 3  # of one lost member, by the whole cluster
_FIRST_RETRY_S = 3.0
_SEED_RETRIES_PER_TICK = 15  # by the whole cluster, for `_SEED_RESTART_S` after the seed's departure
_SEED_RESTART_S = 60.0
_SAME_OUTAGE_S = 60.0  # members lost within this time may have been lost to the same partition
_ALERT_S = 300.0  # for the senders' turns, and for the wait of a sender that has just started


def has_expired(tombstone: Tombstone, settings: Settings, mono: float) -> bool:
    """Return whether a tombstone is old enough to be forgotten.

    That takes `blacklist.forget_after_s`. But the alert about a host that does not return needs the host's
    tombstone, so a node that sends this alert keeps the tombstone until after `notify.left_after_s`.
    """
    keep_s = settings.blacklist.forget_after_s
    if settings.notify.urls and settings.notify.left_after_s and tombstone.is_expected_back:
        keep_s = max(keep_s, settings.notify.left_after_s + _ALERT_S)
    return mono - tombstone.since >= keep_s


class Tombstones:
    """Store the tombstones, oldest first, and schedule their retries. `Membership` decides who has one."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._by_address: dict[Address, Tombstone] = {}
        self._lost: dict[Address, Tombstone] = {}  # oldest first
        self.misbehaving: dict[Address, None] = {}  # the addresses that are BANNED, oldest first
        self._lost_by_network: dict[str, dict[Address, None]] = {}
        # The number of members lost in each second, the latest last.
        self._losses_by_second: Counter[int] = Counter()
        # A heap of retry times. An item is obsolete if its tombstone is gone or was rescheduled.
        self._schedule: list[tuple[float, Address]] = []
        self._due: dict[Address, None] = {}  # taken from the heap, and not yet rescheduled
        self.seeds: Set[Address] = frozenset()  # the addresses that `node.join` last resolved to
        self.retained: Set[Address] = frozenset()  # the hosts whose fallback checks are running

    def __len__(self) -> int:
        return len(self._by_address)

    def __contains__(self, address: object) -> bool:
        return address in self._by_address

    def __iter__(self) -> Iterator[Tombstone]:
        return iter(self._by_address.values())

    def __reversed__(self) -> Iterator[Tombstone]:
        return reversed(self._by_address.values())

    def get(self, address: Address) -> Tombstone | None:
        return self._by_address.get(address)

    def is_blocked(self, address: Address) -> bool:
        """Return whether the operator blocked `address`."""
        tombstone = self._by_address.get(address)
        return tombstone is not None and tombstone.state is MemberState.BLOCKED

    def is_banned(self, address: Address) -> bool:
        """Return whether `address` misbehaved or the operator blocked it."""
        tombstone = self._by_address.get(address)
        return tombstone is not None and tombstone.is_banned

    def lost_on_network(self, address: Address) -> list[Address]:
        """Return the lost members that share the IPv4 address or IPv6 /64 of `address`."""
        return list(self._lost_by_network.get(address.network, ()))

    def lost_with(self, tombstone: Tombstone) -> list[Tombstone]:
        """Return the members that were lost within a minute of `tombstone`."""
        return [other for other in self._lost.values() if abs(other.since - tombstone.since) < _SAME_OUTAGE_S]

    def latest_lost(self) -> list[Tombstone]:
        """Return the most recently lost member and those lost within a minute of it."""
        last = next(reversed(self._lost.values()), None)
        return [] if last is None else self.lost_with(last)

    def add(self, tombstone: Tombstone) -> None:
        """Store the tombstone of an address that has none, with the retry time that it has, if any."""
        self._by_address[tombstone.address] = tombstone
        if tombstone.retry_at < inf:
            self._set_retry_time(tombstone, tombstone.retry_at)
        if tombstone.state is MemberState.BANNED:
            self.misbehaving[tombstone.address] = None
        if tombstone.is_lost:
            self._lost[tombstone.address] = tombstone
            self._lost_by_network.setdefault(tombstone.address.network, {})[tombstone.address] = None
            self._losses_by_second[int(tombstone.since)] += 1

    def remove(self, address: Address) -> None:
        """Remove the tombstone of `address`, which must have one."""
        tombstone = self._by_address.pop(address)
        self._due.pop(address, None)
        self.misbehaving.pop(address, None)
        if self._lost.pop(address, None) is not None:
            on_network = self._lost_by_network[address.network]
            del on_network[address]
            if not on_network:
                del self._lost_by_network[address.network]
            second = int(tombstone.since)
            self._losses_by_second[second] -= 1
            if not self._losses_by_second[second]:
                del self._losses_by_second[second]

    def mark_retry_started(self, address: Address, mono: float, *, is_reported: bool = False) -> bool:
        """Record the start of a retry, and return whether it is ahead of schedule.

        After an early retry, the next must wait `blacklist_base_s`. Otherwise a malicious peer, or a node
        that can connect but not be reached, could defeat the back-off.

        A retry that a peer's report causes (`is_reported`) waits only for others of its kind. When the first
        host of a rack is back, this node retries the whole rack. A host that boots a moment later misses that
        retry, and would otherwise wait `blacklist_base_s` although peers report its return.
        """
        tombstone = self._by_address[address]
        is_early = mono < tombstone.retry_at
        if is_early:
            tombstone.early_retry_from = mono + self._settings.current.blacklist.blacklist_base_s
            if is_reported:
                tombstone.reported_retry_from = tombstone.early_retry_from
        return is_early

    def handle_retry_failure(self, address: Address, mono: float, cycle_s: float = 0.0) -> float:
        """Record a failed retry, and return the seconds until the next.

        An early retry leaves the schedule unchanged. Otherwise false reports could postpone the regular
        retry.
        """
        tombstone = self._by_address[address]
        if mono < tombstone.retry_at:
            return tombstone.retry_at - mono
        tombstone.retries += 1
        return self.schedule_retry(tombstone, mono, cycle_s)

    def latest_dead(self, limit: int) -> list[Address]:
        """Return up to `limit` former members that died, rather than left or were banned, latest first."""
        dead = (tombstone.address for tombstone in reversed(self) if tombstone.is_reported_dead)
        return list(islice(dead, limit))

    def due_retries(self, mono: float) -> list[Address]:
        """Return the addresses whose retry is due, and advance `next_due` past them."""
        while self._schedule and self._schedule[0][0] <= mono:
            at, address = heappop(self._schedule)
            if self._is_current(at, address):
                self._due[address] = None
        return list(self._due)

    def next_due(self) -> float:
        """Return the earliest time at which another retry may be due, or infinity."""
        return self._schedule[0][0] if self._schedule else inf

    def find_expired(self, mono: float) -> list[Address]:
        """Return the addresses whose tombstones have expired, or are beyond `max_members`.

        Blocked addresses never expire, and do not count towards the limit. `retained` ones do not age.
        Their hosts still get traffic, so they yield to the limit only if they fill half of it.
        """
        settings = self._settings.current
        surplus = len(self) - settings.gossip.max_members
        if surplus > 0:
            surplus -= sum(tombstone.state is MemberState.BLOCKED for tombstone in self)
        has_many_retained = len(self.retained) > settings.gossip.max_members // 2
        old: list[Address] = []
        for tombstone in self:
            if tombstone.state is MemberState.BLOCKED:
                continue
            if len(old) >= surplus and not has_expired(tombstone, settings, mono):
                if mono - tombstone.since < settings.blacklist.forget_after_s:
                    break  # all further tombstones are younger
                continue
            if (len(old) < surplus and has_many_retained) or tombstone.address not in self.retained:
                old.append(tombstone.address)
        return old

    def max_retry_delay_s(self, retries: int) -> float:
        """Return the upper bound of the exponential back-off after `retries` failed retries."""
        settings = self._settings.current.blacklist
        return 1.25 * backoff_s(settings.blacklist_base_s, retries, settings.blacklist_max_s)

    def schedule_retry(self, tombstone: Tombstone, mono: float, cycle_s: float = 0.0) -> float:
        """Set a stored tombstone's next retry time, with jitter, and return the delay in seconds.

        `cycle_s` is the length of a tick times the cluster size; it spreads retries across the cluster.
        """
        if tombstone.is_lost:
            # However many are lost, retry about one per second. The latest losses together get as many
            # retries as all the others.
            since = next(reversed(self._losses_by_second)) - _SAME_OUTAGE_S
            is_latest = tombstone.since > since
            lost_count = sum(
                count for second, count in self._losses_by_second.items() if second > since or not is_latest
            )
            period_s = max(1.0, cycle_s / _RETRIES_PER_TICK, float(lost_count))
            # All nodes lose a member at once, so some must retry it long before half a period is over.
            shortest_s = period_s / 2 if tombstone.retries else min(period_s / 2, _FIRST_RETRY_S)
            delay = self._rng.uniform(shortest_s, 1.5 * period_s)
        else:
            longest_s = max(self.max_retry_delay_s(tombstone.retries), self._shared_delay_s(tombstone))
            delay = longest_s * self._rng.uniform(0.6, 1.0)
        if tombstone.address in self.seeds and not tombstone.is_banned:
            delay = min(delay, self._draw_seed_delay_s())
            if tombstone.record is not None and mono - tombstone.since < _SEED_RESTART_S:
                delay = min(delay, self._draw_restart_delay_s(tombstone, cycle_s))
        self._set_retry_time(tombstone, mono + delay)
        return delay

    def set_seeds(self, seeds: Set[Address], mono: float) -> None:
        """Store what `node.join` resolves to, and bring the retries of new seeds forward."""
        for tombstone in filter(None, map(self.get, sorted(seeds - self.seeds))):
            retry_at = mono + self._draw_seed_delay_s()
            if not tombstone.is_banned and retry_at < tombstone.retry_at:
                self._set_retry_time(tombstone, retry_at)
        self.seeds = seeds

    def _draw_seed_delay_s(self) -> float:
        return self._settings.current.blacklist.blacklist_base_s * self._rng.uniform(0.5, 1.5)

    def _draw_restart_delay_s(self, seed: Tombstone, cycle_s: float) -> float:
        """Return the delay for a seed that may be restarting. A node retries at most about one per second."""
        absent_seeds = sum(each in self for each in self.seeds)
        period_s = max(absent_seeds, cycle_s / _SEED_RETRIES_PER_TICK)
        # All nodes lose the seed at once, so their first retries must cover the start of the period too.
        return self._rng.uniform(period_s / 2 if seed.retries else 0.5, 1.5 * period_s)

    def _shared_delay_s(self, tombstone: Tombstone) -> float:
        """Return the delay at which long-departed members share their retries, or 0 for any other node."""
        retries = tombstone.retries
        is_at_limit = self.max_retry_delay_s(retries) == self.max_retry_delay_s(retries + 1)
        if tombstone.state is not MemberState.LEFT or not is_at_limit:
            return 0.0
        return (len(self) - len(self._lost)) * self._settings.current.blacklist.blacklist_base_s

    def _set_retry_time(self, tombstone: Tombstone, at: float) -> None:
        """Schedule the tombstone's next retry, and drop obsolete heap items once they are the majority."""
        tombstone.retry_at = at
        self._due.pop(tombstone.address, None)
        heappush(self._schedule, (at, tombstone.address))
        if len(self._schedule) > 2 * len(self):
            self._schedule = [item for item in self._schedule if self._is_current(*item)]
            heapify(self._schedule)

    def _is_current(self, at: float, address: Address) -> bool:
        """Return whether `at` is still the retry time of the tombstone of `address`."""
        tombstone = self._by_address.get(address)
        return tombstone is not None and tombstone.retry_at == at
