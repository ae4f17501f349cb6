"""Real nodes behind the interface of `gossip.testing.World`, so that the same tests run against both."""

import json
import os
import signal
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from itertools import permutations
from typing import Any

from gossip import Cluster, Member, NodeGone
from gossip.common.util.program import FROM_PYTHON_OPTION
from tests.support.hosts.network import Host, HostNetwork
from tests.support.library import FAST_DETECTION
from tests.support.polling import wait_until


class RealWorld:
    """A World whose nodes are real processes on loopback. `end` closes them."""

    def __init__(self, end: ExitStack) -> None:
        self._end = end
        self._living: list[Cluster] = []

    def join(
        self,
        name: str = "",
        *,
        tags: Mapping[str, str] | None = None,
        settings: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> Cluster:
        join = [other.address for other in self._living]
        made = Cluster(join, name=name, tags=tags, settings=settings)
        self._living.append(self._end.enter_context(made))
        self._wait_for_all()
        return made

    def kill(self, program: Cluster) -> None:
        self._signal(program, signal.SIGKILL)
        self._living.remove(program)
        self._wait(lambda: all(program.address not in health_seen_by(other) for other in self._living))

    def suspect(self, program: Cluster) -> None:
        self._signal(program, signal.SIGSTOP)
        others = [other for other in self._living if other is not program]
        self._wait(lambda: all(health_seen_by(other).get(program.address) == "suspect" for other in others))

    def heal(self) -> None:
        for program in self._living:
            self._signal(program, signal.SIGCONT)
        self._wait_for_all()

    def _wait_for_all(self) -> None:
        pairs = [*permutations(self._living, 2)]
        self._wait(lambda: all(is_healthy(*pair) for pair in pairs))

    def _signal(self, program: Cluster, number: signal.Signals) -> None:
        assert program.session.process is not None
        os.kill(program.session.process.pid, number)

    def _wait(self, condition: Callable[[], bool]) -> None:
        wait_until(condition, lambda: f"{[*map(health_seen_by, self._living)]}")


class WorldOfHosts(RealWorld):
    """A World whose nodes each run on their own virtual host, so that the network can be partitioned."""

    def __init__(self, end: ExitStack, lan: HostNetwork) -> None:
        super().__init__(end)
        self._lan = lan
        self._hosts: dict[str, Host] = {}

    def join(self, name: str = "", **_: object) -> Cluster:
        (host,) = self._lan.add(1)
        host.run(self._lan.hosts[0], "--name", name, f"{FROM_PYTHON_OPTION}={json.dumps(FAST_DETECTION)}")
        attached = list[Cluster]()

        def is_attached() -> bool:
            with suppress(NodeGone):
                attached.append(self._end.enter_context(Cluster.attach(str(host.control))))
            return bool(attached)

        wait_until(is_attached, f"the node of {host}")
        (made,) = attached
        self._hosts[made.address] = host
        self._living.append(made)
        self._wait_for_all()
        return made

    def cut(self, one: Cluster, other: Cluster) -> None:
        self._lan.partition([self._hosts[one.address]], [self._hosts[other.address]])
        self._wait(lambda: all(has_detected_unreachable(*pair) for pair in permutations((one, other))))

    def heal(self) -> None:
        self._lan.heal()
        self._wait_for_all()


def health_seen_by(program: Cluster) -> dict[str, str]:
    """Return the `health` of each member by address, as `program` sees it."""
    return {member.address: member.health for member in program.members()}


def member_seen_by(program: Cluster, other: Cluster) -> Member | None:
    """Return `other`'s Member as `program` sees it, or None."""
    return next((member for member in program.members() if member.address == other.address), None)


def is_healthy(program: Cluster, other: Cluster) -> bool:
    """Return whether `program` sees `other` as `ok` and directly reachable."""
    found = member_seen_by(program, other)
    return found is not None and found.health == "ok" and found.unreachable_s is None


def has_detected_unreachable(program: Cluster, other: Cluster) -> bool:
    """Return whether `program` sees `other` as unreachable, or no longer as a member."""
    found = member_seen_by(program, other)
    return found is None or found.unreachable_s is not None
