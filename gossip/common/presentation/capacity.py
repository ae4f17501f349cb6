"""How many hosts still provide the services that outages affect, for alerts and the web UI.

A host can serve without its node. So a host whose node is lost counts as healthy if this node's fallback
checks list it at all its ports, and as unhealthy only if they all fail. Otherwise its health is unknown, and
a further sentence says what the checks do list.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from gossip.common.presentation.outage import HostViews, Outage, OutageKind
from gossip.common.presentation.outage_text import SERVICES_MAX, Escaper
from gossip.core.host import HostId
from gossip.core.text import format_count, printable
from gossip.core.views.models import MemberView, find_policy
from gossip.core.views.selection import Query, Service, Tier, is_tag_in_scope
from gossip.core.wire.address import parse_port


def format_remaining_capacity(
    outages: Iterable[Outage], hosts: HostViews, escape: Escaper = printable, tombstones: HostViews = ()
) -> list[str]:
    """Return sentences on how many of `hosts` still provide each affected service.

    The loss of a whole host affects its `role` tag, and a check with a scope only the services in that scope.
    An outage of gossipd alone affects nothing, since the host may still be doing its job. The same goes for
    those `tombstones` that are expected back, although they are not counted.
    """
    lost: dict[HostId, list[Outage]] = {}
    for each in outages:
        for view in each.hosts if each.kind != OutageKind.STOPPED else ():
            lost.setdefault(view.host_id, []).append(each)
    services = {
        service
        for view in hosts
        for each in lost.get(view.host_id, ())
        for service in each.scopes.get(view.host_id, [f"role={view.tags.get('role', '')}"])
        if _provides(view, service)
    }
    away = [view for view in tombstones if view.expected_back]
    named = find_policy(hosts).services
    unknown: dict[HostId, MemberView] = {}
    exhausted = []
    remaining = []
    for service in sorted(services):
        providers = [view for view in hosts if _provides(view, service)]
        verdicts = [_judge_health(view, service, lost.get(view.host_id, ()), named) for view in providers]
        for view, verdict in zip(providers, verdicts, strict=True):
            if verdict is None:
                unknown[view.host_id] = view
        uncounted = [_judge_health(view, service, (), named) for view in away if _provides(view, service)]
        label = escape(service.removeprefix("role="))
        if any(verdicts):
            remaining.append(f"{label} {verdicts.count(True)}/{len(verdicts)}")
        elif None in (*verdicts, *uncounted):
            exhausted.append(f"No {label} host is known to be healthy.")
        else:
            exhausted.append(f"No healthy {label} hosts remain.")
    sentences = exhausted[:SERVICES_MAX]
    if remaining:
        sentences.append(f"Still healthy: {', '.join(remaining[:SERVICES_MAX])}.")
    return sentences + _describe_listed(unknown.values(), escape)


def _provides(view: MemberView, service: str) -> bool:
    """Return whether a host has the tag that `service` names, as `redis` or as `role=cache`."""
    return any(is_tag_in_scope(name, value, [service]) for name, value in view.tags.items())


def _judge_health(
    view: MemberView, service: str, outages: Sequence[Outage], named: Sequence[Service]
) -> bool | None:
    """Return whether a host with these `outages` is healthy for `service`, or None if that is unknown."""
    tags = tuple(tag for tag in view.tags.items() if is_tag_in_scope(*tag, [service]))
    base, impairments, _ = view.availability
    scopes = [each.scopes.get(view.host_id) for each in outages if each.check]
    scopes += [each.affects for each in impairments]
    if view.drained is not None or any(Query(tags).is_affected(scope, view.tags) for scope in scopes):
        return False
    if base is Tier.HEALTHY and all(each.check for each in outages):
        return True
    return _judge_by_fallback(view, service, named)


def _judge_by_fallback(view: MemberView, service: str, named: Sequence[Service]) -> bool | None:
    """Judge a lost host. One port says nothing about another, nor an exporter about a role."""
    if not view.fallback:
        return False if view.fallback_failed else None
    passing = {tag for port_tags in view.fallback.values() for tag in port_tags}
    ports = {name for name, value in view.tags.items() if parse_port(value) is not None}
    if in_scope := {name for name in ports if is_tag_in_scope(name, view.tags[name], [service])}:
        return True if in_scope <= passing else None
    filters = (tag for each in named if each.name in view.fallback for tag in each.tags)
    is_selected = any(is_tag_in_scope(*tag, [service]) for tag in filters)
    return True if is_selected and ports <= passing and not view.fallback_failed else None


def _describe_listed(hosts: Iterable[MemberView], escape: Escaper) -> list[str]:
    """Return a sentence on the services for which fallback checks list these hosts, if there are any."""
    counts = Counter(name for view in hosts for name in view.fallback or ())
    parts = [
        f"{escape(name)} on {format_count(count, 'host', 'hosts')}" for name, count in sorted(counts.items())
    ]
    return [f"Fallback checks still list {', '.join(parts[:SERVICES_MAX])}."] if parts else []
