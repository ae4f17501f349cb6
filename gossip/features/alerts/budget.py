"""Rate limits for alerts, with exponential back-off over a sliding window of one day.

A few alerts per day are sent without delay. After that, each alert must wait twice as long as the previous
one, up to a maximum. Deaths and failing health checks are counted separately, so that a host with a noisy
check can still be reported dead.

The limits are nested: one for each check or each member's death, one for all checks of a member, because a
malicious member can invent checks, and one for the whole cluster. Only a share of a check's alerts counts
against its member, and only a share of a member's against the cluster. So a flapping check cannot silence the
other checks of its host, nor one host the checks of the others.

Every node counts the alerts of all senders, so a malicious member could try to use up the budget. Two rules
limit the damage. The scheduler counts a peer's claim only if it could have sent that alert itself. And the
cluster's limit delays an incident only once: alerts sent while the incident waits do not extend its wait.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from math import inf
from typing import Final, NamedTuple

from gossip.core.backoff import backoff_s
from gossip.core.bounded_dict import put_bounded
from gossip.core.effects import Instant
from gossip.core.wire.address import Address
from gossip.features.alerts.incidents import Incident

_DAY_S: Final = 86_400.0
# Each limit is (alerts per day without delay, first delay, longest delay). The cluster's limits are keyed by
# whether the alert is about a check.
_REPEAT_LIMIT: Final = (3, 300.0, 14_400.0)
_MEMBER_LIMIT: Final = (10, 300.0, 14_400.0)
_CLUSTER_LIMITS: Final = {False: (20, 60.0, 600.0), True: (20, 300.0, 1800.0)}
# The delay has reached its maximum long before this many alerts, so only the latest are remembered.
BUDGET_ALERTS_MAX: Final = 40
BUDGET_MEMBERS_MAX: Final = 20_000  # entries; the one that was charged longest ago is dropped first
_CHECK_SHARE: Final = 2
_MEMBER_SHARES: Final = {False: BUDGET_ALERTS_MAX, True: 10}  # `_REPEAT_LIMIT` already keeps deaths few


def _next_allowed_at(times: Collection[float], free: int, wait_s: float, longest_s: float) -> float:
    """Return the earliest time of the next alert, given the `times` of earlier alerts.

    The first `free` alerts have no delay. The delay then starts at `wait_s` and doubles up to `longest_s`.
    """
    if len(times) < free:
        return -inf
    return max(times) + backoff_s(wait_s, len(times) - free, longest_s)


class BudgetCharge(NamedTuple):
    """One failure alert, identified by `sender` and `alert_id`, counted against a member or its `check`.

    The snapshot stores a charge as an array, so the order of the fields is fixed. `check` is "" for a death,
    and in a charge that an older version saved.
    """

    member: Address
    is_check: bool
    sender: Address
    alert_id: int
    at: float
    check: str = ""


class _CountedAlert(NamedTuple):
    """When an alert was sent, and what it was about: checks in a member's budget, else members."""

    at: float
    subjects: set[str]


def _count_shares(alerts: Iterable[_CountedAlert], share: int) -> list[float]:
    """Return the times of the alerts that count if each subject contributes only its latest `share`."""
    seen = Counter[str]()
    times = []
    for alert in sorted(alerts, key=lambda each: each.at, reverse=True):
        if any(seen[subject] < share for subject in alert.subjects):
            times.append(alert.at)
        seen.update(alert.subjects)
    return times


class AlertBudget:
    """Count the failure alerts of the last 24 hours, whichever node sent them. Times are monotonic."""

    def __init__(self) -> None:
        # (member, or None for the cluster; is_check) -> (sender, alert id) -> alert
        self._sent: dict[tuple[Address | None, bool], dict[tuple[Address, int], _CountedAlert]] = {}
        # (is_check, how many of the cluster's alerts came first) -> when the cluster's limit allows the next.
        # After a mass failure, thousands of incidents ask, and one alert has thousands of subjects to count.
        self._cluster_allows_at: dict[tuple[bool, int], float] = {}

    def snapshot(self, now: Instant) -> list[BudgetCharge]:
        """Return all charges with their times in Unix seconds, for `restore` after a restart."""
        return [
            BudgetCharge(member, is_check, sender, alert_id, alert.at + now.wall - now.mono, check)
            for (member, is_check), alerts in self._sent.items()
            if member is not None
            for (sender, alert_id), alert in alerts.items()
            for check in sorted(alert.subjects)
        ]

    def restore(self, saved: Iterable[BudgetCharge], now: Instant) -> None:
        """Add the charges of a `snapshot`. A time in the future is taken as now."""
        for each in saved:
            self.charge(each._replace(at=min(now.mono, each.at + now.mono - now.wall)))

    def charge(self, charge: BudgetCharge) -> None:
        """Count an alert against its check, its member and the cluster. Repeating a charge has no effect."""
        self._cluster_allows_at.clear()
        for owner, subject in ((charge.member, charge.check), (None, str(charge.member))):
            alerts = self._sent.get((owner, charge.is_check), {})
            alert = alerts.setdefault((charge.sender, charge.alert_id), _CountedAlert(charge.at, set()))
            alert.subjects.add(subject)
            if len(alerts) > BUDGET_ALERTS_MAX:
                del alerts[min((each.at, key) for key, each in alerts.items())[1]]
            put_bounded(self._sent, (owner, charge.is_check), alerts, BUDGET_MEMBERS_MAX)

    def allowed_at(self, incident: Incident) -> float:
        """Return when all limits first allow an alert about `incident`, or -inf if none applies."""
        is_check = bool(incident.check)
        of_member = self._sent.get((incident.member, is_check), {}).values()
        of_cluster = self._sent.get((None, is_check), {}).values()
        repeats = [alert.at for alert in of_member if incident.check in alert.subjects]
        member_allows_at = max(
            _next_allowed_at(repeats, *_REPEAT_LIMIT),
            _next_allowed_at(_count_shares(of_member, _CHECK_SHARE), *_MEMBER_LIMIT),
        )
        waits_since = max(incident.alert_at, member_allows_at)
        earlier = [alert for alert in of_cluster if alert.at <= waits_since]
        key = (is_check, len(earlier))
        if key not in self._cluster_allows_at:
            counted = _count_shares(earlier, _MEMBER_SHARES[is_check])
            self._cluster_allows_at[key] = _next_allowed_at(counted, *_CLUSTER_LIMITS[is_check])
        return max(member_allows_at, self._cluster_allows_at[key])

    def expire(self, now: float) -> None:
        """Forget the alerts that are more than a day old."""
        self._cluster_allows_at.clear()
        for owner, alerts in list(self._sent.items()):
            for key in [key for key, alert in alerts.items() if alert.at <= now - _DAY_S]:
                del alerts[key]
            if not alerts:
                del self._sent[owner]
