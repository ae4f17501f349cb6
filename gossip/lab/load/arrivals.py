"""Estimate what evenly arriving pulls would have seen. `--expect` judges limits by this. No I/O.

The printed figures mislead in two ways. Latencies cover only the answered pulls, so they omit the slowest.
And clients slow down when the node does (coordinated omission): if a node hangs for 14 of 20 s, four clients
record four slow pulls among thousands of fast ones, although 70 % of evenly arriving pulls would have waited.

So the estimate counts every pull that was due, and weighs stalls and outages by their share of the time. A
pull that was left unfinished counts as a timeout.
"""

from dataclasses import dataclass
from itertools import accumulate
from math import inf
from typing import NamedTuple

from gossip.lab.load.histogram import Histogram, quantile_rank
from gossip.lab.load.outages import Outages


class Estimate(NamedTuple):
    """A figure for evenly arriving pulls, and the observation that sets it apart from the printed one."""

    value: float
    reason: str


@dataclass(frozen=True, slots=True)
class EvenArrivals:
    """The observations of one load test that the estimates rest on.

    latency_us: the latencies of the answered pulls.
    failed, timeouts: the pulls that ended with an error, and those among them that got no reply in time.
    unfinished: the pulls that never started, or were abandoned.
    duration_s: for how long pulls came due.
    stalls_s: the stalls during which the clients sent too few pulls, except for `final_stall_s`.
    final_stall_s: such a stall that lasted until the end, so that it would have left its pulls unfinished.
    outages: likewise, only if the clients did not keep to a rate.
    is_timed_closed_loop: whether the number of failures depends on the clients alone. With `--pulls`, the
    failures of a dead node use up the pulls at once, so the outage's share of the time would be too small.
    """

    latency_us: Histogram
    failed: int
    timeouts: int
    unfinished: int
    timeout_s: float
    duration_s: float
    stalls_s: list[float]
    final_stall_s: float
    outages: Outages
    is_timed_closed_loop: bool

    @property
    def due(self) -> int:
        return self.latency_us.count + self.failed + self.unfinished

    @property
    def unanswered(self) -> int:
        return self.timeouts + self.unfinished

    def estimate_quantile_s(self, share: float) -> Estimate:
        """Return a quantile (0 to 1) of the latency, which is infinite if it falls on a timeout.

        Nobody knows how long such a pull would have taken. If it counted as `timeout_s`, a shorter timeout
        would let a worse node pass. Other failures, such as a refused connection, have no latency.
        """
        answered = self.latency_us.count
        rank = quantile_rank(share, answered + self.unanswered)
        counted_s = inf if rank > answered else self.latency_us.quantile(rank / answered) / 1_000_000
        return max(
            Estimate(counted_s, self._describe_unanswered()),
            Estimate(self._stall_quantile_s(share), self._describe_stalls()),
        )

    def _stall_quantile_s(self, share: float) -> float:
        """Return the quantile of the wait that the stalls alone would have caused.

        In a stall of 2 s, the pulls of the first 1.5 s wait for more than 0.5 s. So a wait is exceeded for
        as long as all stalls together exceed it, and the quantile is the wait at which that time is
        `1 - share` of the test.
        """
        allowed_s = round((1 - share) * self.duration_s - self.final_stall_s, 9)
        if allowed_s < 0:
            return inf
        sums_s = accumulate(sorted(self.stalls_s, reverse=True))
        return max([0.0, *((sum_s - allowed_s) / count for count, sum_s in enumerate(sums_s, 1))])

    def estimate_mean_s(self) -> Estimate:
        """Return the mean latency.

        One timeout must not make it infinite, so an unanswered pull counts as `timeout_s`. Answered pulls can
        take longer, because they include the wait for a client. Then it counts as the slowest of them, or a
        node would improve its mean by answering fewer pulls.
        """
        unanswered_s = max(self.timeout_s, self.latency_us.max / 1_000_000)
        total_s = self.latency_us.total / 1_000_000 + self.unanswered * unanswered_s
        # A pull that arrives during a stall waits for half of it on average, besides its usual latency.
        fastest_s = self.latency_us.quantile(0.0) / 1_000_000
        waited = sum(stall_s * stall_s / 2 for stall_s in self.stalls_s)
        waited += self.final_stall_s * max(unanswered_s, self.final_stall_s / 2)
        return max(
            Estimate(total_s / max(1, self.latency_us.count + self.unanswered), self._describe_unanswered()),
            Estimate(fastest_s + self._share_of_time(waited), self._describe_stalls()),
        )

    def estimate_failed_share(self) -> Estimate:
        """Return the share (0 to 1) of pulls that would have failed.

        This can be less than the printed share: 1,000 clients fail faster than a node answers them.
        """
        down = self._share_of_time(self.outages.length_s)
        outages = [f"every pull failed for {self._describe_time(self.outages.length_s)}"] if down else []
        unfinished = [self._describe_unfinished()] if self.unfinished else []
        lost = self.failed + self.unfinished
        counted = lost / max(1, self.due)
        if self.is_timed_closed_loop and self.latency_us.count:
            while_up = (lost - self.outages.failures) / (self.due - self.outages.failures)
            counted = down + (1 - down) * while_up
        timed_out = self._share_timed_out_in_stalls()
        stalls = [self._describe_stalls()] if timed_out else []
        return max(
            Estimate(counted, " and ".join(outages + unfinished)),
            Estimate(min(1.0, down + timed_out), " and ".join(outages + stalls)),
        )

    def estimate_failed_count(self) -> Estimate:
        """Return the number of failed pulls, including those that a stall kept from being sent.

        An outage counts only with its real failures. By time, a faster node would get a higher number.
        """
        return max(
            Estimate(self.failed + self.unfinished, self._describe_unfinished()),
            Estimate(self.due * self._share_timed_out_in_stalls(), self._describe_stalls()),
        )

    def _share_timed_out_in_stalls(self) -> float:
        too_long_s = sum(max(0.0, each - self.timeout_s) for each in self.stalls_s)
        return self._share_of_time(self.final_stall_s + too_long_s)

    def _share_of_time(self, seconds: float) -> float:
        return seconds / self.duration_s if self.duration_s else 0.0

    def _describe_unanswered(self) -> str:
        counts = {"timed out": self.timeouts, "were unfinished": self.unfinished}
        outcome = " or ".join(text for text, count in counts.items() if count)
        return f"{self.unanswered:,} of {self.due:,} pulls {outcome}"

    def _describe_unfinished(self) -> str:
        return f"{self.unfinished:,} of {self.due:,} pulls were unfinished"

    def _describe_stalls(self) -> str:
        stalled = f"the node stalled for {self._describe_time(sum(self.stalls_s) + self.final_stall_s)}"
        return f"{stalled}, until the end" if self.final_stall_s else stalled

    def _describe_time(self, seconds: float) -> str:
        return f"{seconds:.1f} of {self.duration_s:.1f} s"
