"""Detect a node's own problems, and remember when each began.

Most are read from the node when they are asked for. Those that only events reveal, such as a refused peer,
are stored until another event or a timeout ends them. `gossip.commands.own_problems` has the wording.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from gossip.api import Problem, RunningNode
from gossip.commands import own_problems
from gossip.commands.problems import find_host_problems, list_problems, read_alerting_state
from gossip.core import events as ev
from gossip.core.bounded_dict import put_bounded
from gossip.log.daemon_events import ResourceExhaustionBegan, ResourceExhaustionEnded
from gossip.monitoring.health import NodeHealth
from gossip.net.tls.errors import TlsReason
from gossip.net.tls.events import TlsRefused

_REFUSALS_MAX = 5  # any client can cause a refusal
_REFUSAL_TTL_S = 150.0  # a refusal that goes on is reported once a minute
_UNSPECIFIC_REASONS = (TlsReason.HANDSHAKE, TlsReason.NO_ANSWER)  # as after a port scan
_CACHE_S = 60.0  # some conditions, such as the flapping of a check, end without an event


class _Refusal(NamedTuple):
    problem: Problem
    at: float  # in monotonic seconds


class ProblemTracker:
    """Lists one node's own problems. Pass it every event, and call `list_own` at least once per round."""

    def __init__(self, node: RunningNode, health: NodeHealth) -> None:
        self._node = node
        self._health = health
        self._refusals: dict[str, _Refusal] = {}  # by the peer's IP
        self._exhausted: set[str] = set()
        self._began: dict[tuple[str, str], int] = {}  # by kind and subject

    def handle_event(self, event: ev.Event) -> None:
        """Record refused peers and exhausted resources. Never blocks."""
        match event:
            case TlsRefused(client_ip, reason, detail) if reason not in _UNSPECIFIC_REASONS:
                self._record_refusal(client_ip, own_problems.describe_tls_refusal(client_ip, reason, detail))
            case ev.ClientRefused(client_ip, "forged_address", peer) if peer is not None:
                self._record_refusal(peer.host, own_problems.describe_hidden_source(peer, client_ip))
            case ev.MemberAdded(member) | ev.MemberRejoined(member):
                self._refusals.pop(member.host, None)
            case ResourceExhaustionBegan(resource):
                self._exhausted.add(resource)
            case ResourceExhaustionEnded(resource):
                self._exhausted.discard(resource)

    def _record_refusal(self, host: str, problem: Problem) -> None:
        put_bounded(self._refusals, host, _Refusal(problem, time.monotonic()), _REFUSALS_MAX)

    def list_own(self) -> list[Problem]:
        """Return the current problems. Each began at the first of the consecutive calls that found it."""
        now = int(time.time())
        found = {(each.kind, each.subject): each for each in self._detect()}
        self._began = {key: min(now, self._began.get(key, now)) for key in found}
        return [replace(each, since=self._began[key]) for key, each in found.items()]

    def _detect(self) -> Iterator[Problem]:
        """Yield the current problems, without their start times."""
        node = self._node
        yield from self._health.find_readiness_problems()
        if why := self._health.why_unhealthy():
            yield own_problems.describe_internal_error(node.address, why)
        yield from own_problems.describe_faults(node.save_error, node.failing_sinks, node.failing_receivers)
        yield from map(own_problems.describe_exhaustion, sorted(self._exhausted))
        expired_at = time.monotonic() - _REFUSAL_TTL_S
        yield from (each.problem for each in self._refusals.values() if each.at > expired_at)


class ServiceCount(NamedTuple):
    """How many instances a named service has, and how many of them are healthy."""

    name: str
    instances: int
    healthy: int


class CachedProblems:
    """Lists all of a node's problems, but looks at every member only after one of them has changed."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node
        self._version: tuple[object, ...] = ()
        self._host_problems: list[Problem] = []
        self._service_counts: list[ServiceCount] = []

    def list_all(self) -> list[Problem]:
        """Return what `list_problems` does. May yield to other greenlets."""
        self._refresh()
        return list_problems(self._node, self._host_problems)

    def count_instances(self) -> list[ServiceCount]:
        """Return the numbers of instances of each named service. May yield to other greenlets."""
        self._refresh()
        return self._service_counts

    def _refresh(self) -> None:
        node = self._node
        status = node.status()
        version = (node.history.version, status.version, status.policy, int(time.monotonic() / _CACHE_S))
        if version == self._version:
            return
        state = read_alerting_state(node, time.time())
        counts = []
        if status.policy.services:
            from gossip.commands.service_report import report_services

            reports = report_services(state.members, state.tombstones)
            counts = [ServiceCount(each.name, len(each.instances), each.healthy) for each in reports]
        self._host_problems = find_host_problems(state)
        self._service_counts = counts
        self._version = version
