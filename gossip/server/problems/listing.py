"""The list of a node's current problems, which `status`, `doctor`, the web UI and the metrics show.

The list has two sources. The node tracks its own problems (`NodeApi.own_problems`), and /readyz reports the
first critical one. The problems of hosts, including the node's own host, are derived here from the members.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from time import time
from typing import TYPE_CHECKING, Final, get_args

from msgspec.structs import replace

from gossip.common.presentation import member_text, outage_text
from gossip.common.presentation.member_text import Label
from gossip.common.presentation.outage import Outage, OutageKind
from gossip.common.presentation.phrases import escape_cause, escape_text
from gossip.common.presentation.uninformed import describe_uninformed, is_uninformed
from gossip.common.util.program import operator_command
from gossip.common.util.slices import in_slices
from gossip.core.membership.bindings import CONTRADICTS_CERTIFICATE
from gossip.core.text import format_count
from gossip.core.views.models import MemberView
from gossip.core.wire.health_tags import OTHER_CHECKS, FailingCheck
from gossip.server.api import NodeApi, Problem, ProblemSeverity
from gossip.server.problems.announcements import (
    ANNOUNCED,
    OWN_ANNOUNCED,
    describe_announcements,
    drop_repeated_announcements,
)
from gossip.server.problems.cluster_state import ClusterState, read_alerting_state
from gossip.server.problems.own_problems import OTHER_HOSTS, OWN_TOPICS
from gossip.server.problems.remedies import NETWORK_REASONS, find_peer_remedy, quote_command

if TYPE_CHECKING:
    from gossip.common.presentation.service_report import ServiceReport

LOSS_KINDS: Final = ("member_dead", "partitioned")  # critical if the node has lost its seeds in this way
_NAME_CONFLICTS_MAX: Final = 10
# These remedies are templates for `_format_remedy`, because the program's name is not known at import time.
_CHECK_REMEDY: Final = "repair the service or its check; `{program} checks` on the host reruns it"
_PEER_CHECK_REMEDY: Final = "repair the service or its check; `{program} checks --on HOST` shows its result"
_OUTAGES: Final[Mapping[OutageKind, tuple[str, str]]] = {
    OutageKind.DEAD: ("member_dead", "check the host, its network and its gossipd"),
    OutageKind.STOPPED: ("member_dead", "look in the host's log for the cause, and start gossipd"),
    OutageKind.UNRESPONSIVE: ("member_dead", "check the power and the network that these hosts share"),
    OutageKind.PARTITIONED: (
        "partitioned",
        "this node may itself be partitioned: check its network, and ask another host",
    ),
    OutageKind.FLAPPING: ("member_flapping", "look for a crash loop, a faulty link or overload"),
    OutageKind.BANNED: ("member_banned", "find out which program runs at that address"),
    OutageKind.UNHEALTHY: ("member_unhealthy", _PEER_CHECK_REMEDY),
    OutageKind.ABSENT: ("member_absent", "start the host or its gossipd"),
}
# The conditions of other hosts that are not outages.
_CONDITIONS: Final[Mapping[Label, tuple[str, str]]] = {
    Label.UNREACHABLE: ("member_unreachable", "look for a firewall or a broken link between the hosts"),
    Label.DISTRUSTED: ("member_distrusted", "check the host's clock, and which program runs at its address"),
    Label.STARTING: ("member_starting", "wait until the health checks pass"),
    Label.DRAINED: ("member_drained", "when the work is done, run `{program} undrain` on the host"),
    Label.BLOCKED: ("member_blocked", "to admit it again, run `{program} unblock ADDRESS`"),
    Label.MISSING: ("member_dead", "if a host will not return, run `{program} retire NAME`"),
}
# Every kind of problem, with the topic under which `doctor` lists it.
TOPICS: Final = {
    **OWN_TOPICS,
    "check_failing": "health",
    "starting": "health",
    "drained": "drain",
    "name_conflict": "names",
    "service_unhealthy": OTHER_HOSTS,
    "service_fallback": OTHER_HOSTS,
    ANNOUNCED: OTHER_HOSTS,
    OWN_ANNOUNCED: "notify",
    **{kind: OTHER_HOSTS for kind, _ in (*_OUTAGES.values(), *_CONDITIONS.values())},
}


def list_problems(node: NodeApi, host_problems: Iterable[Problem]) -> list[Problem]:
    """Return all of a node's problems, the most severe first. `find_host_problems` gives `host_problems`.

    They are a parameter because they take time in a large cluster, so that a caller may want to cache them.
    """
    ranks = get_args(ProblemSeverity)
    problems = drop_repeated_announcements(_drop_symptoms(node, [*host_problems]))
    return sorted(problems, key=lambda each: ranks.index(each.severity))


def read_problems(node: NodeApi) -> list[Problem]:
    """Return `list_problems` for a regular reader, looking at the hosts only after one has changed."""
    directory = node.directory
    of_hosts = directory.remember(
        ("problems", node.status().is_partitioned),
        directory.revision,
        lambda: find_host_problems(read_alerting_state(node, time(), directory.list_everyone())),
        lambda found: sum(len(str(each)) for each in found),
    )
    return list_problems(node, of_hosts)


def _drop_symptoms(node: NodeApi, of_hosts: list[Problem]) -> list[Problem]:
    """Join the problems of hosts and of the node, without those that the other list explains."""
    own = node.own_problems()
    if any(each.kind == "certificate" for each in own):  # members only seem dead if they reject this node
        return [*(each for each in of_hosts if not each.reason.startswith("tls_")), *own]
    seeds = [each for each in own if each.kind == "seed_failing" and each.severity == "critical"]
    if seeds and of_hosts and of_hosts[0].kind in LOSS_KINDS:
        dead = {view.address for view in node.dead()}
        if symptoms := [each for each in seeds if each.subject in dead]:  # the outage leaves the node alone
            cause = replace(of_hosts[0], severity="critical", readyz=symptoms[0].readyz)
            return [cause, *of_hosts[1:], *(each for each in own if each not in symptoms)]
    return [*of_hosts, *own]


def find_host_problems(state: ClusterState) -> list[Problem]:
    """Return one problem per outage, in their order, and then the other problems of hosts. May yield."""
    own = next(view for view in state.members if view.is_own)
    reasons = _list_own_reasons(own, state.own_checks)
    found = [_describe_outage(each, own, reasons) for each in in_slices(state.outages)]
    check_remedy = _format_remedy(_CHECK_REMEDY)
    if unnamed := outage_text.count_unnamed_checks(state.outages):
        kind = "check_failing" if own.more_failing else "member_unhealthy"
        summary = outage_text.format_more_checks(unnamed)
        detail = reasons[OTHER_CHECKS]
        found.append(Problem(kind, "error", "", summary, detail, check_remedy, since=int(state.wall)))
    covered = {each.subject for each in found if each.kind == "check_failing"}
    found += [each for each in _find_own_checks(own, reasons, state.wall) if each.subject not in covered]
    if own.more_failing and not any(each.kind == "check_failing" for each in found):
        summary = f"{format_count(own.more_failing, 'health check fails', 'health checks fail')} on this host"
        detail = reasons[OTHER_CHECKS] or "their names do not fit in its record"
        found.append(
            Problem("check_failing", "error", "", summary, detail, check_remedy, own.unhealthy_since)
        )
    if own.drained is not None:
        found.append(_describe_own_drain(own, state))
    conflicts = member_text.find_name_conflicts(state.members)
    for name, addresses in islice(conflicts.items(), _NAME_CONFLICTS_MAX):
        summary = f"{len(addresses)} members are named {escape_text(name)}"
        detail = outage_text.list_names(addresses)
        remedy = "give each node a unique node.name"
        since = max(view.started or 0 for view in state.members if view.name == name) or None
        found.append(Problem("name_conflict", "error", name, summary, detail, remedy, since))
    return [*found, *_find_service_problems(state), *describe_announcements(state), *_find_conditions(state)]


def _list_own_reasons(own: MemberView, checks: Sequence[FailingCheck]) -> dict[str, str]:
    """Return the whole, escaped reason of each of this host's failing `checks`, by name.

    The placeholders for checks without room in the record get the names and reasons of those checks.
    """
    reasons = {check.name: escape_cause(check.why) for check in checks}
    named = {check.name for check in (*own.failing, *own.starting)}
    unnamed = {escape_text(name): why for name, why in reasons.items() if name not in named}
    placeholders = ("", OTHER_CHECKS, member_text.UNNAMED_CHECK)
    return dict.fromkeys(placeholders, member_text.format_failing_checks(unnamed)) | reasons


def _find_service_problems(state: ClusterState) -> Iterator[Problem]:
    """Yield a problem for each service that has no healthy instance, or depends on its fallback check."""
    for report in state.services:
        if not report.healthy:
            yield _describe_unhealthy_service(report, state.tombstones)
        elif report.fallback:
            instances = format_count(report.fallback, "instance", "instances")
            summary = f"Service {report.name} lists {instances} only by its fallback check"
            names = {each.member: escape_text(each.name) for each in report.instances if each.is_fallback}
            detail = outage_text.list_names([*names.values()])
            remedy = (
                "start gossipd on these hosts, or repair the connection to its port; "
                f"to take a stopped host out of service, run {quote_command('retire NAME')}"
            )
            yield Problem("service_fallback", "warning", report.name, summary, detail, remedy)


def _describe_unhealthy_service(report: ServiceReport, tombstones: Sequence[MemberView]) -> Problem:
    from gossip.common.presentation.service_report import advise_on_lost_nodes  # most nodes have no service

    summary = f"Service {report.name} has no healthy instance"
    detail = report.summary
    see_instances = f"{quote_command(f'services {report.name}')} shows what is wrong with each instance"
    if report.rivals:
        summary = f"Service {report.name} allows a single host, but {len(report.rivals)} qualify"
        remedy = "demote, drain or retire all but one of them"
    elif advice := advise_on_lost_nodes(report, tombstones):
        remedy = advice
        if any(each.health not in ("left", "dead") for each in report.instances):
            remedy = f"{see_instances}; {advice}"
    elif report.instances:
        remedy = see_instances
    elif report.portless:
        remedy = (
            f"if a role check sets the tag, {quote_command('checks --on HOST')} shows why it fails; "
            "if none does, the tag is missing, holds no port number, or is misspelt in port_tag"
        )
    elif report.former:
        remedy = f"{quote_command('members')} shows what has happened to each host"
    else:
        detail = f"no member matches {escape_text(report.query)}"
        remedy = f"start a host with these tags, or correct services.{report.name}"
    return Problem("service_unhealthy", "error", report.name, summary, detail, remedy)


def _format_remedy(template: str) -> str:
    return template.format(program=operator_command())


def _describe_outage(outage: Outage, own: MemberView, own_reasons: Mapping[str, str]) -> Problem:
    """Describe an outage in the sentence of its alert. A check that fails on this host has its own kind."""
    kind, template = _OUTAGES[outage.kind]
    remedy = _format_remedy(template)
    summary = outage_text.format_outage(outage)
    if outage.check and any(view.is_own for view in outage.hosts):
        kind = "check_failing"
        remedy = _format_remedy(_CHECK_REMEDY)
        summary = outage_text.format_outage(outage._replace(local_reason=own_reasons.get(outage.check, "")))
        if own.host_id not in outage.scopes:  # otherwise the sentence gives the scope
            summary += " This host is out of service."
    reasons = {view.blacklisted or "" for view in outage.hosts}
    reason = reasons.pop() if kind == "member_dead" and len(reasons) == 1 else ""
    if reason not in NETWORK_REASONS:  # the hosts reply, so their power and network are not at fault
        remedy = find_peer_remedy(reason) or remedy
    elif all(view.accepts_connections for view in outage.hosts):
        remedy = "look for a stopped, swapping or overloaded process on the host, and restart gossipd"
    if kind in ("member_dead", "member_absent") and len(outage.hosts) == 1:
        # By address, because a name is not safe to paste.
        remedy += f"; if it will not return, run {quote_command(f'retire {outage.hosts[0].address}')}"
        if outage.hosts[0].fallback:
            remedy += ", which also ends the traffic that it gets by a fallback check"
    if abandoned := [view for view in outage.hosts if view.abandoned_services]:
        names = outage_text.abbreviate_names(
            [outage_text.format_host_name(view, escape_text) for view in abandoned]
        )
        remedy += (
            f"; the fallback check of {names} was given up, so only a node's return brings its host back"
        )
    if any(view.blacklisted == CONTRADICTS_CERTIFICATE for view in outage.hosts):
        remedy = "treat the host as compromised"
    subject = outage.check or outage_text.format_affected(outage)
    return Problem(kind, "error", subject, summary, "", remedy, since=int(outage.since), reason=reason)


def _find_own_checks(own: MemberView, reasons: Mapping[str, str], wall: float) -> Iterator[Problem]:
    """Describe this host's checks that do not pass. Within a drain or the start-up, they are warnings."""
    waiting = {check.name: check for check in own.starting}
    failing = {check.name: check for check in own.failing}
    for name, check in sorted((waiting | failing).items()):
        subject = f"Health check {escape_text(name)}" if name else "A health check"
        why = reasons.get(name) or escape_text(check.why)
        effect = _describe_effect(check)
        detail = "; ".join(filter(None, [why, effect]))
        since = int(min(wall, check.since))
        if name not in failing and not why:
            remedy = "wait until the check passes"
            yield Problem("starting", "warning", name, f"{subject} has not passed yet", detail, remedy, since)
            continue
        is_expected = own.drained is not None or name not in failing
        severity: ProblemSeverity = "warning" if is_expected else "error"
        summary = f"{subject} {'has not passed since the start' if name in waiting else 'fails'}"
        yield Problem("check_failing", severity, name, summary, detail, _format_remedy(_CHECK_REMEDY), since)


def _describe_effect(check: FailingCheck) -> str:
    """Say which services a failing or starting check takes out of service."""
    if check.affects is None:
        return "this host is out of service"
    if not check.affects:
        return "this takes no host out of service"
    return f"this host is out of service for {member_text.join_with_and(check.affects)}"


def list_drain_warnings(
    members: Sequence[MemberView], tombstones: Sequence[MemberView] = (), drained_s: float = 0.0
) -> list[str]:
    """Say which traffic a drain that is `drained_s` old does not move, as the drained node sees it."""
    tags = next(view.tags for view in members if view.is_own)
    uninformed = [view for view in tombstones if is_uninformed(view, tags, drained_s)]
    presumed = [view for view in tombstones if view.presumed]
    warnings = [member_text.describe_remaining_traffic(members, presumed), describe_uninformed(uninformed)]
    if any(view.services for view in members if view.is_own):
        from gossip.common.presentation.service_report import describe_unserved

        warnings += describe_unserved(
            [*members, *(view for view in tombstones if view.fallback or view.presumed)]
        )
    return [each for each in warnings if each]


def _describe_own_drain(own: MemberView, state: ClusterState) -> Problem:
    """Describe the drain of this host, and whether the host still gets traffic."""
    traffic = "; ".join(list_drain_warnings(state.members, state.tombstones, state.drained_s))
    effect = f"it causes no alerts, but {traffic}" if traffic else "it gets no traffic and causes no alerts"
    summary = f"This host is drained ({escape_text(own.drained)})" if own.drained else "This host is drained"
    remedy = f"when the work is done, run {quote_command('undrain')}"
    return Problem(
        "drained", "warning", own.name or own.address, summary, effect, remedy, own.unhealthy_since
    )


def _find_conditions(state: ClusterState) -> Iterator[Problem]:
    """Yield one warning for each of `_CONDITIONS` that other hosts are in."""
    by_label: dict[Label, list[MemberView]] = {label: [] for label in _CONDITIONS}
    for view in in_slices([*state.members, *state.tombstones]):
        label = member_text.describe_condition(view).label
        if label in by_label and not view.is_own:
            by_label[label].append(view)
    for label, hosts in by_label.items():
        if hosts:
            yield _describe_condition(label, hosts, state.wall)


def _describe_condition(label: Label, hosts: Sequence[MemberView], wall: float) -> Problem:
    """Describe the hosts that have the same condition: the cause if there is one host, else their names."""
    kind, template = _CONDITIONS[label]
    remedy = _format_remedy(template)
    names = [outage_text.format_host_name(view, escape_text) for view in hosts]
    starts = (member_text.find_condition_start(view, None, wall) for view in hosts)
    since = min((int(at) for at in starts if at is not None), default=None)
    word = member_text.format_label(label)
    if len(hosts) > 1:
        summary = f"{len(hosts)} hosts are {word}"
        detail = outage_text.list_names(names)
    else:
        summary = f"{names[0]} is {word}"
        if since is not None:
            summary = f"{names[0]} has been {word} since {member_text.format_time_with_age(since, wall)}"
        detail = escape_text(member_text.describe_condition(hosts[0]).note)
    return Problem(kind, "warning", outage_text.abbreviate_names(names), summary, detail, remedy, since)
