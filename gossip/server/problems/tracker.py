"""Detect a node's own problems, and remember when each began.

Most are read from the node when they are asked for. Those that only events reveal, such as a refused peer,
are stored until another event or a timeout ends them. `gossip.server.problems.own_problems` has the wording,
and `tests/support/log/problem_events.py` lists which events open a problem.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import starmap
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.bounded_dict import put_bounded
from gossip.core.wire.address import Address, is_loopback
from gossip.core.wire.messages import describe_cluster_mismatch
from gossip.server.api import Problem, RunningNode
from gossip.server.log.daemon_events import ResourceExhaustionBegan, ResourceExhaustionEnded
from gossip.server.net.tls.errors import TlsReason
from gossip.server.net.tls.events import (
    TlsCertificate,
    TlsRefused,
    TlsReloadFailed,
)
from gossip.server.problems import own_problems
from gossip.server.problems.readiness import Readiness

_REPORTS_MAX = 5  # of one kind; any client can cause a refusal
_RECURRENCE_S = 150.0  # a failure that goes on is reported at least once a minute
_UNSPECIFIC_REASONS = (TlsReason.HANDSHAKE, TlsReason.NO_ANSWER)  # as after a port scan
_REFUSED_BY_PEER = (TlsReason.REJECTED, TlsReason.REJECTED_AS_REVOKED)
_SAME_CAUSE: Mapping[str, str] = {TlsReason.PLAIN_CLIENT: TlsReason.PLAIN_PEER}  # inbound, and outbound


class _Report(NamedTuple):
    """A problem that an event revealed. It ends by itself at `until`, in monotonic seconds."""

    problem: Problem
    until: float


class ProblemTracker:
    """Lists one node's own problems. Pass it every event, and call `list_own` at least once per round.

    `find_more` returns the problems that the node's optional features detect themselves.
    """

    def __init__(
        self, node: RunningNode, readiness: Readiness, find_more: Callable[[], Iterable[Problem]] = tuple
    ) -> None:
        self._node = node
        self._readiness = readiness
        self._find_more = find_more
        self._refusals: dict[str, _Report] = {}  # by the peer's IP
        self._refused_by: dict[Address, _Report] = {}
        self._hooks: dict[str, _Report] = {}
        self._rejected_records: dict[Address, Problem] = {}
        self._expiries: dict[tuple[str, str], Problem] = {}  # of the TLS files in use
        self._own_subject: str | None = None  # of the certificate in use
        self._renewal_error = ""
        self._outdated_reload_error = ""  # about TLS files that have failed to load again since
        self._exhausted: set[str] = set()
        self._began: dict[tuple[str, str], int] = {}  # by kind and subject

    def handle_event(self, event: ev.Event) -> None:
        """Record the beginning or the end of a problem that only events reveal. Never blocks."""
        match event:
            case TlsRefused(client_ip, reason, detail) if reason not in _UNSPECIFIC_REASONS:
                self._record_refusal(client_ip, own_problems.describe_refused_peer(client_ip, reason, detail))
            case ev.ClientRefused(client_ip, "forged_address", peer) if peer is not None:
                host = client_ip if peer.is_loopback and not is_loopback(client_ip) else peer.host
                self._record_refusal(host, own_problems.describe_hidden_source(peer, client_ip))
            case ev.ClientRefused(client_ip, "not_allowed" | "not_in_certificate" as reason):
                self._record_refusal(client_ip, own_problems.describe_refused_peer(client_ip, reason))
            case ev.ClusterMismatch(peer, theirs, ours):
                detail = f"it {describe_cluster_mismatch(theirs, ours)}"
                problem = own_problems.describe_refused_peer(str(peer), "cluster_mismatch", detail)
                self._record_refusal(peer.host, problem)
            case ev.MemberAdded(member) | ev.MemberRejoined(member):
                self._refusals.pop(member.host, None)
            case ev.PullFailed(peer=peer, reason=reason) if reason in _REFUSED_BY_PEER:
                problem = own_problems.describe_refused_credential(peer, reason, event.detail)
                report = _Report(problem, time.monotonic() + _RECURRENCE_S)
                put_bounded(self._refused_by, peer, report, _REPORTS_MAX)
            case ev.PullFinished(peer=peer):
                self._refused_by.pop(peer, None)
            case ev.RecordRejected(peer, detail):
                problem = own_problems.describe_rejected_record(peer, detail)
                put_bounded(self._rejected_records, peer, problem, _REPORTS_MAX)
            case ev.HookFailed(hook, on, reason=reason):
                self._hooks[hook] = _Report(own_problems.describe_failing_hook(hook, on, reason), inf)
            case ev.HookSkipped(hook, reason="queue_full"):
                until = time.monotonic() + _RECURRENCE_S
                self._hooks[hook] = _Report(own_problems.describe_overloaded_hook(hook), until)
            case ev.HookFinished(hook) if hook in self._hooks and self._hooks[hook].until == inf:
                del self._hooks[hook]
            case TlsReloadFailed(reason):
                if self._renewal_error and self._renewal_error == self._node.config.reload_error:
                    self._outdated_reload_error = self._renewal_error
                self._renewal_error = reason
            case TlsCertificate(subject=subject):  # the warnings that apply to the new files follow
                self._own_subject = subject
                self._expiries.clear()
                self._renewal_error = ""
            case ResourceExhaustionBegan(resource):
                self._exhausted.add(resource)
            case ResourceExhaustionEnded(resource):
                self._exhausted.discard(resource)
            case _ if warning := own_problems.describe_tls_warning(event, self._own_subject):
                self._expiries[warning.kind, warning.subject] = warning

    def clear_hook_failures(self) -> None:
        """Forget the failures of hooks, because a repaired hook may not run again for days."""
        self._hooks.clear()

    def _record_refusal(self, host: str, problem: Problem) -> None:
        put_bounded(self._refusals, host, _Report(problem, time.monotonic() + _RECURRENCE_S), _REPORTS_MAX)

    def list_own(self) -> list[Problem]:
        """Return the current problems. Each began at the first of the consecutive calls that found it."""
        now = int(time.time())
        found = {(each.kind, each.subject): each for each in self._detect()}
        self._began = {key: min(now, self._began.get(key, now)) for key in found}
        return [replace(each, since=self._began[key]) for key, each in found.items()]

    def _detect(self) -> Iterator[Problem]:
        """Yield the current problems, without their start times."""
        node = self._node
        readiness = [*self._readiness.find_readiness_problems()]
        yield from readiness
        settings = node.config.current
        has_discovery = settings.dns.listen or settings.http.listen or settings.services
        if has_discovery and not node.stopping.is_set() and (why := self._readiness.why_not_discoverable()):
            is_blocked = any(each.readyz == why and each.detail for each in readiness)
            yield own_problems.describe_waiting_discovery(why, is_blocked=is_blocked)
        if why := self._readiness.why_unhealthy():
            yield own_problems.describe_internal_error(node.address, why)
        if why := self._find_reload_error():
            yield own_problems.describe_refused_reload(why)
        yield from own_problems.describe_faults(node.save_error, node.failing_sinks, node.failing_receivers)
        yield from map(own_problems.describe_exhaustion, sorted(self._exhausted))
        yield from self._find_more()
        is_invalid = any(each.kind == "certificate" for each in readiness)
        yield from (each for each in self._expiries.values() if each.kind == "crl_expired" or not is_invalid)
        yield from (each.problem for each in self._hooks.values() if each.until > time.monotonic())
        yield from self._find_refusals(readiness)
        explained = {each.reason for each in readiness}
        for problem, until in self._refused_by.values():
            if until > time.monotonic() and problem.reason not in explained and not is_invalid:
                yield problem
        for peer, problem in self._rejected_records.items():
            row = node.explain(peer).row
            if row is not None and row.tombstone_status is None and row.started is None:  # still no record
                yield problem
        yield from map(own_problems.describe_waiting_change, node.config.list_waiting())
        yield from starmap(own_problems.describe_setting_warning, enumerate(node.config.warnings, 1))
        if strategy := node.status().strategy:
            yield own_problems.describe_adversary(strategy)

    def _find_reload_error(self) -> str:
        """Return why the settings or the TLS files could not be loaded at the latest attempt, or ""."""
        error = self._node.config.reload_error
        if error in ("", self._outdated_reload_error):
            return self._renewal_error or error
        return error

    def _find_refusals(self, readiness: Sequence[Problem]) -> Iterator[Problem]:
        """Yield the recent refusals, unless a failing seed or a dead member already shows the same cause."""
        now = time.monotonic()
        self._refusals = {host: each for host, each in self._refusals.items() if each.until > now}
        if not self._refusals:
            return
        seeds = {each.reason for each in readiness if each.kind == "seed_failing"}
        dead = {(view.entry.address.host, view.blacklisted) for view in self._node.dead()}
        for host, (problem, _) in self._refusals.items():
            reason = _SAME_CAUSE.get(problem.reason, problem.reason)
            if reason not in seeds and (host, reason) not in dead:
                yield problem
