"""What a node shows about itself: plain, immutable values for the shell, HTTP and the tests."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property, lru_cache
from math import isfinite
from typing import TYPE_CHECKING, cast

from msgspec import Struct

from gossip.core.membership.tombstones import TombstoneStatus
from gossip.core.views.history import HistoryEntry
from gossip.core.views.provenance import ProvenanceEntry
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import FailingCheck

if TYPE_CHECKING:  # programs that only read what nodes show do without the rest
    pass

_NOT_IN_LABELS = re.compile(r"[^a-zA-Z0-9_]")


class MemberView(Struct, frozen=True, dict=True):
    """A member, as `members --json`, `watch` and the HTTP pages show it. None is null there: nobody knows."""

    address: str
    state: int | None = None
    timestamp: int | None = None
    age_s: float | None = None  # since it set its state
    contact_s: float | None = None  # since it last answered a pull,
    round_trip_s: float | None = None  # which took so long
    learned_from: str | None = None  # where this node heard of it first
    failures: int = 0  # failed pulls in a row
    is_own: bool = False
    blacklisted: str | None = None  # why it is no member any more, for `gone_s`
    strikes: int = 0
    distrusted_s: float | None = None  # how much longer its hints are ignored
    retry_in_s: float | None = None  # of a blacklisted one; None if the user blocked it
    retries: int = 0  # that failed
    status: str = "ok"  # or `suspect`, what became of it (`fate`), or `unknown`
    name: str | None = None
    tags: Mapping[str, str] = {}
    told_by: str | None = None  # how its last word came: in person, or signed and through whom
    gone_s: float | None = None
    contradicts: bool = False  # whether it said something false about this node lately
    started: int | None = None  # when its process did, in Unix seconds by its own clock
    unreachable_s: float | None = None  # how long this node has not been able to call it, though it lives
    unsteady_s: float | None = None  # how long it has been coming and going
    ill: str | None = None  # why it says that its machine should not be used,
    ill_since: int | None = None  # and since when, in Unix seconds
    usable: bool = True  # whether other programs should be led to it
    notifies: bool = False  # whether it has `notify.urls`, and can tell people of an outage
    failing: tuple[FailingCheck, ...] = ()  # its services that fail,
    more_failing: int = 0  # and how many others do
    drained: str | None = None  # why its user keeps it out of use, perhaps ""; None if nobody does

    @cached_property
    def entry(self) -> Entry:
        return Entry(Address.parse(self.address), self.timestamp or 0, self.state or 0)

    @property
    def tombstone_status(self) -> TombstoneStatus | None:
        """What became of it, or None for a member."""
        return None if self.status in ("ok", "suspect") else cast(TombstoneStatus, self.status)


class NodeStatus(Struct, frozen=True):
    """The node in one line."""

    own: Entry
    round: int
    members: int  # the node itself included
    tombstones: Mapping[TombstoneStatus, int]  # how many members are off the table, by what became of them
    strategy: str | None  # None for an honest node
    trust: str
    version: int = 0  # another number whenever a member comes or goes, or says something new
    is_reachable: bool = True  # False while no member has called for so long that perhaps none can reach it
    is_partitioned: bool = False  # whether it lost so many members at once that it is probably cut off itself
    clock_ahead_s: float | None = None  # of the others' clocks, if they refuse its words for that
    is_bootstrap: bool = False  # whether the names in `node.join` lead only to this node
    unhealthy_reason: str | None = None  # why it says that its machine should not be used
    failed_candidates: int = 0  # how many are listed that never were members, such as a mistyped address

    @property
    def blacklisted(self) -> int:
        return sum(self.tombstones.values()) + self.failed_candidates


class ConvergenceView(Struct, frozen=True):
    """How many members are known to have the latest change of a state, which the one at `address` made."""

    address: str
    state: int
    timestamp: int
    since_s: float  # this node learned of the change so long ago
    known: int  # so many members have it,
    members: int  # of so many
    took_s: float | None = None  # until all had it; None while some don't


class NodeStats(Struct, frozen=True):
    """Counts and sizes that `Status` leaves out."""

    suspects: int
    open_pulls: int
    streams: int
    pending_probes: int
    table_bytes: int  # as last rendered
    clients: int  # whose connections are open now
    accepted: int  # connections since the start
    unreachable: int = 0  # members that live, but can't be called from here
    flapping: int = 0  # nodes that come and go all the time


class MemberReport(Struct, frozen=True):
    """What `explain` shows: everything that this node knows about an address."""

    address: Address
    row: MemberView | None  # in `members` or in `blacklist`
    provenance: tuple[ProvenanceEntry, ...]  # what this node heard and found out, oldest first
    wall: float  # now, in Unix seconds
    history: tuple[HistoryEntry, ...] = ()  # to it within a day, oldest first
    healthy_since: float | None = None  # when it came or came back; None if it was there before this node


def round_seconds(value: float | None) -> float | None:
    """Round to milliseconds; None if the value is unknown or infinite."""
    if value is None or not isfinite(value):
        return None
    return round(1000 * value) / 1000  # in half the time of round(value, 3)


def filter_usable(members: Sequence[MemberView]) -> list[MemberView]:
    """Return the members that this node's own clients can rely on.

    It can call them, they are steady, and their machines are in use.
    If there would be none, return all: better one that may not answer than nobody.
    """
    return [view for view in members if view.usable] or list(members)


def filter_former_members(rows: Iterable[MemberView]) -> list[MemberView]:
    """Leave out the blacklisted that never were members, such as a mistyped address."""
    return [row for row in rows if row.state is not None]


def build_prometheus_labels(
    address: str, name: str, state: int | None, status: str, tags: Mapping[str, str]
) -> dict[str, str]:
    """Return what Prometheus can use to relabel a member, from `/sd` and templates."""
    found = {
        "__meta_gossipd_address": address,
        "__meta_gossipd_name": name,
        "__meta_gossipd_state": str(state),
        "__meta_gossipd_status": status,
    }
    for tag, value in sorted(tags.items()):
        found[_tag_label(tag)] = value
    return found


@lru_cache(maxsize=256)  # a cluster uses few names
def _tag_label(tag: str) -> str:
    return "__meta_gossipd_tag_" + _NOT_IN_LABELS.sub("_", tag)
