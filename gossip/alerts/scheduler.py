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

from gossip.alerts.budget import Budget, Spent
from gossip.alerts.claims import Claim, Kind, mark_of
from gossip.alerts.incidents import Incident, Incidents, Sent
from gossip.core.effects import Instant
from gossip.core.wire.address import Address

_QUIET_S: Final = 4.0
_LONGEST_S: Final = 12.0  # a busy node finds the last of a rack so much later than the first
_TURN_S: Final = 6.0  # so long it takes until most know that a sender has died
SEND_S: Final = 3.5  # how long it may take to send
_HOLD_S: Final = 2.0  # so long a sender waits in its turn if somebody is in doubt: perhaps the one before it
_FIRST_S: Final = 60.0  # if all turns were in vain for so long,
_LATER_TURN_S: Final = 30.0  # each takes longer
HEAL_S: Final = 5.0  # so long after the chat the other machines are there, when a network heals
_FEW_HEAL_S: Final = 7.0  # if they are many
_AGAIN_S: Final = 300.0
_UNSURE_S: Final = 30.0  # if nobody knows whether a message was taken
_WAIT_S: Final = 60.0  # so long those that are back wait for the others that were lost with them
HEARD_S: Final = 50.0  # so long after a message a node that starts still hears who sent it
_LEFT_OUT_MAX: Final = 1000
_DEPARTED_SENDERS_MAX: Final = 1000  # that keep their rank while an alert cannot be delivered
_HOUR_S: Final = 3600
_TICK_S: Final = 0.5
_TOGETHER_S: Final = 60.0  # machines that fell silent within this time may have been cut off together


class Scene(NamedTuple):
    """What a node sees: who can send, itself included, how many live, and how many of these are in doubt."""

    senders: Collection[Address]
    alive: int
    in_doubt: int = 0


class Send(NamedTuple):
    """Reach the chat, wait for `wait_s`, send what is `renewed` then, and call `sent`, unless nobody took it.

    is_few: this node misses half of all machines, and may be the one that is cut off.
    first: who sent it first. senders: those that take turns. start: when the first turn began.
    at: when it was renewed. left_out: how many other failures of a member were too many to report.
    """

    kind: Kind
    incidents: Sequence[Incident]
    is_few: bool = False
    first: Address | None = None
    senders: Collection[Address] = ()
    start: float = 0.0
    wait_s: float = 0.0
    at: float = 0.0
    left_out: Mapping[Address, int] = {}


class Turns:
    """The decisions of one node about one recipient. Times are monotonic, where nothing else is said."""

    def __init__(self, own: Address) -> None:
        self._own = own
        self.incidents = Incidents()  # after a change of these, `look`
        self._budget = Budget()
        self._left_out: dict[str, Address] = {}  # by the mark of the incident
        self._senders: set[Address] = set()  # those that have lived since turns began
        self._sent_at: dict[Kind, float] = {}
        self._awake_at = self._repeated_at = -inf
        self._known: set[Address] = set()  # the senders at the last look
        self.due_at = -inf  # when to call `look` next

    # What happens.

    def woke(self, now: Instant, for_s: float = _QUIET_S) -> None:
        """Note that this node stood still: first it has to hear what the others have done meanwhile."""
        self._awake_at = now.mono + for_s

    def sent(self, order: Send, now: Instant, *, is_sure: bool) -> Claim:
        """Note that a message was sent, first perhaps and then surely; return what the others should hear."""
        before = order.incidents[0].sent.get(order.kind)
        is_same = before is not None and before.sender == self._own
        sent = before if before is not None and is_same else Sent(now.mono, self._own, int(1000 * now.wall))
        self._note(order.kind, order.incidents, sent._replace(is_sure=is_sure))
        return Claim(order.kind, sent.number, is_sure, [incident.mark for incident in order.incidents])

    def to_keep(self, now: Instant) -> tuple[list[Incident], list[Spent]]:
        """Return what to know after a restart, with times in Unix seconds."""
        return self.incidents.to_keep(now), self._budget.to_keep(now)

    def restore(self, incidents: Iterable[Incident], spent: Iterable[Spent], now: Instant) -> None:
        self.incidents.restore(incidents, now)
        self._budget.restore(spent, now)
        self.woke(now)

    def repeated(self, now: Instant, senders: Collection[Address]) -> list[Claim]:
        """Return what this node has sent, if it or another has started and can't have heard that."""
        known, self._known = self._known, {*senders}
        if self._known <= known or now.mono <= self._repeated_at + HEARD_S:
            return []
        self._repeated_at = now.mono
        marks: dict[tuple[Kind, int, bool], list[str]] = {}
        for each in self.incidents:
            for kind, sent in each.sent.items():
                if sent.sender == self._own:
                    marks.setdefault((kind, sent.number, sent.is_sure), []).append(each.mark)
        return [Claim(*said, about) for said, about in marks.items()]

    # What follows.

    def look(self, now: Instant, scene: Scene) -> Send | None:
        self.incidents.expire(now.mono)
        self._budget.expire(now.mono)
        self.due_at = min((each.untold_at for each in self.incidents), default=inf)
        if self._may_be_few(scene):
            self.incidents.alone_at = now.mono
        order = self._lost(now.mono, scene) or self._again(now.mono, scene) or self._back(now.mono, scene)
        if order is None or now.mono < self._awake_at:
            return None
        self._sent_at[order.kind] = now.mono
        is_late = _turn(now.mono - order.start)[0] > 0  # those before it couldn't reach the chat, or died
        wait_s = _FEW_HEAL_S if order.is_few else HEAL_S * is_late
        return order._replace(wait_s=wait_s)

    def renewed(self, order: Send, now: Instant, scene: Scene) -> Send | None:
        """Return what there is to report now that the chat can be reached; None if nothing is left."""
        if order.kind != "back" and self._is_healing(now.mono):
            return None
        new = self._new(now.mono) if order.kind == "lost" else ()
        incidents = [*dict.fromkeys([*order.incidents, *new])]
        self._unreported(order._replace(incidents=incidents), now.mono)
        true, present = [], {*self.incidents}
        for each in incidents:
            sent = each.sent.get(order.kind)
            is_so = each.steady_at <= now.mono if order.kind == "back" else each.stands(now.mono)
            if is_so and each in present and (sent is None or sent.sender == self._own):
                true.append(each)
        marks = {each.mark for each in true}
        left_out = Counter(member for mark, member in self._left_out.items() if mark not in marks)
        is_few = order.is_few and self._silent >= scene.alive
        if not true:
            return None
        return order._replace(incidents=true, is_few=is_few, at=now.mono, left_out=left_out)

    def _is_healing(self, now: float) -> bool:
        """Tell whether a silent machine has come back just now: others may follow. It counts only once."""
        silent = (each for each in self.incidents if each.is_silent and each.times == 1)
        return any(each.back is not None and now < each.back + HEAL_S for each in silent)

    @property
    def _silent(self) -> int:
        times = [each.noticed for each in self.incidents if each.back is None and each.is_silent]
        return sum(noticed > max(times) - _TOGETHER_S for noticed in times)

    def _may_be_few(self, scene: Scene) -> bool:
        return self._silent + scene.in_doubt >= scene.alive - scene.in_doubt

    def _lost(self, now: float, scene: Scene) -> Send | None:
        """Report what is new, once it is complete."""
        if self._silent >= scene.alive:
            for each in self.incidents:
                each.is_few |= "lost" not in each.sent
        new = self._new(now)
        if not new:
            self._senders = set()
            return None
        self._look_at(now + _TICK_S)
        # What had to wait for its budget is old, and moves no turn of what is new.
        times = [each.news_at for each in new if not each.is_left_out] or [each.news_at for each in new]
        latest = min(times) + _LONGEST_S * (1 + self._may_be_few(scene))  # then it matters who is dead
        start = min(max(times) + _QUIET_S, latest)
        is_few = any(each.is_few for each in new)
        if now < (latest if scene.in_doubt else start) or self._is_healing(now):
            return None
        self._senders |= {*scene.senders}
        if len(self._senders) > len(scene.senders) + _DEPARTED_SENDERS_MAX:
            self._senders = {*scene.senders}
        return self._in_turn(Send("lost", new, is_few, None, {*self._senders}, start), now, scene)

    def _new(self, now: float) -> list[Incident]:
        """Return what nobody has reported yet, and note what there is no budget for."""
        new, waiting = [], []
        for each in self.incidents:
            if "lost" in each.sent or not each.stands(now):
                continue
            if each.news_at > now:
                self._look_at(each.news_at)
            elif (free_at := self._budget.free_at(each)) > now:
                self._look_at(free_at)
                waiting.append(each)
            else:
                new.append(each)
        for each in waiting:
            if new and not each.service:  # there is a message, so it can name all dead machines
                new.append(each)
            elif len(self._left_out) < _LEFT_OUT_MAX:
                each.is_left_out = True
                self._left_out[each.mark] = each.member
        return new

    def _again(self, now: float, scene: Scene) -> Send | None:
        """Report it again: the first sender may have lied."""
        standing = [each for each in self.incidents if {*each.sent} == {"lost"} and each.stands(now)]
        old = [(each.sent["lost"], each) for each in standing]
        if not old:
            return None
        first = min(sent for sent, _ in old)
        start = min(sent.at + (_AGAIN_S if sent.is_sure else _UNSURE_S) for sent, _ in old)
        self._look_at(max(start, now + _TICK_S))
        if now < start:
            return None
        together = [each for sent, each in old if sent.at < first.at + _TURN_S]
        if first.is_sure and {*scene.senders} <= {first.sender}:
            for each in together:  # nobody else could know better
                each.sent["again"] = first
            return None
        return self._in_turn(Send("again", together, False, first.sender, scene.senders, start), now, scene)

    def _back(self, now: float, scene: Scene) -> Send | None:
        """Report that machines are back, if possible all at once that were lost together."""
        silent = [each for each in self.incidents if each.back is not None and "lost" not in each.sent]
        if silent:  # others may have reported what this node found late
            start = min(each.noticed for each in silent)
            self._unreported(Send("lost", silent, senders=scene.senders, start=start), now)
        outages: dict[object, list[Incident]] = {}
        for each in self.incidents:
            if each.outage is not None:
                outages.setdefault(each.outage, []).append(each)
        for together in outages.values():
            back = [each for each in together if each.steady_at <= now]
            start = max((each.steady_at for each in back), default=inf)
            start += _WAIT_S if len(back) < len(together) else 0.0
            self._look_at(min(start, *(each.steady_at for each in together if each.steady_at > now), inf))
            if back and now >= start:
                self._look_at(now + _TICK_S)
                first = back[0].sent.get("lost")
                order = Send("back", back, False, first and first.sender, scene.senders, start)
                if found := self._in_turn(order, now, scene):
                    return found
        return None

    def _in_turn(self, order: Send, now: float, scene: Scene) -> Send | None:
        """Return an order for what nobody has reported yet, if it is this node's turn."""
        rest = self._unreported(order, now)
        turn, into = _turn(now - order.start)
        if not rest or turn < 0:
            return None
        senders = self._order_of(order)
        holds = scene.in_doubt and turn > 0 and into < _HOLD_S
        is_own = into <= _TURN_S - SEND_S and senders[turn % len(senders)] == self._own and not holds
        is_first = now > self._sent_at.get(order.kind, -inf) + _TURN_S - SEND_S  # in this turn
        return order._replace(incidents=rest) if is_own and is_first else None

    def _unreported(self, order: Send, now: float) -> list[Incident]:
        """Note who has reported some of these, if it was its turn, and return the rest."""
        kind, (turn, _) = order.kind, _turn(now - order.start)
        lost = {each.member for each in self.incidents}
        by_mark = {each.mark: each for each in order.incidents}
        for meant_at, said_at, sender, claim in self.incidents.claims:
            if claim.kind != kind:
                continue
            # Two sides that lost each other are back at the same moment: that is one message.
            is_mutual = kind == "back" and mark_of(self._own) in claim.marks and sender in lost
            known = [by_mark[each] for each in claim.marks if each in by_mark]
            meant = order.incidents if is_mutual else known
            about = [each for each in meant if kind not in each.sent and each.may_be_meant(kind, meant_at)]
            if about and self._order_of(order, sender).index(sender) > turn:  # it may have left since
                about = [each for each in about if self.incidents.was_missed(kind, each, sender)]
            if about:
                self._note(kind, about, Sent(said_at, sender, claim.number, claim.is_sure))
        return [each for each in order.incidents if kind not in each.sent]

    def _order_of(self, order: Send, *others: Address) -> list[Address]:
        since = max(each.since for each in order.incidents)  # a member may say that it fails since yesterday
        return order_of({self._own, *order.senders, *others}, since, order.first)

    def _note(self, kind: Kind, incidents: Sequence[Incident], sent: Sent) -> None:
        """Note that people read a message, which also counted what had been left out."""
        for each in incidents:
            each.sent[kind] = sent
            if kind == "lost":
                self._budget.spend(Spent(each.member, bool(each.service), sent.sender, sent.number, sent.at))
        self._left_out.clear()

    def _look_at(self, at: float) -> None:
        self.due_at = min(self.due_at, at)


def order_of(senders: Collection[Address], since: float, last: Address | None = None) -> list[Address]:
    """Return the order in which nodes send messages about what began at a time, in Unix seconds.

    Each machine comes once before any has a second turn, as one may run a thousand nodes. The
    machine that sent the same before comes `last`.
    """
    hour = int(since // _HOUR_S)
    drawn, nth = {each: _drawn(hour, each) for each in senders}, Counter[str]()
    ranks = {}
    for each in sorted(drawn, key=drawn.__getitem__):
        is_near = last is not None and each.network == last.network
        ranks[each] = each == last, is_near, nth[each.network], drawn[each]
        nth[each.network] += 1
    return sorted(ranks, key=ranks.__getitem__)


@lru_cache(maxsize=16_384)
def _drawn(hour: int, sender: Address) -> bytes:
    return blake2b(f"{hour} {sender}".encode(), digest_size=8).digest()


def _turn(after_s: float) -> tuple[int, float]:
    """Return whose turn it is so long after the start, and for how long; below 0 it hasn't begun."""
    if after_s < _FIRST_S:
        turn, into = divmod(after_s, _TURN_S)
        return int(turn), into
    turn, into = divmod(after_s - _FIRST_S, _LATER_TURN_S)
    return int(_FIRST_S / _TURN_S + turn), into
