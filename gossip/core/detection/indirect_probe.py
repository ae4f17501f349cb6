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

from gossip.core.dissemination.streams import StreamOverlay
from gossip.core.effects import Instant, Output, SendLines
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    Ack,
    encode_ack,
    encode_ask,
    encode_suspect,
    parse_ack,
    parse_nonces,
    parse_suspect,
)
from gossip.core.wire.signing import SignatureScheme, verify_line

_ACK_CACHE_S = 0.02  # one signature serves all that call meanwhile
_MIN_SEND_INTERVAL_S = (
    0.2  # between two signs on a stream, and between two questions to a member on its streams
)
_RELAY_TTL_S = 10.0


class _Challenge(NamedTuple):
    """The number that a sign of life has to repeat, b"" if any will do, and when it was asked."""

    nonce: bytes
    at: float


class IndirectProbes(Struct, eq=False):
    """This node's own signs, its questions, and those that it hands on. Times are monotonic seconds."""

    _settings: LiveSettings
    _local: LocalNode
    _membership: Membership
    _streams: StreamOverlay
    _signatures: SignatureScheme
    _nonce_key: bytes = b""  # nobody can guess the numbers that come of it
    _nonces_drawn: int = 0
    _cached_ack_at: float = -inf
    _cached_ack: bytes = b""
    _cached_nonces: frozenset[bytes] = frozenset()
    _challenges: dict[Address, _Challenge] = {}  # what this node wants to know
    _relays: dict[Address, dict[int, _Challenge]] = {}  # what others do: by member, then by stream
    _last_sent_at: dict[int | Address, float] = {}  # when a stream had its last sign, a member its question

    def __post_init__(self) -> None:
        self._nonce_key = self._signatures.new_secret()

    def ack_for_request(self, request: bytes, now: Instant) -> bytes:
        """Return the sign for a caller, with its newline. Those that call at the same time get the same.

        But it repeats what they want: else somebody who calls all the time could void all others' questions.
        """
        numbers = parse_nonces(request)
        if not (
            0 <= now.mono - self._cached_ack_at < _ACK_CACHE_S and self._cached_nonces.issuperset(numbers)
        ):
            self._cached_ack, self._cached_nonces, self._cached_ack_at = (
                self._sign_ack(numbers, now),
                frozenset(numbers),
                now.mono,
            )
        return self._cached_ack

    def build_direct_probe(self, peer: Address) -> bytes:
        """Return how to call a peer of ours for its word, and for a sign that others want."""
        return encode_ask(self._relayed_nonces(peer))

    def build_indirect_probe(self, suspect: Address, now: Instant) -> bytes:
        """Return the line that asks for a sign of a node which a try did not reach."""
        return encode_suspect(suspect, [self._nonce_for(suspect, now)])

    def handle_indirect_probe(self, line: bytes, stream: int, out: Output, now: Instant) -> None:
        """Show a peer that this node lives, or ask the member that it suspects, in time for its next try."""
        suspect, numbers = parse_suspect(line), parse_nonces(line)
        if suspect == self._local.record.address:
            if self._try_send(stream, now.mono):
                out.effects.append(SendLines(stream, self._sign_ack(numbers, now)))
        elif suspect is not None and suspect in self._membership.table:
            question = _Challenge(numbers[0] if numbers else b"", now.mono)
            # Drop the requests of closed streams, or a peer could add an entry with every reconnect.
            earlier = self._relays.get(suspect, {})
            still_open = {each: earlier[each] for each in earlier if self._streams.get(each) is not None}
            self._relays[suspect] = {**still_open, stream: question}
            streams = self._streams.ids_for_peer(suspect)
            if streams and self._try_send(suspect, now.mono):
                own = [self._nonce_for(suspect, now)] if suspect in self._membership.detector else []
                asked = encode_suspect(suspect, [*self._relayed_nonces(suspect), *own]) + b"\n"
                out.effects += [SendLines(each, asked) for each in streams]

    def handle_ack(self, line: bytes, source: Address, out: Output, now: Instant) -> None:
        """Take a sign of life, and hand it on to those that asked. It costs a check only if it answers."""
        sign = parse_ack(line)
        if sign is None:
            return
        asked = self._challenges.get(sign.address)
        # Only those that have it from the member itself hand it on: so it doesn't go round and round.
        wanted = self._relays.get(sign.address, {}) if source == sign.address else {}
        answered = [stream for stream, question in wanted.items() if self._matches(sign, question, now)]
        is_answer = asked is not None and self._matches(sign, asked, now)
        if not (is_answer or answered) or not self._verify(sign):
            return
        for stream in answered:
            del wanted[stream]
            if self._streams.get(stream) is not None:
                out.effects.append(SendLines(stream, line + b"\n"))
        if answered and not wanted:
            del self._relays[sign.address]
        if asked is not None and is_answer:
            del self._challenges[sign.address]
            out.events += self._membership.handle_ack(sign.address, asked.at, source, now)

    def expire(self, now: float) -> None:
        detector, gone = self._membership.detector, self._membership.tombstones
        self._challenges = {
            each: asked for each, asked in self._challenges.items() if each in detector or each in gone
        }
        for member, wanted in list(self._relays.items()):
            kept = {stream: each for stream, each in wanted.items() if each.at > now - _RELAY_TTL_S}
            self._relays[member] = kept
            if not kept:
                del self._relays[member]
        self._last_sent_at = {
            each: at for each, at in self._last_sent_at.items() if at > now - _MIN_SEND_INTERVAL_S
        }

    def _relayed_nonces(self, member: Address) -> list[bytes]:
        """Return what others want a member to repeat. One of them may have several streams."""
        return [*dict.fromkeys(each.nonce for each in self._relays.get(member, {}).values() if each.nonce)]

    def _sign_ack(self, numbers: tuple[bytes, ...], now: Instant) -> bytes:
        own, cluster, time_ms = self._local, self._settings.current.node.cluster, int(1000 * now.wall)
        return encode_ack(own.record.address, time_ms, cluster, own.secret, self._signatures, numbers) + b"\n"

    def _nonce_for(self, member: Address, now: Instant) -> bytes:
        """Return the number that a member has to repeat. It stays the same until that helps no more."""
        asked = self._challenges.get(member)
        if asked is None or asked.at < self._membership.suspected_since(member):
            self._nonces_drawn += 1
            drawn = blake2b(
                self._nonces_drawn.to_bytes(8, "big"), key=self._nonce_key, digest_size=8
            ).digest()
            asked = self._challenges[member] = _Challenge(b"%d" % int.from_bytes(drawn, "big"), now.mono)
        return asked.nonce

    def _matches(self, sign: Ack, question: _Challenge, now: Instant) -> bool:
        """Tell whether a sign was made after a question.

        Those of release 478c47e repeat nothing. They count for as long as a clock may be wrong.
        """
        if sign.nonces is None:
            return abs(now.wall - sign.time_ms / 1000) <= self._settings.current.gossip.max_clock_skew_s
        return not question.nonce or question.nonce in sign.nonces

    def _verify(self, sign: Ack) -> bool:
        """Tell whether a member or a lost one has signed this with the key that it showed."""
        lost, member = self._membership.tombstones.get(sign.address), self._membership.table.get(sign.address)
        word = (
            lost.record
            if lost is not None and lost.is_lost
            else member.record
            if member is not None
            else None
        )
        cluster = self._settings.current.node.cluster
        return word is not None and verify_line(sign.line, word.key, cluster, self._signatures)

    def _try_send(self, whom: int | Address, now: float) -> bool:
        """Tell whether a stream may have a sign now, or a member a question, and count it."""
        is_due = now - self._last_sent_at.get(whom, -inf) >= _MIN_SEND_INTERVAL_S
        if is_due:
            self._last_sent_at[whom] = now
        return is_due
