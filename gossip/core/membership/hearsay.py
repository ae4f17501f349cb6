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
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.membership.reputation import Reputation
from gossip.core.membership.tombstones import MISBEHAVING
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record


class HearsayVerifier:
    """Leads from what peers say to calls, and judges the peers by what comes of it."""

    def __init__(self, settings: LiveSettings, membership: Membership, own: LocalNode, rng: Random) -> None:
        self._settings = settings
        self._membership = membership
        self._local = own
        self._rng = rng
        self._key_changes: dict[Address, tuple[float, float]] = {}  # how long others wait, and since when
        self._probing: set[Address] = set()  # strangers that are being asked because of hearsay
        self._probing_by_network: Counter[str] = Counter()  # by network
        self.queue = membership.probe_queue
        self.reputation = Reputation(settings)

    # What is said.

    def queue_probe(
        self, said: Entry | Record, source: Address, kind: ProbeReason, now: Instant, after: float = -inf
    ) -> list[ev.Event]:
        """Have its subject asked `after` a time, unless what the source says of it isn't worth that."""
        subject, membership = said.address, self._membership
        if not membership.allows(subject):
            return []
        if kind is ProbeReason.CANDIDATE and not self.queue.may_probe_candidate(subject, now.mono):
            return []
        reason = self.reputation.reason_to_ignore(source, subject, now.mono)
        if reason is not None:
            return [ev.HintIgnored(subject, source, reason)] if kind is ProbeReason.HINT else []
        known = membership.lookup(subject)
        is_classic = known is not None and known.record is None
        entry, word = (None, said) if isinstance(said, Record) else (said, None)
        mention = PendingProbe(subject, source, kind, max(now.mono, after), entry, word, is_classic)
        if mention.may_be_legacy:  # it can't bear that many call at once
            settings = self._settings.current
            mention.due += self._rng.uniform(0, settings.attention.jitter_rounds * settings.gossip.interval_s)
        if not self.queue.add(mention):
            return []
        if kind is ProbeReason.CANDIDATE:
            return [ev.CandidateDiscovered(subject, str(source))]
        if kind is ProbeReason.RETRY:
            return []
        shown = said.entry if isinstance(said, Record) else said
        return [ev.HintReceived(subject, str(source), shown.timestamp, shown.state)]

    def handle_inbound_connection(self, host: str, now: Instant) -> None:
        """Note that a machine calls this node: what was not there may have come back.

        Only the machine itself can do that, so liars can't make this node call a victim again.
        """
        membership = self._membership
        if not (
            membership.tombstones or self.queue.network_misses
        ):  # the most frequent call of all: 2 µs count
            return
        caller = Address(host, 1)
        if not membership.table.count_on_network(caller):
            membership.retry_soon(membership.tombstones.lost_on_network(caller), now)
            self.queue.clear_network_backoff(caller.network)

    def throttle_key_changes(self, member: Address, now: Instant) -> None:
        """Let new keys of a member lead to fewer and fewer calls, if it changes them all the time."""
        longest_s = self._settings.current.attention.distrust_s
        waited_s, since = self._key_changes.get(member, (0.0, -inf))
        is_calm = now.mono - since >= longest_s
        wait_s = (
            0.0 if is_calm else min(longest_s, max(2 * waited_s, self._settings.current.gossip.interval_s))
        )
        self._key_changes[member] = (wait_s, now.mono)
        self.queue.start_cooldown(member, now.mono + wait_s)

    def handle_admission(self, member: Address, now: Instant) -> None:
        """Ask a new member again if peers said something else of it while it was being asked."""
        for said in self.queue.clear_backoff(member):
            if said.source is not None and self._is_worth_probing([said], now.mono):
                self.queue.add(said)

    def expire(self, now: Instant) -> None:
        self.queue.expire(now.mono)
        self.reputation.expire(now.mono)
        self._probing_by_network = +self._probing_by_network
        calm = now.mono - self._settings.current.attention.distrust_s
        self._key_changes = {subject: each for subject, each in self._key_changes.items() if each[1] > calm}

    # Whom to ask.

    def take_next(
        self, now: Instant, busy: Container[Address], *, allow_legacy: bool
    ) -> tuple[list[PendingProbe], list[ev.Event]]:
        """Take all mentions of the next node that is worth a call; `fragile` as in `CheckQueue.take`."""
        events: list[ev.Event] = []

        def is_free(subject: Address) -> bool:
            return subject not in busy and not self._is_network_saturated(subject)

        while mentions := self.queue.take_next(now.mono, is_free, allow_legacy=allow_legacy):
            if self._is_worth_probing(mentions, now.mono):
                genuine = self._drop_forged(mentions, now, events)
                if genuine == mentions or (genuine and self._is_worth_probing(genuine, now.mono)):
                    break
            self.queue.complete(mentions, now.mono, answered=None)
        if mentions:
            subject, settings = mentions[0].subject, self._settings.current
            cooldown_s = settings.attention.cooldown_rounds * settings.gossip.interval_s
            self.queue.start_cooldown(subject, now.mono + cooldown_s)
            is_hearsay = all(mention.source is not None for mention in mentions)
            if is_hearsay and not self._membership.lookup(subject):
                self._probing.add(subject)
                self._probing_by_network[subject.network] += 1
        return mentions, events

    def complete(self, mentions: Sequence[PendingProbe], now: Instant, *, answered: bool | None) -> None:
        """Note how the call ended that answered these mentions. `answered` is None if nobody is to blame."""
        if mentions and mentions[0].subject in self._probing:
            self._probing.remove(mentions[0].subject)
            self._probing_by_network[mentions[0].subject.network] -= 1
        self.queue.complete(mentions, now.mono, answered=answered)

    def _is_network_saturated(self, subject: Address) -> bool:
        asked = self._probing_by_network.get(subject.network, 0)
        return (
            asked > 0 and not self._membership.lookup(subject) and asked > self.queue.miss_allowance(subject)
        )

    def _is_worth_probing(self, mentions: Sequence[PendingProbe], mono: float) -> bool:
        """Tell whether a call would still answer a question that these mentions of one node raise."""
        subject, membership = mentions[0].subject, self._membership
        if not membership.allows(subject):  # since it was mentioned
            return False
        if subject in membership.tombstones:
            return not membership.tombstones.is_blocked(subject)
        member = membership.table.get(subject)
        if member is None:
            return any(mention.source is None for mention in mentions) or self.queue.may_probe_candidate(
                subject, mono
            )
        for mention in mentions:
            word = mention.record
            if word is not None and member.record is None and word.entry.supersedes(member.entry):
                return True
            if word is not None and member.record is not None and word.key != member.record.key:
                return True
            if mention.entry is not None and mention.entry.supersedes(member.entry):
                return True
        return any(mention.reason is ProbeReason.INBOUND for mention in mentions)

    def _drop_forged(
        self, mentions: Sequence[PendingProbe], now: Instant, events: list[ev.Event]
    ) -> list[PendingProbe]:
        """Leave out mentions with a word that nobody signed, and strike the peers that delivered them.

        That is checked only now, because most words are never worth a call.
        """
        worded = [(each, each.record) for each in mentions if each.record is not None]
        forged = [each for each, word in worded if not self._local.verify(word.line, word.key)]
        for mention in forged:
            if mention.source is not None:
                events += self.strike(mention.source, "forged_word", now)
                self.queue.drop_flow(mention.source, mention.reason)  # the others are not worth a check each
        return [mention for mention in mentions if mention not in forged]

    # What came of it.

    def check_claims(
        self, claims: Sequence[PendingProbe], entry: Entry, word: Record | None, now: Instant
    ) -> list[ev.Event]:
        """Hold what peers had said of a node, before it was asked, against what it says itself."""
        events: list[ev.Event] = []
        for claim in claims:
            source, said = claim.source, claim.entry
            if source is None:
                continue
            if claim.record is not None:
                # Whether the source lied, or the subject under another key, nobody can tell.
                if word is None or claim.record.key != word.key:
                    claim.is_disproved = True
                    self.reputation.note_unconfirmed_hint(source, entry.address, now.mono)
            elif said is not None and said.supersedes(entry):
                events.append(ev.HintDisproved(entry.address, source, said.timestamp, said.state))
                if self.reputation.note_false_hint(source, entry.address, now.mono):
                    self.queue.drop_flow(source)
                    events.append(ev.PeerDistrusted(source, self._settings.current.attention.distrust_s))
                    events += self.strike(source, "false_hints", now)
        return events

    def strike(self, peer: Address, reason: ev.StrikeReason, now: Instant) -> list[ev.Event]:
        """Give a strike to a member; the last one blacklists it as misbehaving."""
        if peer not in self._membership.table:
            return []
        strikes = self.reputation.strike(peer, now.mono)
        events: list[ev.Event] = [ev.StrikeGiven(peer, reason, strikes)]
        if strikes >= self._settings.current.blacklist.strikes_to_blacklist:
            self.reputation.clear(peer)
            events += self._membership.add_tombstone(peer, MISBEHAVING, now)
        return events
