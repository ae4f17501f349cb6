"""Named services: expand a `Service` into its instances, and apply the selection rule to them.

An instance is a member at one of the service's port tags. It keeps only the member's problems that affect the
service at that port, so `select` can choose among instances exactly as it does among members. A passing
fallback check replaces what gossip knows of the member's connectivity, but none of those problems.

A `single` service lists no host while two qualify, because a refused write can be repeated, but one that the
wrong host has accepted is lost. A host whose node runs outranks one that is only presumed, departed or kept
by a fallback check, whose tags may be out of date.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from gossip.core.views.selection import (
    Availability,
    Fallback,
    Policy,
    Query,
    Selectable,
    Service,
    Tier,
    find_tier,
    narrow_to_instance,
    select,
)


class Certifiable(Selectable, Protocol):
    """What a service needs to know about a member."""

    @property
    def certified_tags(self) -> Mapping[str, str]: ...


_NO_FILTER = Query()


class Instance[MemberT: Certifiable](NamedTuple):
    """A member at one port of a service. `port_tag` is "" and `port` 0 if the service has no port tag."""

    member: MemberT
    port_tag: str
    port: int
    availability: Availability
    is_fallback: bool  # whether it counts as healthy only because its fallback check passes

    @property
    def tags(self) -> Mapping[str, str]:
        """The member's tags."""
        return self.member.tags

    @property
    def tier(self) -> Tier:
        """The instance's tier, whatever `health.keep_ill` says."""
        return find_tier(self, _NO_FILTER, Policy())

    @property
    def is_healthy(self) -> bool:
        """Whether the instance is in the best tier."""
        return self.tier is Tier.HEALTHY

    @property
    def is_impaired(self) -> bool:
        """Whether the host has said no for this instance, by a check or a drain."""
        return any(each.affects is None for each in self.availability.problems)

    @property
    def is_qualified(self) -> bool:
        """Whether the instance can compete for a `single` service. A flapping or unreachable one can."""
        return self.availability.base <= Tier.DEPARTED and not self.is_impaired


def list_instances[MemberT: Certifiable](
    service: Service,
    members: Iterable[MemberT],
    read_fallback: Callable[[Any], Fallback | None] = lambda member: member.fallback,
) -> list[Instance[MemberT]]:
    """Return all instances of a service, whatever their health, in the order of `members`.

    `read_fallback` is for the library, whose members cannot get another field without breaking their pickles.
    """
    queries = {tag: Query(service.tags, (tag,)) for tag in service.port_tags} or {"": Query(service.tags)}
    instances = []
    for member in members:
        for tag, query in queries.items():
            if query.matches(member.tags) and service.accepts_certified(member.certified_tags):
                impairments = narrow_to_instance(member.availability.problems, query, member.tags)
                availability = member.availability._replace(problems=tuple(impairments))
                is_fallback = tag in (read_fallback(member) or {}).get(service.name, ())
                if is_fallback:
                    availability = availability._replace(base=Tier.HEALTHY)
                port = int(member.tags[tag]) if tag else 0
                instances.append(Instance(member, tag, port, availability, is_fallback))
    return instances


def select_instances[MemberT: Certifiable](
    service: Service, instances: Sequence[Instance[MemberT]], policy: Policy, query: Query = _NO_FILTER
) -> list[Instance[MemberT]]:
    """Return those of all a service's `instances` that discovery lists. `query` adds further filters."""
    return select(list_eligible(service, instances, policy), query, policy.for_service(service))


def list_eligible[MemberT: Certifiable](
    service: Service, instances: Sequence[Instance[MemberT]], policy: Policy
) -> Sequence[Instance[MemberT]]:
    """Return the instances among which discovery chooses: for a `single` service, those of one host or none.

    `instances` must be all of them. A further filter, such as a zone, would hide a rival in another zone.
    """
    if not service.single:
        return instances
    claimants = list_claimants(service, instances, policy)
    return [each for each in instances if len(claimants) == 1 and each.member is claimants[0]]


def list_claimants[MemberT: Certifiable](
    service: Service, instances: Sequence[Instance[MemberT]], policy: Policy
) -> list[MemberT]:
    """Return the hosts that have the best claim to a `single` service, each once.

    If no host qualifies, `fail_open` or `keep_ill` may still list some, and those must not be two either.
    """
    qualified = [each for each in instances if each.is_qualified]
    running = [each for each in qualified if each.member.availability.base < Tier.DEPARTED]
    best = running or qualified or select(instances, _NO_FILTER, policy.for_service(service))
    return [*{id(each.member): each.member for each in best}.values()]
