"""Scenarios that disturb all nodes of a settled cluster at once. No node fails, so every death is false.

All systems encrypt. That is gossipd's hardest case, because each probe then costs a TLS handshake.
"""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from math import inf

from gossip.common.util.cores import count_usable_cores
from tests.support.hosts.network import Host, HostNetwork
from tests.support.hosts.scenarios import Measurement
from tests.support.hosts.systems import Gossipd
from tests.support.polling import DEADLINE_S, wait_until
from tools.launcher import launch

# Serf's deaths come late: an unconfirmed suspicion lasts 24 s times log10 of the size, or 55 s at 200 nodes.
_AFTERMATH_S = 60
_SETTLING_S = 30
_BETWEEN_OUTAGES_S = 15
_SAMPLE_S = 30
_QUIET_S = 10
_START_CPU_S = 0.5  # starts are spread out by this time per core
_PAIR_CPU_S = 0.05  # a generous estimate for one node to verify another
_BUSY_LOOP_NICENESS = -15  # 20 below a `LightweightHost`'s node, which then gets about 1% of a core


def short_outages(
    lan: HostNetwork, size: int, times: int, for_s: float, aftermath_s: float = _AFTERMATH_S
) -> list[Measurement]:
    """The switch repeatedly drops all packets for a moment, as during a failover."""
    _start_settled_cluster(lan, lan.add(size))
    began = time.time()
    for pause_s in [_BETWEEN_OUTAGES_S] * (times - 1) + [aftermath_s]:
        lan.start_outage(for_s)
        _watch(lan, for_s + pause_s)
    if times > 1 and isinstance(lan.system, Gossipd):  # a busy host may miss a single outage
        assert lan.observations.count("suspect", since=began), "the outages had no effect"
    return [
        Measurement("false deaths", lan.observations.count("dead", since=began), limit=0),
        Measurement("suspicions", lan.observations.count("suspect", since=began)),
    ]


def cpu_shortage(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """Other processes take most of each core. Only root can give them the priority for that."""
    assert os.geteuid() == 0, "the shortage needs root, to raise the priority of its busy loops"
    _start_settled_cluster(lan, lan.add_lightweight(size))
    began = time.time()
    with _occupied_cores():
        time.sleep(for_s)
    ended = time.time()
    _watch(lan, _AFTERMATH_S)
    requests = []
    if isinstance(lan.system, Gossipd):
        requests.append(_measure_failed_requests(lan))
    else:
        _watch(lan, _SAMPLE_S)  # so that all systems are watched equally long
    return [
        Measurement("false deaths", lan.observations.count("dead", since=began), limit=0),
        Measurement("suspicions", lan.observations.count("suspect", since=began)),
        Measurement("complete and quiet again after", _find_recovery_s(lan, ended), " s", _AFTERMATH_S),
        *requests,
    ]


def _start_settled_cluster(lan: HostNetwork, hosts: Sequence[Host]) -> None:
    options = lan.system.prepare_encryption(lan.home)
    if isinstance(lan.system, Gossipd):
        options += ["--set", "log.repeat_window_s=0"]  # so that every event is logged when it happens
        options += ["--set", "log.levels=pull=debug"]  # routine pulls count as requests too
    cores = count_usable_cores()
    for host in hosts:
        host.run(hosts[0], *options)
        time.sleep(_START_CPU_S / cores)
    deadline_s = DEADLINE_S + len(hosts) ** 2 * _PAIR_CPU_S / cores
    wait_until(lambda: lan.observations.is_complete(lan.running()), "the cluster did not form", deadline_s)
    _watch(lan, _SETTLING_S)


def _watch(lan: HostNetwork, for_s: float) -> None:
    """Keep reading the logs, because Serf's lines are timed when they are read. Fail if a node exits."""
    end = time.monotonic() + for_s
    while time.monotonic() < end:
        lan.observations.read()
        lan.running()
        time.sleep(0.25)


@contextmanager
def _occupied_cores() -> Iterator[None]:
    """Run a busy loop with a high priority on each core. The loops exit with this process."""
    with ExitStack() as stack:
        for core in os.sched_getaffinity(0):
            loop = stack.enter_context(launch(("sh", "-c", "while :; do :; done")))
            stack.callback(loop.kill)
            os.sched_setaffinity(loop.pid, {core})
            os.setpriority(os.PRIO_PROCESS, loop.pid, _BUSY_LOOP_NICENESS)
        yield


def _find_recovery_s(lan: HostNetwork, since: float) -> float:
    """Return the whole seconds from `since` to the last change of a status, such as a suspicion.

    Return infinity if a member is still missing from a list, or if the changes have not stopped.
    """
    last = max((observation.at for observation in lan.observations.find(since=since)), default=since)
    if time.time() - last < _QUIET_S or not lan.observations.is_complete(lan.running()):
        return inf
    return round(last - since)


def _measure_failed_requests(lan: HostNetwork) -> Measurement:
    """Measure the share of gossipd's requests that fail in the next `_SAMPLE_S`."""
    offsets = {log: log.stat().st_size for host in lan.hosts for log in host.home.glob("*.log")}
    _watch(lan, _SAMPLE_S)
    lines = b"".join(log.read_bytes()[offset:] for log, offset in offsets.items())
    failed = lines.count(b'"event":"pull_failed"')
    total = failed + lines.count(b'"event":"pull_finished"')
    what = f"requests that fail {_AFTERMATH_S} to {_AFTERMATH_S + _SAMPLE_S} s afterwards, of {total:,}"
    return Measurement(what, 100 * failed / total if total else inf, "%", 5)
