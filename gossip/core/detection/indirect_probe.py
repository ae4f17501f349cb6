"""Signs of life: short signed lines with which a suspected node ends the doubts of others.

    #suspect 10.0.0.7:5001 8124309511                         does it live? Then it repeats this number
    #alive 10.0.0.7:5001 1795400821123 8124309511 SIGNATURE   it does

Only that node can sign this, and not before the number was drawn. So a sign tells as much as an answer to a
call, also if a liar brings it, and nobody can play back an old one.

A node that can't reach a member asks on all streams, again after each try in vain. A peer that has a stream
with the member, or calls it, asks it for all that want to know, and brings them what it says. So a sign
travels two steps at most.
"""

from __future__ import annotations

from hashlib import blake2b
from math import inf
from typing import NamedTuple

from msgspec import Struct

from gossip.core.dissemination.streams import Streams
from gossip.core.effects import Instant, Output, Send
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import OwnWord
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    Alive,
    alive_line,
    ask_line,
    read_alive,
    read_numbers,
    read_suspect,
    suspect_line,
)
from gossip.core.wire.signing import Signatures, is_signed

_SAY_EVERY_S = 0.02  # one signature serves all that call meanwhile
_PAUSE_S = 0.2  # between two signs on a stream, and between two questions to a member on its streams
_WANTED_S = 10.0


class _Question(NamedTuple):
    """The number that a sign of life has to repeat, b"" if any will do, and when it was asked."""

    number: bytes
    at: float


class SignsOfLife(Struct, eq=False):
    """This node's own signs, its questions, and those that it hands on. Times are monotonic seconds."""

    _settings: LiveSettings
    _own: OwnWord
    _membership: Membership
    _streams: Streams
    _signatures: Signatures
    _secret: bytes = b""  # nobody can guess the numbers that come of it
    _drawn: int = 0
    _said_at: float = -inf
    _said: bytes = b""
    _repeated: frozenset[bytes] = frozenset()
    _asked: dict[Address, _Question] = {}  # what this node wants to know
    _wanted: dict[Address, dict[int, _Question]] = {}  # what others do: by member, then by stream
    _spoke: dict[int | Address, float] = {}  # when a stream had its last sign, a member its question

    def __post_init__(self) -> None:
        self._secret = self._signatures.new_secret()

    def say(self, request: bytes, now: Instant) -> bytes:
        """Return the sign for a caller, with its newline. Those that call at the same time get the same.

        But it repeats what they want: else somebody who calls all the time could void all others' questions.
        """
        numbers = read_numbers(request)
        if not (0 <= now.mono - self._said_at < _SAY_EVERY_S and self._repeated.issuperset(numbers)):
            self._said, self._repeated, self._said_at = self._sign(numbers, now), frozenset(numbers), now.mono
        return self._said

    def ask_line(self, peer: Address) -> bytes:
        """Return how to call a peer of ours for its word, and for a sign that others want."""
        return ask_line(self._numbers(peer))

    def question(self, suspect: Address, now: Instant) -> bytes:
        """Return the line that asks for a sign of a node which a try did not reach."""
        return suspect_line(suspect, [self._number(suspect, now)])

    def hear_suspicion(self, line: bytes, stream: int, out: Output, now: Instant) -> None:
        """Show a peer that this node lives, or ask the member that it suspects, in time for its next try."""
        suspect, numbers = read_suspect(line), read_numbers(line)
        if suspect == self._own.word.address:
            if self._may_speak(stream, now.mono):
                out.effects.append(Send(stream, self._sign(numbers, now)))
        elif suspect is not None and suspect in self._membership.table:
            question = _Question(numbers[0] if numbers else b"", now.mono)
            # Drop the requests of closed streams, or a peer could add an entry with every reconnect.
            earlier = self._wanted.get(suspect, {})
            still_open = {each: earlier[each] for each in earlier if self._streams.get(each) is not None}
            self._wanted[suspect] = {**still_open, stream: question}
            streams = self._streams.with_peer(suspect)
            if streams and self._may_speak(suspect, now.mono):
                own = [self._number(suspect, now)] if suspect in self._membership.detector else []
                asked = suspect_line(suspect, [*self._numbers(suspect), *own]) + b"\n"
                out.effects += [Send(each, asked) for each in streams]

    def hear(self, line: bytes, source: Address, out: Output, now: Instant) -> None:
        """Take a sign of life, and hand it on to those that asked. It costs a check only if it answers."""
        sign = read_alive(line)
        if sign is None:
            return
        asked = self._asked.get(sign.address)
        # Only those that have it from the member itself hand it on: so it doesn't go round and round.
        wanted = self._wanted.get(sign.address, {}) if source == sign.address else {}
        answered = [stream for stream, question in wanted.items() if self._answers(sign, question, now)]
        is_answer = asked is not None and self._answers(sign, asked, now)
        if not (is_answer or answered) or not self._is_signed(sign):
            return
        for stream in answered:
            del wanted[stream]
            if self._streams.get(stream) is not None:
                out.effects.append(Send(stream, line + b"\n"))
        if answered and not wanted:
            del self._wanted[sign.address]
        if asked is not None and is_answer:
            del self._asked[sign.address]
            out.events += self._membership.lives(sign.address, asked.at, source, now)

    def expire(self, now: float) -> None:
        detector, gone = self._membership.detector, self._membership.gone
        self._asked = {each: asked for each, asked in self._asked.items() if each in detector or each in gone}
        for member, wanted in list(self._wanted.items()):
            kept = {stream: each for stream, each in wanted.items() if each.at > now - _WANTED_S}
            self._wanted[member] = kept
            if not kept:
                del self._wanted[member]
        self._spoke = {each: at for each, at in self._spoke.items() if at > now - _PAUSE_S}

    def _numbers(self, member: Address) -> list[bytes]:
        """Return what others want a member to repeat. One of them may have several streams."""
        return [*dict.fromkeys(each.number for each in self._wanted.get(member, {}).values() if each.number)]

    def _sign(self, numbers: tuple[bytes, ...], now: Instant) -> bytes:
        own, cluster, time_ms = self._own, self._settings.now.node.cluster, int(1000 * now.wall)
        return alive_line(own.word.address, time_ms, cluster, own.secret, self._signatures, numbers) + b"\n"

    def _number(self, member: Address, now: Instant) -> bytes:
        """Return the number that a member has to repeat. It stays the same until that helps no more."""
        asked = self._asked.get(member)
        if asked is None or asked.at < self._membership.doubted_since(member):
            self._drawn += 1
            drawn = blake2b(self._drawn.to_bytes(8, "big"), key=self._secret, digest_size=8).digest()
            asked = self._asked[member] = _Question(b"%d" % int.from_bytes(drawn, "big"), now.mono)
        return asked.number

    def _answers(self, sign: Alive, question: _Question, now: Instant) -> bool:
        """Tell whether a sign was made after a question.

        Those of release 478c47e repeat nothing. They count for as long as a clock may be wrong.
        """
        if sign.numbers is None:
            return abs(now.wall - sign.time_ms / 1000) <= self._settings.now.gossip.max_clock_skew_s
        return not question.number or question.number in sign.numbers

    def _is_signed(self, sign: Alive) -> bool:
        """Tell whether a member or a lost one has signed this with the key that it showed."""
        lost, member = self._membership.gone.get(sign.address), self._membership.table.get(sign.address)
        word = lost.word if lost is not None and lost.is_lost else member.word if member is not None else None
        cluster = self._settings.now.node.cluster
        return word is not None and is_signed(sign.line, word.key, cluster, self._signatures)

    def _may_speak(self, whom: int | Address, now: float) -> bool:
        """Tell whether a stream may have a sign now, or a member a question, and count it."""
        is_due = now - self._spoke.get(whom, -inf) >= _PAUSE_S
        if is_due:
            self._spoke[whom] = now
        return is_due
