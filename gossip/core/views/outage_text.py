"""TODO: split from gossip/core/views/outage.py."""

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
Escaper = Callable[..., str]  # shows what members have chosen; a chat would take some of it for a link


# In words.


def format_outage(outage: Outage, escape: Escaper = printable) -> str:
    """Say it all: "Rack b is cut off since 14:03 UTC: 4 of 12 machines, among them web-5."."""
    return member_text.end_sentence(": ".join(filter(None, describe_outage(outage, escape))))


def describe_outage(outage: Outage, escape: Escaper = printable) -> tuple[str, str]:
    """Say who is in trouble, how and since when; then which machines these are and why, or nothing more."""
    how, machines, where = outage.kind, outage.hosts, format_affected(outage, escape)
    is_one, first = len(machines) == 1, format_host_name(machines[0], escape, outage.ambiguous_names)
    since = f"since {member_text.format_time_with_age(outage.since, outage.wall)}"
    is_all = len(machines) == outage.total_hosts
    counted = (
        f"all {outage.total_hosts} machines"
        if is_all
        else f"{len(machines)} of {outage.total_hosts} machines"
    )
    if how == "failing":
        often, why = " again and again" * outage.is_flapping, escape(outage.reason, MAX_REASON_CHARS)
        which = why if is_one or is_all else f"{where}{why and f' ({why})'}"
        number, fails = sum(view.more_failing for view in machines), f"{escape(outage.service)} fails"
        if outage.service == member_text.UNNAMED_SERVICE and number:  # the machines had no room for names
            fails = "A service fails" if number < 2 else f"{number} services fail"
            if any(view.failing for view in machines):
                fails = format_count(number, "other service fails", "other services fail")
        return f"{fails} on {first if is_one else counted}{often} {since}", which
    if how == "silent":
        whom = first if is_one else f"the {len(machines)} others, such as {first},"
        return f"{_format_survivors(outage, escape)} can't reach {whom} {since}", ""
    if how == "stopped":
        return f"gossipd on {where} is dead {since}", f"the {'machine runs' if is_one else 'machines run'}"
    if how == "unsteady":
        come = "comes and goes" if is_one or outage.failure_domain else "come and go"
        return (
            f"{format_subject(outage, escape)} {come} {since}",
            outage.reason and f"just now it {outage.reason}",
        )
    if is_one:
        return f"{first} is {how} {since}", outage.reason and f"it {outage.reason}"
    if outage.failure_domain:
        return f"{capitalize_first(where)} is {how} {since}", f"{counted}, among them {first}"
    return f"{counted} are {how} {since}", where


def count_unnamed_checks(outages: Collection[Outage]) -> int:
    """Count the failing services that no outage is about, as the machines had no room to name them."""
    machines = {view.address: view for each in outages if each.service for view in each.hosts}
    told = {
        view.address for each in outages if each.service == member_text.UNNAMED_SERVICE for view in each.hosts
    }
    return sum(view.more_failing for address, view in machines.items() if address not in told)


def format_more_services(number: int, singular_verb: str = "fails", plural_verb: str = "fail") -> str:
    """Count the services that nothing else is said of, or say nothing."""
    return (
        f"And {format_count(number, f'other service {singular_verb}', f'other services {plural_verb}')}."
        if number
        else ""
    )


def format_reconnection(outage: Outage, escape: Escaper = printable) -> str:
    """Say that "Rack a reaches rack b again", or nothing if too many do that have nothing in common."""
    place = find_covering_domain(find_failure_domains(outage.survivors, outage.hosts), outage.survivors)
    if len(outage.survivors) > _MAX_NAMED_HOSTS and not place:
        return ""
    reach = "reaches" if place or len(outage.survivors) == 1 else "reach"
    return f"{_format_survivors(outage, escape)} {reach} {format_affected(outage, escape)} again"


def _format_survivors(outage: Outage, escape: Escaper) -> str:
    left = sorted(outage.survivors, key=lambda view: view.entry.address.sort_key)
    if here := find_covering_domain(find_failure_domains(left, outage.hosts), left):
        return capitalize_first(escape(here))
    if len(left) <= _MAX_NAMED_HOSTS:
        return abbreviate_names([format_host_name(view, escape, outage.ambiguous_names) for view in left])
    return f"{len(left)} of {outage.total_hosts} machines, among them {format_host_name(left[0], escape, outage.ambiguous_names)},"


def format_subject(outage: Outage, escape: Escaper = printable) -> str:
    """Name what is common to the machines of an outage and no other, or else the machines."""
    return (
        capitalize_first(format_affected(outage, escape))
        if outage.failure_domains
        else format_affected(outage, escape)
    )


def format_affected(outage: Outage, escape: Escaper = printable) -> str:
    """Name the places of an outage, and the machines elsewhere."""
    placed = {view.address for there in outage.failure_domains.values() for view in there}
    rest = [view for view in outage.hosts if view.address not in placed]
    return abbreviate_names(
        [
            *map(escape, outage.failure_domains),
            *(format_host_name(view, escape, outage.ambiguous_names) for view in rest),
        ]
    )


def abbreviate_names(names: Sequence[str]) -> str:
    """Name the first few, and count the others."""
    if len(names) > _MAX_NAMED_HOSTS:
        names = [*names[: _MAX_NAMED_HOSTS - 1], f"{len(names) - _MAX_NAMED_HOSTS + 1} others"]
    return member_text.join_with_and(names)


def format_host_name(
    view: MemberView, escape: Escaper = printable, ambiguous_names: Collection[str] = ()
) -> str:
    """Return what people call a machine, with its address if others have that name or had it."""
    if not view.name:
        return view.address
    return f"{escape(view.name)} ({view.address})" if view.name in ambiguous_names else escape(view.name)


def capitalize_first(text: str) -> str:
    return text[:1].upper() + text[1:]


def format_host_details(outage: Outage, escape: Escaper = printable) -> str:
    """Return the role and the address of one machine, as its name alone may say nothing to people."""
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
    """Say who still does the work of the machines in trouble. Work is the tag `role`.

    Where only gossipd is dead, nobody knows whether the machine still does its work.
    """
    lost = {view.address for each in outages if each.kind != "stopped" for view in each.hosts}
    idle = lost | {
        view.address
        for view in hosts
        if member_text.describe_condition(view).label in member_text.OUT_OF_SERVICE_LABELS
    }
    hit = Counter(view.tags.get("role", "") for view in hosts)
    does = Counter(view.tags.get("role", "") for view in hosts if view.address not in idle)
    roles = sorted({view.tags.get("role", "") for view in hosts if view.address in lost} - {""})
    gone = [f"No {escape(role)} is left." for role in roles if not does[role]]
    left = [f"{does[role]} of {hit[role]} with role {escape(role)}" for role in roles if does[role]]
    work = "works" if [does[role] for role in roles if does[role]] == [1] else "work"
    return [
        *gone[:_ROLES_MAX],
        *([f"{member_text.join_with_and(left[:_ROLES_MAX])} still {work}."] if left else []),
    ]
