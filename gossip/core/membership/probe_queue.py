"""Fair shares: one machine can run a thousand members, and gets no more of this node than others do.

That holds for the nodes to ask because somebody spoke of them, for the turns in each round, and for the tries
of members that may be dead.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import StrEnum
from math import inf

from msgspec import Struct, field

from gossip.core.effects import Instant
from gossip.core.membership.bounded_dict import put_bounded
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record


class ProbeReason(StrEnum):
    """Why a node deserves to be asked. Kinds take turns in this order."""

    RETRY = "retry"  # gone, and its back-off is over, or there is news of it
    HINT = "hint"  # a member that said something new, so a peer says
    INBOUND = "caller"  # unknown, and it called this node itself
    CANDIDATE = "stranger"  # unknown, and a peer speaks of it


class PendingProbe(Struct):
    """`source` (None: this node itself) said this of `subject`, which may be asked from `due` on."""

    subject: Address
    source: Address | None
    reason: ProbeReason
    due: float
    entry: Entry | None = None
    record: Record | None = None
    is_known_legacy: bool = (
        False  # the subject has shown no word: what others deliver, anybody can have signed
    )
    is_disproved: bool = False  # the subject answered, but denied it

    @property
    def may_be_legacy(self) -> bool:
        """Whether the subject may be of Pygossip's family. Only so many of those are asked in a round."""
        return (self.record is None or self.is_known_legacy) and self.reason is not ProbeReason.INBOUND

    @property
    def learned_from(self) -> str:
        """How a member that this mention led to was learned: the peer's address, or that it called."""
        return "caller" if self.reason is ProbeReason.INBOUND else str(self.source or "")

    @property
    def flow(self) -> FlowKey:
        """Whose turn it takes up. Strangers that call share one with their network: anybody can be many."""
        return self.reason, self.subject.network if self.source is None else self.source


# The queue of whom to ask next. What others say lands here and nowhere else. Every peer that speaks of third
# nodes has a lane for members and one for strangers, and every network from which strangers call has one. The
# lanes are served in turn, a new one first, so nobody's crowd delays others. Anybody can make many lanes, so
# no step looks at all of them unless something waits there. A lane goes as fast as those that it names
# answer: each answer lets it have one more call open, and each call in vain makes it rest, longer and longer.

_INITIAL_WINDOW, _MAX_WINDOW = 16, 64  # calls of one lane
_PAUSE_S, _PAUSE_MAX_S = 0.1, 3.0
# So many wrong strangers for each member on a network before hearsay leads there less often.
_MISSES_PER_MEMBER = 8
_NO_MISSES = (0, -inf)
_BACKOFF_DIVISOR = (
    900  # the first wait is this part of `attention.candidate_retry_s`, and each is four times the last
)
FlowKey = tuple[ProbeReason, Address | str | None]


class _Flow(Struct):
    waiting: OrderedDict[Address, PendingProbe] = field(default_factory=OrderedDict)
    in_flight: int = 0  # calls
    window: float = _INITIAL_WINDOW
    pause_s: float = 0.0
    paused_until: float = -inf


class ProbeQueue:
    """The mentions that wait, and whom not to ask for a while. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, table: MemberTable) -> None:
        self._settings = settings
        self._table = table
        self._flows: dict[FlowKey, _Flow] = {}
        self._service_order: dict[ProbeReason, OrderedDict[FlowKey, None]] = {
            kind: OrderedDict() for kind in ProbeReason
        }
        self._flows_of: dict[Address, list[FlowKey]] = {}
        self._size = 0
        self._turn = 0
        self._idle_until = inf  # nothing can be taken before
        self._backoffs: dict[Address, tuple[float, int]] = {}  # until when, and the time of the refused word
        self._timeout_counts: dict[Address, int] = {}  # how often strangers didn't answer that others know
        # By network: how many strangers there were none, and from when on hearsay leads there again.
        self.network_misses: dict[str, tuple[int, float]] = {}
        self._cooldowns: dict[Address, float] = {}

    def __len__(self) -> int:
        return self._size

    def add(self, mention: PendingProbe) -> bool:
        """Queue a mention, or renew the one that waits in the same lane; return whether it is new there.

        A stranger that was refused is not queued for a while, unless it said something since. What others say
        about a subject that was just asked waits until that has cooled down.
        """
        if mention.source is not None:
            until, time_ms = self._backoffs.get(mention.subject, (-inf, 0))
            if until > mention.due and (mention.record is None or mention.record.incarnation_ms <= time_ms):
                return False
            mention.due = max(mention.due, self._cooldowns.get(mention.subject, -inf))
        key = mention.flow
        lane = self._flows.get(key) or _Flow()
        self._idle_until = min(self._idle_until, max(mention.due, lane.paused_until))
        waiting = lane.waiting.get(mention.subject)
        if waiting is not None:
            _merge_probes(waiting, mention)
            if mention.reason is ProbeReason.INBOUND:
                lane.waiting.move_to_end(mention.subject, last=False)
            return False
        if len(lane.waiting) >= self._settings.current.attention.queue_max_per_source:
            if mention.reason is not ProbeReason.INBOUND:
                return False
            self._remove(next(reversed(lane.waiting)), key)
        if self._size >= self._settings.current.attention.queue_max and not self._make_room(key):
            return False
        if key not in self._service_order[mention.reason]:
            self._service_order[mention.reason][key] = None
            if key not in self._flows:
                # A new lane comes first: one that speaks up for the first time need not wait for a crowd.
                self._flows[key] = lane
                self._service_order[mention.reason].move_to_end(key, last=False)
        lane.waiting[mention.subject] = mention
        if mention.reason is ProbeReason.INBOUND:
            # The newest first: addresses that somebody made up before can't delay one that calls now.
            lane.waiting.move_to_end(mention.subject, last=False)
        self._flows_of.setdefault(mention.subject, []).append(key)
        self._size += 1
        return True

    def take_next(
        self, now: float, is_free: Callable[[Address], bool], *, allow_legacy: bool
    ) -> list[PendingProbe]:
        """Take all mentions of the next subject that `is_free`. Without `fragile`, only ours are taken."""
        if now < self._idle_until:
            return []
        idle_until = inf
        for key in self._flows_in_order():
            lane = self._flows[key]
            if lane.in_flight >= lane.window:
                continue
            if lane.paused_until > now:
                idle_until = min(idle_until, lane.paused_until)
                continue
            for mention in lane.waiting.values():
                if mention.due > now:
                    idle_until = min(idle_until, mention.due)
                elif is_free(mention.subject) and (allow_legacy or not mention.may_be_legacy):
                    self._turn += 1
                    self._service_order[mention.reason].move_to_end(key)
                    return self.take_for(mention.subject)
        self._idle_until = idle_until
        return []

    def take_for(self, subject: Address) -> list[PendingProbe]:
        """Take all mentions of a subject, due or not. Each counts as a call of its lane until `done`."""
        mentions = self.discard(subject)
        for mention in mentions:
            self._flows[mention.flow].in_flight += 1
        return mentions

    def discard(self, subject: Address) -> list[PendingProbe]:
        """Take all mentions of a subject, which will not lead to a call."""
        return [self._remove(subject, key) for key in self._flows_of.get(subject, [])[:]]

    def complete(self, mentions: Iterable[PendingProbe], now: float, *, answered: bool | None) -> None:
        """Record the result of a call for these mentions. `answered` is None if nobody is to blame."""
        self._idle_until = -inf
        for mention in mentions:
            lane = self._flows.get(mention.flow)
            if lane is None:
                continue
            lane.in_flight -= 1
            if answered and not mention.is_disproved:
                lane.window, lane.pause_s = min(_MAX_WINDOW, lane.window + 1), 0.0
            elif answered is not None and mention.reason is not ProbeReason.RETRY:
                lane.window = max(1.0, lane.window / 2)
                lane.pause_s = min(_PAUSE_MAX_S, 2 * lane.pause_s or _PAUSE_S)
                lane.paused_until = now + lane.pause_s

    def wake(self) -> None:
        """Look again at what waits for something else than time: a round began, or a call ended."""
        self._idle_until = -inf

    def next_due(self) -> float:
        """Return when to look at the queue again; infinity if only something else than time can change it."""
        return self._idle_until if self._size else inf

    def drop_flow(self, source: Address, kind: ProbeReason = ProbeReason.HINT) -> None:
        lane = self._flows.get((kind, source))
        for subject in list(lane.waiting) if lane else ():
            self._remove(subject, (kind, source))

    # Whom not to ask for a while.

    def may_probe_candidate(self, stranger: Address, now: float) -> bool:
        _, again_at = self.network_misses.get(stranger.network, _NO_MISSES)
        return now >= again_at or self.miss_allowance(stranger) >= 0

    def miss_allowance(self, stranger: Address) -> int:
        """Return how many more strangers may be wrong near one before hearsay leads there less often.

        A liar can name any port of a victim. Where members are, a stranger is likelier to be one, too.
        """
        wrong, _ = self.network_misses.get(stranger.network, _NO_MISSES)
        return _MISSES_PER_MEMBER * self._table.count_on_network(stranger) - wrong

    def back_off(
        self, stranger: Address, now: Instant, claims: Sequence[PendingProbe], *, timed_out: bool
    ) -> bool:
        """Ask a stranger less often that did not answer as a member must, and others on its network, too."""
        attention = self._settings.current.attention
        retry_s = attention.candidate_retry_s
        if all(claim.source is not None for claim in claims):  # a caller that isn't there misled nobody
            longer = 4.0 ** min(-self.miss_allowance(stranger), 60)
            wrong, _ = self.network_misses.get(stranger.network, _NO_MISSES)
            again_at = now.mono + retry_s * min(1.0, longer / _BACKOFF_DIVISOR)
            put_bounded(self.network_misses, stranger.network, (wrong + 1, again_at), attention.queue_max)
        if timed_out:  # it may only be busy: it starts together with all others
            times = self._timeout_counts.get(stranger, 0)
            put_bounded(self._timeout_counts, stranger, times + 1, attention.queue_max)
            retry_s *= min(1.0, 4.0 ** min(times, 60) / _BACKOFF_DIVISOR)
        said = [*claims, *self.discard(stranger)]
        latest_ms = max((mention.record.incarnation_ms for mention in said if mention.record), default=0)
        refusal = now.mono + retry_s, min(latest_ms, int(1000 * now.wall))
        return put_bounded(self._backoffs, stranger, refusal, attention.queue_max)

    def clear_backoff(self, stranger: Address) -> list[PendingProbe]:
        """Start afresh with a stranger that is wanted now. Return what was said of it meanwhile."""
        self._backoffs.pop(stranger, None)
        self._timeout_counts.pop(stranger, None)
        self._cooldowns.pop(stranger, None)
        return self.discard(stranger)

    def clear_network_backoff(self, network: str) -> None:
        """End the refusals on a network that has called: what was not there may have come."""
        if self.network_misses.pop(network, None) is not None:
            refused = self._backoffs.items()
            self._backoffs = {each: refusal for each, refusal in refused if each.network != network}

    def start_cooldown(self, subject: Address, until: float) -> None:
        """Let what others say cause no call to a subject before `until`."""
        self._cooldowns[subject] = max(until, self._cooldowns.get(subject, until))

    def expire(self, now: float) -> None:
        self._backoffs = {subject: each for subject, each in self._backoffs.items() if each[0] > now}
        self._cooldowns = {subject: until for subject, until in self._cooldowns.items() if until > now}
        long_ago = now - self._settings.current.attention.candidate_retry_s
        self.network_misses = {
            network: each for network, each in self.network_misses.items() if each[1] > long_ago
        }
        self._flows = {
            key: lane
            for key, lane in self._flows.items()
            if lane.waiting or lane.in_flight or lane.paused_until + _PAUSE_MAX_S > now
        }

    # Inside.

    def _flows_in_order(self) -> Iterator[FlowKey]:
        kinds = list(ProbeReason)
        for step in range(len(kinds)):
            yield from self._service_order[kinds[(self._turn + step) % len(kinds)]]

    def _make_room(self, key: FlowKey) -> bool:
        """Drop the last mention of the fullest lane. Return False if that is the lane to be added to."""
        callers = self._service_order[ProbeReason.INBOUND]
        if key[0] is ProbeReason.INBOUND and callers:  # it takes the place of another caller
            fullest = next(reversed(callers))
        else:
            waiting = (each for turns in self._service_order.values() for each in turns)
            fullest = max(waiting, key=lambda each: len(self._flows[each].waiting))
            if fullest == key:
                return False
        self._remove(next(reversed(self._flows[fullest].waiting)), fullest)
        return True

    def _remove(self, subject: Address, key: FlowKey) -> PendingProbe:
        lane = self._flows[key]
        mention = lane.waiting.pop(subject)
        if not lane.waiting:
            del self._service_order[key[0]][key]
        self._flows_of[subject].remove(key)
        if not self._flows_of[subject]:
            del self._flows_of[subject]
        self._size -= 1
        return mention


def _merge_probes(waiting: PendingProbe, mention: PendingProbe) -> None:
    waiting.due = min(waiting.due, mention.due)
    if mention.record is not None and (
        waiting.record is None or mention.record.incarnation_ms > waiting.record.incarnation_ms
    ):
        waiting.record = mention.record
    if mention.entry is not None and (waiting.entry is None or mention.entry.supersedes(waiting.entry)):
        waiting.entry = mention.entry
