"""Decide how long to leave a receiver alone after it has refused an alert."""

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


class ReceiverBackoff:
    """The pauses of one receiver, which all its outboxes share. Times are monotonic."""

    def __init__(self) -> None:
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
