"""What others say of third nodes: whom it is worth asking, and what it costs those that are wrong.

Nothing of it is believed, but it leads to calls. So a liar could aim this node's calls at a victim, keep
newcomers waiting behind a crowd that it made up, or just keep this node busy. Therefore

- the lanes of `fair_shares.py` give every peer its turn,
- a network where strangers turned out not to exist is asked ever more rarely, until it calls itself,
- a peer whose hints are wrong is ignored, and one that delivers forged words is struck.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Sequence
from math import inf
from random import Random

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import OwnWord
from gossip.core.membership.probe_queue import Kind, Mention
from gossip.core.membership.reputation import Reputation
from gossip.core.membership.tombstones import MISBEHAVING
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Word


class Hearsay:
    """Leads from what peers say to calls, and judges the peers by what comes of it."""

    def __init__(self, settings: LiveSettings, membership: Membership, own: OwnWord, rng: Random) -> None:
        self._settings = settings
        self._membership = membership
        self._own = own
        self._rng = rng
        self._new_keys: dict[Address, tuple[float, float]] = {}  # how long others wait, and since when
        self._asked: set[Address] = set()  # strangers that are being asked because of hearsay
        self._asked_on: Counter[str] = Counter()  # by network
        self.queue = membership.queue
        self.reputation = Reputation(settings)

    # What is said.

    def hear(
        self, said: Entry | Word, source: Address, kind: Kind, now: Instant, after: float = -inf
    ) -> list[ev.Event]:
        """Have its subject asked `after` a time, unless what the source says of it isn't worth that."""
        subject, membership = said.address, self._membership
        if not membership.allows(subject):
            return []
        if kind is Kind.STRANGER and not self.queue.may_ask(subject, now.mono):
            return []
        reason = self.reputation.ignores(source, subject, now.mono)
        if reason is not None:
            return [ev.HintIgnored(subject, source, reason)] if kind is Kind.HINT else []
        known = membership.known(subject)
        is_classic = known is not None and known.word is None
        entry, word = (None, said) if isinstance(said, Word) else (said, None)
        mention = Mention(subject, source, kind, max(now.mono, after), entry, word, is_classic)
        if mention.is_fragile:  # it can't bear that many call at once
            settings = self._settings.now
            mention.due += self._rng.uniform(0, settings.attention.jitter_rounds * settings.gossip.interval_s)
        if not self.queue.add(mention):
            return []
        if kind is Kind.STRANGER:
            return [ev.CandidateHeard(subject, str(source))]
        if kind is Kind.RETRY:
            return []
        shown = said.entry if isinstance(said, Word) else said
        return [ev.HintHeard(subject, str(source), shown.timestamp, shown.state)]

    def called_from(self, host: str, now: Instant) -> None:
        """Note that a machine calls this node: what was not there may have come back.

        Only the machine itself can do that, so liars can't make this node call a victim again.
        """
        membership = self._membership
        if not (membership.gone or self.queue.misled):  # the most frequent call of all: 2 µs count
            return
        caller = Address(host, 1)
        if not membership.table.count_near(caller):
            membership.retry_soon(membership.gone.lost_near(caller), now)
            self.queue.called_from(caller.network)

    def key_changed(self, member: Address, now: Instant) -> None:
        """Let new keys of a member lead to fewer and fewer calls, if it changes them all the time."""
        longest_s = self._settings.now.attention.distrust_s
        waited_s, since = self._new_keys.get(member, (0.0, -inf))
        is_calm = now.mono - since >= longest_s
        wait_s = 0.0 if is_calm else min(longest_s, max(2 * waited_s, self._settings.now.gossip.interval_s))
        self._new_keys[member] = (wait_s, now.mono)
        self.queue.cool(member, now.mono + wait_s)

    def admitted(self, member: Address, now: Instant) -> None:
        """Ask a new member again if peers said something else of it while it was being asked."""
        for said in self.queue.admit(member):
            if said.source is not None and self._is_worth_asking([said], now.mono):
                self.queue.add(said)

    def expire(self, now: Instant) -> None:
        self.queue.expire(now.mono)
        self.reputation.expire(now.mono)
        self._asked_on = +self._asked_on
        calm = now.mono - self._settings.now.attention.distrust_s
        self._new_keys = {subject: each for subject, each in self._new_keys.items() if each[1] > calm}

    # Whom to ask.

    def next(
        self, now: Instant, busy: Container[Address], *, fragile: bool
    ) -> tuple[list[Mention], list[ev.Event]]:
        """Take all mentions of the next node that is worth a call; `fragile` as in `CheckQueue.take`."""
        events: list[ev.Event] = []

        def is_free(subject: Address) -> bool:
            return subject not in busy and not self._is_crowded(subject)

        while mentions := self.queue.take(now.mono, is_free, fragile=fragile):
            if self._is_worth_asking(mentions, now.mono):
                genuine = self._genuine(mentions, now, events)
                if genuine == mentions or (genuine and self._is_worth_asking(genuine, now.mono)):
                    break
            self.queue.done(mentions, now.mono, answered=None)
        if mentions:
            subject, settings = mentions[0].subject, self._settings.now
            cooldown_s = settings.attention.cooldown_rounds * settings.gossip.interval_s
            self.queue.cool(subject, now.mono + cooldown_s)
            is_hearsay = all(mention.source is not None for mention in mentions)
            if is_hearsay and not self._membership.known(subject):
                self._asked.add(subject)
                self._asked_on[subject.network] += 1
        return mentions, events

    def done(self, mentions: Sequence[Mention], now: Instant, *, answered: bool | None) -> None:
        """Note how the call ended that answered these mentions. `answered` is None if nobody is to blame."""
        if mentions and mentions[0].subject in self._asked:
            self._asked.remove(mentions[0].subject)
            self._asked_on[mentions[0].subject.network] -= 1
        self.queue.done(mentions, now.mono, answered=answered)

    def _is_crowded(self, subject: Address) -> bool:
        asked = self._asked_on.get(subject.network, 0)
        return asked > 0 and not self._membership.known(subject) and asked > self.queue.room_for(subject)

    def _is_worth_asking(self, mentions: Sequence[Mention], mono: float) -> bool:
        """Tell whether a call would still answer a question that these mentions of one node raise."""
        subject, membership = mentions[0].subject, self._membership
        if not membership.allows(subject):  # since it was mentioned
            return False
        if subject in membership.gone:
            return not membership.gone.is_blocked(subject)
        member = membership.table.get(subject)
        if member is None:
            return any(mention.source is None for mention in mentions) or self.queue.may_ask(subject, mono)
        for mention in mentions:
            word = mention.word
            if word is not None and member.word is None and word.entry.beats(member.entry):
                return True
            if word is not None and member.word is not None and word.key != member.word.key:
                return True
            if mention.entry is not None and mention.entry.beats(member.entry):
                return True
        return any(mention.kind is Kind.CALLER for mention in mentions)

    def _genuine(self, mentions: Sequence[Mention], now: Instant, events: list[ev.Event]) -> list[Mention]:
        """Leave out mentions with a word that nobody signed, and strike the peers that delivered them.

        That is checked only now, because most words are never worth a call.
        """
        worded = [(each, each.word) for each in mentions if each.word is not None]
        forged = [each for each, word in worded if not self._own.is_signed(word.line, word.key)]
        for mention in forged:
            if mention.source is not None:
                events += self.strike(mention.source, "forged_word", now)
                self.queue.drop(mention.source, mention.kind)  # the others are not worth a check each
        return [mention for mention in mentions if mention not in forged]

    # What came of it.

    def judge(
        self, claims: Sequence[Mention], entry: Entry, word: Word | None, now: Instant
    ) -> list[ev.Event]:
        """Hold what peers had said of a node, before it was asked, against what it says itself."""
        events: list[ev.Event] = []
        for claim in claims:
            source, said = claim.source, claim.entry
            if source is None:
                continue
            if claim.word is not None:
                # Whether the source lied, or the subject under another key, nobody can tell.
                if word is None or claim.word.key != word.key:
                    claim.is_vain = True
                    self.reputation.note_vain(source, entry.address, now.mono)
            elif said is not None and said.beats(entry):
                events.append(ev.HintDisproved(entry.address, source, said.timestamp, said.state))
                if self.reputation.disprove(source, entry.address, now.mono):
                    self.queue.drop(source)
                    events.append(ev.PeerDistrusted(source, self._settings.now.attention.distrust_s))
                    events += self.strike(source, "false_hints", now)
        return events

    def strike(self, peer: Address, reason: ev.Misdeed, now: Instant) -> list[ev.Event]:
        """Give a strike to a member; the last one blacklists it as misbehaving."""
        if peer not in self._membership.table:
            return []
        strikes = self.reputation.strike(peer, now.mono)
        events: list[ev.Event] = [ev.StrikeGiven(peer, reason, strikes)]
        if strikes >= self._settings.now.blacklist.strikes_to_blacklist:
            self.reputation.clear(peer)
            events += self._membership.take_off(peer, MISBEHAVING, now)
        return events
