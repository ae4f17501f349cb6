"""The counters that the load tester's clients fill in, and the names under which errors are counted."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from gossip.core.wire.reply import RequestFailure
from gossip.load.histogram import Histogram
from gossip.load.usage import ProcessUsage
from gossip.net.client import failure_from_error

ERROR_PAUSE_S = 0.01  # don't hammer a target that refuses connections
OVERLOADED = "overloaded"  # the reason for a pull whose TLS handshake the target shed
UNANSWERED = "unanswered"  # the reason for a pull that was hanging when the test ended


@dataclass(slots=True)
class Tally:
    """The results of the clients of one worker, or of several workers merged.

    At any moment, each pull that has started is counted in exactly one of `latency_us`, `errors` and
    `unfinished`.

    latency_us: by kind, the latencies of answered pulls in microseconds.
    retried: how many of the answered pulls needed a second connection.
    received: bytes received.
    connections, errors: interactions started, by kind, and those that failed, by `(kind, reason)`.
    generator_late, clients_busy: pulls that started late although a client was free, or because none was.
    missed: pulls that came due but never started.
    unfinished: pulls in progress; after the test, those that it abandoned.
    peak_concurrency: the most pulls in progress at once; when merged, the sum of the workers' peaks.
    busy_s: the time for which pulls were in progress, summed over the pulls that have ended.
    longest_stall_s: the longest time without a reply while pulls were pending.
    cpu_s, wait_s: the worker's own CPU time, and its time spent waiting for a core.
    usage: the target's resource usage at the start and at the latest sample.
    """

    latency_us: defaultdict[str, Histogram] = field(default_factory=lambda: defaultdict(Histogram))
    retried: int = 0
    received: int = 0
    connections: Counter[str] = field(default_factory=Counter)
    errors: Counter[tuple[str, str]] = field(default_factory=Counter)
    generator_late: int = 0
    clients_busy: int = 0
    missed: int = 0
    unfinished: int = 0
    peak_concurrency: int = 0
    busy_s: float = 0.0
    longest_stall_s: float = 0.0
    elapsed_s: float = 0.0
    cpu_s: float = 0.0
    wait_s: float = 0.0
    usage: tuple[ProcessUsage, ProcessUsage] | None = None

    @property
    def pulls(self) -> int:
        """The number of pulls that got a valid reply."""
        return sum(latency.count for latency in self.latency_us.values())

    def count_start(self, kind: str) -> None:
        """Count a new pull. It is unfinished until `count_answer` or `count_error` is called for it."""
        self.connections[kind] += 1
        self.unfinished += 1
        if self.unfinished > self.peak_concurrency:
            self.peak_concurrency = self.unfinished

    def count_answer(self, kind: str, latency_s: float) -> None:
        """Count an unfinished pull as answered."""
        self.unfinished -= 1
        self.latency_us[kind].record(int(1_000_000 * latency_s))

    def count_error(self, kind: str, reason: str) -> None:
        """Count an unfinished pull as failed."""
        self.unfinished -= 1
        self.errors[kind, reason] += 1

    def add(self, other: Tally) -> None:
        """Add the counters and histograms of `other`. The worker's own times and `usage` are not merged."""
        for kind, latency in other.latency_us.items():
            self.latency_us[kind].merge(latency)
        self.retried += other.retried
        self.received += other.received
        self.connections += other.connections
        self.errors += other.errors
        self.generator_late += other.generator_late
        self.clients_busy += other.clients_busy
        self.missed += other.missed
        self.unfinished += other.unfinished
        self.peak_concurrency += other.peak_concurrency
        self.busy_s += other.busy_s


class BadReply(Exception):
    """The node's reply is incomplete or invalid. The message is a one-word reason, such as `truncated`."""


class RequestError(OSError):
    """A pull ended without a complete reply, for the reason in `failure`."""

    def __init__(self, failure: RequestFailure) -> None:
        super().__init__(failure.reason)
        self.failure = failure


def error_reason(error: OSError | BadReply) -> str:
    """Return the one-word reason under which a client's error appears in the report."""
    if isinstance(error, BadReply):
        return str(error)
    failure = error.failure if isinstance(error, RequestError) else failure_from_error(error)
    return OVERLOADED if failure.is_shed else failure.reason
