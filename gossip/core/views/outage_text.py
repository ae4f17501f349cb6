"""TODO: split from gossip/core/views/outage.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from gossip.core.text import count, printable
from gossip.core.views import member_text
from gossip.core.views.models import MemberView
from gossip.core.views.outage import Machines, Outage, _whole, shared
from gossip.core.wire.health_tags import WHY_MAX

_NAMED_MAX: Final = 4
_ROLES_MAX: Final = 3
Write = Callable[..., str]  # shows what members have chosen; a chat would take some of it for a link


# In words.


def sentence(outage: Outage, write: Write = printable) -> str:
    """Say it all: "Rack b is cut off since 14:03 UTC: 4 of 12 machines, among them web-5."."""
    return member_text.stopped(": ".join(filter(None, described(outage, write))))


def described(outage: Outage, write: Write = printable) -> tuple[str, str]:
    """Say who is in trouble, how and since when; then which machines these are and why, or nothing more."""
    how, machines, where = outage.how, outage.machines, listed(outage, write)
    is_one, first = len(machines) == 1, name(machines[0], write, outage.namesakes)
    since = f"since {member_text.moment(outage.since, outage.wall)}"
    is_all = len(machines) == outage.of
    counted = f"all {outage.of} machines" if is_all else f"{len(machines)} of {outage.of} machines"
    if how == "failing":
        often, why = " again and again" * outage.is_unsteady, write(outage.why, WHY_MAX)
        which = why if is_one or is_all else f"{where}{why and f' ({why})'}"
        number, fails = sum(view.more_failing for view in machines), f"{write(outage.service)} fails"
        if outage.service == member_text.A_SERVICE and number:  # the machines had no room for names
            fails = "A service fails" if number < 2 else f"{number} services fail"
            if any(view.failing for view in machines):
                fails = count(number, "other service fails", "other services fail")
        return f"{fails} on {first if is_one else counted}{often} {since}", which
    if how == "silent":
        whom = first if is_one else f"the {len(machines)} others, such as {first},"
        return f"{_who_is_left(outage, write)} can't reach {whom} {since}", ""
    if how == "stopped":
        return f"gossipd on {where} is dead {since}", f"the {'machine runs' if is_one else 'machines run'}"
    if how == "unsteady":
        come = "comes and goes" if is_one or outage.place else "come and go"
        return f"{subject(outage, write)} {come} {since}", outage.why and f"just now it {outage.why}"
    if is_one:
        return f"{first} is {how} {since}", outage.why and f"it {outage.why}"
    if outage.place:
        return f"{upper(where)} is {how} {since}", f"{counted}, among them {first}"
    return f"{counted} are {how} {since}", where


def unnamed(found: Collection[Outage]) -> int:
    """Count the failing services that no outage is about, as the machines had no room to name them."""
    machines = {view.address: view for each in found if each.service for view in each.machines}
    told = {view.address for each in found if each.service == member_text.A_SERVICE for view in each.machines}
    return sum(view.more_failing for address, view in machines.items() if address not in told)


def more_services(number: int, does: str = "fails", do: str = "fail") -> str:
    """Count the services that nothing else is said of, or say nothing."""
    return f"And {count(number, f'other service {does}', f'other services {do}')}." if number else ""


def reaches(outage: Outage, write: Write = printable) -> str:
    """Say that "Rack a reaches rack b again", or nothing if too many do that have nothing in common."""
    place = _whole(shared(outage.others, outage.machines), outage.others)
    if len(outage.others) > _NAMED_MAX and not place:
        return ""
    reach = "reaches" if place or len(outage.others) == 1 else "reach"
    return f"{_who_is_left(outage, write)} {reach} {listed(outage, write)} again"


def _who_is_left(outage: Outage, write: Write) -> str:
    left = sorted(outage.others, key=lambda view: view.entry.address.sort_key)
    if here := _whole(shared(left, outage.machines), left):
        return upper(write(here))
    if len(left) <= _NAMED_MAX:
        return joined([name(view, write, outage.namesakes) for view in left])
    return f"{len(left)} of {outage.of} machines, among them {name(left[0], write, outage.namesakes)},"


def subject(outage: Outage, write: Write = printable) -> str:
    """Name what is common to the machines of an outage and no other, or else the machines."""
    return upper(listed(outage, write)) if outage.places else listed(outage, write)


def listed(outage: Outage, write: Write = printable) -> str:
    """Name the places of an outage, and the machines elsewhere."""
    placed = {view.address for there in outage.places.values() for view in there}
    rest = [view for view in outage.machines if view.address not in placed]
    return joined([*map(write, outage.places), *(name(view, write, outage.namesakes) for view in rest)])


def joined(names: Sequence[str]) -> str:
    """Name the first few, and count the others."""
    if len(names) > _NAMED_MAX:
        names = [*names[: _NAMED_MAX - 1], f"{len(names) - _NAMED_MAX + 1} others"]
    return member_text.listed(names)


def name(view: MemberView, write: Write = printable, namesakes: Collection[str] = ()) -> str:
    """Return what people call a machine, with its address if others have that name or had it."""
    if not view.name:
        return view.address
    return f"{write(view.name)} ({view.address})" if view.name in namesakes else write(view.name)


def upper(text: str) -> str:
    return text[:1].upper() + text[1:]


def about(outage: Outage, write: Write = printable) -> str:
    """Return the role and the address of one machine, as its name alone may say nothing to people."""
    if len(outage.machines) > 1:
        return ""
    (view,) = outage.machines
    role = write(view.tags.get("role", ""))
    if not view.name or view.name in outage.namesakes:
        return role and f"Its role is {role}."
    return f"Its role is {role}, its address {view.address}." if role else f"Its address is {view.address}."


def work(outages: Iterable[Outage], machines: Machines, write: Write = printable) -> list[str]:
    """Say who still does the work of the machines in trouble. Work is the tag `role`.

    Where only gossipd is dead, nobody knows whether the machine still does its work.
    """
    lost = {view.address for each in outages if each.how != "stopped" for view in each.machines}
    idle = lost | {view.address for view in machines if member_text.condition(view).word in member_text.IDLE}
    hit = Counter(view.tags.get("role", "") for view in machines)
    does = Counter(view.tags.get("role", "") for view in machines if view.address not in idle)
    roles = sorted({view.tags.get("role", "") for view in machines if view.address in lost} - {""})
    gone = [f"No {write(role)} is left." for role in roles if not does[role]]
    left = [f"{does[role]} of {hit[role]} with role {write(role)}" for role in roles if does[role]]
    work = "works" if [does[role] for role in roles if does[role]] == [1] else "work"
    return [*gone[:_ROLES_MAX], *([f"{member_text.listed(left[:_ROLES_MAX])} still {work}."] if left else [])]
