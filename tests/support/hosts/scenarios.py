"""Fault scenarios for real nodes on test hosts. Each returns measurements together with their limits.

The tests run the scenarios with a few hosts, and `make hosts` runs them with many. A limit in seconds follows
from the protocol's timers: 3 s allow for one tick, 5 s also for a request after it, and 1 s for no tick.
A time that depends on the processor is compared with a floor, or with Serf, in the same run.
"""

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import pairwise
from math import inf
from pathlib import Path
from statistics import median
from typing import NamedTuple

from gossip.common.util.cores import count_usable_cores
from gossip.core.settings import Settings
from gossip.lab.load.usage import read_usage
from tests.support.hosts.network import Host, HostNetwork
from tests.support.hosts.systems import PORT
from tests.support.polling import poll, wait_until
from tests.support.processes import DEADLINE_S

_TIMEOUT_FACTOR = 4  # a scenario waits this many times as long as its limit
_MASS_START_TIMEOUT_S, _SETTLING_S, _SAMPLE_S = 300, 15, 5
_MASS_START_RATIO = 1.5  # the floor omits heartbeats, rounds, and the reading of the logs
_DETECTION_S = 15  # as ARCHITECTURE.md promises


class Measurement(NamedTuple):
    """A measured value, and the highest acceptable value. With `must_match_serf`, that is Serf's."""

    what: str
    value: float
    unit: str = ""
    limit: float = inf
    must_match_serf: bool = False

    def __str__(self) -> str:
        return f"{self.what}: {self.text()}"

    def text(self) -> str:
        """Format the value with three significant digits, such as `1.91 s` or `5,820`."""
        rounded = float(f"{self.value:.3g}")
        return f"{rounded:,g}{self.unit}" if self.value < inf else "timed out"


type HostScenario = Callable[..., Sequence[Measurement]]


def _measure_convergence(
    what: str, lan: HostNetwork, since: float, most_s: float, within_s: float = 0.0
) -> Measurement:
    """Measure the seconds from `since` until all running nodes see each other as alive."""
    poll(lan.all_agree, within_s or _TIMEOUT_FACTOR * most_s)
    return Measurement(what, max(0.0, lan.observations.converged_at(lan.running()) - since), " s", most_s)


def _wait_for_status(lan: HostNetwork, what: str, observers: Sequence[Host], members: Sequence[Host]) -> None:
    pairs = [(one.address, other.address) for one in observers for other in members if one != other]

    def is_reached() -> bool:
        return all(lan.observations.get_status(*pair) == what for pair in pairs)

    # Serf's lines are timed when they are read, and one long poll would read them up to half a second late.
    assert any(poll(is_reached, 1) for _ in range(int(DEADLINE_S))), lan.observations.format_summary()


def mass_start(lan: HostNetwork, size: int, within_s: float) -> list[Measurement]:
    """Many nodes start in quick succession, enough to overload the test host."""
    *hosts, latecomer, loner = lan.add_lightweight(size + 2)
    start_cpu_s = _measure_cpu_s(lan, lambda: loner.run(loner))
    loner.kill()
    began = time.time()
    busy_s = _busy_s()
    with _raised_priority():
        for nth, host in enumerate(hosts):
            time.sleep(max(0.0, began + nth * within_s / size - time.time()))
            host.run(hosts[0])
    last = time.time()
    poll(lan.all_agree, _MASS_START_TIMEOUT_S)
    converged_at = lan.observations.converged_at(lan.running())
    used_s = _read_cpu_s(lan)
    others = (_busy_s() - busy_s - used_s) / (time.time() - began)

    # The floor is the CPU time of the same joins, one at a time. The average join meets half of the cluster.
    time.sleep(_SETTLING_S)
    idle_cpu_s = _measure_cpu_s(lan, lambda: None)
    join_cpu_s = _measure_cpu_s(lan, lambda: latecomer.run(hosts[0])) - idle_cpu_s - start_cpu_s
    floor_s = max(within_s, size * (start_cpu_s + join_cpu_s / 2) / count_usable_cores())
    return [
        Measurement("time to start all nodes", last - began, " s"),
        Measurement("false deaths", lan.observations.count("dead"), limit=0),
        Measurement("suspicions", lan.observations.count("suspect")),
        Measurement(
            "convergence after the first start", converged_at - began, " s", _MASS_START_RATIO * floor_s
        ),
        Measurement("CPU of a node", used_s / size, " s"),
        Measurement("CPU of a start", start_cpu_s, " s"),
        Measurement("CPU of all nodes for one more join", join_cpu_s, " s"),
        Measurement("cores that the idle nodes kept busy", idle_cpu_s / _SAMPLE_S),
        Measurement("cores that other programs kept busy", others),
    ]


def _measure_cpu_s(lan: HostNetwork, act: Callable[[], None]) -> float:
    """Return the CPU time that all nodes together use in the `_SAMPLE_S` after `act`."""
    before_s = _read_cpu_s(lan)
    act()
    time.sleep(_SAMPLE_S)
    return _read_cpu_s(lan) - before_s


def _read_cpu_s(lan: HostNetwork) -> float:
    return sum(usage.cpu_s for host in lan.hosts if host.node and (usage := read_usage(host.node.pid)))


@contextmanager
def _raised_priority() -> Iterator[None]:
    """Raise this process's scheduling priority for the block, if permitted."""
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    with suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, usual - 5)
    yield
    os.setpriority(os.PRIO_PROCESS, 0, usual)


def _busy_s() -> float:
    """Return for how long all cores together have been busy."""
    user, nice, system, _idle, _waiting, *rest = Path("/proc/stat").read_text().split("\n")[0].split()[1:9]
    return sum(map(int, (user, nice, system, *rest))) / os.sysconf("SC_CLK_TCK")


def half_partitioned(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """Half of the hosts are partitioned until each half has declared the other dead."""
    hosts = lan.start(size)
    some, others = hosts[: size // 2], hosts[size // 2 :]
    began = time.monotonic()
    lan.partition(some, others)
    _wait_for_status(lan, "dead", some, others)
    _wait_for_status(lan, "dead", others, some)
    time.sleep(max(0.0, began + for_s - time.monotonic()))
    return [_measure_convergence("convergence after the partition heals", lan, lan.heal(), 5)]


def port_opened_late(lan: HostNetwork, size: int, after_s: float) -> list[Measurement]:
    """A newcomer's port is opened only some time after it joined."""
    hosts = lan.start(size)
    (newcomer,) = lan.add(1)
    lan.drop(targets=[newcomer], what=f"tcp dport {PORT}")
    newcomer.run(hosts[0])
    _wait_for_status(lan, "alive", [newcomer], hosts)
    time.sleep(after_s)
    assert not lan.observations.find("alive", members=[newcomer.address]), (
        "the node was listed although no peer can connect to it"
    )
    return [_measure_convergence("convergence after the port opens", lan, lan.heal(), 5)]


def skewed_clock(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """A newcomer's clock is an hour ahead, and is set right later."""
    hosts = lan.start(size)
    (newcomer,) = lan.add(1)
    http = f"{newcomer.ip}:8080"
    newcomer.run(hosts[0], "--set", f"http.listen={http}", ahead_s=3600)
    wait_until(lambda: newcomer.fetch(f"http://{http}/healthz") != "", lan.observations.format_summary)
    is_named = poll(lambda: "clock" in newcomer.fetch(f"http://{http}/readyz"), for_s)
    assert not lan.observations.find("alive", members=[newcomer.address]), (
        "the node was listed although its clock is wrong"
    )
    newcomer.set_clock(0)
    return [
        Measurement("nodes that report ready despite a wrong clock", not is_named, limit=0),
        _measure_convergence("convergence after the clock is corrected", lan, time.time(), 5),
    ]


def distant_site(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """A third of all hosts are in a site 200 ms away, and all use TLS; nothing is wrong."""
    hosts = lan.add(size)
    lan.add_latency(hosts[-(size // 3) :], 0.1)
    encrypted = lan.system.prepare_encryption(lan.home)
    for host in hosts:
        host.run(hosts[0], *encrypted)
    lan.wait_all_agree()
    began = time.time()
    time.sleep(for_s)
    return [
        Measurement(f"suspicions in {for_s:g} s", lan.observations.count("suspect", since=began), limit=0)
    ]


def one_broken_link(lan: HostNetwork, size: int, within_s: float) -> list[Measurement]:
    """Two hosts can't reach each other, but all others reach both.

    Unless the two share a stream, a node notices that only when it pulls from the other. It pulls from all
    members in a new random order in each cycle, so `within_s` counts from the end of the second cycle.
    """
    within_s += 2 * size * Settings().gossip.interval_s
    lan.add_hooks("member-failed")
    *_, one, other = lan.start(size)
    lan.partition([one], [other])
    poll(lambda: lan.observations.count("dead") > 0 or "unreachable" in one.get_member_row(other), within_s)
    return [
        Measurement("false deaths", lan.observations.count("dead"), limit=0),
        Measurement("hooks that ran", len(lan.hooks()), limit=0),
        Measurement(
            "nodes that fail to report `unreachable`", "unreachable" not in one.get_member_row(other), limit=0
        ),
    ]


def frozen_process(lan: HostNetwork, size: int, rested_s: float) -> list[Measurement]:
    """In an idle cluster, a process pauses until all consider it dead, and then resumes."""
    *others, frozen = lan.start(size)
    time.sleep(rested_s)
    verdicts = _freeze(lan, others, [frozen])
    thawed = time.time()
    frozen.thaw()
    return [*verdicts, _measure_convergence("convergence after it resumes", lan, thawed, 1, 20)]


def frozen_quarter(lan: HostNetwork, size: int, rested_s: float) -> list[Measurement]:
    """A quarter of the processes pause at once, so some nodes lose all the neighbours that they dialled."""
    hosts = lan.start(size)
    time.sleep(rested_s)
    return _freeze(lan, hosts[: -(size // 4)], hosts[-(size // 4) :])


def _freeze(lan: HostNetwork, observers: Sequence[Host], frozen: Sequence[Host]) -> list[Measurement]:
    """Pause some processes, and measure when each observer has declared them all dead."""
    began = time.time()
    for host in frozen:
        host.freeze()
    _wait_for_status(lan, "dead", observers, frozen)
    deaths = lan.observations.find("dead", members=[host.address for host in frozen], since=began)
    last_s = {death.observer: death.at - began for death in deaths}.values()
    return [
        Measurement("declared dead by all nodes", max(last_s), " s", _DETECTION_S, must_match_serf=True),
        Measurement(
            "the last node's time, relative to the median", max(last_s) / median(last_s), " times", 1.3
        ),
    ]


def offline_host(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """A host loses its network until it and all others have declared each other dead."""
    lan.add_hooks("member-failed")
    *others, offline = lan.start(size)
    began = time.monotonic()
    lan.partition([offline])
    _wait_for_status(lan, "dead", others, [offline])
    _wait_for_status(lan, "dead", [offline], others)
    time.sleep(max(0.0, began + for_s - time.monotonic()))
    back = _measure_convergence("convergence after it returns", lan, lan.heal(), 3, 40)
    own = [observer for observer, _, _ in lan.hooks() if observer == offline.address]
    return [back, Measurement("`member-failed` hooks on that host", len(own), limit=0)]


def lossy_host(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """A fifth of all packets from and to one host are lost."""
    hosts = lan.start(size)
    lan.add_packet_loss(hosts[-1:], 0.2)
    time.sleep(for_s)
    return [Measurement(f"false deaths in {for_s:g} s", lan.observations.count("dead"), limit=0)]


def overloaded_host(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """One node gets CPU time only occasionally, and replies late."""
    *_, busy = lan.start(size)
    began = time.time()
    while time.time() < began + for_s:
        busy.freeze()
        time.sleep(1)
        busy.thaw()
        time.sleep(0.25)
    return [
        Measurement(f"false deaths in {for_s:g} s", lan.observations.count("dead", since=began), limit=0),
        Measurement("suspicions", lan.observations.count("suspect", since=began)),
    ]


def two_barely_reachable(lan: HostNetwork, size: int, for_s: float) -> list[Measurement]:
    """Four fifths of what two hosts send are lost."""
    *others, one, other = lan.start(size)
    began = time.time()
    lan.drop(sources=[one, other], share=0.8)
    time.sleep(for_s)
    changes = _count_status_changes(lan, others, [one, other], began)
    return [
        Measurement(f"status changes per observer and host in {for_s:g} s", changes, limit=1),
        _measure_convergence("convergence after the loss ends", lan, lan.heal(), 1, 20),
    ]


def _count_status_changes(
    lan: HostNetwork, observers: Sequence[Host], members: Sequence[Host], since: float
) -> float:
    """Return the mean number of changes between alive and dead per observer and member."""
    changes = 0
    for observer in observers:
        for member in members:
            facts = lan.observations.find(members=[member.address], observers=[observer.address], since=since)
            observed = [
                "alive",
                *(observation.status for observation in facts if observation.status in ("alive", "dead")),
            ]
            changes += sum(before != after for before, after in pairwise(observed))
    return changes / len(observers) / len(members)


def two_flapping(lan: HostNetwork, size: int, times: int, for_s: float) -> list[Measurement]:
    """Two hosts alternate between receiving nothing and working normally."""
    lan.add_hooks("member-failed", "member-join")
    *others, one, other = lan.start(size)
    wait_until(lambda: len(lan.hooks()) >= size * (size - 1), lambda: str(lan.hooks()))
    before = len(lan.hooks())
    for _ in range(times):
        lan.drop(targets=[one, other])
        time.sleep(for_s)
        lan.heal()
        time.sleep(for_s)
    healthy, deaf = ({host.address for host in hosts} for hosts in (others, (one, other)))
    ran = [who for who, _, whom in lan.hooks()[before:] if who in healthy and whom in deaf]
    return [
        Measurement(f"hooks per observer and host in {times} cycles", len(ran) / len(others) / 2, limit=4)
    ]
