"""Decide which node sends an alert, and when. This module has no clock and does no I/O.

Every node detects an outage by itself, yet the receiver should get one alert. There is no leader election;
nodes take turns in a common order, much as Alertmanager's peers wait according to their position.

- Grouping. Incidents are collected until none is new for `_GROUP_WAIT_S` and no member is suspect, but at
  most for `_GROUP_WAIT_MAX_S`, or twice that if this node may be in a minority.
- Sender rank. All nodes compute the same order of senders, which changes every hour (`rank_senders`). Each
  sender has one time slot, its turn. After sending, it broadcasts a delivery claim to stop the others.
- Malicious members. A claim is trusted only once its sender's turn has come, unless this node was down or
  partitioned. The reminder and the recovery alert come from a different host. A false claim can therefore
  delay an alert once. A claim uses up the `AlertBudget` only if this node could have sent that alert too.
- Partitions. When a partition heals, the receiver becomes reachable before the peers are seen alive. A node
  that may have been partitioned therefore connects, waits, and sends only what is still true.
- Rate limits. Incidents beyond the `AlertBudget` are delayed, and the next alert says how many there were.

Why incidents and turns, and not just a table and a log? A far smaller design computes the wanted alerts from
the member table, gossips a log of sent alerts, and sends what is missing after a delay by rank. That handles
crashes, drains and restarts among honest nodes of one version. The state kept here covers the rest:

- The table shows only the present. A check that fails for two seconds at a time never stays in it long enough
  for an alert, so an `Incident` counts failures and has a hold-down.
- After a partition heals, the table does not show that this node was cut off itself, so each side would
  announce the other's recovery. An incident remembers `is_minority`.
- Any member can write to a shared log, and could silence every alert. Here a claim counts only for an
  incident that this node has seen, and only from its sender's turn on.
- Released versions take these turns and trust claims by these rules. A node with other timing causes
  duplicate alerts in a mixed cluster.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple

from gossip.core.effects import Instant
from gossip.core.host import HostId
from gossip.core.wire.address import Address
from gossip.features.alerts.budget import AlertBudget, BudgetCharge
from gossip.features.alerts.claims import AlertKind, DeliveryClaim, incident_fingerprint
from gossip.features.alerts.incidents import Delivery, Incident, IncidentTracker

_GROUP_WAIT_S: Final = 4.0
_GROUP_WAIT_MAX_S: Final = 12.0  # a busy node may need this long to detect the deaths of a whole rack
_TURN_S: Final = 6.0  # long enough for most nodes to detect that a sender has died
SEND_S: Final = 3.5  # the part of a turn that is reserved for sending
_HOLD_S: Final = 2.0  # delay within a turn if a member is suspect, as it may be the previous sender
_FAST_TURNS_S: Final = 60.0  # if no sender has succeeded after this long,
_SLOW_TURN_S: Final = 30.0  # turns slow down to this length
HEAL_S: Final = 5.0  # when a partition heals, peers are seen this long after the receiver
_MINORITY_HEAL_S: Final = 7.0  # the same when half of the cluster was lost
_REMINDER_S: Final = 300.0
_UNCONFIRMED_REMINDER_S: Final = 30.0  # the reminder delay after an unconfirmed delivery
_RECOVERY_GROUP_WAIT_S: Final = 60.0  # how long a recovery waits for the rest of its group
CLAIM_REPLAY_S: Final = 50.0  # a node that starts this soon after a claim still receives it
_SUPPRESSED_MAX: Final = 1000
_DEPARTED_SENDERS_MAX: Final = 1000  # departed senders that keep their rank while an alert is undelivered
_HOUR_S: Final = 3600
_TICK_S: Final = 0.5
_TOGETHER_S: Final = 60.0  # hosts that went silent within this time may share one partition


class SenderView(NamedTuple):
    """This node's view of the cluster.

    `senders` are the live nodes that have the same receiver, including this node. `alive` counts the live
    members, and `suspected` those of them that are under suspicion.
    """

    senders: Collection[Address]
    alive: int
    suspected: int = 0


class PendingAlert(NamedTuple):
    """An alert that this node should send now.

    The caller connects to the receiver, waits `wait_s`, calls `AlertScheduler.refresh`, and sends the result.
    Unless the delivery certainly failed, it then calls `AlertScheduler.record_sent`.

    Attributes:
        is_minority: This node has lost at least half of the cluster, and may itself be partitioned.
        first_sender: For a reminder or recovery, the sender of the failure alert. It is ranked last.
        senders: The nodes that take turns.
        start: When the first turn began.
        refreshed_at: The time of the last `refresh`.
        suppressed: For each member, how many other failures the budget held back.
        settling: For a recovery, the hosts that were down at the same time and are up again, but are still
            held down because they have failed repeatedly.
    """

    kind: AlertKind
    incidents: Sequence[Incident]
    is_minority: bool = False
    first_sender: Address | None = None
    senders: Collection[Address] = ()
    start: float = 0.0
    wait_s: float = 0.0
    refreshed_at: float = 0.0
    suppressed: Mapping[HostId, int] = {}
    settling: Collection[HostId] = ()


class AlertScheduler:
    """One node's alerting decisions for one receiver. Times are monotonic unless stated otherwise.

    Call `poll` after every change to `incidents`, and at `due_at`. The problem `ignored` causes no alert.
    """

    def __init__(self, own: Address, ignored: str | None = None) -> None:
        self._own = own
        self.incidents = IncidentTracker(ignored)
        self._budget = AlertBudget()
        self._suppressed: dict[str, HostId] = {}  # incident fingerprint -> member
        # All senders seen since the first turn, so that ranks stay stable.
        self._senders: set[Address] = set()
        self._sent_at: dict[AlertKind, float] = {}
        self._paused_until = self._repeated_at = -inf
        self._last_senders: set[Address] = set()  # as of the last call of `claims_to_repeat`
        self.due_at = -inf  # when to call `poll` next

    # Inputs.

    def pause(self, now: Instant, for_s: float = _GROUP_WAIT_S) -> None:
        """Send nothing for `for_s` seconds. After a stall or a restart, the claims of peers must arrive
        first.
        """
        self._paused_until = now.mono + for_s

    def record_sent(self, alert: PendingAlert, now: Instant, *, is_confirmed: bool) -> DeliveryClaim:
        """Record that this node sent `alert`, and return the claim to broadcast.

        May be called twice for one alert, first unconfirmed and then confirmed. Both claims have the same id.
        """
        sent = alert.incidents[0].deliveries.get(alert.kind)
        if sent is None or sent.sender != self._own:
            sent = Delivery(at=now.mono, sender=self._own, alert_id=int(1000 * now.wall))
        self._record_delivery(alert.kind, alert.incidents, sent._replace(is_confirmed=is_confirmed))
        if alert.kind == "lost":
            self._charge(alert.incidents, sent)
        return DeliveryClaim(
            alert.kind, sent.alert_id, is_confirmed, [incident.fingerprint for incident in alert.incidents]
        )

    def snapshot(self, now: Instant) -> tuple[list[Incident], list[BudgetCharge]]:
        """Return the incidents and budget charges to save for a restart, with times in Unix seconds."""
        return self.incidents.snapshot(now), self._budget.snapshot(now)

    def restore(self, incidents: Iterable[Incident], charges: Iterable[BudgetCharge], now: Instant) -> None:
        """Load a `snapshot`, and pause briefly."""
        self.incidents.restore(incidents, now)
        self._budget.restore(charges, now)
        self.pause(now)

    def claims_to_repeat(self, now: Instant, senders: Collection[Address]) -> list[DeliveryClaim]:
        """Return this node's own claims for rebroadcast, if `senders` has a node that the previous call
        lacked.

        A node that has just started may have missed them. They are repeated at most once per
        `CLAIM_REPLAY_S`.
        """
        known = self._last_senders
        self._last_senders = {*senders}
        if self._last_senders <= known or now.mono <= self._repeated_at + CLAIM_REPLAY_S:
            return []
        self._repeated_at = now.mono
        fingerprints: dict[tuple[AlertKind, int, bool], list[str]] = {}
        for each in self.incidents:
            for kind, sent in each.deliveries.items():
                is_copied = each.is_merged and kind != "back"  # the peers must not take it for named
                if sent.sender == self._own and not is_copied:
                    key = kind, sent.alert_id, sent.is_confirmed
                    fingerprints.setdefault(key, []).append(each.fingerprint)
        return [DeliveryClaim(*key, about) for key, about in fingerprints.items()]

    # Decisions.

    def poll(self, now: Instant, view: SenderView) -> PendingAlert | None:
        """Return the alert that this node should send now, if any, and update `due_at`.

        Failure alerts take precedence over reminders, and reminders over recoveries.
        """
        self.incidents.expire(now.mono)
        self.incidents.merge_shared_problems(now.mono)
        self._budget.expire(now.mono)
        self.due_at = min((each.presumption_expires_at for each in self.incidents), default=inf)
        if self._may_be_minority(view):
            self.incidents.isolated_at = now.mono
        alert = (
            self._next_failure_alert(now.mono, view)
            or self._next_reminder(now.mono, view)
            or self._next_recovery_alert(now.mono, view)
        )
        if alert is None or now.mono < self._paused_until:
            return None
        self._sent_at[alert.kind] = now.mono
        is_late = _turn_at(now.mono - alert.start)[0] > 0  # earlier senders failed or died
        wait_s = HEAL_S if is_late else 0.0
        if alert.is_minority:
            wait_s = _MINORITY_HEAL_S
        return alert._replace(wait_s=wait_s)

    def has_waiting_alert(self, now: float) -> bool:
        """Return whether the latest `poll` has found an alert that some sender should deliver now."""
        return self.due_at <= now + _TICK_S

    def refresh(self, alert: PendingAlert, now: Instant, view: SenderView) -> PendingAlert | None:
        """Bring `alert` up to date just before it is sent. Return None if it should no longer be sent.

        Drops incidents that no longer hold or that a peer has reported, and adds new ones to a failure alert.
        """
        if alert.kind != "back" and self._is_healing(now.mono):
            return None
        new = self._collect_due_incidents(now.mono) if alert.kind == "lost" else ()
        incidents = [*dict.fromkeys([*alert.incidents, *new])]
        self._apply_claims(alert._replace(incidents=incidents), now.mono)
        still_due = []
        present = set(self.incidents)
        for each in incidents:
            sent = each.deliveries.get(alert.kind)
            holds = each.resolved_at <= now.mono if alert.kind == "back" else each.is_active(now.mono)
            if holds and each in present and (sent is None or sent.sender == self._own):
                still_due.append(each)
        fingerprints = {each.fingerprint for each in still_due}
        suppressed = Counter(
            member for fingerprint, member in self._suppressed.items() if fingerprint not in fingerprints
        )
        is_minority = alert.is_minority and self._silent_count >= view.alive
        if not still_due:
            return None
        if alert.kind == "back":
            alert = alert._replace(settling=self.incidents.find_settling(still_due))
        return alert._replace(
            incidents=still_due, is_minority=is_minority, refreshed_at=now.mono, suppressed=suppressed
        )

    def _is_healing(self, now: float) -> bool:
        """Return whether a silent host has just recovered, so that a partition may be healing.

        Only a host's first recovery counts; otherwise a flapping host could block all alerts.
        """
        silent = (each for each in self.incidents if each.is_silent and each.failure_count == 1)
        return any(each.recovered_at is not None and now < each.recovered_at + HEAL_S for each in silent)

    @property
    def _silent_count(self) -> int:
        """The number of hosts that are silent, and went silent within `_TOGETHER_S` of the latest."""
        silent = (each for each in self.incidents if each.is_silent and each.left_at is None)
        times = [each.detected_at for each in silent if each.recovered_at is None]
        since = max(times, default=0.0) - _TOGETHER_S
        return sum(detected_at > since for detected_at in times)

    def _may_be_minority(self, view: SenderView) -> bool:
        """Return whether this node would have lost half of the cluster if all suspects turned out dead."""
        return self._silent_count + view.suspected >= view.alive - view.suspected

    def _next_failure_alert(self, now: float, view: SenderView) -> PendingAlert | None:
        """Return an alert for unreported failures, if their group is complete and it is this node's turn."""
        if self._silent_count >= view.alive:
            for each in self.incidents:
                each.is_minority |= "lost" not in each.deliveries
        new = self._collect_due_incidents(now)
        if not new:
            self._senders = set()
            return None
        self._schedule_poll(now + _TICK_S)
        # Suppressed incidents are old, and must not move the turns of new ones.
        times = [each.alert_at for each in new if not each.is_suppressed] or [each.alert_at for each in new]
        # A possible minority waits longer, because the alert depends on which suspects turn out dead.
        latest = min(times) + _GROUP_WAIT_MAX_S * (2 if self._may_be_minority(view) else 1)
        start = min(max(times) + _GROUP_WAIT_S, latest)
        is_minority = any(each.is_minority for each in new)
        if now < (latest if view.suspected else start) or self._is_healing(now):
            return None
        self._senders |= {*view.senders}
        if len(self._senders) > len(view.senders) + _DEPARTED_SENDERS_MAX:
            self._senders = {*view.senders}
        alert = PendingAlert("lost", new, is_minority=is_minority, senders={*self._senders}, start=start)
        return self._take_turn(alert, now, view)

    def _collect_due_incidents(self, now: float) -> list[Incident]:
        """Return the active incidents whose failure alert is due, and suppress those over budget."""
        new = []
        over_budget = []
        for incident in self.incidents:
            if "lost" in incident.deliveries or not incident.is_active(now):
                continue
            if incident.alert_at > now:
                self._schedule_poll(incident.alert_at)
            elif (allowed_at := self._budget.allowed_at(incident)) > now:
                self._schedule_poll(allowed_at)
                over_budget.append(incident)
            else:
                new.append(incident)
        for incident in over_budget:
            if new and not incident.check:  # an alert goes out anyway, so it lists all dead hosts
                new.append(incident)
            elif len(self._suppressed) < _SUPPRESSED_MAX:
                incident.is_suppressed = True
                self._suppressed[incident.fingerprint] = incident.host
        return new

    def _next_reminder(self, now: float, view: SenderView) -> PendingAlert | None:
        """Return a reminder, if one is due and it is this node's turn. The first claim may be false."""
        active = [each for each in self.incidents if {*each.deliveries} == {"lost"} and each.is_active(now)]
        confirmed = {each.check for each in active if not each.is_unconfirmed}  # by any member
        reported = [(each.deliveries["lost"], each) for each in active if each.check in confirmed]
        if not reported:
            return None
        first = min(sent for sent, _ in reported)
        start = min(
            sent.at + (_REMINDER_S if sent.is_confirmed else _UNCONFIRMED_REMINDER_S) for sent, _ in reported
        )
        self._schedule_poll(max(start, now + _TICK_S))
        if now < start:
            return None
        together = [each for sent, each in reported if sent.at < first.at + _TURN_S]
        if first.is_confirmed and {*view.senders} <= {first.sender}:
            for each in together:  # no other node could send the reminder
                each.deliveries["again"] = first
            return None
        alert = PendingAlert("again", together, first_sender=first.sender, senders=view.senders, start=start)
        return self._take_turn(alert, now, view)

    def _next_recovery_alert(self, now: float, view: SenderView) -> PendingAlert | None:
        """Return a recovery alert, if one is due and it is this node's turn.

        Incidents that shared a failure alert wait up to `_RECOVERY_GROUP_WAIT_S` for each other.
        """
        inactive = (each for each in self.incidents if (each.recovered_at, each.left_at) != (None, None))
        unreported = [each for each in inactive if "lost" not in each.deliveries]
        if unreported:  # peers may have reported a failure that this node detected late
            start = min(each.detected_at for each in unreported)
            self._apply_claims(PendingAlert("lost", unreported, senders=view.senders, start=start), now)
        groups: dict[object, list[Incident]] = {}
        for each in self.incidents:
            if each.recovery_group is not None:
                groups.setdefault(each.recovery_group, []).append(each)
        for group in groups.values():
            resolved = [each for each in group if each.resolved_at <= now]
            start = max((each.resolved_at for each in resolved), default=inf)
            start += _RECOVERY_GROUP_WAIT_S if len(resolved) < len(group) else 0.0
            self._schedule_poll(
                min(start, *(each.resolved_at for each in group if each.resolved_at > now), inf)
            )
            if resolved and now >= start:
                self._schedule_poll(now + _TICK_S)
                first = resolved[0].deliveries.get("lost")
                first_sender = None if first is None else first.sender
                alert = PendingAlert(
                    "back", resolved, first_sender=first_sender, senders=view.senders, start=start
                )
                if found := self._take_turn(alert, now, view):
                    return found
        return None

    def _take_turn(self, alert: PendingAlert, now: float, view: SenderView) -> PendingAlert | None:
        """Return `alert` with only its unreported incidents, or None if there are none or it is not our turn.

        A node starts at most one attempt per turn, and only early enough to finish within the turn.
        """
        unreported = self._apply_claims(alert, now)
        turn, elapsed_s = _turn_at(now - alert.start)
        if not unreported or turn < 0:
            return None
        senders = self._rank_for(alert)
        holds = view.suspected and turn > 0 and elapsed_s < _HOLD_S
        is_own = elapsed_s <= _TURN_S - SEND_S and senders[turn % len(senders)] == self._own and not holds
        is_first_attempt = now > self._sent_at.get(alert.kind, -inf) + _TURN_S - SEND_S
        return alert._replace(incidents=unreported) if is_own and is_first_attempt else None

    def _apply_claims(self, alert: PendingAlert, now: float) -> list[Incident]:
        """Record the trusted claims about `alert`'s incidents, and return the incidents that remain
        unreported.
        """
        kind = alert.kind
        turn, _ = _turn_at(now - alert.start)
        by_fingerprint = {each.fingerprint: each for each in alert.incidents}
        for effective_at, sent_at, sender, claim in self.incidents.claims:
            if claim.kind != kind:
                continue
            # Both sides of a partition recover at the same moment; one alert covers both.
            is_about_own = kind == "back" and incident_fingerprint(self._own) in claim.fingerprints
            is_mutual = is_about_own and bool(self.incidents.list_checks(sender))
            known = [by_fingerprint[each] for each in claim.fingerprints if each in by_fingerprint]
            candidates = alert.incidents if is_mutual else known
            covered = [
                each
                for each in candidates
                if kind not in each.deliveries and each.matches_claim(kind, effective_at)
            ]
            if kind == "lost":
                covered = [
                    each for each in covered if not self.incidents.is_other_failure(each, sender, sent_at)
                ]
            # The sender is added to the ranking, because it may have left since.
            if covered and self._rank_for(alert, sender).index(sender) > turn:
                covered = [each for each in covered if self.incidents.was_missed(kind, each, sender)]
            if covered:
                sent = Delivery(sent_at, sender, claim.alert_id, claim.is_confirmed)
                self._record_delivery(kind, covered, sent)
                if kind == "lost":
                    self._charge([each for each in covered if self._could_have_reported(each, now)], sent)
        return [each for each in alert.incidents if kind not in each.deliveries]

    def _could_have_reported(self, incident: Incident, now: float) -> bool:
        """Return whether `incident` lasted until its alert was due and the budget allowed it."""
        allowed_at = self._budget.allowed_at(incident)
        if incident.is_active(now):
            return allowed_at <= now
        ended_at = min(at for at in (incident.recovered_at, incident.left_at) if at is not None)
        return max(incident.alert_at + _GROUP_WAIT_S, allowed_at) <= ended_at

    def _rank_for(self, alert: PendingAlert, *others: Address) -> list[Address]:
        """Return the sender order for `alert`, including this node and `others`."""
        since = max(each.since for each in alert.incidents)  # the latest: a member can backdate a failure
        return rank_senders({self._own, *alert.senders, *others}, since, alert.first_sender)

    def _record_delivery(self, kind: AlertKind, incidents: Sequence[Incident], sent: Delivery) -> None:
        """Record an alert about `incidents`. Every alert mentions the suppressed failures, so reset them."""
        for each in incidents:
            each.deliveries[kind] = sent
        self._suppressed.clear()

    def _charge(self, incidents: Iterable[Incident], sent: Delivery) -> None:
        """Count a failure alert about `incidents` against the budget."""
        for each in incidents:
            charge = BudgetCharge(
                each.member, bool(each.check), sent.sender, sent.alert_id, sent.at, each.check
            )
            self._budget.charge(charge)

    def _schedule_poll(self, at: float) -> None:
        """Make `due_at` no later than `at`."""
        self.due_at = min(self.due_at, at)


def rank_senders(senders: Collection[Address], since: float, last: Address | None = None) -> list[Address]:
    """Return the order in which `senders` take turns for an outage that began at `since`, in Unix seconds.

    The order is pseudo-random, equal on all nodes, and changes every hour. Every host gets a turn before any
    host gets a second, because one host may run a thousand nodes. The node `last` and its host come at the
    end.
    """
    hour = int(since // _HOUR_S)
    hashes = {sender: _sender_hash(hour, sender) for sender in senders}
    seen_on_host = Counter[str]()
    ranks = {}
    for sender in sorted(hashes, key=hashes.__getitem__):
        shares_host = last is not None and sender.network == last.network
        ranks[sender] = sender == last, shares_host, seen_on_host[sender.network], hashes[sender]
        seen_on_host[sender.network] += 1
    return sorted(ranks, key=ranks.__getitem__)


@lru_cache(maxsize=16_384)
def _sender_hash(hour: int, sender: Address) -> bytes:
    """Return a sender's pseudo-random sort key for the given hour."""
    return blake2b(f"{hour} {sender}".encode(), digest_size=8).digest()


def _turn_at(after_s: float) -> tuple[int, float]:
    """Return the index of the turn `after_s` seconds after the start, and the seconds elapsed in that turn.

    The index is negative before the start.
    """
    if after_s < _FAST_TURNS_S:
        turn, elapsed_s = divmod(after_s, _TURN_S)
        return int(turn), elapsed_s
    turn, elapsed_s = divmod(after_s - _FAST_TURNS_S, _SLOW_TURN_S)
    return int(_FAST_TURNS_S / _TURN_S + turn), elapsed_s
