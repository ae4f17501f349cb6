"""How this node stands with the others: do they call it, is it cut off, is its clock wrong?

A node can't see that from its table. Behind a firewall it lists everybody, and nobody lists it. Without a
cable it finds all others dead. And with a wrong clock its words are refused.
"""

from __future__ import annotations

from math import inf

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.lifecycle import Membership
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_UNCALLED_ROUNDS = 20  # by chance, a member is left out for as long less than once in a year
_UNCALLED_S = 60.0  # others may have longer rounds
_UNCALLED_ROUNDS_NEW = 3  # a newcomer should be called back at once
_LOST_TOGETHER = 3  # so many members don't die at once where nothing else is heard
_UNHEARD_S = 2.0
_SETTLING_S = 10.0  # so long after a cut it takes at most until the living are found again
_CLOCKS_MAX = 64
_CLOCK_S = 120.0  # so long a peer's clock stays as it was; it is asked again while streams are refused


class Standing:
    """Times are monotonic seconds."""

    def __init__(
        self, settings: LiveSettings, own: Address, membership: Membership, *, is_known: bool
    ) -> None:
        self._own = own
        self._membership = membership
        self._settings = settings
        self._was_called = False  # by a node of ours, since the last round began
        self._rounds_to_be_called = _UNCALLED_ROUNDS if is_known else _UNCALLED_ROUNDS_NEW
        self._heard_at = -inf
        self._cut_off_at: float | None = None
        self._back_at: float | None = None
        # What each peer's clock shows less this monotonic one, and when it said so.
        self._clocks: dict[Address, tuple[float, float]] = {}
        self._told_ahead = False
        self.clock_ahead_s: float | None = None  # if others refuse this node's words for that

    @property
    def is_called(self) -> bool:
        """Whether others call this node, as far as it can tell."""
        return self._rounds_to_be_called > 0 or not self._membership.table.speakers

    @property
    def is_cut_off(self) -> bool:
        """Whether this node lost so many members at once that it is probably cut off itself."""
        return self._cut_off_at is not None

    def called(self, caller: str, *, speaks: bool) -> None:
        """Note a caller (its IP). It is a node of ours if it speaks first, or if a member has its IP."""
        if not self._was_called:
            self._was_called = speaks or self._membership.table.count_near(Address(caller, 1)) > 0

    def heard(self, now: float) -> None:
        """Note that something came from another machine, if only a refusal."""
        self._heard_at = now
        if self._cut_off_at is not None and self._back_at is None:
            self._back_at = now

    def heard_clock(self, peer: Address, time_s: float, now: Instant) -> None:
        """Note what the clock of a peer shows, which has just told the time."""
        self._clocks.pop(peer, None)
        self._clocks[peer] = (time_s - now.mono, now.mono)
        if len(self._clocks) > _CLOCKS_MAX:
            del self._clocks[next(iter(self._clocks))]
        self._compare_clocks(now)

    def lost(self, now: float, *, has_streams: bool) -> list[ev.Event]:
        """Take the death of a member; tell if this node is probably cut off itself."""
        lost = len(self._membership.gone.latest_lost()) + len(self._membership.detector)
        is_heard = has_streams or now - self._heard_at < _UNHEARD_S
        if self.is_cut_off or is_heard or lost < _LOST_TOGETHER:
            return []
        self._cut_off_at = now
        return [ev.CutOff(lost)]

    def begin_round(self, now: Instant, *, has_callers: bool) -> list[ev.Event]:
        """Tell what has changed. `has_callers`: whether a stream is open that somebody else dialled."""
        self._compare_clocks(now)
        return [*self._await_calls(has_callers), *self._end_cut(now.mono), *self._judge_clock()]

    def _await_calls(self, has_callers: bool) -> list[ev.Event]:
        """Tell once if no member has called for a while: they don't list a node that they can't reach."""
        if self._was_called or has_callers:
            self._was_called = False
            interval_s = self._settings.now.gossip.interval_s
            self._rounds_to_be_called = max(_UNCALLED_ROUNDS, int(_UNCALLED_S / interval_s))
        elif self._membership.table.speakers:
            self._rounds_to_be_called -= 1
            if self._rounds_to_be_called == 0:
                return [ev.NotCalled(self._own)]
        return []

    def _end_cut(self, now: float) -> list[ev.Event]:
        """Tell once that others are heard again, and those that live had the time to be found."""
        if self._cut_off_at is None or self._back_at is None or now - self._back_at < _SETTLING_S:
            return []
        after_s = round(self._back_at - self._cut_off_at, 3)
        self._cut_off_at = self._back_at = None
        return [ev.BackInTouch(after_s)]

    def _compare_clocks(self, now: Instant) -> None:
        """Find out how far this clock is ahead of most others. Any of them may have been set since."""
        self._clocks = {
            peer: clock for peer, clock in self._clocks.items() if now.mono - clock[1] <= _CLOCK_S
        }
        ahead_s = sorted(now.wall - now.mono - less for less, _ in self._clocks.values())
        middle_s = ahead_s[len(ahead_s) // 2] if ahead_s else 0.0
        is_wrong = abs(middle_s) > self._settings.now.gossip.max_clock_skew_s
        self.clock_ahead_s = middle_s if is_wrong else None

    def _judge_clock(self) -> list[ev.Event]:
        ahead_s = self.clock_ahead_s
        was_told, self._told_ahead = self._told_ahead, ahead_s is not None
        return [ev.ClockWrong(round(ahead_s, 1))] if ahead_s is not None and not was_told else []
