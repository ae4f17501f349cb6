"""The calls under way, and how many a round may still make to nodes that callers could stop."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

from msgspec import Struct, field

from gossip.core.detection.indirect_probe import SignsOfLife
from gossip.core.detection.probe_targets import fair_tries
from gossip.core.effects import Call, Instant, Output, Purpose
from gossip.core.membership.hearsay import Hearsay
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import Mention
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_CUT_OFF = ("timeout", "unreachable")  # why those were lost that haven't stopped


class OpenCall(Struct):
    """What a call is for, what this node said first (b"": nothing), and what peers had said of its peer.

    `is_try`: the peer may be dead.
    """

    purpose: Purpose
    request: bytes
    began: float
    timeout_s: float
    claims: list[Mention] = field(default_factory=list)
    is_try: bool = False


class Calls(Struct, eq=False):
    """At most one call to any one peer, and `attention.max_open_pulls` in all.

    Members that may be dead and nodes that others speak of leave a quarter of these places to each other.
    """

    _settings: LiveSettings
    _own: Address
    _membership: Membership
    _hearsay: Hearsay
    _signs: SignsOfLife
    _open: dict[Address, OpenCall] = {}
    _tries: int = 0  # how many are open to members that may be dead
    _fragile_left: int = 0
    _joining_since: int = 0
    _is_full: bool = False
    rounds: int = 0  # that have begun

    def __post_init__(self) -> None:
        self._fragile_left = self._settings.now.attention.checks_per_round_joining

    def __len__(self) -> int:
        return len(self._open)

    def __contains__(self, peer: object) -> bool:
        return peer in self._open

    def get(self, peer: Address) -> OpenCall | None:
        return self._open.get(peer)

    def under_way(self, peer: Address) -> OpenCall:
        """Return the open call to a peer, whose result has come."""
        call = self._open.get(peer)
        assert call is not None, f"no call to {peer} is open"
        return call

    def may_open(self, peer: Address) -> bool:
        return (
            peer != self._own
            and peer not in self._open
            and not self._membership.gone.is_blocked(peer)
            and len(self._open) < self._settings.now.attention.max_open_pulls
        )

    def open(
        self,
        peer: Address,
        purpose: Purpose,
        now: Instant,
        request: bytes = b"",
        timeout_s: float = 0.0,
        claims: list[Mention] | None = None,
    ) -> Call:
        """Open a call because of these claims, or else of all that wait: it answers them."""
        claims = self._membership.queue.collect(peer) if claims is None else claims
        timeout_s = timeout_s or self._settings.now.pull.pull_timeout_s
        self._open[peer] = OpenCall(purpose, request, now.mono, timeout_s, claims)
        return Call(peer, purpose, request, timeout_s, self._takes_sealed(peer, claims))

    def close(self, peer: Address, now: Instant, *, answered: bool | None) -> OpenCall:
        """End a call; a KeyError means that none was open. `answered` is None if the peer is not to blame."""
        call = self._open.pop(peer)
        self._tries -= call.is_try
        self._hearsay.done(call.claims, now, answered=answered)
        if answered is None and peer in self._membership.detector:
            # This call told nothing, so the member has to be tried again.
            self._membership.detector.doubt(peer, now.mono, self._settings.now.suspicion.first_answer_s)
        return call

    def begin_round(self) -> None:
        """Renew the budget: it is larger while a node that has just come learns who there is."""
        attention, queue = self._settings.now.attention, self._membership.queue
        self.rounds += 1
        if not self._membership.table.members:
            self._joining_since = self.rounds
        is_joining = self.rounds - self._joining_since <= attention.joining_rounds and len(queue)
        self._fragile_left = attention.checks_per_round_joining if is_joining else attention.checks_per_round
        queue.wake()

    def launch(self, out: Output, now: Instant) -> None:
        """Open the calls that are due and allowed."""
        self._ask_doubted(out, now)
        if self._membership.gone.next_due() <= now.mono:
            self._membership.retry_due(now, self)
        self._ask_mentioned(out, now)

    def next_due(self, now: Instant) -> float:
        """Return when there is something to launch. What waits for a place needs no timer."""
        queue = inf if self._is_full else self._membership.queue.next_due()
        return min(queue, self._membership.detector.next_due(now.mono), self._membership.gone.next_due())

    def _ask_doubted(self, out: Output, now: Instant) -> None:
        detector, table = self._membership.detector, self._membership.table
        if detector.next_due() > now.mono:
            return
        due = []
        for member in detector.due(now.mono):
            if member in self._open:
                detector.trying(member)  # the open call will tell
            elif member in table:
                due.append(member)
        if not due:
            return
        places = self._settings.now.attention.max_open_pulls
        tried = [peer for peer, call in self._open.items() if call.is_try]
        for peer in fair_tries(due, tried, len(self._open), places):
            if not self.may_open(peer):
                break
            known = table.get(peer)
            is_ours = known is not None and known.word is not None
            timeout_s = detector.timeout_s(peer, now.mono) if is_ours else 0.0
            call = self.open(peer, Purpose.CHECK, now, self._request_to(peer), timeout_s)
            out.effects.append(call)
            self._open[peer].is_try = True
            self._tries += 1
            detector.trying(peer)

    def _ask_mentioned(self, out: Output, now: Instant) -> None:
        places = self._settings.now.attention.max_open_pulls
        if self._membership.queue.next_due() > now.mono:
            self._is_full = False
            return
        self._is_full = True
        while len(self._open) < min(places, places - places // 4 + self._tries):
            mentions, events = self._hearsay.next(now, self._open, fragile=self._fragile_left > 0)
            out.events += events
            if not mentions:
                self._is_full = False
                break
            self._fragile_left -= all(mention.is_fragile for mention in mentions)
            out.effects.append(self._ask(mentions[0].subject, mentions, now))

    def _ask(self, subject: Address, mentions: list[Mention], now: Instant) -> Call:
        membership, request = self._membership, self._request_to(subject)
        if subject not in membership.gone:
            return self.open(subject, Purpose.CHECK, now, request, claims=mentions)
        membership.gone.retrying(subject, now.mono)
        # It is tried often.
        timeout_s = 4 * membership.detector.timeout_s(subject, now.mono)
        timeout_s = min(timeout_s, self._settings.now.pull.pull_timeout_s)
        return self.open(subject, Purpose.RETRY, now, request, timeout_s, mentions)

    def _request_to(self, peer: Address) -> bytes:
        """Return how to ask a node for its word: in silence if it may be of Pygossip's family."""
        record = self._membership.gone.get(peer)
        is_cut_off = record is not None and record.is_lost and record.reason in _CUT_OFF
        is_ours = is_cut_off or peer in self._membership.table.speakers or self.is_closed
        return self._signs.ask_line(peer) if is_ours else b""

    @property
    def is_closed(self) -> bool:
        """Whether only nodes of ours can answer."""
        return self._settings.now.tls.mode == "require"

    def _takes_sealed(self, peer: Address, mentions: Sequence[Mention]) -> bool:
        """Return whether a peer says so of itself, or others bring such a word of it."""
        known = self._membership.table.get(peer) or self._membership.gone.get(peer)
        words = [mention.word for mention in mentions] + [known.word if known is not None else None]
        return any(word is not None and word.takes_sealed for word in words)
