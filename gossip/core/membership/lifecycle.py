"""Who is a member: how nodes come, are doubted, are lost, and come back.

`failure_detector.py` decides who is dead. Methods return the facts that came of it.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from math import inf
from random import Random

from gossip.core import events as ev
from gossip.core.detection.failure_detector import FailureDetector, Liveness
from gossip.core.detection.flapping import FlapDetector
from gossip.core.effects import Instant
from gossip.core.membership.bounded_dict import put_bounded
from gossip.core.membership.peer_selection import PeerSelector
from gossip.core.membership.probe_queue import PendingProbe, ProbeQueue, ProbeReason
from gossip.core.membership.table import Member, MemberTable
from gossip.core.membership.tombstones import LEFT, MISBEHAVING, Tombstone, Tombstones
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address, is_in_networks
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import encode_cluster_header
from gossip.core.wire.record import Record

_RETRY_SPREAD_S, _RETRIES_PER_SECOND = 0.5, 100  # of members that may be back
_HEALING_S = 5.0
_MAX_DETECTION_S = 15.0  # so long it may take until a death is found


class Membership:
    """The members, those in doubt, those that are gone, and whom to ask next."""

    def __init__(self, settings: LiveSettings, own: Record, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._healing_until = -inf
        self._reported_conflicts: dict[frozenset[Address], bool] = {}  # that were reported
        self.table = MemberTable(
            own, encode_cluster_header(settings.current.node.cluster), settings.current.listener.render_min_s
        )
        self.detector = FailureDetector(settings, rng)
        self.tombstones = Tombstones(settings, rng)
        self.flapping = FlapDetector()
        self.pull_order = PeerSelector(rng)
        self.probe_queue = ProbeQueue(settings, self.table)

    # Who may be a member.

    def lookup(self, node: Address) -> Member | Tombstone | None:
        """Return what is known of another node that is or was a member."""
        return self.table.get(node) or self.tombstones.get(node)

    def last_record_of(self, node: Address) -> Record | None:
        """Return the last word believed of a node that is or was a member, this one included."""
        known = self.lookup(node)
        return known.record if known is not None else self.table.record_of(node)

    def name_of(self, node: Address) -> str | None:
        return record_name(self.last_record_of(node))

    def allows(self, node: Address) -> bool:
        networks = self._settings.current.gossip.allow
        return not networks or is_in_networks(node.host, networks)

    def is_unwelcome(self, node: Address) -> bool:
        return self.tombstones.is_banned(node) or not self.allows(node)

    def admission_problem(self, subject: Address) -> str | None:
        gossip = self._settings.current.gossip
        if not self.allows(subject):
            return "not_allowed"
        if len(self.table) >= gossip.max_members:
            return "table_full"
        return "too_many_on_ip" if self.table.count_on_network(subject) >= gossip.max_members_per_ip else None

    def client_problem(
        self, caller: Address, host: str, certificate_ips: frozenset[str] | None
    ) -> ev.ClientRejection | None:
        """Return why a caller from `host` can't be that node; `vouched` has its certificate's IPs, if any."""
        if not self.allows(caller):
            return "not_allowed"
        if self.tombstones.is_banned(caller):
            return "blacklisted"
        if caller.host != host and not self._settings.current.gossip.trust_advertised:
            return "forged_address"
        return (
            "not_in_certificate"
            if certificate_ips is not None and caller.host not in certificate_ips
            else None
        )

    def exclude_disallowed(self) -> list[ev.Event]:
        """Forget the nodes that `gossip.allow` doesn't have, but not what the user blocked."""
        listed = [record.address for record in self.tombstones if record.retry_at is not None]
        excluded = [node for node in (*self.table, *listed) if not self.allows(node)]
        for node in excluded:
            self._remove(node)
            self.tombstones.remove(node)
        return [ev.MemberExcluded(node) for node in excluded]

    # Alive or not.

    def handle_probe_success(self, peer: Address, now: Instant) -> list[ev.Event]:
        member, before = self.table.get(peer), self.detector.liveness(peer)
        self.detector.clear_suspicion(peer)
        if member is None:
            return []
        member.contacted_at = now.mono
        return self._liveness_events(peer, before, peer)

    def suspected_since(self, node: Address) -> float:
        """Return when the doubt arose, or the try began in vain, that only a later sign of life can end."""
        record = self.tombstones.get(node)
        return self.detector.suspected_since(node) if record is None else record.last_probe_at

    def handle_ack(self, node: Address, asked_at: float, source: Address, now: Instant) -> list[ev.Event]:
        """Take a sign of life that `source` delivered, and that this node asked for at `asked_at`."""
        record, detector = self.tombstones.get(node), self.detector
        if record is not None:
            if record.record is None or asked_at < record.last_probe_at:
                return []
            events = self.revive(record.record, now)
            if events:
                detector.handle_rejoin_by_ack(node, now.mono)
            return events
        before = detector.liveness(node)
        detector.handle_ack(node, asked_at, now.mono)
        return self._liveness_events(node, before, source)

    def handle_peer_suspicion(self, member: Address, source: Address, now: Instant) -> list[ev.Event]:
        """Take a suspicion: `source` could not reach a member. So this node tries itself."""
        known = self.table.get(member)
        if (
            known is None
            or known.record is None
            or not self.detector.handle_peer_suspicion(member, source, now.mono)
        ):
            return []
        return [ev.SuspicionReceived(member, source)]

    def handle_probe_failure(
        self,
        peer: Address,
        reason: str,
        now: Instant,
        claims: Sequence[PendingProbe] = (),
        began: float = inf,
    ) -> list[ev.Event]:
        """Note a call in vain, or an answer that no member gives. `claims` are what led to the call."""
        record, member = self.tombstones.get(peer), self.table.get(peer)
        if record is not None:
            delay = self.tombstones.handle_retry_failure(peer, now.mono, self._cycle_s)
            if record.is_lost:
                record.last_probe_at, record.last_failure = min(began, now.mono), reason
                self.detector.request_indirect_probe(peer)
            return [ev.RetryFailed(peer, reason, round(delay, 3))]
        if member is None:
            is_new = self.probe_queue.back_off(peer, now, claims, timed_out=reason == "timeout")
            return [ev.CandidateRefused(peer, reason)] if is_new else []
        if reason != "timeout":  # the process is gone or going, and another program may come
            self.table.set_native(peer, is_native=False)
        before = self.detector.liveness(peer)
        if self.detector.handle_probe_failure(peer, reason, began, now.mono, is_legacy=member.record is None):
            return self.add_tombstone(peer, reason, now)
        if self.detector.liveness(peer) == "suspect":
            return [ev.MemberSuspected(peer, self.detector.failed_probes(peer))]
        return self._liveness_events(peer, before, peer)

    # Gone.

    def add_tombstone(
        self, peer: Address, reason: str, now: Instant, last: Record | None = None
    ) -> list[ev.Event]:
        """Take a node off the table, member or not; `last` is the word with which it left."""
        member = self._remove(peer)
        entry, word = (member.entry, member.record) if member else (None, None)
        if last is not None:
            entry, word = last.entry, last
        delay = self.tombstones.add(peer, reason, entry, word, now.mono, self._cycle_s)
        self._link_successors(word, now)
        events: list[ev.Event] = [ev.MemberBlacklisted(peer, reason, round(delay, 3), record_name(word))]
        is_death = member is not None and reason not in (LEFT, MISBEHAVING)
        return events + (self._flapping_events(peer, now) if is_death else [])

    def block(self, address: Address, now: Instant) -> list[ev.Event]:
        """Take an address off the table by hand, for good; return nothing when it was already."""
        known = self._remove(address) or self.tombstones.get(address)
        entry, word = (known.entry, known.record) if known else (None, None)
        is_new = self.tombstones.block(address, entry, word, now.mono)
        return [ev.MemberBlocked(address)] if is_new else []

    def unblock(self, address: Address, now: Instant) -> list[ev.Event]:
        """Let a blocked or lost node have another chance soon; return nothing when it was not gone."""
        if self.tombstones.remove(address) is None:
            return []
        self.probe_queue.clear_backoff(address)
        self.probe_queue.add(PendingProbe(address, None, ProbeReason.CANDIDATE, now.mono))
        return [ev.MemberUnblocked(address)]

    def expire(self, now: Instant) -> list[ev.Event]:
        self.detector.expire(now.mono)
        forgotten: list[ev.Event] = [ev.MemberForgotten(node) for node in self.tombstones.expire(now.mono)]
        settled = self.flapping.expire(now.mono)
        return forgotten + [ev.MemberStable(each, round(s, 3), self.name_of(each)) for each, s in settled]

    # New, or back again.

    def queue_due_retries(self, now: Instant, busy: Container[Address]) -> None:
        """Have those asked again whose retry is due, but for those that are being called."""
        for address in self.tombstones.due_retries(now.mono):
            if address not in busy:
                self.probe_queue.add(PendingProbe(address, None, ProbeReason.RETRY, now.mono))

    def retry_soon(self, lost: Sequence[Address], now: Instant) -> None:
        """Try lost members within a moment, and more slowly if they are many."""
        within_s = max(_RETRY_SPREAD_S, len(lost) / _RETRIES_PER_SECOND)
        for address in lost:
            record = self.tombstones.get(address)
            if record is not None:
                due = max(now.mono + self._rng.uniform(0, within_s), record.early_retry_from)
                self.probe_queue.add(
                    PendingProbe(address, None, ProbeReason.RETRY, due, record=record.record)
                )

    def revive(self, word: Record, now: Instant) -> list[ev.Event]:
        """Take back a lost member that called with its key. Whether this node can call it, a try tells."""
        subject = word.address
        if self.admission_problem(subject) is not None:
            return []
        self.probe_queue.clear_backoff(subject)
        events = self.admit(word.entry, word, "caller", now)
        self.detector.suspect(subject, now.mono)
        return events

    def admit(
        self, entry: Entry, word: Record | None, source: str, now: Instant, contacted: float | None = None
    ) -> list[ev.Event]:
        """Make a node a member that has said who it is; it may be back."""
        subject, name = entry.address, record_name(word)
        record = self.tombstones.remove(subject)
        self.table.put(entry, word, source).contacted_at = contacted
        self.pull_order.add(subject)
        self._link_successors(word, now)
        if record is None:
            added = ev.MemberAdded(subject, entry.state, entry.timestamp, source, name)
            return [added, *self.description_events(None, word, ev.FIRST_HAND)]
        self._retry_lost_together(record, now)
        after_s = round(now.mono - record.since, 3)
        events: list[ev.Event] = [ev.MemberRejoined(subject, entry.state, after_s, name)]
        events += self.description_events(record.reported_record or record.record, word, ev.FIRST_HAND)
        return events + (self._flapping_events(subject, now) if record.reason != LEFT else [])

    def is_partition_healing(self, now: float) -> bool:
        return now < self._healing_until

    # What members say of themselves.

    def description_events(self, before: Record | None, word: Record | None, source: str) -> list[ev.Event]:
        """Tell what is new in a member's word: name and tags, and whether its machine should be used."""
        if word is None:
            return []
        events: list[ev.Event] = []
        known = (before.name, before.tags) if before is not None else ("", {})
        if (word.name, word.tags) != known:
            was = (None, None) if before is None else (before.name, dict(before.tags))
            events.append(ev.MemberDescribed(word.address, word.name, dict(word.tags), source, *was))
        return [*events, *self.report_name_conflict(word), *health_events(before, word)]

    def report_name_conflict(self, word: Record) -> list[ev.Event]:
        """Tell of another node with the name in this word, once for both."""
        if not word.name:
            return []
        other = next((node for node in self.table.find_by_name(word.name) if node != word.address), None)
        most, told = self._settings.current.gossip.max_members, self._reported_conflicts
        if other is None or not put_bounded(told, frozenset((word.address, other)), True, most):
            return []
        return [ev.NameConflict(word.address, word.name, other)]

    # Inside.

    @property
    def _cycle_s(self) -> float:
        """How long it takes until each living member had a round, if they take turns."""
        return (len(self.table) + 1) * self._settings.current.gossip.interval_s

    def _remove(self, node: Address) -> Member | None:
        self.detector.clear_suspicion(node)
        self.detector.timeouts.forget(node)
        self.probe_queue.discard(node)
        return self.table.remove(node)

    def _link_successors(self, word: Record | None, now: Instant) -> None:
        """Note which dead machines were replaced by one of the same name, which began after their end."""
        if word is None or not word.name:
            return
        for record in self.tombstones:
            if record.is_lost and record_name(record.record) == word.name:
                ended = now.wall - now.mono + record.since - _MAX_DETECTION_S
                words = (
                    member.record
                    for member in map(self.table.get, self.table.find_by_name(word.name))
                    if member
                )
                found = (
                    word.address for word in words if word is not None and (word.started_at or 0) > ended
                )
                record.successor = next(found, record.successor)

    def _liveness_events(self, member: Address, before: Liveness, source: Address) -> list[ev.Event]:
        """Tell if a member in doubt is well after all, or can't be called from here, as `source` shows."""
        health = self.detector.liveness(member)
        if health == before:
            return []
        is_well = health == "ok"
        return [ev.SuspicionCleared(member) if is_well else ev.MemberUnreachable(member, source)]

    def _flapping_events(self, member: Address, now: Instant) -> list[ev.Event]:
        changes = self.flapping.observe_transition(member, now.mono)
        return [ev.MemberFlapping(member, changes, self.name_of(member))] if changes else []

    def _retry_lost_together(self, back: Tombstone, now: Instant) -> None:
        """Note that one of several that were lost together is back. So the others may be, too."""
        if now.mono < self._healing_until - _HEALING_S + _RETRY_SPREAD_S:  # they are being tried already
            return
        together = self.tombstones.lost_with(back) if back.is_lost else []
        if together:
            self.retry_soon([each.address for each in together], now)
            self._healing_until = now.mono + _HEALING_S


def record_name(word: Record | None) -> str | None:
    return word.name or None if word is not None else None


def health_events(before: Record | None, word: Record) -> list[ev.Event]:
    was, ill = before.health_failure if before is not None else None, word.health_failure
    if was == ill:
        return []
    if ill is not None:
        what = {each.name: each.why for each in ill.failing}, ill.more_failing, ill.drained
        return [ev.MemberUnhealthy(word.address, ill.why, ill.since, word.name or None, *what)]
    assert was is not None
    return [
        ev.MemberHealthy(word.address, max(0, word.incarnation_ms // 1000 - was.since), word.name or None)
    ]
