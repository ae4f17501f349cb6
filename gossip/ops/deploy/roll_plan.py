"""Which hosts a rolling deploy updates, in which order, and when it is safe to go on. No I/O."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from shlex import quote
from typing import Final

from gossip.common.control.members import TemplateMember, members_from_view
from gossip.common.control.rows import ClusterView
from gossip.common.presentation.member_text import join_with_and
from gossip.common.usage.selector import Selector
from gossip.core.views.selection import (
    AVAILABLE,
    LIVE_STATUSES,
    Policy,
    Service,
    find_unserved,
    list_services,
    select,
)
from gossip.core.views.services import list_instances, select_instances

DRAIN_REASON: Final = "gossipd roll"  # `roll` undrains only hosts drained with this reason
_RACK_TAG: Final = "rack"  # the tag that names a failure domain
# If a starting member's record has room only for a summary of its health, it reads as such a drain.
_STARTING_PREFIX: Final = "starting: "


def read_members(view: ClusterView) -> dict[str, TemplateMember]:
    """Return the live members and the tombstones in a node's view, by id. Starting is not a drain here."""
    live, tombstones = members_from_view(view)
    members = {member.id: member for member in (*live, *tombstones)}
    for member in live:
        if member.id != view.own.address and (member.drained or "").startswith(_STARTING_PREFIX):
            members[member.id] = replace(member, drained=None, ill=member.drained or "")
    return members


def keep_fallback(
    members: Mapping[str, TemplateMember], selected_from: Iterable[TemplateMember]
) -> dict[str, TemplateMember]:
    """Return a later list of `members`, with the hosts that a fallback check listed in the first one.

    Later lists come from the group's own nodes, which rarely have the check, and may have forgotten the host.
    """
    merged = dict(members)
    for first in selected_from:
        if first.fallback and first.health not in LIVE_STATUSES:
            merged[first.id] = replace(members.get(first.id, first), fallback=first.fallback)
    return merged


def select_members(members: Iterable[TemplateMember], selector: Selector) -> list[TemplateMember]:
    """Return the selected members. Those that share a name are renamed to their address."""
    found = selector.select(list(members))
    name_counts = Counter(member.name for member in found)
    return [member if name_counts[member.name] == 1 else replace(member, name=member.id) for member in found]


def is_named_alone(group: Sequence[TemplateMember], selectors: Sequence[str]) -> bool:
    """Return whether `group` is a single host that the user gave by its exact name or address."""
    return len(group) == 1 and not {group[0].name, group[0].id, group[0].host}.isdisjoint(selectors)


def order_by_rack(members: Iterable[TemplateMember]) -> list[TemplateMember]:
    """Return the members in natural name order within each rack, alternating between racks where possible."""
    racks: dict[str, list[TemplateMember]] = {}
    for member in sorted(members, key=lambda member: (_natural_key(member.name), _natural_key(member.id))):
        racks.setdefault(member.tags.get(_RACK_TAG, ""), []).append(member)
    order: list[TemplateMember] = []
    last = ""
    while racks:  # ordered by least recent use, which breaks ties
        last = max([rack for rack in racks if rack != last] or racks, key=lambda rack: len(racks[rack]))
        first, *rest = racks.pop(last)
        order.append(first)
        if rest:
            racks[last] = rest
    return order


def _natural_key(text: str) -> list[str | int]:
    """Return a sort key that compares digits as numbers, so that web-2 sorts before web-10."""
    return [int(part) if at % 2 else part for at, part in enumerate(re.split("([0-9]+)", text))]


def is_manually_drained(member: TemplateMember) -> bool:
    """Return whether a member was drained by anything other than `roll`, which must then leave it drained."""
    return member.drained not in (None, DRAIN_REASON)


def is_broken(member: TemplateMember) -> bool:
    """Return whether a member is out of service, other than by a manual drain."""
    return bool(member.ill) and not is_manually_drained(member)


def describe_outage(member: TemplateMember) -> str:
    """Return why a member is down or broken, such as "dead" or "out of service: shop fails", or ""."""
    if member.health not in LIVE_STATUSES and member.fallback:
        state = "without a running gossipd" if member.health == "left" else member.health
        services = join_with_and(sorted(member.fallback))
        return f"{state}, but still gets traffic for {services} by a fallback check"
    if member.health not in LIVE_STATUSES:
        return "no longer a member" if member.health == "left" else member.health
    return f"out of service: {member.ill}" if is_broken(member) else ""


def plan_batches(
    members: Sequence[TemplateMember], size: int, *, has_canary: bool
) -> list[list[TemplateMember]]:
    """Split `members` into batches of at most `size`. With `has_canary`, the first host is a batch alone.

    Broken hosts come first, in batches of their own, starting with those that a stopped roll left drained.
    A rollback therefore restores capacity before it takes any away. Otherwise the order is kept.
    """
    broken = sorted(filter(is_broken, members), key=lambda member: member.drained is None)
    parts = [broken, [member for member in members if not is_broken(member)]]
    if has_canary:
        parts.insert(0, [(parts[0] or parts[1]).pop(0)])
    return [part[at : at + size] for part in parts for at in range(0, len(part), size)]


def find_blocker(group: Sequence[TemplateMember], batch: Sequence[TemplateMember]) -> str:
    """Return why it is unsafe to drain `batch` now, or "" if it is safe.

    It is unsafe if another member of `group` is down or broken, or if no member of a group of several would
    remain in service. Broken hosts may always be repaired, as long as `find_exposure` has no objection.
    """
    ids = {member.id for member in batch}
    others = [member for member in group if member.id not in ids]
    if all(map(is_broken, batch)):
        return ""
    for member in others:
        if outage := describe_outage(member):
            return f"{member.name} is {outage}{_advise_retiring(member)}"
    if len(group) > 1 and all(member.ill for member in others):
        return "no other host in the group would remain in service"
    return ""


def _advise_retiring(member: TemplateMember) -> str:
    """A host that was taken out for good may still pass the check of a minor service, such as an exporter."""
    if member.health in LIVE_STATUSES or not member.fallback:
        return ""
    return f" (if it will not return, run `gossipd retire {quote(member.name)}`)"


def find_exposure(members: Iterable[TemplateMember], batch: Sequence[TemplateMember], policy: Policy) -> str:
    """Return why the drain of `batch` would not move its traffic to other hosts, or "".

    `members` is the whole cluster now, and `batch` is as `roll` found it. Members that have just left do not
    count, because they soon drop out.
    """
    live = {member.id: member for member in members if member.health in LIVE_STATUSES}
    ids = {member.id for member in batch}
    others = [member for member in live.values() if member.id not in ids]
    rules = [Policy()]
    if policy.fail_open is True:  # a service must then also keep its last failing host, which gets traffic
        rules.append(Policy(fail_open=True))
    for member in batch:
        now = live.get(member.id)
        if now is None:
            continue
        offered = [*list_services(now.tags)]
        if policy.keep_ill and offered:
            return f"service discovery would still return {member.name} (health.keep_ill is set)"
        # A host that is already out of a service cannot empty it, and its repair must be possible.
        if member.drained is not None:
            continue
        undrained = replace(now, availability=now.availability.without_drain())
        for rule in rules:
            served = [service for service in offered if select([undrained], service, rule)]
            if lost := find_unserved(served, others, rule):
                return f"no other host can take over {join_with_and([*map(str, lost)])} from {member.name}"
        for service in policy.services:
            if _lists_any(service, [undrained], policy) and not _lists_any(service, others, policy):
                return f"no other host can take over service {service.name} from {member.name}"
    return ""


def is_exposed_by_other_roll(
    members: Sequence[TemplateMember], batch: Sequence[TemplateMember], policy: Policy
) -> bool:
    """Return whether the hosts that could take over from `batch` are all drained by other rolls.

    An operator who names a service's only host accepts the outage. Two who each name one of two hosts have
    accepted nothing, so the second must stop.
    """
    ids = {member.id for member in batch}
    restored = [
        replace(each, availability=AVAILABLE) if each.drained == DRAIN_REASON and each.id not in ids else each
        for each in members
    ]
    return bool(find_exposure(members, batch, policy)) and not find_exposure(restored, batch, policy)


def _lists_any(service: Service, members: Sequence[TemplateMember], policy: Policy) -> bool:
    """Return whether a named service would list any of these members."""
    return bool(select_instances(service, list_instances(service, members), policy))
