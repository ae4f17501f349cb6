"""TODO: split from gossip/alerts/incidents.py."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf
from typing import Final, NamedTuple

from gossip.alerts.incidents import Incident
from gossip.core.effects import Instant
from gossip.core.membership.bounded_dict import put_bounded
from gossip.core.wire.address import Address

_DAY_S: Final = 86_400.0
# So many messages a day come at once. The next waits for so long, and each further one twice as long, up to
# the last figure: about one member, about all machines, and about all services.
_MEMBER_LIMIT: Final = (3, 300.0, 14_400.0)
_CLUSTER_LIMITS: Final = {False: (20, 60.0, 600.0), True: (20, 300.0, 1800.0)}
# The delay has reached its maximum long before this many alerts, so only the latest are remembered.
BUDGET_ALERTS_MAX: Final = 40
BUDGET_MEMBERS_MAX: Final = 20_000  # entries; the one that was charged longest ago is dropped first


def _next_allowed_at(times: Collection[float], free: int, wait_s: float, longest_s: float) -> float:
    if len(times) < free:
        return -inf
    return max(times) + min(longest_s, wait_s * 2.0 ** min(len(times) - free, 20))


class BudgetCharge(NamedTuple):
    """A message that reported something new about a member: by its sender and number, and when it came."""

    member: Address
    is_service: bool
    sender: Address
    alert_id: int
    at: float


class AlertBudget:
    """Counts the messages of the last day that reported something new. Times are monotonic."""

    def __init__(self) -> None:
        # When each message was sent, by its sender and number: about each member, and about all (None).
        # A machine whose services fail all day can still die.
        self._sent: dict[tuple[Address | None, bool], dict[tuple[Address, int], float]] = {}

    def snapshot(self, now: Instant) -> list[BudgetCharge]:
        return [
            BudgetCharge(member, is_service, *message, at + now.wall - now.mono)
            for (member, is_service), times in self._sent.items()
            for message, at in times.items()
            if member is not None
        ]

    def restore(self, saved: Iterable[BudgetCharge], now: Instant) -> None:
        for each in saved:
            self.charge(each._replace(at=min(now.mono, each.at + now.mono - now.wall)))

    def charge(self, charge: BudgetCharge) -> None:
        """Note that a message reported a member; it may come in several parts."""
        for whom in (charge.member, None):
            times = self._sent.get((whom, charge.is_service), {})
            times.setdefault((charge.sender, charge.alert_id), charge.at)
            if len(times) > BUDGET_ALERTS_MAX:
                del times[min(times, key=times.__getitem__)]
            put_bounded(self._sent, (whom, charge.is_service), times, BUDGET_MEMBERS_MAX)

    def allowed_at(self, incident: Incident) -> float:
        kind = bool(incident.service)
        own, alike = self._sent.get((incident.member, kind), {}), self._sent.get((None, kind), {})
        return max(
            _next_allowed_at(own.values(), *_MEMBER_LIMIT),
            _next_allowed_at(alike.values(), *_CLUSTER_LIMITS[kind]),
        )

    def expire(self, now: float) -> None:
        for whom, times in list(self._sent.items()):
            for message in [message for message, at in times.items() if at <= now - _DAY_S]:
                del times[message]
            if not times:
                del self._sent[whom]
