"""What one node knows of each machine that died or fails: since when, how often, and who reported it.

A machine that comes and goes is one outage: with each death it has to stay up four times longer to be back.
How many messages people get is counted here, too: some a day at once, and each further one after a longer
wait. Times are monotonic, where nothing else is said.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from gossip.alerts.claims import AlertKind, DeliveryClaim, incident_fingerprint
from gossip.core.effects import Instant
from gossip.core.wire.address import Address

_RESOLVE_S, _RESOLVE_MAX_S = 20.0, 240.0
_RETENTION_S: Final = 600.0  # so long after a return the next death is another story
_FLAP_COUNT: Final = 3  # so many deaths are news, however short each was
_FLAP_END_S: Final = 60.0  # who lives or is dead for so long doesn't come and go now
_RESTART_S: Final = 12.0  # systemd starts a crashed process after `RestartSec` (5 s), and then it has to join
_BOOT_S: Final = 180.0  # so long a machine may need to start, when all do after a power failure
_DETECTION_SKEW_S: Final = (
    60.0  # others may have found a death, and reported it, so much before this node did
)
_GAP_S: Final = 3.0  # who doesn't answer for so long was away, though nobody called it dead
_REPORTABLE_S: Final = 30.0  # who was away for longer should have been reported
_CLAIMS_MAX: Final = 1000
_PRESUMED_ID: Final = 10**15  # instead of a message's number, which is smaller
_SERVICES_MAX: Final = 50  # of one machine, which may invent them


class Delivery(NamedTuple):
    """When a message was sent and by whom, the sender's number for it, and whether it was surely taken."""

    at: float
    sender: Address
    alert_id: int = 0
    is_confirmed: bool = True


class Incident(Struct, eq=False):
    """A machine that died, or whose service fails, since `began`; `since` is the same in Unix seconds.

    service: the check that fails, or "" if the machine died. is_silent: nobody can tell whether it runs.
    noticed: when it last died. times: how often it did. back: since when it is well, or None.
    doubted: since when it doesn't answer again, though nobody has called it dead.
    is_early: this node had just started. is_few: it missed half of all machines then.
    is_calm: it had hardly died or failed within five minutes. is_left_out: there were too many others.
    after: what was sent before is about an earlier outage. is_over: people have read that this one had ended.
    left: when the machine of a service left in order.
    """

    # The encoded names are part of the snapshot format.
    member: Address = field(name="member")
    service: str = field(name="service")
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

    @property
    def fingerprint(self) -> str:
        return incident_fingerprint(self.member, self.service)

    @property
    def _fails_often(self) -> bool:
        """Whether it died so often that this is the news; but perhaps it was this node that came and went."""
        return self.failure_count >= _FLAP_COUNT and not (self.is_minority or self.is_stable)

    def is_flapping(self, now: float) -> bool:
        return (
            self._fails_often
            and now < (self.detected_at if self.recovered_at is None else self.recovered_at) + _FLAP_END_S
        )

    @property
    def alert_at(self) -> float:
        """When people should hear of it. What is dead may start again by itself."""
        if self.service or self._fails_often:
            return self.detected_at
        return self.detected_at + (_BOOT_S if self.is_at_startup else 0.0 if self.is_silent else _RESTART_S)

    def is_active(self, now: float) -> bool:
        return self.left_at is None and (self.recovered_at is None or self.is_flapping(now))

    @property
    def resolved_at(self) -> float:
        """When it is back for good."""
        steady_s = min(_RESOLVE_MAX_S, _RESOLVE_S * 4.0 ** min(self.failure_count - 1, 9))
        is_here = self.suspected_at is None and self.left_at is None
        return self.recovered_at + steady_s if self.recovered_at is not None and is_here else inf

    @property
    def recovery_group(self) -> tuple[Address, int] | str | None:
        """What those have in common that were lost together, while people should hear that they are back."""
        lost = self.deliveries.get("lost")
        if lost is not None:
            return (
                None
                if "back" in self.deliveries or lost.alert_id == _PRESUMED_ID
                else (lost.sender, lost.alert_id)
            )
        is_long = self.recovered_at is not None and self.recovered_at > self.began_at + _REPORTABLE_S
        is_unknown = self.is_minority or self.is_suppressed or self.previous_was_resolved
        return "unreported" if is_long and not is_unknown else None

    @property
    def presumption_expires_at(self) -> float:
        """Until when others may say that people know of it, if perhaps nobody was there to tell them."""
        told = {(sent.alert_id, sent.is_confirmed) for sent in self.deliveries.values()}
        is_presumed = self.service and self.recovered_at is None and told == {(_PRESUMED_ID, False)}
        return self.deliveries["lost"].at + _REPORTABLE_S if is_presumed else inf

    def matches_claim(self, kind: AlertKind, at: float) -> bool:
        if kind == "lost":
            since = -inf if self.is_at_startup else min(self.began_at, self.detected_at - _DETECTION_SKEW_S)
            return at > max(-inf if self.previous_alert_at is None else self.previous_alert_at, since)
        return at > (self.deliveries["lost"].at if kind == "again" else self.recovered_at or inf)

    def shift_times(self, by_s: float) -> Incident:
        """Return the same with other times, as clocks differ before and after a restart."""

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
    """All incidents that people should hear of, or have heard of."""

    def __init__(self) -> None:
        self._by_member: dict[Address, dict[str, Incident]] = {}  # by the service
        self.isolated_at = -inf  # when this node last reached so few that perhaps it was cut off itself
        self._absence = inf, inf  # from when to when others knew more than this node
        # When it was said, by this node's clock and by the sender's.
        self.claims: deque[tuple[float, float, Address, DeliveryClaim]] = deque(maxlen=_CLAIMS_MAX)

    def snapshot(self, now: Instant) -> list[Incident]:
        return [each.shift_times(now.wall - now.mono) for each in self]

    def restore(self, saved: Iterable[Incident], now: Instant) -> None:
        for each in saved:
            by_s = min(now.mono - now.wall, now.mono - each.detected_at)  # the clock may have been set back
            self._by_member.setdefault(each.member, {})[each.service] = each.shift_times(by_s)

    def __iter__(self) -> Iterator[Incident]:
        return (each for services in self._by_member.values() for each in services.values())

    def record_failure(
        self,
        member: Address,
        now: Instant,
        service: str = "",
        *,
        since_s: float = 0.0,
        is_silent: bool = False,
        is_at_startup: bool = False,
        is_stable: bool = False,
        is_additional: bool = False,
    ) -> None:
        """Note that a machine died, or a service of it fails for `since_s`. `is_more`: others, unnamed."""
        services = self._by_member.setdefault(member, {})
        found = services.get(service)
        for other in services.values():
            if other.recovery_group is not None and other.recovered_at is not None and other is not found:
                other.recovered_at = now.mono  # a machine is well again once nothing else of it fails
        if found is None or "back" in found.deliveries or (is_additional and found.deliveries):
            began = now.mono - since_s, now.wall - since_s
            new = Incident(member, service, is_silent, *began, now.mono, is_at_startup=is_at_startup)
            if found is not None:
                new.failure_count += found.failure_count * (not is_additional)
                new.previous_alert_at, new.previous_was_resolved = (
                    max(sent.at for sent in found.deliveries.values()),
                    "back" in found.deliveries,
                )
            services.pop(service, None)
            services[service] = new
            if len(services) > _SERVICES_MAX:  # forget what is over, or else what is oldest
                over = (name for name, each in services.items() if each.recovered_at is not None)
                del services[next(over, next(iter(services)))]
        elif found.recovered_at is not None:
            if found.deliveries or not found._fails_often:  # or else it would never be quiet for long enough
                found.detected_at = now.mono
            found.failure_count += 1
            found.recovered_at, found.suspected_at, found.is_silent = None, None, is_silent
            if not found.deliveries and not found._fails_often:
                found.began_at, found.since = (
                    now.mono,
                    now.wall - since_s,
                )  # the short death before was no news
        services[service].is_stable = is_stable
        if not service:  # that it is dead says more
            self._by_member[member] = {"": services[""]}

    def record_suspicion(self, member: Address, now: Instant) -> None:
        found = self._by_member.get(member, {}).get("")
        if found is not None and found.recovered_at is not None and found.suspected_at is None:
            found.suspected_at = now.mono

    def record_recovery(self, member: Address, now: Instant, service: str = "") -> None:
        for each in self._by_member.get(member, {}).values():
            each.left_at = None
        found = self._by_member.get(member, {}).get(service)
        if found is None:
            return
        if found.recovered_at is None:
            found.recovered_at = now.mono
        elif found.suspected_at is not None and self.isolated_at < found.suspected_at <= now.mono - _GAP_S:
            found.failure_count, found.detected_at, found.recovered_at = (
                found.failure_count + 1,
                now.mono,
                now.mono,
            )
        found.suspected_at = None

    def record_leave(self, member: Address, now: Instant) -> None:
        """Note that a machine left in order. If it is back soon, people know already what was wrong.

        One that was dead is back elsewhere, or another has its name.
        """
        for each in self._by_member.get(member, {}).values():
            if each.service or each.recovered_at is not None:
                each.left_at = now.mono
            else:
                each.recovered_at = now.mono

    def record_claim(self, sender: Address, claim: DeliveryClaim, now: Instant) -> None:
        said_at = min(
            now.mono, now.mono - now.wall + claim.alert_id / 1000
        )  # a node that starts hears it late
        # Clocks differ. What is older has been said again.
        meant_at = now.mono if said_at > now.mono - _DETECTION_SKEW_S else said_at
        self.claims.append((meant_at, said_at, sender, claim))
        self._adopt_earliest_claims([(sender, claim)])

    def _adopt_earliest_claims(self, claims: Iterable[tuple[Address, DeliveryClaim]]) -> None:
        """Take the earliest of those that say that they sent the same, as all nodes do."""
        by_mark = {each.fingerprint: each.deliveries for each in self}
        for sender, (kind, number, is_sure, marks) in claims:
            for told in (by_mark[mark] for mark in marks if mark in by_mark):
                if kind in told and (number, sender) <= (told[kind].alert_id, told[kind].sender):
                    told[kind] = Delivery(told[kind].at, sender, number, is_sure or told[kind].is_confirmed)

    def was_missed(self, kind: AlertKind, incident: Incident, sender: Address) -> bool:
        """Tell whether a sender could tell people of it before this node could know of it."""
        if kind == "back":
            return self._absence[0] <= (incident.recovered_at or inf) < self._absence[1]
        # Both were on the other side of a cut.
        away = [self._by_member.get(each, {}).get("") for each in (sender, incident.member)]
        until = min(-inf if each is None else each.recovered_at or -inf for each in away)
        return kind == "lost" and bool(incident.service) and incident.began_at < until

    def presume_reported(self, witnesses: Mapping[Address, float], since: float, now: Instant) -> None:
        """Take as told what was noticed since a time: `others` were there, and people know it from them.

        With each comes when it started, in Unix seconds. If a service failed before all of them did, and none
        says that people know it, they don't.
        """
        if len(witnesses) > 1:  # a single one may lie
            self._absence = since, now.mono
        for each in [*self]:
            starts = [start for other, start in witnesses.items() if other != each.member]
            if each.detected_at < since or not starts:
                continue
            if each.recovered_at is not None:
                del self._by_member[each.member][each.service]
            told = Delivery(now.mono, each.member, _PRESUMED_ID, min(starts) < each.since)
            each.deliveries = {"lost": told, "again": told} | each.deliveries
        self._adopt_earliest_claims((sender, claim) for _, _, sender, claim in self.claims)

    def dismiss(self, member: Address, *, keep_recovery: bool = False) -> None:
        """Forget a machine: people know of it. If it `is_here`, they still hear that it is back."""
        death = self._by_member.pop(member, {}).get("")
        if keep_recovery and death is not None and death.recovered_at is not None:
            self._by_member[member] = {"": death}

    def expire(self, now: float) -> None:
        for each in [*self]:
            if now >= each.presumption_expires_at:
                each.deliveries, each.detected_at = {}, now  # the others were away, too
            is_over = (
                each.recovered_at is not None
                and each.recovery_group is None
                and now > each.recovered_at + _RETENTION_S
            )
            if is_over or (each.left_at is not None and now > each.left_at + _RETENTION_S):
                del self._by_member[each.member][each.service]
        self._by_member = {member: services for member, services in self._by_member.items() if services}
