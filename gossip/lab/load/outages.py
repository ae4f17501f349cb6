"""Measure for how long every pull failed, as it does while a node restarts. No I/O."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

# Fewer failures in a row, or a shorter burst, also occur by chance if a node fails a share of its pulls.
_FAILURES_MIN: Final = 10
_LENGTH_MIN_S: Final = 0.1


class Outages(NamedTuple):
    """The total length of a test's outages, and the number of pulls that failed during them."""

    length_s: float = 0.0
    failures: int = 0


@dataclass(slots=True)
class OutageMeter:
    """Finds the outages that one worker sees: long runs of failed pulls. Times are monotonic seconds."""

    _past: Outages = field(default_factory=Outages)
    _failures: int = 0  # of the current run
    _first_at: float = 0.0
    _last_at: float = 0.0
    _ended_at: float = 0.0  # the last pull that was answered or timed out

    @property
    def total(self) -> Outages:
        """All outages so far, including one that has not ended."""
        length_s = self._last_at - self._first_at
        if self._failures < _FAILURES_MIN or length_s < _LENGTH_MIN_S:
            return self._past
        return Outages(self._past.length_s + length_s, self._past.failures + self._failures)

    def count_failure(self, began: float) -> None:
        """Start a run of failures, or extend it, with a pull that began at `began`.

        A run spans the starts of its pulls. So it includes a hang that ends with a reset, as from a watchdog,
        but not the wait for a few slow failures at the end of a test.
        """
        if not self._failures:
            self._first_at = max(began, self._ended_at)
        self._failures += 1
        self._last_at = max(self._last_at, began)

    def end_run(self, at: float, now: float) -> None:
        """End the current run, if any, no later than `at`.

        For an answered pull, pass the time of its start. A node that refuses half of the pulls at once, and
        answers the others after a second, sends only failures during that second, but it was never down.
        """
        self._ended_at = now
        if self._failures:
            self._last_at = min(self._last_at, at)
            self._past = self.total
            self._failures = 0
