"""An immutable snapshot of the live members, which the program's threads read without locks."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import NamedTuple

from gossip.client.members import (
    Member,
)
from gossip.client.rendezvous import MemberSelection, OwnerCache
from gossip.client.values import format_tag
from gossip.core.views.selection import Availability, Fallback, Policy, Query, Tier, select

_CACHED_FILTERS_MAX = 100  # how many different tag filters are cached
type _TagFilter = tuple[tuple[str, str], ...]


class RetainedHost(NamedTuple):
    """A host that discovery may list although it need not be a live member.

    It has instances that pass a `fallback` check, or it departed recently. The grace period of a departure
    ends at `expires_at`, on the snapshot's clock.
    """

    member: Member
    fallback: Fallback
    expires_at: float


@dataclass(eq=False, repr=False)
class MemberSnapshot:
    """The live members at one moment, by address.

    The members never change; `with_changes` returns a new snapshot (copy-on-write). Any thread can therefore
    read a snapshot without a lock, and cached results never go stale.

    added_at: for each address, the revision in which that member joined, or last changed its name, its tags
        or its right to own keys.
    revision: increases by one with each successor.
    owner_caches: an OwnerCache per tag filter, shared with earlier and later snapshots.
    own_address: the address of the node whose view this is, or "" before the first sync.
    retained: the hosts that only `discover` and `instances` read, by address.
    has_joined: whether that node has joined its cluster, or is its first member.
    clock: returns monotonic seconds, which are virtual in a simulation.
    """

    members: Mapping[str, Member] = field(default_factory=dict)
    added_at: Mapping[str, int] = field(default_factory=dict)
    revision: int = 0
    owner_caches: dict[_TagFilter, OwnerCache] = field(default_factory=dict)
    own_address: str = ""
    retained: Mapping[str, RetainedHost] = field(default_factory=dict)
    has_joined: bool = False
    clock: Callable[[], float] = monotonic

    def __post_init__(self) -> None:
        self.added_at = self.added_at or dict.fromkeys(self.members, self.revision)
        self._selections: dict[_TagFilter, MemberSelection] = {}

    def with_changes(
        self,
        changes: Mapping[str, Member | None],
        own_address: str = "",
        retained: Mapping[str, RetainedHost] | None = None,
        has_joined: bool | None = None,
    ) -> MemberSnapshot:
        """Return the next snapshot. `changes` maps an address to its new Member, or to None to remove it."""
        members = dict(self.members)
        added_at = dict(self.added_at)
        revision = self.revision + 1
        for address, member in changes.items():
            before = members.get(address)
            if member is None:
                members.pop(address, None)
                added_at.pop(address, None)
            else:
                members[address] = member
                if before is None or _worker_fields(before) != _worker_fields(member):
                    added_at[address] = revision
        own_address = own_address or self.own_address
        if has_joined and not self.has_joined and own_address in members:
            added_at[own_address] = revision
        return MemberSnapshot(
            members=members,
            added_at=added_at,
            revision=revision,
            owner_caches=self.owner_caches,
            own_address=own_address,
            retained=self.retained if retained is None else retained,
            has_joined=self.has_joined if has_joined is None else has_joined,
            clock=self.clock,
        )

    def list_discoverable(self) -> list[Member]:
        """Return the hosts among which discovery chooses now: the members and the retained hosts."""
        hosts = dict(self.members)
        now = self.clock()
        for address, host in self.retained.items():
            if now < host.expires_at:
                hosts[address] = host.member
            elif host.fallback:
                expired = host.member.availability._replace(base=Tier.EXCLUDED)
                hosts[address] = replace(host.member, availability=expired)
        return [*hosts.values()]

    def select(self, tags: Mapping[str, object]) -> MemberSelection:
        """Return the members with these tags, cached per filter. "" or None matches a missing tag."""
        tag_filter = tuple([(name, format_tag(value)) for name, value in tags.items()])
        selection = self._selections.get(tag_filter)
        if selection is None:
            if len(self._selections) >= _CACHED_FILTERS_MAX:
                self._selections = {}
            if len(self.owner_caches) >= _CACHED_FILTERS_MAX:
                self.owner_caches.clear()
            named, required = narrow_by_name(self.members.values(), dict(tag_filter))
            tagged = [member for member in named if member.has(required)]
            query = Query(tuple(required.items()))
            # If a full disk fails a check on every host, some host must still run the job that cleans it.
            for fail_open in (False, True):
                workers = [member for member in tagged if self._may_work(member, query, fail_open=fail_open)]
                if workers:
                    break
            owner_cache = self.owner_caches.setdefault(tag_filter, OwnerCache())
            selection = self._selections[tag_filter] = MemberSelection(
                tagged, workers, self.added_at, self.revision, owner_cache, (fail_open, len(required))
            )
        return selection

    def _may_work(self, member: Member, query: Query, *, fail_open: bool) -> bool:
        """Return whether a member that matches `query` may own keys and lead; with `fail_open`, if failing.

        Only what the member says of itself counts, because every node has the same record of it. If this
        node's policy counted, or that it finds the member flapping, two nodes would name different owners.
        """
        if member.address == self.own_address and not self.has_joined:
            return False
        if not member.availability.problems:
            return True
        reported = replace(member, availability=Availability(problems=member.availability.problems))
        return bool(select([reported], query, Policy(fail_open=fail_open)))


def narrow_by_name(
    members: Collection[Member], tags: Mapping[str, str]
) -> tuple[Collection[Member], Mapping[str, str]]:
    """Apply a filter `name` to the members' names, unless one has such a tag. Also return the rest."""
    name = tags.get("name")
    if not name or any("name" in member.tags for member in members):
        return members, tags
    others = {tag: value for tag, value in tags.items() if tag != "name"}
    return [member for member in members if member.name == name], others


def _worker_fields(member: Member) -> tuple[object, ...]:
    """Return the values whose change can make a member the owner of further keys."""
    return member.name, member.tags, member.availability.problems
