"""Turn host changes and health events into incidents. This module has no clock and does no I/O.

An incident belongs to a host, not to an address (`core/host.py`). When another host takes the address, the
incidents follow the displaced host, so that the newcomer neither closes nor inherits them.

A departure becomes an incident only if the host has not returned within `notify.left_after_s`, so an ordinary
restart leaves no trace. Departures have their own scheduler for each receiver, with their own claims and
budget. Nodes without the setting know nothing of them. In a shared scheduler, a departure would therefore
shift the turns of other alerts on some nodes only, and scaling a cluster down could use up the budget for
deaths.

An alert may be sent twice if it is due while only some nodes know that another host has taken the address.
Budgets stay with the address, because a malicious member can invent names.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from hashlib import blake2b
from math import inf
from typing import NamedTuple, Protocol, assert_never

from gossip.common.presentation import member_text
from gossip.common.presentation.outage import NO_RESPONSE_REASONS, filter_overdue, find_check_flapping_start
from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.host import HostId, address_of
from gossip.core.membership.feed import HostChange
from gossip.core.problem_events import ProblemAnnounced, ProblemWithdrawn
from gossip.core.states import Cause
from gossip.core.views.check_rules import list_unexcused_checks
from gossip.core.views.models import MemberReport, MemberView, find_successor
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.problem_names import UNCONFIRMED, parse_problem_name
from gossip.features.alerts.incidents import IncidentTracker

_DAY_S = 86_400.0
type _HealthSource = MemberView | ev.MemberUnhealthy | ev.MemberHealthy


class HostSource(Protocol):
    """The part of a node that the recorder reads."""

    def members(self) -> Sequence[MemberView]: ...
    def explain(self, host: HostId) -> MemberReport: ...


class IncidentRecorder:
    """Keep the trackers that `list_trackers` returns up to date, one for each receiver.

    `startup_ends` is the Unix time until which the node is learning what happened while it was down.
    """

    def __init__(
        self, node: HostSource, list_trackers: Callable[[], Iterable[IncidentTracker]], startup_ends: float
    ) -> None:
        self._node = node
        self._list_trackers = list_trackers
        self._startup_ends = startup_ends
        self.alive_at_startup: set[HostId] = set()  # these did not die while the node was down
        members = node.members()
        self._known_before = {view.entry.address for view in members}
        self._failing: dict[HostId, Mapping[str, int]] = {
            view.entry.address: _read_checks(view, view).failing for view in members
        }

    def handle_event(self, event: ev.Event, now: Instant) -> bool:
        """Apply one of the node's events. Return whether it concerns a host; if so, call `reconcile` soon."""
        match event:
            case HostChange():
                return self._handle_change(event, now)
            case ev.MemberUnhealthy(member) | ev.MemberHealthy(member):
                self._handle_health_change(self._node.explain(member), event, now)
            case ProblemAnnounced(member, problem) | ProblemWithdrawn(member, problem):
                # A problem is announced again after a restart, by when its incident may have expired.
                known = self._failing.get(member, {})
                self._failing[member] = {name: count for name, count in known.items() if name != problem}
                report = self._node.explain(member)
                if report.row is not None and report.row.tombstone_status is None:
                    self._handle_health_change(report, report.row, now)
            case _:
                return isinstance(event, ev.MemberDescribed)
        return True

    def reconcile(self, now: Instant) -> None:
        """Update the incidents of hosts that have returned, or were replaced, with their present checks."""
        for incidents in self._list_trackers():
            unsettled = [each for each in incidents if each.recovered_at is None or each.left_at is not None]
            dead = {each.host for each in unsettled if not each.check and each.recovered_at is None}
            for host in dict.fromkeys(each.host for each in unsettled):
                report = self._node.explain(host)
                row = report.row
                if row is None:
                    continue
                if row.unconfirmed:
                    incidents.suspend(host, now)
                elif row.tombstone_status is None:
                    _update_checks(incidents, host, _read_checks(row, row), report, now)
                elif row.tombstone_status == "left":
                    if host in dead:
                        incidents.record_leave(host, now)
                    if successor := find_successor(row, lambda each: self._node.explain(each).row):
                        checks = _read_checks(successor, successor).silence()  # it has its own incidents
                        incidents.update_checks(host, now, (), checks.undecided)

    def _update(self, update: Callable[[IncidentTracker], None]) -> None:
        for incidents in self._list_trackers():
            update(incidents)

    def _handle_change(self, change: HostChange[MemberView], now: Instant) -> bool:
        host = change.host
        if displaced := change.displaced_host:
            self._failing.pop(displaced.address, None)
            self._update(lambda incidents: incidents.displace(displaced))
        match change.cause:
            case Cause.UPDATED | Cause.RESTARTED:
                return False
            case Cause.JOINED | Cause.RETURNED | Cause.ANSWERED:
                if now.wall < self._startup_ends:
                    self.alive_at_startup.add(host)
                self._update(lambda incidents: incidents.record_recovery(host, now))
            case Cause.SUSPECTED:
                self._update(lambda incidents: incidents.record_suspicion(host, now))
            case Cause.LEFT | Cause.DIED:
                assert change.after is not None
                if change.after.status == "left":  # so is a dead host that already has a successor
                    self._update(lambda incidents: incidents.record_leave(host, now))
                elif change.after.drained is None:
                    self._record_death(change.after, change.reason, now)
                else:
                    self._suspend(host, now)
            case Cause.DISPLACED | Cause.REPLACED:
                pass  # `reconcile` needs the successor's checks
            case Cause.WENT_MISSING | Cause.WAS_RETIRED | Cause.RETIRED:
                self._suspend(host, now)
            case Cause.BLOCKED | Cause.EXCLUDED | Cause.EXPIRED:
                self._suspend(host, now)
            case _:
                assert_never(change.cause)
        return True

    def _suspend(self, host: HostId, now: Instant) -> None:
        self._failing.pop(host, None)
        self._update(lambda incidents: incidents.suspend(host, now))

    def _record_death(self, row: MemberView, reason: str, now: Instant) -> None:
        host = row.host_id
        self._failing.pop(host, None)
        # Earlier than now if it was missing until a peer listed it.
        died_at = now.wall - (row.tombstone_age_s or 0.0)
        for incidents in self._list_trackers():
            incidents.record_failure(
                host,
                now,
                name=row.name or "",
                is_silent=reason in NO_RESPONSE_REASONS,
                is_at_startup=died_at < self._startup_ends and address_of(host) in self._known_before,
                is_stable=row.flapping_s is None,
            )

    def _handle_health_change(self, report: MemberReport, health: _HealthSource, now: Instant) -> None:
        """Open and close incidents so that they match a member's `health`, and the problems in its `report`.

        New unnamed failures open an incident only if no named check began to fail at the same time.
        """
        member = report.address
        checks = _read_checks(health, report.row)
        before = self._failing.get(member, {})
        self._failing[member] = checks.failing
        since = (
            {each.name: each.since for each in member_text.list_alerting_checks(report.row)}
            if report.row is not None
            else {}
        )
        host_name = None if report.row is None else report.row.name or ""
        new = [name for name, number in checks.failing.items() if number > before.get(name, 0)]
        for incidents in self._list_trackers():
            for check in [name for name in new if name != member_text.UNNAMED_CHECK] or new:
                since_s = max(0.0, min(_DAY_S, now.wall - since.get(check, now.wall)))
                is_stable = find_check_flapping_start(report.history, check, now.wall) is None
                is_additional = check in before
                incidents.record_failure(
                    member,
                    now,
                    check,
                    name=host_name,
                    since_s=since_s,
                    is_stable=is_stable,
                    is_additional=is_additional,
                )
            _update_checks(incidents, member, checks, report, now)


class _CheckStates(NamedTuple):
    """A member's checks that do not pass, as `IncidentTracker.update_checks` takes them.

    `failing` maps each name to 1, and a placeholder name to the number of unnamed failing checks.
    """

    failing: Mapping[str, int]
    undecided: Collection[str] | None
    unconfirmed: Collection[str] = ()

    def silence(self) -> _CheckStates:
        """Return these states with the failing checks as undecided, so that they cause no alert."""
        if self.undecided is None or member_text.UNNAMED_CHECK in self.failing:
            return _CheckStates({}, None)
        return _CheckStates({}, {*self.failing, *self.undecided, *self.unconfirmed})


def _update_checks(
    incidents: IncidentTracker, host: HostId, checks: _CheckStates, report: MemberReport, now: Instant
) -> None:
    """Update the incidents of a host's checks. A problem without room in the record may not have ended."""
    undecided = checks.undecided
    if undecided is not None:
        record = report.record
        omitted = [
            name
            for name in incidents.list_checks(host)
            if parse_problem_name(name)
            and (record is None or not record.has_room_for(FailingCheck(name, int(now.wall))))
        ]
        undecided = {*undecided, *omitted}
    incidents.update_checks(host, now, checks.failing, undecided, checks.unconfirmed)


def _read_checks(source: _HealthSource, row: MemberView | None) -> _CheckStates:
    """Return the states of a member's checks, among which the problems in its `row` count as failing.

    Starting checks are undecided, as is everything on a drained host.
    """
    announced = (row and row.problems) or ()
    unconfirmed = {each.name for each in announced if each.why == UNCONFIRMED}
    problems = {each.name: 1 for each in announced if each.name not in unconfirmed}
    if isinstance(source, ev.MemberHealthy):
        return _CheckStates(problems, (), unconfirmed)
    if isinstance(source, MemberView):
        failing = {each.name: 1 for each in list_unexcused_checks(source)}
        starting = {each.name for each in source.starting}
    else:
        failing = dict.fromkeys(source.failing, 1)
        starting = {*source.starting}
    if source.more_failing:
        failing[member_text.UNNAMED_CHECK] = source.more_failing
    undecided = None if "" in starting else starting  # "" stands for omitted names
    checks = _CheckStates(failing | problems, undecided, unconfirmed)
    return checks if source.drained is None else checks.silence()


def derive_departure_fingerprint(receiver: str) -> str:
    """Return the fingerprint or saved key for the departures of a receiver, given the receiver's own."""
    return blake2b(f"{receiver} left".encode(), digest_size=3).hexdigest()


def update_departures(
    incidents: IncidentTracker,
    absent: Sequence[MemberView],
    find_row: Callable[[HostId], MemberView | None],
    after_s: float,
    now: Instant,
    *,
    is_at_startup: bool,
) -> float:
    """Make `incidents` match the `absent` members. Return the seconds until another is overdue, or inf.

    A host has recovered if it is a member again, or has been replaced. The incident of a host that was
    retired, blocked or forgotten, or that returned only briefly, is suspended. `find_row` returns the view of
    a member or tombstone.
    """
    overdue = {view.host_id: view for view in filter_overdue(absent, after_s)}
    waiting = {view.host_id: view for view in absent if view.host_id not in overdue}
    for member in {each.host for each in incidents} - overdue.keys():
        row = None if member in waiting else find_row(member)
        if row is not None and row.tombstone_status in (None, "left"):
            incidents.record_recovery(member, now)
        else:
            incidents.suspend(member, now)
    for member, view in overdue.items():
        incidents.record_failure(
            member,
            now,
            name=view.name or "",
            since_s=view.tombstone_age_s or 0.0,
            is_at_startup=is_at_startup,
            is_stable=True,
            is_departure=True,
        )
    return min((after_s - (view.tombstone_age_s or 0.0) for view in waiting.values()), default=inf)
