"""Flap detection: find members that die and rejoin repeatedly.

Typical causes are a crash loop, a bad cable or an overloaded host. Three transitions (deaths or rejoins)
within five minutes mark a member as flapping. The mark is cleared after a minute without a transition. Each
relapse doubles that period, up to ten minutes. The mark does not affect membership; it lets consumers damp
their reactions. A death does not count if this node had an outage of its own at any time during the
suspicion (`Membership._is_isolated`).

A member that is silent most of the time may refute each suspicion before its verdict. So a member is also
flapping if it has kept refuting for 45 seconds. Accusers cannot cause that, because a member that is not slow
refutes at most five times in a row (`refutation.py`).
"""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec import Struct

from gossip.core.backoff import next_backoff_s
from gossip.core.wire.address import Address

FLAP_THRESHOLD = 3  # transitions within the window
_FLAP_WINDOW_S = 300.0
STABLE_S = 60.0  # flapping ends after this long without a transition
_STABLE_MAX_S = 600.0
_STREAK_S, _STREAK_GAP_S = 45.0, 11.0  # of refutations; five span at most 44 s


def find_flapping_start(transitions: Iterable[float], now: float) -> float | None:
    """Return when flapping began, given the times of transitions, oldest first; None if it is not flapping.

    This is the rule for members, through `FlapDetector`, and for health checks.
    """
    recent = _within_window(transitions, now)
    is_flapping = len(recent) >= FLAP_THRESHOLD and recent[-1] > now - STABLE_S
    return recent[0] if is_flapping else None


def _within_window(transitions: Iterable[float], now: float) -> list[float]:
    return [at for at in transitions if at > now - _FLAP_WINDOW_S]


class _Streak(NamedTuple):
    """The times of a member's first and last refutation, with no long gap in between."""

    first_at: float
    last_at: float


class _FlapHistory(Struct):
    """The times of a member's recent transitions, and its flapping state."""

    changes: list[float] = []
    flapping_since: float | None = None
    required_stable_s: float = STABLE_S  # how long without a transition until flapping ends


class FlapDetector:
    """Track which members are flapping. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._histories: dict[Address, _FlapHistory] = {}
        self._streaks: dict[Address, _Streak] = {}

    @property
    def flapping_count(self) -> int:
        return sum(history.flapping_since is not None for history in self._histories.values())

    def flapping_since(self, member: Address) -> float | None:
        """Return when `member` began flapping, or None if it is stable."""
        history = self._histories.get(member)
        return history.flapping_since if history is not None else None

    def observe_transition(self, member: Address, now: float) -> int:
        """Record a death or rejoin. If flapping starts now, return the recent transition count, else 0."""
        history = self._histories.setdefault(member, _FlapHistory())
        history.changes = [*_within_window(history.changes, now), now]
        if history.flapping_since is not None or find_flapping_start(history.changes, now) is None:
            return 0
        history.flapping_since = now
        return len(history.changes)

    def observe_refutation(self, member: Address, silent_since: float, now: float) -> int:
        """Record a refutation that ends a silence. The result is as for `observe_transition`."""
        streak = self._streaks.get(member)
        is_unbroken = streak is not None and silent_since - streak.last_at <= _STREAK_GAP_S
        first_at = streak.first_at if streak is not None and is_unbroken else now
        self._streaks[member] = _Streak(first_at, now)
        if now - first_at < _STREAK_S:
            return 0
        missing = 1 if self.flapping_since(member) is not None else FLAP_THRESHOLD
        return max(self.observe_transition(member, now) for _ in range(missing))

    def forget(self, member: Address) -> None:
        """Drop the history of an address, so that the next host there does not inherit it."""
        self._histories.pop(member, None)
        self._streaks.pop(member, None)

    def expire(self, now: float) -> list[tuple[Address, float]]:
        """Return each member that stops flapping now, with how long it flapped. Drop old histories."""
        self._streaks = {
            member: each for member, each in self._streaks.items() if each.last_at > now - STABLE_S
        }
        settled = []
        for member, history in list(self._histories.items()):
            stable_s = now - history.changes[-1]
            if history.flapping_since is not None and stable_s >= history.required_stable_s:
                settled.append((member, now - history.flapping_since))
                history.flapping_since = None
                history.changes = history.changes[-1:]
                history.required_stable_s = next_backoff_s(history.required_stable_s, STABLE_S, _STABLE_MAX_S)
            elif history.flapping_since is None and stable_s >= _FLAP_WINDOW_S + history.required_stable_s:
                del self._histories[member]
        return settled
