"""What is wrong with machines, described once for the chat, the page and the shell.

What lost machines have in common, such as a rack, tells the cause: so one cause is told once. Machines that
refuse connections run, and only gossipd on them is dead. Of those that don't answer nobody can tell.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_network
from typing import Final, Literal, NamedTuple

from gossip.core.views import member_text
from gossip.core.views.history import Happening
from gossip.core.views.member_text import Condition
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address

SILENT_REASONS = ("timeout", "unreachable")  # the reasons of calls that nobody answered
_RUNS: Final = "refused"  # by the machine, where no process listens
_AT_ONCE_S = 20.0  # what began within this time is one outage: later ones have a message of their own
_TOGETHER_S = 60.0  # members that fell silent within this time may have one cause
_WORK = ("role", "version")  # tags that say what a machine does, not where it is
_CALM_S: Final = 60.0  # who is dead for so long doesn't come and go now
_OFTEN, _WITHIN_S = 3, 300.0  # a service that begins to fail so often comes and goes, as a machine does
_MAY_RUN: Final = "The machines may still run."

Machines = Sequence[MemberView]
Past = Callable[[Address], Iterable[Happening]]  # tells what happened to a machine, oldest first
How = Literal["dead", "stopped", "cut off", "silent", "unsteady", "shut out", "failing"]


class Trouble(NamedTuple):
    """What is wrong with a machine since a time in Unix seconds. `service` is the check that fails, or ""."""

    machine: MemberView
    since: float
    service: str = ""
    is_unsteady: bool = False


class Outage(NamedTuple):
    """Machines that are in the same trouble since a time in Unix seconds.

    how: "stopped" if the machines run without gossipd, "cut off" if everything at a place is silent, and
        "silent" if perhaps those that are left are cut off themselves.
    places: what some of them have in common and no machine that lives, such as `rack b`; the largest first.
    others: the machines that live. of: how many machines there are.
    service: the check that fails, or "". why: the reason, in a few words.
    namesakes: names that several machines have or had. is_unsteady: a service fails again and again.
    wall: when it was so, in Unix seconds.
    """

    how: How
    machines: Machines
    since: float
    places: Mapping[str, Machines]
    others: Machines
    of: int
    service: str = ""
    why: str = ""
    namesakes: Collection[str] = ()
    is_unsteady: bool = False
    wall: float = 0.0

    @property
    def place(self) -> str:
        """Where all of them are, or nothing."""
        return _whole(self.places, self.machines)


def outages(
    troubles: Iterable[Trouble], others: Machines, gone: Machines, wall: float, *, is_alone: bool = False
) -> list[Outage]:
    """Describe troubles: first lost machines, the latest on top, then services that fail on most machines.

    `others` are the machines that live, and `gone` those that don't or have left. `is_alone`: perhaps the
    `others` are cut off.
    """
    troubles = sorted(troubles, key=lambda each: (each.since, each.machine.entry.address.sort_key))
    if not troubles:
        return []
    lost_now = {each.machine.address for each in troubles}
    known = {view.address: view for view in (*others, *gone, *(each.machine for each in troubles))}
    of = sum(view.status not in ("left", "blocked") or address in lost_now for address, view in known.items())
    namesakes = _namesakes((view.name, address) for address, view in known.items())
    lost: list[list[Trouble]] = []
    services: dict[str, list[Trouble]] = {}
    for each in troubles:
        if each.service:
            services.setdefault(each.service, []).append(each)
        elif found := [group for group in lost if is_alone or _is_same(group[-1], each)]:
            found[-1].append(each)
        else:
            lost.append([each])
    outages = []
    for together in (*reversed(lost), *sorted(services.values(), key=len, reverse=True)):
        first, machines = together[0], [each.machine for each in together]
        machines.sort(key=lambda view: view.entry.address.sort_key)  # all nodes name the same one
        there = {view.address for view in machines}
        well = [view for address, view in known.items() if address not in there and not view.fate]
        is_unsteady = all(each.is_unsteady for each in together)
        outage = Outage("dead", machines, first.since, shared(machines, well), well, of, first.service)
        outage = outage._replace(namesakes=namesakes, is_unsteady=is_unsteady, wall=wall)
        reasons = [member_text.services(view).get(first.service) for view in machines if first.service]
        if len(machines) == 1 and machines[0].fate:
            reasons = [member_text.condition(machines[0]).note]
        how: How = "failing" if first.service else "silent" if is_alone else _how(outage)
        outages.append(outage._replace(how=how, why=next(filter(None, reasons), "")))
    return outages


def _namesakes(named: Iterable[tuple[str | None, str]]) -> set[str]:
    names = Counter(name for name, _ in {*named})
    return {name for name, number in names.items() if name and number > 1}


def _is_same(one: Trouble, other: Trouble) -> bool:
    views = [each.machine for each in (one, other)]
    kinds = {(view.fate == "misbehaving", view.blacklisted == _RUNS) for view in views}
    is_together = other.since - one.since < _AT_ONCE_S and one.is_unsteady == other.is_unsteady
    return is_together and (one.is_unsteady or len(kinds) == 1)


def _how(outage: Outage) -> How:
    machines = outage.machines
    if outage.is_unsteady:
        return "unsteady"
    if machines[0].fate == "misbehaving":
        return "shut out"
    if all(view.blacklisted == _RUNS for view in machines):
        return "stopped"
    return "cut off" if outage.place and len(silent(machines)) == len(machines) else "dead"


def seen(
    alive: Machines, gone: Machines, wall: float, past: Past = lambda _: (), *, is_cut_off: bool = False
) -> list[Outage]:
    """Describe all that a node finds wrong now; `gone` are those that are no members any more."""
    found = troubles(alive, gone, wall, past)
    lost = [each.machine for each in found if each.machine.fate]
    return outages(found, alive, gone, wall, is_alone=is_cut_off or is_alone(len(alive), lost))


def troubles(alive: Machines, gone: Machines, wall: float, past: Past) -> list[Trouble]:
    """Return all that is wrong with machines that nobody has drained."""
    found = []
    for view in (*gone, *alive):
        if view.drained is not None or view.fate in ("left", "blocked"):
            continue
        for each in () if view.fate else member_text.failing(view):
            began = often_since(past(view.entry.address), each.name, wall)
            found.append(Trouble(view, began or min(wall, each.since), each.name, began is not None))
        if is_unsteady(view):
            found.append(Trouble(view, wall - (view.unsteady_s or 0.0), "", is_unsteady=True))
        elif view.fate:
            found.append(Trouble(view, wall - (view.gone_s or 0.0)))
    return found


def often_since(past: Iterable[Happening], service: str, wall: float) -> float | None:
    """Return since when a service fails again and again, or None."""
    began, before = list[float](), frozenset[str]()
    for each in past:
        if each.kind in ("ill", "well"):
            if service in each.failing.keys() - before and each.at > wall - _WITHIN_S:
                began.append(each.at)
            before = frozenset(each.failing)
    return began[0] if len(began) >= _OFTEN and began[-1] > wall - _CALM_S else None


def is_unsteady(view: MemberView) -> bool:
    """Tell whether a machine comes and goes now: who is dead for a while is dead."""
    is_calm = (view.gone_s or 0.0) >= _CALM_S or view.fate == "misbehaving"
    return view.unsteady_s is not None and not is_calm


def silent(gone: Iterable[MemberView]) -> list[MemberView]:
    """Return the dead members of which nobody can tell whether their machines run."""
    return [view for view in gone if view.fate == "dead" and view.blacklisted in SILENT_REASONS]


def is_alone(alive: int, gone: Iterable[MemberView]) -> bool:
    """Tell whether a node that still hears `alive` members is perhaps cut off: it lost as many at once."""
    times = [view.gone_s or 0.0 for view in silent(gone)]
    return sum(gone_s < min(times) + _TOGETHER_S for gone_s in times) >= max(1, alive)


def shared(some: Machines, others: Collection[MemberView]) -> dict[str, list[MemberView]]:
    """Return where at least two of some are, such as `rack b`, and none of the others; the largest first."""
    if len(some) < 2 or not others:
        return {}
    shares = Counter(trait for view in some for trait in _traits(view))
    shares = Counter({trait: number for trait, number in shares.items() if number > 1})
    for view in others:
        if not shares:  # as nearly always, after the first few
            break
        for trait in _traits(view):
            shares.pop(trait, None)
    found: dict[str, list[MemberView]] = {}
    placed: set[str] = set()
    for trait, _ in sorted(shares.items(), key=lambda share: -share[1]):
        there = [view for view in some if trait in _traits(view) and view.address not in placed]
        if len(there) > 1:
            found[trait] = there
            placed |= {view.address for view in there}
    return found


def _whole(places: Mapping[str, Machines], machines: Machines) -> str:
    """Return the place where all of these machines are, or nothing."""
    return next((place for place, there in places.items() if len(there) == len(machines)), "")


def _traits(view: MemberView) -> Iterator[str]:
    """Yield what may tell where a member is."""
    for tag, value in view.tags.items():
        if tag not in _WORK:
            yield f"{tag} {value}"
    host = view.entry.address.host
    yield _network(host, 64) if ":" in host else _network(f"{host.rpartition('.')[0]}.0", 24)


@lru_cache(maxsize=1024)
def _network(host: str, bits: int) -> str:
    return f"network {ip_network((host, bits), strict=False)}"


# How each machine is, in the light of the others.


def conditions(found: Iterable[Outage]) -> dict[Address, Condition]:
    """Return how those machines are of which the others tell more than they do themselves."""
    known: dict[Address, Condition] = {}
    for outage in found:
        if outage.how == "silent":
            how = Condition("silent", "doesn't answer", "Perhaps the node that says so is cut off itself.")
            known |= dict.fromkeys((view.entry.address for view in silent(outage.machines)), how)
        for place, there in outage.places.items() if outage.how in ("dead", "cut off") else ():
            if len(silent(there)) == len(there):
                look = f"Nothing in {place} answers: look at the power and the network there."
                how = Condition("cut off", f"doesn't answer, as all of {place}", f"{look} {_MAY_RUN}")
                known |= dict.fromkeys((view.entry.address for view in there), how)
    return known
