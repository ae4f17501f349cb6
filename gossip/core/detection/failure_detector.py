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

from gossip.core.detection.timeouts import Patience
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

Health = Literal["ok", "suspect", "unreachable"]
_REFUSED, _SILENT, _BROKEN = "refused", "timeout", "reset"
_REFUSALS = 2
_UNREACHABLE_AFTER = 2  # tries in vain, each followed by a sign of life
_RETRY_S, _RETRY_MAX_S = 1.0, 60.0  # of a member that lives but can't be called; each wait is twice the last
_EXCUSED_S = 20.0  # so long after a sign of life, suspicions of others don't hasten that
_SUSPECTS_HEEDED = 8  # of one peer, until they prove right
_HEED_AGAIN_S, _HEED_AGAIN_MAX_S = 10.0, 600.0  # each wait is twice the last
_SIGN_S = 1.0  # so long a sign of life may take before such a member is tried for others' suspicions
_WAITED_S = 1.0  # so long before its first try a member may have been silent: others had doubted it
_PATIENT, _WEAK_S = 3, 100.0  # times as long may a member be silent whose link was broken or weak lately


class _Uncalled(Struct):
    """That a member lives, but this node can't call it."""

    since: float
    times: int = 0  # it was tried in a row
    retry_at: float = inf  # if nobody has doubts about it before

    @property
    def is_certain(self) -> bool:
        return self.times >= _UNREACHABLE_AFTER


class Doubt(Struct):
    """A member that may be dead, and when to try it again."""

    next_at: float
    asked_at: float  # when the doubt arose. A sign of life that was asked for later ends it
    since: float | None = None  # when the first try in vain began
    silent_since: float | None = None  # the same, or since a connection last broke: something was there then
    lived_at: float = -inf  # when the last sign of life came
    tries: int = 0
    refusals: int = 0
    uncalled: _Uncalled | None = None


_NO_DOUBT = Doubt(inf, -inf)


class _Heeded(NamedTuple):
    """A suspicion of a peer: when it was heeded last, and for how long the same one isn't from then on."""

    at: float
    wait_s: float


class FailureDetector:
    """Keeps the members in doubt. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, rng: Random) -> None:
        self.patience = Patience(settings)
        self._settings = settings
        self._rng = rng
        self._doubts: dict[Address, Doubt] = {}
        self._heeded: dict[Address, dict[Address, _Heeded]] = {}  # by peer, those not yet proved right
        self._weak: dict[Address, float] = {}  # when a member lived that could not be called
        self._unanswered: list[Address] = []
        self.version = 0  # counts who becomes unreachable or can be called again

    def __contains__(self, member: object) -> bool:
        return member in self._doubts

    def __len__(self) -> int:
        return sum(doubt.tries > 0 for doubt in self._doubts.values())

    @property
    def unreachable(self) -> int:
        return sum(self.unreachable_since(member) is not None for member in self._doubts)

    def tries(self, member: Address) -> int:
        """Return how many tries in a row a member did not answer; above 0 it is suspect."""
        return self._doubts.get(member, _NO_DOUBT).tries

    def suspects(self) -> list[Address]:
        return [member for member, doubt in self._doubts.items() if doubt.tries]

    def health(self, member: Address) -> Health:
        if self.unreachable_since(member) is not None:
            return "unreachable"
        return "suspect" if self.tries(member) else "ok"

    def unreachable_since(self, member: Address) -> float | None:
        """Return since when a member lives but can't be called from here; None if it can."""
        uncalled = self._doubts.get(member, _NO_DOUBT).uncalled
        return uncalled.since if uncalled is not None and uncalled.is_certain else None

    def is_callable(self, member: Address) -> bool:
        """Tell whether the last try of a member wasn't followed by a sign that it lives all the same."""
        return self._doubts.get(member, _NO_DOUBT).uncalled is None

    # What leads to tries.

    def doubt(self, member: Address, now: float, within_s: float = 0.0) -> None:
        """Have a member tried soon: its stream ended, or a peer suspects it."""
        at = now + (self._rng.uniform(0, within_s) if within_s else 0.0)
        doubt = self._doubts.setdefault(member, Doubt(at, now))
        if not doubt.tries or doubt.next_at == inf:  # or its last try told nothing
            doubt.next_at = min(doubt.next_at, at)

    def suspected(self, member: Address, source: Address, now: float) -> bool:
        """Have a member tried soon that a peer suspects; return False if that isn't worth it.

        A false suspicion is no lie, because connections fail. So it brings no strike, but each peer has few,
        and the same one is heeded ever more rarely. If the member can't be called, a sign of life may do.
        """
        doubt, heeded = self._doubts.get(member, _NO_DOUBT), self._heeded.setdefault(source, {})
        before = heeded.get(member)
        if doubt.tries or (doubt.uncalled is not None and now - doubt.lived_at < _EXCUSED_S):
            return False
        if len(heeded) >= _SUSPECTS_HEEDED if before is None else now < before.at + before.wait_s:
            return False
        wait_s = _HEED_AGAIN_S if before is None else min(_HEED_AGAIN_MAX_S, 2 * before.wait_s)
        heeded[member] = _Heeded(now, wait_s)
        if doubt.uncalled is None:
            self.doubt(member, now, within_s=self.patience.spread_s(now))
        elif doubt.next_at > now + _SIGN_S:
            doubt.next_at = now + _SIGN_S
            self.want_sign(member)
        return True

    def due(self, now: float) -> list[Address]:
        return [member for member, doubt in self._doubts.items() if doubt.next_at <= now]

    def next_due(self, after: float = -inf) -> float:
        return min((doubt.next_at for doubt in self._doubts.values() if doubt.next_at > after), default=inf)

    def trying(self, member: Address) -> None:
        """Note that a member is being tried: the next try waits for the result."""
        doubt = self._doubts.get(member)
        if doubt is not None:
            doubt.next_at = inf

    def timeout_s(self, member: Address, now: float) -> float:
        """Return how long to wait for an answer. The first try is short, so that others hear of it soon."""
        doubt, answer_s = self._doubts.get(member), self.patience.answer_s(member, now)
        first_s = self._settings.now.suspicion.first_answer_s
        if doubt is None or doubt.since is None:
            # One that has shown that it lives may have answered too late.
            return answer_s if self.is_callable(member) else 4 * max(first_s, answer_s)
        # The last try ends when the member counts as dead.
        silent_since = now if doubt.silent_since is None else doubt.silent_since
        left_s = silent_since + self._silence_s(member, now) - now
        return min(4 * max(first_s, answer_s), max(first_s, left_s))

    # What comes of them.

    def forget(self, member: Address) -> None:
        doubt = self._doubts.pop(member, None)
        self.version += doubt is not None and doubt.uncalled is not None

    def doubted_since(self, member: Address) -> float:
        """Return since when only a sign of life tells that a member lives."""
        doubt = self._doubts.get(member, _NO_DOUBT)
        return doubt.asked_at if doubt.since is None else doubt.since

    def lives(self, member: Address, asked_at: float, now: float) -> None:
        """Take a sign of life of a member, and when this node asked for it.

        If this node has not tried it in vain yet, the sign answers the question. If it has, the member can't
        be called from here.
        """
        doubt = self._doubts.get(member)
        if doubt is None or asked_at < self.doubted_since(member):
            return
        doubt.lived_at = now
        if doubt.since is not None:
            self._miss(member, doubt, now)
        elif doubt.next_at < inf and doubt.uncalled is None:
            del self._doubts[member]
        elif doubt.next_at < inf and doubt.uncalled is not None:
            doubt.next_at = doubt.uncalled.retry_at

    def lives_again(self, member: Address, now: float) -> None:
        """Take a member back after a sign of life, and try it now: it may have been away, or out of reach."""
        self._note_weak(member, now)
        uncalled = _Uncalled(now, _UNREACHABLE_AFTER - 1)
        self._doubts[member] = Doubt(now, now, lived_at=now, uncalled=uncalled)

    def failed(self, member: Address, reason: str, began: float, now: float, *, is_fragile: bool) -> bool:
        """Judge a member that a try did not reach; return whether it is dead."""
        for heeded in self._heeded.values():  # all that suspected it were right
            heeded.pop(member, None)
        doubt = self._doubts.setdefault(member, Doubt(inf, began))
        if began < doubt.lived_at:  # it has shown since that it lives
            if doubt.next_at == inf:
                self._miss(member, doubt, now)
            return False
        if doubt.since is None:
            doubt.since = began
        if reason == _BROKEN:
            doubt.silent_since = None
        elif doubt.silent_since is None:
            is_first = not doubt.tries and doubt.uncalled is None
            silent_since = max(doubt.asked_at, doubt.lived_at, began - _WAITED_S) if is_first else began
            doubt.silent_since = min(began, silent_since)
        doubt.tries += 1
        doubt.refusals = doubt.refusals + 1 if reason == _REFUSED else 0
        lasted_s = now - doubt.since
        if is_fragile:
            recheck_s = self._settings.now.attention.recheck_rounds * self._settings.now.gossip.interval_s
            doubt.next_at = now + recheck_s * self._rng.uniform(0.75, 1.25)
            is_dead = doubt.tries >= self._settings.now.blacklist.failures_to_blacklist
        else:
            suspicion = self._settings.now.suspicion
            if reason == _SILENT:  # a sign of life may come first
                doubt.next_at = now + self.patience.spread_s(now)
            else:
                is_refused = reason == _REFUSED
                pause_s = suspicion.refused_s / (_REFUSALS - 1) if is_refused else suspicion.first_answer_s
                doubt.next_at = now + pause_s * self._rng.uniform(1.0, 1.15)
            silence_s = self._silence_s(member, now)
            is_gone = doubt.refusals >= _REFUSALS and lasted_s >= suspicion.refused_s
            is_silent = doubt.silent_since is not None and now - doubt.silent_since >= silence_s
            is_dead = is_gone or (doubt.tries > 1 and (is_silent or lasted_s >= 2 * silence_s))
        if is_dead:
            self.forget(member)
        elif not is_fragile:
            self.want_sign(member)
        return is_dead

    def want_sign(self, node: Address) -> None:
        """Have others asked for a sign of life of a node that a try did not reach."""
        self._unanswered.append(node)

    def take_unanswered(self) -> list[Address]:
        unanswered, self._unanswered = self._unanswered, []
        return unanswered

    def timer_fired(self, late_s: float, now: float) -> bool:
        """Note how late a timer fired, and return whether this process stood still.

        Then all tries begin anew: others were not silent, this process was deaf. Who is suspect stays so
        until it answers.
        """
        if not self.patience.timer_fired(late_s, now):
            return False
        for member, doubt in self._doubts.items():
            at = now + self._rng.uniform(0, self._settings.now.suspicion.first_answer_s)
            self._doubts[member] = Doubt(at, now, tries=min(doubt.tries, 1), uncalled=doubt.uncalled)
        return True

    def expire(self, now: float) -> None:
        since = now - self._settings.now.attention.distrust_s
        for source, heeded in list(self._heeded.items()):
            self._heeded[source] = {suspect: each for suspect, each in heeded.items() if each.at > since}
            if not self._heeded[source]:
                del self._heeded[source]

    # Inside.

    def _miss(self, member: Address, doubt: Doubt, now: float) -> None:
        """Note that this node can't call a member that lives, and try it again after a while."""
        uncalled = doubt.uncalled or _Uncalled(now)
        uncalled.times += 1
        if uncalled.is_certain:
            self._note_weak(member, now)
        self.version += uncalled.times == _UNREACHABLE_AFTER
        wait_s = min(_RETRY_MAX_S, _RETRY_S * 2.0 ** min(uncalled.times, 60))
        uncalled.retry_at = now + wait_s * self._rng.uniform(0.8, 1.2)
        self._doubts[member] = Doubt(uncalled.retry_at, now, lived_at=doubt.lived_at, uncalled=uncalled)

    def _note_weak(self, member: Address, now: float) -> None:
        """Note that a member lives whose link is broken or weak. One call that gets through mends no link."""
        self._weak = {each: at for each, at in self._weak.items() if now - at < _WEAK_S} | {member: now}

    def _silence_s(self, member: Address, now: float) -> float:
        silence_s = self.patience.silence_s(now)
        return _PATIENT * silence_s if now - self._weak.get(member, -inf) < _WEAK_S else silence_s
