"""Announce a node's lasting problems in its record, so that they cause alerts as failing checks do.

This is `notify.problems`. `own_troubles` says what is wrong now, and how long that must last. From the record
on, the senders, budgets, reminders and recovery alerts are those of every other alert.

The announced problems are saved in the snapshot. A restarted node keeps announcing them until it has had time
to find them again. Otherwise a restart would cause a recovery alert, and the same alert some minutes later.
But they count as unconfirmed until they have lasted again, or a power-on would report the site's shutdown.
"""

from collections.abc import Sequence
from math import inf
from time import monotonic, time
from typing import Final, NamedTuple

import gevent
from gevent.event import Event as Flag
from msgspec.structs import replace

from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.problem_names import UNCONFIRMED, parse_problem_name
from gossip.features.alerts.own_troubles import TroubledNode, TroubleFinder
from gossip.server.api import Problem

_POLL_S: Final = 30.0  # for a certificate's expiry, and in case rounds are long or have stalled
_REDISCOVERY_S: Final = 45.0  # discovery waits for up to 30 s, and a silent collector takes 10 s to fail


class _Sighting(NamedTuple):
    """A problem as it would be announced, when that is due, and until when it counts. Times are monotonic."""

    problem: FailingCheck
    due_at: float
    counts_until: float


class ProblemAnnouncer:
    """Watch a node's problems in the background until `close`."""

    def __init__(self, node: TroubledNode) -> None:
        self._node = node
        self._finder = TroubleFinder(node)
        # By the problem's name and `Trouble.part`, which is None for a problem that awaits its rediscovery.
        self._sightings: dict[tuple[str, str | None], _Sighting] = {}
        for each in node.check_state.problems:
            self._await_rediscovery(each)
        if self._sightings:
            node.announce_problems(
                tuple(replace(each, why=UNCONFIRMED) for each in node.check_state.problems)
            )
        self._needs_poll = Flag()
        self._greenlet = gevent.spawn(self._run)

    def handle_round(self, problems: Sequence[Problem]) -> None:
        """Look closer if anything may be wrong. A poll in every round cost an idle node 14 % more CPU."""
        if self._sightings or self._finder.may_find_troubles(problems):
            self._needs_poll.set()

    def handle_new_sinks(self) -> None:
        """Give the log sinks that a reload has replaced time to fail again."""
        for each in self._node.check_state.problems:
            if (name := parse_problem_name(each.name)) and name.kind == "log_sink":
                self._await_rediscovery(each)

    def _await_rediscovery(self, problem: FailingCheck) -> None:
        self._sightings[problem.name, None] = _Sighting(problem, inf, monotonic() + _REDISCOVERY_S)

    def close(self) -> None:
        """Stop watching. The node keeps announcing what it has announced."""
        self._greenlet.kill()

    def _run(self) -> None:
        wait_s = _POLL_S
        while True:
            self._needs_poll.wait(wait_s)
            self._needs_poll.clear()
            if self._node.stopping.is_set():
                return
            wait_s = self.poll()

    def poll(self) -> float:
        """Announce the problems that are due, and withdraw those that have ended. Return the next pause."""
        troubles = self._finder.find_troubles()
        now = monotonic()
        sightings = {key: each for key, each in self._sightings.items() if each.counts_until > now}
        for name in self._finder.list_disproved():
            sightings.pop((name, None), None)
        for trouble in troubles:
            key = trouble.name, trouble.part
            earlier = self._sightings.get(key)
            since = int(time()) if earlier is None else earlier.problem.since
            due_at = now + trouble.after_s if earlier is None else earlier.due_at
            problem = FailingCheck(trouble.name, since, trouble.why, ())
            sightings[key] = _Sighting(problem, due_at, now + trouble.linger_s)
            if due_at <= now:
                self._finder.record_announced(trouble)
        self._sightings = sightings

        # A problem keeps its first reason, because every member logs each new record of it.
        present = {name for name, _ in sightings}
        announced = {each.name: each for each in self._node.check_state.problems if each.name in present}
        for each in sightings.values():
            if each.due_at <= now:
                first = announced.setdefault(each.problem.name, each.problem)
                if first.why == UNCONFIRMED:
                    announced[first.name] = replace(first, why=each.problem.why)
        if (*announced.values(),) != self._node.check_state.problems:
            self._node.announce_problems((*announced.values(),))
        self._node.set_check_state(replace(self._node.check_state, awaited=self._finder.awaited))
        return min([_POLL_S, *(each.due_at - now for each in sightings.values() if each.due_at > now)])
