"""Immutable views of a node's state, for the shell, the HTTP endpoints and the library.

`NodeViews` builds these values. This module does not import the running protocol, so that clients which only
decode views stay light. The fields of `MemberView` and `ConvergenceView` are released JSON keys.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, lru_cache
from math import isfinite
from typing import Any, Literal, cast

from msgspec import UNSET, Struct, UnsetType

from gossip.core.events import JoinFailed
from gossip.core.host import DisplacedHost, HostId
from gossip.core.membership.presumption import Presumption
from gossip.core.membership.tombstones import TombstoneStatus
from gossip.core.views.check_rules import is_failing
from gossip.core.views.provenance import ProvenanceEntry
from gossip.core.views.selection import (
    LIVE_STATUSES,
    Availability,
    Fallback,
    Policy,
    find_availability,
    read_policy,
    read_services,
)
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.record import Record

_NOT_IN_LABELS = re.compile(r"[^a-zA-Z0-9_]")

OutOfServiceReason = Literal["unhealthy", "starting", "drained"]
type FailedFallback = Literal["failing", "abandoned"]
_RELEASED_KEYS = {
    "tombstone_age_s": "gone_s",
    "flapping_s": "unsteady_s",
    "unhealthy_since": "ill_since",
    "update_source": "told_by",
    "unhealthy_reason": "ill",
}


class MemberView(Struct, frozen=True, dict=True, rename=_RELEASED_KEYS):
    """A member or tombstone, as `members --json`, `watch` and HTTP show it. None usually means unknown."""

    address: str
    state: int | None = None
    timestamp: int | None = None
    age_s: float | None = None  # since the member set its state
    contact_s: float | None = None  # since its last reply to a pull
    round_trip_s: float | None = None  # the duration of that pull
    learned_from: str | None = None  # how this node first learned of it
    failures: int = 0  # consecutive failed pulls
    is_own: bool = False
    blacklisted: str | None = None  # the reason for its tombstone
    strikes: int = 0
    distrusted_s: float | None = None  # how much longer its hints are ignored
    retry_in_s: float | None = None  # for a tombstone; None if the user blocked it
    retries: int = 0  # failed retries
    status: str = "ok"  # or "suspect", a `TombstoneStatus`, or "unknown"
    name: str | None = None
    tags: Mapping[str, str] = {}
    update_source: str | None = None  # how its last record arrived: first-hand, or relayed by whom
    tombstone_age_s: float | None = None
    contradicts: bool = False  # whether it recently sent a false entry about this node
    started: int | None = None  # its process start time, in Unix seconds by its own clock
    unreachable_s: float | None = None  # how long it has been alive but not directly reachable
    flapping_s: float | None = None  # how long it has been flapping
    unhealthy_reason: str | None = None  # as it reports it; None if only advisory checks fail
    unhealthy_since: int | None = None  # in Unix seconds
    usable: bool = True  # whether it is among the first choice of service discovery, for every query
    notifies: bool = False  # whether it has `notify.urls` and can send alerts
    failing: tuple[FailingCheck, ...] = ()  # its failing health checks, each with what it affects
    more_failing: int = 0  # further failing checks, whose names did not fit in the record
    drained: str | None = None  # the reason for draining it, possibly ""; None if not drained
    starting: tuple[FailingCheck, ...] = ()  # its health checks that have not passed since it started
    excused: tuple[str, ...] = ()  # the names in `failing` that cause no alert yet, because they are starting
    unconfirmed: bool = False  # whether only this node's snapshot knows of it
    displaced: bool = False  # whether another host has its address now, so that two rows may share `address`
    discovery: Mapping[str, bool] | None = None  # the node's `Policy`; only in its own row
    services: Mapping[str, Mapping[str, Any]] | UnsetType = UNSET  # its [services], if any; only there too
    certified: Binding | UnsetType = UNSET  # what its certificate binds, if anything
    successor: str | UnsetType = UNSET  # the address at which a former member returned, or was replaced
    # Only for a former member that discovery may list: what each check that was last seen failing affects.
    failed_scopes: tuple[tuple[str, ...] | None, ...] | UnsetType = UNSET
    absent: bool | UnsetType = UNSET  # true if it left, and has not returned within `notify.left_after_s`
    fallback: Fallback | UnsetType = UNSET
    fallback_failed: Mapping[str, FailedFallback] | UnsetType = UNSET  # by service, if no instance passes
    expected_back: bool | UnsetType = UNSET  # only for a member that left; see `NodeViews.iter_absent`
    program: bool | UnsetType = UNSET  # true for a former member whose node the library ran
    problems: tuple[FailingCheck, ...] | UnsetType = UNSET  # those that a live member announces, if any
    restarted: bool | UnsetType = UNSET  # true if it is `starting` after a restart of gossipd alone
    # Only for a dead member whose probes time out: whether its host still accepts them, if that is known.
    accepts_connections: bool | UnsetType = UNSET
    only_unsure: bool | UnsetType = UNSET  # true beside `discovery` if `health.fail_open` is "unsure"
    presumed: Presumption | UnsetType = UNSET  # only for a dead member that discovery may still list

    @cached_property
    def entry(self) -> Entry:
        """The address, timestamp and state as an `Entry`, with 0 for unknown values."""
        return Entry(Address.parse(self.address), self.timestamp or 0, self.state or 0)

    @property
    def host_id(self) -> HostId:
        """The key that tells this row from all others."""
        address = self.entry.address
        return DisplacedHost(address, self.name or "") if self.displaced else address

    @cached_property
    def availability(self) -> Availability:
        """The member as the selection rule sees it."""
        return find_availability(self)

    @property
    def certified_tags(self) -> Mapping[str, str]:
        """The tags that the member's certificate binds. The value "" certifies that a tag is absent."""
        return self.certified.tags if self.certified else {}

    @property
    def certified_fields(self) -> list[str]:
        """What is certified, for display: `name`, then the tags' names, with `!` before an absent one."""
        if not self.certified:
            return []
        tags = [name if value else f"!{name}" for name, value in self.certified.sorted_tags]
        return ["name", *tags] if self.certified.name else tags

    @property
    def is_only_starting(self) -> bool:
        """Whether the member is starting, and only advisory checks have failed for longer than they may."""
        return bool(self.starting) and not is_failing(self)

    @property
    def is_distrusted(self) -> bool:
        """Whether the member has recently sent false information, but is not banned."""
        return self.distrusted_s is not None or self.strikes > 0 or self.contradicts

    @property
    def is_banned(self) -> bool:
        """Whether the node is blacklisted for misbehaving, or blocked."""
        return self.status in ("misbehaving", "blocked")

    @property
    def abandoned_services(self) -> list[str]:
        """The services whose fallback check was given up for this former member."""
        return [name for name, state in (self.fallback_failed or {}).items() if state == "abandoned"]

    @property
    def scopes(self) -> dict[str, tuple[str, ...]]:
        """What each failing or starting check affects, by name, as in `MemberUnhealthy.affects`."""
        checks = (*self.failing, *self.starting)
        return {check.name: check.affects for check in checks if check.affects is not None}

    @property
    def tombstone_status(self) -> TombstoneStatus | None:
        """Why the node is no longer a member, or None for a current member."""
        return None if self.status in LIVE_STATUSES else cast(TombstoneStatus, self.status)


class NodeStatus(Struct, frozen=True):
    """A summary of this node and its view of the cluster."""

    own: Entry
    round: int
    members: int  # including this node
    tombstones: Mapping[TombstoneStatus, int]  # counts by status, without `failed_candidates`
    strategy: str | None  # None for an honest node
    trust: str
    is_reachable: bool = True  # False if no member has connected for a long time
    is_partitioned: bool = False  # whether it lost so many members at once that it is probably isolated
    clock_ahead_s: float | None = None  # the skew, if peers reject its records because of it
    is_bootstrap: bool = False  # whether the names in `node.join` lead only to this node
    unhealthy_reason: str | None = None  # why this host should not be used
    failed_candidates: int = 0  # tombstones of nodes that were never members, or are MISSING
    displaced: int = 0  # how many of `tombstones` have lost their address, and so are not on the blacklist
    restored: int = 0  # members from the snapshot that have neither answered nor been given up
    policy: Policy = Policy()  # of its service discovery
    seed_failures: Mapping[str, JoinFailed] = {}  # the latest of each failing entry of `node.join`
    allowance_s: float = 0.0  # the extra time that it allows a silent member, because of its own lag
    drained_since: int | None = None  # in Unix seconds
    is_in_cluster: bool = True  # whether it has reached or founded its cluster (`join_progress.py`)
    is_unreached: bool = False  # it is no seed, and none of its peers on other hosts has admitted it
    seed_aliases: Mapping[Address, Address] = {}  # by seed, the other address that it advertises
    has_tried_contacts: bool = True  # whether each seed and each saved member has replied or failed
    awaits_only_seeds: bool = False  # whether its list lacks at most some seeds that no peer lists

    @property
    def blacklisted(self) -> int:
        """The number of tombstones, including those of nodes that were never members."""
        return sum(self.tombstones.values()) + self.failed_candidates - self.displaced

    def compute_drained_s(self, wall: float) -> float:
        """Return the age of this node's drain at the Unix time `wall`, or 0 if it is not drained."""
        return wall - self.drained_since if self.drained_since else 0.0


class ConvergenceView(Struct, frozen=True):
    """How many members are known to have the latest state change, made by the node at `address`."""

    address: str
    state: int
    timestamp: int
    since_s: float  # since this node learned of the change
    known: int  # members known to have the change
    members: int  # all members, including this node
    took_s: float | None = None  # until all had the change; None while some do not


class NodeStats(Struct, frozen=True):
    """Counters and sizes for monitoring, in addition to `NodeStatus`."""

    suspects: int
    open_pulls: int
    streams: int
    pending_probes: int
    table_bytes: int  # as last rendered
    clients: int  # open inbound connections
    accepted: int  # connections since the start
    unreachable: int = 0  # members that are alive but not directly reachable
    flapping: int = 0  # members and tombstones that are flapping
    has_remote_request: bool = False  # another IP has sent a request since the start


class OutOfService(Struct, frozen=True):
    """The live members that report a health problem, including this node. Each counts once."""

    counts: Mapping[OutOfServiceReason, int]
    members: Sequence[tuple[OutOfServiceReason, MemberView]]  # a bounded number, the unhealthy ones first
    advisory: Sequence[MemberView] = ()  # a bounded number of those in service on which advisory checks fail


ArrivalKind = Literal["started", "joined", "back", "restarted", "steady", "well", "unblocked"]
DepartureKind = Literal["dead", "left", "misbehaving", "blocked"]
_OtherKind = Literal[
    "unreachable", "unsteady", "false", "ill", "state", "described", "event", "cut off", "in touch"
]
HistoryKind = Literal[ArrivalKind, DepartureKind, _OtherKind, "command"]  # the last: see `History.commands`


class HistoryEntry(Struct, frozen=True):
    """One change of a member, or one action by it. The field names are part of the snapshot format.

    Attributes:
        name: The member's name at that time.
        detail: The reason or the new value, depending on `kind`.
        after_s: How long the preceding condition lasted, such as an absence or flapping.
        failing, more_failing, drained, affects: Why the host is unhealthy, as in `MemberUnhealthy`. In a
            "described" entry, `failing` has the check of a lost role: 0.18.0 would refuse a new kind.
        is_renamed: Whether `detail` begins with the member's new name.
        undrained: Whether a drain ended with this "ill" or "well" entry.
        displaced_as: The last name of the member, if another host has taken its address since.
        user, sudo_user: Who gave the "command" in `detail`, as in `UserCommand`.
    """

    at: float
    kind: HistoryKind
    member: Address
    name: str = ""
    detail: str = ""
    after_s: float | None = None
    failing: Mapping[str, str] = {}
    more_failing: int = 0
    drained: str | None = None
    is_renamed: bool = False
    affects: Mapping[str, tuple[str, ...]] = {}
    undrained: bool = False
    displaced_as: str | None = None
    user: str | None = None
    sudo_user: str | None = None

    @property
    def host_id(self) -> HostId:
        return self.member if self.displaced_as is None else DisplacedHost(self.member, self.displaced_as)


class MemberReport(Struct, frozen=True):
    """Everything that this node knows about one address, as `explain` shows it."""

    address: Address
    row: MemberView | None  # the member or tombstone; None if the address is neither
    provenance: tuple[ProvenanceEntry, ...]  # the audit trail, oldest first
    wall: float  # now, in Unix seconds
    history: tuple[HistoryEntry, ...] = ()  # of the last day, oldest first
    healthy_since: float | None = None  # see `History.healthy_since`
    record: Record | None = None  # of a live member


def round_seconds(value: float | None) -> float | None:
    """Round to milliseconds; None if the value is unknown or infinite."""
    if value is None or not isfinite(value):
        return None
    return round(1000 * value) / 1000  # in half the time of round(value, 3)


def find_policy(members: Iterable[MemberView]) -> Policy:
    """Return the discovery policy of the node that listed these members."""
    own = next((view for view in members if view.is_own), MemberView(""))
    if own.discovery is None:
        return Policy(services=read_services(own.services or {}))
    return read_policy(own.discovery, own.services or {}, only_unsure=bool(own.only_unsure))


def filter_former_members(rows: Iterable[MemberView]) -> list[MemberView]:
    """Drop the tombstones of nodes that were never members, such as a mistyped address."""
    return [row for row in rows if row.state is not None]


def find_successor(view: MemberView, find_row: Callable[[Address], MemberView | None]) -> MemberView | None:
    """Return the live member that has taken a former member's place, or None."""
    row = find_row(Address.parse(view.successor)) if view.successor else None
    return row if row is not None and row.tombstone_status is None else None


def classify_health(
    ill: str | None, drained: str | None, *, is_starting: bool
) -> OutOfServiceReason | Literal["healthy"]:
    """Return one word for a member's health. A drain takes precedence, because it explains failing checks."""
    if drained is not None:
        return "drained"
    if is_starting:
        return "starting"
    return "healthy" if ill is None else "unhealthy"


def build_prometheus_labels(
    address: str, name: str, state: int | None, status: str, tags: Mapping[str, str], health: str
) -> dict[str, str]:
    """Return a member's `__meta_gossipd_*` labels, for `/sd` and templates."""
    if status in ("dead", "left") and health == "healthy":
        health = "unknown"
    found = {
        "__meta_gossipd_address": address,
        "__meta_gossipd_name": name,
        "__meta_gossipd_state": str(state),
        "__meta_gossipd_status": status,
        "__meta_gossipd_health": health,
    }
    for tag, value in sorted(tags.items()):
        found[_tag_label(tag)] = value
    return found


@lru_cache(maxsize=256)  # a cluster uses few names
def _tag_label(tag: str) -> str:
    """Return the Prometheus label for a tag, with invalid characters replaced by underscores."""
    return "__meta_gossipd_tag_" + _NOT_IN_LABELS.sub("_", tag)
