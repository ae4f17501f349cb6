"""Decide how long to leave a receiver alone after it has refused an alert, and whether it is broken."""

from math import inf
from typing import Final

from gossip.core.backoff import next_backoff_s

# Discord restricts clients that keep using a deleted webhook. But a reverse proxy may also answer 404 while
# the receiver behind it restarts. So the pauses start short, and the node never gives up.
_NOT_FOUND_FIRST_S: Final = 5.0
_NOT_FOUND_MAX_S: Final = 86_400.0
# After a brief outage, only one sender delivers the alert. The others never see the repair, and their pauses
# would keep doubling from one outage to the next. So a pause is forgotten after an hour, plus a multiple
# of its length. The long pauses of a deleted webhook thus outlast the quiet time between two incidents.
_MEMORY_S: Final = 3600.0
_MEMORY_PAUSES: Final = 200
# If an alert becomes obsolete during a short outage, nothing tests the receiver again, perhaps for months.
_FAULT_AFTER_S: Final = 20.0


class ReceiverBackoff:
    """The pauses and the fault of one receiver, which all its outboxes share. Times are monotonic."""

    def __init__(self) -> None:
        self.fault = ""  # why an alert has failed, unless some node has delivered one since
        self._delivered_at = -inf
        self._first_failed_at = -inf  # since the last delivery
        self._failed_at = -inf
        self.rate_limited_until = -inf
        self._not_found_at = -inf
        self._not_found_pause_s = 0.0

    def is_paused(self, now: float) -> bool:
        """Return whether no request may be sent."""
        return now < max(self.rate_limited_until, self._not_found_at + self._not_found_pause_s)

    def record_not_found(self, now: float) -> float:
        """Start a pause because the webhook does not exist, twice as long as the last. Return its length."""
        if now - self._not_found_at > _MEMORY_S + _MEMORY_PAUSES * self._not_found_pause_s:
            self.forget_not_found()
        self._not_found_at = now
        self._not_found_pause_s = next_backoff_s(
            self._not_found_pause_s, _NOT_FOUND_FIRST_S, _NOT_FOUND_MAX_S
        )
        return self._not_found_pause_s

    def forget_not_found(self) -> None:
        """Assume that the webhook exists again. A rate limit stays in force."""
        self._not_found_pause_s = 0.0

    def record_delivery(self, at: float) -> None:
        """Note a confirmed delivery by any node. Peers repeat their claims, so `at` may be long ago."""
        self._delivered_at = max(self._delivered_at, at)
        if at >= self._failed_at:
            self.fault = ""

    def record_failure(self, began: float, why: str, *, is_not_found: bool) -> None:
        """Note a failed attempt of this node. It is a fault if attempts keep failing, or find no webhook."""
        if began <= self._delivered_at:
            return
        if self._first_failed_at <= self._delivered_at:
            self._first_failed_at = began
        elif is_not_found or began - self._first_failed_at >= _FAULT_AFTER_S:
            self.fault = why
        self._failed_at = began

    def forget_failures(self) -> None:
        """Assume that the receiver works again."""
        self.fault = ""
        self._first_failed_at = -inf
