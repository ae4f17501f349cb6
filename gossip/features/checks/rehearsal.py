"""Try each service's fallback check on healthy instances, because otherwise its first run is in an outage.

An application may refuse its own IP as the Host header, or a firewall may admit only the load balancer's
other address. The hosts' own checks pass all the same. A rehearsal changes no answer of service discovery.

The periodic rehearsal stops at the first success, which is cheap and shows that the check can work. `doctor`
also tries the other instances, to find a single one that this host cannot reach.

A `tcp://` check is not repeated where it has passed, so that a database does not ban this host. A firewall
rule that is added later therefore goes unnoticed.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

import gevent
from gevent.event import Event as Flag
from gevent.lock import Semaphore

from gossip.common.config.checks import parse_fallback_check
from gossip.common.util.child_process import SpawnResourceError
from gossip.common.util.slices import enable_time_slicing
from gossip.core.bounded_dict import put_bounded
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
ALL_INSTANCES_MAX: Final = 100  # what `try_all` tries of one service
_STAGGER_S: Final = 0.002
_PASSED_MAX: Final = 10_000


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
        self._passed: dict[tuple[str, str], None] = {}  # where this URL has passed; see `_identify`
        self._lock = Semaphore()
        self._needs_retry = Flag()
        self._greenlet = gevent.spawn(self._run)

    def close(self) -> None:
        self._greenlet.kill(block=False)

    def set_url(self, url: str) -> None:
        """Try a changed check soon. Until then, a problem of the earlier one stays."""
        if url != self._url:
            self._url = url
            self._passed = {}
            self._needs_retry.set()

    def _run(self) -> None:
        enable_time_slicing()
        while True:
            changed = self._node.directory.watch((Index.SERVICE, self._service))
            with self._lock:
                instances = self._list_healthy()
                self._try_first(instances)
            awaited = [self._needs_retry]  # which an attempt for `doctor` may set too
            if not self._drop_own(instances):
                awaited.append(changed)
            gevent.wait(awaited, _INTERVAL_S, count=1)
            if self._needs_retry.is_set():
                gevent.sleep(_PARTIAL_FAILURE_S if self.failures and not self.problem else _RETRY_S)

    def try_all(self, slots: Semaphore) -> Sequence[FallbackFailure]:
        """Try the check on the healthy instances, and return those that fail. Each run takes one of `slots`.

        Only the first instances decide whether the check is broken, as in the periodic rehearsal.
        """
        with self._lock:
            instances = self._list_healthy()
            tried = self._try_first(instances)
            if tried:
                # Of too many instances, a new one is the most likely to fail.
                others = sorted(instances[tried:], key=lambda each: self._identify(each) in self._passed)
                failures = self._try_concurrently(others[: ALL_INSTANCES_MAX - tried], slots)
                self.failures = [*self.failures, *failures]
                if self.failures:
                    self._needs_retry.set()
            return self.failures

    def _try_first(self, instances: Sequence[InstanceReport]) -> int:
        """Try the first instances in turn until one passes, and record the result. Return how many ran."""
        self._needs_retry.clear()
        chosen = instances[:_INSTANCES_MAX]
        failures = []
        try:
            for instance in chosen:
                if (failure := self._try_instance(instance)) is None:
                    break
                failures.append(failure)
        except SpawnResourceError as missing:  # a local problem, which says nothing about the check
            self._node.report_exhaustion(missing.resource)
            self._needs_retry.set()
            return 0
        self._record(failures, len(chosen))
        return min(len(failures) + 1, len(chosen))

    def _try_concurrently(
        self, instances: Sequence[InstanceReport], slots: Semaphore
    ) -> list[FallbackFailure]:
        def run(instance: InstanceReport) -> FallbackFailure | None:
            try:
                with slots:
                    return self._try_instance(instance)
            except SpawnResourceError as missing:
                self._node.report_exhaustion(missing.resource)
                return None

        runs = []
        for instance in instances:
            runs.append(gevent.spawn(run, instance))
            # Loading a `#ca=` file can take 35 ms. If all runs did that at once, the first would time out.
            gevent.sleep(_STAGGER_S)
        return [failure for each in runs if (failure := each.get())]

    def _try_instance(self, instance: InstanceReport) -> FallbackFailure | None:
        """Run the check on an instance. Return None if it passes. Raises SpawnResourceError."""
        key = self._identify(instance)
        passed = self._passed  # a reload may replace it while the check runs
        # MySQL and MariaDB ban a host after 100 connections in a row that end before the login.
        if key in passed and parse_fallback_check(self._url).kind == "tcp":
            return None
        reason = run_fallback_check(self._url, Address.parse(instance.address), self._timeout_s)
        if reason is not None:
            return FallbackFailure(instance.name, instance.member, instance.address, reason)
        put_bounded(passed, key, None, _PASSED_MAX)
        return None

    def _identify(self, instance: InstanceReport) -> tuple[str, str]:
        """Return the check's target, and the host's name, because a new host may get a former one's IP."""
        return parse_fallback_check(self._url, Address.parse(instance.address)).target, instance.name

    def _record(self, failures: Sequence[FallbackFailure], chosen: int) -> None:
        self.failures = failures
        if failures:
            self._needs_retry.set()
        if failures and len(failures) == chosen:
            if self.problem is None:  # an older success must not end it, as when a drained host returns
                self._passed = {}
            self.problem = describe_broken_fallback(self._service, self._url, failures[0].reason)
        else:
            self.problem = None

    def _drop_own(self, instances: Sequence[InstanceReport]) -> list[InstanceReport]:
        return [each for each in instances if each.member != str(self._node.address)]

    def _list_healthy(self) -> list[InstanceReport]:
        """Return the healthy instances. Those of this host count only if no other host has one."""
        directory = self._node.directory
        service = directory.policy.find_service(self._service)
        instances = () if service is None else directory.report_service(service).instances
        healthy = [each for each in instances if each.health == "healthy"]
        return self._drop_own(healthy) or healthy
