"""TODO: split from gossip/core/membership/tombstones.py."""

from __future__ import annotations

from msgspec import Struct

from gossip.core.wire.address import Address

_FLAP_THRESHOLD, _FLAP_WINDOW_S = 3, 300.0
_STABLE_S, _STABLE_MAX_S = 60.0, 600.0


class _FlapHistory(Struct):
    changes: list[float] = []
    flapping_since: float | None = None
    required_stable_s: float = _STABLE_S  # for so long nothing must change


class FlapDetector:
    """Times are monotonic seconds."""

    def __init__(self) -> None:
        self._histories: dict[Address, _FlapHistory] = {}
        self.version = 0  # counts who becomes unsteady or steady

    @property
    def flapping_count(self) -> int:
        return sum(history.flapping_since is not None for history in self._histories.values())

    def flapping_since(self, member: Address) -> float | None:
        history = self._histories.get(member)
        return history.flapping_since if history is not None else None

    def observe_transition(self, member: Address, now: float) -> int:
        """Note that a member died or came back; return how often it did so lately if it is unsteady now."""
        history = self._histories.setdefault(member, _FlapHistory())
        history.changes = [*(at for at in history.changes if at > now - _FLAP_WINDOW_S), now]
        if history.flapping_since is not None or len(history.changes) < _FLAP_THRESHOLD:
            return 0
        history.flapping_since = now
        self.version += 1
        return len(history.changes)

    def expire(self, now: float) -> list[tuple[Address, float]]:
        """Return those that are steady again, each after so many seconds, and forget what is long ago."""
        settled = []
        for member, history in list(self._histories.items()):
            calm_s = now - history.changes[-1]
            if history.flapping_since is not None and calm_s >= history.required_stable_s:
                settled.append((member, now - history.flapping_since))
                self.version += 1
                history.flapping_since = None
                history.changes = history.changes[-1:]
                history.required_stable_s = min(_STABLE_MAX_S, 2 * history.required_stable_s)
            elif history.flapping_since is None and calm_s >= _FLAP_WINDOW_S + history.required_stable_s:
                del self._histories[member]
        return settled
