"""Who is a member: how nodes come, are doubted, are lost, and come back.

`failure_detector.py` decides who is dead. Methods return the facts that came of it.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from math import inf
from random import Random

from gossip.core import events as ev
from gossip.core.detection.failure_detector import FailureDetector, Health
from gossip.core.detection.flapping import Steadiness
from gossip.core.effects import Instant
from gossip.core.membership.bounded_dict import remember
from gossip.core.membership.peer_selection import FairTurns
from gossip.core.membership.probe_queue import CheckQueue, Kind, Mention
from gossip.core.membership.table import Member, Table
from gossip.core.membership.tombstones import LEFT, MISBEHAVING, Gone, GoneNode
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address, is_within
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import cluster_line
from gossip.core.wire.record import Word

_SOON_S, _RETRIES_A_SECOND = 0.5, 100  # of members that may be back
_REUNION_S = 5.0
_FOUND_S = 15.0  # so long it may take until a death is found


class Membership:
    """The members, those in doubt, those that are gone, and whom to ask next."""

    def __init__(self, settings: LiveSettings, own: Word, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._reunites_until = -inf
        self._namesakes: dict[frozenset[Address], bool] = {}  # that were reported
        self.table = Table(own, cluster_line(settings.now.node.cluster), settings.now.listener.render_min_s)
        self.detector = FailureDetector(settings, rng)
        self.gone = Gone(settings, rng)
        self.steadiness = Steadiness()
        self.turns = FairTurns(rng)
        self.queue = CheckQueue(settings, self.table)

    # Who may be a member.

    def known(self, node: Address) -> Member | GoneNode | None:
        """Return what is known of another node that is or was a member."""
        return self.table.get(node) or self.gone.get(node)

    def last_word_of(self, node: Address) -> Word | None:
        """Return the last word believed of a node that is or was a member, this one included."""
        known = self.known(node)
        return known.word if known is not None else self.table.word_of(node)

    def name_of(self, node: Address) -> str | None:
        return name_in(self.last_word_of(node))

    def allows(self, node: Address) -> bool:
        networks = self._settings.now.gossip.allow
        return not networks or is_within(node.host, networks)

    def shuns(self, node: Address) -> bool:
        return self.gone.is_barred(node) or not self.allows(node)

    def full_for(self, subject: Address) -> str | None:
        gossip = self._settings.now.gossip
        if not self.allows(subject):
            return "not_allowed"
        if len(self.table) >= gossip.max_members:
            return "table_full"
        return "too_many_on_ip" if self.table.count_near(subject) >= gossip.max_members_per_ip else None

    def problem_at(
        self, caller: Address, host: str, vouched: frozenset[str] | None
    ) -> ev.CallerProblem | None:
        """Return why a caller from `host` can't be that node; `vouched` has its certificate's IPs, if any."""
        if not self.allows(caller):
            return "not_allowed"
        if self.gone.is_barred(caller):
            return "blacklisted"
        if caller.host != host and not self._settings.now.gossip.trust_advertised:
            return "forged_address"
        return "not_in_certificate" if vouched is not None and caller.host not in vouched else None

    def exclude(self) -> list[ev.Event]:
        """Forget the nodes that `gossip.allow` doesn't have, but not what the user blocked."""
        listed = [record.address for record in self.gone if record.retry_at is not None]
        excluded = [node for node in (*self.table, *listed) if not self.allows(node)]
        for node in excluded:
            self._remove(node)
            self.gone.remove(node)
        return [ev.MemberExcluded(node) for node in excluded]

    # Alive or not.

    def answered(self, peer: Address, now: Instant) -> list[ev.Event]:
        member, before = self.table.get(peer), self.detector.health(peer)
        self.detector.forget(peer)
        if member is None:
            return []
        member.contacted = now.mono
        return self._changed(peer, before, peer)

    def doubted_since(self, node: Address) -> float:
        """Return when the doubt arose, or the try began in vain, that only a later sign of life can end."""
        record = self.gone.get(node)
        return self.detector.doubted_since(node) if record is None else record.tried_at

    def lives(self, node: Address, asked_at: float, source: Address, now: Instant) -> list[ev.Event]:
        """Take a sign of life that `source` delivered, and that this node asked for at `asked_at`."""
        record, detector = self.gone.get(node), self.detector
        if record is not None:
            if record.word is None or asked_at < record.tried_at:
                return []
            events = self.revive(record.word, now)
            if events:
                detector.lives_again(node, now.mono)
            return events
        before = detector.health(node)
        detector.lives(node, asked_at, now.mono)
        return self._changed(node, before, source)

    def suspected(self, member: Address, source: Address, now: Instant) -> list[ev.Event]:
        """Take a suspicion: `source` could not reach a member. So this node tries itself."""
        known = self.table.get(member)
        if known is None or known.word is None or not self.detector.suspected(member, source, now.mono):
            return []
        return [ev.SuspicionHeard(member, source)]

    def failed(
        self, peer: Address, reason: str, now: Instant, claims: Sequence[Mention] = (), began: float = inf
    ) -> list[ev.Event]:
        """Note a call in vain, or an answer that no member gives. `claims` are what led to the call."""
        record, member = self.gone.get(peer), self.table.get(peer)
        if record is not None:
            delay = self.gone.failed_again(peer, now.mono, self._turn_s)
            if record.is_lost:
                record.tried_at, record.failure = min(began, now.mono), reason
                self.detector.want_sign(peer)
            return [ev.RetryFailed(peer, reason, round(delay, 3))]
        if member is None:
            is_new = self.queue.refuse(peer, now, claims, is_silent=reason == "timeout")
            return [ev.CandidateRefused(peer, reason)] if is_new else []
        if reason != "timeout":  # the process is gone or going, and another program may come
            self.table.note_speaker(peer, speaks=False)
        before = self.detector.health(peer)
        if self.detector.failed(peer, reason, began, now.mono, is_fragile=member.word is None):
            return self.take_off(peer, reason, now)
        if self.detector.health(peer) == "suspect":
            return [ev.MemberSuspected(peer, self.detector.tries(peer))]
        return self._changed(peer, before, peer)

    # Gone.

    def take_off(self, peer: Address, reason: str, now: Instant, last: Word | None = None) -> list[ev.Event]:
        """Take a node off the table, member or not; `last` is the word with which it left."""
        member = self._remove(peer)
        entry, word = (member.entry, member.word) if member else (None, None)
        if last is not None:
            entry, word = last.entry, last
        delay = self.gone.add(peer, reason, entry, word, now.mono, self._turn_s)
        self._succeed(word, now)
        events: list[ev.Event] = [ev.MemberBlacklisted(peer, reason, round(delay, 3), name_in(word))]
        is_death = member is not None and reason not in (LEFT, MISBEHAVING)
        return events + (self._came_or_went(peer, now) if is_death else [])

    def block(self, address: Address, now: Instant) -> list[ev.Event]:
        """Take an address off the table by hand, for good; return nothing when it was already."""
        known = self._remove(address) or self.gone.get(address)
        entry, word = (known.entry, known.word) if known else (None, None)
        is_new = self.gone.block(address, entry, word, now.mono)
        return [ev.MemberBlocked(address)] if is_new else []

    def unblock(self, address: Address, now: Instant) -> list[ev.Event]:
        """Let a blocked or lost node have another chance soon; return nothing when it was not gone."""
        if self.gone.remove(address) is None:
            return []
        self.queue.admit(address)
        self.queue.add(Mention(address, None, Kind.STRANGER, now.mono))
        return [ev.MemberUnblocked(address)]

    def expire(self, now: Instant) -> list[ev.Event]:
        self.detector.expire(now.mono)
        forgotten: list[ev.Event] = [ev.MemberForgotten(node) for node in self.gone.forget(now.mono)]
        settled = self.steadiness.settle(now.mono)
        return forgotten + [ev.MemberSteady(each, round(s, 3), self.name_of(each)) for each, s in settled]

    # New, or back again.

    def retry_due(self, now: Instant, busy: Container[Address]) -> None:
        """Have those asked again whose retry is due, but for those that are being called."""
        for address in self.gone.due(now.mono):
            if address not in busy:
                self.queue.add(Mention(address, None, Kind.RETRY, now.mono))

    def retry_soon(self, lost: Sequence[Address], now: Instant) -> None:
        """Try lost members within a moment, and more slowly if they are many."""
        within_s = max(_SOON_S, len(lost) / _RETRIES_A_SECOND)
        for address in lost:
            record = self.gone.get(address)
            if record is not None:
                due = max(now.mono + self._rng.uniform(0, within_s), record.early_from)
                self.queue.add(Mention(address, None, Kind.RETRY, due, word=record.word))

    def revive(self, word: Word, now: Instant) -> list[ev.Event]:
        """Take back a lost member that called with its key. Whether this node can call it, a try tells."""
        subject = word.address
        if self.full_for(subject) is not None:
            return []
        self.queue.admit(subject)
        events = self.admit(word.entry, word, "caller", now)
        self.detector.doubt(subject, now.mono)
        return events

    def admit(
        self, entry: Entry, word: Word | None, source: str, now: Instant, contacted: float | None = None
    ) -> list[ev.Event]:
        """Make a node a member that has said who it is; it may be back."""
        subject, name = entry.address, name_in(word)
        record = self.gone.remove(subject)
        self.table.put(entry, word, source).contacted = contacted
        self.turns.add(subject)
        self._succeed(word, now)
        if record is None:
            added = ev.MemberAdded(subject, entry.state, entry.timestamp, source, name)
            return [added, *self.described(None, word, ev.FIRST_HAND)]
        self._reunite(record, now)
        after_s = round(now.mono - record.since, 3)
        events: list[ev.Event] = [ev.MemberForgiven(subject, entry.state, after_s, name)]
        events += self.described(record.told or record.word, word, ev.FIRST_HAND)
        return events + (self._came_or_went(subject, now) if record.reason != LEFT else [])

    def reunites(self, now: float) -> bool:
        return now < self._reunites_until

    # What members say of themselves.

    def described(self, before: Word | None, word: Word | None, source: str) -> list[ev.Event]:
        """Tell what is new in a member's word: name and tags, and whether its machine should be used."""
        if word is None:
            return []
        events: list[ev.Event] = []
        known = (before.name, before.tags) if before is not None else ("", {})
        if (word.name, word.tags) != known:
            was = (None, None) if before is None else (before.name, dict(before.tags))
            events.append(ev.MemberDescribed(word.address, word.name, dict(word.tags), source, *was))
        return [*events, *self.namesake(word), *health_told(before, word)]

    def namesake(self, word: Word) -> list[ev.Event]:
        """Tell of another node with the name in this word, once for both."""
        if not word.name:
            return []
        other = next((node for node in self.table.named(word.name) if node != word.address), None)
        most, told = self._settings.now.gossip.max_members, self._namesakes
        if other is None or not remember(told, frozenset((word.address, other)), True, most):
            return []
        return [ev.NameShared(word.address, word.name, other)]

    # Inside.

    @property
    def _turn_s(self) -> float:
        """How long it takes until each living member had a round, if they take turns."""
        return (len(self.table) + 1) * self._settings.now.gossip.interval_s

    def _remove(self, node: Address) -> Member | None:
        self.detector.forget(node)
        self.detector.patience.forget(node)
        self.queue.discard(node)
        return self.table.remove(node)

    def _succeed(self, word: Word | None, now: Instant) -> None:
        """Note which dead machines were replaced by one of the same name, which began after their end."""
        if word is None or not word.name:
            return
        for record in self.gone:
            if record.is_lost and name_in(record.word) == word.name:
                ended = now.wall - now.mono + record.since - _FOUND_S
                words = (member.word for member in map(self.table.get, self.table.named(word.name)) if member)
                found = (word.address for word in words if word is not None and (word.since or 0) > ended)
                record.successor = next(found, record.successor)

    def _changed(self, member: Address, before: Health, source: Address) -> list[ev.Event]:
        """Tell if a member in doubt is well after all, or can't be called from here, as `source` shows."""
        health = self.detector.health(member)
        if health == before:
            return []
        is_well = health == "ok"
        return [ev.MemberAnswered(member) if is_well else ev.MemberUnreachable(member, source)]

    def _came_or_went(self, member: Address, now: Instant) -> list[ev.Event]:
        changes = self.steadiness.changed(member, now.mono)
        return [ev.MemberUnsteady(member, changes, self.name_of(member))] if changes else []

    def _reunite(self, back: GoneNode, now: Instant) -> None:
        """Note that one of several that were lost together is back. So the others may be, too."""
        if now.mono < self._reunites_until - _REUNION_S + _SOON_S:  # they are being tried already
            return
        together = self.gone.lost_with(back) if back.is_lost else []
        if together:
            self.retry_soon([each.address for each in together], now)
            self._reunites_until = now.mono + _REUNION_S


def name_in(word: Word | None) -> str | None:
    return word.name or None if word is not None else None


def health_told(before: Word | None, word: Word) -> list[ev.Event]:
    was, ill = before.ill if before is not None else None, word.ill
    if was == ill:
        return []
    if ill is not None:
        what = {each.name: each.why for each in ill.failing}, ill.more_failing, ill.drained
        return [ev.MemberIll(word.address, ill.why, ill.since, word.name or None, *what)]
    assert was is not None
    return [ev.MemberWell(word.address, max(0, word.time_ms // 1000 - was.since), word.name or None)]
