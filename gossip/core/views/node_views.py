"""TODO: split from gossip/core/views/models.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from gossip.core.effects import Instant
from gossip.core.views.models import (
    ConvergenceView,
    MemberReport,
    MemberView,
    NodeStats,
    NodeStatus,
    round_seconds,
)
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import FINGERPRINT_SEPARATOR, Record

if TYPE_CHECKING:  # programs that only read what nodes show do without the rest
    from gossip.core.adversary.controller import Adversary
    from gossip.core.detection.self_check import SelfCheck
    from gossip.core.dissemination.join import JoinSchedule
    from gossip.core.dissemination.requests import RequestScheduler
    from gossip.core.dissemination.streams import StreamOverlay
    from gossip.core.membership.lifecycle import Membership
    from gossip.core.membership.reputation import Reputation
    from gossip.core.settings import LiveSettings
    from gossip.core.views.convergence import ConvergenceTracker
    from gossip.core.views.provenance import Provenance


MAX_DEAD_IN_METRICS = 100  # dead members that the metrics name: each is a series


class NodeViews(Struct, eq=False):
    """What a node shows about itself and others. It may go on before all of an iterator is read."""

    _settings: LiveSettings
    _membership: Membership
    _reputation: Reputation
    _requests: RequestScheduler
    _streams: StreamOverlay
    _self_check: SelfCheck
    _join_schedule: JoinSchedule
    _adversary: Adversary
    _convergence: ConvergenceTracker
    _provenance: Provenance

    def status(self) -> NodeStatus:
        membership, standing, own = self._membership, self._self_check, self._membership.table.local_record
        listed = [record for record in membership.tombstones if record.entry is not None or record.is_banned]
        return NodeStatus(
            own=own.entry,
            round=self._requests.rounds,
            members=len(membership.table) + 1,
            tombstones=Counter(record.status for record in listed),
            strategy=self._adversary.strategy,
            trust=self._settings.current.gossip.trust,
            version=membership.table.version + membership.detector.version + membership.flapping.version,
            is_reachable=standing.is_reachable,
            is_partitioned=standing.is_partitioned,
            clock_ahead_s=standing.clock_ahead_s,
            is_bootstrap=self._join_schedule.leads_to_itself,
            unhealthy_reason=None if own.health_failure is None else own.health_failure.why,
            failed_candidates=len(membership.tombstones) - len(listed),
        )

    def stats(self, clients: int, accepted: int) -> NodeStats:
        """Return how much there is of what `status` does not count; of callers, what is given."""
        membership = self._membership
        return NodeStats(
            len(membership.detector),
            len(self._requests),
            len(self._streams),
            len(membership.probe_queue),
            membership.table.rendered_bytes,
            clients,
            accepted,
            membership.detector.unreachable_count,
            membership.flapping.flapping_count,
        )

    def members(self, now: Instant) -> list[MemberView]:
        """Return all members: the node itself first, then by address."""
        return list(self.iter_members(now))

    def iter_members(self, now: Instant) -> Iterator[MemberView]:
        """Yield the same. A member that has gone by its turn is left out."""
        table = self._membership.table
        for address in (table.local_record.address, *sorted(table, key=lambda a: a.sort_key)):
            view = self.member(address, now)
            if view is not None:
                yield view

    def member(self, address: Address, now: Instant) -> MemberView | None:
        """Return a member, the node itself included, or None."""
        membership = self._membership
        own, member = membership.table.local_record, membership.table.get(address)
        keeps_ill = self._settings.current.health.keep_ill
        if address == own.address:
            usable = own.health_failure is None or keeps_ill
            said = {"learned_from": "self", "is_own": True, "usable": usable, **_record_fields(own)}
            return _build_view(own.entry, now, own.incarnation_ms / 1000, **said)
        if member is None:
            return None
        strikes, distrusted_s = self._reputation.penalties(address, now.mono)
        unreachable_since = membership.detector.unreachable_since(address)
        unsteady_since = membership.flapping.flapping_since(address)
        failures = 0 if unreachable_since is not None else membership.detector.failed_probes(address)
        is_fit = member.record is None or member.record.health_failure is None or keeps_ill
        return _build_view(
            member.entry,
            now,
            member.entry.timestamp,
            contact_s=_elapsed_s(member.contacted_at, now),
            round_trip_s=round_seconds(member.last_rtt_s),
            learned_from=member.source or None,
            failures=failures,
            strikes=strikes,
            distrusted_s=round_seconds(distrusted_s),
            status="suspect" if failures else "ok",
            told_by=member.update_source,
            contradicts=self._reputation.has_contradicted(address, now.mono),
            unreachable_s=_elapsed_s(unreachable_since, now),
            unsteady_s=_elapsed_s(unsteady_since, now),
            usable=unreachable_since is None and unsteady_since is None and is_fit,
            **_record_fields(member.record),
        )

    def alert_senders(self, fingerprint: str) -> list[Address]:
        """Return this node, then the others that send messages to the recipient with this mark."""
        table = self._membership.table
        words = (member.record for member in table.members.values())
        marked = [
            word.address
            for word in words
            if word and fingerprint in word.receivers.split(FINGERPRINT_SEPARATOR)
        ]
        return [table.local_record.address, *sorted(marked, key=lambda address: address.sort_key)]

    def tombstones(self, now: Instant) -> list[MemberView]:
        return list(self.iter_tombstones(now))

    def iter_tombstones(self, now: Instant) -> Iterator[MemberView]:
        for address in sorted(
            (record.address for record in self._membership.tombstones), key=lambda a: a.sort_key
        ):
            view = self.tombstone(address, now)
            if view is not None:
                yield view

    def tombstone(self, address: Address, now: Instant) -> MemberView | None:
        record = self._membership.tombstones.get(address)
        if record is None:
            return None
        reason = record.last_failure or record.reason
        fields: dict[str, Any] = {
            "blacklisted": reason if record.successor is None else f"replaced by {record.successor}",
            "retry_in_s": None
            if record.retry_at is None
            else round_seconds(max(0.0, record.retry_at - now.mono)),
            "retries": record.retries,
            "status": record.status,
            "gone_s": _elapsed_s(record.since, now),
        }
        if record.entry is None:
            return MemberView(str(address), **fields)
        ill = record.record.health_failure if record.record else None
        return _build_view(
            record.entry,
            now,
            record.entry.timestamp,
            name=record.record.name or None if record.record else None,
            tags=record.record.tags if record.record else {},
            unsteady_s=_elapsed_s(self._membership.flapping.flapping_since(address), now),
            drained=None if ill is None else ill.drained,  # then nobody misses it
            ill_since=None if ill is None or ill.drained is None else ill.since,
            **fields,
        )

    def recently_dead(self, now: Instant) -> list[MemberView]:
        """Return the members that were found dead last, the latest first, up to `DEAD_NAMED`."""
        listed = reversed(list(self._membership.tombstones))
        dead = (each.address for each in listed if each.entry is not None and each.status == "dead")
        views = (self.tombstone(address, now) for address in islice(dead, MAX_DEAD_IN_METRICS))
        return [view for view in views if view is not None]

    def convergence(self, now: Instant) -> ConvergenceView | None:
        return self._convergence.build_view(now)

    def explain(self, address: Address, now: Instant) -> MemberReport:
        row = self.member(address, now) or self.tombstone(address, now)
        return MemberReport(address, row, tuple(self._provenance.entries_for(address)), now.wall)


def _build_view(entry: Entry, now: Instant, since: float, **fields: Any) -> MemberView:
    """Return the row of a node that said this, `since` in Unix seconds."""
    address, timestamp, state = entry
    age_s = round_seconds(max(0.0, now.wall - since))
    view = MemberView(str(address), state, timestamp, age_s, **fields)
    view.__dict__["entry"] = entry  # or each reader would parse the address again
    return view


def _record_fields(word: Record | None) -> dict[str, Any]:
    if word is None:
        return {}
    said = {"name": word.name or None, "tags": word.tags, "started": word.started_at}
    said["notifies"] = bool(word.receivers)
    if word.health_failure is None:
        return said
    return said | {
        "ill": word.health_failure.why,
        "ill_since": word.health_failure.since,
        "failing": word.health_failure.failing,
        "more_failing": word.health_failure.more_failing,
        "drained": word.health_failure.drained,
    }


def _elapsed_s(at: float | None, now: Instant) -> float | None:
    return None if at is None else round_seconds(max(0.0, now.mono - at))
