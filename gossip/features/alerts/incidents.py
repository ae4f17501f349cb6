"""Track incidents: which hosts died or have a failing health check, and which alerts were sent about them.

Every node keeps its own `IncidentTracker` for each receiver. An incident opens with a failure, and resolves
once the host has stayed healthy for a hold-down time. This is flap damping: repeated failures belong to
one incident, and each makes the hold-down four times longer, up to a maximum.

An incident has at most one alert of each kind: "lost" (the failure), "again" (a reminder) and "back" (the
recovery). While a host is drained, stopped or otherwise out of sight, its incidents are *suspended*: they
cause no alert, but they are kept, so that every failure alert still gets its recovery alert.

This module does no I/O. Times are monotonic seconds unless stated otherwise.
"""

from collections import deque
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from gossip.core.backoff import backoff_s
from gossip.core.bounded_dict import evict_oldest, put_bounded
from gossip.core.detection.flapping import FLAP_THRESHOLD, STABLE_S
from gossip.core.effects import Instant
from gossip.core.host import DisplacedHost, HostId, address_of
from gossip.core.wire.address import Address
from gossip.core.wire.problem_names import parse_problem_name
from gossip.features.alerts.claims import AlertKind, DeliveryClaim, incident_fingerprint

_RESOLVE_S: Final = 20.0  # the hold-down after a first failure
_RESOLVE_MAX_S: Final = 240.0
_RETENTION_S: Final = 600.0  # after a recovery; a later failure is a new incident
_SUSPENSION_MAX_S: Final = 7 * 86_400.0  # how long an absent host is still owed its recovery alert
UNLISTED_MAX: Final = 1000  # forgotten or retired hosts that are still owed one
_RESTART_S: Final = 12.0  # systemd restarts a crashed process after `RestartSec` (5 s); then it must join
_BOOT_S: Final = 180.0  # how long a host may need to boot, as after a power failure
_DETECTION_SKEW_S: Final = 60.0  # how much earlier a peer may have detected and reported a death
_GAP_S: Final = 3.0  # a suspicion this long counts as a failure, even without a declared death
_REPORTABLE_S: Final = 30.0  # a longer outage should have caused an alert
_RECOVERY_SKEW_S: Final = 10.0  # how much later a peer may detect a recovery, and still report the failure
_SHARED_CAUSE_S: Final = 60.0  # how much later another member may find the same problem
_CLAIMS_MAX: Final = 1000
_PRESUMED_ID: Final = 10**15  # the id of a presumed alert; greater than any real id
_CHECKS_MAX: Final = 50  # per member, because a malicious member can invent checks
_MEMBERS_MAX: Final = 20_000


class Delivery(NamedTuple):
    """An alert that was sent: when, by which node, and whether the receiver confirmed it.

    The snapshot stores a delivery as an array, so the order of the fields is fixed.
    """

    at: float
    sender: Address
    alert_id: int = 0
    is_confirmed: bool = True


class Incident(Struct, eq=False):
    """The death of a member, or the failure of one of its health checks. Compared by identity.

    Attributes:
        check: The name of the failing check or of the announced problem, or "" for a death.
        is_silent: The host does not respond at all, so it may be down or partitioned.
        began_at: When the failure began.
        since: The same in Unix seconds.
        detected_at: When this node detected the latest failure.
        failure_count: How many failures the incident comprises.
        recovered_at: When the member recovered; None while it is failing.
        suspected_at: When the recovered member became suspect again, if it is suspect now.
        is_at_startup: This node had just started when it detected the death.
        is_minority: This node had lost at least half of the cluster before the incident was reported.
        is_stable: The member or check was not flapping at the latest failure.
        is_suppressed: The alert budget or a suspension held back the failure alert.
        previous_alert_at: The last alert about the previous incident. Older claims do not refer to this one.
        previous_was_resolved: A recovery alert was sent for the previous incident.
        left_at: When the incident was suspended, if it is suspended now.
        deliveries: The alerts sent about this incident, by kind.
        is_departure: The member did not die, but left gracefully and is overdue; see `recorder`.
        name: The host's name, or "" if it has none. None if an older version saved the incident.
        is_displaced: Another host has taken the address `member`.
        is_merged: No failure alert has named this problem; `deliveries` began as a copy of another member's.
        is_unconfirmed: The member has restarted, and has not confirmed this problem since.
    """

    # The encoded names are part of the snapshot format.
    member: Address = field(name="member")
    check: str = field(name="service")
    is_silent: bool = field(name="is_silent")
    began_at: float = field(name="began")
    since: float = field(name="since")
    detected_at: float = field(name="noticed")
    failure_count: int = field(default=1, name="times")
    recovered_at: float | None = field(default=None, name="back")
    suspected_at: float | None = field(default=None, name="doubted")
    is_at_startup: bool = field(default=False, name="is_early")
    is_minority: bool = field(default=False, name="is_few")
    is_stable: bool = field(default=False, name="is_calm")
    is_suppressed: bool = field(default=False, name="is_left_out")
    previous_alert_at: float | None = field(default=None, name="after")
    previous_was_resolved: bool = field(default=False, name="is_over")
    left_at: float | None = field(default=None, name="left")
    deliveries: dict[AlertKind, Delivery] = field(default_factory=dict, name="sent")
    is_departure: bool = field(default=False, name="is_departure")
    name: str | None = field(default=None, name="name")
    is_displaced: bool = field(default=False, name="is_displaced")
    is_merged: bool = field(default=False, name="is_merged")
    is_unconfirmed: bool = field(default=False, name="is_unconfirmed")

    @property
    def host(self) -> HostId:
        return DisplacedHost(self.member, self.name or "") if self.is_displaced else self.member

    @property
    def fingerprint(self) -> str:
        """The identifier of this incident in delivery claims."""
        return incident_fingerprint(self.host, self.check)

    @property
    def fails_often(self) -> bool:
        """Whether the failures are frequent enough for flapping. Not in a minority: this node may be at
        fault.
        """
        return self.failure_count >= FLAP_THRESHOLD and not (self.is_minority or self.is_stable)

    def is_flapping(self, now: float) -> bool:
        """Return whether the member fails often, and last failed or recovered less than a minute ago."""
        changed_at = self.detected_at if self.recovered_at is None else self.recovered_at
        return self.fails_often and now < changed_at + STABLE_S

    @property
    def alert_at(self) -> float:
        """When the failure alert is due. A dead process first gets time to restart, or its host to boot."""
        if self.check or self.fails_often:
            return self.detected_at
        if self.is_at_startup:
            return self.detected_at + _BOOT_S
        return self.detected_at + (0.0 if self.is_silent or self.is_departure else _RESTART_S)

    def is_active(self, now: float) -> bool:
        """Return whether the member is failing or flapping, and the incident is not suspended."""
        return self.left_at is None and (self.recovered_at is None or self.is_flapping(now))

    @property
    def resolved_at(self) -> float:
        """When the hold-down after recovery ends; inf while failing, suspect or suspended."""
        hold_down_s = backoff_s(_RESOLVE_S, 2 * (self.failure_count - 1), _RESOLVE_MAX_S)
        is_present = self.suspected_at is None and self.left_at is None
        return self.recovered_at + hold_down_s if self.recovered_at is not None and is_present else inf

    @property
    def recovery_group(self) -> tuple[Address, int] | str | None:
        """A key shared by the incidents that get one recovery alert, or None if no such alert is owed.

        The key is the failure alert's sender and id. It is "unreported" for an incident without a failure
        alert that lasted long, or that took the place of a reported one.
        """
        if "back" in self.deliveries:
            return None
        lost = self.deliveries.get("lost")
        if lost is not None:
            return None if lost.alert_id == _PRESUMED_ID else (lost.sender, lost.alert_id)
        if self.previous_alert_at is not None and not self.previous_was_resolved:
            return "unreported"
        is_long = self.recovered_at is not None and self.recovered_at > self.began_at + _REPORTABLE_S
        is_unknown = self.is_minority or self.is_suppressed or self.previous_was_resolved or self.is_departure
        return "unreported" if is_long and not is_unknown else None

    @property
    def presumption_expires_at(self) -> float:
        """When to stop presuming, without evidence, that a peer reported this failing check; else inf."""
        evidence = {(sent.alert_id, sent.is_confirmed) for sent in self.deliveries.values()}
        is_presumed = self.check and self.recovered_at is None and evidence == {(_PRESUMED_ID, False)}
        return self.deliveries["lost"].at + _REPORTABLE_S if is_presumed else inf

    def matches_claim(self, kind: AlertKind, at: float) -> bool:
        """Return whether a claim of this kind, made at the time `at`, can refer to this incident.

        Fingerprints repeat, so an old claim may be about an earlier incident. For the kind "again", the
        incident must have a failure alert.
        """
        if kind == "lost":
            since = -inf if self.is_at_startup else min(self.began_at, self.detected_at - _DETECTION_SKEW_S)
            return at > max(-inf if self.previous_alert_at is None else self.previous_alert_at, since)
        return at > (self.deliveries["lost"].at if kind == "again" else self.recovered_at or inf)

    def discard_unreported_failure(self, now: Instant, since_s: float = 0.0) -> None:
        """Date the incident from a new failure, if the earlier one was too short to report."""
        if not self.deliveries and not self.fails_often:
            self.began_at = now.mono
            self.since = now.wall - since_s

    def suspend(self, now: float) -> None:
        """Hold back all alerts about this incident."""
        if self.left_at is None:
            self.left_at = now
        if self.recovered_at is None and not self.deliveries:
            self.is_suppressed = True  # its recovery is no news, however late

    def resume(self, now: float) -> None:
        """End a suspension. An unreported failure counts as detected now, so that the turns start afresh."""
        if self.left_at is not None and self.recovered_at is None and not self.deliveries:
            self.detected_at = now
        self.left_at = None

    def forget_deliveries(self, now: float) -> None:
        """Count the failure as unreported after all, and as detected now."""
        self.deliveries = {}
        self.is_merged = False
        self.detected_at = now
        if self.is_unconfirmed:
            self.suspend(now)

    def shift_times(self, by_s: float) -> Incident:
        """Return a copy with `by_s` added to all monotonic times, and with no suspicion.

        This converts between monotonic and Unix time, for the snapshot.
        """

        def shift(at: float | None) -> float | None:
            return None if at is None else at + by_s

        return replace(
            self,
            began_at=self.began_at + by_s,
            detected_at=self.detected_at + by_s,
            recovered_at=shift(self.recovered_at),
            suspected_at=None,
            previous_alert_at=shift(self.previous_alert_at),
            left_at=shift(self.left_at),
            deliveries={kind: sent._replace(at=sent.at + by_s) for kind, sent in self.deliveries.items()},
        )


class IncidentTracker:
    """The open and recently resolved incidents, and the delivery claims received from peers.

    Iterating yields all incidents. A failure of the check or problem `ignored` opens none.
    """

    def __init__(self, ignored: str | None = None) -> None:
        self._ignored = ignored
        self._by_member: dict[HostId, dict[str, Incident]] = {}  # by member and check
        self.isolated_at = -inf  # when this node last may have been in a minority
        self._absence = inf, inf  # the interval in which peers knew more than this node
        # Each claim with its effective time (for matching incidents), its send time and its sender.
        self.claims: deque[tuple[float, float, Address, DeliveryClaim]] = deque(maxlen=_CLAIMS_MAX)

    def snapshot(self, now: Instant) -> list[Incident]:
        """Return copies of all incidents with their times in Unix seconds, for `restore` after a restart."""
        return [each.shift_times(now.wall - now.mono) for each in self]

    def restore(self, saved: Iterable[Incident], now: Instant) -> None:
        """Add the incidents of a `snapshot`, converting their times to the monotonic clock."""
        for each in saved:
            by_s = min(now.mono - now.wall, now.mono - each.detected_at)  # the clock may have been set back
            self._by_member.setdefault(each.host, {})[each.check] = each.shift_times(by_s)

    def __iter__(self) -> Iterator[Incident]:
        return (each for checks in self._by_member.values() for each in checks.values())

    def list_checks(self, member: HostId) -> list[str]:
        """Return the checks of a member's incidents, with "" for its death."""
        return [*self._by_member.get(member, ())]

    def find_settling(self, resolved: Collection[Incident]) -> set[HostId]:
        """Return the hosts that died repeatedly, also during `resolved`, and await their recovery alert."""
        began = min(each.began_at for each in resolved)
        ended = max(each.recovered_at or inf for each in resolved)
        deaths = (each for each in self if not each.check and each.failure_count > 1)
        up = (each for each in deaths if each.resolved_at < inf and "back" not in each.deliveries)
        return {each.host for each in up if each.began_at < ended and began < (each.recovered_at or inf)}

    def record_failure(
        self,
        member: HostId,
        now: Instant,
        check: str = "",
        *,
        name: str | None = None,
        since_s: float = 0.0,
        is_silent: bool = False,
        is_at_startup: bool = False,
        is_stable: bool = False,
        is_additional: bool = False,
        is_departure: bool = False,
    ) -> None:
        """Record that a member died, or that its `check` has been failing for `since_s` seconds.

        A failure before the recovery alert continues the existing incident. `is_additional` means that more
        unnamed checks fail than before, which opens a new incident if the previous one was reported. A death
        suspends the member's other incidents. See `Incident` for the other flags.
        """
        if check == self._ignored:
            return
        checks = self._by_member.setdefault(member, {})
        evict_oldest(self._by_member, _MEMBERS_MAX)
        existing = checks.get(check)
        for other in checks.values():
            if other.recovery_group is not None and other.recovered_at is not None and other is not existing:
                other.recovered_at = now.mono  # a host has recovered only once all its checks pass
        if existing is None or "back" in existing.deliveries or (is_additional and existing.deliveries):
            new = Incident(
                member=address_of(member),
                check=check,
                is_silent=is_silent,
                began_at=now.mono - since_s,
                since=now.wall - since_s,
                detected_at=now.mono,
                is_at_startup=is_at_startup,
                is_departure=is_departure,
                is_displaced=isinstance(member, DisplacedHost),
            )
            if existing is not None:
                if not is_additional:
                    new.failure_count += existing.failure_count
                new.previous_alert_at = max(sent.at for sent in existing.deliveries.values())
                new.previous_was_resolved = "back" in existing.deliveries
            put_bounded(checks, check, new, _CHECKS_MAX)
        elif existing.recovered_at is not None:
            # Leave the time of an unreported flap alone, or every failure would postpone its alert.
            if existing.deliveries or not existing.fails_often:
                existing.detected_at = now.mono
            existing.failure_count += 1
            existing.recovered_at = None
            existing.suspected_at = None
            existing.is_silent = is_silent
            existing.discard_unreported_failure(now, since_s)
        checks[check].name = name
        checks[check].is_stable = is_stable
        checks[check].resume(now.mono)
        if not check:
            self.update_checks(member, now, failing=(), undecided=None)

    def record_suspicion(self, member: HostId, now: Instant) -> None:
        """Record that a member is suspect. If it had recovered from a death, that incident stays open."""
        death = self._by_member.get(member, {}).get("")
        if death is not None and death.recovered_at is not None and death.suspected_at is None:
            death.suspected_at = now.mono

    def record_recovery(self, member: HostId, now: Instant, check: str = "") -> None:
        """Record that a member is alive, or that its `check` passes.

        If this ends a suspicion of `_GAP_S` or more during the hold-down, the gap counts as another failure,
        unless this node may have been isolated itself.
        """
        incident = self._by_member.get(member, {}).get(check)
        if incident is None:
            return
        incident.left_at = None
        if incident.recovered_at is None:
            incident.recovered_at = now.mono
        elif incident.suspected_at is not None:
            was_isolated = self.isolated_at >= incident.suspected_at
            if not was_isolated and incident.suspected_at <= now.mono - _GAP_S:
                incident.failure_count += 1
                if incident.recovery_group is None:
                    incident.discard_unreported_failure(now)
                incident.detected_at = now.mono
                incident.recovered_at = now.mono
        incident.suspected_at = None

    def update_checks(
        self,
        member: HostId,
        now: Instant,
        failing: Collection[str],
        undecided: Collection[str] | None,
        unconfirmed: Collection[str] = (),
    ) -> None:
        """Bring the existing incidents of a member's checks up to date. Opens no incident.

        The checks in `failing` may cause alerts. Those in `undecided` neither cause alerts nor count as
        passing; None stands for all that are not in `failing`. Every other check passes or was removed.
        An `unconfirmed` problem is undecided, unless it has had its failure alert. Then it stays active, so
        that a rolling restart does not split the nodes that share a problem, with a reminder for each.
        """
        for check, incident in self._by_member.get(member, {}).items():
            if not check or "back" in incident.deliveries:
                continue
            incident.is_unconfirmed = check in unconfirmed
            if check in failing:
                if incident.left_at is not None:
                    incident.recovered_at = None
                    incident.resume(now.mono)
            elif incident.is_unconfirmed and "lost" in incident.deliveries:
                incident.recovered_at = None
                incident.resume(now.mono)
            elif undecided is None or check in undecided or incident.is_unconfirmed:
                if incident.recovery_group is not None:
                    incident.recovered_at = None  # it must pass again,
                    incident.is_stable = True  # but that is no flapping
                incident.suspend(now.mono)
            else:
                self.record_recovery(member, now, check)

    def suspend(self, member: HostId, now: Instant) -> None:
        """Suspend a member's incidents, until `record_recovery` or `update_checks` shows their outcome."""
        for each in self._by_member.get(member, {}).values():
            each.suspend(now.mono)

    def record_leave(self, member: HostId, now: Instant) -> None:
        """Record that a member left gracefully, which suspends its incidents.

        A dead member counts as recovered instead: it has returned at another address.
        """
        for each in self._by_member.get(member, {}).values():
            if each.check or each.recovered_at is not None:
                each.suspend(now.mono)
            else:
                self.record_recovery(member, now)

    def displace(self, host: DisplacedHost) -> None:
        """Keep a host's incidents, and the claims about them, apart from the next host at its address."""
        incidents = self._by_member.pop(host.address, {})
        checks = {"", *incidents}
        renamed = {
            incident_fingerprint(host.address, each): incident_fingerprint(host, each) for each in checks
        }
        for index, (effective_at, sent_at, sender, claim) in enumerate([*self.claims]):
            fingerprints = frozenset(renamed.get(each, each) for each in claim.fingerprints)
            self.claims[index] = effective_at, sent_at, sender, claim._replace(fingerprints=fingerprints)
        for incident in incidents.values():
            incident.name = host.name
            incident.is_displaced = True
        self._by_member.setdefault(host, {}).update(incidents)

    def record_claim(self, sender: Address, claim: DeliveryClaim, now: Instant) -> float:
        """Store a peer's delivery claim, and return its effective time. The scheduler judges it later."""
        # A starting node gets claims late.
        sent_at = min(now.mono, now.mono - now.wall + claim.alert_id / 1000)
        # A recent claim counts as made now, because clocks differ. An older one is a rebroadcast.
        effective_at = now.mono if sent_at > now.mono - _DETECTION_SKEW_S else sent_at
        self.claims.append((effective_at, sent_at, sender, claim))
        self._adopt_earliest_claims([(sender, claim)])
        return effective_at

    def _adopt_earliest_claims(self, claims: Iterable[tuple[Address, DeliveryClaim]]) -> None:
        """Attribute each known delivery to its earliest claimant, so that all nodes agree on the sender."""
        by_fingerprint = {each.fingerprint: each.deliveries for each in self}
        for sender, claim in claims:
            for fingerprint in claim.fingerprints:
                deliveries = by_fingerprint.get(fingerprint, {})
                known = deliveries.get(claim.kind)
                if known is not None and (claim.alert_id, sender) <= (known.alert_id, known.sender):
                    is_confirmed = claim.is_confirmed or known.is_confirmed
                    deliveries[claim.kind] = Delivery(known.at, sender, claim.alert_id, is_confirmed)

    def merge_shared_problems(self, now: float) -> None:
        """Count a problem as reported if it had already begun when the same one of another member was.

        Fifty nodes find a dead collector at different times, because each must first have an event to send.
        So they announce it over minutes, which no group wait covers. A problem that begins later is news. So
        is one that outlasts the recovery alert of the other member, or that alert would be a false all-clear.

        A CA expires for all nodes at once. A node that announces it later has only started later.
        """
        by_name: dict[str, list[Incident]] = {}
        for each in self:
            if "back" not in each.deliveries and parse_problem_name(each.check):
                by_name.setdefault(each.check, []).append(each)
        for check, same in by_name.items():
            named = [each for each in same if "lost" in each.deliveries and not each.is_merged]
            active = [each for each in same if each.is_active(now)]
            open_alerts = {each.deliveries["lost"].at for each in named}
            for each in active:
                if each.is_merged and each.deliveries["lost"].at not in open_alerts:
                    each.forget_deliveries(now)
            name = parse_problem_name(check)
            within_s = inf if name and name.is_about_ca else _SHARED_CAUSE_S
            _merge_into_latest([each for each in named if each.is_active(now)], active, within_s)

    def is_other_failure(self, incident: Incident, sender: Address, sent_at: float) -> bool:
        """Return whether a failure alert with the fingerprint of `incident` had another cause.

        Suppose that web-2 restarts too quickly for an alert, and lb-1 is partitioned then or later. lb-1
        reports all hosts as lost, including web-2. If that counted as the alert about the restart, a recovery
        alert would follow. Ignoring a claim loses no recovery alert, because its sender still owes one.
        Likewise, lb-1's alert must not silence a real death of web-2 just after the partition.
        """
        if incident.recovered_at is None:
            if incident.began_at <= sent_at:
                return False
        else:
            ended_at = incident.recovered_at + (STABLE_S if incident.fails_often else 0.0)
            if sent_at > ended_at + _RECOVERY_SKEW_S:
                return True
        absence = self._by_member.get(sender, {}).get("")
        if incident.check or incident.is_minority or absence is None or not absence.is_silent:
            return False
        return absence.began_at <= sent_at <= (absence.recovered_at or inf)

    def was_missed(self, kind: AlertKind, incident: Incident, sender: Address) -> bool:
        """Return whether `sender` could have sent this kind of alert before this node knew of the incident.

        That is so if this node was down or partitioned at the time. Such a claim is trusted even out of turn.
        A departure can always have been missed, because the sender may have a shorter `notify.left_after_s`.
        So can a death that this node found at its start, because the sender may have started earlier.
        """
        if kind == "lost" and (incident.is_departure or incident.is_at_startup):
            return True
        if kind == "back":
            return self._absence[0] <= (incident.recovered_at or inf) < self._absence[1]
        # Were both the sender and the member partitioned from this node when the check failed?
        deaths = [self._by_member.get(each, {}).get("") for each in (sender, incident.host)]
        until = min(-inf if each is None else each.recovered_at or -inf for each in deaths)
        return kind == "lost" and bool(incident.check) and incident.began_at < until

    def presume_reported(
        self, witnesses: Mapping[Address, float], since: float, now: Instant, unseen: Container[Incident] = ()
    ) -> None:
        """Presume that peers reported the incidents detected from `since` on, while this node was down.

        `witnesses` maps the peers that could have sent alerts to their start times, in Unix seconds. If a
        check failed before all of them started, the presumption is unconfirmed, and expires unless a claim
        backs it. Unless there is no witness, incidents that have already recovered are dropped. No departure
        is presumed reported, because the witnesses may have that alert turned off. Nor are the `unseen`
        incidents, of which the witnesses may know nothing.
        """
        if len(witnesses) > 1:  # a single witness may be malicious
            self._absence = since, now.mono
        for incident in [*self]:
            starts = [start for other, start in witnesses.items() if other != incident.host]
            if incident.detected_at < since or not starts:
                continue
            if incident.recovered_at is not None:
                del self._by_member[incident.host][incident.check]
            if incident.is_departure or incident in unseen:
                continue
            is_confirmed = min(starts) < incident.since
            presumed = Delivery(now.mono, incident.member, _PRESUMED_ID, is_confirmed)
            incident.deliveries = {"lost": presumed, "again": presumed} | incident.deliveries
        self._adopt_earliest_claims((sender, claim) for _, _, sender, claim in self.claims)

    def expire(self, now: float) -> None:
        """Reopen incidents whose presumed alert was never confirmed, and delete those that ended long ago."""
        for incident in [*self]:
            if now >= incident.presumption_expires_at:
                incident.forget_deliveries(now)  # the peers were down too
            if incident.recovery_group is None:
                ended = (at for at in (incident.recovered_at, incident.left_at) if at is not None)
                keep_until = min(ended, default=inf) + _RETENTION_S
            else:
                keep_until = inf if incident.left_at is None else incident.left_at + _SUSPENSION_MAX_S
            if now > keep_until:
                del self._by_member[incident.host][incident.check]
        self._by_member = {member: checks for member, checks in self._by_member.items() if checks}

    def limit_unlisted(self, is_listed: Callable[[HostId], bool]) -> None:
        """Delete the suspended incidents of hosts that are not listed, beyond the latest `UNLISTED_MAX`."""
        left_at = {each.host: each.left_at for each in self if each.left_at is not None}
        if len(left_at) > UNLISTED_MAX:
            unlisted = sorted((host for host in left_at if not is_listed(host)), key=left_at.__getitem__)
            for host in unlisted[:-UNLISTED_MAX]:
                del self._by_member[host]


def _merge_into_latest(named: Collection[Incident], active: Collection[Incident], within_s: float) -> None:
    """Give the latest alert about the `named` incidents to the `active` ones that began with that outage."""
    if not named:
        return
    latest = max(named, key=lambda each: each.deliveries["lost"].at)
    last_at = max(latest.deliveries["lost"].at, *(each.began_at for each in active if each.deliveries))
    for each in active:
        if not each.deliveries and each.began_at <= last_at + within_s:
            each.deliveries = latest.deliveries.copy()
            each.is_merged = True
