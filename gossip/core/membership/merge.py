"""What a node believes of others, and what may change it.

A node believes about another only what that node said itself: in person, or signed with the key it showed in
person (PROTOCOL.md). What else is said of somebody leads to a call at most. With `trust = "hearsay"` the
newest entry wins, no matter who says it, as in Pygossip.

Methods return the facts that came of it. Times are an Instant or monotonic seconds.
"""

from __future__ import annotations

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership, record_name
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.membership.table import Member, MemberTable
from gossip.core.membership.tombstones import LEFT, Tombstone
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record


class RecordOutcome(Struct):
    """What came of a word."""

    events: list[ev.Event] = []
    should_forward: bool = False  # it is believed now, and worth passing on
    has_new_key: bool = False  # its key is new here
    is_forged: bool = False  # nobody signed it


class RecordMerger(Struct, eq=False):
    """Decides what of all that is said about the members is believed."""

    _settings: LiveSettings
    _membership: Membership
    _table: MemberTable
    _hearsay: HearsayVerifier
    _local: LocalNode

    # What others say.

    def merge_relayed_record(self, word: Record, source: Address, now: Instant) -> RecordOutcome:
        """Take a word that somebody else delivered.

        Mostly it is a member's, under the key that it showed: if it is newer, it is believed and passed on. A
        word under another key leads to a call at most.
        """
        subject = word.address
        if self.is_from_future(word, now) or (subject.is_loopback and not source.is_loopback):
            return RecordOutcome()
        record = self._membership.tombstones.get(subject)
        if record is not None:
            return self._merge_into_tombstone(word, record, source, now)
        member = self._table.get(subject)
        held = member.record if member else None
        is_known = held is not None and (
            held.key == word.key or self._settings.current.gossip.trust == "hearsay"
        )
        if held is not None and is_known and not word.supersedes(held):
            return RecordOutcome()
        if member is not None and is_known:
            if not self._local.verify(word.line, word.key):
                return RecordOutcome(is_forged=True)
            if word.is_leaving:
                return RecordOutcome(
                    self._membership.add_tombstone(subject, LEFT, now, word), should_forward=True
                )
            return RecordOutcome(
                self._update_member(member, word.entry, word, source, now), should_forward=True
            )
        if word.is_leaving:
            return RecordOutcome()
        # Somebody unknown, or a member under another key: it may have restarted. Only itself can tell.
        kind = ProbeReason.HINT if member else ProbeReason.CANDIDATE
        return RecordOutcome(self._hearsay.queue_probe(word, source, kind, now))

    def merge_relayed_entry(self, entry: Entry, source: Address, now: Instant) -> list[ev.Event]:
        subject, hearsay = entry.address, self._hearsay
        member = self._table.get(subject)
        if member is None:
            record = self._membership.tombstones.get(subject)
            if record is None:
                return hearsay.queue_probe(entry, source, ProbeReason.CANDIDATE, now)
            if record.entry is not None and entry.supersedes(record.entry) and not record.is_banned:
                hearsay.queue_probe(entry, source, ProbeReason.RETRY, now, record.early_retry_from)
            return []
        if not entry.supersedes(member.entry):
            return []
        if self._settings.current.gossip.trust == "hearsay":
            return self._update_member(member, entry, None, source, now)
        return [] if member.record is not None else hearsay.queue_probe(entry, source, ProbeReason.HINT, now)

    def handle_inbound_contact(self, caller: Address, now: Instant, key: bytes = b"") -> list[ev.Event]:
        """Take the news that a node called from its own IP. It is asked before it is believed."""
        record, queue = self._membership.tombstones.get(caller), self._membership.probe_queue
        if record is None:
            is_new = queue.add(PendingProbe(caller, None, ProbeReason.INBOUND, now.mono))
            return [ev.CandidateDiscovered(caller, "caller")] if is_new else []
        if record.is_lost and record.record is not None and record.record.key == key:
            return self._membership.revive(record.record, now)
        if not record.is_banned:
            queue.add(PendingProbe(caller, None, ProbeReason.RETRY, now.mono))
        return []

    def is_from_future(self, word: Record, now: Instant) -> bool:
        return word.incarnation_ms > 1000 * (now.wall + self._settings.current.gossip.max_clock_skew_s)

    def is_trusted_key(self, address: Address, key: bytes) -> bool:
        """Tell whether a node showed this key in person; not if this node wants nothing to do with it."""
        held = self._membership.last_record_of(address)
        return held is not None and held.key == key and not self._membership.tombstones.is_banned(address)

    # What a node says itself.

    def merge_first_hand(self, entry: Entry, word: Record | None, source: str, now: Instant) -> RecordOutcome:
        """Take what a node said in person; `source` is where it was learned."""
        subject, membership = entry.address, self._membership
        member = self._table.get(subject)
        is_first = word is not None and not self.is_trusted_key(subject, word.key)
        if word is not None and word.is_leaving:
            if member is None:
                return RecordOutcome(membership.handle_probe_failure(subject, LEFT, now))
            return RecordOutcome(membership.add_tombstone(subject, LEFT, now, word), should_forward=True)
        if member is None:
            full = membership.admission_problem(subject)
            if full is not None:
                return RecordOutcome(membership.handle_probe_failure(subject, full, now))
            events = membership.admit(entry, word, source, now, contacted=now.mono)
            self._hearsay.handle_admission(subject, now)
            return RecordOutcome(events, should_forward=word is not None, has_new_key=is_first)
        self._table.set_native(subject, is_native=word is not None)
        held = member.record
        if word is not None and held is not None and held.key == word.key and held.supersedes(word):
            return RecordOutcome()  # it has forgotten what it said; its next pull from here reminds it
        if (entry, word) == (member.entry, held):
            return RecordOutcome()
        events = []
        if held is not None and word is not None and held.key != word.key:
            events.append(ev.KeyChanged(subject))
            self._hearsay.throttle_key_changes(subject, now)
        events += self._update_member(member, entry, word, None, now)
        return RecordOutcome(events, should_forward=word is not None, has_new_key=is_first)

    # Inside.

    def _merge_into_tombstone(
        self, word: Record, record: Tombstone, source: Address, now: Instant
    ) -> RecordOutcome:
        """Believe a newer word of a node that is no member, and ask it: only its answer brings it back."""
        if record.is_banned or (word.is_leaving and record.reason == LEFT):
            return RecordOutcome()
        heard, membership = RecordOutcome(), self._membership
        if record.record is not None and record.record.key == word.key:
            if not word.supersedes(record.record):
                if (
                    record.is_lost
                    and word.line == record.record.line
                    and now.mono >= record.indirect_probe_from
                ):
                    # To this peer it is a member still, or again.
                    record.indirect_probe_from = now.mono + self._settings.current.blacklist.blacklist_base_s
                    membership.detector.request_indirect_probe(word.address)
                return heard
            if not self._local.verify(word.line, word.key):
                return RecordOutcome(is_forged=True)
            if word.is_leaving:  # it has moved
                return RecordOutcome(
                    membership.add_tombstone(word.address, LEFT, now, word), should_forward=True
                )
            record.record, record.entry, heard.should_forward = word, word.entry, True
        if not word.is_leaving:
            self._hearsay.queue_probe(word, source, ProbeReason.RETRY, now, record.early_retry_from)
        return heard

    def _update_member(
        self, member: Member, entry: Entry, word: Record | None, via: Address | None, now: Instant
    ) -> list[ev.Event]:
        """Take what a member said last, in person (`via` is None) or through a peer."""
        before, said = member.entry, member.record
        self._table.put(entry, word, member.source)
        member.via = via
        source = member.update_source
        events: list[ev.Event] = []
        if before.state != entry.state:
            states = before.state, entry.state
            events.append(ev.StateChanged(entry.address, *states, entry.timestamp, source, record_name(word)))
        elif before != entry:
            events.append(ev.EntryRefreshed(entry.address, entry.state, entry.timestamp, source))
        return events + self._membership.description_events(said, word, source)
