"""Connect a running node to alerting: pass its events to the `recorder`, and send the alerts that are due.

Each receiver in `notify.urls` has an outbox with its own `AlertScheduler` and greenlet, so that a slow
receiver does not delay the others, and a second outbox for departures. The decisions are made in
`scheduler`; this module adds the clock and the I/O. The incidents are saved in the node's snapshot, so that
a restart does not repeat alerts.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain, repeat
from math import inf
from typing import NamedTuple, Protocol

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag
from gevent.util import wrap_errors
from msgspec import Raw, Struct, ValidationError, json

from gossip.common.config.receivers import ReceiverSpec, parse_receiver
from gossip.common.presentation.outage import NO_RESPONSE_REASONS, filter_overdue
from gossip.common.presentation.phrases import format_duration
from gossip.common.util.slices import enable_time_slicing
from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.feed import HostChange
from gossip.core.user_messages import INTERNAL_NAME_PREFIX
from gossip.core.views.models import MemberView, filter_former_members
from gossip.core.wire.address import Address
from gossip.core.wire.problem_names import name_problem
from gossip.core.wire.record import FINGERPRINT_SEPARATOR, fingerprint_receivers
from gossip.features.alerts import claims
from gossip.features.alerts.backoff import ReceiverBackoff
from gossip.features.alerts.budget import BudgetCharge
from gossip.features.alerts.claims import AlertKind, DeliveryClaim
from gossip.features.alerts.delivery import (
    MaybeDelivered,
    NotDelivered,
    ReceiverNotFound,
    Refused,
    send_alert,
)
from gossip.features.alerts.formatting import AlertContext, AlertMessage, compose_alert
from gossip.features.alerts.incidents import Delivery, Incident, IncidentTracker
from gossip.features.alerts.recorder import (
    HostSource,
    IncidentRecorder,
    derive_departure_fingerprint,
    update_departures,
)
from gossip.features.alerts.replay import ClaimReplay
from gossip.features.alerts.scheduler import (
    CLAIM_REPLAY_S,
    HEAL_S,
    SEND_S,
    AlertScheduler,
    PendingAlert,
    SenderView,
)
from gossip.features.alerts.succession import derive_saved_keys, find_predecessors, reopen_incidents

_STALL_S = 2.0  # waking this late means that the process was stalled
_PAUSE_S = 0.1
_REPLAY_DELAY_S = 0.2  # by then every outbox has noticed a new sender
_RECONCILE_DELAY_S = 1.0  # many members may change at once
_STARTUP_S = 20.0  # how long a starting node needs to learn what happened while it was down
_FOREIGN_CLAIMS_MAX = 1000


class _ForeignClaim(NamedTuple):
    """A peer's claim about a receiver that this node lacks. The snapshot stores the fields by position."""

    fingerprint: str
    sender: Address
    claim: DeliveryClaim
    received_at: float  # Unix seconds


class _SavedState(Struct):
    """The alerting part of the snapshot. The field names are part of the file format.

    The tables are keyed by `Notifier._find_saved_key`. `spent` has the budget charges, and `checks` the
    `check` of each. `displaced` has the incidents of displaced hosts, and `incidents` the others. `at` is the
    Unix time up to which this node had received its peers' claims. `claims` has the latest about other
    receivers, in case the node restarts with one of those: no peer would deliver such a claim a second time.
    """

    at: float = 0.0
    incidents: dict[str, list[Incident]] = {}
    spent: dict[str, list[tuple[Address, bool, Address, int, float]]] = {}
    checks: dict[str, list[str]] = {}
    displaced: dict[str, list[Incident]] = {}
    claims: list[_ForeignClaim] = []

    def put_incidents(self, key: str, incidents: Sequence[Incident]) -> None:
        """Store an outbox's incidents."""
        self.incidents[key] = [each for each in incidents if not each.is_displaced]
        self.displaced[key] = [each for each in incidents if each.is_displaced]

    def read_incidents(self, key: str) -> list[Incident] | None:
        """Return an outbox's incidents, or None if the outbox is new."""
        if key not in self.incidents:
            return None
        return self.incidents[key] + self.displaced.get(key, [])

    def pop_incidents(self, key: str) -> list[Incident] | None:
        """Remove and return an outbox's incidents, or None if the outbox is new."""
        incidents = self.read_incidents(key)
        self.incidents.pop(key, None)
        self.displaced.pop(key, None)
        return incidents

    def put_charges(self, key: str, charges: Sequence[BudgetCharge]) -> None:
        """Store an outbox's budget charges."""
        self.spent[key] = [each[:-1] for each in charges]
        self.checks[key] = [each.check for each in charges]

    def pop_charges(self, key: str) -> list[BudgetCharge]:
        """Remove and return an outbox's budget charges."""
        checks = chain(self.checks.pop(key, ()), repeat(""))
        return [BudgetCharge(*each, next(checks)) for each in self.spent.pop(key, ())]


class AlertingNode(HostSource, Protocol):
    """The part of a running node that the notifier uses."""

    @property
    def address(self) -> Address: ...
    def alert_senders(self, fingerprint: str) -> Sequence[Address]: ...
    def member(self, address: Address) -> MemberView | None: ...
    def count_members(self) -> tuple[int, int]: ...
    def blacklist(self) -> Sequence[MemberView]: ...
    def absent(self) -> Iterable[MemberView]: ...
    def send_to_notifiers(self, name: str, text: str) -> None: ...
    def emit(self, event: ev.Event) -> None: ...


class Notifier:
    """Send alerts about a node's cluster. Call `configure` to set the receivers, and pass in every event.

    `saved` is the result of `snapshot` before a restart; it is ignored if its format is unknown.
    """

    def __init__(self, node: AlertingNode, saved: Raw | None = None) -> None:
        self._node = node
        self._started = _now()
        self._saved_starts = {view.entry.address: view.started for view in node.members()}
        self._startup_ends = self._started.wall + _startup_remaining_s(node)
        self._recorder = IncidentRecorder(node, self._list_trackers, self._startup_ends)
        # These three are keyed by the receiver's fingerprint.
        self._saved_keys: dict[str, str] = {}
        self._outboxes: dict[str, _Outbox] = {}
        self._departure_outboxes: dict[str, _Outbox] = {}
        self._left_after_s = 0.0
        self._departure_timer: Greenlet | None = None
        try:
            self._saved = json.decode(saved or b"{}", type=_SavedState)
        except ValidationError:  # written by a later version
            self._saved = _SavedState()
        # A new token or a corrected URL changes the fingerprint. The change reaches the nodes one by one, and
        # without the claim of the first, each would send the open alert again.
        self._foreign_claims = deque(self._saved.claims, maxlen=_FOREIGN_CLAIMS_MAX)
        self._startup_timer = gevent.spawn_later(_startup_remaining_s(node), self._finish_startup)
        self._reconcile_timer: Greenlet | None = None
        self._replay = ClaimReplay()
        self._replay_timer: Greenlet | None = None

    @property
    def _all_outboxes(self) -> list[_Outbox]:
        return [*self._outboxes.values(), *self._departure_outboxes.values()]

    def _list_trackers(self) -> list[IncidentTracker]:
        return [outbox.scheduler.incidents for outbox in self._outboxes.values()]

    def configure(self, urls: Sequence[str], left_after_s: float = 0.0) -> None:
        """Start and stop outboxes to match the [notify] settings. See `succession` for who keeps what."""
        fingerprints = fingerprint_receivers(tuple(urls)).split(FINGERPRINT_SEPARATOR) if urls else []
        wanted = dict(zip(fingerprints, urls, strict=True))
        self._saved_keys = dict(zip(fingerprints, derive_saved_keys(urls), strict=True))
        self._left_after_s = left_after_s
        before = {receiver: outbox.url for receiver, outbox in self._outboxes.items()}
        predecessors = find_predecessors(before, wanted)
        self._update_outboxes(self._outboxes, wanted, predecessors, is_departure=False)
        self._update_outboxes(
            self._departure_outboxes, wanted if left_after_s else {}, predecessors, is_departure=True
        )
        self._reconcile()

    def _update_outboxes(
        self,
        outboxes: dict[str, _Outbox],
        wanted: Mapping[str, str],
        predecessors: Mapping[str, str],
        *,
        is_departure: bool,
    ) -> None:
        """Start and stop `outboxes` to match the `wanted` URLs. All keys are receivers' fingerprints."""
        stopped = {}
        for receiver, outbox in list(outboxes.items()):
            if wanted.get(receiver) != outbox.url:
                outbox.greenlet.kill(block=False)  # an event during a wait would reach no outbox
                stopped[receiver] = outboxes.pop(receiver)
        removed = [outbox for receiver, outbox in stopped.items() if receiver not in predecessors.values()]
        orphaned = self._find_orphaned_incidents(removed, is_departure=is_departure)
        for receiver, url in wanted.items():
            if receiver in outboxes:
                continue
            backoff = self._outboxes[receiver].backoff if is_departure else ReceiverBackoff()
            outbox = _Outbox(
                self._node, receiver, url, backoff, self._repeat_claims, is_departure=is_departure
            )
            outboxes[receiver] = outbox
            self._adopt_foreign_claims(outbox)
            if predecessor := stopped.get(predecessors.get(receiver, "")):
                outbox.take_over(predecessor)
            else:
                key = self._find_saved_key(outbox)
                known = self._saved.pop_incidents(key)
                if known is None and orphaned is not None:
                    known = reopen_incidents(orphaned)
                elif known is None:
                    known = self._incidents_from_tombstones(is_departure=is_departure)
                outbox.scheduler.restore(known, self._saved.pop_charges(key), _now())

    def _find_orphaned_incidents(
        self, removed: Sequence[_Outbox], *, is_departure: bool
    ) -> list[Incident] | None:
        """Return the incidents of a receiver that a reload, or this start, has `removed`; else None."""
        if removed:
            return removed[0].scheduler.incidents.snapshot(_now())
        if time.time() >= self._startup_ends:  # the saved incidents have missed the events since the start
            return None
        saved = self._saved.incidents
        current = self._saved_keys.values()
        others = {*current, *map(derive_departure_fingerprint, (*current, *saved))}
        key = next((key for key in saved if key not in others), "")
        return self._saved.read_incidents(derive_departure_fingerprint(key) if is_departure else key)

    def _adopt_foreign_claims(self, outbox: _Outbox) -> None:
        """Give a new outbox the claims about its receiver that arrived before this node had the receiver."""
        now = _now()
        for each in self._foreign_claims:
            if each.fingerprint == outbox.fingerprint:
                received = Instant(each.received_at, now.mono - (now.wall - each.received_at))
                outbox.scheduler.incidents.record_claim(each.sender, each.claim, received)

    def _find_saved_key(self, outbox: _Outbox) -> str:
        """Return the key of an outbox's incidents and budgets in the snapshot."""
        key = self._saved_keys[outbox.receiver]
        return derive_departure_fingerprint(key) if outbox.is_departure else key

    def _incidents_from_tombstones(self, *, is_departure: bool) -> list[Incident]:
        """Return a reported incident for each dead or overdue member, for an outbox with no saved state.

        The lowest such address stands in for the sender. All nodes must name the same sender, to agree on
        whose turn it is to report the recovery.
        """
        now = time.time()
        if is_departure:
            rows = filter_overdue(self._node.absent(), self._left_after_s)
        else:
            former = filter_former_members(self._node.blacklist())
            rows = [row for row in former if row.tombstone_status == "dead" and not row.unconfirmed]
        sender = min((row.entry.address for row in rows), default=self._node.address)
        dead = []
        for row in rows:
            since = now - (row.tombstone_age_s or 0.0)
            is_silent = row.blacklisted in NO_RESPONSE_REASONS
            delivery = Delivery(since, sender)
            deliveries: dict[AlertKind, Delivery] = {"lost": delivery, "again": delivery}
            incident = Incident(
                member=row.entry.address,
                check="",
                is_silent=is_silent,
                began_at=since,
                since=since,
                detected_at=since,
                deliveries=deliveries,
                is_departure=is_departure,
                name=row.name or "",
                is_displaced=row.displaced,
            )
            dead.append(incident)
        return dead

    def snapshot(self) -> Raw:
        """Return the state to pass as `saved` after a restart, as JSON."""
        now = _now()
        recent = [each for each in self._foreign_claims if each.received_at > now.wall - CLAIM_REPLAY_S]
        state = _SavedState(claims=recent)
        for outbox in self._all_outboxes:
            incidents, charges = outbox.scheduler.snapshot(now)
            key = self._find_saved_key(outbox)
            state.put_incidents(key, incidents)
            state.put_charges(key, charges)
        informed_until = self._saved.at if now.wall < self._startup_ends else 0.0
        state.at = informed_until or now.wall
        return Raw(json.encode(state))

    def failing_receivers(self) -> Mapping[str, str]:
        """Return why the latest alert was not delivered, by redacted name. Receivers may share that name."""
        return {each.recipient.name: each.failure for each in self._all_outboxes if each.failure}

    def unserved_receivers(self) -> Mapping[str, str]:
        """Return the fault of each receiver that gets alerts from no node, by the name of its problem."""
        return {each.problem: each.backoff.fault for each in self._outboxes.values() if each.backoff.fault}

    def clear_failures(self) -> None:
        """Forget the failed deliveries. The next alert may be months away, long after a repair."""
        now = time.monotonic()
        awaited = {each.receiver for each in self._all_outboxes if each.scheduler.has_waiting_alert(now)}
        for outbox in self._all_outboxes:
            outbox.failure = ""
            outbox.backoff.forget_not_found()
            if outbox.receiver not in awaited:  # or else the waiting alert will test the receiver
                outbox.backoff.forget_failures()

    def finish(self, within_s: float) -> None:
        """Wait up to `within_s`, and at most `SEND_S`, for alerts in flight and their claims; then close."""
        gevent.wait([outbox.is_idle for outbox in self._all_outboxes], min(SEND_S, within_s))
        self.close()

    def close(self) -> None:
        """Stop all greenlets at once, abandoning any alert in flight."""
        timers = (self._startup_timer, self._reconcile_timer, self._departure_timer, self._replay_timer)
        greenlets = [timer for timer in timers if timer is not None]
        greenlets += [outbox.greenlet for outbox in self._all_outboxes]
        gevent.killall(greenlets)

    def handle_event(self, event: ev.Event) -> None:
        """Update the incidents from a host change or another event. Does not block."""
        now = _now()
        if isinstance(event, ev.AlertNoticeReceived):
            if parsed := claims.parse_claim(event.name.removeprefix(INTERNAL_NAME_PREFIX), event.text):
                self._record_claim(event.sender, *parsed, now)
        elif self._recorder.handle_event(event, now):
            for outbox in self._outboxes.values():
                outbox.wakeup.set()
            if isinstance(event, HostChange) and (host := event.displaced_host):
                for outbox in self._departure_outboxes.values():
                    outbox.scheduler.incidents.displace(host)
            self._schedule_reconcile()

    def _record_claim(self, sender: Address, fingerprint: str, claim: DeliveryClaim, now: Instant) -> None:
        for outbox in self._all_outboxes:
            if outbox.fingerprint == fingerprint:
                claimed_at = outbox.scheduler.incidents.record_claim(sender, claim, now)
                if claim.is_confirmed:
                    outbox.backoff.record_delivery(claimed_at)
                outbox.wakeup.set()
                return
        self._foreign_claims.append(_ForeignClaim(fingerprint, sender, claim, now.wall))

    def _repeat_claims(self, outbox: _Outbox, repeated: Sequence[DeliveryClaim]) -> None:
        """Rebroadcast an outbox's claims shortly, together with those of the other outboxes."""
        members = {view.host_id for view in self._node.members()}
        of_members = {each.fingerprint for each in outbox.scheduler.incidents if each.host in members}
        self._replay.add(outbox.fingerprint, repeated, of_members)
        if self._replay_timer is None or self._replay_timer.ready():
            self._replay_timer = gevent.spawn_later(_REPLAY_DELAY_S, self._send_replay)
            for each in self._all_outboxes:  # those for departures would notice the sender a second later
                each.wakeup.set()

    def _send_replay(self) -> None:
        with suppress(ValueError):  # rate-limited
            for kind, text in self._replay.take(time.monotonic()):
                self._node.send_to_notifiers(kind, text)

    def _finish_startup(self) -> None:
        """Presume that peers that stayed up have reported what happened while this node was down.

        A peer that has restarted may have forgotten a dead host. So may any peer, if the death dates from an
        earlier start of this node. Only a claim shows that such a death was reported. The same goes for a
        host that has answered since the start: its alert may not be due yet, and the peers may stop first.
        """
        was_long_away = self._started.wall > self._saved.at + CLAIM_REPLAY_S
        since = -inf if was_long_away else self._started.mono
        for outbox in self._all_outboxes:
            incidents = outbox.scheduler.incidents
            witnesses = outbox.witnesses()
            unseen = {each for each in incidents if not each.check}
            if witnesses.items() & self._saved_starts.items():
                unseen = {
                    each
                    for each in unseen
                    if (each.detected_at < self._started.mono and each.is_at_startup)
                    or each.host in self._recorder.alive_at_startup
                }
            incidents.presume_reported(witnesses, since, _now(), unseen)
            outbox.wakeup.set()

    def _schedule_reconcile(self) -> None:
        """Call `_reconcile` shortly, unless a call is already pending."""
        if self._reconcile_timer is None or self._reconcile_timer.ready():
            self._reconcile_timer = gevent.spawn_later(_RECONCILE_DELAY_S, self._reconcile)

    def _reconcile(self) -> None:
        """Update the incidents that depend on several hosts, or on the time."""
        if not self._outboxes:
            return
        self._recorder.reconcile(_now())
        for outbox in self._outboxes.values():
            outbox.wakeup.set()
        self._reconcile_departures()
        for outbox in self._all_outboxes:
            outbox.scheduler.incidents.limit_unlisted(lambda host: self._node.explain(host).row is not None)

    def _reconcile_departures(self) -> None:
        """Update the incidents of hosts that left, and set the timer for the next host to become overdue."""
        if self._departure_timer is not None:
            self._departure_timer.kill(block=False)
        absent = [*self._node.absent()] if self._departure_outboxes else []
        now = _now()
        next_in_s = inf
        for outbox in self._departure_outboxes.values():
            next_in_s = update_departures(
                outbox.scheduler.incidents,
                absent,
                find_row=lambda member: self._node.explain(member).row,
                after_s=self._left_after_s,
                now=now,
                is_at_startup=now.wall < self._startup_ends,
            )
            outbox.wakeup.set()
        if next_in_s < inf:
            self._departure_timer = gevent.spawn_later(next_in_s, self._schedule_reconcile)


def _forget_unconfirmed(incidents: Iterable[Incident]) -> None:
    """Count the open incidents as unreported if a former URL has confirmed none of their alerts.

    A wrong port or scheme often leads to a server that accepts the request and then hangs up.
    """
    for each in incidents:
        if each.recovered_at is None and not any(sent.is_confirmed for sent in each.deliveries.values()):
            each.forget_deliveries(each.detected_at)  # the turns go on, so that all nodes agree on them


def _find_start(node: AlertingNode, address: Address) -> float:
    """Return the Unix time at which a member's process started, or 0 if that is unknown."""
    view = node.member(address)
    return (view and view.started) or 0


def _startup_remaining_s(node: AlertingNode) -> float:
    """Return the seconds left in the start-up period of this node."""
    return max(0.0, _find_start(node, node.address) + _STARTUP_S - time.time())


class _Outbox:
    """Schedule and send the alerts for one receiver, in a greenlet that starts at once.

    Set `wakeup` after changing the scheduler's incidents. `is_idle` is set while no alert is in flight.
    `receiver` is the fingerprint that senders announce, and `fingerprint` the one in this outbox's claims.
    """

    def __init__(
        self,
        node: AlertingNode,
        receiver: str,
        url: str,
        backoff: ReceiverBackoff,
        repeat_claims: Callable[[_Outbox, Sequence[DeliveryClaim]], None],
        *,
        is_departure: bool,
    ) -> None:
        self._node = node
        self.receiver = receiver
        self.is_departure = is_departure
        self.fingerprint = derive_departure_fingerprint(receiver) if is_departure else receiver
        self.url = url
        self.recipient: ReceiverSpec = parse_receiver(url)
        self.failure = ""  # why the latest alert was not delivered
        # Two webhooks of one chat service have the same name. A receiver gets no alert about itself.
        self.problem = name_problem("receiver", f"{self.recipient.name} id {receiver}")
        self.scheduler = AlertScheduler(node.address, ignored=self.problem)
        self._repeat_claims = repeat_claims
        self.wakeup = Flag()
        self.is_idle = Flag()
        self.is_idle.set()
        self.backoff = backoff
        self._polled_at = -inf  # for an alert in flight, the start of the attempt
        self.greenlet = gevent.spawn(self._run)

    def take_over(self, predecessor: _Outbox) -> None:
        """Continue with the incidents and budgets of a stopped outbox, and with its received claims."""
        now = _now()
        incidents, charges = predecessor.scheduler.snapshot(now)
        received = [*predecessor.scheduler.incidents.claims]
        if self.url != predecessor.url:
            received = [each for each in received if each[-1].is_confirmed]
            _forget_unconfirmed(incidents)
        self.scheduler.restore(incidents, charges, now)
        self.scheduler.incidents.claims.extend(received)

    def _run(self) -> None:
        """Poll the scheduler whenever it is due or `wakeup` is set, until the greenlet is killed."""
        while True:
            began = time.monotonic()
            wait_s = max(_PAUSE_S, self.scheduler.due_at - began)
            self.wakeup.wait(None if wait_s == inf else wait_s)
            self.wakeup.clear()
            if time.monotonic() > began + wait_s + _STALL_S:
                self.scheduler.pause(_now())
            self._poll()
            gevent.sleep(_PAUSE_S)  # batch events that arrive together

    def witnesses(self) -> dict[Address, float]:
        """Return the peers with this receiver that were up well before this node, with their start times."""
        before = _find_start(self._node, self._node.address) - _STARTUP_S
        starts = {each: _find_start(self._node, each) for each in self._node.alert_senders(self.receiver)}
        return {address: at for address, at in starts.items() if 0 < at < before}

    def _poll(self) -> None:
        """Repeat this node's claims if necessary, and send an alert if one is due. Blocks while sending."""
        # During start-up, wait for the claims of peers that were up in the meantime.
        if (startup_s := _startup_remaining_s(self._node)) and self.witnesses():
            self.scheduler.pause(_now(), min(1.0, startup_s))
        view = self._cluster_view()
        if repeated := self.scheduler.claims_to_repeat(_now(), view.senders):
            self._repeat_claims(self, repeated)
        self._polled_at = time.monotonic()
        alert = self.scheduler.poll(_now(), view)
        # Some receivers, such as Discord, extend a rate limit if a request comes too early.
        if alert is not None and not self.backoff.is_paused(time.monotonic()):
            self._send(alert)

    def _cluster_view(self) -> SenderView:
        """Summarise the cluster. This runs ten times a second while hosts change, so it builds no views."""
        return SenderView(self._node.alert_senders(self.receiver), *self._node.count_members())

    def _send(self, alert: PendingAlert) -> None:
        """Deliver an alert, broadcast the claim, and emit an event with the outcome.

        The text is composed only after the connection is established, so that it is current. If the receiver
        takes longer than `SEND_S` to respond, an unconfirmed claim goes out first, to keep the next sender
        from sending a duplicate. A failed delivery is retried in a later turn.
        """
        began = time.monotonic()
        sending = Flag()
        text = ""

        def compose() -> AlertMessage:
            nonlocal began, alert, text
            is_late = time.monotonic() > began + SEND_S  # a partition may have just healed
            gevent.sleep(max(HEAL_S * is_late, 0.0 if sending.is_set() else alert.wait_s))
            began = time.monotonic()
            enable_time_slicing()  # an alert may be about thousands of hosts
            members = self._node.members()
            tombstones = filter_former_members(self._node.blacklist())
            refreshed = self.scheduler.refresh(alert, _now(), self._cluster_view())
            if refreshed is None:
                raise _Outdated
            alert = refreshed
            explain = self._node.explain
            message = compose_alert(
                alert, AlertContext(members, time.time(), tombstones, lambda each: explain(each).history)
            )
            if not message.fields["machines"]:  # the node has just forgotten these members
                self.scheduler.record_sent(alert, _now(), is_confirmed=True)
                raise _Outdated
            sending.set()
            self.is_idle.clear()
            text = message.text
            return message

        # gevent would report an exception that ends a greenlet as a crash.
        request = gevent.spawn(wrap_errors(NotDelivered, send_alert), self.recipient, compose)
        try:
            gevent.wait([sending, request], count=1)
            request.join(SEND_S)
            if not request.ready():
                self._broadcast_claim(self.scheduler.record_sent(alert, _now(), is_confirmed=False))
            if isinstance(failure := request.get(), NotDelivered):
                raise failure
            self._broadcast_claim(self.scheduler.record_sent(alert, _now(), is_confirmed=True))
            self.failure = ""
            self.backoff.forget_not_found()
            self.backoff.record_delivery(time.monotonic())
            self._node.emit(ev.AlertSent(self.recipient.name, text))
        except _Outdated:
            pass
        except NotDelivered as error:
            if isinstance(error, MaybeDelivered):
                self._broadcast_claim(self.scheduler.record_sent(alert, _now(), is_confirmed=False))
            self._record_failure(error)
        finally:
            request.kill()
            self.is_idle.set()

    def _record_failure(self, error: NotDelivered) -> None:
        """Report a failed delivery, and pause if the receiver's response calls for that."""
        self.failure = str(error)
        # A partitioned node reaches no receiver. Otherwise each would get an alert about the others later.
        if isinstance(error, Refused) or self.scheduler.incidents.isolated_at < self._polled_at:
            is_not_found = isinstance(error, ReceiverNotFound)
            self.backoff.record_failure(self._polled_at, self.failure, is_not_found=is_not_found)
        if isinstance(error, ReceiverNotFound):
            pause_s = self.backoff.record_not_found(time.monotonic())
            self.failure += f"; paused for {format_duration(pause_s)}, or until a reload"
        elif error.retry_after_s:
            self.backoff.rate_limited_until = time.monotonic() + error.retry_after_s
        self._node.emit(ev.AlertFailed(self.recipient.name, self.failure))

    def _broadcast_claim(self, claim: DeliveryClaim) -> None:
        """Send a delivery claim to the peers. It is dropped if this node's events are rate-limited."""
        with suppress(ValueError):  # rate-limited; a peer may then send a duplicate alert
            for text in claims.encode_claim(self.fingerprint, claim):
                self._node.send_to_notifiers(claim.kind, text)


class _Outdated(NotDelivered):
    """The alert is no longer true, or a peer has already sent it."""


def _now() -> Instant:
    return Instant(time.time(), time.monotonic())
