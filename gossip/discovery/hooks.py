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
from gossip.config.hooks import MEMBER_EVENTS, read_hook
from gossip.core import events as ev
from gossip.core.membership.tombstones import LEFT
from gossip.core.settings import LiveSettings
from gossip.core.text import printable
from gossip.core.views.models import MemberView
from gossip.core.wire.address import Address, is_within
from gossip.net.queries import ANSWER_BYTES, NoAnswer
from gossip.util.child_process import NotNow, run_program
from gossip.util.exhaustion import AGAIN_S
from gossip.util.password_redaction import without_passwords
from gossip.util.terminal import fitting

_LOGGED_MAX = 200  # characters of what a program printed
_KILL_S = 1.0  # what the system holds longer is left to it
_OPEN_FILES = 1024  # what a program may open unless the node was started with another limit
_NOT_IN_VARIABLES = re.compile(r"[^A-Z0-9_]")


def _called(member: MemberView) -> str:
    """Return its name, or else its address: Serf's nodes always have a name."""
    return member.name or member.address


def _said(member: MemberView) -> as_json.Fields:
    """Return what a node says about itself."""
    tags = dict(member.tags)
    return {"address": member.address, "name": member.name or "", "state": member.state or 0, "tags": tags}


class _News(NamedTuple):
    """What a program of the node `own` runs for. What a member sent has a name and a text."""

    own: MemberView
    event: str
    member: MemberView
    reason: str = ""
    name: str = ""
    text: str = ""
    ltime: int = 0

    @property
    def on(self) -> str:
        return f"{self.event}:{self.name}" if self.name else self.event

    @property
    def data(self) -> bytes:
        """The program's input, as Serf has it: the text, or name, IP, role and tags with tabs between."""
        text, member = self.text, self.member
        if self.event in MEMBER_EVENTS:
            tags = ",".join(_as_serf(name, member.tags[name]) for name in sorted(member.tags))
            role = member.tags.get("role", "")
            text = "\t".join(map(printable, (_called(member), member.entry.address.host, role, tags)))
        line_end = "" if text.endswith("\n") or not text else "\n"  # a shell's `read` wants one
        return (text + line_end).encode("utf-8", "replace")

    @property
    def variables(self) -> dict[str, str]:
        """The program's variables, with Serf's names and the same with ours."""
        own, member = self.own, self.member
        found = {_NOT_IN_VARIABLES.sub("_", f"TAG_{tag.upper()}"): value for tag, value in own.tags.items()}
        found |= {
            "EVENT": self.event,
            "SELF_NAME": _called(own),
            "SELF_ROLE": own.tags.get("role", ""),
            "MEMBER_NAME": _called(member),
            "MEMBER_ADDRESS": member.address,
        }
        told: as_json.Fields = {"event": self.event, "self": _said(own), "member": _said(member)}
        if self.event in MEMBER_EVENTS:
            found["REASON"] = self.reason
            told["reason"] = self.reason or None
        else:
            named = "USER_EVENT" if self.event == "user" else "QUERY_NAME"
            found |= {named: self.name, f"{self.event.upper()}_LTIME": str(self.ltime)}
            told |= {"name": self.name, "text": self.text}
        found["JSON"] = as_json.line(told)
        encoding = sys.getfilesystemencoding()
        return {
            f"{system}_{name}": fitting(printable(value), encoding)
            for system in ("SERF", "GOSSIPD")
            for name, value in found.items()
        }


_Done = tuple[str, bytes]  # why a call failed, or "", and what the program printed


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
        look: Callable[[Address], MemberView | None],
        members: Iterable[MemberView],
        tell: Callable[[ev.Event], None],
        crashed: Callable[[Greenlet], None],
        lacks: Callable[[str], object] = lambda _: None,
        gone: Iterable[MemberView] = (),
        open_files: int = _OPEN_FILES,
    ) -> None:
        self._settings, self._own, self._look = settings, own, look
        self._members = {view.entry.address: view for view in members}
        self._gone = {view.entry.address: view for view in gone}
        self._runners = [_Runner(text, settings, tell, lacks, open_files) for text in settings.now.hooks.run]
        self._is_cut_off = False
        self._unsteady: set[Address] = set()
        self._held: dict[Address, str] = {}  # deaths that may not be true, or not last, with their reasons
        self._ltime = 0
        for runner in self._runners:
            runner.greenlet.link_exception(crashed)

    def close(self) -> None:
        with suppress(Timeout):
            gevent.killall([runner.greenlet for runner in self._runners], timeout=_KILL_S)

    def take(self, event: ev.Event) -> None:
        """Call the programs that wait for an event; returns at once."""
        match event:
            case ev.UserEventHeard(sender, name, text):
                self._hear("user", sender, name, text)
            case ev.MemberBlacklisted(address, reason):
                gone = "member-leave" if reason == LEFT else "member-failed"
                self._held.pop(address, None)
                if gone == "member-failed" and (self._is_cut_off or address in self._unsteady):
                    self._held[address] = reason
                else:
                    self._compare(address, gone, reason)
            case ev.CutOff():
                self._is_cut_off = True
            case ev.BackInTouch():
                self._is_cut_off = False
                for address in self._held.keys() - self._unsteady:
                    self._report_held_death(address)
            case ev.MemberUnsteady(address):
                self._unsteady.add(address)
            case ev.MemberSteady(address):
                self._unsteady.discard(address)
                self._compare(address, "member-failed", self._held.pop(address, ""))
            case ev.MemberBlocked(address):
                self._compare(address, "member-leave", "blocked")
            case ev.MemberExcluded(address):
                self._compare(address, "member-leave", "not_allowed")
                self._gone.pop(address, None)
            case ev.MemberForgotten(address):
                self._report_held_death(address)
                if address in self._gone:
                    self._call("member-reap", self._gone.pop(address))
            case ev.MemberUnblocked(address):
                self._report_held_death(address)
                self._gone.pop(address, None)
            case ev.MemberAdded() | ev.MemberForgiven() | ev.MemberDescribed() | ev.StateChanged():
                if event.member not in self._unsteady:
                    self._held.pop(event.member, None)
                    self._compare(event.member)

    def answer(self, sender: Address, name: str, text: str) -> bytes:
        """Return what a program prints as the answer to a question; raise NoAnswer if there is none.

        If there are several programs, the first one that prints something answers. A program that still waits
        for its turn when the caller gives up doesn't run.
        """
        calls = self._hear("query", sender, name, text)
        if not calls:
            raise NoAnswer(f"it has no hook for {name}")
        problems = []
        try:
            with gevent.iwait(calls) as ended:
                for call in ended:
                    done: _Done = call.get()
                    problem, output = done
                    if output and not problem:
                        return output
                    problems.append(problem)
        except BaseException:
            for call in calls:
                call.set(("nobody waits for the answer", b""))
            raise
        if all(problems):
            raise NoAnswer(problems[0])
        return b""

    def _report_held_death(self, address: Address) -> None:
        """Run the hooks for a death that was held back during a partition or flapping, if there is one."""
        if address in self._held:
            self._compare(address, "member-failed", self._held.pop(address))

    def _compare(self, address: Address, gone: str = "", reason: str = "") -> None:
        """Call programs if a member is not as it was. One change can lead to several events."""
        before, now = self._members.get(address), self._look(address)
        if now is None and (before is None or not gone):
            return  # it never was a member, or the event with the reason comes next
        if now is None:
            self._gone[address] = self._members.pop(address)
            self._call(gone, self._gone[address], reason=reason)
        elif before is None or _said(now) != _said(before):
            self._members[address] = now
            self._gone.pop(address, None)
            self._call("member-join" if before is None else "member-update", now)

    def _hear(self, event: str, sender: Address, name: str, text: str) -> list[AsyncResult[_Done]]:
        """Call programs for what a member sent, if this node obeys it."""
        self._ltime = max(self._ltime + 1, int(1000 * time.time()))  # Serf's number grows with each event
        member = self._look(sender) or MemberView(str(sender))
        is_obeyed = sender == self._own or is_within(sender.host, self._settings.now.hooks.accept_from)
        refused = "" if is_obeyed else f"it accepts nothing from {sender}"
        return self._call(event, member, refused, name=name, text=text, ltime=self._ltime)

    def _call(
        self, event: str, member: MemberView, refused: str = "", **more: Any
    ) -> list[AsyncResult[_Done]]:
        """Let the programs run that want this; return what will have their results."""
        wanted = [runner for runner in self._runners if runner.hook.wants(event, more.get("name", ""))]
        own = self._look(self._own) if wanted else None
        if own is None:
            return []
        return [runner.take(_News(own, event, member, **more), refused) for runner in wanted]


def _as_serf(tag: str, value: str) -> str:
    """Write a tag in such a way that no member can make one look like two."""
    return tag.replace(",", r"\x2c").replace("=", r"\x3d") + "=" + value.replace(",", r"\x2c")


class _Run:
    """A run of a program that waits for its turn; `done` will have its result."""

    def __init__(self, news: _News) -> None:
        self.news = news
        self.done: AsyncResult[_Done] = AsyncResult()


class _Runner:
    """Runs the program of one hook, for one event after the other."""

    def __init__(
        self,
        text: str,
        settings: LiveSettings,
        tell: Callable[[ev.Event], None],
        lacks: Callable[[str], object],
        open_files: int,
    ) -> None:
        self.hook = read_hook(text)
        self._settings, self._tell, self._lacks, self._open_files = settings, tell, lacks, open_files
        self._waiting: Queue[_Run] = Queue()
        self._last: dict[Address, _Run] = {}  # of the runs that wait for each member
        self.greenlet = gevent.spawn(self._run)

    def take(self, news: _News, refused: str) -> AsyncResult[_Done]:
        """Queue a run, unless it is refused or too many wait; return what will have its result.

        A member that changes all the time takes one place: the program gets its latest change.
        """
        address = news.member.entry.address
        last = self._last.get(address)
        if last is not None and news.event == last.news.event == "member-update":
            last.news = news
            return last.done
        run = _Run(news)
        if refused or self._waiting.qsize() >= self._settings.now.hooks.queue_max:
            reason: Literal["not_accepted", "queue_full"] = "not_accepted" if refused else "queue_full"
            self._tell(ev.HookSkipped(self.hook.text, news.on, address, reason))
            run.done.set((refused or "too many events wait for its hook", b""))
        else:
            self._last[address] = run
            self._waiting.put(run)
        return run.done

    def _run(self) -> None:
        for run in self._waiting:
            address = run.news.member.entry.address
            if self._last.get(address) is run:
                del self._last[address]
            while not run.done.ready():
                try:
                    run.done.set(self._call(run.news))
                except NotNow as not_now:
                    self._lacks(not_now.lacking)
                    gevent.sleep(AGAIN_S)

    def _call(self, news: _News) -> _Done:
        began, timeout_s = time.monotonic(), self._settings.now.hooks.timeout_s
        environment = {**os.environ, **news.variables}
        problem, output = run_program(
            self.hook.program, environment, news.data, timeout_s, ANSWER_BYTES, self._open_files
        )
        took_ms = round(1000 * (time.monotonic() - began), 3)
        said = output.decode("utf-8", "replace").strip()
        shown = printable(without_passwords(said, self.hook.program), _LOGGED_MAX) if said else None
        ran = (self.hook.text, news.on, news.member.entry.address, took_ms, shown)
        self._tell(ev.HookFailed(*ran, problem) if problem else ev.HookFinished(*ran))
        return problem and f"its hook failed: {problem}", output
