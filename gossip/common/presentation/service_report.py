"""Report each named service with its instances, and why the selection rule leaves an instance out.

The `services` command, `status`, `drain`, the metrics, the web UI and the Consul catalog read these reports.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip.common.presentation import member_text
from gossip.common.presentation.outage_text import abbreviate_names, format_host_name
from gossip.common.presentation.phrases import escape_text
from gossip.common.util.slices import in_slices
from gossip.core.views.fallback import FallbackFailure
from gossip.core.views.models import MemberView, find_policy
from gossip.core.views.selection import Policy, Query, Service, Tier
from gossip.core.views.services import (
    Instance,
    list_claimants,
    list_eligible,
    list_instances,
    select_instances,
)
from gossip.core.wire.address import Address

_REMOVALS: Final = {
    "left": "left",
    "dead": "died",
    "misbehaving": "been blacklisted",
    "blocked": "been blocked",
}


class InstanceReport(Struct, frozen=True, omit_defaults=True):
    """One instance. The field names are keys of `services --json`.

    member: the gossip address of the member that runs it.
    address: `ip:port`, or only the IP if the service has no port tag; `port` is then 0.
    is_listed: whether service discovery returns it.
    health: one word, such as "healthy", "unhealthy", "contested" or "dead". `reason` gives the cause, or "".
    is_fallback: whether only its fallback check lists it. `health` is then that of its node.
    is_impaired: whether it is listed although it is failing, starting or drained, as the settings may ask.
    """

    name: str
    member: str
    address: str
    port_tag: str
    port: int
    is_listed: bool
    health: str
    reason: str
    is_fallback: bool = False
    is_impaired: bool = False


class ServiceReport(Struct, frozen=True, omit_defaults=True):
    """One service. The field names are keys of `services --json`. `summary` is a phrase for people.

    fallback: how many of the `healthy` instances count only because of their fallback check.
    former: if there is no instance, the number of former members that had one, by status.
    fallback_failures: only `services` fills this in, because it changes without any change of a host.
    rivals: the names of the hosts that compete for a `single` service. None of them counts as `healthy`.
    portless: if there is no instance, the names of the members that have the service's tags, but no port.
    """

    name: str
    query: str
    healthy: int
    listed: int
    summary: str
    instances: Sequence[InstanceReport]
    fallback: int = 0
    former: Mapping[str, int] = {}
    fallback_failures: tuple[FallbackFailure, ...] = ()
    rivals: tuple[str, ...] = ()
    portless: tuple[str, ...] = ()


def report_empty_service(
    service: Service, former: Sequence[MemberView] = (), portless: Sequence[MemberView] = ()
) -> ServiceReport:
    """Report a service without instances. Name the `former` members that had one, and the `portless` ones."""
    by_status: dict[str, list[str]] = {}
    for view in former:
        by_status.setdefault(view.status, []).append(format_host_name(view, escape_text))
    causes = []
    for status, names in by_status.items():
        verb = "has" if len(names) == 1 else "have"
        causes.append(f"{abbreviate_names(names)} {verb} {_REMOVALS[status]}")
    if portless:
        verb = "lacks" if len(portless) == 1 else "lack"
        tags = escape_text(" or ".join(service.port_tags))
        causes.append(f"{_abbreviate_hosts(portless)} {verb} the port tag {tags}")
    counts = {status: len(names) for status, names in by_status.items()}
    summary = "; ".join(causes) or "no member matches"
    return ServiceReport(
        service.name, str(service), 0, 0, summary, [], former=counts, portless=_list_names(portless)
    )


def _list_names(hosts: Iterable[MemberView]) -> tuple[str, ...]:
    return tuple(view.name or view.address for view in hosts)


def _abbreviate_hosts(hosts: Iterable[MemberView]) -> str:
    return abbreviate_names([format_host_name(view, escape_text) for view in hosts])


def advise_on_lost_nodes(report: ServiceReport, hosts: Iterable[MemberView]) -> str:
    """Return the remedy for a service's instances whose nodes have left or died, or "" if it needs none.

    It needs one if it has lost all its nodes, or if its fallback check was given up for any of `hosts`.
    """
    if abandoned := [view for view in hosts if report.name in view.abandoned_services]:
        return (
            f"start gossipd on {_abbreviate_hosts(abandoned)}, or repair the connection to its port; "
            "the fallback check was given up there, so only a node's return brings its host back"
        )
    conditions = {each.health for each in report.instances} | report.former.keys()
    if report.healthy or not conditions or conditions - {"left", "dead"}:
        return ""
    if report.listed:
        return "start gossipd on these hosts, or repair the connection to its port"
    lost = "the lost hosts" if report.portless else "these hosts"
    return (
        f"start gossipd on {lost}; without it, an instance is listed only while it passes "
        f"services.{report.name}.fallback_check"
    )


def report_service(
    service: Service, hosts: Sequence[MemberView], policy: Policy, *, declares_check: bool = True
) -> ServiceReport:
    """Report one service, given the hosts that may have instances. May yield.

    Unless the service `declares_check`, its `fallback` is 0: the default check lists only members that run.
    """
    instances = list_instances(service, in_slices(hosts))
    if not instances:
        return report_empty_service(service)
    listed = {(each.member.host_id, each.port_tag) for each in select_instances(service, instances, policy)}
    eligible = list_eligible(service, instances, policy)
    healthy = sum(each.is_healthy for each in eligible)
    claimants = list_claimants(service, instances, policy) if service.single else []
    # Two failing hosts that only `fail_open` would list need a repair, not a demotion.
    rivals = claimants if len(claimants) > 1 and any(each.is_qualified for each in instances) else []
    rows = []
    for each in in_slices(instances):
        row = _report_instance(service, each, is_listed=(each.member.host_id, each.port_tag) in listed)
        rows.append(_explain_rivalry(row, each, claimants) if service.single and each.is_qualified else row)
    summary = f"{_abbreviate_hosts(rivals)} compete" if rivals else f"{healthy} of {len(rows)} healthy"
    if fallback := sum(declares_check and each.is_fallback for each in eligible):
        summary += f", {fallback} only by the fallback check"
    if not listed:
        summary += ", so discovery returns nothing"
    elif len(listed) > healthy:
        summary += f", but discovery returns {len(listed)}"
    return ServiceReport(
        service.name, str(service), healthy, len(listed), summary, rows, fallback, rivals=_list_names(rivals)
    )


def _explain_rivalry(
    row: InstanceReport, instance: Instance[MemberView], claimants: Sequence[MemberView]
) -> InstanceReport:
    """Return the row of a `single` service's qualified instance, naming any hosts that keep it out."""
    others = [view for view in claimants if view is not instance.member]
    if not others:
        return row
    relation = "competes with" if len(others) < len(claimants) else "outranked by"
    health = "contested" if row.health == "healthy" else row.health
    names = abbreviate_names(_list_names(others))
    return replace(row, health=health, reason=f"{relation} {names}", is_fallback=False)


def _report_instance(service: Service, instance: Instance[MemberView], *, is_listed: bool) -> InstanceReport:
    view = instance.member
    host = view.entry.address.host
    health, reason = _describe_health(service, instance)
    return InstanceReport(
        name=view.name or view.address,
        member=view.address,
        address=str(Address(host, instance.port)) if instance.port else host,
        port_tag=instance.port_tag,
        port=instance.port,
        is_listed=is_listed,
        health=health,
        reason=reason,
        is_fallback=instance.is_fallback,
        is_impaired=is_listed and instance.is_impaired,
    )


def _describe_health(service: Service, instance: Instance[MemberView]) -> tuple[str, str]:
    """Return a word for an instance's tier, and the cause. Checks for other services are omitted.

    Neither text contains an age, so both change only when the facts do.
    """
    view = instance.member
    if instance.is_fallback and view.unreachable_s is not None:
        return _name_node_condition(view), "its node cannot be reached from here, but the instance can"
    if instance.is_fallback:
        return _name_node_condition(view), "only its fallback check keeps it in service"
    if view.tombstone_status == "left" and instance.tier is Tier.EXCLUDED:  # another instance passes
        return "left", ""
    if view.status == "dead" or view.is_banned:
        word = "blacklisted" if view.status == "misbehaving" else view.status
        return word, member_text.describe_tombstone(view).note
    query = Query(service.tags, (instance.port_tag,))
    match instance.tier:
        case Tier.HEALTHY:
            return "healthy", ""
        case Tier.DEGRADED if view.flapping_s is not None:
            return "flapping", "keeps dying or pausing"
        case Tier.DEGRADED:
            return "unreachable", "no direct connection from this node"
        case Tier.UNHEALTHY:
            failing = {
                check.name: check.why for check in view.failing if query.is_affected(check.affects, view.tags)
            }
            cause = member_text.format_failing_checks(failing, view.more_failing)
            return "unhealthy", cause or view.unhealthy_reason or ""
        case Tier.DEPARTED:
            return "left", ""
        case Tier.DRAINED:
            return "drained", view.drained or ""
        case Tier.EXCLUDED:
            names = [
                check.name or "health checks"
                for check in view.starting
                if query.is_affected(check.affects, view.tags)
            ]
            return "starting", f"waiting for {member_text.join_with_and(names)}"


def _name_node_condition(view: MemberView) -> str:
    """Return the word for why gossip cannot vouch for a host."""
    if view.tombstone_status:
        return view.tombstone_status
    if view.unconfirmed:
        return "unconfirmed"
    return "unreachable" if view.flapping_s is None else "flapping"


def describe_unserved(members: Sequence[MemberView]) -> Iterator[str]:
    """Yield a phrase for each service of a drained node's own host that has no healthy instance elsewhere."""
    own = next(view.address for view in members if view.is_own)
    policy = find_policy(members)
    for service in policy.services:
        report = report_service(service, members, policy)
        local = [each for each in report.instances if each.member == own]
        if local and not report.healthy:
            effect = "only unhealthy hosts get its traffic" if report.listed else "discovery returns no host"
            if any(each.is_listed for each in local):
                effect = "this host still gets its traffic"
            yield f"service {report.name} has no other healthy instance, so {effect}"
