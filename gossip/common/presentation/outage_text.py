"""Sentences about outages, shared by alerts, the web UI and the shell so that all three agree.

Names, tags and check output are chosen by members and cannot be trusted. Every such string passes through
`printable`, or the `escape` argument, with which a caller can also keep a chat from turning it into a link.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from gossip.common.presentation import member_text
from gossip.common.presentation.member_text import Label
from gossip.common.presentation.outage import (
    Outage,
    OutageKind,
    find_covering_domain,
    find_failure_domains,
)
from gossip.common.presentation.problem_text import describe_problem
from gossip.core.text import format_count, printable
from gossip.core.views.models import MemberView
from gossip.core.wire.health_tags import MAX_REASON_CHARS
from gossip.core.wire.problem_names import ProblemName, parse_problem_name

_MAX_NAMED_HOSTS: Final = 4  # in a headline or title
_MAX_LISTED_HOSTS: Final = 10  # in a list of hosts
_MAX_LIST_BYTES: Final = 450  # so that a sentence with two lists fits every receiver's size limit
SERVICES_MAX: Final = 3  # roles or other services in one sentence
type Escaper = Callable[..., str]  # makes untrusted text safe to show; takes an optional maximum length


def format_outage(outage: Outage, escape: Escaper = printable, *, identify_host: bool = False) -> str:
    """Describe an outage: "Rack c has been unresponsive since 18:40 UTC: db-2, web-2."

    With `identify_host`, the name of a single affected host is followed by its role and address.
    """
    if name := parse_problem_name(outage.check):
        since = member_text.format_time_with_age(outage.since, outage.wall)
        return f"{format_announced_problem(outage, name, escape)}. It began at {since}."
    headline, details = describe_outage(outage, escape, identify_host=identify_host)
    if not details:
        return f"{headline}."
    if outage.kind == OutageKind.STOPPED or (outage.kind == OutageKind.FLAPPING and len(outage.hosts) == 1):
        return member_text.end_sentence(f"{headline}. {capitalize_first(details)}")
    return member_text.end_sentence(f"{headline}: {details}")


def format_announced_problem(outage: Outage, name: ProblemName, escape: Escaper = printable) -> str:
    """Return "lb-1: service shop has no healthy instance (0 of 3 healthy)"."""
    text = f"{format_host_list(outage, escape)}: {describe_problem(name, escape).trouble}"
    if not outage.reason:
        return text
    is_common = all(
        member_text.find_alert_reason(view, outage.check) == outage.reason for view in outage.hosts
    )
    return f"{text} ({'' if is_common else 'for example, '}{escape(outage.reason, MAX_REASON_CHARS)})"


def describe_outage(
    outage: Outage, escape: Escaper = printable, *, identify_host: bool = False
) -> tuple[str, str]:
    """Return a headline (who, what, since when) and details (which hosts or why), which may be "".

    The details of an outage of several hosts begin with a host's name, unless its kind is STOPPED.
    """
    kind = outage.kind
    hosts = outage.hosts
    is_one = len(hosts) == 1
    since = f"since {member_text.format_time_with_age(outage.since, outage.wall)}"
    names = "" if is_one else format_host_list(outage, escape)
    if not is_one:
        is_all = len(hosts) == outage.total_hosts
        who = f"all {len(hosts)} hosts" if is_all else f"{len(hosts)} of {outage.total_hosts} hosts"
    elif identify_host:
        who = _format_host_identity(hosts[0], escape)
    else:
        who = format_host_name(hosts[0], escape, outage.ambiguous_names)
    domain = escape(outage.failure_domain)
    if kind == OutageKind.UNHEALTHY:
        why = outage.local_reason or escape(outage.reason, MAX_REASON_CHARS)
        state = "flapping" if outage.is_flapping else "failing"
        details = f"{names}. Reason: {why}" if names and why else names or why
        details = member_text.add_scope(details, _escape_scope(outage.affects, escape))
        return f"{_format_check_subject(outage, escape)} been {state} on {who} {since}", details
    if kind == OutageKind.PARTITIONED:
        survivors, is_plural = _format_survivors(outage, escape)
        target = who if is_one else f"{len(hosts)} other hosts"
        return f"{survivors} {'have' if is_plural else 'has'} been unable to reach {target} {since}", names
    if kind == OutageKind.STOPPED:
        where = f"in {domain}" if domain else f"on {who}"
        details = "the host is still up" if is_one else f"the hosts are still up: {names}"
        return f"gossipd {where} has been dead {since}", details
    if kind == OutageKind.ABSENT:
        left = f"left the cluster at {member_text.format_time_with_age(outage.since, outage.wall)}"
        subject = who if is_one else capitalize_first(domain or who)
        return f"{subject} {left} and {'has' if is_one or domain else 'have'} not returned", names
    state = "unresponsive" if kind == OutageKind.UNRESPONSIVE else member_text.format_label(Label(kind))
    if is_one:
        is_dead_now = kind == OutageKind.FLAPPING and outage.reason
        details = f"it is currently dead ({outage.reason})" if is_dead_now else outage.reason
        return f"{who} has been {state} {since}", details
    if domain:
        return f"{capitalize_first(domain)} has been {state} {since}", names
    return f"{capitalize_first(who)} have been {state} {since}", names


def _escape_scope(affects: Sequence[str] | None, escape: Escaper) -> list[str] | None:
    """Return a check's scope with its first few services escaped, and a count of the rest."""
    if affects is None:
        return None
    omitted = len(affects) - SERVICES_MAX
    return [*map(escape, affects[:SERVICES_MAX]), *([f"{omitted} more"] if omitted > 0 else [])]


def _format_check_subject(outage: Outage, escape: Escaper) -> str:
    """Return "Health check web has", or a count of the checks whose names did not fit in the records."""
    number = sum(view.more_failing for view in outage.hosts)
    if outage.check != member_text.UNNAMED_CHECK or not number:
        return f"Health check {escape(outage.check)} has"
    if any(view.failing for view in outage.hosts):
        return format_count(number, "more health check has", "more health checks have")
    return "A health check has" if number == 1 else f"{number} health checks have"


def format_host_list(outage: Outage, escape: Escaper = printable) -> str:
    """List the affected hosts, and up to two failure domains that contain only some of them."""
    names = list_names([format_host_name(view, escape, outage.ambiguous_names) for view in outage.hosts])
    if outage.failure_domain or not outage.failure_domains or outage.check:
        return names
    domains = " and ".join([*map(escape, outage.failure_domains)][:2])
    return f"{names}. This includes every host in {domains}"


def list_names(names: Sequence[str], max_bytes: int = _MAX_LIST_BYTES) -> str:
    """Join up to ten names with commas, and count the rest: "a, b, c and 5 more".

    Fewer are listed if they would take more than `max_bytes` in UTF-8, but always at least one.
    """
    listed = [*names[:_MAX_LISTED_HOSTS]]
    while len(listed) > 1 and len(", ".join(listed).encode()) > max_bytes:
        listed.pop()
    omitted = len(names) - len(listed)
    return ", ".join(listed) + (f" and {omitted} more" if omitted else "")


def count_unnamed_checks(outages: Collection[Outage]) -> int:
    """Count failing checks that no outage covers, because their names did not fit in a record."""
    hosts = {view.host_id: view for each in outages if each.check for view in each.hosts}
    covered = {
        view.host_id for each in outages if each.check == member_text.UNNAMED_CHECK for view in each.hosts
    }
    return sum(view.more_failing for address, view in hosts.items() if address not in covered)


def format_more_checks(number: int, state: str = "failing") -> str:
    """Return "2 more health checks are failing.", with the given `state`, or "" if `number` is 0."""
    if not number:
        return ""
    return f"{format_count(number, 'more health check is', 'more health checks are')} {state}."


def format_recovery(outage: Outage, lasted: str, escape: Escaper = printable) -> str:
    """Return a sentence saying that an outage has ended after the duration `lasted`."""
    hosts = outage.hosts
    names = list_names([format_host_name(view, escape, outage.ambiguous_names) for view in hosts])
    if name := parse_problem_name(outage.check):
        return f"{names}: {describe_problem(name, escape).recovery}. The problem lasted {lasted}."
    domain = "" if outage.check else escape(outage.failure_domain)
    is_one = len(hosts) == 1
    who = names if is_one else domain or f"{len(hosts)} hosts"
    end = f"after {lasted}." if is_one else f"after {lasted}: {names}."
    if outage.check == member_text.UNNAMED_CHECK:
        other = "other " if any(view.failing for view in hosts) else ""
        return f"All {other}health checks are passing again on {who} {end}"
    if outage.check:
        return f"Health check {escape(outage.check)} is passing again on {who} {end}"
    if outage.kind == OutageKind.PARTITIONED:
        survivors, _ = _format_survivors(outage, escape)
        return f"{survivors} can reach {who} again {end}"
    subject = capitalize_first(who) if domain else who
    return f"{subject} {'is' if is_one or domain else 'are'} back {end}"


def _format_survivors(outage: Outage, escape: Escaper) -> tuple[str, bool]:
    """Name the unaffected hosts, by their failure domain if possible. Also return whether that is plural."""
    survivors = sorted(outage.survivors, key=lambda view: view.entry.address.sort_key)
    if domain := find_covering_domain(find_failure_domains(survivors, outage.hosts), survivors):
        return capitalize_first(escape(domain)), False
    names = list_names([format_host_name(view, escape, outage.ambiguous_names) for view in survivors])
    return (names, False) if len(survivors) == 1 else (f"{len(survivors)} hosts ({names})", True)


def format_affected(outage: Outage) -> str:
    """Summarise an outage for a title: its failure domains, then the affected hosts outside them."""
    placed = {view.host_id for there in outage.failure_domains.values() for view in there}
    rest = [view for view in outage.hosts if view.host_id not in placed]
    names = [format_host_name(view, printable, outage.ambiguous_names) for view in rest]
    return abbreviate_names([*map(printable, outage.failure_domains), *names])


def abbreviate_names(names: Sequence[str]) -> str:
    """Join up to four names. A longer list is shortened to "a, b, c and 5 others"."""
    if len(names) > _MAX_NAMED_HOSTS:
        names = [*names[: _MAX_NAMED_HOSTS - 1], f"{len(names) - _MAX_NAMED_HOSTS + 1} others"]
    return member_text.join_with_and(names)


def format_host_name(
    view: MemberView, escape: Escaper = printable, ambiguous_names: Collection[str] = ()
) -> str:
    """Return a host's name, with its address if the name is ambiguous, or else only the address."""
    if not view.name:
        return view.address
    return f"{escape(view.name)} ({view.address})" if view.name in ambiguous_names else escape(view.name)


def capitalize_first(text: str) -> str:
    """Capitalise the first character and, unlike `str.capitalize`, leave the rest unchanged."""
    return text[:1].upper() + text[1:]


def _format_host_identity(view: MemberView, escape: Escaper) -> str:
    """Return "web-1 (role web, 10.0.0.5:5001)", without the parts that the host does not have."""
    role = escape(view.tags.get("role", ""))
    facts = ", ".join(filter(None, [role and f"role {role}", view.name and view.address]))
    name = format_host_name(view, escape)
    return f"{name} ({facts})" if facts else name


def format_host_details(outage: Outage) -> str:
    """Return a sentence with the role and address of a single affected host; "" for several."""
    if len(outage.hosts) > 1:
        return ""
    (view,) = outage.hosts
    role = printable(view.tags.get("role", ""))
    if not view.name or view.name in outage.ambiguous_names:
        return role and f"Role: {role}."
    return f"Role: {role}. Address: {view.address}." if role else f"Address: {view.address}."
