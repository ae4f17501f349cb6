"""How many hosts still provide the services that outages affect, for alerts and the web UI.

A host can serve without its node. So a host whose node is lost counts as healthy if this node's fallback
checks list it at all its ports, and as unhealthy only if they all fail. Otherwise its health is unknown. Only
the checks of services that select the role or port in question count. A further sentence names those
services, because tags cannot tell an application from its exporter.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from gossip.common.presentation.outage import HostViews, Outage, OutageKind
from gossip.common.presentation.outage_text import SERVICES_MAX, Escaper
from gossip.common.util.slices import in_slices
from gossip.core.host import HostId
from gossip.core.text import format_count, printable
from gossip.core.views.models import MemberView, find_policy
from gossip.core.views.selection import Query, Service, Tier
from gossip.core.wire.address import parse_port
from gossip.core.wire.scope import is_tag_in_scope


def format_remaining_capacity(
    outages: Iterable[Outage], hosts: HostViews, escape: Escaper = printable, tombstones: HostViews = ()
) -> list[str]:
    """Return sentences on how many of `hosts` still provide each affected service.

    The loss of a whole host affects its `role` tag, and a check with a scope only the services in that scope.
    An outage of gossipd alone affects nothing, since the host may still be doing its job. The same goes for
    those `tombstones` that are expected back, although they are not counted. May yield.
    """
    lost: dict[HostId, list[Outage]] = {}
    for each in in_slices(outages):
        for view in each.hosts if each.kind != OutageKind.STOPPED else ():
            lost.setdefault(view.host_id, []).append(each)
    services = {
        service
        for view in in_slices(hosts)
        for each in lost.get(view.host_id, ())
        for service in each.scopes.get(view.host_id, [f"role={view.tags.get('role', '')}"])
        if _provides(view, service)
    }
    by_service = _index_by_service(hosts)
    away = _index_by_service(view for view in tombstones if view.expected_back)
    named = find_policy(hosts).services
    exhausted = []
    remaining = []
    for service in in_slices(sorted(services)):
        providers = in_slices(by_service[service.lower()])
        verdicts = [_judge_health(view, service, lost.get(view.host_id, ()), named) for view in providers]
        uncounted = [_judge_health(view, service, (), named) for view in in_slices(away[service.lower()])]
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
    listed = [view for view in hosts if view.fallback and any(_provides(view, each) for each in services)]
    return sentences + _describe_listed(listed, escape)


def _index_by_service(hosts: Iterable[MemberView]) -> defaultdict[str, list[MemberView]]:
    """Return the hosts that provide each service, by its lower-case name; see `_provides`."""
    index = defaultdict(list)
    for view in in_slices(hosts):
        forms = (form for name, value in view.tags.items() if value for form in (name, f"{name}={value}"))
        for service in {form.lower() for form in forms}:
            index[service].append(view)
    return index


def _provides(view: MemberView, service: str) -> bool:
    """Return whether a host has the tag that `service` names, as `redis` or as `role=cache`."""
    return any(is_tag_in_scope(name, value, [service]) for name, value in view.tags.items())


def _judge_health(
    view: MemberView, service: str, outages: Sequence[Outage], named: Sequence[Service]
) -> bool | None:
    """Return whether a host with these `outages` is healthy for `service`, or None if that is unknown."""
    tags = tuple(tag for tag in view.tags.items() if is_tag_in_scope(*tag, [service]))
    scopes = [each.scopes.get(view.host_id) for each in outages if each.check]
    scopes += [each.affects for each in view.availability.problems]
    if view.drained is not None or any(Query(tags).is_affected(scope, view.tags) for scope in scopes):
        return False
    if view.availability.base is Tier.HEALTHY and all(each.check for each in outages):
        return True
    return _judge_by_fallback(view, service, named)


def _judge_by_fallback(view: MemberView, service: str, named: Sequence[Service]) -> bool | None:
    """Judge a lost host by the checks of those `named` services that select the role or port `service`."""
    if not (view.fallback or view.fallback_failed):
        return None
    tags = {name for name, value in view.tags.items() if is_tag_in_scope(name, value, [service])}
    relevant = {each.name for each in named if tags & {*each.port_tags, *dict(each.tags)}}
    has_failed = not relevant.isdisjoint(view.fallback_failed or ())
    if not view.fallback or relevant.isdisjoint(view.fallback):
        return False if has_failed else None
    passing = {tag for port_tags in view.fallback.values() for tag in port_tags}
    ports = {name for name, value in view.tags.items() if parse_port(value) is not None}
    needed = ports & tags or ports  # one port says nothing about another
    return True if needed <= passing and not has_failed else None


def is_healthy_by_fallback(view: MemberView, named: Sequence[Service]) -> bool:
    """Return whether a lost host counts as healthy for its role, or without one, for all that is checked."""
    if role := view.tags.get("role"):
        return _judge_by_fallback(view, f"role={role}", named) is True
    return bool(view.fallback) and not view.fallback_failed


def _describe_listed(hosts: Iterable[MemberView], escape: Escaper) -> list[str]:
    """Return a sentence on the services for which fallback checks list these hosts, if there are any."""
    counts = sorted(Counter(name for view in hosts for name in view.fallback or ()).items())
    parts = [f"{escape(name)} on {format_count(count, 'host', 'hosts')}" for name, count in counts]
    if len(parts) > SERVICES_MAX:
        parts[SERVICES_MAX:] = [f"and {len(parts) - SERVICES_MAX} more"]
    return [f"Fallback checks still list {', '.join(parts)}."] if parts else []
