"""Group host problems into outages, for alerts, the web UI and the shell.

`find_problems` lists what is wrong with each host. `group_outages` then correlates the problems, so that one
cause is reported once: hosts that went down in the same way at about the same time form one outage, and so do
hosts on which the same health check fails. A failure domain is a tag value or subnet, such as `rack b`, that
several affected hosts share and no surviving host has.

A host that refuses or accepts connections is up, and only gossipd on it is down. If a host does not respond
at all, this node cannot tell a crash from a partition. `outage_text.py` turns outages into sentences.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from functools import cached_property, lru_cache
from ipaddress import ip_network
from typing import Final, NamedTuple

from gossip.common.presentation import member_text
from gossip.common.presentation.location_tags import may_be_location
from gossip.common.presentation.member_text import Condition, Label
from gossip.common.util.slices import in_slices
from gossip.core.detection.flapping import STABLE_S, find_flapping_start
from gossip.core.host import HostId
from gossip.core.views.models import HistoryEntry, MemberView, find_policy
from gossip.core.wire.problem_names import parse_problem_name

NO_RESPONSE_REASONS = ("timeout", "unreachable")  # failure reasons when the host sent nothing back
_REFUSED: Final = "refused"  # the host is up, but no process listens
_NO_WAY_OUT_REASONS: Final = ("eperm", "eacces", "enetdown", "ehostdown")  # this host's firewall or link
_GROUP_WINDOW_S = 20.0  # problems that begin within this time of each other form one outage
_PARTITION_WINDOW_S = 60.0  # members that stop responding within this time may have one cause
_MAY_RUN: Final = "The hosts may still be running."

type HostViews = Sequence[MemberView]
type HistoryLookup = Callable[[HostId], Iterable[HistoryEntry]]  # returns a host's history, oldest first


class OutageKind(StrEnum):
    """What is wrong in an outage. The values are released: alerts and `status --json` have them."""

    DEAD = "dead"  # none of the others
    STOPPED = "stopped"  # the hosts are up, but gossipd is not
    UNRESPONSIVE = "cut off"  # a whole failure domain does not respond
    PARTITIONED = "silent"  # the survivors may be the partitioned side
    FLAPPING = "unsteady"
    BANNED = "shut out"
    UNHEALTHY = "failing"  # a health check fails
    ABSENT = "left"  # the hosts stopped gracefully, and are overdue


class HostProblem(NamedTuple):
    """One problem of a host since a Unix time: the failing `check`, or if "" the host itself.

    `affects` is the check's scope, as in `FailingCheck`.
    """

    host: MemberView
    since: float
    check: str = ""
    is_flapping: bool = False
    affects: tuple[str, ...] | None = None


class Outage(NamedTuple):
    """Hosts that have the same problem.

    Attributes:
        hosts: The affected hosts, sorted by address.
        since: When the first problem began, in Unix seconds.
        failure_domains: The affected hosts by failure domain, the largest domain first.
        survivors: The members that are not affected.
        total_hosts: The size of the cluster, including hosts that are down.
        check: The failing health check, or "".
        reason: The cause in a few words, or "".
        local_reason: The whole cause, escaped, if the check fails on this host. It replaces `reason`.
        ambiguous_names: Names that several hosts have or had.
        is_flapping: Whether all the affected hosts or checks are flapping.
        wall: When the outage was computed, in Unix seconds.
        scopes: By host, what the check affects on each host where that is not the whole host.
    """

    kind: OutageKind
    hosts: HostViews
    since: float
    failure_domains: Mapping[str, HostViews]
    survivors: HostViews
    total_hosts: int
    check: str = ""
    reason: str = ""
    local_reason: str = ""
    ambiguous_names: Collection[str] = ()
    is_flapping: bool = False
    wall: float = 0.0
    scopes: Mapping[HostId, tuple[str, ...]] = {}

    @property
    def affects(self) -> tuple[str, ...] | None:
        """What the check affects on any of the hosts, or None if that includes a whole host."""
        if len(self.scopes) < len(self.hosts):
            return None
        return tuple(sorted({service for scope in self.scopes.values() for service in scope}))

    @property
    def failure_domain(self) -> str:
        """The failure domain that contains all affected hosts, or ""."""
        return find_covering_domain(self.failure_domains, self.hosts)


def group_outages(
    problems: Iterable[HostProblem],
    alive: HostViews,
    tombstones: HostViews,
    wall: float,
    *,
    is_isolated: bool = False,
) -> list[Outage]:
    """Group problems into outages: hosts that are down, newest first, then checks, most widespread first.

    `is_isolated` means that the `alive` hosts may be the partitioned side. The hosts that stopped responding
    together then form the first outage, of the kind PARTITIONED. May yield.
    """
    problems = [*in_slices(problems)]
    if not problems:
        return []
    lost_now = {each.host.host_id for each in in_slices(problems)}
    views = (*alive, *tombstones, *(each.host for each in problems))
    known = {view.host_id: view for view in in_slices(views)}
    total_hosts = sum(
        view.status not in ("left", "blocked") or host in lost_now for host, view in in_slices(known.items())
    )
    ambiguous_names = find_ambiguous_names((view.name, view.address) for view in in_slices(known.values()))
    live = [view for view in known.values() if not view.tombstone_status]
    census = DomainCensus(live)
    problems = _count_shared_deaths(problems, census, wall)
    problems.sort(key=lambda each: (each.since, each.host.entry.address.sort_key))
    outages = []
    partition = _find_partition(problems, wall) if is_isolated else []
    for group in in_slices(_group_problems(problems, partition)):
        first = group[0]
        # Sorted, so that all nodes list them in the same order.
        hosts = sorted((each.host for each in group), key=lambda view: view.entry.address.sort_key)
        survivors = live  # shared, because a day of autoscaling leaves thousands of outages
        if affected := {view.host_id for view in hosts if not view.tombstone_status}:
            survivors = [view for view in live if view.host_id not in affected]
        outage = Outage(
            kind=OutageKind.DEAD,  # refined below
            hosts=hosts,
            since=first.since,
            failure_domains=census.find_failure_domains(hosts),
            survivors=survivors,
            total_hosts=total_hosts,
            check=first.check,
            ambiguous_names=ambiguous_names,
            is_flapping=all(each.is_flapping for each in group),
            wall=wall,
            scopes={each.host.host_id: each.affects for each in group if each.affects is not None},
        )
        reasons = [member_text.find_alert_reason(view, first.check) for view in hosts if first.check]
        if len(hosts) == 1 and hosts[0].tombstone_status:
            reasons = [member_text.describe_condition(hosts[0]).note]
        if first.check:
            kind = OutageKind.UNHEALTHY
        elif group is partition:
            kind = OutageKind.PARTITIONED
        else:
            kind = _classify_outage(outage)
        outages.append(outage._replace(kind=kind, reason=next(filter(None, reasons), "")))
    return outages


def find_ambiguous_names(named: Iterable[tuple[str | None, str]]) -> set[str]:
    """Return the names that occur with more than one address among (name, address) pairs."""
    names = Counter(name for name, _ in {*named})
    return {name for name, number in names.items() if name and number > 1}


def _count_shared_deaths(
    problems: Sequence[HostProblem], census: DomainCensus, wall: float
) -> list[HostProblem]:
    """Return the problems, in which a flapping host counts as dead if it went down together with others.

    Suppose that web-1 has just been repaired when its rack loses power. That is its third change, so it is
    flapping. Reported as such, it would hide the rack, and send the operator to look for a crash loop. Hosts
    that also began to flap together, as behind a faulty switch, remain one flapping outage. And a host in a
    crash loop, which is dead half of the time, is not added to the outage of a rack that it is not in.
    """
    if not any(each.is_flapping and not each.check for each in problems):
        return [*problems]
    dead = {
        each.host.host_id: each
        for each in in_slices(problems)
        if not each.check and each.host.tombstone_status == "dead"
    }
    deaths = [HostProblem(each.host, wall - (each.host.tombstone_age_s or 0.0)) for each in dead.values()]
    shared: dict[HostId, HostProblem] = {}
    for group in _group_by_symptom(sorted(deaths, key=lambda each: each.since)):
        reported = sorted((dead[each.host.host_id] for each in group), key=lambda each: each.since)
        hosts = [each.host for each in reported]
        stable = [each.host for each in reported if not each.is_flapping]
        is_outsider = census.is_whole_domain(stable) and not census.is_whole_domain(hosts)
        if len(_group_by_symptom(reported)) > 1 and not is_outsider:
            shared |= {each.host.host_id: each for each in group}
    return [
        shared.get(each.host.host_id, each) if each.is_flapping and not each.check else each
        for each in problems
    ]


def _find_partition(problems: Sequence[HostProblem], wall: float) -> list[HostProblem]:
    """Return the problems that a partition explains, oldest first: the largest recent group of silent hosts.

    The time counts as well as the symptom. A host that crashed an hour before the partition is as silent as
    the others now, but it must neither date the partition nor be expected back when the network heals.
    """
    silent = []
    for each in in_slices(problems):
        view = each.host
        if each.check:
            continue
        if _is_unresponsive(view) or view.blacklisted in _NO_WAY_OUT_REASONS:
            death = HostProblem(view, wall - (view.tombstone_age_s or 0.0))
            silent.append(death if each.is_flapping else each)
        elif view.tombstone_status is None and not each.is_flapping:  # an alert reports its return
            silent.append(each)
    silent.sort(key=lambda each: each.since)
    groups = _group_by_symptom(silent, lambda _: None)
    recent = [group for group in groups if silent[-1].since - group[-1].since < _PARTITION_WINDOW_S]
    return max(reversed(recent), key=len, default=[])


def _group_problems(problems: Sequence[HostProblem], partition: list[HostProblem]) -> list[list[HostProblem]]:
    """Return the problems of each outage, in the order of `group_outages`. `problems` are oldest first."""
    partitioned = {each.host.host_id for each in partition}
    checks: dict[str, list[HostProblem]] = {}
    for each in in_slices(problems):
        if each.check:
            checks.setdefault(each.check, []).append(each)
    lost = _group_by_symptom(
        each for each in problems if not each.check and each.host.host_id not in partitioned
    )
    # A host that begins to flap during an outage must not take the headline from that outage.
    lost.sort(key=lambda group: group[0].since - _PARTITION_WINDOW_S * group[0].is_flapping)
    if partition:
        lost.append(partition)
    return [*reversed(lost), *sorted(checks.values(), key=len, reverse=True)]


def _read_symptom(problem: HostProblem) -> object:
    """Return a value that is equal for hosts that went down in the same way."""
    if problem.is_flapping:
        return OutageKind.FLAPPING
    view = problem.host
    is_hung = view.accepts_connections is True
    return view.status == "misbehaving", view.status == "left", view.blacklisted == _REFUSED, is_hung


def _group_by_symptom(
    problems: Iterable[HostProblem], read_symptom: Callable[[HostProblem], object] = _read_symptom
) -> list[list[HostProblem]]:
    """Group the problems that began in the same way at about the same time. `problems` are oldest first."""
    groups: list[list[HostProblem]] = []
    latest: dict[object, list[HostProblem]] = {}  # the last group of each symptom
    for each in in_slices(problems):
        symptom = read_symptom(each)
        group = latest.get(symptom)
        if group is None or each.since - group[-1].since >= _GROUP_WINDOW_S:
            group = latest[symptom] = []
            groups.append(group)
        group.append(each)
    return groups


def _classify_outage(outage: Outage) -> OutageKind:
    """Return the kind of an outage whose hosts are down or flapping."""
    hosts = outage.hosts
    if outage.is_flapping:
        return OutageKind.FLAPPING
    if hosts[0].tombstone_status == "misbehaving":
        return OutageKind.BANNED
    if hosts[0].tombstone_status == "left":
        return OutageKind.ABSENT
    if all(view.blacklisted == _REFUSED for view in hosts):
        return OutageKind.STOPPED
    if outage.failure_domain and len(filter_unresponsive(hosts)) == len(hosts):
        return OutageKind.UNRESPONSIVE
    return OutageKind.DEAD


def detect_outages(
    alive: HostViews,
    tombstones: HostViews,
    wall: float,
    get_history: HistoryLookup = lambda _: (),
    *,
    is_partitioned: bool = False,
) -> list[Outage]:
    """Return all current outages, given the members and tombstones of one node."""
    found = find_problems(alive, tombstones, wall, get_history)
    lost = [each.host for each in found if each.host.tombstone_status]
    return group_outages(
        found, alive, tombstones, wall, is_isolated=is_partitioned or is_probably_isolated(len(alive), lost)
    )


def find_problems(
    alive: HostViews, tombstones: HostViews, wall: float, get_history: HistoryLookup
) -> list[HostProblem]:
    """Return the problems of all hosts, except those that are drained, blocked or missing, or have left."""
    found = []
    for view in in_slices((*tombstones, *alive)):
        if view.drained is not None or view.unconfirmed or view.tombstone_status in ("left", "blocked"):
            continue
        if not view.tombstone_status:
            for check in member_text.list_failing_checks(view):
                began = find_check_flapping_start(get_history(view.host_id), check.name, wall)
                since = began or min(wall, check.since)
                is_flapping = began is not None
                found.append(HostProblem(view, since, check.name, is_flapping, check.affects))
        if is_host_flapping(view):
            found.append(HostProblem(view, wall - (view.flapping_s or 0.0), "", is_flapping=True))
        elif view.tombstone_status:
            found.append(HostProblem(view, wall - (view.tombstone_age_s or 0.0)))
    return found


def find_announced_problems(alive: HostViews, wall: float) -> list[HostProblem]:
    """Return the problems that members announce, except the drained members."""
    return [
        HostProblem(view, min(wall, problem.since), problem.name, affects=())
        for view in alive
        if view.problems and view.drained is None and not view.unconfirmed
        for problem in view.problems
    ]


def find_check_flapping_start(history: Iterable[HistoryEntry], check: str, wall: float) -> float | None:
    """Return when the health `check` began to flap, or None if it is not flapping.

    Each time that the check starts failing counts as one transition.
    """
    began: list[float] = []
    before: frozenset[str] = frozenset()
    for each in history:
        if each.kind in ("ill", "well"):
            if check in each.failing.keys() - before:
                began.append(each.at)
            before = frozenset(each.failing)
    return find_flapping_start(began, wall)


def find_check_scope(view: MemberView, history: Iterable[HistoryEntry], check: str) -> tuple[str, ...] | None:
    """Return what the `check` affects; if it passes now, what its latest failure affected."""
    if parse_problem_name(check):
        return ()
    if any(each.name == check for each in view.failing):
        return view.scopes.get(check)
    failures = [each for each in history if check in each.failing]
    return failures[-1].affects.get(check) if failures else None


def is_host_flapping(view: MemberView) -> bool:
    """Return whether a host is flapping now. One that is banned or dead for a minute is not."""
    is_calm = (view.tombstone_age_s or 0.0) >= STABLE_S or view.tombstone_status == "misbehaving"
    return view.flapping_s is not None and not is_calm


def filter_overdue(absent: Iterable[MemberView], after_s: float) -> list[MemberView]:
    """Return the absent members that left at least `after_s` seconds ago."""
    return [view for view in absent if (view.tombstone_age_s or 0.0) >= after_s]


def filter_unresponsive(tombstones: Iterable[MemberView]) -> list[MemberView]:
    """Return the dead members whose hosts send nothing back. Those hosts may still be up."""
    return [view for view in tombstones if _is_unresponsive(view)]


def _is_unresponsive(view: MemberView) -> bool:
    is_silent = view.blacklisted in NO_RESPONSE_REASONS and not view.accepts_connections
    return view.tombstone_status == "dead" and is_silent


def is_probably_isolated(alive_count: int, tombstones: Iterable[MemberView]) -> bool:
    """Return whether at least `alive_count` members stopped responding within the same minute."""
    times = [view.tombstone_age_s or 0.0 for view in filter_unresponsive(tombstones)]
    limit_s = min(times, default=0.0) + _PARTITION_WINDOW_S
    return sum(age_s < limit_s for age_s in times) >= max(1, alive_count)


class DomainCensus:
    """Find the failure domains of any number of outages, reading the tags of `hosts` at most once."""

    def __init__(self, hosts: HostViews) -> None:
        self._hosts = hosts

    @cached_property
    def _port_tags(self) -> frozenset[str]:
        return frozenset(tag for service in find_policy(self._hosts).services for tag in service.port_tags)

    @cached_property
    def _domains(self) -> dict[HostId, list[str]]:
        return {view.host_id: [*_candidate_domains(view, self._port_tags)] for view in in_slices(self._hosts)}

    @cached_property
    def _sizes(self) -> Counter[str]:
        return Counter(domain for view in in_slices(self._hosts) for domain in self._domains[view.host_id])

    def find_failure_domains(self, affected: HostViews) -> dict[str, list[MemberView]]:
        """Return the domains, such as `rack b`, with at least two affected hosts and no other of `hosts`.

        Each domain maps to its affected hosts. The largest comes first, and no host appears twice. May yield.
        """
        if len(affected) < 2 or self._count_known(affected) == len(self._hosts):
            return {}
        by_domain: dict[str, list[MemberView]] = {}
        for view in in_slices(affected):
            for domain in self._domains.get(view.host_id) or _candidate_domains(view, self._port_tags):
                by_domain.setdefault(domain, []).append(view)
        found: dict[str, list[MemberView]] = {}
        placed: set[HostId] = set()
        for domain, views in sorted(by_domain.items(), key=lambda item: -len(item[1])):
            in_domain = [view for view in views if view.host_id not in placed]
            if len(in_domain) > 1 and self._sizes[domain] == self._count_known(views):
                found[domain] = in_domain
                placed |= {view.host_id for view in in_domain}
        return found

    def is_whole_domain(self, affected: HostViews) -> bool:
        """Return whether one failure domain contains all the `affected` hosts."""
        return bool(find_covering_domain(self.find_failure_domains(affected), affected))

    def _count_known(self, views: HostViews) -> int:
        return sum(view.host_id in self._domains for view in views)


def find_failure_domains(affected: HostViews, unaffected: HostViews) -> dict[str, list[MemberView]]:
    """Return the failure domains of a single outage; see `DomainCensus`."""
    return DomainCensus([*affected, *unaffected]).find_failure_domains(affected)


def find_covering_domain(domains: Mapping[str, HostViews], hosts: HostViews) -> str:
    """Return the domain that contains all of `hosts`, or ""."""
    return next((domain for domain, in_domain in domains.items() if len(in_domain) == len(hosts)), "")


def _candidate_domains(view: MemberView, port_tags: frozenset[str]) -> Iterator[str]:
    """Yield a host's possible failure domains: the tags that may be a location, and its subnet."""
    for tag, value in view.tags.items():
        if may_be_location(tag, value, port_tags):
            yield f"{tag} {value}"
    host = view.entry.address.host
    yield _format_network(host, 64) if ":" in host else _format_network(f"{host.rpartition('.')[0]}.0", 24)


@lru_cache(maxsize=1024)
def _format_network(host: str, bits: int) -> str:
    return f"network {ip_network((host, bits), strict=False)}"


def infer_conditions(outages: Iterable[Outage]) -> dict[HostId, Condition]:
    """Return a more specific `Condition` for each former member that an outage explains."""
    known: dict[HostId, Condition] = {}
    for outage in in_slices(outages):
        if outage.kind == OutageKind.PARTITIONED:
            condition = Condition(
                Label.PARTITIONED, "no response", "The node that reports this may itself be partitioned."
            )
            known |= dict.fromkeys((view.host_id for view in filter_unresponsive(outage.hosts)), condition)
        if outage.kind == OutageKind.ABSENT:
            absent = Condition(Label.ABSENT, "left and has not returned")
            known |= dict.fromkeys((view.host_id for view in outage.hosts), absent)
        if outage.kind not in (OutageKind.DEAD, OutageKind.UNRESPONSIVE):
            continue
        for domain, in_domain in outage.failure_domains.items():
            if len(filter_unresponsive(in_domain)) == len(in_domain):
                advice = f"No host in {domain} responds: check its power and network."
                condition = Condition(
                    Label.UNRESPONSIVE, f"no response from all of {domain}", f"{advice} {_MAY_RUN}"
                )
                known |= dict.fromkeys((view.host_id for view in in_domain), condition)
    return known
