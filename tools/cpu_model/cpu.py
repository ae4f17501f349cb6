"""CPU time: simulated nodes that share some cores, and that may be throttled or paused.

Without a limit, a simulated node handles everything in no time, so no load can slow it down. With one, each
handler and each step of a connection (`handshakes.py`) is a job. A node runs its jobs in order, like an event
loop, and the cores serve the nodes that have jobs round-robin, like the kernel's scheduler. A job is executed
even if its client has given up in the meantime. That wasted work is what lets overload feed itself.

A quota works as in a Linux cgroup: the node runs at full speed until it has used its share of a period of
100 ms, and then not at all until the next period.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from gossip.core.wire.address import Address
from gossip.lab.sim.clock import Scheduler

_TIME_SLICE_S = 0.003
_QUOTA_PERIOD_S = 0.1


class CpuLimit(NamedTuple):
    """The number of cores that all nodes share, and what each kind of work costs in CPU seconds."""

    cores: int = 2
    handshake_s: float = 0.003  # on each end of a connection
    handler_s: float = 0.0002  # a timer, a reply, or a read from a stream
    line_s: float = 0.00005  # each line of a reply
    start_s: float = 0.3
    accept_s: float = 0.0003  # each inbound connection
    drop_s: float = 0.00013  # the part of that which is spent even on a TLS client that has given up
    shed_s: float = 0.0002  # declining a handshake and logging that


@dataclass(slots=True)
class _Quota:
    per_period_s: float
    left_s: float = 0.0
    period_ends_at: float = 0.0


class _Job(NamedTuple):
    cost_s: float
    done: Callable[[], None]


class SharedCpus:
    """Run the jobs of all nodes within a `CpuLimit`. `used_s` is the CPU time that each node has used."""

    def __init__(self, scheduler: Scheduler, limit: CpuLimit) -> None:
        self.limit = limit
        self.used_s: defaultdict[Address, float] = defaultdict(float)
        self._scheduler = scheduler
        self._idle_cores = limit.cores
        self._jobs: dict[Address, deque[_Job]] = {}  # of the nodes that are running, runnable or stalled
        self._runnable: deque[Address] = deque()
        self._stalled: set[Address] = set()  # nodes that have jobs, but are paused or throttled
        self._paused: set[Address] = set()
        self._quotas: dict[Address, _Quota] = {}

    def run(self, node: Address, cost_s: float, done: Callable[[], None]) -> None:
        """Queue `cost_s` of work for a node, and call `done` when the work is finished."""
        jobs = self._jobs.get(node)
        if jobs is not None:
            jobs.append(_Job(cost_s, done))
            return
        self._jobs[node] = deque([_Job(cost_s, done)])
        self._runnable.append(node)
        self._dispatch()

    def extend_job(self, node: Address, cost_s: float, done: Callable[[], None]) -> None:
        """Like `run`, but ahead of the node's other jobs. Call it only from the `done` of its last job."""
        self._jobs[node].appendleft(_Job(cost_s, done))

    def set_quota(self, node: Address, share: float | None) -> None:
        """Limit a node to this share of one core, or lift the limit with None."""
        if share is None:
            self._quotas.pop(node, None)
        else:
            self._quotas[node] = _Quota(share * _QUOTA_PERIOD_S)

    def pause(self, node: Address) -> None:
        """Start none of a node's jobs until `resume`."""
        self._paused.add(node)

    def resume(self, node: Address) -> None:
        """End a node's pause."""
        self._paused.discard(node)
        self._requeue(node)

    def _requeue(self, node: Address) -> None:
        """Make a node runnable again if it was stalled."""
        if node in self._stalled:
            self._stalled.remove(node)
            self._runnable.append(node)
            self._dispatch()

    def _dispatch(self) -> None:
        """Give each idle core to the node that has waited longest."""
        while self._idle_cores and self._runnable:
            node = self._runnable.popleft()
            slice_s = self._grant_slice_s(node)
            if slice_s > 0:
                self._idle_cores -= 1
                self._work(node, slice_s)
            else:
                self._stalled.add(node)

    def _grant_slice_s(self, node: Address) -> float:
        """Return how long a node may run now. If its quota is used up, requeue it for the next period."""
        if node in self._paused:
            return 0.0
        quota = self._quotas.get(node)
        if quota is None:
            return _TIME_SLICE_S
        if self._scheduler.now >= quota.period_ends_at:
            quota.period_ends_at = self._scheduler.now + _QUOTA_PERIOD_S
            quota.left_s = quota.per_period_s
        if quota.left_s <= 0:
            self._scheduler.call_at(quota.period_ends_at, lambda: self._requeue(node))
        return min(_TIME_SLICE_S, quota.left_s)

    def _work(self, node: Address, slice_s: float) -> None:
        """Work on a node's first job for at most `slice_s`, then continue or release the core."""
        jobs = self._jobs[node]
        job = jobs[0]
        spent_s = min(job.cost_s, slice_s)

        def finish() -> None:
            self.used_s[node] += spent_s
            if node in self._quotas:
                self._quotas[node].left_s -= spent_s
            if spent_s < job.cost_s:
                jobs[0] = _Job(job.cost_s - spent_s, job.done)
            else:
                jobs.popleft()
                job.done()
            if jobs and spent_s < slice_s and node not in self._paused:
                self._work(node, slice_s - spent_s)
                return
            if jobs:
                self._runnable.append(node)
            else:
                del self._jobs[node]
            self._idle_cores += 1
            self._dispatch()

        self._scheduler.call_at(self._scheduler.now + spent_s, finish)
