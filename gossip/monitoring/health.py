"""Whether a node is healthy, and whether it is ready; if not, one line says why."""

from __future__ import annotations

from gossip.api import RunningNode
from gossip.commands.as_text import format_clock_skew
from gossip.core.events import Event, JoinFailed, JoinRecovered, PullFailed, PullFinished
from gossip.core.settings import LiveSettings
from gossip.core.text import format_count
from gossip.net.tls.errors import TlsReason

TICK_S = 1.0
_STALL_S_MIN, _STALL_ROUNDS = 10.0, 3
_SYNC_ROUNDS = 3
_TLS_REASONS = frozenset(TlsReason)
_REDISCOVERY_S = 30.0  # by then, others have called a node that they had lost


class NodeHealth:
    """The health of one node. Call `beat` about every `BEAT_S`, and `take` with every event.

    Beats measure the time, not a clock, so a machine that was suspended doesn't look unhealthy afterwards.
    """

    def __init__(self, node: RunningNode, settings: LiveSettings) -> None:
        self._node = node
        self._settings = settings
        self._joined_round: int | None = None  # the round in which a member answered first
        self._is_synced = False
        self._join_error = self._tls_error = ""
        self._round = -1
        self._stalled_s = 0.0

    @property
    def _seeds(self) -> list[str]:
        """Whom the node joins. The first one of a cluster may name only itself; it waits for nobody."""
        own = str(self._node.status().own.address)
        return [name for name in self._settings.current.node.join if name != own]

    @property
    def _interval_s(self) -> float:
        return self._settings.current.gossip.interval_s

    def handle_event(self, event: Event) -> None:
        match event:
            case PullFailed(reason=reason, detail=detail) if reason in _TLS_REASONS:
                self._tls_error = f": {detail}"
            case PullFinished(against=None):
                self._tls_error = ""
                if self._joined_round is None:
                    self._joined_round = self._node.status().round
            case JoinFailed(name, reason, detail):
                self._join_error = f": {name}: {detail or reason}"
            case JoinRecovered():
                self._join_error = ""

    def tick(self, elapsed_s: float = TICK_S) -> None:
        current = self._node.status().round
        self._stalled_s = 0.0 if current != self._round else self._stalled_s + elapsed_s
        self._round = current

    def why_unhealthy(self) -> str | None:
        """Return why the node is unhealthy, or None: a bug stopped a part of it, or no round begins."""
        if self._node.exit_status:
            return "a part of this process crashed; look for greenlet_crashed or hub_error in the log"
        still_s_max = max(_STALL_S_MIN, _STALL_ROUNDS * self._interval_s)
        if self._stalled_s > still_s_max and not self._node.stopping.is_set():
            return f"no round began for {self._stalled_s:g} s; there is one every {self._interval_s:g} s"
        return None

    def why_not_ready(self) -> str | None:
        """Return why the node isn't ready, or None if it is.

        With names in `node.join`, it is ready once it knows a member and one has answered, or if they lead
        only to itself. It is not while others refuse it for its clock or its certificate, or don't call it:
        then it is a member nowhere.
        """
        status = self._node.status()
        if status.clock_ahead_s is not None and not self._node.stopping.is_set():
            return format_clock_skew(status.clock_ahead_s)
        if (refused := self._node.certificate_problem()) and not self._node.stopping.is_set():
            return refused
        is_alone = status.is_bootstrap and status.members < 2 and not self._node.stopping.is_set()
        if not is_alone and (problem := self._why_not_joined()):
            return problem
        if not status.is_reachable:
            return f"no member calls it{self._tls_error or '; `doctor` says what to look at'}"
        return None

    def _why_not_joined(self) -> str | None:
        if self._node.stopping.is_set():
            return "it is stopping"
        if self._seeds and self._node.status().members < 2:
            names = format_count(len(self._seeds), "name", "names")
            return f"it knows no other member yet; node.join has {names}{self._join_error or self._tls_error}"
        if self._seeds and self._joined_round is None:
            return f"none of the members in its snapshot has answered yet{self._tls_error}"
        return None

    def why_incomplete(self) -> str | None:
        """Return why this node may not know all members yet, or None if it should.

        Programs that follow the members drop those that they are not told of. A node that joins knows one
        member first, and then checks the others that it hears of. Liars can make up more all the time, so
        this ends after a few rounds. A node that has lost all others later still knows itself.
        """
        if self._joined_round is None or not self._seeds or self._node.stopping.is_set():
            return self._why_not_joined()
        return self._why_syncing(self._joined_round)

    def why_not_discoverable(self) -> str | None:
        """Return why other programs shouldn't be told of the members yet, or None if they should.

        Besides `why_incomplete`: a node that joins nobody may be the one that all others have joined, and has
        started again. Then it knows nobody until they call.
        """
        status = self._node.status()
        is_new = status.round * self._interval_s < _REDISCOVERY_S
        if self._seeds or not is_new or self._node.stopping.is_set():
            return self.why_incomplete()
        if self._joined_round is not None:
            return self._why_syncing(self._joined_round)
        alone = f"it knows no other member yet, and waits {_REDISCOVERY_S:g} s for one to call"
        return alone if status.members < 2 else None

    def _why_syncing(self, joined_in: int) -> str | None:
        if not self._is_synced:
            figures = self._node.stats()
            is_idle = not figures.open_pulls and not figures.pending_probes
            self._is_synced = is_idle or self._node.status().round >= joined_in + _SYNC_ROUNDS
        return None if self._is_synced else "it still checks the members that it has heard of"
