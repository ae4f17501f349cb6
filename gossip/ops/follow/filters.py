"""The filters with which templates select members. No I/O.

The filters' parameters and the attributes of `UsableMembers` are visible to users' templates and must not be
renamed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from gossip.common.control.members import TemplateMember
from gossip.core.text import normalize_text
from gossip.core.views.selection import Policy, Query, Tier, select
from gossip.core.wire.address import Address, parse_port


class UsableMembers(list[TemplateMember]):
    """The members that the selection rule returns for `query`, out of `pool`.

    The pool is kept, so that a further filter selects afresh. `everyone` holds its members that match the
    query, whatever their health, except for those that have left.
    """

    def __init__(self, pool: Sequence[TemplateMember], query: Query) -> None:
        self.query = query
        self.pool = [member for member in pool if query.matches(member.tags)]
        self.everyone = _dedupe(
            member for member in self.pool if member.availability.base is not Tier.DEPARTED
        )
        chosen = select(self.pool, query, pool[0].policy) if pool else []
        super().__init__(replace(member, selected_by=query) for member in _dedupe(chosen))


def _dedupe(members: Iterable[TemplateMember]) -> list[TemplateMember]:
    """Keep one of the instances that a member has at the same port, as after `at_port`."""
    return [*{(member.id, member.port): member for member in members}.values()]


def tagged(members: Iterable[TemplateMember], *tags: str, **values: object) -> UsableMembers:
    """Template filter: select the members that have all these tags, as `UsableMembers`.

    `"canary"` matches any value, `"role=web"` or `role="web"` one value, and `"zone="` the tag's absence.
    """
    parts = [[normalize_text(part) for part in tag.partition("=")] for tag in tags]
    wanted = [(tag, value if sign else None) for tag, sign, value in parts]
    wanted += [(tag, str(value)) for tag, value in values.items()]
    pool, query = _resume_selection(members)
    query = query or Query()
    return UsableMembers(pool, query._replace(tags=(*query.tags, *wanted)))


def list_service(members: Iterable[TemplateMember], name: str, policy: Policy) -> UsableMembers:
    """Template filter `service`: select the instances of a named service, each as a member at its port.

    `policy` is the node's. Raises ValueError if the node defines no such service.
    """
    service = policy.find_service(name)
    if service is None:
        raise ValueError(policy.describe_unknown_service(name))
    from gossip.core.views.services import list_instances

    pool, query = _resume_selection(members)
    instances = [
        replace(
            _move_to_port(each.member, each.port or each.member.port),
            service=service.name,
            availability=each.availability,
            policy=policy.for_service(service),
        )
        for each in list_instances(service, pool)
    ]
    return UsableMembers(instances, query or Query())


def _move_to_port(member: TemplateMember, port: int) -> TemplateMember:
    return replace(member, port=port, address=str(Address(member.host, port)))


def at_port(members: Iterable[TemplateMember], tag: str | None) -> list[TemplateMember]:
    """Template filter: return the members with `port` and `address` changed to the port in their tag `tag`.

    Members without a valid port in that tag are omitted. A selection is made again, now for that port. A list
    that is no selection, such as `members.everyone`, keeps its unhealthy members. None keeps each port.
    """
    if tag is None:
        return members if isinstance(members, list) else [*members]
    pool, query = _resume_selection(members)
    ports = ((member, parse_port(member.tags.get(tag, ""))) for member in pool)
    moved = [_move_to_port(member, port) for member, port in ports if port is not None]
    if query is None:
        return _dedupe(moved)
    return UsableMembers(moved, query._replace(port_tags=(*query.port_tags, tag)))


def _resume_selection(members: Iterable[TemplateMember]) -> tuple[Sequence[TemplateMember], Query | None]:
    """Return the members among which a filter chooses, and the query that has selected them, if just one."""
    if isinstance(members, UsableMembers):
        return members.pool, members.query
    pool = list(members)
    queries = {member.selected_by for member in pool}
    return pool, queries.pop() if len(queries) == 1 else None


def labels(member: TemplateMember, with_health: bool = False) -> dict[str, str]:
    """Template filter: return a member's Prometheus meta labels. `with_health` gives the same as in /sd.

    The health label is optional, so that existing templates render as before.
    """
    from gossip.core.views.models import build_prometheus_labels, classify_health  # slow; rarely needed

    name = "" if member.name == member.id else member.name
    is_starting = member.is_starting and not member.is_overdue
    health = classify_health(member.ill or None, member.drained, is_starting=is_starting)
    found = build_prometheus_labels(member.id, name, member.state, member.health, member.tags, health)
    if member.service:
        found["__meta_gossipd_service"] = member.service
    return {label: value for label, value in found.items() if with_health or label != "__meta_gossipd_health"}
