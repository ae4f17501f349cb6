"""TODO: split from gossip/core/membership/tombstones.py."""

from __future__ import annotations

from msgspec import Struct

from gossip.core.wire.address import Address

_CHANGES, _WITHIN_S = 3, 300.0
_CALM_S, _CALM_MAX_S = 60.0, 600.0


class _History(Struct):
    changes: list[float] = []
    unsteady_since: float | None = None
    calm_s: float = _CALM_S  # for so long nothing must change


class Steadiness:
    """Times are monotonic seconds."""

    def __init__(self) -> None:
        self._histories: dict[Address, _History] = {}
        self.version = 0  # counts who becomes unsteady or steady

    @property
    def unsteady(self) -> int:
        return sum(history.unsteady_since is not None for history in self._histories.values())

    def unsteady_since(self, member: Address) -> float | None:
        history = self._histories.get(member)
        return history.unsteady_since if history is not None else None

    def changed(self, member: Address, now: float) -> int:
        """Note that a member died or came back; return how often it did so lately if it is unsteady now."""
        history = self._histories.setdefault(member, _History())
        history.changes = [*(at for at in history.changes if at > now - _WITHIN_S), now]
        if history.unsteady_since is not None or len(history.changes) < _CHANGES:
            return 0
        history.unsteady_since = now
        self.version += 1
        return len(history.changes)

    def settle(self, now: float) -> list[tuple[Address, float]]:
        """Return those that are steady again, each after so many seconds, and forget what is long ago."""
        settled = []
        for member, history in list(self._histories.items()):
            calm_s = now - history.changes[-1]
            if history.unsteady_since is not None and calm_s >= history.calm_s:
                settled.append((member, now - history.unsteady_since))
                self.version += 1
                history.unsteady_since = None
                history.changes = history.changes[-1:]
                history.calm_s = min(_CALM_MAX_S, 2 * history.calm_s)
            elif history.unsteady_since is None and calm_s >= _WITHIN_S + history.calm_s:
                del self._histories[member]
        return settled
