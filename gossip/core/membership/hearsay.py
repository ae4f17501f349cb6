"""Verify hearsay: turn peers' reports about third nodes into probes, and penalise false reports.

Hearsay is never accepted, but it causes probes. A malicious peer could use them to aim this node at a victim,
to delay real candidates behind invented ones, or to waste its time. The defences are:

- fair queuing gives every reporting peer an equal share (`probe_queue.py`);
- a network whose candidates do not exist is probed ever more rarely (`candidates.py`);
- a peer whose hints are false is ignored, and a forged record earns a strike (`reputation.py`);
- a strike is followed up until the peer is banned or behaves (`audits.py`).
"""

from collections import Counter
from collections.abc import Container, Sequence
from math import inf
from random import Random

from gossip.core import events as ev
from gossip.core import legacy
from gossip.core.backoff import next_backoff_s
from gossip.core.effects import Instant
from gossip.core.membership import bindings
from gossip.core.membership.audits import Audits
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.membership.reputation import Reputation
from gossip.core.peers import Details, Member
from gossip.core.settings import LiveSettings
from gossip.core.states import Evidence, MemberState, PeerProtocol
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record


class HearsayVerifier:
    """Decide which reports deserve a probe, and check each report against the probe's reply."""

    def __init__(self, settings: LiveSettings, membership: Membership, local: LocalNode, rng: Random) -> None:
        self._settings = settings
        self._membership = membership
        self._local = local
        self._rng = rng
        # By member: the current cooldown, and when its key last changed.
        self._key_changes: dict[Address, tuple[float, float]] = {}
        self._probing: set[Address] = set()  # candidates with a probe in flight that only hearsay caused
        self._probing_by_network: Counter[str] = Counter()
        self.queue = membership.probe_queue
        self.reputation = Reputation(settings)
        self.audits = Audits(settings, membership.table, rng)

    # Incoming reports.

    def queue_probe(
        self,
        report: Entry | Record,
        source: Address,
        reason: ProbeReason,
        now: Instant,
        after: float = -inf,
        *,
        is_listed: bool = False,
        binding_digest: bytes = b"",
    ) -> list[ev.Event]:
        """Queue a probe of the node that `source` reported, due no earlier than `after`.

        The report is dropped if the node is not allowed, its network is in back-off, or the source is
        distrusted. A record's signature is not verified until the probe is taken. `is_listed` marks a record
        from a round's pull, which may end a back-off. `binding_digest` is from a `#binding` line.
        """
        subject = report.address
        membership = self._membership
        if not membership.allows(subject):
            return []
        if reason is ProbeReason.CANDIDATE and isinstance(report, Record):
            membership.candidates.note_listing(subject, now.mono)
        may_probe = membership.candidates.may_probe(subject, now.mono, is_listed=is_listed)
        if reason is ProbeReason.CANDIDATE and not may_probe:
            return []
        distrust = self.reputation.reason_to_ignore(source, subject, now.mono)
        if distrust is not None:
            return [ev.HintIgnored(subject, source, distrust)] if reason is ProbeReason.HINT else []
        known = membership.lookup(subject)
        if isinstance(known, Member) and isinstance(report, Record):
            # No relay can vouch for a new key or certificate, so every node is about to probe the member.
            membership.detector.mark_busy(known, now.mono)
        is_known_legacy = known is not None and known.protocol is PeerProtocol.LEGACY
        entry, record = (None, report) if isinstance(report, Record) else (report, None)
        due = max(now.mono, after)
        probe = PendingProbe(subject, source, reason, due, entry, record, is_known_legacy, is_listed)
        probe.binding_digest = binding_digest
        if probe.may_be_legacy:
            probe.due += legacy.draw_probe_delay_s(self._settings.current, self._rng)
        if not membership.queue_probe(probe):
            return []
        if reason is ProbeReason.CANDIDATE:
            is_routine = is_listed and membership.state_of(subject) is MemberState.REJECTED
            return [] if is_routine else membership.handle_report(subject, str(source), now)
        if reason is ProbeReason.RETRY:
            return []
        reported_entry = report.entry if isinstance(report, Record) else report
        return [ev.HintReceived(subject, str(source), reported_entry.timestamp, reported_entry.state)]

    def throttle_key_changes(self, member: Address, now: Instant) -> None:
        """Record a key change. If a member keeps changing keys, double the cooldown on reports about it."""
        longest_s = self._settings.current.attention.distrust_s
        waited_s, since = self._key_changes.get(member, (0.0, -inf))
        is_stable = now.mono - since >= longest_s
        interval_s = self._settings.current.gossip.interval_s
        wait_s = 0.0 if is_stable else next_backoff_s(waited_s, interval_s, longest_s)
        self._key_changes[member] = (wait_s, now.mono)
        self.queue.start_cooldown(member, now.mono + wait_s)

    def handle_admission(self, member: Address, now: Instant) -> None:
        """Clear a new member's back-off, and requeue the reports that its reply did not settle."""
        for probe in self._membership.clear_backoff(member):
            if probe.source is not None and self._is_worth_probing([probe], now.mono):
                self._membership.queue_probe(probe)

    def expire(self, now: Instant) -> None:
        """Expire old state here, in the reputation table and among the audits."""
        self.audits.expire(now.mono)
        for peer in self.reputation.expire(now.mono):
            self._membership.changes.mark(peer)
        self._probing_by_network = +self._probing_by_network  # drops zero counts
        cutoff = now.mono - self._settings.current.attention.distrust_s
        self._key_changes = {subject: each for subject, each in self._key_changes.items() if each[1] > cutoff}

    # Choosing the next probe.

    def take_next(
        self, now: Instant, busy: Container[Address], *, allow_legacy: bool
    ) -> tuple[list[PendingProbe], list[ev.Event]]:
        """Take the probes of the next node that is worth a request and not `busy`; none if there is none.

        Also return the events of any strikes for forged records. The caller must pass the probes to
        `complete`. Without `allow_legacy`, probes that may reach a legacy peer stay queued.
        """
        events: list[ev.Event] = []

        def is_free(subject: Address) -> bool:
            return subject not in busy and not self._is_network_saturated(subject)

        while probes := self.queue.take_next(now.mono, is_free, allow_legacy=allow_legacy):
            if self._is_worth_probing(probes, now.mono):
                genuine = self._drop_forged(probes, now, events)
                if genuine == probes or (genuine and self._is_worth_probing(genuine, now.mono)):
                    break
            self.queue.complete(probes, now.mono, answered=None)
        if probes:
            subject = probes[0].subject
            settings = self._settings.current
            cooldown_s = settings.attention.cooldown_rounds * settings.gossip.interval_s
            if subject not in self._membership.tombstones:  # a tombstone limits its early retries itself
                self.queue.start_cooldown(subject, now.mono + cooldown_s)
            is_hearsay = all(probe.source is not None for probe in probes)
            if is_hearsay and not self._membership.lookup(subject):
                self._probing.add(subject)
                self._probing_by_network[subject.network] += 1
        return probes, events

    def complete(self, probes: Sequence[PendingProbe], now: Instant, *, answered: bool | None) -> None:
        """Release the probes of a finished request. `answered` is None for an inconclusive result."""
        if probes and probes[0].subject in self._probing:
            self._probing.remove(probes[0].subject)
            self._probing_by_network[probes[0].subject.network] -= 1
        self.queue.complete(probes, now.mono, answered=answered)

    def _is_network_saturated(self, subject: Address) -> bool:
        """Return whether an unknown `subject` must wait because open probes use its network's allowance."""
        in_flight = self._probing_by_network.get(subject.network, 0)
        return (
            in_flight > 0
            and not self._membership.lookup(subject)
            and in_flight > self._membership.candidates.miss_allowance(subject)
        )

    def _is_worth_probing(self, probes: Sequence[PendingProbe], mono: float) -> bool:
        """Return whether these probes of one node could still reveal something new."""
        subject = probes[0].subject
        membership = self._membership
        if not membership.allows(subject):  # the setting may have changed since the report
            return False
        if subject in membership.tombstones:
            return not membership.tombstones.is_blocked(subject)
        member = membership.table.get(subject)
        settings = self._settings.current
        if member is None:
            is_not_hearsay = any(probe.source is None for probe in probes)
            is_listed = any(probe.is_listed for probe in probes)
            return is_not_hearsay or membership.candidates.may_probe(subject, mono, is_listed=is_listed)
        if member.state is MemberState.RESTORED or not member.certification.is_trusted:
            return True
        for probe in probes:
            record = probe.record
            if record is not None and member.record is None and record.entry.supersedes(member.entry):
                return True
            if record is not None and member.record is not None and record.key != member.record.key:
                return True
            if probe.entry is not None and probe.entry.supersedes(member.entry):
                return True
            if bindings.is_unconfirmed(probe, member):
                return True
            is_newer = record is not None and member.record is not None and record.supersedes(member.record)
            if record and is_newer and not bindings.may_accept_relayed(record, member, settings):
                return True
        return any(probe.reason is ProbeReason.INBOUND for probe in probes)

    def _drop_forged(
        self, probes: Sequence[PendingProbe], now: Instant, events: list[ev.Event]
    ) -> list[PendingProbe]:
        """Return the probes without an invalid record. Strike the sources of forgeries, adding to `events`.

        Signatures are verified this late because most reported records never lead to a request.
        """
        with_record = [(each, each.record) for each in probes if each.record is not None]
        invalid = []
        for probe, record in with_record:
            if probe.source is None or self._local.verify(record.line, record.key):
                continue
            invalid.append(probe)
            if self._local.is_forged(record.line, record.key):
                events += self.strike(probe.source, "forged_word", now)
                self.queue.drop_flow(probe.source, probe.reason)  # its other reports are not worth verifying
        return [probe for probe in probes if probe not in invalid]

    # Judging the sources.

    def check_claims(
        self, probes: Sequence[PendingProbe], entry: Entry, record: Record | None, now: Instant
    ) -> list[ev.Event]:
        """Compare peers' reports with the node's first-hand `entry` and `record`, and penalise false ones."""
        events: list[ev.Event] = []
        member = self._membership.table.get(entry.address)
        for probe in probes:
            source = probe.source
            claimed = probe.entry
            if source is None:
                continue
            if probe.record is not None:
                # No strike: either the source lied, or the subject did sign with another key.
                has_other_binding = member is not None and bindings.is_unconfirmed(probe, member)
                if record is None or probe.record.key != record.key or has_other_binding:
                    probe.is_disproved = True
                    self.reputation.note_unconfirmed_hint(source, entry.address, now.mono)
            elif claimed is not None and claimed.supersedes(entry):
                events.append(ev.HintDisproved(entry.address, source, claimed.timestamp, claimed.state))
                if self.reputation.note_false_hint(source, entry.address, now.mono):
                    self.queue.drop_flow(source)
                    events.append(ev.PeerDistrusted(source, self._settings.current.attention.distrust_s))
                    events += self.strike(source, "false_hints", now)
        return events

    def strike(self, peer: Address, reason: ev.StrikeReason, now: Instant) -> list[ev.Event]:
        """Give a member a strike, and ban it at `blacklist.strikes_to_blacklist`.

        A candidate gets strikes only for garbage, because nothing else that it sends is used.
        """
        if peer not in self._membership.table and reason != "rejected_lines":
            return []
        if reason != "false_hints":  # an honest member can be made to relay those, so they are not pursued
            self.audits.handle_strike(peer, now.mono)
        strikes = self.reputation.strike(peer, now.mono)
        events: list[ev.Event] = [ev.StrikeGiven(peer, reason, strikes)]
        if strikes >= self._settings.current.blacklist.strikes_to_blacklist:
            details = Details(earlier_bans=self.reputation.note_ban(peer, now.mono))
            events += self._membership.change_state(peer, Evidence.STRIKES, now, details)
        return events
