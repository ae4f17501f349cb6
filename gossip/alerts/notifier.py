"""Watches a node, and sends messages about outages when it is this node's turn (`turns.py`)."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any, Protocol

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag
from msgspec import Struct, ValidationError, convert, to_builtins

from gossip.alerts import claims
from gossip.alerts.budget import Spent
from gossip.alerts.claims import Claim, Kind
from gossip.alerts.delivery import LONGEST_S, MaybeDelivered, NotDelivered, send
from gossip.alerts.formatting import Message, Sight, message
from gossip.alerts.incidents import Incident, Sent
from gossip.alerts.scheduler import HEAL_S, HEARD_S, SEND_S, Scene, Send, Turns
from gossip.config.receivers import Recipient, read_recipient
from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.tombstones import LEFT
from gossip.core.user_messages import PROGRAMS
from gossip.core.views import member_text
from gossip.core.views.models import MemberView, Story, former
from gossip.core.views.outage import SILENT_REASONS, often_since
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import Service
from gossip.core.wire.record import BETWEEN, marks_of

_LATE_S = 2.0  # who wakes so late stood still
_PAUSE_S = 0.1
_COMPARE_S = 1.0  # after a return: many may come at once
_DAY_S = 86_400.0
_SETTLING_S = 20.0  # so long after its start a node finds out what happened while it was away


class _Kept(Struct):
    """What people know, by the mark of the recipient, and until when the node heard that from others."""

    at: float = 0.0
    incidents: dict[str, list[Incident]] = {}
    spent: dict[str, list[Spent]] = {}


class Watched(Protocol):
    """The part of a `RunningNode` that the notifier needs."""

    @property
    def address(self) -> Address: ...
    def members(self) -> Sequence[MemberView]: ...
    def senders(self, mark: str) -> Sequence[Address]: ...
    def blacklist(self) -> Sequence[MemberView]: ...
    def explain(self, address: Address) -> Story: ...
    def tell_notifiers(self, name: str, text: str) -> None: ...
    def tell(self, event: ev.Event) -> None: ...


class Notifier:
    """Sends messages to each recipient in `notify.urls`. `kept`: what `to_keep` returned before a restart."""

    def __init__(
        self, node: Watched, crashed: Callable[[Greenlet], None], open_files: int, kept: Any = None
    ) -> None:
        self._node, self._crashed, self._open_files = node, crashed, open_files
        members, self._began = node.members(), _now()
        self._known_before = {view.entry.address for view in members}
        self._settled = self._began.wall + _settles_s(members)
        self._failing: dict[Address, Mapping[str, int]] = {
            view.entry.address: _counted(view) for view in members
        }
        self._outboxes: dict[str, _Outbox] = {}
        try:
            self._kept = convert(kept or {}, _Kept)
        except ValidationError:  # a later version wrote it
            self._kept = _Kept()
        self._settling = gevent.spawn_later(_settles_s(members), self._settle)
        self._comparing = gevent.spawn(bool)  # none is due

    def use(self, urls: Sequence[str]) -> None:
        wanted = dict(zip(marks_of(tuple(urls)).split(BETWEEN), urls, strict=True)) if urls else {}
        for mark, outbox in list(self._outboxes.items()):
            if wanted.get(mark) != outbox.url:
                outbox.greenlet.kill()
                del self._outboxes[mark]
        for mark, url in wanted.items():
            if mark not in self._outboxes:
                self._outboxes[mark] = outbox = _Outbox(self._node, mark, url, self._open_files)
                known = self._kept.incidents.pop(mark, None)
                known = self._dead_before() if known is None else known
                outbox.turns.restore(known, self._kept.spent.pop(mark, ()), _now())
                outbox.greenlet.link_exception(self._crashed)
        self._compare()

    def _dead_before(self) -> list[Incident]:
        """Return the dead machines as if people knew of them, where an earlier version kept nothing.

        All nodes have to name the same sender, so that they agree whose turn it is to say that one is back.
        """
        now = time.time()
        rows = [row for row in former(self._node.blacklist()) if row.fate == "dead"]
        found = []
        for row in rows:
            since, is_silent = now - (row.gone_s or 0.0), row.blacklisted in SILENT_REASONS
            told = Sent(since, min(each.entry.address for each in rows))
            sent: dict[Kind, Sent] = {"lost": told, "again": told}
            found.append(Incident(row.entry.address, "", is_silent, since, since, since, sent=sent))
        return found

    def to_keep(self) -> Mapping[str, Any]:
        now, kept = _now(), _Kept()
        for mark, outbox in self._outboxes.items():
            kept.incidents[mark], kept.spent[mark] = outbox.turns.to_keep(now)
        heard_until = self._kept.at if now.wall < self._settled else 0.0
        return {**to_builtins(kept), "at": heard_until or now.wall}

    def finish(self, within_s: float) -> None:
        """Wait until the messages that are on their way have come, and the others know it; send no more."""
        gevent.wait([outbox.is_idle for outbox in self._outboxes.values()], min(SEND_S, within_s))
        self.close()

    def close(self) -> None:
        gevent.killall(
            [self._settling, self._comparing, *(outbox.greenlet for outbox in self._outboxes.values())]
        )

    def take(self, event: ev.Event) -> None:
        """Take what happened; returns at once."""
        now = _now()
        match event:
            case ev.NotifierHeard(sender, name, text):
                found = claims.read(name.removeprefix(PROGRAMS), text)
                if found is not None and (outbox := self._outboxes.get(found[0])):
                    outbox.turns.incidents.hear(sender, found[1], now)
                    outbox.news.set()
            case ev.MemberBlacklisted(member, reason):
                self._lose(member, reason, now)
            case ev.MemberSuspected(member):
                self._each(lambda turns: turns.incidents.doubt(member, now))
            case (
                ev.MemberAdded(member)
                | ev.MemberForgiven(member)
                | ev.MemberAnswered(member)
                | ev.MemberUnreachable(member)
            ):
                self._each(lambda turns: turns.incidents.well(member, now))
                if isinstance(event, ev.MemberAdded | ev.MemberForgiven) and self._comparing.ready():
                    self._comparing = gevent.spawn_later(_COMPARE_S, self._compare)
            case ev.MemberIll(member) if event.drained is None:
                self._fail(member, _counted(event), now)
            case ev.MemberWell(member):
                self._fail(member, {}, now)
            case (
                ev.MemberIll(member)
                | ev.MemberBlocked(member)
                | ev.MemberUnblocked(member)
                | ev.MemberExcluded(member)
                | ev.MemberForgotten(member)
            ):
                self._failing.pop(member, None)
                is_here = isinstance(event, ev.MemberIll)  # its user has drained it
                self._each(lambda turns: turns.incidents.dismiss(member, is_here=is_here))

    def _settle(self) -> None:
        """Leave to others what happened while this node was away, if some were here."""
        was_long_away = self._began.wall > self._kept.at + HEARD_S
        since = -inf if was_long_away else self._began.mono
        for outbox in self._outboxes.values():
            outbox.turns.incidents.leave_to_others(outbox.witnesses(), since, _now())
            outbox.news.set()

    def _compare(self) -> None:
        """Note what is over without an event: another machine has a dead one's name, or a check is gone."""
        now = _now()
        for outbox in self._outboxes.values():
            for each in [each for each in outbox.turns.incidents if each.back is None]:
                row = self._node.explain(each.member).row
                if row is not None and row.fate == "left" and not each.service:
                    outbox.turns.incidents.leave(each.member, now)
                elif row is not None and row.fate is None and each.service not in ("", *_counted(row)):
                    outbox.turns.incidents.well(each.member, now, each.service)
            outbox.news.set()

    def _lose(self, member: Address, reason: str, now: Instant) -> None:
        """Take a death, unless people expect it."""
        row = self._node.explain(member).row
        if reason == LEFT or (row is not None and row.fate == "left"):  # another one has its name
            self._each(lambda turns: turns.incidents.leave(member, now))
            return
        if row is None or row.fate is None or row.state is None or row.drained is not None:
            return
        self._failing.pop(member, None)
        is_silent, is_calm = reason in SILENT_REASONS, row.unsteady_s is None
        is_early = now.wall < self._settled and member in self._known_before
        for outbox in self._outboxes.values():
            outbox.turns.incidents.lost(member, now, is_silent=is_silent, is_early=is_early, is_calm=is_calm)
            outbox.news.set()

    def _fail(self, member: Address, services: Mapping[str, int], now: Instant) -> None:
        """Take which services of a machine fail now, and no others. What has no name is only counted."""
        before, story = self._failing.get(member, {}), self._node.explain(member)
        self._failing[member] = services
        since = (
            {each.name: each.since for each in member_text.failing(story.row)}
            if story.row is not None
            else {}
        )
        new = [name for name, number in services.items() if number > before.get(name, 0)]
        for outbox in self._outboxes.values():
            for service in before.keys() - services:
                outbox.turns.incidents.well(member, now, service)
            for service in [name for name in new if name != member_text.A_SERVICE] or new:
                since_s = max(0.0, min(_DAY_S, now.wall - since.get(service, now.wall)))
                is_calm, is_more = often_since(story.happened, service, now.wall) is None, service in before
                outbox.turns.incidents.lost(
                    member, now, service, since_s=since_s, is_calm=is_calm, is_more=is_more
                )
            outbox.news.set()

    def _each(self, do: Callable[[Turns], None]) -> None:
        for outbox in self._outboxes.values():
            do(outbox.turns)
            outbox.news.set()


def _counted(said: MemberView | ev.MemberIll) -> dict[str, int]:
    """Return the services that fail, each once; those without a name are one, as often as there are."""
    names = dict.fromkeys((each.name if isinstance(each, Service) else each for each in said.failing), 1)
    return names | ({member_text.A_SERVICE: said.more_failing} if said.more_failing else {})


def _settles_s(members: Sequence[MemberView]) -> float:
    """Return for how long this node is new."""
    return max(0.0, (members[0].started or 0) + _SETTLING_S - time.time())


class _Outbox:
    """Sends messages to one recipient. `is_idle`: none is on its way."""

    def __init__(self, node: Watched, mark: str, url: str, open_files: int) -> None:
        self._node, self._mark, self._open_files = node, mark, open_files
        self.url = url
        self._recipient: Recipient = read_recipient(url)
        self.turns = Turns(node.address)
        self.news, self.is_idle = Flag(), Flag()
        self.is_idle.set()
        self._rests_until = -inf
        self.greenlet = gevent.spawn(self._run)

    def _run(self) -> None:
        while True:
            began = time.monotonic()
            wait_s = max(_PAUSE_S, self.turns.due_at - began)
            self.news.wait(None if wait_s == inf else wait_s)
            self.news.clear()
            if time.monotonic() > began + wait_s + _LATE_S:
                self.turns.woke(_now())
            self._look()
            gevent.sleep(_PAUSE_S)  # what happens at once is looked at once

    def witnesses(self) -> dict[Address, float]:
        """Return who can have told people what happened while this node was away, and when each started."""
        own, *others = self._node.members()
        before, senders = (own.started or 0) - _SETTLING_S, {*self._node.senders(self._mark)}
        starts = {view.entry.address: view.started or inf for view in others}
        return {address: at for address, at in starts.items() if at < before and address in senders}

    def _look(self) -> None:
        members = self._node.members()
        if (new_s := _settles_s(members)) and self.witnesses():  # this node hears from them what is known
            self.turns.woke(_now(), min(1.0, new_s))
        scene = self._scene(members)
        for claim in self.turns.repeated(_now(), scene.senders):
            self._claim(claim)
        order = self.turns.look(_now(), scene)
        # Asking too early makes the wait longer, as at Discord.
        if order is not None and time.monotonic() >= self._rests_until:
            self._send(order)

    def _scene(self, members: Sequence[MemberView]) -> Scene:
        in_doubt = sum(view.failures > 0 for view in members)
        return Scene(self._node.senders(self._mark), len(members), in_doubt)

    def _send(self, order: Send) -> None:
        began, sending, text = time.monotonic(), Flag(), ""

        def compose() -> Message:
            nonlocal began, order, text
            is_late = time.monotonic() > began + SEND_S  # perhaps a network has healed just now
            gevent.sleep(max(HEAL_S * is_late, 0.0 if sending.is_set() else order.wait_s))
            began = time.monotonic()
            members = self._node.members()
            renewed = self.turns.renewed(order, _now(), self._scene(members))
            if renewed is None:
                raise _Outdated
            order = renewed
            gone, explain = former(self._node.blacklist()), self._node.explain
            said = message(order, Sight(members, time.time(), gone, lambda each: explain(each).happened))
            if not said.fields["machines"]:  # the node has just forgotten them
                self.turns.sent(order, _now(), is_sure=True)
                raise _Outdated
            sending.set()
            self.is_idle.clear()
            text = said.text
            return said

        call = gevent.spawn(send, self._recipient, compose, self._open_files)
        try:
            gevent.wait([sending, call], LONGEST_S, 1)
            if sending.is_set():
                call.join(SEND_S)
                if not call.ready():
                    self._claim(self.turns.sent(order, _now(), is_sure=False))
                    call.join(LONGEST_S)
            if not call.ready():
                raise NotDelivered("it didn't answer in time")
            call.get()
            self._claim(self.turns.sent(order, _now(), is_sure=True))
            self._node.tell(ev.PeopleTold(self._recipient.name, text))
        except _Outdated:
            pass
        except NotDelivered as problem:
            if isinstance(problem, MaybeDelivered):
                self._claim(self.turns.sent(order, _now(), is_sure=False))
            self._rests_until = time.monotonic() + problem.after_s
            self._node.tell(ev.PeopleNotTold(self._recipient.name, str(problem)))
        finally:
            call.kill()
            self.is_idle.set()

    def _claim(self, claim: Claim) -> None:
        with suppress(ValueError):  # too many in a minute: then others may say it, too
            for text in claims.written(self._mark, claim):
                self._node.tell_notifiers(claim.kind, text)


class _Outdated(NotDelivered):
    """What a message says is no longer so, or others have sent it."""


def _now() -> Instant:
    return Instant(time.time(), time.monotonic())
