"""The counters that the load tester's clients fill in, and the names under which errors are counted."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Literal

from gossip.core.wire.reply import RequestFailure
from gossip.lab.load.histogram import Histogram
from gossip.lab.load.outages import OutageMeter
from gossip.lab.load.usage import ProcessUsage
from gossip.server.net.client import failure_from_error

ERROR_PAUSE_S = 0.01  # don't hammer a target that refuses connections
OVERLOADED = "overloaded"  # the reason for a pull whose TLS handshake the target shed too often
UNANSWERED = "unanswered"  # the reason for a pull that was hanging when the test ended
TIMEOUT_REASONS = ("timeout", "quiet", UNANSWERED)  # "quiet" is a reply that stopped halfway
LOCAL_REASONS = ("no_descriptors", "no_local_port", "no_memory")  # the client's own host is at fault
_SECOND_BITS = 5  # latencies accurate to 3 %, because a long test keeps a histogram for every second

type NodeActivity = Literal["unknown", "asleep", "running", "waiting"]  # "waiting" is for a core


@dataclass(slots=True)
class Second:
    """The pulls that ended within one second: their latencies, and their errors by `(kind, reason)`."""

    latency_us: Histogram = field(default_factory=lambda: Histogram(_SECOND_BITS))
    errors: Counter[tuple[str, str]] = field(default_factory=Counter)

    def add(self, other: Second) -> None:
        """Add the pulls of `other`."""
        self.latency_us.merge(other.latency_us)
        self.errors += other.errors


@dataclass(slots=True)
class Tally:
    """The results of the clients of one worker, or of several workers merged.

    At any moment, each pull that has started is counted in exactly one of `latency_us`, `errors` and
    `unfinished`.

    latency_us: by kind, the latencies of answered pulls in microseconds.
    retried: how many of the answered pulls needed more than one connection.
    shed, last_shed_at: how many handshakes the target shed, and the monotonic time of the last (not merged).
    received: bytes received.
    connections, errors: interactions started, by kind, and those that failed, by `(kind, reason)`.
    generator_late, clients_busy: pulls that started late because of the worker, or for lack of a client.
    missed: pulls that came due but never started.
    unfinished: pulls in progress; after the test, those that it abandoned.
    peak_concurrency: the most pulls in progress at once; when merged, the sum of the workers' peaks.
    busy_s: the time for which pulls were in progress, summed over the pulls that have ended.
    seconds: the ended pulls again, by the whole seconds since the monotonic time `began`.
    last_start_s, final_answers_s, final_retries_s: when the last pull started, and when each answer to a
    first attempt or to a retry has arrived since then, in seconds since `began`; not merged.
    longest_stall_s, stall_activity: the longest time that the worker spent waiting for any response, and what
    the target's process did meanwhile.
    stalls_s: the length of every such wait that was long enough to matter; not merged.
    is_stalled: whether the last of those waits has not ended; not merged.
    outages: the times during which every pull failed, other than by a timeout; not merged.
    longest_gap_s: the longest time without a response, for whatever reason.
    longest_pause_s: the longest stall of the worker's own event loop.
    cpu_s, wait_s: the worker's own CPU time, and its time spent waiting for a core.
    usage: the target's resource usage at the start and at the latest sample.
    """

    latency_us: defaultdict[str, Histogram] = field(default_factory=lambda: defaultdict(Histogram))
    retried: int = 0
    shed: int = 0
    last_shed_at: float = 0.0
    received: int = 0
    connections: Counter[str] = field(default_factory=Counter)
    errors: Counter[tuple[str, str]] = field(default_factory=Counter)
    generator_late: int = 0
    clients_busy: int = 0
    missed: int = 0
    unfinished: int = 0
    peak_concurrency: int = 0
    busy_s: float = 0.0
    seconds: defaultdict[int, Second] = field(default_factory=lambda: defaultdict(Second))
    began: float = 0.0
    last_start_s: float = 0.0
    final_answers_s: list[float] = field(default_factory=list)
    final_retries_s: list[float] = field(default_factory=list)
    longest_stall_s: float = 0.0
    stall_activity: NodeActivity = "unknown"
    stalls_s: list[float] = field(default_factory=list)
    is_stalled: bool = False
    outages: OutageMeter = field(default_factory=OutageMeter)
    longest_gap_s: float = 0.0
    longest_pause_s: float = 0.0
    elapsed_s: float = 0.0
    cpu_s: float = 0.0
    wait_s: float = 0.0
    usage: tuple[ProcessUsage, ProcessUsage] | None = None

    @property
    def pulls(self) -> int:
        """The number of pulls that got a valid reply."""
        return sum(latency.count for latency in self.latency_us.values())

    def count_start(self, kind: str, now: float = 0.0) -> None:
        """Count a new pull. It is unfinished until `count_answer` or `count_error` is called for it."""
        self.last_start_s = now - self.began
        self.final_answers_s.clear()
        self.final_retries_s.clear()
        self.connections[kind] += 1
        self.unfinished += 1
        if self.unfinished > self.peak_concurrency:
            self.peak_concurrency = self.unfinished

    def count_answer(
        self, kind: str, latency_s: float, now: float = 0.0, *, is_retried: bool = False
    ) -> None:
        """Count an unfinished pull as answered at the monotonic time `now`."""
        latency_us = int(1_000_000 * latency_s)
        self.unfinished -= 1
        if is_retried:
            self.retried += 1
            self.final_retries_s.append(now - self.began)
        else:
            self.final_answers_s.append(now - self.began)
        self.latency_us[kind].record(latency_us)
        self.seconds[int(now - self.began)].latency_us.record(latency_us)

    def count_error(self, kind: str, reason: str, now: float = 0.0) -> None:
        """Count an unfinished pull as failed at the monotonic time `now`."""
        self.unfinished -= 1
        self.errors[kind, reason] += 1
        self.seconds[int(now - self.began)].errors[kind, reason] += 1

    def add(self, other: Tally) -> None:
        """Add the counts of `other`, and keep the longer stall and pause. Other times are not merged."""
        for kind, latency in other.latency_us.items():
            self.latency_us[kind].merge(latency)
        self.retried += other.retried
        self.shed += other.shed
        self.received += other.received
        self.connections += other.connections
        self.errors += other.errors
        self.generator_late += other.generator_late
        self.clients_busy += other.clients_busy
        self.missed += other.missed
        self.unfinished += other.unfinished
        self.peak_concurrency += other.peak_concurrency
        self.busy_s += other.busy_s
        for number, second in other.seconds.items():
            self.seconds[number].add(second)
        self.longest_pause_s = max(self.longest_pause_s, other.longest_pause_s)
        if other.longest_stall_s > self.longest_stall_s:
            self.longest_stall_s = other.longest_stall_s
            self.stall_activity = other.stall_activity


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
