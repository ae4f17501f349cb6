"""The read-only side of a node: build the values of `models.py` from the live protocol state.

Views are built on demand and are not updated afterwards.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any

from msgspec import UNSET

from gossip.core.effects import Instant
from gossip.core.events import ADDRESS_TAKEN
from gossip.core.host import DisplacedHost, HostId, address_of
from gossip.core.membership.bindings import CONTRADICTS_CERTIFICATE, find_certified
from gossip.core.membership.tombstones import STATUS_BY_STATE
from gossip.core.peers import Tombstone
from gossip.core.states import MemberState
from gossip.core.views.fallback import FallbackResults, list_failed_scopes
from gossip.core.views.models import (
    ConvergenceView,
    MemberReport,
    MemberView,
    NodeStats,
    NodeStatus,
    OutOfService,
    OutOfServiceReason,
    round_seconds,
)
from gossip.core.views.selection import Policy, read_services
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import FINGERPRINT_SEPARATOR, Record

if TYPE_CHECKING:
    from gossip.core.detection.self_check import SelfCheck
    from gossip.core.dissemination.initial_sync import InitialSync
    from gossip.core.dissemination.join import JoinSchedule
    from gossip.core.dissemination.requests import RequestScheduler
    from gossip.core.dissemination.streams import StreamOverlay
    from gossip.core.membership.lifecycle import Membership
    from gossip.core.membership.local_node import LocalNode
    from gossip.core.membership.reputation import Reputation
    from gossip.core.settings import LiveSettings, Settings
    from gossip.core.views.convergence import ConvergenceTracker
    from gossip.core.views.provenance import Provenance


MAX_DEAD_IN_METRICS = 100  # each dead member named in the metrics is a time series
MAX_OUT_OF_SERVICE_IN_METRICS = 100
_UNCOUNTED = (MemberState.FAILED, MemberState.MISSING)  # they may not belong to the cluster


class NodeViews:
    """Read-only queries of a node. The node may keep running while an `iter_*` result is consumed."""

    def __init__(
        self,
        settings: LiveSettings,
        membership: Membership,
        reputation: Reputation,
        requests: RequestScheduler,
        streams: StreamOverlay,
        self_check: SelfCheck,
        join_schedule: JoinSchedule,
        convergence: ConvergenceTracker,
        provenance: Provenance,
        local: LocalNode,
        initial_sync: InitialSync,
    ) -> None:
        self.find_awaited = initial_sync.completeness.find_awaited
        self._initial_sync = initial_sync
        self.fallback = FallbackResults(membership)
        self._local = local
        self._settings = settings
        self._membership = membership
        self._reputation = reputation
        self._requests = requests
        self._streams = streams
        self._self_check = self_check
        self._join_schedule = join_schedule
        self._convergence = convergence
        self._provenance = provenance
        self.get_strategy: Callable[[], str | None] = lambda: None  # `AdversarialNode` replaces this
        self._policy_cache: tuple[Settings, Policy] | None = None

    @property
    def policy(self) -> Policy:
        """The policy of the current settings. It is cached, because every status reads it."""
        settings = self._settings.current
        if self._policy_cache is None or self._policy_cache[0] is not settings:
            health = settings.health
            policy = Policy(health.keep_ill, health.fail_open, read_services(settings.services))
            self._policy_cache = (settings, policy)
        return self._policy_cache[1]

    def status(self) -> NodeStatus:
        """Return a summary of this node and its view of the cluster."""
        membership = self._membership
        self_check = self._self_check
        own = self._membership.table.local_record
        listed = [each.state for each in membership.tombstones if each.state not in _UNCOUNTED]
        displaced = [each.state for each in membership.hosts.displaced if each.state not in _UNCOUNTED]
        drain = self._local.read_drain()
        return NodeStatus(
            own=own.entry,
            round=self._requests.rounds,
            members=len(membership.table) + 1,
            tombstones=Counter(STATUS_BY_STATE[state] for state in (*listed, *displaced)),
            strategy=self.get_strategy(),
            trust=self._settings.current.gossip.trust,
            is_reachable=self_check.is_reachable,
            is_partitioned=self_check.is_partitioned,
            clock_ahead_s=self_check.clock_ahead_s,
            is_bootstrap=self._join_schedule.leads_to_itself,
            is_in_cluster=self._initial_sync.join.stage is None,
            is_unreached=self._initial_sync.join.is_unreached,
            seed_aliases=dict(self._join_schedule.senders),
            has_tried_contacts=self._initial_sync.join.has_tried_contacts,
            awaits_only_seeds=self._initial_sync.awaits_only_seeds,
            unhealthy_reason=None if own.health_failure is None else own.health_failure.why,
            failed_candidates=len(membership.tombstones) - len(listed),
            displaced=len(displaced),
            restored=len(membership.restored),
            policy=self.policy,
            seed_failures=dict(self._join_schedule.failures),
            allowance_s=membership.detector.allowance_s,
            drained_since=None if drain is None else drain.since,
        )

    def stats(self, clients: int, accepted: int) -> NodeStats:
        """Return the counters for monitoring. The caller supplies the listener's connection counts."""
        membership = self._membership
        return NodeStats(
            suspects=len(membership.detector),
            open_pulls=len(self._requests),
            streams=len(self._streams),
            pending_probes=len(membership.probe_queue),
            table_bytes=membership.table.legacy.size,
            clients=clients,
            accepted=accepted,
            unreachable=membership.detector.unreachable_count,
            flapping=membership.flapping.flapping_count,
            has_remote_request=self._self_check.has_remote_request,
        )

    def follow_changes(self) -> set[HostId]:
        """Return a set of all hosts, to which the node adds each host that changes. Call this once."""
        membership = self._membership
        former = map(membership.hosts.identify, membership.hosts.iter_latest_tombstones())
        membership.changes.pending = {membership.table.local_record.address, *membership.table, *former}
        return membership.changes.pending

    def members(self, now: Instant) -> list[MemberView]:
        """Return all members: this node first, then the others by address."""
        return list(self.iter_members(now))

    def iter_members(self, now: Instant) -> Iterator[MemberView]:
        """Yield what `members` returns, skipping members that are removed in the meantime."""
        table = self._membership.table
        for address in (table.local_record.address, *sorted(table, key=lambda a: a.sort_key)):
            view = self.member(address, now)
            if view is not None:
                yield view

    def member(self, address: Address, now: Instant) -> MemberView | None:
        """Return the view of a member, which may be this node, or None if there is no such member."""
        membership = self._membership
        own = membership.table.local_record
        member = membership.table.get(address)
        keep_unhealthy = self._settings.current.health.keep_ill
        if address == own.address:
            usable = _is_in_service(own) or keep_unhealthy
            fields = {"learned_from": "self", "is_own": True, "usable": usable, **_record_fields(own)}
            fields["certified"] = self._local.binding or UNSET
            fields["discovery"] = {"keep_ill": keep_unhealthy, "fail_open": bool(self.policy.fail_open)}
            fields["only_unsure"] = self.policy.fail_open == "unsure" or UNSET
            if services := self.policy.services:
                fields["services"] = {
                    each.name: {
                        "tags": dict(each.tags),
                        "port_tag": each.port_tags,
                        "fail_open": each.fail_open,
                        **({"certified": True} if each.certified else {}),
                        **({"single": True} if each.single else {}),
                    }
                    for each in services
                }
            return _build_view(own.entry, now, own.incarnation_ms / 1000, **fields)
        if member is None:
            return None
        strikes, distrusted_s = self._reputation.penalties(address, now.mono)
        recheck = member.suspicion.recheck if member.state is MemberState.UNREACHABLE else None
        unreachable_since = None if recheck is None else recheck.since
        flapping_since = membership.flapping.flapping_since(address)
        is_restored = member.state is MemberState.RESTORED
        is_suspect = member.state is MemberState.SUSPECT or (
            is_restored and member.suspicion.failed_probes > 0
        )
        is_healthy = _is_in_service(member.record) or keep_unhealthy
        view = _build_view(
            member.entry,
            now,
            member.entry.timestamp,
            contact_s=_elapsed_s(member.contacted_at, now),
            round_trip_s=round_seconds(member.last_rtt_s),
            learned_from=member.source or None,
            failures=member.suspicion.failed_probes if is_suspect else 0,
            strikes=strikes,
            distrusted_s=round_seconds(distrusted_s),
            status="suspect" if is_suspect else "ok",
            update_source=member.update_source,
            contradicts=self._reputation.has_contradicted(address, now.mono),
            unreachable_s=_elapsed_s(unreachable_since, now),
            flapping_s=_elapsed_s(flapping_since, now),
            usable=unreachable_since is None and flapping_since is None and is_healthy and not is_restored,
            unconfirmed=is_restored,
            certified=find_certified(member) or UNSET,
            **_record_fields(member.record),
        )
        return self.fallback.apply(view, member)

    def count_members(self) -> tuple[int, int]:
        """Return the number of members, including this node, and of those whose views have `failures`."""
        members = self._membership.table.members.values()
        suspects = (each for each in members if each.state in (MemberState.SUSPECT, MemberState.RESTORED))
        return 1 + len(members), sum(each.suspicion.failed_probes > 0 for each in suspects)

    def alert_senders(self, fingerprint: str) -> list[Address]:
        """Return this node, then the members that send alerts to the receiver with `fingerprint`."""
        table = self._membership.table
        records = (member.record for member in table.members.values())
        senders = [
            record.address
            for record in records
            if record and fingerprint in record.receivers.split(FINGERPRINT_SEPARATOR)
        ]
        return [table.local_record.address, *sorted(senders, key=lambda address: address.sort_key)]

    def tombstones(self, now: Instant) -> list[MemberView]:
        """Return all tombstones, including those of displaced hosts, sorted by address."""
        return list(self.iter_tombstones(now))

    def iter_tombstones(self, now: Instant) -> Iterator[MemberView]:
        """Yield what `tombstones` returns, skipping those that are removed in the meantime."""
        hosts: list[HostId] = [*self._membership.hosts.displaced.by_host]
        hosts += [tombstone.address for tombstone in self._membership.tombstones]
        for host in sorted(hosts, key=lambda host: address_of(host).sort_key):
            view = self.tombstone(host, now)
            if view is not None:
                yield view

    def tombstone(self, host: HostId, now: Instant) -> MemberView | None:
        """Return the view of a host's tombstone, or None if it has none."""
        tombstone = self._membership.hosts.find_tombstone(host)
        return None if tombstone is None else self._build_tombstone_view(tombstone, now)

    def _build_tombstone_view(self, tombstone: Tombstone, now: Instant) -> MemberView:
        address = tombstone.address
        is_displaced = self._membership.hosts.is_displaced(tombstone)
        flapping_since = None if is_displaced else self._membership.flapping.flapping_since(address)
        is_explained = tombstone.is_lost or tombstone.last_failure == CONTRADICTS_CERTIFICATE
        reason = (is_explained and tombstone.last_failure) or tombstone.reason
        if tombstone.state is MemberState.REPLACED:
            reason = f"replaced by {tombstone.successor}"
        elif is_displaced and tombstone.has_died:
            reason = ADDRESS_TAKEN
        is_retried = tombstone.state is not MemberState.BLOCKED and not is_displaced
        retry_in_s = max(0.0, tombstone.retry_at - now.mono) if is_retried else None
        fields: dict[str, Any] = {
            "blacklisted": reason,
            "successor": UNSET if tombstone.successor is None else str(tombstone.successor),
            "retry_in_s": round_seconds(retry_in_s),
            "retries": tombstone.retries,
            "status": STATUS_BY_STATE[tombstone.state],
            "tombstone_age_s": _elapsed_s(tombstone.since, now),
            "unconfirmed": tombstone.state is MemberState.MISSING,
            "displaced": is_displaced,
        }
        if tombstone.entry is None:
            return MemberView(str(address), **fields)
        health = tombstone.record.actual_health if tombstone.record else None
        if reason == "timeout" and tombstone.is_hung is not None:
            fields["accepts_connections"] = tombstone.is_hung
        if fields["status"] == "left":
            fields["expected_back"] = tombstone.is_expected_back
        deadline_s = self._settings.current.notify.left_after_s
        if 0 < deadline_s <= fields["tombstone_age_s"] and tombstone.is_expected_back:
            fields["absent"] = True
        # A banned member may never have had a valid record.
        named = tombstone.record or tombstone.certification.binding
        view = _build_view(
            tombstone.entry,
            now,
            tombstone.entry.timestamp,
            name=named.name or None if named else None,
            certified=find_certified(tombstone) or UNSET,
            tags=tombstone.record.tags if tombstone.record else {},
            flapping_s=_elapsed_s(flapping_since, now),
            drained=None if health is None else health.drained,  # a drained host's death raises no alert
            unhealthy_since=None if health is None or health.drained is None else health.since,
            starting=health.starting if health and health.is_only_starting else (),  # for service discovery
            restarted=bool(health and health.is_restart) or UNSET,
            program=bool(tombstone.record and tombstone.record.is_program) or UNSET,
            failed_scopes=list_failed_scopes(health) if tombstone.state is MemberState.LEFT else UNSET,
            **fields,
        )
        view = self.fallback.apply(view, tombstone)
        return self.fallback.presume(view, tombstone) if tombstone.is_presumed else view

    def recently_dead(self, now: Instant) -> list[MemberView]:
        """Return up to `MAX_DEAD_IN_METRICS` dead members, the most recent death first."""
        dead = (
            each for each in self._membership.hosts.iter_latest_tombstones() if each.state is MemberState.DEAD
        )
        return [self._build_tombstone_view(each, now) for each in islice(dead, MAX_DEAD_IN_METRICS)]

    def iter_absent(self, now: Instant) -> Iterator[MemberView]:
        """Yield the members that left gracefully and are expected back, the most recent departure first.

        A member is not expected if it was drained, its leave was final, or it has a successor.
        """
        for tombstone in list(self._membership.hosts.iter_latest_tombstones()):
            if tombstone.is_expected_back:
                yield self._build_tombstone_view(tombstone, now)

    def out_of_service(self, now: Instant) -> OutOfService:
        """Count the unhealthy, starting and drained members, and list a bounded number of them.

        A drained member counts only as drained, because its checks are expected to fail.
        """
        table = self._membership.table
        found: dict[OutOfServiceReason, list[Address]] = {"unhealthy": [], "starting": [], "drained": []}
        advisory = []
        for record in (table.local_record, *(member.record for member in table.members.values())):
            if record is None or (failure := record.health_failure) is None:
                continue
            if failure.is_advisory:
                advisory.append(record.address)
            elif failure.drained is not None:
                found["drained"].append(record.address)
            else:
                found["starting" if failure.is_only_starting else "unhealthy"].append(record.address)
        ranked = ((reason, address) for reason, addresses in found.items() for address in addresses)
        members = [
            (reason, view)
            for reason, address in islice(ranked, MAX_OUT_OF_SERVICE_IN_METRICS)
            if (view := self.member(address, now)) is not None
        ]
        warned = (self.member(address, now) for address in advisory[:MAX_OUT_OF_SERVICE_IN_METRICS])
        counts = {reason: len(addresses) for reason, addresses in found.items()}
        return OutOfService(counts, members, [view for view in warned if view is not None])

    def convergence(self, now: Instant) -> ConvergenceView | None:
        """Return how far the latest state change has spread, or None if none is tracked."""
        return self._convergence.build_view(now)

    def find(self, host: HostId, now: Instant) -> MemberView | None:
        """Return the view of a current or former member, or None."""
        live = None if isinstance(host, DisplacedHost) else self.member(host, now)
        return live or self.tombstone(host, now)

    def explain(self, host: HostId, now: Instant) -> MemberReport:
        """Return the view of a host, and the provenance of its address. The caller adds the history."""
        address = address_of(host)
        provenance = tuple(self._provenance.entries_for(address))
        view = self.find(host, now)
        is_live = view is not None and view.tombstone_status is None
        record = self._membership.last_record_of(address) if is_live else None
        return MemberReport(address, view, provenance, now.wall, record=record)


def _build_view(entry: Entry, now: Instant, since: float, **fields: Any) -> MemberView:
    """Return the view of an entry whose state was set at the Unix time `since`, with further fields."""
    address, timestamp, state = entry
    age_s = round_seconds(max(0.0, now.wall - since))
    view = MemberView(str(address), state, timestamp, age_s, **fields)
    view.__dict__["entry"] = entry  # prime the cache, to save parsing the address again
    return view


def _is_in_service(record: Record | None) -> bool:
    """Return whether a record reports no problem that affects service discovery."""
    return record is None or record.health_failure is None or record.health_failure.is_advisory


def _record_fields(record: Record | None) -> dict[str, Any]:
    """Return the `MemberView` fields that come from a member's signed record."""
    if record is None:
        return {}
    fields: dict[str, Any] = {"name": record.name or None, "tags": record.tags, "started": record.started_at}
    fields["notifies"] = bool(record.receivers)
    if problems := record.problems:
        fields["problems"] = problems
    if record.health_failure is None:
        return fields
    return fields | {
        "unhealthy_reason": None if record.health_failure.is_advisory else record.health_failure.why,
        "unhealthy_since": record.health_failure.since,
        "failing": record.health_failure.failing + record.health_failure.excused,
        "excused": tuple(check.name for check in record.health_failure.excused),
        "more_failing": record.health_failure.more_failing,
        "drained": record.health_failure.drained,
        "starting": record.health_failure.starting,
        "restarted": record.health_failure.is_restart or UNSET,
    }


def _elapsed_s(at: float | None, now: Instant) -> float | None:
    """Return the rounded seconds since the monotonic time `at`, or None if `at` is None."""
    return None if at is None else round_seconds(max(0.0, now.mono - at))
