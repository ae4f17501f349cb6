"""Try each service's fallback check on healthy instances, because otherwise its first run is in an outage.

An application may refuse its own IP as the Host header, or a firewall may admit only the load balancer's
other address. The hosts' own checks pass all the same. A rehearsal changes no answer of service discovery.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

import gevent
from gevent.event import Event as Flag
from gevent.lock import Semaphore

from gossip.common.util.child_process import SpawnResourceError
from gossip.common.util.slices import enable_time_slicing
from gossip.core.views.fallback import FallbackFailure
from gossip.core.wire.address import Address
from gossip.features.checks.runner import run_fallback_check
from gossip.server.api import Problem
from gossip.server.directory import Directory, Index
from gossip.server.problems.own_problems import describe_broken_fallback

if TYPE_CHECKING:
    from gossip.common.presentation.service_report import InstanceReport

_INTERVAL_S: Final = 600.0
_PARTIAL_FAILURE_S: Final = 30.0  # `services` shows a failure until the next attempt
_RETRY_S: Final = 5.0  # while the check is broken
_INSTANCES_MAX: Final = 3  # the check is broken if this many fail it


class RehearsingNode(Protocol):
    """What a rehearsal needs of the daemon."""

    @property
    def address(self) -> Address: ...
    @property
    def directory(self) -> Directory: ...
    @property
    def report_exhaustion(self) -> Callable[[str], None]: ...


class Rehearsal:
    """Tries the check `url` of one service in the background until `close`.

    failures: the instances that failed the latest attempt.
    problem: set while the check is broken.
    """

    def __init__(self, node: RehearsingNode, service: str, url: str, timeout_s: float) -> None:
        self._node = node
        self._service = service
        self._url = url
        self._timeout_s = timeout_s
        self.failures: Sequence[FallbackFailure] = []
        self.problem: Problem | None = None
        self._lock = Semaphore()
        self._needs_retry = Flag()
        self._greenlet = gevent.spawn(self._run)

    def close(self) -> None:
        self._greenlet.kill(block=False)

    def set_url(self, url: str) -> None:
        """Try a changed check soon. Until then, a problem of the earlier one stays."""
        if url != self._url:
            self._url = url
            self._needs_retry.set()

    def _run(self) -> None:
        enable_time_slicing()
        while True:
            changed = self._node.directory.watch((Index.SERVICE, self._service))
            instances = self.try_now()
            awaited = [self._needs_retry]  # which an attempt for `doctor` may set too
            if not self._drop_own(instances):
                awaited.append(changed)
            gevent.wait(awaited, _INTERVAL_S, count=1)
            if self._needs_retry.is_set():
                gevent.sleep(_PARTIAL_FAILURE_S if self.failures and not self.problem else _RETRY_S)

    def try_now(self) -> Sequence[InstanceReport]:
        """Try the check on one instance after another until one passes. Return those that it had chosen."""
        with self._lock:
            self._needs_retry.clear()
            instances = self._choose_instances()
            try:
                self._record(self._find_failures(instances), len(instances))
            except SpawnResourceError as missing:  # a local problem, which says nothing about the check
                self._node.report_exhaustion(missing.resource)
                self._needs_retry.set()
            return instances

    def _record(self, failures: Sequence[FallbackFailure], chosen: int) -> None:
        self.failures = failures
        if failures:
            self._needs_retry.set()
        if failures and len(failures) == chosen:
            self.problem = describe_broken_fallback(self._service, self._url, failures[0].reason)
        else:
            self.problem = None

    def _drop_own(self, instances: Sequence[InstanceReport]) -> list[InstanceReport]:
        return [each for each in instances if each.member != str(self._node.address)]

    def _choose_instances(self) -> list[InstanceReport]:
        """Return the first healthy instances. Those of this host count only if no other host has one."""
        directory = self._node.directory
        service = directory.policy.find_service(self._service)
        instances = () if service is None else directory.report_service(service).instances
        healthy = [each for each in instances if each.health == "healthy"]
        return (self._drop_own(healthy) or healthy)[:_INSTANCES_MAX]

    def _find_failures(self, instances: Sequence[InstanceReport]) -> list[FallbackFailure]:
        """Return the failures before the first success. Raises SpawnResourceError."""
        failures = []
        for each in instances:
            reason = run_fallback_check(self._url, Address.parse(each.address), self._timeout_s)
            if reason is None:
                break
            failures.append(FallbackFailure(each.name, each.member, each.address, reason))
        return failures
