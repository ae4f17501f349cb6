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
from gossip.alerts.budget import BudgetCharge
from gossip.alerts.claims import AlertKind, DeliveryClaim
from gossip.alerts.delivery import DELIVERY_TIMEOUT_S, MaybeDelivered, NotDelivered, send_alert
from gossip.alerts.formatting import AlertContext, AlertMessage, compose_alert
from gossip.alerts.incidents import Delivery, Incident
from gossip.alerts.scheduler import CLAIM_REPLAY_S, HEAL_S, SEND_S, AlertScheduler, PendingAlert, SenderView
from gossip.config.receivers import ReceiverSpec, parse_receiver
from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.tombstones import LEFT
from gossip.core.user_messages import INTERNAL_NAME_PREFIX
from gossip.core.views import member_text
from gossip.core.views.models import MemberReport, MemberView, filter_former_members
from gossip.core.views.outage import NO_RESPONSE_REASONS, find_check_flapping_start
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.record import FINGERPRINT_SEPARATOR, fingerprint_receivers

_STALL_S = 2.0  # who wakes so late stood still
_PAUSE_S = 0.1
_RECONCILE_DELAY_S = 1.0  # after a return: many may come at once
_DAY_S = 86_400.0
_STARTUP_S = 20.0  # so long after its start a node finds out what happened while it was away


class _SavedState(Struct):
    """What people know, by the mark of the recipient, and until when the node heard that from others."""

    at: float = 0.0
    incidents: dict[str, list[Incident]] = {}
    spent: dict[str, list[BudgetCharge]] = {}


class AlertingNode(Protocol):
    """The part of a `RunningNode` that the notifier needs."""

    @property
    def address(self) -> Address: ...
    def members(self) -> Sequence[MemberView]: ...
    def alert_senders(self, fingerprint: str) -> Sequence[Address]: ...
    def blacklist(self) -> Sequence[MemberView]: ...
    def explain(self, address: Address) -> MemberReport: ...
    def send_to_notifiers(self, name: str, text: str) -> None: ...
    def tell(self, event: ev.Event) -> None: ...


class Notifier:
    """Sends messages to each recipient in `notify.urls`. `kept`: what `to_keep` returned before a restart."""

    def __init__(
        self, node: AlertingNode, on_crash: Callable[[Greenlet], None], open_files: int, saved: Any = None
    ) -> None:
        self._node, self._on_crash, self._open_files = node, on_crash, open_files
        members, self._started = node.members(), _now()
        self._known_before = {view.entry.address for view in members}
        self._startup_ends = self._started.wall + _startup_remaining_s(members)
        self._failing: dict[Address, Mapping[str, int]] = {
            view.entry.address: _count_failing(view) for view in members
        }
        self._outboxes: dict[str, _Outbox] = {}
        try:
            self._saved = convert(saved or {}, _SavedState)
        except ValidationError:  # a later version wrote it
            self._saved = _SavedState()
        self._startup_timer = gevent.spawn_later(_startup_remaining_s(members), self._finish_startup)
        self._reconcile_timer = gevent.spawn(bool)  # none is due

    def configure(self, urls: Sequence[str]) -> None:
        wanted = (
            dict(zip(fingerprint_receivers(tuple(urls)).split(FINGERPRINT_SEPARATOR), urls, strict=True))
            if urls
            else {}
        )
        for mark, outbox in list(self._outboxes.items()):
            if wanted.get(mark) != outbox.url:
                outbox.greenlet.kill()
                del self._outboxes[mark]
        for mark, url in wanted.items():
            if mark not in self._outboxes:
                self._outboxes[mark] = outbox = _Outbox(self._node, mark, url, self._open_files)
                known = self._saved.incidents.pop(mark, None)
                known = self._incidents_from_tombstones() if known is None else known
                outbox.scheduler.restore(known, self._saved.spent.pop(mark, ()), _now())
                outbox.greenlet.link_exception(self._on_crash)
        self._reconcile()

    def _incidents_from_tombstones(self) -> list[Incident]:
        """Return the dead machines as if people knew of them, where an earlier version kept nothing.

        All nodes have to name the same sender, so that they agree whose turn it is to say that one is back.
        """
        now = time.time()
        rows = [
            row for row in filter_former_members(self._node.blacklist()) if row.tombstone_status == "dead"
        ]
        found = []
        for row in rows:
            since, is_silent = now - (row.gone_s or 0.0), row.blacklisted in NO_RESPONSE_REASONS
            told = Delivery(since, min(each.entry.address for each in rows))
            sent: dict[AlertKind, Delivery] = {"lost": told, "again": told}
            found.append(Incident(row.entry.address, "", is_silent, since, since, since, deliveries=sent))
        return found

    def snapshot(self) -> Mapping[str, Any]:
        now, kept = _now(), _SavedState()
        for mark, outbox in self._outboxes.items():
            kept.incidents[mark], kept.spent[mark] = outbox.scheduler.snapshot(now)
        heard_until = self._saved.at if now.wall < self._startup_ends else 0.0
        return {**to_builtins(kept), "at": heard_until or now.wall}

    def finish(self, within_s: float) -> None:
        """Wait until the messages that are on their way have come, and the others know it; send no more."""
        gevent.wait([outbox.is_idle for outbox in self._outboxes.values()], min(SEND_S, within_s))
        self.close()

    def close(self) -> None:
        gevent.killall(
            [
                self._startup_timer,
                self._reconcile_timer,
                *(outbox.greenlet for outbox in self._outboxes.values()),
            ]
        )

    def handle_event(self, event: ev.Event) -> None:
        """Take what happened; returns at once."""
        now = _now()
        match event:
            case ev.AlertNoticeReceived(sender, name, text):
                found = claims.parse_claim(name.removeprefix(INTERNAL_NAME_PREFIX), text)
                if found is not None and (outbox := self._outboxes.get(found[0])):
                    outbox.scheduler.incidents.record_claim(sender, found[1], now)
                    outbox.wakeup.set()
            case ev.MemberBlacklisted(member, reason):
                self._handle_death(member, reason, now)
            case ev.MemberSuspected(member):
                self._update_schedulers(lambda turns: turns.incidents.record_suspicion(member, now))
            case (
                ev.MemberAdded(member)
                | ev.MemberRejoined(member)
                | ev.SuspicionCleared(member)
                | ev.MemberUnreachable(member)
            ):
                self._update_schedulers(lambda turns: turns.incidents.record_recovery(member, now))
                if isinstance(event, ev.MemberAdded | ev.MemberRejoined) and self._reconcile_timer.ready():
                    self._reconcile_timer = gevent.spawn_later(_RECONCILE_DELAY_S, self._reconcile)
            case ev.MemberUnhealthy(member) if event.drained is None:
                self._handle_health_change(member, _count_failing(event), now)
            case ev.MemberHealthy(member):
                self._handle_health_change(member, {}, now)
            case (
                ev.MemberUnhealthy(member)
                | ev.MemberBlocked(member)
                | ev.MemberUnblocked(member)
                | ev.MemberExcluded(member)
                | ev.MemberForgotten(member)
            ):
                self._failing.pop(member, None)
                is_here = isinstance(event, ev.MemberUnhealthy)  # its user has drained it
                self._update_schedulers(lambda turns: turns.incidents.dismiss(member, keep_recovery=is_here))

    def _finish_startup(self) -> None:
        """Leave to others what happened while this node was away, if some were here."""
        was_long_away = self._started.wall > self._saved.at + CLAIM_REPLAY_S
        since = -inf if was_long_away else self._started.mono
        for outbox in self._outboxes.values():
            outbox.scheduler.incidents.presume_reported(outbox.witnesses(), since, _now())
            outbox.wakeup.set()

    def _reconcile(self) -> None:
        """Note what is over without an event: another machine has a dead one's name, or a check is gone."""
        now = _now()
        for outbox in self._outboxes.values():
            for each in [each for each in outbox.scheduler.incidents if each.recovered_at is None]:
                row = self._node.explain(each.member).row
                if row is not None and row.tombstone_status == "left" and not each.service:
                    outbox.scheduler.incidents.record_leave(each.member, now)
                elif (
                    row is not None
                    and row.tombstone_status is None
                    and each.service not in ("", *_count_failing(row))
                ):
                    outbox.scheduler.incidents.record_recovery(each.member, now, each.service)
            outbox.wakeup.set()

    def _handle_death(self, member: Address, reason: str, now: Instant) -> None:
        """Take a death, unless people expect it."""
        row = self._node.explain(member).row
        if reason == LEFT or (row is not None and row.tombstone_status == "left"):  # another one has its name
            self._update_schedulers(lambda turns: turns.incidents.record_leave(member, now))
            return
        if row is None or row.tombstone_status is None or row.state is None or row.drained is not None:
            return
        self._failing.pop(member, None)
        is_silent, is_calm = reason in NO_RESPONSE_REASONS, row.unsteady_s is None
        is_early = now.wall < self._startup_ends and member in self._known_before
        for outbox in self._outboxes.values():
            outbox.scheduler.incidents.record_failure(
                member, now, is_silent=is_silent, is_at_startup=is_early, is_stable=is_calm
            )
            outbox.wakeup.set()

    def _handle_health_change(self, member: Address, services: Mapping[str, int], now: Instant) -> None:
        """Take which services of a machine fail now, and no others. What has no name is only counted."""
        before, story = self._failing.get(member, {}), self._node.explain(member)
        self._failing[member] = services
        since = (
            {each.name: each.since for each in member_text.list_failing_checks(story.row)}
            if story.row is not None
            else {}
        )
        new = [name for name, number in services.items() if number > before.get(name, 0)]
        for outbox in self._outboxes.values():
            for service in before.keys() - services:
                outbox.scheduler.incidents.record_recovery(member, now, service)
            for service in [name for name in new if name != member_text.UNNAMED_SERVICE] or new:
                since_s = max(0.0, min(_DAY_S, now.wall - since.get(service, now.wall)))
                is_calm, is_more = (
                    find_check_flapping_start(story.history, service, now.wall) is None,
                    service in before,
                )
                outbox.scheduler.incidents.record_failure(
                    member, now, service, since_s=since_s, is_stable=is_calm, is_additional=is_more
                )
            outbox.wakeup.set()

    def _update_schedulers(self, do: Callable[[AlertScheduler], None]) -> None:
        for outbox in self._outboxes.values():
            do(outbox.scheduler)
            outbox.wakeup.set()


def _count_failing(said: MemberView | ev.MemberUnhealthy) -> dict[str, int]:
    """Return the services that fail, each once; those without a name are one, as often as there are."""
    names = dict.fromkeys((each.name if isinstance(each, FailingCheck) else each for each in said.failing), 1)
    return names | ({member_text.UNNAMED_SERVICE: said.more_failing} if said.more_failing else {})


def _startup_remaining_s(members: Sequence[MemberView]) -> float:
    """Return for how long this node is new."""
    return max(0.0, (members[0].started or 0) + _STARTUP_S - time.time())


class _Outbox:
    """Sends messages to one recipient. `is_idle`: none is on its way."""

    def __init__(self, node: AlertingNode, fingerprint: str, url: str, open_files: int) -> None:
        self._node, self._fingerprint, self._open_files = node, fingerprint, open_files
        self.url = url
        self._recipient: ReceiverSpec = parse_receiver(url)
        self.scheduler = AlertScheduler(node.address)
        self.wakeup, self.is_idle = Flag(), Flag()
        self.is_idle.set()
        self._retry_at = -inf
        self.greenlet = gevent.spawn(self._run)

    def _run(self) -> None:
        while True:
            began = time.monotonic()
            wait_s = max(_PAUSE_S, self.scheduler.due_at - began)
            self.wakeup.wait(None if wait_s == inf else wait_s)
            self.wakeup.clear()
            if time.monotonic() > began + wait_s + _STALL_S:
                self.scheduler.pause(_now())
            self._poll()
            gevent.sleep(_PAUSE_S)  # what happens at once is looked at once

    def witnesses(self) -> dict[Address, float]:
        """Return who can have told people what happened while this node was away, and when each started."""
        own, *others = self._node.members()
        before, senders = (own.started or 0) - _STARTUP_S, {*self._node.alert_senders(self._fingerprint)}
        starts = {view.entry.address: view.started or inf for view in others}
        return {address: at for address, at in starts.items() if at < before and address in senders}

    def _poll(self) -> None:
        members = self._node.members()
        if (
            new_s := _startup_remaining_s(members)
        ) and self.witnesses():  # this node hears from them what is known
            self.scheduler.pause(_now(), min(1.0, new_s))
        scene = self._cluster_view(members)
        for claim in self.scheduler.claims_to_repeat(_now(), scene.senders):
            self._broadcast_claim(claim)
        order = self.scheduler.poll(_now(), scene)
        # Asking too early makes the wait longer, as at Discord.
        if order is not None and time.monotonic() >= self._retry_at:
            self._send(order)

    def _cluster_view(self, members: Sequence[MemberView]) -> SenderView:
        in_doubt = sum(view.failures > 0 for view in members)
        return SenderView(self._node.alert_senders(self._fingerprint), len(members), in_doubt)

    def _send(self, order: PendingAlert) -> None:
        began, sending, text = time.monotonic(), Flag(), ""

        def compose() -> AlertMessage:
            nonlocal began, order, text
            is_late = time.monotonic() > began + SEND_S  # perhaps a network has healed just now
            gevent.sleep(max(HEAL_S * is_late, 0.0 if sending.is_set() else order.wait_s))
            began = time.monotonic()
            members = self._node.members()
            renewed = self.scheduler.refresh(order, _now(), self._cluster_view(members))
            if renewed is None:
                raise _Outdated
            order = renewed
            gone, explain = filter_former_members(self._node.blacklist()), self._node.explain
            said = compose_alert(
                order, AlertContext(members, time.time(), gone, lambda each: explain(each).history)
            )
            if not said.fields["machines"]:  # the node has just forgotten them
                self.scheduler.record_sent(order, _now(), is_confirmed=True)
                raise _Outdated
            sending.set()
            self.is_idle.clear()
            text = said.text
            return said

        call = gevent.spawn(send_alert, self._recipient, compose, self._open_files)
        try:
            gevent.wait([sending, call], DELIVERY_TIMEOUT_S, 1)
            if sending.is_set():
                call.join(SEND_S)
                if not call.ready():
                    self._broadcast_claim(self.scheduler.record_sent(order, _now(), is_confirmed=False))
                    call.join(DELIVERY_TIMEOUT_S)
            if not call.ready():
                raise NotDelivered("it didn't answer in time")
            call.get()
            self._broadcast_claim(self.scheduler.record_sent(order, _now(), is_confirmed=True))
            self._node.tell(ev.AlertSent(self._recipient.name, text))
        except _Outdated:
            pass
        except NotDelivered as problem:
            if isinstance(problem, MaybeDelivered):
                self._broadcast_claim(self.scheduler.record_sent(order, _now(), is_confirmed=False))
            self._retry_at = time.monotonic() + problem.retry_after_s
            self._node.tell(ev.AlertFailed(self._recipient.name, str(problem)))
        finally:
            call.kill()
            self.is_idle.set()

    def _broadcast_claim(self, claim: DeliveryClaim) -> None:
        with suppress(ValueError):  # too many in a minute: then others may say it, too
            for text in claims.encode_claim(self._fingerprint, claim):
                self._node.send_to_notifiers(claim.kind, text)


class _Outdated(NotDelivered):
    """What a message says is no longer so, or others have sent it."""


def _now() -> Instant:
    return Instant(time.time(), time.monotonic())
