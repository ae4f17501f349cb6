"""A token bucket per key, for what a peer may ask of this node in bursts but not constantly."""

from collections.abc import Hashable

from gossip.core.bounded_dict import put_bounded

_MAX_KEYS = 8192


class RateLimit:
    """Allow each key `burst` actions at once, and then one per interval. Times are monotonic seconds."""

    def __init__(self, burst: int) -> None:
        self._burst = burst
        self._full_at: dict[Hashable, float] = {}  # when each bucket has all its tokens again

    def try_take(self, key: Hashable, interval_s: float, now: float) -> bool:
        """Return whether `key` has a token, and use it up if so."""
        full_at = max(now, self._full_at.get(key, now))
        if full_at > now + (self._burst - 1) * interval_s:
            return False
        put_bounded(self._full_at, key, full_at + interval_s, _MAX_KEYS)
        return True

    def expire(self, now: float) -> None:
        """Forget the buckets that are full."""
        self._full_at = {key: at for key, at in self._full_at.items() if at > now}
