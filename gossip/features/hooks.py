"""Hooks: the user's programs, run for membership changes, user events and queries.

The interface is that of Serf's event handlers; docs/HOOKS.md describes it. Each hook has a bounded queue and
runs one program at a time.

Membership hooks follow the feed of host changes (`core/membership/feed.py`), and fire when a host differs
from what was last reported. A death is deferred while this node is partitioned or the member is flapping,
because it may be false or brief. Health hooks work in the same way.

Handlers identify members by name, as Serf's do, or by IP. So when a host departs while a live member has its
name or its address, the join of that member is reported afterwards, if necessary again.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Literal, NamedTuple

import gevent
from gevent import Timeout
from gevent.event import AsyncResult
from gevent.queue import Queue
from msgspec import Struct

from gossip.common.config.hooks import HEALTH_EVENTS, MEMBER_EVENTS, parse_hook
from gossip.common.util.child_process import SpawnResourceError, run_program
from gossip.common.util.exhaustion import EXHAUSTION_RETRY_S
from gossip.common.util.password_redaction import redact_passwords
from gossip.common.util.terminal import make_encodable
from gossip.core import events as ev
from gossip.core.host import DisplacedHost, HostId
from gossip.core.membership.feed import HostChange
from gossip.core.settings import LiveSettings
from gossip.core.states import Cause
from gossip.core.text import printable
from gossip.core.user_messages import MAX_ANSWER_BYTES
from gossip.core.views.models import MemberView, classify_health
from gossip.core.wire.address import Address, is_in_networks
from gossip.server.commands import as_json
from gossip.server.net.queries import QueryError

_LOGGED_MAX = 200  # characters of what a program printed
_KILL_TIMEOUT_S = 1.0  # how long `close` waits for programs to die
_NOT_IN_VARIABLES = re.compile(r"[^A-Z0-9_]")
_MEMBER_OR_HEALTH_EVENTS = (*MEMBER_EVENTS, *HEALTH_EVENTS)


def _display_name(member: MemberView) -> str:
    """Return a member's name, or its address if it has none: Serf's handlers expect a name."""
    return member.name or member.address


def _member_fields(member: MemberView) -> as_json.JsonObject:
    """Return the address, name, state and tags that a member announces, as JSON fields."""
    tags = dict(member.tags)
    return {"address": member.address, "name": member.name or "", "state": member.state or 0, "tags": tags}


class _Health(NamedTuple):
    """What health hooks report about a member. Advisory checks and the output of checks are left out.

    `status` is a result of `classify_health`. `checks` names the checks that fail or are starting, and
    `affects` the services in their scopes, or is None if the whole host is affected.
    """

    status: str = "healthy"
    checks: tuple[str, ...] = ()
    affects: tuple[str, ...] | None = ()


def _read_health(member: MemberView) -> _Health:
    """Return a live member's health."""
    checks = [check for check in (*member.failing, *member.starting) if not check.is_advisory]
    status = classify_health(member.unhealthy_reason, member.drained, is_starting=member.is_only_starting)
    if status == "healthy":
        return _Health()
    names = tuple(sorted({check.name for check in checks} - {""}))
    if status == "drained" or member.more_failing or any(check.affects is None for check in checks):
        return _Health(status, names, None)
    return _Health(status, names, tuple(sorted({each for check in checks for each in check.affects or ()})))


class _Reported(Struct):
    """What the hooks have received about a host."""

    view: MemberView
    health: _Health = _Health()
    has_departed: bool = False


class _HookEvent(NamedTuple):
    """One event for a hook. `own` is this node, and `member` the event's subject or sender.

    `reason` is set for a member that failed, left or is not healthy; `name`, `text` and `ltime` for a user
    event or query.
    """

    own: MemberView
    event: str
    member: MemberView
    reason: str = ""
    name: str = ""
    text: str = ""
    ltime: int = 0

    @property
    def trigger(self) -> str:
        """The event as it is written in the settings, such as `member-join` or `user:deploy`."""
        return f"{self.event}:{self.name}" if self.name else self.event

    @property
    def stdin(self) -> bytes:
        """The program's input in Serf's format: the payload, or the tab-separated name, IP, role and tags."""
        text = self.text
        member = self.member
        if self.event in _MEMBER_OR_HEALTH_EVENTS:
            tags = ",".join(_format_serf_tag(name, member.tags[name]) for name in sorted(member.tags))
            role = member.tags.get("role", "")
            text = "\t".join(map(printable, (_display_name(member), member.entry.address.host, role, tags)))
        line_end = "" if text.endswith("\n") or not text else "\n"  # a shell's `read` needs the newline
        return (text + line_end).encode("utf-8", "replace")

    @property
    def variables(self) -> dict[str, str]:
        """The program's environment variables, each with both the `SERF_` and the `GOSSIPD_` prefix."""
        own = self.own
        member = self.member
        values = {_NOT_IN_VARIABLES.sub("_", f"TAG_{tag.upper()}"): value for tag, value in own.tags.items()}
        values |= {
            "EVENT": self.event,
            "SELF_NAME": _display_name(own),
            "SELF_ROLE": own.tags.get("role", ""),
            "MEMBER_NAME": _display_name(member),
            "MEMBER_ADDRESS": member.address,
        }
        document: as_json.JsonObject = {
            "event": self.event,
            "self": _member_fields(own),
            "member": _member_fields(member),
        }
        if self.event in HEALTH_EVENTS:
            _, checks, affects = _read_health(member)
            values |= {"CHECKS": ",".join(checks), "AFFECTS": "*" if affects is None else ",".join(affects)}
            document |= {"checks": [*checks], "affects": None if affects is None else [*affects]}
        if self.event in _MEMBER_OR_HEALTH_EVENTS:
            values["REASON"] = self.reason
            document["reason"] = self.reason or None
        else:
            name_variable = "USER_EVENT" if self.event == "user" else "QUERY_NAME"
            values |= {name_variable: self.name, f"{self.event.upper()}_LTIME": str(self.ltime)}
            document |= {"name": self.name, "text": self.text}
        values["JSON"] = as_json.encode_line(document)
        encoding = sys.getfilesystemencoding()
        return {
            f"{prefix}_{name}": make_encodable(printable(value), encoding)
            for prefix in ("SERF", "GOSSIPD")
            for name, value in values.items()
        }


_HookResult = tuple[str, bytes]  # the error ("" on success) and the program's output


class Hooks:
    """Turns a node's events into runs of its hooks. The constructor starts one greenlet per hook.

    own: this node's address.
    find_member: returns the view of a live member, including this node, or None.
    members, tombstones: the nodes known at the start, for which no hook runs until they change.
    emit: receives an event for each run that finished, failed or was skipped.
    on_exhaustion: receives the name of the exhausted resource each time a program cannot start.
    """

    def __init__(
        self,
        settings: LiveSettings,
        own: Address,
        find_member: Callable[[Address], MemberView | None],
        members: Iterable[MemberView],
        emit: Callable[[ev.Event], None],
        on_exhaustion: Callable[[str], object] = lambda _: None,
        tombstones: Iterable[MemberView] = (),
    ) -> None:
        self._settings = settings
        self._own = own
        self._find_member = find_member
        self._reported: dict[HostId, _Reported] = {}
        self._by_name: dict[str | None, dict[HostId, None]] = {}  # an index; the latest report comes last
        self._deferred: dict[HostId, HostChange[MemberView]] = {}  # deaths
        for view in members:
            self._store(view.host_id, _Reported(view, _read_health(view)))
        for view in tombstones:
            if not view.unconfirmed:
                self._store(view.host_id, _Reported(view, has_departed=True))
        self._runners = [
            _HookRunner(text, settings, emit, on_exhaustion) for text in settings.current.hooks.run
        ]
        self._is_partitioned = False
        self._ltime = 0

    def close(self) -> None:
        """Kill the running programs and run no more."""
        with suppress(Timeout):
            gevent.killall([runner.greenlet for runner in self._runners], timeout=_KILL_TIMEOUT_S)

    def handle_event(self, event: ev.Event) -> None:
        """Queue the hooks that a host change or another event triggers. Never blocks."""
        match event:
            case HostChange():
                self._handle_change(event)
            case ev.UserEventReceived(sender, name, text):
                self._dispatch_message("user", sender, name, text)
            case ev.PartitionDetected():
                self._is_partitioned = True
            case ev.PartitionHealed():
                self._is_partitioned = False
                for host, death in [*self._deferred.items()]:
                    if death.after is None or death.after.flapping_s is None:
                        self._report_deferred_death(host)
            case ev.MemberStable(address) if member := self._find_member(address):
                self._report_member(member)
            case ev.MemberStable(address):
                self._report_deferred_death(address)
            case ev.MemberDescribed(self._own) if own := self._find_member(self._own):
                self._report_member(own)
            case ev.MemberUnhealthy(self._own) | ev.MemberHealthy(self._own) if own := self._find_member(
                self._own
            ):
                self._report_health(own)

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
                    done: _HookResult = result.get()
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

    def _handle_change(self, change: HostChange[MemberView]) -> None:
        host = change.host
        is_flapping = change.before is not None and change.before.flapping_s is not None
        if (displaced := change.displaced_host) and displaced.address != self._own:
            if reported := self._forget(displaced.address):
                self._store(host, reported)
            if death := self._deferred.pop(displaced.address, None):
                self._report_departure("member-failed", host, death.reason)
        match change.cause, change.after:
            case Cause.JOINED | Cause.RETURNED | Cause.UPDATED | Cause.RESTARTED, MemberView() as member:
                if not is_flapping:
                    self._report_member(member)
            case Cause.DIED, MemberView(status="dead" | "left") as dead if (
                change.before is None or host not in self._reported
            ):
                self._store(host, _Reported(dead))  # it was missing or displaced when this node started
                self._report_departure("member-failed", host, change.reason)
            case Cause.DIED, MemberView(displaced=False) if self._is_partitioned or is_flapping:
                self._deferred[host] = change
            case Cause.DIED, _:
                self._report_departure("member-failed", host, change.reason)
            case Cause.LEFT | Cause.BLOCKED, MemberView(displaced=False):
                self._report_departure("member-leave", host, change.reason)
            case Cause.EXCLUDED, _:
                self._report_departure("member-leave", host, "not_allowed")
        if change.after is None:
            self._report_deferred_death(host)
            if change.cause is Cause.EXPIRED:
                self._report_departure("member-reap", host)
            self._forget(host)

    def _report_deferred_death(self, host: HostId) -> None:
        if host in self._deferred:
            self._report_departure("member-failed", host, self._deferred[host].reason)

    def _report_member(
        self, member: MemberView, after: Sequence[AsyncResult[_HookResult]] | None = None
    ) -> None:
        """Queue the hooks for a live member's join or update, if that is news, and then for its health.

        `after` holds the results of a departure's hooks. It forces a join, which waits for them.
        """
        host = member.host_id
        self._deferred.pop(host, None)
        last = self._reported.get(host) or _Reported(member, has_departed=True)
        is_join = last.has_departed or after is not None
        if is_join or _member_fields(member) != _member_fields(last.view):
            self._store(host, _Reported(member, last.health))
            self._dispatch("member-join" if is_join else "member-update", member, after=after or ())
        self._report_health(member, is_join=is_join, after=after or ())

    def _report_departure(self, event: str, host: HostId, reason: str = "") -> None:
        """Queue the hooks for a departure, and then for the join of live members with its name or address.

        Those joins wait for all hooks of the departure, because different hooks may handle the two events.
        A host departs once, and is reaped only if it has departed.
        """
        self._deferred.pop(host, None)
        last = self._reported.get(host)
        if last is None or last.has_departed != (event == "member-reap"):
            return
        last.has_departed = True
        departed = self._dispatch(event, last.view, reason=reason)
        present = (each for each in self._list_namesakes(last.view) if not self._reported[each].has_departed)
        namesakes = [each for each in present if isinstance(each, Address) and self._find_member(each)]
        for address in dict.fromkeys([*namesakes[-1:], last.view.entry.address]):
            if (member := self._find_member(address)) is not None:
                self._report_member(member, after=departed)

    def _report_health(
        self, member: MemberView, *, is_join: bool = False, after: Sequence[AsyncResult[_HookResult]] = ()
    ) -> None:
        """Queue the health hooks if a member's health differs from what was last reported.

        A join implies a healthy member, so a problem is reported again after one. So is good health, if a
        departed member with the same name had a problem.
        """
        last = self._reported[member.host_id]
        believed = {last.health, _Health()} if is_join else {last.health}
        for host in self._list_namesakes(member) if is_join else ():
            namesake = self._reported[host]
            if namesake.has_departed or isinstance(host, DisplacedHost):
                believed.add(namesake.health)
                namesake.health = _Health()
        last.health = _read_health(member)
        if believed != {last.health}:
            reason = member.unhealthy_reason or ""
            self._dispatch(f"member-{last.health.status}", member, after=after, reason=reason)

    def _list_namesakes(self, member: MemberView) -> Iterable[HostId]:
        return self._by_name.get(member.name, ()) if member.name else ()

    def _store(self, host: HostId, reported: _Reported) -> None:
        self._forget(host)
        self._reported[host] = reported
        self._by_name.setdefault(reported.view.name, {})[host] = None

    def _forget(self, host: HostId) -> _Reported | None:
        reported = self._reported.pop(host, None)
        if reported is not None:
            del self._by_name[reported.view.name][host]
            if not self._by_name[reported.view.name]:
                del self._by_name[reported.view.name]
        return reported

    def _dispatch_message(
        self, event: str, sender: Address, name: str, text: str
    ) -> list[AsyncResult[_HookResult]]:
        """Queue the hooks for a user event or query, and return their pending results.

        The runs are refused unless the sender is this node or is in `hooks.accept_from`.
        """
        self._ltime = max(self._ltime + 1, int(1000 * time.time()))  # increases like Serf's Lamport time
        member = self._find_member(sender) or MemberView(str(sender))
        is_accepted = sender == self._own or is_in_networks(
            sender.host, self._settings.current.hooks.accept_from
        )
        refused = "" if is_accepted else f"it accepts nothing from {sender}"
        return self._dispatch(event, member, refused, name=name, text=text, ltime=self._ltime)

    def _dispatch(
        self,
        event: str,
        member: MemberView,
        refused: str = "",
        after: Sequence[AsyncResult[_HookResult]] = (),
        **fields: Any,
    ) -> list[AsyncResult[_HookResult]]:
        """Queue a run of each hook that matches the event, and return the pending results.

        A non-empty `refused` fails the runs with that message. The runs wait for the results in `after`.
        `fields` are further fields of `_HookEvent`.
        """
        wanted = [runner for runner in self._runners if runner.hook.matches(event, fields.get("name", ""))]
        own = self._find_member(self._own) if wanted else None
        if own is None:
            return []
        return [runner.enqueue(_HookEvent(own, event, member, **fields), refused, after) for runner in wanted]


def _format_serf_tag(tag: str, value: str) -> str:
    """Format `tag=value`, escaping separators so that a member cannot make one tag look like two."""
    return tag.replace(",", r"\x2c").replace("=", r"\x3d") + "=" + value.replace(",", r"\x2c")


def _supersedes(event: str, earlier: str) -> bool:
    """Return whether `event` makes the `earlier` event about the same member obsolete."""
    return event == earlier == "member-update" or (event in HEALTH_EVENTS and earlier in HEALTH_EVENTS)


class _QueuedRun:
    """A queued run of a hook; it starts once the results in `after` are ready, and sets `done`."""

    def __init__(self, hook_event: _HookEvent, after: Sequence[AsyncResult[_HookResult]]) -> None:
        self.hook_event = hook_event
        self.after = after
        self.done: AsyncResult[_HookResult] = AsyncResult()


class _HookRunner:
    """The queue and worker greenlet of one hook. `text` is the hook's entry in `hooks.run`."""

    def __init__(
        self,
        text: str,
        settings: LiveSettings,
        emit: Callable[[ev.Event], None],
        on_exhaustion: Callable[[str], object],
    ) -> None:
        self.hook = parse_hook(text)
        self._settings = settings
        self._emit = emit
        self._on_exhaustion = on_exhaustion
        self._queue: Queue[_QueuedRun] = Queue()
        self._last_queued: dict[Address, _QueuedRun] = {}  # the newest queued run for each member
        self.greenlet = gevent.spawn(self._run)

    def enqueue(
        self, hook_event: _HookEvent, refused: str, after: Sequence[AsyncResult[_HookResult]]
    ) -> AsyncResult[_HookResult]:
        """Queue a run and return its pending result, which fails at once if `refused` or if the queue is
        full.

        Consecutive updates, or changes of health, of one member are coalesced, so that the program sees only
        the latest.
        """
        address = hook_event.member.entry.address
        last = self._last_queued.get(address)
        if last is not None and not after and _supersedes(hook_event.event, last.hook_event.event):
            last.hook_event = hook_event
            return last.done
        run = _QueuedRun(hook_event, after)
        if refused or self._queue.qsize() >= self._settings.current.hooks.queue_max:
            reason: Literal["not_accepted", "queue_full"] = "not_accepted" if refused else "queue_full"
            self._emit(ev.HookSkipped(self.hook.text, hook_event.trigger, address, reason))
            run.done.set((refused or "too many events wait for its hook", b""))
        else:
            self._last_queued[address] = run
            self._queue.put(run)
        return run.done

    def _run(self) -> None:
        """Execute the queued runs in order, forever, retrying any that cannot start for lack of resources."""
        for run in self._queue:
            address = run.hook_event.member.entry.address
            if self._last_queued.get(address) is run:
                del self._last_queued[address]
            for earlier in run.after:
                earlier.wait()
            while not run.done.ready():
                try:
                    run.done.set(self._execute(run.hook_event))
                except SpawnResourceError as error:
                    self._on_exhaustion(error.resource)
                    gevent.sleep(EXHAUSTION_RETRY_S)

    def _execute(self, hook_event: _HookEvent) -> _HookResult:
        """Run the program once, emit the outcome and return the result. Raises SpawnResourceError."""
        began = time.monotonic()
        timeout_s = self._settings.current.hooks.timeout_s
        environment = {**os.environ, **hook_event.variables}
        problem, output = run_program(
            self.hook.program,
            environment,
            stdin=hook_event.stdin,
            timeout_s=timeout_s,
            output_max=MAX_ANSWER_BYTES,
        )
        took_ms = round(1000 * (time.monotonic() - began), 3)
        printed = output.decode("utf-8", "replace").strip()
        logged = printable(redact_passwords(printed, self.hook.program), _LOGGED_MAX) if printed else None
        address = hook_event.member.entry.address
        if problem:
            self._emit(ev.HookFailed(self.hook.text, hook_event.trigger, address, took_ms, logged, problem))
            return f"its hook failed: {problem}", output
        self._emit(ev.HookFinished(self.hook.text, hook_event.trigger, address, took_ms, logged))
        return "", output
