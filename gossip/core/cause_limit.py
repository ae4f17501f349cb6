"""Limit how often a lasting problem reports that its cause has changed.

Behind a load balancer, a collector may answer 401 and 503 in turn, and the output of a health check may
contain the time. Every attempt then has a new cause, and reporting each would flood the log.
"""

from typing import Final

_BURST: Final = 4
CAUSE_INTERVAL_S: Final = 60.0


class CauseLimit:
    """Allows a few reports of one problem at once, and then one per interval. Times are monotonic."""

    def __init__(self) -> None:
        self._reports = 0
        self.next_at = 0.0  # when a report that was refused will be allowed

    def try_report(self, mono: float) -> bool:
        """Return whether a changed cause may be reported now, and if so count the report."""
        if self._reports >= _BURST and mono < self.next_at:
            return False
        self._reports += 1
        self.next_at = mono + CAUSE_INTERVAL_S
        return True
