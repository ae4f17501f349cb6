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
from gossip.core.membership.bounded_dict import remember
from gossip.core.membership.table import Table
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Word


class Kind(StrEnum):
    """Why a node deserves to be asked. Kinds take turns in this order."""

    RETRY = "retry"  # gone, and its back-off is over, or there is news of it
    HINT = "hint"  # a member that said something new, so a peer says
    CALLER = "caller"  # unknown, and it called this node itself
    STRANGER = "stranger"  # unknown, and a peer speaks of it


class Mention(Struct):
    """`source` (None: this node itself) said this of `subject`, which may be asked from `due` on."""

    subject: Address
    source: Address | None
    kind: Kind
    due: float
    entry: Entry | None = None
    word: Word | None = None
    is_classic: bool = False  # the subject has shown no word: what others deliver, anybody can have signed
    is_vain: bool = False  # the subject answered, but denied it

    @property
    def is_fragile(self) -> bool:
        """Whether the subject may be of Pygossip's family. Only so many of those are asked in a round."""
        return (self.word is None or self.is_classic) and self.kind is not Kind.CALLER

    @property
    def learned_from(self) -> str:
        """How a member that this mention led to was learned: the peer's address, or that it called."""
        return "caller" if self.kind is Kind.CALLER else str(self.source or "")

    @property
    def lane(self) -> Lane:
        """Whose turn it takes up. Strangers that call share one with their network: anybody can be many."""
        return self.kind, self.subject.network if self.source is None else self.source


# The queue of whom to ask next. What others say lands here and nowhere else. Every peer that speaks of third
# nodes has a lane for members and one for strangers, and every network from which strangers call has one. The
# lanes are served in turn, a new one first, so nobody's crowd delays others. Anybody can make many lanes, so
# no step looks at all of them unless something waits there. A lane goes as fast as those that it names
# answer: each answer lets it have one more call open, and each call in vain makes it rest, longer and longer.

_OPEN_AT_FIRST, _OPEN_MAX = 16, 64  # calls of one lane
_REST_S, _REST_MAX_S = 0.1, 3.0
# So many wrong strangers for each member on a network before hearsay leads there less often.
_WRONG_PER_MEMBER = 8
_NEVER = (0, -inf)
_WAITS = 900  # the first wait is this part of `attention.candidate_retry_s`, and each is four times the last
Lane = tuple[Kind, Address | str | None]


class _Lane(Struct):
    waiting: OrderedDict[Address, Mention] = field(default_factory=OrderedDict)
    open: int = 0  # calls
    open_max: float = _OPEN_AT_FIRST
    rest_s: float = 0.0
    rests_until: float = -inf


class CheckQueue:
    """The mentions that wait, and whom not to ask for a while. Times are monotonic seconds."""

    def __init__(self, settings: LiveSettings, table: Table) -> None:
        self._settings = settings
        self._table = table
        self._lanes: dict[Lane, _Lane] = {}
        self._turns: dict[Kind, OrderedDict[Lane, None]] = {kind: OrderedDict() for kind in Kind}
        self._lanes_of: dict[Address, list[Lane]] = {}
        self._size = 0
        self._turn = 0
        self._idle_until = inf  # nothing can be taken before
        self._refused: dict[Address, tuple[float, int]] = {}  # until when, and the time of the refused word
        self._silent: dict[Address, int] = {}  # how often strangers didn't answer that others know
        # By network: how many strangers there were none, and from when on hearsay leads there again.
        self.misled: dict[str, tuple[int, float]] = {}
        self._cooling: dict[Address, float] = {}

    def __len__(self) -> int:
        return self._size

    def add(self, mention: Mention) -> bool:
        """Queue a mention, or renew the one that waits in the same lane; return whether it is new there.

        A stranger that was refused is not queued for a while, unless it said something since. What others say
        about a subject that was just asked waits until that has cooled down.
        """
        if mention.source is not None:
            until, time_ms = self._refused.get(mention.subject, (-inf, 0))
            if until > mention.due and (mention.word is None or mention.word.time_ms <= time_ms):
                return False
            mention.due = max(mention.due, self._cooling.get(mention.subject, -inf))
        key = mention.lane
        lane = self._lanes.get(key) or _Lane()
        self._idle_until = min(self._idle_until, max(mention.due, lane.rests_until))
        waiting = lane.waiting.get(mention.subject)
        if waiting is not None:
            _renew(waiting, mention)
            if mention.kind is Kind.CALLER:
                lane.waiting.move_to_end(mention.subject, last=False)
            return False
        if len(lane.waiting) >= self._settings.now.attention.queue_max_per_source:
            if mention.kind is not Kind.CALLER:
                return False
            self._forget(next(reversed(lane.waiting)), key)
        if self._size >= self._settings.now.attention.queue_max and not self._make_room(key):
            return False
        if key not in self._turns[mention.kind]:
            self._turns[mention.kind][key] = None
            if key not in self._lanes:
                # A new lane comes first: one that speaks up for the first time need not wait for a crowd.
                self._lanes[key] = lane
                self._turns[mention.kind].move_to_end(key, last=False)
        lane.waiting[mention.subject] = mention
        if mention.kind is Kind.CALLER:
            # The newest first: addresses that somebody made up before can't delay one that calls now.
            lane.waiting.move_to_end(mention.subject, last=False)
        self._lanes_of.setdefault(mention.subject, []).append(key)
        self._size += 1
        return True

    def take(self, now: float, is_free: Callable[[Address], bool], *, fragile: bool) -> list[Mention]:
        """Take all mentions of the next subject that `is_free`. Without `fragile`, only ours are taken."""
        if now < self._idle_until:
            return []
        idle_until = inf
        for key in self._in_turn():
            lane = self._lanes[key]
            if lane.open >= lane.open_max:
                continue
            if lane.rests_until > now:
                idle_until = min(idle_until, lane.rests_until)
                continue
            for mention in lane.waiting.values():
                if mention.due > now:
                    idle_until = min(idle_until, mention.due)
                elif is_free(mention.subject) and (fragile or not mention.is_fragile):
                    self._turn += 1
                    self._turns[mention.kind].move_to_end(key)
                    return self.collect(mention.subject)
        self._idle_until = idle_until
        return []

    def collect(self, subject: Address) -> list[Mention]:
        """Take all mentions of a subject, due or not. Each counts as a call of its lane until `done`."""
        mentions = self.discard(subject)
        for mention in mentions:
            self._lanes[mention.lane].open += 1
        return mentions

    def discard(self, subject: Address) -> list[Mention]:
        """Take all mentions of a subject, which will not lead to a call."""
        return [self._forget(subject, key) for key in self._lanes_of.get(subject, [])[:]]

    def done(self, mentions: Iterable[Mention], now: float, *, answered: bool | None) -> None:
        """Record the result of a call for these mentions. `answered` is None if nobody is to blame."""
        self._idle_until = -inf
        for mention in mentions:
            lane = self._lanes.get(mention.lane)
            if lane is None:
                continue
            lane.open -= 1
            if answered and not mention.is_vain:
                lane.open_max, lane.rest_s = min(_OPEN_MAX, lane.open_max + 1), 0.0
            elif answered is not None and mention.kind is not Kind.RETRY:
                lane.open_max = max(1.0, lane.open_max / 2)
                lane.rest_s = min(_REST_MAX_S, 2 * lane.rest_s or _REST_S)
                lane.rests_until = now + lane.rest_s

    def wake(self) -> None:
        """Look again at what waits for something else than time: a round began, or a call ended."""
        self._idle_until = -inf

    def next_due(self) -> float:
        """Return when to look at the queue again; infinity if only something else than time can change it."""
        return self._idle_until if self._size else inf

    def drop(self, source: Address, kind: Kind = Kind.HINT) -> None:
        lane = self._lanes.get((kind, source))
        for subject in list(lane.waiting) if lane else ():
            self._forget(subject, (kind, source))

    # Whom not to ask for a while.

    def may_ask(self, stranger: Address, now: float) -> bool:
        _, again_at = self.misled.get(stranger.network, _NEVER)
        return now >= again_at or self.room_for(stranger) >= 0

    def room_for(self, stranger: Address) -> int:
        """Return how many more strangers may be wrong near one before hearsay leads there less often.

        A liar can name any port of a victim. Where members are, a stranger is likelier to be one, too.
        """
        wrong, _ = self.misled.get(stranger.network, _NEVER)
        return _WRONG_PER_MEMBER * self._table.count_near(stranger) - wrong

    def refuse(self, stranger: Address, now: Instant, claims: Sequence[Mention], *, is_silent: bool) -> bool:
        """Ask a stranger less often that did not answer as a member must, and others on its network, too."""
        attention = self._settings.now.attention
        retry_s = attention.candidate_retry_s
        if all(claim.source is not None for claim in claims):  # a caller that isn't there misled nobody
            longer = 4.0 ** min(-self.room_for(stranger), 60)
            wrong, _ = self.misled.get(stranger.network, _NEVER)
            again_at = now.mono + retry_s * min(1.0, longer / _WAITS)
            remember(self.misled, stranger.network, (wrong + 1, again_at), attention.queue_max)
        if is_silent:  # it may only be busy: it starts together with all others
            times = self._silent.get(stranger, 0)
            remember(self._silent, stranger, times + 1, attention.queue_max)
            retry_s *= min(1.0, 4.0 ** min(times, 60) / _WAITS)
        said = [*claims, *self.discard(stranger)]
        latest_ms = max((mention.word.time_ms for mention in said if mention.word), default=0)
        refusal = now.mono + retry_s, min(latest_ms, int(1000 * now.wall))
        return remember(self._refused, stranger, refusal, attention.queue_max)

    def admit(self, stranger: Address) -> list[Mention]:
        """Start afresh with a stranger that is wanted now. Return what was said of it meanwhile."""
        self._refused.pop(stranger, None)
        self._silent.pop(stranger, None)
        self._cooling.pop(stranger, None)
        return self.discard(stranger)

    def called_from(self, network: str) -> None:
        """End the refusals on a network that has called: what was not there may have come."""
        if self.misled.pop(network, None) is not None:
            refused = self._refused.items()
            self._refused = {each: refusal for each, refusal in refused if each.network != network}

    def cool(self, subject: Address, until: float) -> None:
        """Let what others say cause no call to a subject before `until`."""
        self._cooling[subject] = max(until, self._cooling.get(subject, until))

    def expire(self, now: float) -> None:
        self._refused = {subject: each for subject, each in self._refused.items() if each[0] > now}
        self._cooling = {subject: until for subject, until in self._cooling.items() if until > now}
        long_ago = now - self._settings.now.attention.candidate_retry_s
        self.misled = {network: each for network, each in self.misled.items() if each[1] > long_ago}
        self._lanes = {
            key: lane
            for key, lane in self._lanes.items()
            if lane.waiting or lane.open or lane.rests_until + _REST_MAX_S > now
        }

    # Inside.

    def _in_turn(self) -> Iterator[Lane]:
        kinds = list(Kind)
        for step in range(len(kinds)):
            yield from self._turns[kinds[(self._turn + step) % len(kinds)]]

    def _make_room(self, key: Lane) -> bool:
        """Drop the last mention of the fullest lane. Return False if that is the lane to be added to."""
        callers = self._turns[Kind.CALLER]
        if key[0] is Kind.CALLER and callers:  # it takes the place of another caller
            fullest = next(reversed(callers))
        else:
            waiting = (each for turns in self._turns.values() for each in turns)
            fullest = max(waiting, key=lambda each: len(self._lanes[each].waiting))
            if fullest == key:
                return False
        self._forget(next(reversed(self._lanes[fullest].waiting)), fullest)
        return True

    def _forget(self, subject: Address, key: Lane) -> Mention:
        lane = self._lanes[key]
        mention = lane.waiting.pop(subject)
        if not lane.waiting:
            del self._turns[key[0]][key]
        self._lanes_of[subject].remove(key)
        if not self._lanes_of[subject]:
            del self._lanes_of[subject]
        self._size -= 1
        return mention


def _renew(waiting: Mention, mention: Mention) -> None:
    waiting.due = min(waiting.due, mention.due)
    if mention.word is not None and (waiting.word is None or mention.word.time_ms > waiting.word.time_ms):
        waiting.word = mention.word
    if mention.entry is not None and (waiting.entry is None or mention.entry.beats(waiting.entry)):
        waiting.entry = mention.entry
