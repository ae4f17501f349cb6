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
from gossip.core.membership.hearsay import Hearsay
from gossip.core.membership.lifecycle import Membership, name_in
from gossip.core.membership.local_node import OwnWord
from gossip.core.membership.probe_queue import Kind, Mention
from gossip.core.membership.table import Member, Table
from gossip.core.membership.tombstones import LEFT, GoneNode
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Word


class Heard(Struct):
    """What came of a word."""

    events: list[ev.Event] = []
    is_news: bool = False  # it is believed now, and worth passing on
    is_first: bool = False  # its key is new here
    is_forged: bool = False  # nobody signed it


class Beliefs(Struct, eq=False):
    """Decides what of all that is said about the members is believed."""

    _settings: LiveSettings
    _membership: Membership
    _table: Table
    _hearsay: Hearsay
    _own: OwnWord

    # What others say.

    def hear_word(self, word: Word, source: Address, now: Instant) -> Heard:
        """Take a word that somebody else delivered.

        Mostly it is a member's, under the key that it showed: if it is newer, it is believed and passed on. A
        word under another key leads to a call at most.
        """
        subject = word.address
        if self.is_ahead(word, now) or (subject.is_loopback and not source.is_loopback):
            return Heard()
        record = self._membership.gone.get(subject)
        if record is not None:
            return self._hear_of_gone(word, record, source, now)
        member = self._table.get(subject)
        held = member.word if member else None
        is_known = held is not None and (held.key == word.key or self._settings.now.gossip.trust == "hearsay")
        if held is not None and is_known and not word.beats(held):
            return Heard()
        if member is not None and is_known:
            if not self._own.is_signed(word.line, word.key):
                return Heard(is_forged=True)
            if word.is_leaving:
                return Heard(self._membership.take_off(subject, LEFT, now, word), is_news=True)
            return Heard(self._replace(member, word.entry, word, source, now), is_news=True)
        if word.is_leaving:
            return Heard()
        # Somebody unknown, or a member under another key: it may have restarted. Only itself can tell.
        kind = Kind.HINT if member else Kind.STRANGER
        return Heard(self._hearsay.hear(word, source, kind, now))

    def hear_entry(self, entry: Entry, source: Address, now: Instant) -> list[ev.Event]:
        subject, hearsay = entry.address, self._hearsay
        member = self._table.get(subject)
        if member is None:
            record = self._membership.gone.get(subject)
            if record is None:
                return hearsay.hear(entry, source, Kind.STRANGER, now)
            if record.entry is not None and entry.beats(record.entry) and not record.is_barred:
                hearsay.hear(entry, source, Kind.RETRY, now, record.early_from)
            return []
        if not entry.beats(member.entry):
            return []
        if self._settings.now.gossip.trust == "hearsay":
            return self._replace(member, entry, None, source, now)
        return [] if member.word is not None else hearsay.hear(entry, source, Kind.HINT, now)

    def called(self, caller: Address, now: Instant, key: bytes = b"") -> list[ev.Event]:
        """Take the news that a node called from its own IP. It is asked before it is believed."""
        record, queue = self._membership.gone.get(caller), self._membership.queue
        if record is None:
            is_new = queue.add(Mention(caller, None, Kind.CALLER, now.mono))
            return [ev.CandidateHeard(caller, "caller")] if is_new else []
        if record.is_lost and record.word is not None and record.word.key == key:
            return self._membership.revive(record.word, now)
        if not record.is_barred:
            queue.add(Mention(caller, None, Kind.RETRY, now.mono))
        return []

    def is_ahead(self, word: Word, now: Instant) -> bool:
        return word.time_ms > 1000 * (now.wall + self._settings.now.gossip.max_clock_skew_s)

    def holds_key(self, address: Address, key: bytes) -> bool:
        """Tell whether a node showed this key in person; not if this node wants nothing to do with it."""
        held = self._membership.last_word_of(address)
        return held is not None and held.key == key and not self._membership.gone.is_barred(address)

    # What a node says itself.

    def said_in_person(self, entry: Entry, word: Word | None, source: str, now: Instant) -> Heard:
        """Take what a node said in person; `source` is where it was learned."""
        subject, membership = entry.address, self._membership
        member = self._table.get(subject)
        is_first = word is not None and not self.holds_key(subject, word.key)
        if word is not None and word.is_leaving:
            if member is None:
                return Heard(membership.failed(subject, LEFT, now))
            return Heard(membership.take_off(subject, LEFT, now, word), is_news=True)
        if member is None:
            full = membership.full_for(subject)
            if full is not None:
                return Heard(membership.failed(subject, full, now))
            events = membership.admit(entry, word, source, now, contacted=now.mono)
            self._hearsay.admitted(subject, now)
            return Heard(events, is_news=word is not None, is_first=is_first)
        self._table.note_speaker(subject, speaks=word is not None)
        held = member.word
        if word is not None and held is not None and held.key == word.key and held.beats(word):
            return Heard()  # it has forgotten what it said; its next pull from here reminds it
        if (entry, word) == (member.entry, held):
            return Heard()
        events = []
        if held is not None and word is not None and held.key != word.key:
            events.append(ev.KeyChanged(subject))
            self._hearsay.key_changed(subject, now)
        events += self._replace(member, entry, word, None, now)
        return Heard(events, is_news=word is not None, is_first=is_first)

    # Inside.

    def _hear_of_gone(self, word: Word, record: GoneNode, source: Address, now: Instant) -> Heard:
        """Believe a newer word of a node that is no member, and ask it: only its answer brings it back."""
        if record.is_barred or (word.is_leaving and record.reason == LEFT):
            return Heard()
        heard, membership = Heard(), self._membership
        if record.word is not None and record.word.key == word.key:
            if not word.beats(record.word):
                if record.is_lost and word.line == record.word.line and now.mono >= record.asked_from:
                    # To this peer it is a member still, or again.
                    record.asked_from = now.mono + self._settings.now.blacklist.blacklist_base_s
                    membership.detector.want_sign(word.address)
                return heard
            if not self._own.is_signed(word.line, word.key):
                return Heard(is_forged=True)
            if word.is_leaving:  # it has moved
                return Heard(membership.take_off(word.address, LEFT, now, word), is_news=True)
            record.word, record.entry, heard.is_news = word, word.entry, True
        if not word.is_leaving:
            self._hearsay.hear(word, source, Kind.RETRY, now, record.early_from)
        return heard

    def _replace(
        self, member: Member, entry: Entry, word: Word | None, via: Address | None, now: Instant
    ) -> list[ev.Event]:
        """Take what a member said last, in person (`via` is None) or through a peer."""
        before, said = member.entry, member.word
        self._table.put(entry, word, member.source)
        member.via = via
        source = member.told_by
        events: list[ev.Event] = []
        if before.state != entry.state:
            states = before.state, entry.state
            events.append(ev.StateChanged(entry.address, *states, entry.timestamp, source, name_in(word)))
        elif before != entry:
            events.append(ev.EntryRestamped(entry.address, entry.state, entry.timestamp, source))
        return events + self._membership.described(said, word, source)
