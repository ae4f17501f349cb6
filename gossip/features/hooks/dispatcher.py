"""Connect the hooks to a running node: queue their runs, answer queries, and save and restore their state."""

import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import gevent
from gevent import Greenlet, Timeout
from gevent.event import AsyncResult
from msgspec import convert
from msgspec.structs import replace

from gossip.common.config.hooks import HOST_EVENTS, Hook, parse_hook
from gossip.common.util.same_program import is_same_program
from gossip.common.util.termination import LONG_GRACE_S
from gossip.core import events as ev
from gossip.core.settings import LiveSettings
from gossip.core.user_messages import find_refusal
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address, is_allowed
from gossip.features.hooks.invocation import HookEvent
from gossip.features.hooks.reporter import HookReporter, Report
from gossip.features.hooks.runner import HookNode, HookResult, HookRunner, QueuedRun
from gossip.features.hooks.state import SavedReports, index_by_key
from gossip.features.hooks.write_ahead import WriteAhead
from gossip.server.log.daemon_events import HookStateDamaged
from gossip.server.net.queries import QueryError

_KILL_TIMEOUT_S = LONG_GRACE_S + 1.0  # how long `close` waits for programs to die
_POLL_S = 0.25


class Hooks:
    """Turns a node's events into runs of its hooks. The constructor starts one greenlet per hook.

    `saved` is the result of `snapshot` before a restart, decoded from JSON.
    """

    def __init__(self, settings: LiveSettings, node: HookNode, saved: object = None) -> None:
        self._settings = settings
        self._node = node
        self._ltime = 0
        self._write_ahead = WriteAhead(node.try_save)
        hooks = _parse_by_key(settings.current.hooks.run)
        self._reporter = self._create_reporter(hooks, saved)
        self._runners = {key: self._start_runner(hook) for key, hook in hooks.items()}
        self._removed: dict[str, HookRunner] = {}  # their programs may still be running
        self._is_stopping = False
        self._resumers = [gevent.spawn(self._resume_own_health), gevent.spawn(self._resume_departures)]

    def _start_runner(self, hook: Hook) -> HookRunner:
        return HookRunner(hook, self._settings, self._node, self._save_ahead)

    def apply_settings(self) -> None:
        """Start the hooks that are new in `hooks.run`, and remove those that it no longer has."""
        hooks = _parse_by_key(self._settings.current.hooks.run)
        if hooks.keys() == self._runners.keys() or self._is_stopping:
            return
        self._removed = {key: each for key, each in self._removed.items() if not each.greenlet.dead}
        self._hand_over_edited(hooks)
        # A hook that returns while its program runs gets its runner back, or it would run twice at once.
        unused = self._runners | self._removed
        self._runners = {}
        for key, hook in hooks.items():
            self._runners[key] = unused.pop(key) if key in unused else self._start_runner(hook)
            self._runners[key].is_removed = False
        self._removed = unused
        self._reporter.replace_hooks(_select_member_hooks(hooks), self._node.list_hosts())
        for runner in unused.values():
            runner.remove()
        self._node.schedule_save()

    def _hand_over_edited(self, hooks: Mapping[str, Hook]) -> None:
        """Let a hook with new arguments continue the queue of its former version, one run at a time."""
        for key, hook in hooks.items():
            if key in self._runners or key in self._removed:
                continue
            for former_key, runner in self._runners.items():
                if former_key in hooks or runner.hook.events != hook.events:
                    continue
                if is_same_program(runner.hook.program, hook.program):
                    self._reporter.rename_hook(former_key, key, runner.list_reports())
                    runner.hook = hook
                    self._runners[key] = self._runners.pop(former_key)
                    break

    def _create_reporter(self, hooks: Mapping[str, Hook], saved: object) -> HookReporter:
        node = self._node
        create = partial(
            HookReporter,
            _select_member_hooks(hooks),
            node.address,
            node.find_host,
            node.list_hosts(),
            is_allowed=partial(is_allowed, allow=self._settings.current.gossip.allow),
        )
        try:
            return create(convert(saved, SavedReports | None))
        except ValueError as error:
            node.emit(HookStateDamaged(str(error)))
            return create()

    def _resume_own_health(self) -> None:
        while self._node.is_health_presumed:
            gevent.sleep(_POLL_S)
        self._dispatch_reports(self._reporter.compare_own_health())

    def _resume_departures(self) -> None:
        while self._reporter.is_resuming:
            is_complete = self._node.find_awaited() is None
            self._dispatch_reports(self._reporter.poll(time.monotonic(), is_list_complete=is_complete))
            gevent.sleep(_POLL_S)

    def _save_ahead(self) -> Greenlet | None:
        if not self._settings.current.node.data_dir:
            return None
        return self._write_ahead.request(self._reporter.host_count)

    def snapshot(self) -> SavedReports:
        """Return what the hooks have received. Another thread may encode the result."""
        queued = (report for runner in self._runners.values() for report in runner.iter_queued_reports())
        return self._reporter.save(queued, is_final=self._is_stopping)

    def finish(self) -> None:
        """Start no more programs, so that the next snapshot stays true."""
        self._is_stopping = True
        for runner in self._runners.values():
            runner.is_stopping = True

    def close(self) -> None:
        """End the running programs, and log them and the queued runs. A second call logs nothing again."""
        self.finish()
        greenlets = [*self._resumers, *(each.greenlet for each in (self._runners | self._removed).values())]
        with suppress(Timeout):
            gevent.killall(greenlets, timeout=_KILL_TIMEOUT_S)
        for runner in self._runners.values():
            runner.skip_queued_runs("stopping", "it is stopping")

    def handle_event(self, event: ev.Event) -> None:
        """Queue the hooks that a host change or another event triggers. Never blocks."""
        if isinstance(event, ev.UserEventReceived):
            self._dispatch_message("user", event.sender, event.name, event.text)
        else:
            self._dispatch_reports(self._reporter.handle_event(event))

    def answer_query(self, sender: Address, name: str, text: str) -> bytes:
        """Run the hooks for a query, and return the first non-empty output of a successful one, or else b"".

        Blocks until then. Raises QueryError if no hook matches or all fail. If the calling greenlet is killed
        or times out, hooks that are still queued do not run.
        """
        results = self._dispatch_message("query", sender, name, text)
        if not results:
            raise QueryError(f"it has no hook for {name}")
        problems = []
        try:
            with gevent.iwait(results) as ended:
                for result in ended:
                    done: HookResult = result.get()
                    problem, output = done
                    if output and not problem:
                        return output
                    problems.append(problem)
        except BaseException:
            for result in results:
                result.set(("nobody waits for the answer", b""))
            raise
        if all(problems):
            raise QueryError(problems[0])
        return b""

    def _dispatch_reports(self, reports: Sequence[Report]) -> None:
        if not reports:
            return
        own = self._find_own()
        results: dict[Report, AsyncResult[HookResult]] = {}
        for report in reports:
            hook_event = HookEvent(own, report.event, report.member, report.reason)
            run = QueuedRun(hook_event, [report], after=[results[each] for each in report.after])
            results[report] = self._runners[report.hook].enqueue(run)

    def _dispatch_message(
        self, event: str, sender: Address, name: str, text: str
    ) -> list[AsyncResult[HookResult]]:
        """Queue the hooks for a user event or query, and return their pending results.

        The runs are refused unless the sender is this node or is in `hooks.accept_from`.
        """
        self._ltime = max(self._ltime + 1, int(1000 * time.time()))  # increases like Serf's Lamport time
        member = self._node.member(sender) or MemberView(str(sender))
        refused = find_refusal(sender, self._node.address, self._settings.current.hooks.accept_from)
        hook_event = HookEvent(self._find_own(), event, member, name=name, text=text, ltime=self._ltime)
        wanted = [runner for runner in self._runners.values() if runner.hook.matches(event, name)]
        return [runner.enqueue(QueuedRun(hook_event), refused) for runner in wanted]

    def _find_own(self) -> MemberView:
        own = self._node.member(self._node.address)
        assert own is not None
        return own


def _select_member_hooks(hooks: Mapping[str, Hook]) -> dict[str, Hook]:
    return {key: hook for key, hook in hooks.items() if any(map(hook.matches, HOST_EVENTS))}


def _parse_by_key(texts: Iterable[str]) -> dict[str, Hook]:
    """Parse the hooks. Those that differ only in their arguments, which are not displayed, get a number."""
    hooks = {}
    seen = Counter[str]()
    for key, text in index_by_key(texts).items():
        hook = parse_hook(text)
        seen[hook.text] += 1
        hooks[key] = replace(hook, text=f"{hook.text} ({seen[hook.text]})") if seen[hook.text] > 1 else hook
    return hooks
