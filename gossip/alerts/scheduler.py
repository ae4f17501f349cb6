"""Decides which node sends a message about an outage, and when. It has no clock, and sends nothing itself.

- An outage is complete when nothing was new for a while and nobody is in doubt, or after `_LONGEST_S`.
- All nodes know the same order of senders, another one each hour, and take turns. In its turn a node sends.
  If the message was taken, it says so to the others.
- They believe that only from a node whose turn has come, unless they were away. After `_AGAIN_S`, and when
  the machines are back for good, another machine sends. So a liar can delay a message once, not prevent it.
- When a network heals, the chat is there before the other machines. So who may have been cut off waits there
  for the others, and sends only what is still true.
- Each member has a budget of messages, and so have all (`incidents.py`). The next message counts the rest.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple

from gossip.alerts.budget import AlertBudget, BudgetCharge
from gossip.alerts.claims import AlertKind, DeliveryClaim, incident_fingerprint
from gossip.alerts.incidents import Delivery, Incident, IncidentTracker
from gossip.core.effects import Instant
from gossip.core.wire.address import Address

_GROUP_WAIT_S: Final = 4.0
_GROUP_WAIT_MAX_S: Final = 12.0  # a busy node finds the last of a rack so much later than the first
_TURN_S: Final = 6.0  # so long it takes until most know that a sender has died
SEND_S: Final = 3.5  # how long it may take to send
_HOLD_S: Final = 2.0  # so long a sender waits in its turn if somebody is in doubt: perhaps the one before it
_FAST_TURNS_S: Final = 60.0  # if all turns were in vain for so long,
_SLOW_TURN_S: Final = 30.0  # each takes longer
HEAL_S: Final = 5.0  # so long after the chat the other machines are there, when a network heals
_MINORITY_HEAL_S: Final = 7.0  # if they are many
_REMINDER_S: Final = 300.0
_UNCONFIRMED_REMINDER_S: Final = 30.0  # if nobody knows whether a message was taken
_RECOVERY_GROUP_WAIT_S: Final = (
    60.0  # so long those that are back wait for the others that were lost with them
)
CLAIM_REPLAY_S: Final = 50.0  # so long after a message a node that starts still hears who sent it
_SUPPRESSED_MAX: Final = 1000
_DEPARTED_SENDERS_MAX: Final = 1000  # that keep their rank while an alert cannot be delivered
_HOUR_S: Final = 3600
_TICK_S: Final = 0.5
_TOGETHER_S: Final = 60.0  # machines that fell silent within this time may have been cut off together


class SenderView(NamedTuple):
    """What a node sees: who can send, itself included, how many live, and how many of these are in doubt."""

    senders: Collection[Address]
    alive: int
    suspected: int = 0


class PendingAlert(NamedTuple):
    """Reach the chat, wait for `wait_s`, send what is `renewed` then, and call `sent`, unless nobody took it.

    is_few: this node misses half of all machines, and may be the one that is cut off.
    first: who sent it first. senders: those that take turns. start: when the first turn began.
    at: when it was renewed. left_out: how many other failures of a member were too many to report.
    """

    kind: AlertKind
    incidents: Sequence[Incident]
    is_minority: bool = False
    first_sender: Address | None = None
    senders: Collection[Address] = ()
    start: float = 0.0
    wait_s: float = 0.0
    refreshed_at: float = 0.0
    suppressed: Mapping[Address, int] = {}


class AlertScheduler:
    """The decisions of one node about one recipient. Times are monotonic, where nothing else is said."""

    def __init__(self, own: Address) -> None:
        self._own = own
        self.incidents = IncidentTracker()  # after a change of these, `look`
        self._budget = AlertBudget()
        self._suppressed: dict[str, Address] = {}  # by the mark of the incident
        self._senders: set[Address] = set()  # those that have lived since turns began
        self._sent_at: dict[AlertKind, float] = {}
        self._paused_until = self._repeated_at = -inf
        self._last_senders: set[Address] = set()  # the senders at the last look
        self.due_at = -inf  # when to call `look` next

    # What happens.

    def pause(self, now: Instant, for_s: float = _GROUP_WAIT_S) -> None:
        """Note that this node stood still: first it has to hear what the others have done meanwhile."""
        self._paused_until = now.mono + for_s

    def record_sent(self, alert: PendingAlert, now: Instant, *, is_confirmed: bool) -> DeliveryClaim:
        """Note that a message was sent, first perhaps and then surely; return what the others should hear."""
        before = alert.incidents[0].deliveries.get(alert.kind)
        is_same = before is not None and before.sender == self._own
        sent = (
            before if before is not None and is_same else Delivery(now.mono, self._own, int(1000 * now.wall))
        )
        self._record_delivery(alert.kind, alert.incidents, sent._replace(is_confirmed=is_confirmed))
        return DeliveryClaim(
            alert.kind, sent.alert_id, is_confirmed, [incident.fingerprint for incident in alert.incidents]
        )

    def snapshot(self, now: Instant) -> tuple[list[Incident], list[BudgetCharge]]:
        """Return what to know after a restart, with times in Unix seconds."""
        return self.incidents.snapshot(now), self._budget.snapshot(now)

    def restore(self, incidents: Iterable[Incident], charges: Iterable[BudgetCharge], now: Instant) -> None:
        self.incidents.restore(incidents, now)
        self._budget.restore(charges, now)
        self.pause(now)

    def claims_to_repeat(self, now: Instant, senders: Collection[Address]) -> list[DeliveryClaim]:
        """Return what this node has sent, if it or another has started and can't have heard that."""
        known, self._last_senders = self._last_senders, {*senders}
        if self._last_senders <= known or now.mono <= self._repeated_at + CLAIM_REPLAY_S:
            return []
        self._repeated_at = now.mono
        marks: dict[tuple[AlertKind, int, bool], list[str]] = {}
        for each in self.incidents:
            for kind, sent in each.deliveries.items():
                if sent.sender == self._own:
                    marks.setdefault((kind, sent.alert_id, sent.is_confirmed), []).append(each.fingerprint)
        return [DeliveryClaim(*said, about) for said, about in marks.items()]

    # What follows.

    def poll(self, now: Instant, view: SenderView) -> PendingAlert | None:
        self.incidents.expire(now.mono)
        self._budget.expire(now.mono)
        self.due_at = min((each.presumption_expires_at for each in self.incidents), default=inf)
        if self._may_be_minority(view):
            self.incidents.isolated_at = now.mono
        order = (
            self._next_failure_alert(now.mono, view)
            or self._next_reminder(now.mono, view)
            or self._next_recovery_alert(now.mono, view)
        )
        if order is None or now.mono < self._paused_until:
            return None
        self._sent_at[order.kind] = now.mono
        is_late = _turn_at(now.mono - order.start)[0] > 0  # those before it couldn't reach the chat, or died
        wait_s = _MINORITY_HEAL_S if order.is_minority else HEAL_S * is_late
        return order._replace(wait_s=wait_s)

    def refresh(self, alert: PendingAlert, now: Instant, view: SenderView) -> PendingAlert | None:
        """Return what there is to report now that the chat can be reached; None if nothing is left."""
        if alert.kind != "back" and self._is_healing(now.mono):
            return None
        new = self._collect_due_incidents(now.mono) if alert.kind == "lost" else ()
        incidents = [*dict.fromkeys([*alert.incidents, *new])]
        self._apply_claims(alert._replace(incidents=incidents), now.mono)
        true, present = [], {*self.incidents}
        for each in incidents:
            sent = each.deliveries.get(alert.kind)
            is_so = each.resolved_at <= now.mono if alert.kind == "back" else each.is_active(now.mono)
            if is_so and each in present and (sent is None or sent.sender == self._own):
                true.append(each)
        marks = {each.fingerprint for each in true}
        left_out = Counter(member for mark, member in self._suppressed.items() if mark not in marks)
        is_few = alert.is_minority and self._silent_count >= view.alive
        if not true:
            return None
        return alert._replace(incidents=true, is_minority=is_few, refreshed_at=now.mono, suppressed=left_out)

    def _is_healing(self, now: float) -> bool:
        """Tell whether a silent machine has come back just now: others may follow. It counts only once."""
        silent = (each for each in self.incidents if each.is_silent and each.failure_count == 1)
        return any(each.recovered_at is not None and now < each.recovered_at + HEAL_S for each in silent)

    @property
    def _silent_count(self) -> int:
        times = [each.detected_at for each in self.incidents if each.recovered_at is None and each.is_silent]
        return sum(noticed > max(times) - _TOGETHER_S for noticed in times)

    def _may_be_minority(self, scene: SenderView) -> bool:
        return self._silent_count + scene.suspected >= scene.alive - scene.suspected

    def _next_failure_alert(self, now: float, scene: SenderView) -> PendingAlert | None:
        """Report what is new, once it is complete."""
        if self._silent_count >= scene.alive:
            for each in self.incidents:
                each.is_minority |= "lost" not in each.deliveries
        new = self._collect_due_incidents(now)
        if not new:
            self._senders = set()
            return None
        self._schedule_poll(now + _TICK_S)
        # What had to wait for its budget is old, and moves no turn of what is new.
        times = [each.alert_at for each in new if not each.is_suppressed] or [each.alert_at for each in new]
        latest = min(times) + _GROUP_WAIT_MAX_S * (
            1 + self._may_be_minority(scene)
        )  # then it matters who is dead
        start = min(max(times) + _GROUP_WAIT_S, latest)
        is_few = any(each.is_minority for each in new)
        if now < (latest if scene.suspected else start) or self._is_healing(now):
            return None
        self._senders |= {*scene.senders}
        if len(self._senders) > len(scene.senders) + _DEPARTED_SENDERS_MAX:
            self._senders = {*scene.senders}
        return self._take_turn(PendingAlert("lost", new, is_few, None, {*self._senders}, start), now, scene)

    def _collect_due_incidents(self, now: float) -> list[Incident]:
        """Return what nobody has reported yet, and note what there is no budget for."""
        new, waiting = [], []
        for each in self.incidents:
            if "lost" in each.deliveries or not each.is_active(now):
                continue
            if each.alert_at > now:
                self._schedule_poll(each.alert_at)
            elif (free_at := self._budget.allowed_at(each)) > now:
                self._schedule_poll(free_at)
                waiting.append(each)
            else:
                new.append(each)
        for each in waiting:
            if new and not each.service:  # there is a message, so it can name all dead machines
                new.append(each)
            elif len(self._suppressed) < _SUPPRESSED_MAX:
                each.is_suppressed = True
                self._suppressed[each.fingerprint] = each.member
        return new

    def _next_reminder(self, now: float, scene: SenderView) -> PendingAlert | None:
        """Report it again: the first sender may have lied."""
        standing = [each for each in self.incidents if {*each.deliveries} == {"lost"} and each.is_active(now)]
        old = [(each.deliveries["lost"], each) for each in standing]
        if not old:
            return None
        first = min(sent for sent, _ in old)
        start = min(
            sent.at + (_REMINDER_S if sent.is_confirmed else _UNCONFIRMED_REMINDER_S) for sent, _ in old
        )
        self._schedule_poll(max(start, now + _TICK_S))
        if now < start:
            return None
        together = [each for sent, each in old if sent.at < first.at + _TURN_S]
        if first.is_confirmed and {*scene.senders} <= {first.sender}:
            for each in together:  # nobody else could know better
                each.deliveries["again"] = first
            return None
        return self._take_turn(
            PendingAlert("again", together, False, first.sender, scene.senders, start), now, scene
        )

    def _next_recovery_alert(self, now: float, scene: SenderView) -> PendingAlert | None:
        """Report that machines are back, if possible all at once that were lost together."""
        silent = [
            each for each in self.incidents if each.recovered_at is not None and "lost" not in each.deliveries
        ]
        if silent:  # others may have reported what this node found late
            start = min(each.detected_at for each in silent)
            self._apply_claims(PendingAlert("lost", silent, senders=scene.senders, start=start), now)
        outages: dict[object, list[Incident]] = {}
        for each in self.incidents:
            if each.recovery_group is not None:
                outages.setdefault(each.recovery_group, []).append(each)
        for together in outages.values():
            back = [each for each in together if each.resolved_at <= now]
            start = max((each.resolved_at for each in back), default=inf)
            start += _RECOVERY_GROUP_WAIT_S if len(back) < len(together) else 0.0
            self._schedule_poll(
                min(start, *(each.resolved_at for each in together if each.resolved_at > now), inf)
            )
            if back and now >= start:
                self._schedule_poll(now + _TICK_S)
                first = back[0].deliveries.get("lost")
                order = PendingAlert("back", back, False, first and first.sender, scene.senders, start)
                if found := self._take_turn(order, now, scene):
                    return found
        return None

    def _take_turn(self, order: PendingAlert, now: float, scene: SenderView) -> PendingAlert | None:
        """Return an order for what nobody has reported yet, if it is this node's turn."""
        rest = self._apply_claims(order, now)
        turn, into = _turn_at(now - order.start)
        if not rest or turn < 0:
            return None
        senders = self._rank_for(order)
        holds = scene.suspected and turn > 0 and into < _HOLD_S
        is_own = into <= _TURN_S - SEND_S and senders[turn % len(senders)] == self._own and not holds
        is_first = now > self._sent_at.get(order.kind, -inf) + _TURN_S - SEND_S  # in this turn
        return order._replace(incidents=rest) if is_own and is_first else None

    def _apply_claims(self, order: PendingAlert, now: float) -> list[Incident]:
        """Note who has reported some of these, if it was its turn, and return the rest."""
        kind, (turn, _) = order.kind, _turn_at(now - order.start)
        lost = {each.member for each in self.incidents}
        by_mark = {each.fingerprint: each for each in order.incidents}
        for meant_at, said_at, sender, claim in self.incidents.claims:
            if claim.kind != kind:
                continue
            # Two sides that lost each other are back at the same moment: that is one message.
            is_mutual = (
                kind == "back" and incident_fingerprint(self._own) in claim.fingerprints and sender in lost
            )
            known = [by_mark[each] for each in claim.fingerprints if each in by_mark]
            meant = order.incidents if is_mutual else known
            about = [
                each for each in meant if kind not in each.deliveries and each.matches_claim(kind, meant_at)
            ]
            if about and self._rank_for(order, sender).index(sender) > turn:  # it may have left since
                about = [each for each in about if self.incidents.was_missed(kind, each, sender)]
            if about:
                self._record_delivery(
                    kind, about, Delivery(said_at, sender, claim.alert_id, claim.is_confirmed)
                )
        return [each for each in order.incidents if kind not in each.deliveries]

    def _rank_for(self, order: PendingAlert, *others: Address) -> list[Address]:
        since = max(each.since for each in order.incidents)  # a member may say that it fails since yesterday
        return rank_senders({self._own, *order.senders, *others}, since, order.first_sender)

    def _record_delivery(self, kind: AlertKind, incidents: Sequence[Incident], sent: Delivery) -> None:
        """Note that people read a message, which also counted what had been left out."""
        for each in incidents:
            each.deliveries[kind] = sent
            if kind == "lost":
                self._budget.charge(
                    BudgetCharge(each.member, bool(each.service), sent.sender, sent.alert_id, sent.at)
                )
        self._suppressed.clear()

    def _schedule_poll(self, at: float) -> None:
        self.due_at = min(self.due_at, at)


def rank_senders(senders: Collection[Address], since: float, last: Address | None = None) -> list[Address]:
    """Return the order in which nodes send messages about what began at a time, in Unix seconds.

    Each machine comes once before any has a second turn, as one may run a thousand nodes. The
    machine that sent the same before comes `last`.
    """
    hour = int(since // _HOUR_S)
    drawn, nth = {each: _sender_hash(hour, each) for each in senders}, Counter[str]()
    ranks = {}
    for each in sorted(drawn, key=drawn.__getitem__):
        is_near = last is not None and each.network == last.network
        ranks[each] = each == last, is_near, nth[each.network], drawn[each]
        nth[each.network] += 1
    return sorted(ranks, key=ranks.__getitem__)


@lru_cache(maxsize=16_384)
def _sender_hash(hour: int, sender: Address) -> bytes:
    return blake2b(f"{hour} {sender}".encode(), digest_size=8).digest()


def _turn_at(after_s: float) -> tuple[int, float]:
    """Return whose turn it is so long after the start, and for how long; below 0 it hasn't begun."""
    if after_s < _FAST_TURNS_S:
        turn, into = divmod(after_s, _TURN_S)
        return int(turn), into
    turn, into = divmod(after_s - _FAST_TURNS_S, _SLOW_TURN_S)
    return int(_FAST_TURNS_S / _TURN_S + turn), into
