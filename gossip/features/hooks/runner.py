"""Run one hook: a bounded queue, and a greenlet that runs one program at a time."""

import os
import re
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

import gevent
from gevent import Greenlet, GreenletExit
from gevent.event import AsyncResult
from gevent.event import Event as Flag
from msgspec import Struct, field

from gossip.common.config.hooks import HEALTH_EVENTS, Hook
from gossip.common.util.child_process import STUCK_POLL_S, SpawnResourceError, run_program
from gossip.common.util.exhaustion import EXHAUSTION_RETRY_S
from gossip.common.util.password_redaction import redact_passwords
from gossip.common.util.stuck_run import StuckRun
from gossip.common.util.termination import LONG_GRACE_S
from gossip.core import events as ev
from gossip.core.dissemination.completeness import Awaited
from gossip.core.host import HostId
from gossip.core.settings import LiveSettings
from gossip.core.text import printable
from gossip.core.user_messages import MAX_ANSWER_BYTES
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address
from gossip.features.hooks.invocation import HookEvent
from gossip.features.hooks.reporter import Report

_LOGGED_MAX = 200  # characters of what a program printed
_MAX_REPEATS = 2  # of a run that crashes the node
_UNSAVED_SHARE = 0.1  # of a long queue, which would otherwise cause one save for each run

type HookResult = tuple[str, bytes]  # the error ("" on success) and the program's output


class HookNode(Protocol):
    """The part of a running node that hooks use. `Daemon` implements this."""

    @property
    def address(self) -> Address: ...
    @property
    def is_health_presumed(self) -> bool: ...
    def member(self, address: Address) -> MemberView | None: ...
    def find_host(self, host: HostId) -> MemberView | None: ...
    def list_hosts(self) -> Sequence[MemberView]: ...
    def find_awaited(self) -> Awaited | None: ...
    def emit(self, event: ev.Event) -> None: ...
    def report_exhaustion(self, resource: str, /) -> object: ...
    def try_save(self, within_s: float, /) -> str: ...
    def schedule_save(self) -> None: ...


class QueuedRun(Struct, eq=False):
    """A run of a hook. It starts once the results in `after` are ready, and sets `done`.

    `reports` has the report that caused a member event, and the latest one that was coalesced with it.
    """

    hook_event: HookEvent
    reports: Sequence[Report] = ()
    after: Sequence[AsyncResult[HookResult]] = ()
    save: Greenlet | None = None  # the one that must precede the run
    is_last_attempt: bool = False
    done: AsyncResult[HookResult] = field(default_factory=AsyncResult)

    @property
    def address(self) -> Address:
        return self.hook_event.member.entry.address


class HookRunner:
    """The queue and worker greenlet of one hook.

    `node` receives an event for each run that finished, failed or was skipped. `save_ahead` is as
    `WriteAhead.request`; it returns None if the node has no data directory.
    """

    def __init__(
        self, hook: Hook, settings: LiveSettings, node: HookNode, save_ahead: Callable[[], Greenlet | None]
    ) -> None:
        self.hook = hook
        self._settings = settings
        self._node = node
        self._save_ahead = save_ahead
        self._queue: deque[QueuedRun] = deque()
        self._has_runs = Flag()
        self._next: QueuedRun | None = None  # taken from the queue, but not started
        self._last_queued: dict[Address, QueuedRun] = {}  # the newest queued run for each member
        self._last_run = StuckRun()
        self._unsaved_starts = 0
        self.is_stopping = False  # if set, no further program starts
        self.is_removed = False  # if set, the greenlet ends after the running program
        self.greenlet = gevent.spawn(self._run)

    def remove(self) -> None:
        """Skip the queued runs, and let a running program finish."""
        self.skip_queued_runs("removed", "its hook was removed")
        self._next = None
        self._queue.clear()
        self._last_queued.clear()
        self.is_removed = True
        self._has_runs.set()

    def enqueue(self, run: QueuedRun, refused: str = "") -> AsyncResult[HookResult]:
        """Queue a run and return its result, which fails at once if it is `refused` or the queue is full.

        Consecutive updates, or changes of health, of one member are coalesced, so that the program sees only
        the latest.
        """
        last = self._last_queued.get(run.address)
        if last is not None and not run.after and _supersedes(run.hook_event.event, last.hook_event.event):
            last.hook_event = run.hook_event
            last.reports = [last.reports[0], *run.reports]
            return last.done
        if refused:
            self._skip(run, "not_accepted", refused)
        elif len(self._queue) >= self._settings.current.hooks.queue_max:
            self._skip(run, "queue_full", "too many events wait for its hook")
        else:
            if run.reports:
                run.save = self._save_ahead()
            self._last_queued[run.address] = run
            self._queue.append(run)
            self._has_runs.set()
        return run.done

    def list_reports(self) -> list[Report]:
        """Return the reports of all runs that have not started."""
        return [report for run in (self._next, *self._queue) if run is not None for report in run.reports]

    def iter_queued_reports(self) -> Iterator[Report]:
        """Yield the reports that a restart must make up for."""
        if self._next is not None and (self.is_stopping or not self._next.is_last_attempt):
            yield from self._next.reports
        for run in self._queue:
            yield from run.reports

    def skip_queued_runs(self, reason: ev.HookSkipReason, problem: str) -> None:
        """Log and fail the runs that have not started."""
        for run in (self._next, *self._queue):
            if run is not None and not run.done.ready():
                self._skip(run, reason, problem)

    def _skip(self, run: QueuedRun, reason: ev.HookSkipReason, problem: str) -> None:
        self._node.emit(ev.HookSkipped(self.hook.text, run.hook_event.trigger, run.address, reason))
        run.done.set((problem, b""))

    def _run(self) -> None:
        """Execute the queued runs in order, retrying any that cannot start for lack of resources."""
        while not self.is_removed:
            if not self._queue:
                self._has_runs.clear()
                self._has_runs.wait()
                continue
            if self._last_run.is_program_stuck or self._last_run.blocks_next_run:
                if self.is_stopping:
                    return
                gevent.sleep(STUCK_POLL_S)  # an event is not repeated, so it waits instead of failing too
                continue
            run = self._next = self._queue.popleft()
            if self._last_queued.get(run.address) is run:
                del self._last_queued[run.address]
            for earlier in run.after:
                earlier.wait()
            self._wait_for_save(run)
            while not run.done.ready():
                if self.is_stopping:
                    return
                self._mark_started(run)
                try:
                    run.done.set(self._execute(run.hook_event))
                except SpawnResourceError as error:
                    self._next = run
                    self._node.report_exhaustion(error.resource)
                    gevent.sleep(EXHAUSTION_RETRY_S)
            self._next = None

    def _wait_for_save(self, run: QueuedRun) -> None:
        """Wait for the snapshot that precedes a run, and keep a run from recurring at every start.

        A hook that kills its own node leaves no time to save that it has started. So its last attempt is
        saved as started beforehand. With a full disk, even a graceful restart cannot save that. So a run from
        before the start is then skipped, whereas new events run as usual.
        """
        restarts = run.reports[-1].before.restarts if run.reports else 0
        if restarts >= _MAX_REPEATS:
            run.is_last_attempt = True
            run.save = self._save_ahead()
        if run.save is not None and (error := run.save.get()) and restarts:
            self._skip(run, "not_saved", error)

    def _mark_started(self, run: QueuedRun) -> None:
        self._next = None
        if run.reports:
            self._unsaved_starts += 1
        if self._unsaved_starts > _UNSAVED_SHARE * len(self._queue):
            self._unsaved_starts = 0
            self._node.schedule_save()

    def _execute(self, hook_event: HookEvent) -> HookResult:
        """Run the program once, emit the outcome and return the result. Raises SpawnResourceError."""
        hook = self.hook  # a reload may replace it meanwhile
        began = time.monotonic()
        timeout_s = self._settings.current.hooks.timeout_s
        environment = {**os.environ, **hook_event.variables}
        try:
            problem, output = run_program(
                hook.program,
                environment,
                stdin=hook_event.stdin,
                timeout_s=timeout_s,
                output_max=MAX_ANSWER_BYTES + 1,  # the extra byte shows that an answer is truncated
                last_run=self._last_run,
                grace_s=LONG_GRACE_S,
            )
        except GreenletExit:
            self._log_outcome(hook, hook_event, began, "killed because the node is stopping", b"")
            raise
        self._log_outcome(hook, hook_event, began, problem, output)
        return problem and f"its hook failed: {problem}", output

    def _log_outcome(
        self, hook: Hook, hook_event: HookEvent, began: float, problem: str, output: bytes
    ) -> None:
        took_ms = round(1000 * (time.monotonic() - began), 3)
        printed = output.decode("utf-8", "replace").strip()
        if hook_event.event == "query" and not problem:  # the answer is only for the sender
            printed = ""
        if text := hook_event.text.strip():  # the program may repeat its input
            printed = re.sub(rf"(?<!\w){re.escape(text)}(?!\w)", "…", printed)
        logged = printable(redact_passwords(printed, hook.program), _LOGGED_MAX) if printed else None
        address = hook_event.member.entry.address
        if problem:
            self._node.emit(ev.HookFailed(hook.text, hook_event.trigger, address, took_ms, logged, problem))
        else:
            self._node.emit(ev.HookFinished(hook.text, hook_event.trigger, address, took_ms, logged))


def _supersedes(event: str, earlier: str) -> bool:
    """Return whether `event` makes the `earlier` event about the same member obsolete."""
    return event == earlier == "member-update" or (event in HEALTH_EVENTS and earlier in HEALTH_EVENTS)
