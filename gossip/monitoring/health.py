"""Whether a node is healthy, and whether it is ready; if not, one line says why."""

from __future__ import annotations

from gossip.api import RunningNode
from gossip.commands.as_text import clock_text
from gossip.core.events import Event, JoinAnswered, JoinFailed, PullFailed, PullFinished
from gossip.core.settings import LiveSettings
from gossip.core.text import count
from gossip.net.tls.errors import TlsReason

BEAT_S = 1.0
_STILL_S_MIN, _STILL_ROUNDS = 10.0, 3
_MEETING_ROUNDS = 3
_OF_TLS = frozenset(TlsReason)
_FOUND_S = 30.0  # by then, others have called a node that they had lost


class Health:
    """The health of one node. Call `beat` about every `BEAT_S`, and `take` with every event.

    Beats measure the time, not a clock, so a machine that was suspended doesn't look unhealthy afterwards.
    """

    def __init__(self, node: RunningNode, settings: LiveSettings) -> None:
        self._node = node
        self._settings = settings
        self._joined_in: int | None = None  # the round in which a member answered first
        self._has_met_all = False
        self._join_failed = self._refused = ""
        self._round = -1
        self._still_s = 0.0

    @property
    def _names(self) -> list[str]:
        """Whom the node joins. The first one of a cluster may name only itself; it waits for nobody."""
        own = str(self._node.status().own.address)
        return [name for name in self._settings.now.node.join if name != own]

    @property
    def _interval_s(self) -> float:
        return self._settings.now.gossip.interval_s

    def take(self, event: Event) -> None:
        match event:
            case PullFailed(reason=reason, detail=detail) if reason in _OF_TLS:
                self._refused = f": {detail}"
            case PullFinished(against=None):
                self._refused = ""
                if self._joined_in is None:
                    self._joined_in = self._node.status().round
            case JoinFailed(name, reason, detail):
                self._join_failed = f": {name}: {detail or reason}"
            case JoinAnswered():
                self._join_failed = ""

    def beat(self, passed_s: float = BEAT_S) -> None:
        current = self._node.status().round
        self._still_s = 0.0 if current != self._round else self._still_s + passed_s
        self._round = current

    def why_unhealthy(self) -> str | None:
        """Return why the node is unhealthy, or None: a bug stopped a part of it, or no round begins."""
        if self._node.exit_status:
            return "a part of this process crashed; look for greenlet_crashed or hub_error in the log"
        still_s_max = max(_STILL_S_MIN, _STILL_ROUNDS * self._interval_s)
        if self._still_s > still_s_max and not self._node.stopping.is_set():
            return f"no round began for {self._still_s:g} s; there is one every {self._interval_s:g} s"
        return None

    def why_not_ready(self) -> str | None:
        """Return why the node isn't ready, or None if it is.

        With names in `node.join`, it is ready once it knows a member and one has answered, or if they lead
        only to itself. It is not while others refuse it for its clock or its certificate, or don't call it:
        then it is a member nowhere.
        """
        status = self._node.status()
        if status.clock_ahead_s is not None and not self._node.stopping.is_set():
            return clock_text(status.clock_ahead_s)
        if (refused := self._node.why_refused()) and not self._node.stopping.is_set():
            return refused
        is_alone = status.is_first and status.members < 2 and not self._node.stopping.is_set()
        if not is_alone and (problem := self._why_not_joined()):
            return problem
        if not status.is_called:
            return f"no member calls it{self._refused or '; `doctor` says what to look at'}"
        return None

    def _why_not_joined(self) -> str | None:
        if self._node.stopping.is_set():
            return "it is stopping"
        if self._names and self._node.status().members < 2:
            names = count(len(self._names), "name", "names")
            return f"it knows no other member yet; node.join has {names}{self._join_failed or self._refused}"
        if self._names and self._joined_in is None:
            return f"none of the members in its snapshot has answered yet{self._refused}"
        return None

    def why_incomplete(self) -> str | None:
        """Return why this node may not know all members yet, or None if it should.

        Programs that follow the members drop those that they are not told of. A node that joins knows one
        member first, and then checks the others that it hears of. Liars can make up more all the time, so
        this ends after a few rounds. A node that has lost all others later still knows itself.
        """
        if self._joined_in is None or not self._names or self._node.stopping.is_set():
            return self._why_not_joined()
        return self._why_meeting(self._joined_in)

    def why_untold(self) -> str | None:
        """Return why other programs shouldn't be told of the members yet, or None if they should.

        Besides `why_incomplete`: a node that joins nobody may be the one that all others have joined, and has
        started again. Then it knows nobody until they call.
        """
        status = self._node.status()
        is_new = status.round * self._interval_s < _FOUND_S
        if self._names or not is_new or self._node.stopping.is_set():
            return self.why_incomplete()
        if self._joined_in is not None:
            return self._why_meeting(self._joined_in)
        alone = f"it knows no other member yet, and waits {_FOUND_S:g} s for one to call"
        return alone if status.members < 2 else None

    def _why_meeting(self, joined_in: int) -> str | None:
        if not self._has_met_all:
            figures = self._node.figures()
            is_idle = not figures.open_pulls and not figures.checks_waiting
            self._has_met_all = is_idle or self._node.status().round >= joined_in + _MEETING_ROUNDS
        return None if self._has_met_all else "it still checks the members that it has heard of"
