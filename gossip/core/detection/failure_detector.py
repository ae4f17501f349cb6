"""Decides who is suspect, who is unreachable and who is dead. Everything that decides it is here.

A node is judged by this node's own tries to reach it, and by its signs of life; what others say only leads to
a try. A member that was never reached in vain is alive. The first try in vain makes it suspect, and others
are asked for a sign of life: a line that only the member itself can have signed. Then:

- A sign comes that answers a question asked since: the member lives, but this node can't call it. It is
  *unreachable*, stays a member, and is tried again after waits that double up to a minute.
- The machine refuses connections: the process is gone. If it still refuses them after `suspicion.refused_s`,
  the member is dead. A shorter restart is no death.
- There is no answer: the machine may be busy. After `suspicion.silent_s`, counted from the doubt that led to
  the first try, the member is dead; later where answers take long (see `Patience`), and if lately it lived
  but couldn't be called: a weak link loses most signs, too.
- Connections break: something is there, and its silence begins anew. If nothing else comes for twice as long,
  the member is dead all the same.
- The member speaks the classic table only: callers could stop it for good, so it is asked half a round later,
  and is dead after `blacklist.failures_to_blacklist` tries in a row.

A node that was frozen itself sees all others silent. It doubts itself first: its tries begin anew.
"""

from __future__ import annotations

from math import inf
from random import Random
from typing import Literal, NamedTuple

from msgspec import Struct

from gossip.core.detection.timeouts import AdaptiveTimeouts
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

Liveness = Literal["ok", "suspect", "unreachable"]
_REFUSED, _TIMEOUT, _RESET = "refused", "timeout", "reset"
_REFUSALS_UNTIL_DEAD = 2
_UNREACHABLE_AFTER = 2  # tries in vain, each followed by a sign of life
_RETRY_S, _RETRY_MAX_S = 1.0, 60.0  # of a member that lives but can't be called; each wait is twice the last
_ACK_GRACE_S = 20.0  # so long after a sign of life, suspicions of others don't hasten that
_MAX_REPORTS_PER_PEER = 8  # of one peer, until they prove right
_REPORT_BACKOFF_S, _REPORT_BACKOFF_MAX_S = 10.0, 600.0  # each wait is twice the last
_ACK_WAIT_S = 1.0  # so long a sign of life may take before such a member is tried for others' suspicions
_MAX_BACKDATE_S = 1.0  # so long before its first try a member may have been silent: others had doubted it
_WEAK_LINK_FACTOR, _WEAK_LINK_MEMORY_S = (
    3,
    100.0,
)  # times as long may a member be silent whose link was broken or weak lately


class _Unreachability(Struct):
    """That a member lives, but this node can't call it."""

    since: float
    confirmations: int = 0  # it was tried in a row
    retry_at: float = inf  # if nobody has doubts about it before

    @property
    def is_confirmed(self) -> bool:
        return self.confirmations >= _UNREACHABLE_AFTER


class Suspicion(Struct):
    """A member that may be dead, and when to try it again."""

    next_probe_at: float
    raised_at: float  # when the doubt arose. A sign of life that was asked for later ends it
    failing_since: float | None = None  # when the first try in vain began
    silent_since: float | None = None  # the same, or since a connection last broke: something was there then
    last_ack_at: float = -inf  # when the last sign of life came
    failed_probes: int = 0
    refusals: int = 0
    unreachability: _Unreachability | None = None


_NO_SUSPICION = Suspicion(inf, -inf)


class _PeerReport(NamedTuple):
    """A suspicion of a peer: when it was heeded last, and for how long the same one isn't from then on."""

    at: float
    wait_s: float


class FailureDetector:
    """Keeps the members in doubt. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self.timeouts = AdaptiveTimeouts(settings)
        self._settings = settings
        self._rng = rng
        self._suspicions: dict[Address, Suspicion] = {}
        self._peer_reports: dict[
            Address, dict[Address, _PeerReport]
        ] = {}  # by peer, those not yet proved right
        self._weak_links: dict[Address, float] = {}  # when a member lived that could not be called
        self._indirect_probe_targets: list[Address] = []
        self.version = 0  # counts who becomes unreachable or can be called again

    def __contains__(self, member: object) -> bool:
        return member in self._suspicions

    def __len__(self) -> int:
        return sum(doubt.failed_probes > 0 for doubt in self._suspicions.values())

    @property
    def unreachable_count(self) -> int:
        return sum(self.unreachable_since(member) is not None for member in self._suspicions)

    def failed_probes(self, member: Address) -> int:
        """Return how many tries in a row a member did not answer; above 0 it is suspect."""
        return self._suspicions.get(member, _NO_SUSPICION).failed_probes

    def suspects(self) -> list[Address]:
        return [member for member, doubt in self._suspicions.items() if doubt.failed_probes]

    def liveness(self, member: Address) -> Liveness:
        if self.unreachable_since(member) is not None:
            return "unreachable"
        return "suspect" if self.failed_probes(member) else "ok"

    def unreachable_since(self, member: Address) -> float | None:
        """Return since when a member lives but can't be called from here; None if it can."""
        uncalled = self._suspicions.get(member, _NO_SUSPICION).unreachability
        return uncalled.since if uncalled is not None and uncalled.is_confirmed else None

    def is_reachable(self, member: Address) -> bool:
        """Tell whether the last try of a member wasn't followed by a sign that it lives all the same."""
        return self._suspicions.get(member, _NO_SUSPICION).unreachability is None

    # What leads to tries.

    def suspect(self, member: Address, now: float, within_s: float = 0.0) -> None:
        """Have a member tried soon: its stream ended, or a peer suspects it."""
        at = now + (self._rng.uniform(0, within_s) if within_s else 0.0)
        doubt = self._suspicions.setdefault(member, Suspicion(at, now))
        if not doubt.failed_probes or doubt.next_probe_at == inf:  # or its last try told nothing
            doubt.next_probe_at = min(doubt.next_probe_at, at)

    def handle_peer_suspicion(self, member: Address, source: Address, now: float) -> bool:
        """Have a member tried soon that a peer suspects; return False if that isn't worth it.

        A false suspicion is no lie, because connections fail. So it brings no strike, but each peer has few,
        and the same one is heeded ever more rarely. If the member can't be called, a sign of life may do.
        """
        doubt, heeded = self._suspicions.get(member, _NO_SUSPICION), self._peer_reports.setdefault(source, {})
        before = heeded.get(member)
        if doubt.failed_probes or (
            doubt.unreachability is not None and now - doubt.last_ack_at < _ACK_GRACE_S
        ):
            return False
        if len(heeded) >= _MAX_REPORTS_PER_PEER if before is None else now < before.at + before.wait_s:
            return False
        wait_s = _REPORT_BACKOFF_S if before is None else min(_REPORT_BACKOFF_MAX_S, 2 * before.wait_s)
        heeded[member] = _PeerReport(now, wait_s)
        if doubt.unreachability is None:
            self.suspect(member, now, within_s=self.timeouts.probe_jitter_s(now))
        elif doubt.next_probe_at > now + _ACK_WAIT_S:
            doubt.next_probe_at = now + _ACK_WAIT_S
            self.request_indirect_probe(member)
        return True

    def due_probes(self, now: float) -> list[Address]:
        return [member for member, doubt in self._suspicions.items() if doubt.next_probe_at <= now]

    def next_due(self, after: float = -inf) -> float:
        return min(
            (doubt.next_probe_at for doubt in self._suspicions.values() if doubt.next_probe_at > after),
            default=inf,
        )

    def mark_probe_started(self, member: Address) -> None:
        """Note that a member is being tried: the next try waits for the result."""
        doubt = self._suspicions.get(member)
        if doubt is not None:
            doubt.next_probe_at = inf

    def probe_timeout_s(self, member: Address, now: float) -> float:
        """Return how long to wait for an answer. The first try is short, so that others hear of it soon."""
        doubt, answer_s = self._suspicions.get(member), self.timeouts.probe_timeout_s(member, now)
        first_s = self._settings.current.suspicion.first_answer_s
        if doubt is None or doubt.failing_since is None:
            # One that has shown that it lives may have answered too late.
            return answer_s if self.is_reachable(member) else 4 * max(first_s, answer_s)
        # The last try ends when the member counts as dead.
        silent_since = now if doubt.silent_since is None else doubt.silent_since
        left_s = silent_since + self._suspicion_timeout_s(member, now) - now
        return min(4 * max(first_s, answer_s), max(first_s, left_s))

    # What comes of them.

    def clear_suspicion(self, member: Address) -> None:
        doubt = self._suspicions.pop(member, None)
        self.version += doubt is not None and doubt.unreachability is not None

    def suspected_since(self, member: Address) -> float:
        """Return since when only a sign of life tells that a member lives."""
        doubt = self._suspicions.get(member, _NO_SUSPICION)
        return doubt.raised_at if doubt.failing_since is None else doubt.failing_since

    def handle_ack(self, member: Address, nonce_drawn_at: float, now: float) -> None:
        """Take a sign of life of a member, and when this node asked for it.

        If this node has not tried it in vain yet, the sign answers the question. If it has, the member can't
        be called from here.
        """
        doubt = self._suspicions.get(member)
        if doubt is None or nonce_drawn_at < self.suspected_since(member):
            return
        doubt.last_ack_at = now
        if doubt.failing_since is not None:
            self._mark_unreachable(member, doubt, now)
        elif doubt.next_probe_at < inf and doubt.unreachability is None:
            del self._suspicions[member]
        elif doubt.next_probe_at < inf and doubt.unreachability is not None:
            doubt.next_probe_at = doubt.unreachability.retry_at

    def handle_rejoin_by_ack(self, member: Address, now: float) -> None:
        """Take a member back after a sign of life, and try it now: it may have been away, or out of reach."""
        self._mark_weak_link(member, now)
        uncalled = _Unreachability(now, _UNREACHABLE_AFTER - 1)
        self._suspicions[member] = Suspicion(now, now, last_ack_at=now, unreachability=uncalled)

    def handle_probe_failure(
        self, member: Address, reason: str, began: float, now: float, *, is_legacy: bool
    ) -> bool:
        """Judge a member that a try did not reach; return whether it is dead."""
        for heeded in self._peer_reports.values():  # all that suspected it were right
            heeded.pop(member, None)
        doubt = self._suspicions.setdefault(member, Suspicion(inf, began))
        if began < doubt.last_ack_at:  # it has shown since that it lives
            if doubt.next_probe_at == inf:
                self._mark_unreachable(member, doubt, now)
            return False
        if doubt.failing_since is None:
            doubt.failing_since = began
        if reason == _RESET:
            doubt.silent_since = None
        elif doubt.silent_since is None:
            is_first = not doubt.failed_probes and doubt.unreachability is None
            silent_since = (
                max(doubt.raised_at, doubt.last_ack_at, began - _MAX_BACKDATE_S) if is_first else began
            )
            doubt.silent_since = min(began, silent_since)
        doubt.failed_probes += 1
        doubt.refusals = doubt.refusals + 1 if reason == _REFUSED else 0
        lasted_s = now - doubt.failing_since
        if is_legacy:
            recheck_s = (
                self._settings.current.attention.recheck_rounds * self._settings.current.gossip.interval_s
            )
            doubt.next_probe_at = now + recheck_s * self._rng.uniform(0.75, 1.25)
            is_dead = doubt.failed_probes >= self._settings.current.blacklist.failures_to_blacklist
        else:
            suspicion = self._settings.current.suspicion
            if reason == _TIMEOUT:  # a sign of life may come first
                doubt.next_probe_at = now + self.timeouts.probe_jitter_s(now)
            else:
                is_refused = reason == _REFUSED
                pause_s = (
                    suspicion.refused_s / (_REFUSALS_UNTIL_DEAD - 1)
                    if is_refused
                    else suspicion.first_answer_s
                )
                doubt.next_probe_at = now + pause_s * self._rng.uniform(1.0, 1.15)
            silence_s = self._suspicion_timeout_s(member, now)
            is_gone = doubt.refusals >= _REFUSALS_UNTIL_DEAD and lasted_s >= suspicion.refused_s
            is_silent = doubt.silent_since is not None and now - doubt.silent_since >= silence_s
            is_dead = is_gone or (doubt.failed_probes > 1 and (is_silent or lasted_s >= 2 * silence_s))
        if is_dead:
            self.clear_suspicion(member)
        elif not is_legacy:
            self.request_indirect_probe(member)
        return is_dead

    def request_indirect_probe(self, node: Address) -> None:
        """Have others asked for a sign of life of a node that a try did not reach."""
        self._indirect_probe_targets.append(node)

    def take_indirect_probe_targets(self) -> list[Address]:
        unanswered, self._indirect_probe_targets = self._indirect_probe_targets, []
        return unanswered

    def observe_timer_lag(self, late_s: float, now: float) -> bool:
        """Note how late a timer fired, and return whether this process stood still.

        Then all tries begin anew: others were not silent, this process was deaf. Who is suspect stays so
        until it answers.
        """
        if not self.timeouts.observe_timer_lag(late_s, now):
            return False
        for member, doubt in self._suspicions.items():
            at = now + self._rng.uniform(0, self._settings.current.suspicion.first_answer_s)
            self._suspicions[member] = Suspicion(
                at, now, failed_probes=min(doubt.failed_probes, 1), unreachability=doubt.unreachability
            )
        return True

    def expire(self, now: float) -> None:
        since = now - self._settings.current.attention.distrust_s
        for source, heeded in list(self._peer_reports.items()):
            self._peer_reports[source] = {
                suspect: each for suspect, each in heeded.items() if each.at > since
            }
            if not self._peer_reports[source]:
                del self._peer_reports[source]

    # Inside.

    def _mark_unreachable(self, member: Address, doubt: Suspicion, now: float) -> None:
        """Note that this node can't call a member that lives, and try it again after a while."""
        uncalled = doubt.unreachability or _Unreachability(now)
        uncalled.confirmations += 1
        if uncalled.is_confirmed:
            self._mark_weak_link(member, now)
        self.version += uncalled.confirmations == _UNREACHABLE_AFTER
        wait_s = min(_RETRY_MAX_S, _RETRY_S * 2.0 ** min(uncalled.confirmations, 60))
        uncalled.retry_at = now + wait_s * self._rng.uniform(0.8, 1.2)
        self._suspicions[member] = Suspicion(
            uncalled.retry_at, now, last_ack_at=doubt.last_ack_at, unreachability=uncalled
        )

    def _mark_weak_link(self, member: Address, now: float) -> None:
        """Note that a member lives whose link is broken or weak. One call that gets through mends no link."""
        self._weak_links = {
            each: at for each, at in self._weak_links.items() if now - at < _WEAK_LINK_MEMORY_S
        } | {member: now}

    def _suspicion_timeout_s(self, member: Address, now: float) -> float:
        silence_s = self.timeouts.suspicion_timeout_s(now)
        return (
            _WEAK_LINK_FACTOR * silence_s
            if now - self._weak_links.get(member, -inf) < _WEAK_LINK_MEMORY_S
            else silence_s
        )
