"""Measure for how long every pull failed, as it does while a node restarts. No I/O."""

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
    _last_began: float = 0.0  # the latest start of a failed pull
    _last_failed: float = 0.0
    _ended_at: float = 0.0  # the last pull that was answered or timed out

    @property
    def total(self) -> Outages:
        """All outages so far, including one that has not ended."""
        return self._total_until(self._last_began)

    def count_failure(self, began: float, now: float) -> None:
        """Start a run of failures, or extend it, with a pull that began at `began`.

        A run includes the wait for its first failure, as when a node hangs until a watchdog kills it.
        """
        if not self._failures:
            self._first_at = max(began, self._ended_at)
        self._failures += 1
        self._last_began = max(self._last_began, began)
        self._last_failed = now

    def count_answer(self, began: float, now: float) -> None:
        """End the current run, if any, no later than the start of the answered pull.

        A node that refuses half of the pulls at once, and answers the others after a second, sends only
        failures during that second, but it was never down. Nor was one that resets a few stuck pulls
        together, so the wait for the last failure counts only if later pulls failed too.
        """
        was_down = self._last_began - self._first_at >= _LENGTH_MIN_S
        ended_at = self._last_failed if was_down else self._last_began
        self._end_run(min(ended_at, began), now)

    def count_timeout(self, now: float) -> None:
        """End the current run, if any. The stall monitor accounts for the time of a timeout."""
        self._end_run(self._last_began, now)

    def _end_run(self, at: float, now: float) -> None:
        self._past = self._total_until(at)
        self._failures = 0
        self._ended_at = now

    def _total_until(self, at: float) -> Outages:
        """Return all outages, if the current run ends at `at`.

        Without an answer, a run lasts only until its last pull began. Otherwise a few slow failures would be
        an outage at the end of every test, when no other pull is left.
        """
        length_s = at - self._first_at
        if self._failures < _FAILURES_MIN or length_s < _LENGTH_MIN_S:
            return self._past
        return Outages(self._past.length_s + length_s, self._past.failures + self._failures)
