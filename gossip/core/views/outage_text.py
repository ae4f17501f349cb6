"""Sentences about outages, shared by alerts, the web UI and the shell so that all three agree.

Names, tags and check output are chosen by members and cannot be trusted. Every such string passes through
the `escape` argument, with which a caller can also keep a chat from turning it into a link.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from gossip.core.text import format_count, printable
from gossip.core.views import member_text
from gossip.core.views.models import MemberView
from gossip.core.views.outage import HostViews, Outage, find_covering_domain, find_failure_domains
from gossip.core.wire.health_tags import MAX_REASON_CHARS

_MAX_NAMED_HOSTS: Final = 4
_ROLES_MAX: Final = 3
Escaper = Callable[..., str]  # makes untrusted text safe to show; takes an optional maximum length


def format_outage(outage: Outage, escape: Escaper = printable) -> str:
    """Return one sentence: "Rack b is cut off since 14:03 UTC: 4 of 12 machines, among them web-5." """
    return member_text.end_sentence(": ".join(filter(None, describe_outage(outage, escape))))


def describe_outage(outage: Outage, escape: Escaper = printable) -> tuple[str, str]:
    """Return a headline (who, what, since when) and details (which hosts or why), which may be ""."""
    kind = outage.kind
    hosts = outage.hosts
    where = format_affected(outage, escape)
    is_one = len(hosts) == 1
    first = format_host_name(hosts[0], escape, outage.ambiguous_names)
    since = f"since {member_text.format_time_with_age(outage.since, outage.wall)}"
    is_all = len(hosts) == outage.total_hosts
    counted = (
        f"all {outage.total_hosts} machines" if is_all else f"{len(hosts)} of {outage.total_hosts} machines"
    )
    if kind == "failing":
        repeatedly = " again and again" if outage.is_flapping else ""
        why = escape(outage.reason, MAX_REASON_CHARS)
        which = why if is_one or is_all else f"{where}{why and f' ({why})'}"
        number = sum(view.more_failing for view in hosts)
        fails = f"{escape(outage.service)} fails"
        if outage.service == member_text.UNNAMED_SERVICE and number:  # the names did not fit in the records
            fails = "A service fails" if number < 2 else f"{number} services fail"
            if any(view.failing for view in hosts):
                fails = format_count(number, "other service fails", "other services fail")
        return f"{fails} on {first if is_one else counted}{repeatedly} {since}", which
    if kind == "silent":
        whom = first if is_one else f"the {len(hosts)} others, such as {first},"
        return f"{_format_survivors(outage, escape)} can't reach {whom} {since}", ""
    if kind == "stopped":
        return f"gossipd on {where} is dead {since}", f"the {'machine runs' if is_one else 'machines run'}"
    if kind == "unsteady":
        come = "comes and goes" if is_one or outage.failure_domain else "come and go"
        return (
            f"{format_subject(outage, escape)} {come} {since}",
            outage.reason and f"just now it {outage.reason}",
        )
    if is_one:
        return f"{first} is {kind} {since}", outage.reason and f"it {outage.reason}"
    if outage.failure_domain:
        return f"{capitalize_first(where)} is {kind} {since}", f"{counted}, among them {first}"
    return f"{counted} are {kind} {since}", where


def count_unnamed_checks(outages: Collection[Outage]) -> int:
    """Count failing checks that no outage covers, because their names did not fit in a record."""
    hosts = {view.address: view for each in outages if each.service for view in each.hosts}
    covered = {
        view.address for each in outages if each.service == member_text.UNNAMED_SERVICE for view in each.hosts
    }
    return sum(view.more_failing for address, view in hosts.items() if address not in covered)


def format_more_services(number: int, singular_verb: str = "fails", plural_verb: str = "fail") -> str:
    """Return "And 2 other services fail.", with the given verb, or "" if `number` is 0."""
    if not number:
        return ""
    return f"And {format_count(number, f'other service {singular_verb}', f'other services {plural_verb}')}."


def format_reconnection(outage: Outage, escape: Escaper = printable) -> str:
    """Return "Rack a reaches rack b again", or "" if the survivors have no short description."""
    domain = find_covering_domain(find_failure_domains(outage.survivors, outage.hosts), outage.survivors)
    if len(outage.survivors) > _MAX_NAMED_HOSTS and not domain:
        return ""
    reach = "reaches" if domain or len(outage.survivors) == 1 else "reach"
    return f"{_format_survivors(outage, escape)} {reach} {format_affected(outage, escape)} again"


def _format_survivors(outage: Outage, escape: Escaper) -> str:
    """Name the unaffected hosts by their failure domain, by their names, or by their number."""
    survivors = sorted(outage.survivors, key=lambda view: view.entry.address.sort_key)
    if domain := find_covering_domain(find_failure_domains(survivors, outage.hosts), survivors):
        return capitalize_first(escape(domain))
    if len(survivors) <= _MAX_NAMED_HOSTS:
        return abbreviate_names(
            [format_host_name(view, escape, outage.ambiguous_names) for view in survivors]
        )
    example = format_host_name(survivors[0], escape, outage.ambiguous_names)
    return f"{len(survivors)} of {outage.total_hosts} machines, among them {example},"


def format_subject(outage: Outage, escape: Escaper = printable) -> str:
    """Return `format_affected` for the start of a sentence: a leading domain is capitalised."""
    affected = format_affected(outage, escape)
    return capitalize_first(affected) if outage.failure_domains else affected


def format_affected(outage: Outage, escape: Escaper = printable) -> str:
    """List an outage's failure domains, and then the affected hosts outside them."""
    placed = {view.address for there in outage.failure_domains.values() for view in there}
    rest = [view for view in outage.hosts if view.address not in placed]
    return abbreviate_names(
        [
            *map(escape, outage.failure_domains),
            *(format_host_name(view, escape, outage.ambiguous_names) for view in rest),
        ]
    )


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


def format_host_details(outage: Outage, escape: Escaper = printable) -> str:
    """Return a sentence with the role and address of a single affected host; "" for several."""
    if len(outage.hosts) > 1:
        return ""
    (view,) = outage.hosts
    role = escape(view.tags.get("role", ""))
    if not view.name or view.name in outage.ambiguous_names:
        return role and f"Its role is {role}."
    return f"Its role is {role}, its address {view.address}." if role else f"Its address is {view.address}."


def format_remaining_capacity(
    outages: Iterable[Outage], hosts: HostViews, escape: Escaper = printable
) -> list[str]:
    """Return sentences on how many hosts with each affected `role` tag are still in service.

    An outage of gossipd alone affects no role, since the host may still be doing its job.
    """
    lost = {view.address for each in outages if each.kind != "stopped" for view in each.hosts}
    out_of_service = lost | {
        view.address
        for view in hosts
        if member_text.describe_condition(view).label in member_text.OUT_OF_SERVICE_LABELS
    }
    total_by_role = Counter(view.tags.get("role", "") for view in hosts)
    working_by_role = Counter(
        view.tags.get("role", "") for view in hosts if view.address not in out_of_service
    )
    roles = sorted({view.tags.get("role", "") for view in hosts if view.address in lost} - {""})
    exhausted = [f"No {escape(role)} is left." for role in roles if not working_by_role[role]]
    remaining = [
        f"{working_by_role[role]} of {total_by_role[role]} with role {escape(role)}"
        for role in roles
        if working_by_role[role]
    ]
    verb = "works" if [working_by_role[role] for role in roles if working_by_role[role]] == [1] else "work"
    sentences = exhausted[:_ROLES_MAX]
    if remaining:
        sentences.append(f"{member_text.join_with_and(remaining[:_ROLES_MAX])} still {verb}.")
    return sentences
