"""How many hosts still provide the services that outages affect, for alerts and the web UI.

A host can serve without its node. So a host whose node is lost counts as healthy if this node's fallback
checks list it, and as unhealthy only if one of them fails. Otherwise its health is unknown. A check counts
only if its service is specific to the role or port: an exporter on every host says nothing about "web".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set

from gossip.common.presentation.outage import HostViews, Outage, OutageKind
from gossip.common.presentation.outage_text import SERVICES_MAX, Escaper
from gossip.core.host import HostId
from gossip.core.text import printable
from gossip.core.views.models import MemberView, find_policy
from gossip.core.views.selection import Query, Service, Tier, is_tag_in_scope
from gossip.core.views.services import list_instances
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
    exhausted = []
    remaining = []
    for service in sorted(services):
        specific = _list_specific_services(service, [*hosts, *away])
        verdicts = [
            _judge_health(view, service, lost.get(view.host_id, ()), specific)
            for view in hosts
            if _provides(view, service)
        ]
        uncounted = [_judge_health(view, service, (), specific) for view in away if _provides(view, service)]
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
    return sentences


def _provides(view: MemberView, service: str) -> bool:
    """Return whether a host has the tag that `service` names, as `redis` or as `role=cache`."""
    return any(is_tag_in_scope(name, value, [service]) for name, value in view.tags.items())


def _list_specific_services(service: str, hosts: Sequence[MemberView]) -> list[Service]:
    """Return the named services that run only on hosts that provide `service`."""
    if not any(view.fallback or view.fallback_failed for view in hosts):  # then they decide nothing
        return []
    return [
        named
        for named in find_policy(hosts).services
        if all(_provides(each.member, service) for each in list_instances(named, hosts))
    ]


def _judge_health(
    view: MemberView, service: str, outages: Sequence[Outage], specific: Sequence[Service]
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
    return _judge_by_fallback(view, specific, {name for name, value in tags if parse_port(value) is not None})


def _judge_by_fallback(view: MemberView, services: Sequence[Service], port_tags: Set[str]) -> bool | None:
    """Judge a host by its instances of `services`, or only by those at `port_tags` if there are any.

    Each port must pass some check, because one port says nothing about another.
    """
    instances = [
        (named.name, each)
        for named in services
        for each in list_instances(named, [view])
        if each.port_tag in port_tags or (each.port_tag and not port_tags)
    ]
    if any(name in (view.fallback_failed or ()) for name, _ in instances):
        return False
    passing = {each.port_tag for _, each in instances if each.is_fallback}
    if passing and all(each.port_tag in passing for _, each in instances):
        return True
    return None
