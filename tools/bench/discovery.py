"""Benchmark service discovery: `python -m tools.bench.discovery`.

The cost of an answer should depend on its service, not on the rest of the cluster. So a node that knows only
one service is compared with a node in a large cluster, and with one that has many tombstones. Each figure is
the CPU time of the whole process, which for a drain includes a snapshot. The servers take turns.
"""

import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from statistics import median
from time import monotonic, time

import gevent
from gevent.queue import Queue

from gossip.common.util import terminal
from gossip.common.util.system import raise_open_files_limit
from gossip.lab.load.target import synthetic_members
from gossip.lab.load.usage import read_cpu_s
from tools.bench.discovery_servers import DiscoveryServer, ServiceFleet, run_consul, run_gossipd, wait_until
from tools.bench.rows import BenchRow, alternate, for_manual, format_ms, format_table, row_with_baseline
from tools.bench.servers import run_in_new_process

type _Request = Callable[[DiscoveryServer], object]
_REQUESTS: Mapping[str, _Request] = {
    "SRV": lambda server: server.resolve("s0"),
    "/sd": lambda server: server.fetch("/sd?service=s0"),
    "health": lambda server: server.fetch("/v1/health/service/s0?passing"),
}
_BATCH = 100
_DRAIN_WINDOW_S = 2.0  # long enough for any work that a drain defers
_DRAIN_RATIO_MAX = 3.0  # only the snapshot, which a drain saves, may grow with the cluster
_ANSWER_RATIO_MAX = 1.5  # a cached answer does not depend on the cluster; the margin is for noise
_CONSUL_RATIO_MAX = 0.2  # Consul rebuilds each answer, while a node sends a cached one
_ALONE = "for the service alone"


def measure(instances: int = 100, rounds: int = 9) -> list[BenchRow]:
    """Measure a service of this size among 50, and one of twice the size against Consul."""
    rows = run_in_new_process(_compare_clusters, instances, rounds)
    if shutil.which("consul") is None:
        terminal.print_note("bench: skipping the comparison with Consul, because `consul` is not on PATH")
        return rows
    return rows + run_in_new_process(_compare_with_consul, 2 * instances, rounds)


def _compare_clusters(size: int, rounds: int) -> list[BenchRow]:
    """Compare one service alone, among 49 others, and after the members of 20 others have left."""
    raise_open_files_limit()
    members = synthetic_members(72 * size, int(time()))
    small = ServiceFleet(members[:size], size)
    large = ServiceFleet(members[size : 51 * size], size)
    shrunk = ServiceFleet(members[51 * size :], size)
    crowd = f"among {len(large.members):,} members"
    rows = []
    with run_gossipd(small) as alone, run_gossipd(large) as crowded:
        with run_gossipd(shrunk) as scaled_down:
            shrunk.leave(shrunk.members[size:])
            wait_until(lambda: scaled_down.count("/v1/catalog/nodes") == size + 1, "the members to leave")
            for kind, request in _REQUESTS.items():
                baseline, *others = _measure_requests([alone, crowded, scaled_down], request, rounds)
                for where, costs in zip((crowd, f"with {20 * size:,} tombstones"), others, strict=True):
                    label = f"CPU time for an unchanged {kind} answer about {size} instances, {where}"
                    rows.append(
                        row_with_baseline(label, costs, baseline, format_ms, _ALONE, _ANSWER_RATIO_MAX)
                    )
        with _watch_services(alone, small) as drain_alone, _watch_services(crowded, large) as drain_crowded:
            drains_alone, drains_crowded = alternate(rounds, drain_alone, drain_crowded)
    baseline_costs, baseline_delays = zip(*drains_alone, strict=True)
    drain_costs, delays = zip(*drains_crowded, strict=True)
    label = f"CPU time for a drain in a service of {size} instances, {crowd} with 50 watched services"
    drain = row_with_baseline(label, drain_costs, baseline_costs, format_ms, _ALONE, _DRAIN_RATIO_MAX)
    delay = row_with_baseline("time until a watcher sees a drain", delays, baseline_delays, format_ms, _ALONE)
    return [*rows, drain, for_manual(delay)]


def _compare_with_consul(size: int, rounds: int) -> list[BenchRow]:
    fleet = ServiceFleet(synthetic_members(size, int(time())), size)
    rows = []
    with run_gossipd(fleet) as node, run_consul(fleet.members) as consul:
        for kind in ("SRV", "health"):
            ours, theirs = _measure_requests([node, consul], _REQUESTS[kind], rounds)
            label = f"CPU time for an unchanged {kind} answer about {size} instances"
            rows.append(row_with_baseline(label, ours, theirs, format_ms, "in Consul", _CONSUL_RATIO_MAX))
    return [for_manual(row) for row in rows]


def _measure_requests(
    servers: Sequence[DiscoveryServer], request: _Request, rounds: int
) -> list[list[float]]:
    """Return each server's CPU seconds for the median request of each round.

    A mean would also count bursts of unrelated work, above all the retries of fresh tombstones.
    """

    def measure_batch(server: DiscoveryServer) -> float:
        request(server)
        readings = [read_cpu_s(server.pid)]
        for _ in range(_BATCH):
            request(server)
            readings.append(read_cpu_s(server.pid))
        return median(after - before for before, after in pairwise(readings))

    return alternate(rounds, *(partial(measure_batch, server) for server in servers))


@contextmanager
def _watch_services(
    node: DiscoveryServer, fleet: ServiceFleet
) -> Iterator[Callable[[], tuple[float, float]]]:
    """Watch every service. Yield a function that drains an instance of s0, and returns its cost and delay."""
    instances = iter(fleet.members)
    answered_at: dict[str, Queue] = {name: Queue() for name in fleet.services}

    def watch(service: str) -> None:
        index = ""
        while True:
            index, _ = node.fetch(f"/v1/health/service/{service}?passing&index={index}")
            answered_at[service].put(monotonic())

    def drain() -> tuple[float, float]:
        before = read_cpu_s(node.pid)
        began = monotonic()
        fleet.drain(next(instances))
        delay_s = answered_at["s0"].get(timeout=60) - began
        gevent.sleep(_DRAIN_WINDOW_S)
        return read_cpu_s(node.pid) - before, delay_s

    watchers = [gevent.spawn(watch, name) for name in fleet.services]
    try:
        for times in answered_at.values():
            times.get(timeout=60)
        gevent.sleep(_DRAIN_WINDOW_S)
        yield drain
    finally:
        gevent.killall(watchers)


if __name__ == "__main__":
    terminal.print_lines([format_table(measure())])
