"""Named services: expand a `Service` into its instances, and apply the selection rule to them.

An instance is a member at one of the service's port tags. It keeps only the member's problems that affect the
service at that port, so `select` can choose among instances exactly as it does among members. A passing
fallback check replaces what gossip knows of the member's connectivity, but none of those problems.
"""

from collections.abc import Callable, Iterable, Mapping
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
    service: Service, instances: Iterable[Instance[MemberT]], policy: Policy, query: Query = _NO_FILTER
) -> list[Instance[MemberT]]:
    """Return those of a service's `instances` that discovery lists. `query` adds filters to the service's."""
    return select(instances, query, policy.for_service(service))
