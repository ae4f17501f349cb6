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

from gossip.config.checks import CheckSpec, parse_check
from gossip.core.settings import HealthSettings
from gossip.core.text import printable
from gossip.net.http_client import describe_error, open_connection, open_socket, send_request
from gossip.util.child_process import SpawnResourceError, run_program
from gossip.util.exhaustion import exhausted_resource
from gossip.util.password_redaction import redact_passwords

_FAILURE_THRESHOLD = 2
_EXPEDITED_RETRY_S = 1.0
_RETRY_MAX_S = 10.0  # a node that has just restarted must not seem well for long
_REASON_CHARS_MAX = 60  # characters of what a program printed
_OUTPUT_BYTES = 4096
_COLOUR = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|[()]\w)")
# Lines that don't say why a program failed: warnings (in capitals it is the verdict of many checks), what
# Python, curl and `sh -x` indent or mark, and wget's progress.
_NOISE = re.compile(
    r"\b[Ww]arning(:|\])|^(  |\++ |Traceback \(|--\d|Resolving |Connecting to .*(connected\.|\))$)|--:--:--"
)

ResultCallback = Callable[[str, str | None], None]  # the name of a check, and why it fails


class HealthChecker:
    def __init__(
        self,
        on_result: ResultCallback,
        on_exhaustion: Callable[[str], None],
        on_crash: Callable[[Greenlet], None],
        open_files: int,
    ) -> None:
        self._on_result, self._on_exhaustion, self._on_crash, self._open_files = (
            on_result,
            on_exhaustion,
            on_crash,
            open_files,
        )
        self._running: dict[str, tuple[str, HealthSettings, Flag, Greenlet]] = {}

    def configure(self, checks: Mapping[str, str], settings: HealthSettings) -> None:
        for name, (text, used, _, greenlet) in list(self._running.items()):
            if (checks.get(name), settings) != (text, used):
                greenlet.kill()
                del self._running[name]
                if name not in checks:
                    self._on_result(name, None)
        for name, text in checks.items():
            if name not in self._running:
                hurried = Flag()
                greenlet = gevent.spawn(self._run_periodically, name, parse_check(text), settings, hurried)
                greenlet.link_exception(self._on_crash)
                self._running[name] = text, settings, hurried, greenlet

    def expedite(self, failing: Collection[str]) -> None:
        """Make the checks of these names at once: they fail on another machine, as it says."""
        for name in self._running.keys() & failing:
            self._running[name][2].set()

    def run_all(self) -> dict[str, str | None]:
        """Make all checks now, and return why each fails, or None. A success counts at once, as always."""
        trials = {
            name: gevent.spawn(self._run_on_demand, name, parse_check(text), settings.timeout_s)
            for name, (text, settings, *_) in self._running.items()
        }
        return {name: trial.get() for name, trial in trials.items()}

    def _run_on_demand(self, name: str, check: CheckSpec, timeout_s: float) -> str | None:
        try:
            why = self._run_once(check, timeout_s)
        except SpawnResourceError as missing:
            return f"can't be made: too few {missing.resource}"
        if why is None and name in self._running:
            self._on_result(name, None)
        return why

    def close(self) -> None:
        gevent.killall([greenlet for *_, greenlet in self._running.values()])

    def _run_periodically(self, name: str, check: CheckSpec, settings: HealthSettings, hurried: Flag) -> None:
        failures, hurried_at = 0, -inf
        while True:
            began = monotonic()
            try:
                why = self._run_once(check, settings.timeout_s)
            except SpawnResourceError as missing:  # that says nothing about the service
                self._on_exhaustion(missing.resource)
            else:
                failures = failures + 1 if why is not None else 0
                if why is None or failures >= _FAILURE_THRESHOLD:
                    self._on_result(name, why)
            every_s = min(settings.every_s, _RETRY_MAX_S) if failures == 1 else settings.every_s
            if failures == 1 and began < hurried_at + _EXPEDITED_RETRY_S:
                gevent.sleep(min(_EXPEDITED_RETRY_S, settings.every_s))
            elif hurried.wait(max(0.0, began + every_s - monotonic())):
                hurried.clear()
                if monotonic() > hurried_at + settings.every_s:  # others may not keep it busy
                    hurried_at = monotonic()
                else:
                    gevent.sleep(max(0.0, began + settings.every_s - monotonic()))

    def _run_once(self, check: CheckSpec, timeout_s: float) -> str | None:
        """Return why a check fails, in a few words, or None."""
        if check.kind == "exec":
            began = monotonic()
            problem, output = run_program(
                check.program, os.environ, b"", timeout_s, _OUTPUT_BYTES, self._open_files
            )
            if not problem:
                return None
            is_late = monotonic() >= began + timeout_s  # then what it printed is no reason
            said = "" if is_late else _failure_line(output.decode("utf-8", "replace"))
            return printable(redact_passwords(said, check.program), _REASON_CHARS_MAX) or problem
        try:
            with Timeout(timeout_s):
                if check.kind == "tcp":
                    host, _, port = check.target.rpartition(":")
                    open_socket(host.strip("[]"), int(port)).close()
                    return None
                with open_connection(check.target) as connection:
                    status = send_request(connection, check.target).status
                return f"HTTP {status}" if status >= 400 else None
        except Timeout:
            return f"no answer within {timeout_s:g} s"
        except (OSError, HTTPException) as error:
            if missing := exhausted_resource(error):
                raise SpawnResourceError(missing) from None
            return describe_error(error)


def _failure_line(printed: str) -> str:
    """Return the line that says why a program failed."""
    lines = [line for line in re.split(r"[\r\n]+", _COLOUR.sub("", printed)) if line.strip()] or [""]
    return next((line for line in lines if not _NOISE.search(line)), lines[0]).strip()
