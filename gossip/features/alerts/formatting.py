"""Write an alert: text that names the cause of an outage, and the same facts as fields for programs.

The sentences come from the same code as those of `status` and the web UI. Names and tags are controlled by
members, so they are shortened and escaped: in a chat they must not become mentions, links or markup.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from gossip.common.config.receivers import ALERT_TEXT_MAX_BYTES
from gossip.common.presentation import member_text, outage, outage_text
from gossip.common.presentation.capacity import format_remaining_capacity
from gossip.common.presentation.outage import HostProblem, Outage
from gossip.common.presentation.problem_text import describe_problem
from gossip.core.host import HostId, address_of
from gossip.core.text import escape_for_chat, format_count
from gossip.core.views.check_rules import list_unexcused_checks
from gossip.core.views.models import MemberView, find_successor
from gossip.core.wire.problem_names import parse_problem_name
from gossip.features.alerts.incidents import Incident
from gossip.features.alerts.scheduler import PendingAlert

_LISTED_MAX: Final = 100  # hosts in the JSON payload
_RESERVED_BYTES: Final = 600  # for a reminder's prefix and sender, and the counts of omitted items
_SUPPRESSED_NAMES_BYTES: Final = 170  # part of the reserved bytes


class AlertMessage(NamedTuple):
    """An alert as human-readable `text`, and as `fields` for the JSON payload."""

    text: str
    fields: Mapping[str, object]


class AlertContext(NamedTuple):
    """The sender's view of the cluster. `wall` is the Unix time; `history_of` returns a member's history."""

    members: Sequence[MemberView]
    wall: float
    tombstones: Sequence[MemberView] = ()  # dead and departed members
    history_of: outage.HistoryLookup = lambda _: ()


def compose_alert(alert: PendingAlert, context: AlertContext) -> AlertMessage:
    """Return the text and the payload fields for `alert`.

    Members that `context` no longer has are omitted. If none remain, the field "machines" is empty, and the
    caller should not send the alert.
    """
    is_back = alert.kind == "back"
    # A dead host may have returned at another address, or been replaced by a host of the same name.
    rows = {view.host_id: view for view in (*context.tombstones, *context.members)}
    concerned = {each.host for each in alert.incidents}
    others = [view for view in context.members if view.host_id not in concerned]
    replacements = {view.host_id: view for view in others if is_back}
    absent = {each.host for each in alert.incidents if each.is_departure and not is_back}
    views = {
        host: view
        if view.tombstone_status != "left" or host in absent
        else find_successor(view, replacements.get)
        for host, view in rows.items()
    }
    # A host that left may have just returned, before its incident was updated.
    known = [
        (each, view)
        for each in alert.incidents
        if (view := views.get(each.host)) and (each.host not in absent or view.tombstone_status == "left")
    ]
    since = min((each.since for each, _ in known), default=context.wall)
    problems = [_host_problem(each, view, alert, context) for each, view in known]
    # In a partition, each side saw the other as lost, so neither side was simply down.
    is_minority = all(each.is_minority for each, _ in known) if is_back else alert.is_minority
    reported = {(each.host.host_id, each.check) for each in problems}
    if alert.kind == "lost":  # describe the whole outage, even if a part was already reported
        seen = outage.find_problems(others, context.tombstones, context.wall, context.history_of)
        seen += outage.find_announced_problems(others, context.wall)
        problems += [
            each
            for each in seen
            if (each.host.host_id, each.check) not in reported and each.check not in each.host.excused
        ]
    if alert.settling:
        problems += _complete_domains(problems, alert.settling, context.members)
    outages = outage.group_outages(
        problems, others, context.tombstones, context.wall, is_isolated=is_minority
    )
    outages = [each for each in outages if any((view.host_id, each.check) in reported for view in each.hosts)]
    if is_back:
        text = _describe_recoveries(outages, [each for each, _ in known])
    else:
        current = [
            row
            for row in rows.values()
            if row.tombstone_status in (None, "dead") or row.host_id in concerned or row.fallback
        ]
        text = _describe_failures(outages, () if is_minority else current, context.tombstones)
    if alert.kind == "again":
        text = f"Unresolved after {member_text.format_rough_duration(context.wall - since)}: {text}"
        if alert.first_sender is not None:
            first_sender = _display_name(alert.first_sender, rows)
            text += f" This is a reminder; {first_sender} was responsible for the first alert."
    if alert.suppressed:
        text += f" {_describe_suppressed(alert.suppressed, rows)}"
    fields = {
        "event": alert.kind,
        "since": datetime.fromtimestamp(since, UTC).isoformat(timespec="seconds"),
        "place": next(iter(outage.find_failure_domains([view for _, view in known], others)), None),
        "machines": [_payload_row(each, view, context) for each, view in known[:_LISTED_MAX]],
        "alive": len(others),
    }
    return AlertMessage(text, fields)


def _complete_domains(
    problems: Sequence[HostProblem], settling: Collection[HostId], members: Sequence[MemberView]
) -> list[HostProblem]:
    """Return a problem for each `settling` host that a failure domain lacks to be back as a whole.

    If web-1 has flapped before its rack loses power, its own recovery alert comes minutes after that of its
    neighbours. Neither alert would then name the rack, although the failure alert did.
    """
    since = {each.host.host_id: each.since for each in problems if not each.check}
    recovered = [view for view in members if view.host_id in since or view.host_id in settling]
    added = []
    for hosts in outage.DomainCensus(members).find_failure_domains(recovered).values():
        if times := [since[view.host_id] for view in hosts if view.host_id in since]:
            added += [HostProblem(view, times[0]) for view in hosts if view.host_id not in since]
    return added


def _host_problem(
    incident: Incident, view: MemberView, alert: PendingAlert, context: AlertContext
) -> HostProblem:
    """Convert one of `alert`'s incidents to the form in which `status` groups and describes problems."""
    if alert.kind == "back" or incident.is_departure:
        return HostProblem(view, incident.since, incident.check)
    history = [*context.history_of(incident.host)]
    flapping_since = outage.find_check_flapping_start(history, incident.check, context.wall)
    if incident.check:
        # A check that passes at the moment is in a failure alert only because it is flapping.
        is_flapping = flapping_since is not None or incident.recovered_at is not None
    else:
        is_flapping = outage.is_host_flapping(view) or incident.is_flapping(alert.refreshed_at)
    affects = outage.find_check_scope(view, history, incident.check)
    return HostProblem(view, flapping_since or incident.since, incident.check, is_flapping, affects)


def _payload_row(incident: Incident, view: MemberView, context: AlertContext) -> dict[str, object]:
    """Return an incident's entry in the payload field "machines"."""
    if incident.check:
        reason = member_text.find_alert_reason(view, incident.check)
    else:
        reason = member_text.describe_condition(view).note
    affects = outage.find_check_scope(view, context.history_of(incident.host), incident.check)
    return {
        "address": view.address,
        "name": view.name or "",
        "service": incident.check or None,
        "why": reason,
        **({} if affects is None else {"affects": [*affects]}),
    }


def _describe_suppressed(suppressed: Mapping[HostId, int], rows: Mapping[HostId, MemberView]) -> str:
    """Return a sentence on the failures that the alert budget held back, given their number per member."""
    total = sum(suppressed.values())
    names = [_display_name(member, rows) for member in suppressed]
    failures = format_count(total, "other failure", "other failures")
    return f"Rate limiting suppressed {failures} on {outage_text.list_names(names, _SUPPRESSED_NAMES_BYTES)}."


def _describe_recoveries(outages: Sequence[Outage], incidents: Sequence[Incident]) -> str:
    """Describe the end of `outages`. The duration runs from the first failure to the last recovery.

    Hosts that are up again but still fail a check are named, so that the alert is no false all-clear.
    """
    hosts = [view for each in outages if not each.check for view in each.hosts]
    unhealthy = [
        outage_text.format_host_name(view, escape_for_chat)
        for view in hosts
        if view.drained is None and (view.more_failing or list_unexcused_checks(view))
    ]
    warnings = [f"Health checks are failing on {outage_text.list_names(unhealthy)}."] if unhealthy else []
    began = min((each.began_at for each in incidents), default=0.0)
    ended = max((each.recovered_at or each.began_at for each in incidents), default=began)
    lasted = member_text.format_rough_duration(ended - began)
    return _fit_sentences(
        outages,
        lambda each: outage_text.format_recovery(each, lasted, escape_for_chat),
        capacity=warnings,
        more=0,
        is_recovery=True,
    )


def _fit_sentences(
    outages: Sequence[Outage],
    describe: Callable[[Outage], str],
    capacity: Sequence[str],
    more: int,
    *,
    is_recovery: bool = False,
) -> str:
    """Describe as many `outages` as fit into any chat's size limit, at least one, and count the rest.

    `capacity` are sentences about the remaining healthy hosts, placed after those about dead hosts. `more`
    counts failing checks that no outage covers.
    """
    sentences: list[str] = []
    capacity_bytes = len(" ".join(capacity).encode())
    room = ALERT_TEXT_MAX_BYTES - _RESERVED_BYTES - capacity_bytes
    omitted_hosts = 0
    for each in outages:
        sentence = describe(each) if room > 0 or not sentences else ""
        room -= len(f" {sentence}".encode())
        if not sentences and room < 0:  # the first outage matters more than the remaining capacity
            capacity = ()
            room += capacity_bytes
        if not sentences or room >= 0:
            sentences.append(sentence)
        elif each.check:
            more += 1
        else:
            omitted_hosts += len(each.hosts)
    hosts_are = format_count(omitted_hosts, "more host is", "more hosts are")
    others = f"{hosts_are} {'back' if is_recovery else 'affected'}." if omitted_hosts else ""
    end = sum(not each.check for each in outages[: len(sentences)]) or 1
    sentences[end:end] = [others, *capacity]
    more_checks = outage_text.format_more_checks(more, "passing again" if is_recovery else "failing")
    return " ".join(filter(None, [*sentences, more_checks]))


def _describe_failures(
    outages: Sequence[Outage], hosts: Sequence[MemberView], tombstones: Sequence[MemberView]
) -> str:
    """Describe the outages, the roles of the affected hosts, and how many of `hosts` still fill them."""
    known: set[HostId] = set()
    remedied: set[str] = set()  # the kinds of problems

    def describe(each: Outage) -> str:
        lost = {view.host_id for view in each.hosts}
        is_first_mention = not lost <= known
        known.update(lost)
        sentence = outage_text.format_outage(each, escape_for_chat, identify_host=is_first_mention)
        if (problem := parse_problem_name(each.check)) and problem.kind not in remedied:
            remedied.add(problem.kind)
            sentence += f" Fix: {describe_problem(problem).remedy}."
        return sentence

    return _fit_sentences(
        outages,
        describe,
        capacity=format_remaining_capacity(outages, hosts, escape_for_chat, tombstones),
        more=outage_text.count_unnamed_checks(outages),
    )


def _display_name(host: HostId, rows: Mapping[HostId, MemberView]) -> str:
    """Return a member's escaped name, or its address if it is not in `rows`."""
    return (
        outage_text.format_host_name(rows[host], escape_for_chat) if host in rows else str(address_of(host))
    )
