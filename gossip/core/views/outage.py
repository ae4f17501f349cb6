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
from gossip.core.views.history import HistoryEntry
from gossip.core.views.member_text import Condition
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address

NO_RESPONSE_REASONS = ("timeout", "unreachable")  # the reasons of calls that nobody answered
_REFUSED: Final = "refused"  # by the machine, where no process listens
_GROUP_WINDOW_S = 20.0  # what began within this time is one outage: later ones have a message of their own
_PARTITION_WINDOW_S = 60.0  # members that fell silent within this time may have one cause
_WORKLOAD_TAGS = ("role", "version")  # tags that say what a machine does, not where it is
_FLAP_QUIET_S: Final = 60.0  # who is dead for so long doesn't come and go now
_FLAP_THRESHOLD, _FLAP_WINDOW_S = (
    3,
    300.0,
)  # a service that begins to fail so often comes and goes, as a machine does
_MAY_RUN: Final = "The machines may still run."

HostViews = Sequence[MemberView]
HistoryLookup = Callable[[Address], Iterable[HistoryEntry]]  # tells what happened to a machine, oldest first
OutageKind = Literal["dead", "stopped", "cut off", "silent", "unsteady", "shut out", "failing"]


class HostProblem(NamedTuple):
    """What is wrong with a machine since a time in Unix seconds. `service` is the check that fails, or ""."""

    host: MemberView
    since: float
    service: str = ""
    is_flapping: bool = False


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

    kind: OutageKind
    hosts: HostViews
    since: float
    failure_domains: Mapping[str, HostViews]
    survivors: HostViews
    total_hosts: int
    service: str = ""
    reason: str = ""
    ambiguous_names: Collection[str] = ()
    is_flapping: bool = False
    wall: float = 0.0

    @property
    def failure_domain(self) -> str:
        """Where all of them are, or nothing."""
        return find_covering_domain(self.failure_domains, self.hosts)


def group_outages(
    problems: Iterable[HostProblem],
    alive: HostViews,
    tombstones: HostViews,
    wall: float,
    *,
    is_isolated: bool = False,
) -> list[Outage]:
    """Describe troubles: first lost machines, the latest on top, then services that fail on most machines.

    `others` are the machines that live, and `gone` those that don't or have left. `is_alone`: perhaps the
    `others` are cut off.
    """
    problems = sorted(problems, key=lambda each: (each.since, each.host.entry.address.sort_key))
    if not problems:
        return []
    lost_now = {each.host.address for each in problems}
    known = {view.address: view for view in (*alive, *tombstones, *(each.host for each in problems))}
    of = sum(view.status not in ("left", "blocked") or address in lost_now for address, view in known.items())
    namesakes = find_ambiguous_names((view.name, address) for address, view in known.items())
    lost: list[list[HostProblem]] = []
    services: dict[str, list[HostProblem]] = {}
    for each in problems:
        if each.service:
            services.setdefault(each.service, []).append(each)
        elif found := [group for group in lost if is_isolated or _is_same_outage(group[-1], each)]:
            found[-1].append(each)
        else:
            lost.append([each])
    outages = []
    for together in (*reversed(lost), *sorted(services.values(), key=len, reverse=True)):
        first, machines = together[0], [each.host for each in together]
        machines.sort(key=lambda view: view.entry.address.sort_key)  # all nodes name the same one
        there = {view.address for view in machines}
        well = [view for address, view in known.items() if address not in there and not view.tombstone_status]
        is_unsteady = all(each.is_flapping for each in together)
        outage = Outage(
            "dead", machines, first.since, find_failure_domains(machines, well), well, of, first.service
        )
        outage = outage._replace(ambiguous_names=namesakes, is_flapping=is_unsteady, wall=wall)
        reasons = [
            member_text.get_failure_reasons(view).get(first.service) for view in machines if first.service
        ]
        if len(machines) == 1 and machines[0].tombstone_status:
            reasons = [member_text.describe_condition(machines[0]).note]
        how: OutageKind = (
            "failing" if first.service else "silent" if is_isolated else _classify_outage(outage)
        )
        outages.append(outage._replace(kind=how, reason=next(filter(None, reasons), "")))
    return outages


def find_ambiguous_names(named: Iterable[tuple[str | None, str]]) -> set[str]:
    names = Counter(name for name, _ in {*named})
    return {name for name, number in names.items() if name and number > 1}


def _is_same_outage(one: HostProblem, other: HostProblem) -> bool:
    views = [each.host for each in (one, other)]
    kinds = {(view.tombstone_status == "misbehaving", view.blacklisted == _REFUSED) for view in views}
    is_together = other.since - one.since < _GROUP_WINDOW_S and one.is_flapping == other.is_flapping
    return is_together and (one.is_flapping or len(kinds) == 1)


def _classify_outage(outage: Outage) -> OutageKind:
    machines = outage.hosts
    if outage.is_flapping:
        return "unsteady"
    if machines[0].tombstone_status == "misbehaving":
        return "shut out"
    if all(view.blacklisted == _REFUSED for view in machines):
        return "stopped"
    return (
        "cut off" if outage.failure_domain and len(filter_unresponsive(machines)) == len(machines) else "dead"
    )


def detect_outages(
    alive: HostViews,
    tombstones: HostViews,
    wall: float,
    get_history: HistoryLookup = lambda _: (),
    *,
    is_partitioned: bool = False,
) -> list[Outage]:
    """Describe all that a node finds wrong now; `gone` are those that are no members any more."""
    found = find_problems(alive, tombstones, wall, get_history)
    lost = [each.host for each in found if each.host.tombstone_status]
    return group_outages(
        found, alive, tombstones, wall, is_isolated=is_partitioned or is_probably_isolated(len(alive), lost)
    )


def find_problems(
    alive: HostViews, tombstones: HostViews, wall: float, get_history: HistoryLookup
) -> list[HostProblem]:
    """Return all that is wrong with machines that nobody has drained."""
    found = []
    for view in (*tombstones, *alive):
        if view.drained is not None or view.tombstone_status in ("left", "blocked"):
            continue
        for each in () if view.tombstone_status else member_text.list_failing_checks(view):
            began = find_check_flapping_start(get_history(view.entry.address), each.name, wall)
            found.append(HostProblem(view, began or min(wall, each.since), each.name, began is not None))
        if is_host_flapping(view):
            found.append(HostProblem(view, wall - (view.unsteady_s or 0.0), "", is_flapping=True))
        elif view.tombstone_status:
            found.append(HostProblem(view, wall - (view.gone_s or 0.0)))
    return found


def find_check_flapping_start(history: Iterable[HistoryEntry], service: str, wall: float) -> float | None:
    """Return since when a service fails again and again, or None."""
    began, before = list[float](), frozenset[str]()
    for each in history:
        if each.kind in ("ill", "well"):
            if service in each.failing.keys() - before and each.at > wall - _FLAP_WINDOW_S:
                began.append(each.at)
            before = frozenset(each.failing)
    return began[0] if len(began) >= _FLAP_THRESHOLD and began[-1] > wall - _FLAP_QUIET_S else None


def is_host_flapping(view: MemberView) -> bool:
    """Tell whether a machine comes and goes now: who is dead for a while is dead."""
    is_calm = (view.gone_s or 0.0) >= _FLAP_QUIET_S or view.tombstone_status == "misbehaving"
    return view.unsteady_s is not None and not is_calm


def filter_unresponsive(tombstones: Iterable[MemberView]) -> list[MemberView]:
    """Return the dead members of which nobody can tell whether their machines run."""
    return [
        view
        for view in tombstones
        if view.tombstone_status == "dead" and view.blacklisted in NO_RESPONSE_REASONS
    ]


def is_probably_isolated(alive_count: int, tombstones: Iterable[MemberView]) -> bool:
    """Tell whether a node that still hears `alive` members is perhaps cut off: it lost as many at once."""
    times = [view.gone_s or 0.0 for view in filter_unresponsive(tombstones)]
    return sum(gone_s < min(times) + _PARTITION_WINDOW_S for gone_s in times) >= max(1, alive_count)


def find_failure_domains(
    affected: HostViews, unaffected: Collection[MemberView]
) -> dict[str, list[MemberView]]:
    """Return where at least two of some are, such as `rack b`, and none of the others; the largest first."""
    if len(affected) < 2 or not unaffected:
        return {}
    shares = Counter(trait for view in affected for trait in _candidate_domains(view))
    shares = Counter({trait: number for trait, number in shares.items() if number > 1})
    for view in unaffected:
        if not shares:  # as nearly always, after the first few
            break
        for trait in _candidate_domains(view):
            shares.pop(trait, None)
    found: dict[str, list[MemberView]] = {}
    placed: set[str] = set()
    for trait, _ in sorted(shares.items(), key=lambda share: -share[1]):
        there = [
            view for view in affected if trait in _candidate_domains(view) and view.address not in placed
        ]
        if len(there) > 1:
            found[trait] = there
            placed |= {view.address for view in there}
    return found


def find_covering_domain(domains: Mapping[str, HostViews], hosts: HostViews) -> str:
    """Return the place where all of these machines are, or nothing."""
    return next((place for place, there in domains.items() if len(there) == len(hosts)), "")


def _candidate_domains(view: MemberView) -> Iterator[str]:
    """Yield what may tell where a member is."""
    for tag, value in view.tags.items():
        if tag not in _WORKLOAD_TAGS:
            yield f"{tag} {value}"
    host = view.entry.address.host
    yield _format_network(host, 64) if ":" in host else _format_network(f"{host.rpartition('.')[0]}.0", 24)


@lru_cache(maxsize=1024)
def _format_network(host: str, bits: int) -> str:
    return f"network {ip_network((host, bits), strict=False)}"


# How each machine is, in the light of the others.


def infer_conditions(outages: Iterable[Outage]) -> dict[Address, Condition]:
    """Return how those machines are of which the others tell more than they do themselves."""
    known: dict[Address, Condition] = {}
    for outage in outages:
        if outage.kind == "silent":
            how = Condition("silent", "doesn't answer", "Perhaps the node that says so is cut off itself.")
            known |= dict.fromkeys((view.entry.address for view in filter_unresponsive(outage.hosts)), how)
        for place, there in outage.failure_domains.items() if outage.kind in ("dead", "cut off") else ():
            if len(filter_unresponsive(there)) == len(there):
                look = f"Nothing in {place} answers: look at the power and the network there."
                how = Condition("cut off", f"doesn't answer, as all of {place}", f"{look} {_MAY_RUN}")
                known |= dict.fromkeys((view.entry.address for view in there), how)
    return known
