"""Checks the services of this machine, so that its node can say that it should not be used.

Two failures in a row count, and one success ends it. If the same check fails on another machine, it is made
here at once: one cause should be known as one.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Mapping
from http.client import HTTPException
from math import inf
from time import monotonic

import gevent
from gevent import Greenlet, Timeout
from gevent.event import Event as Flag

from gossip.config.checks import Check, read_check
from gossip.core.settings import HealthSettings
from gossip.core.text import printable
from gossip.net.http_client import asked, connected, opened, why_not
from gossip.util.child_process import NotNow, run_program
from gossip.util.exhaustion import lacking
from gossip.util.password_redaction import without_passwords

_FAILURES = 2
_SOON_S = 1.0
_AGAIN_S = 10.0  # a node that has just restarted must not seem well for long
_SAID_MAX = 60  # characters of what a program printed
_PRINTED_BYTES = 4096
_COLOUR = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|[()]\w)")
# Lines that don't say why a program failed: warnings (in capitals it is the verdict of many checks), what
# Python, curl and `sh -x` indent or mark, and wget's progress.
_NOISE = re.compile(
    r"\b[Ww]arning(:|\])|^(  |\++ |Traceback \(|--\d|Resolving |Connecting to .*(connected\.|\))$)|--:--:--"
)

Note = Callable[[str, str | None], None]  # the name of a check, and why it fails


class Checks:
    def __init__(
        self, note: Note, lacks: Callable[[str], None], crashed: Callable[[Greenlet], None], open_files: int
    ) -> None:
        self._note, self._lacks, self._crashed, self._open_files = note, lacks, crashed, open_files
        self._running: dict[str, tuple[str, HealthSettings, Flag, Greenlet]] = {}

    def use(self, checks: Mapping[str, str], settings: HealthSettings) -> None:
        for name, (text, used, _, greenlet) in list(self._running.items()):
            if (checks.get(name), settings) != (text, used):
                greenlet.kill()
                del self._running[name]
                if name not in checks:
                    self._note(name, None)
        for name, text in checks.items():
            if name not in self._running:
                hurried = Flag()
                greenlet = gevent.spawn(self._watch, name, read_check(text), settings, hurried)
                greenlet.link_exception(self._crashed)
                self._running[name] = text, settings, hurried, greenlet

    def hurry(self, failing: Collection[str]) -> None:
        """Make the checks of these names at once: they fail on another machine, as it says."""
        for name in self._running.keys() & failing:
            self._running[name][2].set()

    def try_all(self) -> dict[str, str | None]:
        """Make all checks now, and return why each fails, or None. A success counts at once, as always."""
        trials = {
            name: gevent.spawn(self._try_now, name, read_check(text), settings.timeout_s)
            for name, (text, settings, *_) in self._running.items()
        }
        return {name: trial.get() for name, trial in trials.items()}

    def _try_now(self, name: str, check: Check, timeout_s: float) -> str | None:
        try:
            why = self._try(check, timeout_s)
        except NotNow as missing:
            return f"can't be made: too few {missing.lacking}"
        if why is None and name in self._running:
            self._note(name, None)
        return why

    def close(self) -> None:
        gevent.killall([greenlet for *_, greenlet in self._running.values()])

    def _watch(self, name: str, check: Check, settings: HealthSettings, hurried: Flag) -> None:
        failures, hurried_at = 0, -inf
        while True:
            began = monotonic()
            try:
                why = self._try(check, settings.timeout_s)
            except NotNow as missing:  # that says nothing about the service
                self._lacks(missing.lacking)
            else:
                failures = failures + 1 if why is not None else 0
                if why is None or failures >= _FAILURES:
                    self._note(name, why)
            every_s = min(settings.every_s, _AGAIN_S) if failures == 1 else settings.every_s
            if failures == 1 and began < hurried_at + _SOON_S:
                gevent.sleep(min(_SOON_S, settings.every_s))
            elif hurried.wait(max(0.0, began + every_s - monotonic())):
                hurried.clear()
                if monotonic() > hurried_at + settings.every_s:  # others may not keep it busy
                    hurried_at = monotonic()
                else:
                    gevent.sleep(max(0.0, began + settings.every_s - monotonic()))

    def _try(self, check: Check, timeout_s: float) -> str | None:
        """Return why a check fails, in a few words, or None."""
        if check.kind == "exec":
            began = monotonic()
            problem, output = run_program(
                check.program, os.environ, b"", timeout_s, _PRINTED_BYTES, self._open_files
            )
            if not problem:
                return None
            is_late = monotonic() >= began + timeout_s  # then what it printed is no reason
            said = "" if is_late else _reason(output.decode("utf-8", "replace"))
            return printable(without_passwords(said, check.program), _SAID_MAX) or problem
        try:
            with Timeout(timeout_s):
                if check.kind == "tcp":
                    host, _, port = check.target.rpartition(":")
                    opened(host.strip("[]"), int(port)).close()
                    return None
                with connected(check.target) as connection:
                    status = asked(connection, check.target).status
                return f"HTTP {status}" if status >= 400 else None
        except Timeout:
            return f"no answer within {timeout_s:g} s"
        except (OSError, HTTPException) as error:
            if missing := lacking(error):
                raise NotNow(missing) from None
            return why_not(error)


def _reason(printed: str) -> str:
    """Return the line that says why a program failed."""
    lines = [line for line in re.split(r"[\r\n]+", _COLOUR.sub("", printed)) if line.strip()] or [""]
    return next((line for line in lines if not _NOISE.search(line)), lines[0]).strip()
