"""How many hosts still provide the services that outages affect, for alerts and the web UI.

A host can serve without its node. So a host whose node is lost counts as healthy if one of this node's
fallback checks lists it, and as unhealthy only if that check fails. Otherwise its health is unknown.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from gossip.common.presentation.outage import HostViews, Outage, OutageKind
from gossip.common.presentation.outage_text import SERVICES_MAX, Escaper
from gossip.core.host import HostId
from gossip.core.text import printable
from gossip.core.views.models import MemberView
from gossip.core.views.selection import Query, Tier, is_tag_in_scope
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
        verdicts = [
            _judge_health(view, service, lost.get(view.host_id, ()))
            for view in hosts
            if _provides(view, service)
        ]
        uncounted = [_judge_health(view, service, ()) for view in away if _provides(view, service)]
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


def _judge_health(view: MemberView, service: str, outages: Sequence[Outage]) -> bool | None:
    """Return whether a host with these `outages` is healthy for `service`, or None if that is unknown."""
    tags = tuple(tag for tag in view.tags.items() if is_tag_in_scope(*tag, [service]))
    base, impairments = view.availability
    scopes = [each.scopes.get(view.host_id) for each in outages if each.check]
    scopes += [each.affects for each in impairments]
    if view.drained is not None or any(Query(tags).is_affected(scope, view.tags) for scope in scopes):
        return False
    if base is Tier.HEALTHY and all(each.check for each in outages):
        return True
    if view.fallback:  # a passing check of one port says nothing about another
        ports = {name for name, value in tags if parse_port(value) is not None}
        checked = {tag for port_tags in view.fallback.values() for tag in port_tags}
        return True if ports <= checked else None
    return False if view.fallback_failed else None
