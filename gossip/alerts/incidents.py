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

from gossip.alerts.claims import Claim, Kind, mark_of
from gossip.core.effects import Instant
from gossip.core.wire.address import Address

_STEADY_S, _STEADY_MAX_S = 20.0, 240.0
_STORY_S: Final = 600.0  # so long after a return the next death is another story
_OFTEN: Final = 3  # so many deaths are news, however short each was
_CALM_S: Final = 60.0  # who lives or is dead for so long doesn't come and go now
_RESTART_S: Final = 12.0  # systemd starts a crashed process after `RestartSec` (5 s), and then it has to join
_MISSING_S: Final = 180.0  # so long a machine may need to start, when all do after a power failure
_OLDER_S: Final = 60.0  # others may have found a death, and reported it, so much before this node did
_GAP_S: Final = 3.0  # who doesn't answer for so long was away, though nobody called it dead
_SHORT_S: Final = 30.0  # who was away for longer should have been reported
_CLAIMS_MAX: Final = 1000
_UNHEARD: Final = 10**15  # instead of a message's number, which is smaller
_SERVICES_MAX: Final = 50  # of one machine, which may invent them


class Sent(NamedTuple):
    """When a message was sent and by whom, the sender's number for it, and whether it was surely taken."""

    at: float
    sender: Address
    number: int = 0
    is_sure: bool = True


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
    began: float = field(name="began")
    since: float = field(name="since")
    noticed: float = field(name="noticed")
    times: int = field(default=1, name="times")
    back: float | None = field(default=None, name="back")
    doubted: float | None = field(default=None, name="doubted")
    is_early: bool = field(default=False, name="is_early")
    is_few: bool = field(default=False, name="is_few")
    is_calm: bool = field(default=False, name="is_calm")
    is_left_out: bool = field(default=False, name="is_left_out")
    after: float | None = field(default=None, name="after")
    is_over: bool = field(default=False, name="is_over")
    left: float | None = field(default=None, name="left")
    sent: dict[Kind, Sent] = field(default_factory=dict, name="sent")

    @property
    def mark(self) -> str:
        return mark_of(self.member, self.service)

    @property
    def _is_often(self) -> bool:
        """Whether it died so often that this is the news; but perhaps it was this node that came and went."""
        return self.times >= _OFTEN and not (self.is_few or self.is_calm)

    def comes_and_goes(self, now: float) -> bool:
        return self._is_often and now < (self.noticed if self.back is None else self.back) + _CALM_S

    @property
    def news_at(self) -> float:
        """When people should hear of it. What is dead may start again by itself."""
        if self.service or self._is_often:
            return self.noticed
        return self.noticed + (_MISSING_S if self.is_early else 0.0 if self.is_silent else _RESTART_S)

    def stands(self, now: float) -> bool:
        return self.left is None and (self.back is None or self.comes_and_goes(now))

    @property
    def steady_at(self) -> float:
        """When it is back for good."""
        steady_s = min(_STEADY_MAX_S, _STEADY_S * 4.0 ** min(self.times - 1, 9))
        is_here = self.doubted is None and self.left is None
        return self.back + steady_s if self.back is not None and is_here else inf

    @property
    def outage(self) -> tuple[Address, int] | str | None:
        """What those have in common that were lost together, while people should hear that they are back."""
        lost = self.sent.get("lost")
        if lost is not None:
            return None if "back" in self.sent or lost.number == _UNHEARD else (lost.sender, lost.number)
        is_long = self.back is not None and self.back > self.began + _SHORT_S
        is_unknown = self.is_few or self.is_left_out or self.is_over
        return "unreported" if is_long and not is_unknown else None

    @property
    def untold_at(self) -> float:
        """Until when others may say that people know of it, if perhaps nobody was there to tell them."""
        told = {(sent.number, sent.is_sure) for sent in self.sent.values()}
        is_presumed = self.service and self.back is None and told == {(_UNHEARD, False)}
        return self.sent["lost"].at + _SHORT_S if is_presumed else inf

    def may_be_meant(self, kind: Kind, at: float) -> bool:
        if kind == "lost":
            since = -inf if self.is_early else min(self.began, self.noticed - _OLDER_S)
            return at > max(-inf if self.after is None else self.after, since)
        return at > (self.sent["lost"].at if kind == "again" else self.back or inf)

    def moved(self, by_s: float) -> Incident:
        """Return the same with other times, as clocks differ before and after a restart."""

        def shift(at: float | None) -> float | None:
            return None if at is None else at + by_s

        return replace(
            self,
            began=self.began + by_s,
            noticed=self.noticed + by_s,
            back=shift(self.back),
            doubted=None,
            after=shift(self.after),
            left=shift(self.left),
            sent={kind: sent._replace(at=sent.at + by_s) for kind, sent in self.sent.items()},
        )


class Incidents:
    """All incidents that people should hear of, or have heard of."""

    def __init__(self) -> None:
        self._all: dict[Address, dict[str, Incident]] = {}  # by the service
        self.alone_at = -inf  # when this node last reached so few that perhaps it was cut off itself
        self._missed = inf, inf  # from when to when others knew more than this node
        # When it was said, by this node's clock and by the sender's.
        self.claims: deque[tuple[float, float, Address, Claim]] = deque(maxlen=_CLAIMS_MAX)

    def to_keep(self, now: Instant) -> list[Incident]:
        return [each.moved(now.wall - now.mono) for each in self]

    def restore(self, kept: Iterable[Incident], now: Instant) -> None:
        for each in kept:
            by_s = min(now.mono - now.wall, now.mono - each.noticed)  # the clock may have been set back
            self._all.setdefault(each.member, {})[each.service] = each.moved(by_s)

    def __iter__(self) -> Iterator[Incident]:
        return (each for services in self._all.values() for each in services.values())

    def lost(
        self,
        member: Address,
        now: Instant,
        service: str = "",
        *,
        since_s: float = 0.0,
        is_silent: bool = False,
        is_early: bool = False,
        is_calm: bool = False,
        is_more: bool = False,
    ) -> None:
        """Note that a machine died, or a service of it fails for `since_s`. `is_more`: others, unnamed."""
        services = self._all.setdefault(member, {})
        found = services.get(service)
        for other in services.values():
            if other.outage is not None and other.back is not None and other is not found:
                other.back = now.mono  # a machine is well again once nothing else of it fails
        if found is None or "back" in found.sent or (is_more and found.sent):
            began = now.mono - since_s, now.wall - since_s
            new = Incident(member, service, is_silent, *began, now.mono, is_early=is_early)
            if found is not None:
                new.times += found.times * (not is_more)
                new.after, new.is_over = max(sent.at for sent in found.sent.values()), "back" in found.sent
            services.pop(service, None)
            services[service] = new
            if len(services) > _SERVICES_MAX:  # forget what is over, or else what is oldest
                over = (name for name, each in services.items() if each.back is not None)
                del services[next(over, next(iter(services)))]
        elif found.back is not None:
            if found.sent or not found._is_often:  # or else it would never be quiet for long enough
                found.noticed = now.mono
            found.times += 1
            found.back, found.doubted, found.is_silent = None, None, is_silent
            if not found.sent and not found._is_often:
                found.began, found.since = now.mono, now.wall - since_s  # the short death before was no news
        services[service].is_calm = is_calm
        if not service:  # that it is dead says more
            self._all[member] = {"": services[""]}

    def doubt(self, member: Address, now: Instant) -> None:
        found = self._all.get(member, {}).get("")
        if found is not None and found.back is not None and found.doubted is None:
            found.doubted = now.mono

    def well(self, member: Address, now: Instant, service: str = "") -> None:
        for each in self._all.get(member, {}).values():
            each.left = None
        found = self._all.get(member, {}).get(service)
        if found is None:
            return
        if found.back is None:
            found.back = now.mono
        elif found.doubted is not None and self.alone_at < found.doubted <= now.mono - _GAP_S:
            found.times, found.noticed, found.back = found.times + 1, now.mono, now.mono
        found.doubted = None

    def leave(self, member: Address, now: Instant) -> None:
        """Note that a machine left in order. If it is back soon, people know already what was wrong.

        One that was dead is back elsewhere, or another has its name.
        """
        for each in self._all.get(member, {}).values():
            if each.service or each.back is not None:
                each.left = now.mono
            else:
                each.back = now.mono

    def hear(self, sender: Address, claim: Claim, now: Instant) -> None:
        said_at = min(now.mono, now.mono - now.wall + claim.number / 1000)  # a node that starts hears it late
        # Clocks differ. What is older has been said again.
        meant_at = now.mono if said_at > now.mono - _OLDER_S else said_at
        self.claims.append((meant_at, said_at, sender, claim))
        self._agree([(sender, claim)])

    def _agree(self, claims: Iterable[tuple[Address, Claim]]) -> None:
        """Take the earliest of those that say that they sent the same, as all nodes do."""
        by_mark = {each.mark: each.sent for each in self}
        for sender, (kind, number, is_sure, marks) in claims:
            for told in (by_mark[mark] for mark in marks if mark in by_mark):
                if kind in told and (number, sender) <= (told[kind].number, told[kind].sender):
                    told[kind] = Sent(told[kind].at, sender, number, is_sure or told[kind].is_sure)

    def was_missed(self, kind: Kind, incident: Incident, sender: Address) -> bool:
        """Tell whether a sender could tell people of it before this node could know of it."""
        if kind == "back":
            return self._missed[0] <= (incident.back or inf) < self._missed[1]
        # Both were on the other side of a cut.
        away = [self._all.get(each, {}).get("") for each in (sender, incident.member)]
        until = min(-inf if each is None else each.back or -inf for each in away)
        return kind == "lost" and bool(incident.service) and incident.began < until

    def leave_to_others(self, others: Mapping[Address, float], since: float, now: Instant) -> None:
        """Take as told what was noticed since a time: `others` were there, and people know it from them.

        With each comes when it started, in Unix seconds. If a service failed before all of them did, and none
        says that people know it, they don't.
        """
        if len(others) > 1:  # a single one may lie
            self._missed = since, now.mono
        for each in [*self]:
            starts = [start for other, start in others.items() if other != each.member]
            if each.noticed < since or not starts:
                continue
            if each.back is not None:
                del self._all[each.member][each.service]
            told = Sent(now.mono, each.member, _UNHEARD, min(starts) < each.since)
            each.sent = {"lost": told, "again": told} | each.sent
        self._agree((sender, claim) for _, _, sender, claim in self.claims)

    def dismiss(self, member: Address, *, is_here: bool = False) -> None:
        """Forget a machine: people know of it. If it `is_here`, they still hear that it is back."""
        death = self._all.pop(member, {}).get("")
        if is_here and death is not None and death.back is not None:
            self._all[member] = {"": death}

    def expire(self, now: float) -> None:
        for each in [*self]:
            if now >= each.untold_at:
                each.sent, each.noticed = {}, now  # the others were away, too
            is_over = each.back is not None and each.outage is None and now > each.back + _STORY_S
            if is_over or (each.left is not None and now > each.left + _STORY_S):
                del self._all[each.member][each.service]
        self._all = {member: services for member, services in self._all.items() if services}
