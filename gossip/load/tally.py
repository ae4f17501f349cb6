"""What the clients of a load did, what their errors are called, and what it cost the node."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from ssl import SSLError

from gossip.load.histogram import Histogram
from gossip.load.usage import ProcessUsage
from gossip.net.client import failure_from_error

ERROR_PAUSE_S = 0.01  # don't hammer a target that refuses connections


@dataclass(slots=True)
class Tally:
    """What clients did, by their kinds.

    latency_us: of answered pulls, in microseconds from when each was due.
    quiet_s: the longest time without an answer while pulls were open.
    cpu_s, wait_s: the CPU time that their process used, and how long it waited for a core.
    usage: what the target's process had used when this began, and when it ended.
    """

    latency_us: defaultdict[str, Histogram] = field(default_factory=lambda: defaultdict(Histogram))
    received: int = 0
    connections: Counter[str] = field(default_factory=Counter)
    errors: Counter[tuple[str, str]] = field(default_factory=Counter)
    generator_late: int = 0
    clients_busy: int = 0
    missed: int = 0
    longest_stall_s: float = 0.0
    elapsed_s: float = 0.0
    cpu_s: float = 0.0
    wait_s: float = 0.0
    usage: tuple[ProcessUsage, ProcessUsage] | None = None

    @property
    def pulls(self) -> int:
        return sum(latency.count for latency in self.latency_us.values())

    def add(self, other: Tally) -> None:
        for kind, latency in other.latency_us.items():
            self.latency_us[kind].merge(latency)
        self.received += other.received
        self.connections += other.connections
        self.errors += other.errors
        self.generator_late += other.generator_late
        self.clients_busy += other.clients_busy
        self.missed += other.missed


class BadReply(Exception):
    """The connection ended in order, but the table isn't complete. The text is the reason in one word."""


def error_reason(error: OSError | BadReply) -> str:
    if isinstance(error, BadReply):
        return str(error)
    if isinstance(error, SSLError):
        return f"tls_{error.reason or 'error'}".lower()
    return failure_from_error(error).reason
