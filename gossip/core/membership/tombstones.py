"""Those that are gone: why each is off the table, and when it is tried again. Users call it the blacklist.

Lost members may be back any moment, as they are after a cut of the network. So all nodes together try each of
them some three times a round, for as long as it is listed. If many are lost, each node tries about one a
second, and those lost last get every second try. When one of several that were lost together is back, the
others are tried at once. Liars, those that left and strangers wait longer each time.

Some come and go all the time: a crash loop, a bad cable, a machine that is often overloaded. Three deaths and
returns within five minutes make a member unsteady. It is steady again once nothing has changed for a minute.
If it relapses, that takes twice as long, up to ten minutes.

PROTOCOL.md, section 4. Times are monotonic seconds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from math import inf
from random import Random
from typing import Literal, get_args

from msgspec import Struct, field

from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record

BLOCKED = "blocked"
MISBEHAVING = "misbehaving"
LEFT = "left"
TombstoneStatus = Literal["dead", "left", "misbehaving", "blocked"]
TOMBSTONE_STATUSES: tuple[TombstoneStatus, ...] = get_args(TombstoneStatus)
_RETRIES_PER_ROUND = 3  # of one lost member, by all nodes together
_SAME_OUTAGE_S = 60.0  # members lost within this time may have been cut off together


class PersistedTombstone(Struct):
    """What is kept of an address that is off the table. In a snapshot, times are Unix seconds."""

    address: Address
    reason: str
    since: float
    retry_at: float | None  # None: the user blocked it
    retries: int
    entry: Entry | None  # the last one believed, None if it never was a member
    record: Record | None = field(name="word")
    successor: Address | None = None  # a member that has taken its name since


class Tombstone(PersistedTombstone):
    """An address that is off the table, with what a node forgets when it stops."""

    last_failure: str = ""  # why the last retry failed
    early_retry_from: float = -inf  # from then on, news of it and its own calls lead to an early retry
    indirect_probe_from: float = -inf  # the same for peers that have it as a member, and a sign of life
    last_probe_at: float = inf  # when the last retry in vain began
    reported_record: Record | None = None  # the word that events were last about

    @property
    def is_banned(self) -> bool:
        """Whether this node wants nothing to do with it: it misbehaved, or the user blocked it."""
        return self.retry_at is None or self.reason == MISBEHAVING

    @property
    def is_lost(self) -> bool:
        """Whether it was one of our own nodes, and this node can't reach it."""
        return self.record is not None and not self.is_banned and self.reason != LEFT

    @property
    def status(self) -> TombstoneStatus:
        if self.retry_at is None:
            return "blocked"
        if self.reason == MISBEHAVING:
            return "misbehaving"
        return "left" if self.reason == LEFT or self.successor is not None else "dead"


class Tombstones:
    """All that are gone: at most `gossip.max_members`, not counting those that the user blocked."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._by_address: dict[Address, Tombstone] = {}
        self._lost_by_network: dict[str, dict[Address, None]] = {}  # lost members, by their network
        self._losses_by_second: Counter[int] = Counter()  # how many were lost in a second, the latest last
        self._due_at = inf  # no retry is due before
        self.version = 0  # counts changes

    def __len__(self) -> int:
        return len(self._by_address)

    def __contains__(self, address: object) -> bool:
        return address in self._by_address

    def __iter__(self) -> Iterator[Tombstone]:
        return iter(self._by_address.values())

    def get(self, address: Address) -> Tombstone | None:
        return self._by_address.get(address)

    def is_blocked(self, address: Address) -> bool:
        record = self._by_address.get(address)
        return record is not None and record.retry_at is None

    def is_banned(self, address: Address) -> bool:
        record = self._by_address.get(address)
        return record is not None and record.is_banned

    def lost_on_network(self, address: Address) -> list[Address]:
        return list(self._lost_by_network.get(address.network, ()))

    def lost_with(self, record: Tombstone) -> list[Tombstone]:
        """Return the members that were lost at about the same time as another one, that one included."""
        return [each for each in self if each.is_lost and abs(each.since - record.since) < _SAME_OUTAGE_S]

    def latest_lost(self) -> list[Tombstone]:
        last = next((each for each in reversed(self._by_address.values()) if each.is_lost), None)
        return [] if last is None else self.lost_with(last)

    def add(
        self,
        node: Address,
        why: str,
        entry: Entry | None,
        word: Record | None,
        mono: float,
        turn_s: float = 0,
    ) -> float:
        """Note that a node is gone, and return after how many seconds it is tried again."""
        record = Tombstone(node, why, mono, mono, 0, entry, word, last_probe_at=mono, reported_record=word)
        self.put(record)
        return self._schedule_retry(record, mono, turn_s)

    def put(self, record: Tombstone) -> None:
        self.remove(record.address)
        self._by_address[record.address] = record
        if record.retry_at is not None:
            self._due_at = min(self._due_at, record.retry_at)
        if record.is_lost:
            self._lost_by_network.setdefault(record.address.network, {})[record.address] = None
            self._losses_by_second[int(record.since)] += 1

    def block(self, address: Address, entry: Entry | None, word: Record | None, mono: float) -> bool:
        """Note that the user took an address off the table for good; return False when it was so already."""
        if self.is_blocked(address):
            return False
        self.put(Tombstone(address, BLOCKED, mono, None, 0, entry, word))
        return True

    def remove(self, address: Address) -> Tombstone | None:
        self.version += 1
        record = self._by_address.pop(address, None)
        near = self._lost_by_network.get(address.network, {})
        if record is not None and address in near:
            del near[address]
            if not near:
                del self._lost_by_network[address.network]
            second = int(record.since)
            self._losses_by_second[second] -= 1
            if not self._losses_by_second[second]:
                del self._losses_by_second[second]
        return record

    def mark_retry_started(self, address: Address, mono: float) -> None:
        """Note that a retry begins. If it is an early one, the next early one waits for `blacklist_base_s`.

        A liar, or a node that calls but cannot be called, would otherwise void the back-off.
        """
        record = self._by_address[address]
        if record.retry_at is not None and mono < record.retry_at:
            record.early_retry_from = mono + self._settings.current.blacklist.blacklist_base_s

    def handle_retry_failure(self, address: Address, mono: float, turn_s: float = 0.0) -> float:
        """Note a failed retry, and return the seconds until the next.

        An early one doesn't put that off: else a liar could, by false signs of life.
        """
        record = self._by_address[address]
        if record.retry_at is not None and mono < record.retry_at:
            return record.retry_at - mono
        record.retries += 1
        self.version += 1
        return self._schedule_retry(record, mono, turn_s)

    def former_members(self) -> list[Address]:
        """Return the members that this node found dead, the latest last."""
        return [record.address for record in self if record.entry is not None and not record.is_banned]

    def due_retries(self, mono: float) -> list[Address]:
        times = [(record.address, record.retry_at) for record in self if record.retry_at is not None]
        self._due_at = min((at for _, at in times if at > mono), default=inf)
        return [address for address, at in times if at <= mono]

    def next_due(self) -> float:
        return self._due_at

    def expire(self, mono: float) -> list[Address]:
        """Drop and return those gone for `forget_after_s`, and the oldest beyond `gossip.max_members`."""
        kept = [record for record in self if record.retry_at is not None]
        surplus = max(0, len(kept) - self._settings.current.gossip.max_members)
        old = [
            record.address
            for index, record in enumerate(kept)
            if index < surplus or mono - record.since >= self._settings.current.blacklist.forget_after_s
        ]
        for address in old:
            self.remove(address)
        return old

    def max_retry_delay_s(self, retries: int) -> float:
        settings = self._settings.current.blacklist
        doubled = settings.blacklist_base_s * 2.0 ** min(retries, 60)
        return 1.25 * min(doubled, settings.blacklist_max_s)

    def _schedule_retry(self, record: Tombstone, mono: float, turn_s: float) -> float:
        if record.is_lost:
            # However many were lost, this node tries about one a second. Those lost last come as often as the
            # rest.
            since = next(reversed(self._losses_by_second)) - _SAME_OUTAGE_S
            is_latest = record.since > since
            crowd = sum(
                many for second, many in self._losses_by_second.items() if second > since or not is_latest
            )
            delay = max(1.0, turn_s / _RETRIES_PER_ROUND, float(crowd)) * self._rng.uniform(0.5, 1.5)
        else:
            delay = self.max_retry_delay_s(record.retries) * self._rng.uniform(0.6, 1.0)
        record.retry_at = mono + delay
        self._due_at = min(self._due_at, record.retry_at)
        return delay
