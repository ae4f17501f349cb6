"""Decide which member and health events each hook gets. This module has no clock and does no I/O.

Like a Kubernetes controller, the reporter compares each host with what was last reported about it, and
reports the difference. It compares after each change in the feed (`core/membership/feed.py`), unless the
change may be false or brief. It then compares once the partition has healed, or the member is stable.

A restart is one more such pause. What was reported is saved in the snapshot, and each host is compared once
the node has confirmed its state. Queued runs are not saved, because they may be outdated by then. Instead,
their subject counts as unknown. If a `member-unhealthy` was queued, the hook gets the member's present
health, which is right whether or not the queued run still started.

Handlers identify members by name, as Serf's do, or by IP. So when a host departs while a live member has its
name or its address, the join of that member is reported afterwards, if necessary again.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from gossip.common.config.hooks import Hook
from gossip.core import events as ev
from gossip.core.host import DisplacedHost, HostId, address_of, parse_host_id
from gossip.core.membership.feed import HostChange
from gossip.core.states import Cause
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.features.hooks.state import (
    HEALTHY,
    Departure,
    HostReports,
    Reported,
    SavedReports,
    assume_reported,
    read_description,
    read_health,
)

_PRESENCE_EVENTS = ("member-join", "member-failed", "member-leave")
_EXCLUSION = Departure("member-leave", "not_allowed")
_CLUSTER_CHANGE = Departure("member-leave", "cluster_changed")
_RETIREMENT = Departure("member-leave", "retired")
_ALONE_S = 6.0  # a node that finds no member has retried its dead members within this time


class Report(Struct, eq=False):
    """One event for the hook with the key `hook`. Its run must wait for the runs of the reports in `after`.

    `before` is what the hook had received until then.
    """

    hook: str
    event: str
    member: MemberView
    host: HostReports
    before: Reported
    reason: str = ""
    after: Sequence[Report] = ()


class HookReporter:
    """Turn a node's events into reports. Call `poll` regularly while `is_resuming`.

    hooks: the hooks, by a key that stays the same across restarts.
    find_host: returns the view of a current or former member, including this node, or None.
    hosts: those that are known at the start. A hook that is not in `saved` counts as up to date about them.
    """

    def __init__(
        self,
        hooks: Mapping[str, Hook],
        own: Address,
        find_host: Callable[[HostId], MemberView | None],
        hosts: Iterable[MemberView],
        saved: SavedReports | None = None,
        is_allowed: Callable[[Address], bool] = lambda _: False,
    ) -> None:
        self._hooks = hooks
        self._own = own
        self._find_host = find_host
        self._hosts: dict[HostId, HostReports] = {}
        self._by_name: dict[str, dict[HostId, None]] = {}  # an index; the latest report comes last
        self._reports: list[Report] = []  # of the current call
        self._is_partitioned = False
        self._has_saved_state = saved is not None
        self.is_resuming = saved is not None  # departures from before the start are still to be confirmed
        self._was_partitioned = saved is not None and saved.is_partitioned  # and has had no contact since
        self._has_met_member = False
        self._alone_since: float | None = None
        for view in filter(_is_known, hosts):
            self._add(view, assume_reported(view))
        if saved is not None:
            self._restore(saved, is_allowed)

    @property
    def host_count(self) -> int:
        return len(self._hosts)

    def handle_event(self, event: ev.Event) -> list[Report]:
        """Return the reports that a host change or another event causes."""
        match event:
            case HostChange():
                self._handle_change(event)
            case ev.PartitionDetected():
                self._is_partitioned = True
            case ev.PartitionHealed():
                self._is_partitioned = False
                self._compare_former_members()
            case ev.RetryFailed(reason="refused" | "reset"):
                self._was_partitioned = False
            case ev.MemberStable(address) if member := self._find_member(address):
                self._report_member(member)
            case ev.MemberStable(address):
                self._report_departure(address)
            case ev.MemberDescribed(self._own) if own := self._find_member(self._own):
                self._report_member(own)
            case ev.MemberUnhealthy(self._own) | ev.MemberHealthy(self._own):
                self._hosts[self._own].reset_restarts()
                self._report_own_health()
        return self._take_reports()

    def rename_hook(self, former: str, key: str, queued: Sequence[Report]) -> None:
        """Give a hook a new key, also in its `queued` reports."""
        self._hooks = {key if each == former else each: hook for each, hook in self._hooks.items()}
        for host in (*self._hosts.values(), *(report.host for report in queued)):
            if former in host.by_hook:
                host.by_hook[key] = host.by_hook.pop(former)
        for report in queued:
            report.hook = key

    def replace_hooks(self, hooks: Mapping[str, Hook], hosts: Iterable[MemberView]) -> None:
        """Continue with other hooks. A new one gets no report about what `hosts` have done so far.

        It does get the reports that a partition or flapping has deferred. It may be an edited hook, which has
        received a member's join, and would otherwise never learn of that member's death.
        """
        new = [hook for hook in hooks if hook not in self._hooks]
        self._hooks = hooks
        for view in filter(_is_known, hosts):
            assumed = assume_reported(view)
            host = self._hosts.get(view.host_id)
            if host is None or not host.by_hook:
                host = self._add(view, assumed)
                host.by_hook = {}
            reported = next((each for each in host.by_hook.values() if not each.restarts), assumed)
            host.by_hook |= dict.fromkeys(new, reported)
        for host in self._hosts.values():
            host.by_hook = {hook: last for hook, last in host.by_hook.items() if hook in hooks}

    # Restarts.

    def compare_own_health(self) -> list[Report]:
        """Return the reports for a change of this host's health across the restart. Call this once."""
        self._report_own_health()
        return self._take_reports()

    def poll(self, now: float, *, is_list_complete: bool) -> list[Report]:
        """Return the reports of departures from before the start, once they are confirmed.

        A dead member may have returned while this node was off. The node knows that once its member list is
        complete. If it was partitioned, only contact with another host can show that a death was real.
        """
        if self._alone_since is None or self._was_partitioned:
            self._alone_since = now
        is_confirmed = is_list_complete if self._has_met_member else now >= self._alone_since + _ALONE_S
        if self.is_resuming and is_confirmed and not self._is_partitioned:
            self.is_resuming = False
            self._compare_former_members()
        return self._take_reports()

    def save(self, queued: Iterable[Report], *, is_final: bool = False) -> SavedReports:
        """Return a copy of the state, given the reports whose runs have not started.

        If the save `is_final`, those runs never start. Hosts that restart together typically drop each
        other's `member-leave`, and the hooks then need no second `member-join` either.
        """
        seen: set[tuple[HostReports, str]] = set()
        copies = {host: replace(host, by_hook=host.by_hook.copy()) for host in self._hosts.values()}
        hosts = {str(host_id): copies[host] for host_id, host in self._hosts.items()}
        for report in queued:
            host = report.host
            if host not in copies:  # it was forgotten, and its address may be in use again
                copies[host] = replace(host, by_hook={})
                if host.departure is not None or host.is_reaped:
                    is_taken = str(host.address) in hosts
                    host_id = DisplacedHost(host.address, host.name) if is_taken else host.address
                    hosts.setdefault(str(host_id), copies[host])
            by_hook = copies[host].by_hook
            certain = by_hook.get(report.hook, host.by_hook[report.hook]).without(report.event)
            if is_final and report.event in _PRESENCE_EVENTS and (host, report.hook) not in seen:
                seen.add((host, report.hook))  # with a second such run, another hook may have acted between
                certain = replace(certain, is_present=report.before.is_present)
                if certain.health != report.before.health:  # as after the join of a host with its name
                    certain = replace(certain, health=None)
            by_hook[report.hook] = replace(certain, restarts=max(certain.restarts, report.before.restarts))
        own = hosts.pop(str(self._own))
        return SavedReports(own, hosts, self._is_partitioned or self._was_partitioned)

    def _restore(self, saved: SavedReports, is_allowed: Callable[[Address], bool]) -> None:
        own = self._hosts[self._own].by_hook
        for hook in own.keys() & saved.own.by_hook:
            last = saved.own.by_hook[hook]
            own[hook] = replace(own[hook], health=last.health, restarts=last.restarts + 1)
            for host_id, host in self._hosts.items():
                if host_id != self._own and str(host_id) not in saved.hosts:  # as the seed after a move
                    host.by_hook[hook] = replace(host.by_hook[hook], is_present=False)
        for text, host in saved.hosts.items():
            host_id = parse_host_id(text)
            if host_id == self._own:  # this node has moved to that host's address
                host_id = DisplacedHost(self._own, host.name)
            assumed = self._forget(host_id)
            by_hook = {} if assumed is None else assumed.by_hook
            for hook in self._hooks.keys() & host.by_hook:
                last = host.by_hook[hook]
                due = by_hook.get(hook)
                has_departed = due is not None and not due.is_present and last.is_present is False
                is_current = has_departed or last == due
                by_hook[hook] = last if is_current else replace(last, restarts=last.restarts + 1)
            restored = replace(host, by_hook=by_hook)
            # Only a new `gossip.allow`, or a move to another cluster, removes a member during a start.
            if assumed is None and isinstance(host_id, Address) and self._find_host(host_id) is None:
                if host.is_missing:
                    continue
                removal = _CLUSTER_CHANGE if is_allowed(host_id) else _EXCLUSION
                restored.departure = host.departure or removal
            self._store(host_id, restored)

    # Changes.

    def _handle_change(self, change: HostChange[MemberView]) -> None:
        host_id = change.host
        is_flapping = change.before is not None and change.before.flapping_s is not None
        if change.cause not in (Cause.ANSWERED, Cause.SUSPECTED) and host_id in self._hosts:
            self._hosts[host_id].reset_restarts()
        match change.cause:
            case Cause.JOINED | Cause.RETURNED | Cause.ANSWERED | Cause.UPDATED | Cause.RESTARTED:
                assert change.after is not None
                self._has_met_member = True
                self._was_partitioned = False
                if not is_flapping:
                    self._report_member(change.after)
            case Cause.DIED:
                self._handle_death(change, may_be_brief=self._is_partitioned or is_flapping)
            case Cause.LEFT | Cause.BLOCKED:
                self._note_departure(host_id, Departure("member-leave", change.reason))
                self._report_departure(host_id)
            case Cause.DISPLACED:
                if address_of(host_id) != self._own and (host := self._forget(address_of(host_id))):
                    self._store(host_id, host)
                self._report_departure(host_id)
            case Cause.EXCLUDED:
                self._note_departure(host_id, _EXCLUSION)
            case Cause.EXPIRED:
                if host := self._hosts.get(host_id):
                    host.is_reaped = not host.is_missing
            case Cause.WENT_MISSING | Cause.REPLACED:
                if change.after is not None and change.after.successor:
                    self._report_missing(host_id, Departure("member-leave", "replaced"))
                elif host := self._hosts.get(host_id):
                    host.is_missing = True
            case Cause.WAS_RETIRED:
                self._report_missing(host_id, _RETIREMENT)
            case Cause.SUSPECTED | Cause.RETIRED:
                pass
            case _:
                assert_never(change.cause)
        if change.after is None:
            self._report_removal(host_id)

    def _handle_death(self, change: HostChange[MemberView], *, may_be_brief: bool) -> None:
        dead = change.after
        assert dead is not None
        was_unlisted = change.before is None or change.host not in self._hosts
        if dead.status in ("dead", "left"):
            # A host that was missing or displaced at the start is unknown to some hooks, or to all.
            present = Reported(read_description(dead))
            host = self._add(dead, present) if was_unlisted else self._hosts[change.host]
            host.by_hook = dict.fromkeys(self._hooks, present) | host.by_hook
            if host.departure == _RETIREMENT:  # the witness was wrong, and the death is news
                host.departure = None
                host.by_hook = {hook: last.without("member-failed") for hook, last in host.by_hook.items()}
        self._note_departure(change.host, Departure("member-failed", change.reason))
        if was_unlisted or dead.displaced or not may_be_brief:
            self._report_departure(change.host)

    def _report_missing(self, host_id: HostId, departure: Departure) -> None:
        """Report a missing host that will not be declared dead, because it has moved or was retired.

        Without saved state, the hooks may never have received the host, as on a clone.
        """
        host = self._hosts.get(host_id)
        if self._has_saved_state and host is not None and host.departure is None:
            self._note_departure(host_id, departure)
            self._report_departure(host_id)

    def _note_departure(self, host_id: HostId, departure: Departure) -> None:
        """Store how a host has departed, unless an earlier departure was reported.

        Suppose that one hook handles deaths, and another leaves. A late leave record must not cancel the
        first hook's queued run, because the second hook already counts the host as departed.
        """
        host = self._hosts.get(host_id)
        if host is None:
            return
        host.is_missing = False
        if host.departure is None:
            self._hosts[host_id] = self._hosts.pop(host_id)  # deferred departures keep their order
        if host.departure is None or all(each.is_present for each in host.by_hook.values()):
            host.departure = departure

    # Comparisons.

    def _compare_former_members(self) -> None:
        for host_id in [each for each, host in self._hosts.items() if host.departure or host.is_reaped]:
            view = self._find_host(host_id)
            if view is None:
                self._report_removal(host_id)
            elif view.tombstone_status is not None and view.flapping_s is None:
                self._report_departure(host_id)

    def _report_member(self, member: MemberView, after: Sequence[Report] | None = None) -> None:
        """Report a live member's join or update to the hooks for which it is news, and then its health.

        `after` holds the reports of a departure. It forces a join, which waits for them.
        """
        is_forced = after is not None
        after = after or ()
        description = read_description(member)
        absent = Reported(description, is_present=False)
        host = self._hosts.get(member.host_id) or self._add(member, absent)
        host.departure = None
        host.is_reaped = False
        host.is_missing = False
        for hook in self._hooks:
            last = host.by_hook.get(hook, absent)
            if member.unconfirmed and not last.is_present:
                continue  # it may have been retired, and then no departure would follow the join
            is_join = is_forced or not last.is_present
            if is_join or last.needs_update or last.description != description:
                self._forget(member.host_id)
                host.name = description.name
                self._store(member.host_id, host)
                host.by_hook[hook] = last.without("member-join") if is_forced else last
                self._emit(hook, "member-join" if is_join else "member-update", member, host, after=after)
                host.by_hook[hook] = Reported(description, health=last.health, restarts=last.restarts)
            self._report_health(hook, member, is_join=is_join, after=after)

    def _report_own_health(self) -> None:
        if own := self._find_member(self._own):
            for hook in self._hooks:
                self._report_health(hook, own)

    def _report_health(
        self, hook: str, member: MemberView, *, is_join: bool = False, after: Sequence[Report] = ()
    ) -> None:
        """Report a member's health if it differs from what the hook believes.

        A join implies a healthy member, so a problem is reported again after one. So is good health, if a
        departed member with the same name had a problem.
        """
        host = self._hosts[member.host_id]
        believed = {host.by_hook[hook].health}
        if is_join:
            believed.add(HEALTHY)
            for other in self._list_same_name(host):
                by_hook = self._hosts[other].by_hook
                last = by_hook.get(hook)
                if last is not None and (last.is_present is False or isinstance(other, DisplacedHost)):
                    believed.add(last.health)
                    by_hook[hook] = replace(last, health=HEALTHY)
        health = read_health(member)
        if believed != {health}:
            self._emit(hook, f"member-{health.status}", member, host, member.unhealthy_reason or "", after)
        host.by_hook[hook] = replace(host.by_hook[hook], health=health, restarts=0)

    def _report_departure(self, host_id: HostId) -> None:
        """Report a host's departure, if it has one, to the hooks that may take the host for present."""
        host = self._hosts.get(host_id)
        if host is not None and host.departure is not None:
            hooks = [hook for hook, last in host.by_hook.items() if last.is_present is not False]
            self._report_absence(host, hooks, *host.departure)

    def _report_removal(self, host_id: HostId) -> None:
        """Forget a host, after any deferred departure. Only a host that has departed is reaped."""
        self._report_departure(host_id)
        host = self._hosts.get(host_id)
        if host is not None and host.is_reaped:
            hooks = [hook for hook, last in host.by_hook.items() if last.is_present is False]
            self._report_absence(host, hooks, "member-reap")
        self._forget(host_id)

    def _report_absence(self, host: HostReports, hooks: Sequence[str], event: str, reason: str = "") -> None:
        """Report an event about a former member, and then the join of live members with its name or address.

        Those joins go to all hooks and wait for all, because different hooks may handle the two events.
        """
        if not hooks:
            return
        first = len(self._reports)
        for hook in hooks:
            last = host.by_hook[hook]
            self._emit(hook, event, last.description.build_view(host.address), host, reason)
            host.by_hook[hook] = Reported(last.description, is_present=False, health=last.health)
        after = self._reports[first:]
        same_name = [*filter(self._is_reported_member, self._list_same_name(host))]
        for host_id in dict.fromkeys([*same_name[-1:], host.address]):
            if member := self._find_member(host_id):
                self._report_member(member, after)

    def _emit(
        self,
        hook: str,
        event: str,
        member: MemberView,
        host: HostReports,
        reason: str = "",
        after: Sequence[Report] = (),
    ) -> None:
        if self._hooks[hook].matches(event):
            self._reports.append(Report(hook, event, member, host, host.by_hook[hook], reason, after))

    def _take_reports(self) -> list[Report]:
        reports = self._reports
        self._reports = []
        return reports

    # The table of hosts.

    def _find_member(self, host_id: HostId) -> MemberView | None:
        view = self._find_host(host_id)
        return view if view is not None and view.tombstone_status is None else None

    def _is_reported_member(self, host_id: HostId) -> bool:
        has_departed = all(each.is_present is False for each in self._hosts[host_id].by_hook.values())
        return not has_departed and self._find_member(host_id) is not None

    def _list_same_name(self, host: HostReports) -> Iterable[HostId]:
        return self._by_name.get(host.name, ()) if host.name else ()

    def _add(self, view: MemberView, reported: Reported) -> HostReports:
        host = HostReports(view.entry.address, view.name or "", dict.fromkeys(self._hooks, reported))
        self._store(view.host_id, host)
        return host

    def _store(self, host_id: HostId, host: HostReports) -> None:
        self._forget(host_id)
        self._hosts[host_id] = host
        self._by_name.setdefault(host.name, {})[host_id] = None

    def _forget(self, host_id: HostId) -> HostReports | None:
        host = self._hosts.pop(host_id, None)
        if host is not None:
            del self._by_name[host.name][host_id]
            if not self._by_name[host.name]:
                del self._by_name[host.name]
        return host


def _is_known(host: MemberView) -> bool:
    """Return False for a host that has been missing since the start, and so may have been retired."""
    return not host.unconfirmed or host.tombstone_status is None
