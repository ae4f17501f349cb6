"""The update of one host in a rolling deploy.

1. Drain the node, wait until the other members have seen that, and let open requests finish.
2. Run the command, which may restart the node or reboot the host.
3. Wait until the health checks pass and keep passing.
4. Undrain the node, wait until the members have seen that, and watch its health under load.

A host that fails stays drained. The caller must have locked the node, so that a drain with `DRAIN_REASON` is
this roll's own or was left by a stopped one.
"""

import argparse
import json
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import sample
from threading import Event, Lock
from typing import Final

from gossip.common.control.members import TemplateMember, members_from_view
from gossip.common.control.rows import ClusterView, MemberRow, read_view
from gossip.common.presentation.uninformed import describe_uninformed, is_uninformed
from gossip.core.views.check_rules import is_failing
from gossip.ops.deploy import DeployError
from gossip.ops.deploy.fleet import Fleet
from gossip.ops.deploy.job import Command, Job, JobLostError, JobResult, JobSession, TerminalMode
from gossip.ops.deploy.member_list import is_listed_node, read_socket_path
from gossip.ops.deploy.roll_connection import (
    CommandStillRunningError,
    HostDownError,
    NodeConnection,
    RollOwner,
    UnavailableError,
)
from gossip.ops.deploy.roll_input import INPUT_ADVICE, has_data
from gossip.ops.deploy.roll_plan import DRAIN_REASON, find_exposure, is_exposed_by_other_roll
from gossip.ops.deploy.ssh import UnansweredPromptError

_HOST_DOWN_TIMEOUT_S: Final = 600.0  # for a reboot or a network outage
_PROPAGATION_TIMEOUT_S: Final = 30.0
_POLL_INTERVAL_S: Final = 0.5
_RECHECK_S: Final = 1.0
_SAMPLE_MAX: Final = 50  # members queried per poll to confirm that a drain has propagated
_SHUTDOWN_STATUSES: Final = (128 + signal.SIGHUP, 128 + signal.SIGKILL, 128 + signal.SIGTERM)


class _NotYetError(DeployError):
    """A condition that is being waited for does not hold yet."""


class RollControl:
    """What the hosts of one roll share.

    `view` is the member list from which the hosts were selected, and `policy` is that node's. `is_stopping`
    is set when no further batch may start, and `has_failed` if a finished host is the reason.
    """

    def __init__(self, args: argparse.Namespace, fleet: Fleet, view: ClusterView) -> None:
        self.args = args
        self.view = view
        self.policy = view.policy
        self.fleet = fleet
        self.is_named_alone = False  # the user has selected one host, by its name or address
        self.has_input = has_data()
        self.owner = RollOwner.for_this_process()
        self.is_stopping = Event()
        self.has_failed = Event()
        self._uninformed: set[str] = set()  # the addresses that a warning has named
        self._mutex = Lock()

    def accepts_exposure(self, members: Sequence[TemplateMember], batch: Sequence[TemplateMember]) -> bool:
        """Return whether `batch` may be updated even if no other host takes over its traffic."""
        if self.args.force:
            return True
        return self.is_named_alone and not is_exposed_by_other_roll(members, batch, self.policy)

    def warn_about_uninformed(self, view: ClusterView, *drained: TemplateMember) -> None:
        """Name the former members in `view` that cannot learn of these drains, each once. Thread-safe."""
        by_address = {row.address: row for row in view.rows}
        hosts = [by_address.get(member.id, view.own) for member in drained]
        drains = [(host.tags, _estimate_drained_s(host)) for host in hosts]
        former = [row for row in view.rows if not row.is_live]
        rows = [row for row in former if any(is_uninformed(row, *drain) for drain in drains)]
        with self._mutex:
            rows = [row for row in rows if row.address not in self._uninformed]
            self._uninformed.update(row.address for row in rows)
        if rows:
            self.fleet.board.print_note(f"warning: {describe_uninformed(rows)}")


def describe_timeout(problem: str, limit_s: float) -> str:
    """Add to `problem` how long the roll has waited, and how to let it wait longer."""
    return f"{problem} (waited {limit_s:g} s; extend this with --health-timeout-s)"


def _estimate_drained_s(host: MemberRow) -> float:
    """Return for how long a host has been drained. A check that failed earlier makes that seem longer."""
    if host.drained is None or not host.unhealthy_since:
        return 0.0
    return max(0.0, time.time() - host.unhealthy_since)


class HostUpdate:
    """The update of one host, and its progress. An empty `destination` means this host."""

    def __init__(self, control: RollControl, member: TemplateMember, destination: str) -> None:
        self.member = member
        is_own = not destination and member.id == control.view.own.address
        socket_path = read_socket_path(control.args.socket) if is_own else ""
        self.node = NodeConnection(control.fleet, member.name, member.id, destination, socket_path)
        self.steps_done: list[str] = []
        self.problem = ""
        self.later_failure = ""  # set by the caller if the host fails after `is_updated`
        self.is_drained = False  # by this roll
        self.is_updated = False  # the command succeeded, the host was healthy, and this roll's drain ended
        self.status: int | None = None
        self._control = control
        self._args = control.args
        self._fleet = control.fleet
        self._has_checks = False
        self._has_peers = False  # whether another member has responded to the node
        self._own_reasons = {DRAIN_REASON}  # and what is left of it if the node's record is nearly full
        terminal: TerminalMode = "for_sudo" if self._fleet.is_interactive else "never"
        if self._args.tty:
            terminal = "always"
        self.job = Job(
            Command(
                line=self._args.line,
                is_quoted=len(self._args.command) > 1,
                terminal=terminal,
                timeout_s=self._args.timeout_s,
                watches_input=control.has_input,
            ),
            on_start=self.node.record_command,
            on_output=lambda lines: self._fleet.board.announce(member.name, *(f"| {line}" for line in lines)),
            keep_output=self._args.json,
        )

    def connect(self) -> None:
        """Verify that the route leads to the selected node and that its checks run. Raises DeployError."""
        if not is_listed_node(self._control.view, self._read_own_row()):
            raise DeployError(
                "the node on this host is not the one in the member list; "
                "either ssh leads to another cluster with the same addresses, or the node has just restarted"
            )
        self.check_health()

    def lock(self) -> None:
        """Lock the node for this roll, waiting for the command of a stopped one. Raises DeployError."""

        def try_lock() -> None:
            try:
                self.node.lock(self._control.owner)
            except CommandStillRunningError as error:
                if self._control.is_stopping.is_set():
                    raise
                raise _NotYetError(str(error)) from None

        self._wait_for(try_lock)

    def update(self, watch_s: float) -> None:
        """Update the host, then watch its health for `watch_s`. Raises DeployError.

        A manually drained host stays drained. If a finished host fails before the command has started, or
        if discovery then still returns this host, it is left as it was.
        """
        view = self._wait_for(self._read_view)
        self._control.warn_about_uninformed(view, self.member)
        before = view.own.drained
        find_exposure_now = partial(self._find_exposure, replace(self.member, drained=before))
        exposure = ""
        if before in (None, DRAIN_REASON):
            self._drain()
            # Another roll may have drained the last other host just now. Do not keep the service empty.
            if not (exposure := self._wait_for(find_exposure_now)):
                self._show_progress("waiting for open requests")
                self._pause(self._args.settle_s, self._control.has_failed)
        if not (exposure or self._control.has_failed.is_set()):
            exposure = self._wait_for(find_exposure_now)
        if exposure or self._control.has_failed.is_set():
            if before is None:
                self._undrain()
            self.steps_done = []
            if exposure:
                raise DeployError(f"not updated, because {exposure}; use --force to override")
            return
        view = self._wait_for(self._read_view)
        self._control.warn_about_uninformed(view, self.member)
        if view.own.drained is None:
            self.is_drained = False
            raise DeployError("not updated, because someone else undrained the host")
        self._run_until_healthy()
        self._undrain()
        self.is_updated = True
        self._watch_in_service(watch_s)

    def check_health(self) -> str:
        """Run the health checks now, and describe those that fail, or return "". Raises DeployError."""
        results = self.node.run_health_checks()
        self._has_checks = bool(results)
        return "; ".join(
            f"health check {name} failed: {why}" for name, why in results.items() if why is not None
        )

    # Draining.

    def _read_view(self) -> ClusterView:
        return read_view(self.node.request(do="look"))

    def _read_own_row(self) -> MemberRow:
        """Return the node's view of itself. Only the node knows for sure whether it is drained."""
        return self._read_view().own

    def _find_exposure(self, member: TemplateMember) -> str:
        """Return why the traffic has not moved to other hosts, or "". They may have failed meanwhile.

        `member` is this host as it was before this roll drained it.
        """
        live, _ = members_from_view(self._read_view())
        if self._control.accepts_exposure(live, [member]):
            return ""
        return find_exposure(live, [member], self._control.policy)

    def _drain(self) -> None:
        """Drain the node, and wait until the change has propagated."""
        self.is_drained = True  # even if the reply is lost
        try:
            self._wait_for(partial(self.node.run_command, "drain", DRAIN_REASON))
        except DeployError as error:
            self.is_drained = self._fleet.stopped.is_set() or isinstance(error, UnavailableError)
            raise
        self.steps_done = self.steps_done or ["drained"]
        own = self._wait_for(self._read_own_row)
        if own.drained is not None and DRAIN_REASON.startswith(own.drained):
            self._own_reasons.add(own.drained)
        self._wait_for(partial(self._require_propagated, {}), _PROPAGATION_TIMEOUT_S)

    def _undrain(self) -> None:
        """End this roll's drain, and wait until the change has propagated. Any other drain is left alone."""
        reason = self._wait_for(self._read_own_row).drained
        if reason is not None and not (self.is_drained and reason in self._own_reasons):
            self.steps_done.append(
                f"stays drained: {reason}" if self.is_drained else "stays drained as before"
            )
            self.is_drained = False
            return
        self._wait_for(partial(self.node.run_command, "undrain"))
        self.is_drained = False
        self._wait_for(partial(self._require_propagated, {}), _PROPAGATION_TIMEOUT_S)

    def _require_propagated(self, responded: dict[str, bool]) -> None:
        """Raise _NotYetError if the node's latest record may not have reached all members.

        Queries a random sample of members, except those in `responded`, which records whether each could be
        reached. A member that does not list the node sends it no traffic, which is enough for a drain.
        Unreachable members are ignored. But to return to service, a node that had peers must reach at least
        one, because the command may have cut it off.
        """
        reply = self.node.request(do="look")
        if reply["incomplete"]:
            raise _NotYetError(f"the member list is incomplete: {reply['incomplete']}")
        rows = read_view(reply).peers
        for row in sample(rows, min(_SAMPLE_MAX, len(rows))):
            if row.address not in responded:
                pulled = json.loads(self.node.run_command("pull", row.address, "--all", "--json"))
                verdicts = [
                    line["verdict"] for line in pulled.get("table", ()) if line["about"] == "this node"
                ]
                is_harmlessly_absent = not verdicts and self.is_drained
                if not (pulled["failure"] or "known" in verdicts or is_harmlessly_absent):
                    raise _NotYetError(f"the change has not reached {row.name or row.address} yet")
                responded[row.address] = not pulled["failure"]
        if any(responded.values()):
            self._has_peers = True
        elif self._has_peers and not (self.is_drained or self._control.has_failed.is_set()):
            responded.clear()
            raise _NotYetError("the node cannot reach any other member")

    # The command.

    def _run_until_healthy(self) -> None:
        """Run the command, and wait until the host is healthy and its node announces that."""
        began = time.monotonic()
        boot_id = self.node.boot_id
        self._run_user_command()
        self.steps_done.append("restarted" if "restart" in self._args.line else "command done")
        try:
            self._pause(_RECHECK_S)
            self._wait_for(self._require_steady_health)
            self._wait_for(self._require_announced_health, _PROPAGATION_TIMEOUT_S)
        finally:
            if self.node.boot_id != boot_id:
                self.steps_done[-1] = "rebooted"
        took = f"after {time.monotonic() - began:.0f} s"
        self.steps_done.append(f"healthy {took}" if self._has_checks else f"up {took} (no health checks)")

    def _run_user_command(self) -> None:
        """Run the user's command. Raises DeployError unless it succeeds or a reboot ends it."""
        self._show_progress("running the command")
        boot_id = self.node.boot_id
        try:
            result = self._follow_job()
        except JobLostError as error:
            problem = str(error)
        else:
            self.status = result.status
            problem = f"the command failed with status {result.status}"
            if self._fleet.stopped.is_set():
                raise DeployError("interrupted")
            if result.is_timed_out:
                raise DeployError(
                    f"the command timed out after {self._args.timeout_s:g} s; allow more with --timeout-s"
                )
            if result.has_read_input and self._control.has_input:
                raise DeployError(f"the command ran without the input that it tried to read: {INPUT_ADVICE}")
            if not result.status:
                return
            if result.status not in _SHUTDOWN_STATUSES:
                raise DeployError(problem)
        finally:
            self.job.flush_output()
        with suppress(DeployError):
            self._wait_for(self._read_own_row)
        if self.node.boot_id == boot_id:
            raise DeployError(problem)

    def _follow_job(self) -> JobResult:
        """Start the command and wait for its result, reconnecting whenever the connection is lost."""
        limit_s = max(_HOST_DOWN_TIMEOUT_S, self._args.health_timeout_s)
        lost_at = 0.0
        while True:
            start_session = partial(JobSession, self.node.destination, self.node.python)
            with self._fleet.login_slot() as on_login:
                session = self._fleet.open_session(self.member.name, start_session)
                try:
                    return self.job.follow(session, on_login)
                except JobLostError, UnansweredPromptError:
                    raise
                except DeployError as error:
                    if not self.job.may_have_started:
                        raise
                    if session.has_events or not lost_at:
                        lost_at = time.monotonic()
                    if time.monotonic() > lost_at + limit_s:
                        problem = f"the command may still be running, but the host does not respond: {error}"
                        raise DeployError(describe_timeout(problem, limit_s)) from None
            self._show_progress("connection lost; reconnecting")
            self._pause(_RECHECK_S)
            self.node.regain_lock()

    # Health.

    def _require_steady_health(self) -> None:
        """Raise _NotYetError unless all checks keep passing for `--settle-s`; a service may yet restart."""
        deadline = time.monotonic() + self._args.settle_s
        while not (why := self.check_health()):
            if time.monotonic() >= deadline:
                return
            self._show_progress("healthy so far")
            self._pause(_RECHECK_S)
        raise _NotYetError(why)

    def _require_announced_health(self) -> None:
        """Raise _NotYetError while the node's record says that checks fail or have not passed yet."""
        row = self._read_own_row()
        if is_failing(row) or row.starting:
            raise _NotYetError(f"the node still reports: {row.unhealthy_reason}")

    def _watch_in_service(self, watch_s: float) -> None:
        """Run the checks for `watch_s`. If one fails, drain the host again and raise DeployError.

        A stop shortens the watch to `--settle-s`.
        """
        began = time.monotonic()
        boot_id = self.node.boot_id
        while not (why := self.later_failure or self._wait_for(self._check_health_once_reachable)):
            watched_s = time.monotonic() - began
            if self.node.boot_id != boot_id:
                why = "the host rebooted after its return to service"
                break
            if watched_s >= (self._args.settle_s if self._control.is_stopping.is_set() else watch_s):
                return
            self._show_progress(f"watching for another {watch_s - watched_s:.0f} s")
            self._pause(_RECHECK_S)
        with suppress(DeployError):
            if self._read_own_row().drained is None:
                self.node.run_command("drain", DRAIN_REASON)
                self.is_drained = True
        raise DeployError(why)

    def _check_health_once_reachable(self) -> str:
        """Like `check_health`, but a node that is down counts as a failure. A lost connection does not."""
        try:
            return self.check_health()
        except UnavailableError as error:
            if isinstance(error, HostDownError) and not self.later_failure:
                raise
            return self.later_failure or str(error)

    # Waiting.

    def _wait_for[Result](self, attempt: Callable[[], Result], min_limit_s: float = 0.0) -> Result:
        """Call `attempt` until it raises neither _NotYetError nor UnavailableError, and return its result.

        The limit is `--health-timeout-s`, but at least `min_limit_s`, and at least `_HOST_DOWN_TIMEOUT_S`
        while the host is down. It restarts on each reconnection. Raises DeployError.
        """
        began = time.monotonic()
        while True:
            try:
                return attempt()
            except (_NotYetError, UnavailableError) as error:
                is_down = isinstance(error, HostDownError)
                limit_s = max(self._args.health_timeout_s, _HOST_DOWN_TIMEOUT_S if is_down else min_limit_s)
                if time.monotonic() > max(began, self.node.connected_at) + limit_s:
                    raise type(error)(describe_timeout(str(error), limit_s)) from None
                self._show_progress(f"waiting: {error}")
            self._pause(_POLL_INTERVAL_S)

    def _pause(self, seconds: float, ends_early: Event | None = None) -> None:
        """Sleep, or less if `ends_early` is set. Raises DeployError as soon as the roll is aborted."""
        deadline = time.monotonic() + seconds
        while not self._fleet.stopped.wait(min(_POLL_INTERVAL_S, max(0.0, deadline - time.monotonic()))):
            if time.monotonic() >= deadline or (ends_early is not None and ends_early.is_set()):
                return
        raise DeployError("interrupted")

    def _show_progress(self, activity: str) -> None:
        """Show the completed steps and the current `activity` on the host's progress line."""
        self._fleet.board.update(self.member.name, ", ".join([*self.steps_done, activity]))
