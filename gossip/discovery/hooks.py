"""Runs the user's programs when members come, change or go, and for user events and questions.

docs/HOOKS.md says what a program gets. Each hook has its own queue, and runs one program at a time.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Literal, NamedTuple

import gevent
from gevent import Greenlet, Timeout
from gevent.event import AsyncResult
from gevent.queue import Queue

from gossip.commands import as_json
from gossip.config.hooks import MEMBER_EVENTS, parse_hook
from gossip.core import events as ev
from gossip.core.membership.tombstones import LEFT
from gossip.core.settings import LiveSettings
from gossip.core.text import printable
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address, is_in_networks
from gossip.net.queries import MAX_ANSWER_BYTES, QueryError
from gossip.util.child_process import SpawnResourceError, run_program
from gossip.util.exhaustion import EXHAUSTION_RETRY_S
from gossip.util.password_redaction import redact_passwords
from gossip.util.terminal import make_encodable

_LOGGED_MAX = 200  # characters of what a program printed
_KILL_TIMEOUT_S = 1.0  # what the system holds longer is left to it
_OPEN_FILES = 1024  # what a program may open unless the node was started with another limit
_NOT_IN_VARIABLES = re.compile(r"[^A-Z0-9_]")


def _display_name(member: MemberView) -> str:
    """Return its name, or else its address: Serf's nodes always have a name."""
    return member.name or member.address


def _member_fields(member: MemberView) -> as_json.JsonObject:
    """Return what a node says about itself."""
    tags = dict(member.tags)
    return {"address": member.address, "name": member.name or "", "state": member.state or 0, "tags": tags}


class _HookEvent(NamedTuple):
    """What a program of the node `own` runs for. What a member sent has a name and a text."""

    own: MemberView
    event: str
    member: MemberView
    reason: str = ""
    name: str = ""
    text: str = ""
    ltime: int = 0

    @property
    def trigger(self) -> str:
        return f"{self.event}:{self.name}" if self.name else self.event

    @property
    def stdin(self) -> bytes:
        """The program's input, as Serf has it: the text, or name, IP, role and tags with tabs between."""
        text, member = self.text, self.member
        if self.event in MEMBER_EVENTS:
            tags = ",".join(_format_serf_tag(name, member.tags[name]) for name in sorted(member.tags))
            role = member.tags.get("role", "")
            text = "\t".join(map(printable, (_display_name(member), member.entry.address.host, role, tags)))
        line_end = "" if text.endswith("\n") or not text else "\n"  # a shell's `read` wants one
        return (text + line_end).encode("utf-8", "replace")

    @property
    def variables(self) -> dict[str, str]:
        """The program's variables, with Serf's names and the same with ours."""
        own, member = self.own, self.member
        found = {_NOT_IN_VARIABLES.sub("_", f"TAG_{tag.upper()}"): value for tag, value in own.tags.items()}
        found |= {
            "EVENT": self.event,
            "SELF_NAME": _display_name(own),
            "SELF_ROLE": own.tags.get("role", ""),
            "MEMBER_NAME": _display_name(member),
            "MEMBER_ADDRESS": member.address,
        }
        told: as_json.JsonObject = {
            "event": self.event,
            "self": _member_fields(own),
            "member": _member_fields(member),
        }
        if self.event in MEMBER_EVENTS:
            found["REASON"] = self.reason
            told["reason"] = self.reason or None
        else:
            named = "USER_EVENT" if self.event == "user" else "QUERY_NAME"
            found |= {named: self.name, f"{self.event.upper()}_LTIME": str(self.ltime)}
            told |= {"name": self.name, "text": self.text}
        found["JSON"] = as_json.encode_line(told)
        encoding = sys.getfilesystemencoding()
        return {
            f"{system}_{name}": make_encodable(printable(value), encoding)
            for system in ("SERF", "GOSSIPD")
            for name, value in found.items()
        }


_HookResult = tuple[str, bytes]  # why a call failed, or "", and what the program printed


class Hooks:
    """A node's hooks.

    look: returns what is known of a member, this node included, or None if there is no such member.
    members, gone: those that are no news, and those that died or left before.
    tell: gets an event for each program that ran, failed or was skipped.
    lacks: gets what is missing each time that a program can't start for lack of something.
    """

    def __init__(
        self,
        settings: LiveSettings,
        own: Address,
        find_member: Callable[[Address], MemberView | None],
        members: Iterable[MemberView],
        emit: Callable[[ev.Event], None],
        on_crash: Callable[[Greenlet], None],
        on_exhaustion: Callable[[str], object] = lambda _: None,
        tombstones: Iterable[MemberView] = (),
        open_files: int = _OPEN_FILES,
    ) -> None:
        self._settings, self._own, self._find_member = settings, own, find_member
        self._members = {view.entry.address: view for view in members}
        self._tombstones = {view.entry.address: view for view in tombstones}
        self._runners = [
            _HookRunner(text, settings, emit, on_exhaustion, open_files)
            for text in settings.current.hooks.run
        ]
        self._is_partitioned = False
        self._flapping: set[Address] = set()
        self._deferred_deaths: dict[
            Address, str
        ] = {}  # deaths that may not be true, or not last, with their reasons
        self._ltime = 0
        for runner in self._runners:
            runner.greenlet.link_exception(on_crash)

    def close(self) -> None:
        with suppress(Timeout):
            gevent.killall([runner.greenlet for runner in self._runners], timeout=_KILL_TIMEOUT_S)

    def handle_event(self, event: ev.Event) -> None:
        """Call the programs that wait for an event; returns at once."""
        match event:
            case ev.UserEventReceived(sender, name, text):
                self._dispatch_message("user", sender, name, text)
            case ev.MemberBlacklisted(address, reason):
                gone = "member-leave" if reason == LEFT else "member-failed"
                self._deferred_deaths.pop(address, None)
                if gone == "member-failed" and (self._is_partitioned or address in self._flapping):
                    self._deferred_deaths[address] = reason
                else:
                    self._report_change(address, gone, reason)
            case ev.PartitionDetected():
                self._is_partitioned = True
            case ev.PartitionHealed():
                self._is_partitioned = False
                for address in self._deferred_deaths.keys() - self._flapping:
                    self._report_deferred_death(address)
            case ev.MemberFlapping(address):
                self._flapping.add(address)
            case ev.MemberStable(address):
                self._flapping.discard(address)
                self._report_change(address, "member-failed", self._deferred_deaths.pop(address, ""))
            case ev.MemberBlocked(address):
                self._report_change(address, "member-leave", "blocked")
            case ev.MemberExcluded(address):
                self._report_change(address, "member-leave", "not_allowed")
                self._tombstones.pop(address, None)
            case ev.MemberForgotten(address):
                self._report_deferred_death(address)
                if address in self._tombstones:
                    self._dispatch("member-reap", self._tombstones.pop(address))
            case ev.MemberUnblocked(address):
                self._report_deferred_death(address)
                self._tombstones.pop(address, None)
            case ev.MemberAdded() | ev.MemberRejoined() | ev.MemberDescribed() | ev.StateChanged():
                if event.member not in self._flapping:
                    self._deferred_deaths.pop(event.member, None)
                    self._report_change(event.member)

    def answer_query(self, sender: Address, name: str, text: str) -> bytes:
        """Return what a program prints as the answer to a question; raise NoAnswer if there is none.

        If there are several programs, the first one that prints something answers. A program that still waits
        for its turn when the caller gives up doesn't run.
        """
        calls = self._dispatch_message("query", sender, name, text)
        if not calls:
            raise QueryError(f"it has no hook for {name}")
        problems = []
        try:
            with gevent.iwait(calls) as ended:
                for call in ended:
                    done: _HookResult = call.get()
                    problem, output = done
                    if output and not problem:
                        return output
                    problems.append(problem)
        except BaseException:
            for call in calls:
                call.set(("nobody waits for the answer", b""))
            raise
        if all(problems):
            raise QueryError(problems[0])
        return b""

    def _report_deferred_death(self, address: Address) -> None:
        """Run the hooks for a death that was held back during a partition or flapping, if there is one."""
        if address in self._deferred_deaths:
            self._report_change(address, "member-failed", self._deferred_deaths.pop(address))

    def _report_change(self, address: Address, gone: str = "", reason: str = "") -> None:
        """Call programs if a member is not as it was. One change can lead to several events."""
        before, now = self._members.get(address), self._find_member(address)
        if now is None and (before is None or not gone):
            return  # it never was a member, or the event with the reason comes next
        if now is None:
            self._tombstones[address] = self._members.pop(address)
            self._dispatch(gone, self._tombstones[address], reason=reason)
        elif before is None or _member_fields(now) != _member_fields(before):
            self._members[address] = now
            self._tombstones.pop(address, None)
            self._dispatch("member-join" if before is None else "member-update", now)

    def _dispatch_message(
        self, event: str, sender: Address, name: str, text: str
    ) -> list[AsyncResult[_HookResult]]:
        """Call programs for what a member sent, if this node obeys it."""
        self._ltime = max(self._ltime + 1, int(1000 * time.time()))  # Serf's number grows with each event
        member = self._find_member(sender) or MemberView(str(sender))
        is_obeyed = sender == self._own or is_in_networks(
            sender.host, self._settings.current.hooks.accept_from
        )
        refused = "" if is_obeyed else f"it accepts nothing from {sender}"
        return self._dispatch(event, member, refused, name=name, text=text, ltime=self._ltime)

    def _dispatch(
        self, event: str, member: MemberView, refused: str = "", **more: Any
    ) -> list[AsyncResult[_HookResult]]:
        """Let the programs run that want this; return what will have their results."""
        wanted = [runner for runner in self._runners if runner.hook.matches(event, more.get("name", ""))]
        own = self._find_member(self._own) if wanted else None
        if own is None:
            return []
        return [runner.enqueue(_HookEvent(own, event, member, **more), refused) for runner in wanted]


def _format_serf_tag(tag: str, value: str) -> str:
    """Write a tag in such a way that no member can make one look like two."""
    return tag.replace(",", r"\x2c").replace("=", r"\x3d") + "=" + value.replace(",", r"\x2c")


class _QueuedRun:
    """A run of a program that waits for its turn; `done` will have its result."""

    def __init__(self, news: _HookEvent) -> None:
        self.hook_event = news
        self.done: AsyncResult[_HookResult] = AsyncResult()


class _HookRunner:
    """Runs the program of one hook, for one event after the other."""

    def __init__(
        self,
        text: str,
        settings: LiveSettings,
        tell: Callable[[ev.Event], None],
        lacks: Callable[[str], object],
        open_files: int,
    ) -> None:
        self.hook = parse_hook(text)
        self._settings, self._emit, self._on_exhaustion, self._open_files = settings, tell, lacks, open_files
        self._queue: Queue[_QueuedRun] = Queue()
        self._last_queued: dict[Address, _QueuedRun] = {}  # of the runs that wait for each member
        self.greenlet = gevent.spawn(self._run)

    def enqueue(self, news: _HookEvent, refused: str) -> AsyncResult[_HookResult]:
        """Queue a run, unless it is refused or too many wait; return what will have its result.

        A member that changes all the time takes one place: the program gets its latest change.
        """
        address = news.member.entry.address
        last = self._last_queued.get(address)
        if last is not None and news.event == last.hook_event.event == "member-update":
            last.hook_event = news
            return last.done
        run = _QueuedRun(news)
        if refused or self._queue.qsize() >= self._settings.current.hooks.queue_max:
            reason: Literal["not_accepted", "queue_full"] = "not_accepted" if refused else "queue_full"
            self._emit(ev.HookSkipped(self.hook.text, news.trigger, address, reason))
            run.done.set((refused or "too many events wait for its hook", b""))
        else:
            self._last_queued[address] = run
            self._queue.put(run)
        return run.done

    def _run(self) -> None:
        for run in self._queue:
            address = run.hook_event.member.entry.address
            if self._last_queued.get(address) is run:
                del self._last_queued[address]
            while not run.done.ready():
                try:
                    run.done.set(self._execute(run.hook_event))
                except SpawnResourceError as not_now:
                    self._on_exhaustion(not_now.resource)
                    gevent.sleep(EXHAUSTION_RETRY_S)

    def _execute(self, news: _HookEvent) -> _HookResult:
        began, timeout_s = time.monotonic(), self._settings.current.hooks.timeout_s
        environment = {**os.environ, **news.variables}
        problem, output = run_program(
            self.hook.program, environment, news.stdin, timeout_s, MAX_ANSWER_BYTES, self._open_files
        )
        took_ms = round(1000 * (time.monotonic() - began), 3)
        said = output.decode("utf-8", "replace").strip()
        shown = printable(redact_passwords(said, self.hook.program), _LOGGED_MAX) if said else None
        ran = (self.hook.text, news.trigger, news.member.entry.address, took_ms, shown)
        self._emit(ev.HookFailed(*ran, problem) if problem else ev.HookFinished(*ran))
        return problem and f"its hook failed: {problem}", output
