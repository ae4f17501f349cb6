"""Indirect probes (SWIM's ping-req) with signed acks. `wire/messages.py` draws the message flow.

    #suspect 10.0.0.7:5001 8124309511                         indirect probe, with a nonce
    #alive 10.0.0.7:5001 1795400821123 8124309511 SIGNATURE   ack, which repeats the nonce

Only the target can sign the ack, and only after the nonce was drawn. An ack therefore proves liveness as well
as a direct reply does, even if a malicious peer relays it, and it cannot be replayed.

A node plays three roles:

- The *prober* sends an indirect probe on all its streams after a failed direct probe, repeats it during the
  suspicion, and sends it on each stream that opens in that time.
- A *relay* remembers who asked, and passes their nonces to the target: on a stream if it has one, and
  otherwise in a direct probe. It relays only acks received from the target itself, so an ack travels at most
  two hops. The target's record precedes the ack.
- The *target* signs an ack for the nonces that it receives.

The same line also accuses the target (`FailureDetector.handle_accusation`). The two have separate limits:
one accusation is enough to start a suspicion, whereas a prober with a broken link needs a relay every time.
"""

from collections.abc import Callable, Mapping
from hashlib import blake2b
from math import inf
from typing import NamedTuple, Protocol

from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.effects import Instant, Output, SendLines
from gossip.core.events import Event
from gossip.core.peers import Member
from gossip.core.rate_limit import RateLimit
from gossip.core.settings import LiveSettings
from gossip.core.states import PeerProtocol
from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    MAX_NONCES,
    Ack,
    encode_ack,
    encode_ask,
    encode_relayed_probe,
    encode_suspect,
    parse_ack,
    parse_nonces,
    parse_suspect,
)
from gossip.core.wire.record import Record
from gossip.core.wire.signing import SignatureScheme, verify_line

_ACK_CACHE_S = 0.02  # one signature serves all direct probes within this time
_MIN_SEND_INTERVAL_S = 0.2  # between two acks on a stream, and between two relayed probes to a member
_DEFERRED_INTERVAL_S = 0.25  # longer than the target's own limit, so that jitter cannot cost the ack
_RELAY_TTL_S = 10.0
_UNANSWERED_S = 1.5  # a nonce that a peer repeats after this time has got no ack from any of its relays
# Direct probes of one target for one IP. The burst covers a prober's back-off until that reaches a minute.
_PROBE_BURST, _MIN_PROBE_REFILL_S = 6, 30.0
_HOST_BURST, _HOST_REFILL_S = 256, 0.5  # of all targets together; a prober may have lost a whole rack


class _Challenge(NamedTuple):
    """The nonce that an ack must repeat (b"" if any ack will do), and when it was drawn or received."""

    nonce: bytes
    at: float
    waited_s: float = 0.0  # between the first and the last time that a peer sent it

    def is_met_by(self, ack: Ack) -> bool:
        return not self.nonce or self.nonce in ack.nonces


class LocalIdentity(Protocol):
    """This node's current record and secret key. `LocalNode` implements this."""

    record: Record
    secret: bytes
    disputed_keys: dict[bytes, None]

    def sign(self, unsigned: bytes) -> bytes: ...

    def verify(self, line: bytes, key: bytes) -> bool: ...

    def is_forged(self, line: bytes, key: bytes) -> bool: ...


class ProbedMembers(Protocol):
    """What `IndirectProbes` needs from the membership layer. `Membership` implements this."""

    detector: FailureDetector

    @property
    def members(self) -> Mapping[Address, Member]: ...

    def has_tombstone(self, node: Address) -> bool: ...

    def ack_key(self, node: Address) -> bytes | None: ...

    def suspected_since(self, node: Address) -> float: ...

    def handle_ack(
        self, node: Address, nonce_drawn_at: float, source: Address, now: Instant
    ) -> list[Event]: ...


class OpenStreams(Protocol):
    """The open streams, by id. `StreamOverlay` implements this."""

    def is_open(self, stream_id: int) -> bool: ...

    def authenticated_host(self, stream_id: int) -> str | None: ...

    def ids_for_peer(self, peer: Address) -> list[int]: ...


class IndirectProbes:
    """Send, relay and acknowledge indirect probes. Times are monotonic seconds."""

    def __init__(
        self,
        settings: LiveSettings,
        local: LocalIdentity,
        membership: ProbedMembers,
        streams: OpenStreams,
        signatures: SignatureScheme,
    ) -> None:
        self._settings = settings
        self._local = local
        self._membership = membership
        self._streams = streams
        self._signatures = signatures
        self._nonce_key = signatures.new_secret()  # makes the nonces unpredictable
        self._nonces_drawn = 0
        self._cached_ack = b""
        self._cached_ack_at = -inf
        self._cached_nonces: frozenset[bytes] = frozenset()
        self._challenges: dict[Address, _Challenge] = {}  # this node's own probes, by target
        self._relays: dict[Address, dict[int, _Challenge]] = {}  # peers' probes, by target and stream
        self._last_sent_at: dict[int | Address, float] = {}  # acks by stream, relayed probes by target
        self._deferred: dict[Address, float] = {}  # when to relay the nonces that are still waiting
        self._probe_budget = RateLimit(_PROBE_BURST)
        self._host_budget = RateLimit(_HOST_BURST)

    def ack_for_request(self, request: bytes, now: Instant) -> bytes:
        """Return the ack, with its newline, for an `#ask` request.

        A very recent ack is reused, but only if it repeats all requested nonces. Otherwise a client that
        probes constantly could deprive all other clients of a valid ack.
        """
        nonces = parse_nonces(request)
        is_fresh = 0 <= now.mono - self._cached_ack_at < _ACK_CACHE_S
        if not (is_fresh and self._cached_nonces.issuperset(nonces)):
            self._cached_ack = self._sign_ack(nonces, now)
            self._cached_nonces = frozenset(nonces)
            self._cached_ack_at = now.mono
        return self._cached_ack

    def build_direct_probe(self, peer: Address) -> bytes:
        """Return the `#ask` line for a native peer, with the nonces that this node relays to it."""
        return encode_ask(self._relayed_nonces(peer))

    def build_indirect_probe(self, suspect: Address, now: Instant) -> bytes:
        """Return the `#suspect` line for a node that failed a direct probe, drawing a nonce if needed."""
        return encode_suspect(suspect, [self._nonce_for(suspect, now)])

    def handle_indirect_probe(self, line: bytes, stream_id: int, out: Output, now: Instant) -> None:
        """Handle a `#suspect` line: ack if this node is the target, or relay the probe to a member.

        Both are rate-limited.
        """
        suspect = parse_suspect(line)
        nonces = parse_nonces(line)
        if suspect == self._local.record.address:
            if self._try_send(stream_id, now.mono):
                out.effects.append(SendLines(stream_id, self._sign_ack(nonces, now)))
        elif suspect is not None and suspect in self._membership.members:
            nonce = nonces[0] if nonces else b""
            # Drop the requests of closed streams, or a peer could add an entry with every reconnect.
            earlier = self._relays.get(suspect, {})
            still_open = {each: earlier[each] for each in earlier if self._streams.is_open(each)}
            # A new nonce goes to the back of the queue, or a peer could keep its place by changing nonces.
            if stream_id in still_open and still_open[stream_id].nonce != nonce:
                del still_open[stream_id]
            before = still_open.get(stream_id, _Challenge(nonce, now.mono))
            challenge = _Challenge(nonce, now.mono, before.waited_s + now.mono - before.at)
            self._relays[suspect] = {**still_open, stream_id: challenge}
            self._relay(suspect, out, now)

    def withdraw(self, target: Address, stream_id: int) -> None:
        """Drop the nonce that a stream's peer sent before it accepted a refutation of `target`."""
        self._relays.get(target, {}).pop(stream_id, None)

    def is_relaying(self, target: Address) -> bool:
        """Return whether the nonce of any peer waits for an ack of `target`."""
        return bool(self._relayed_nonces(target))

    def is_relaying_for_member(self, target: Address) -> bool:
        """Return whether a peer on an authenticated stream waits for an ack of `target`."""
        return any(map(self._streams.authenticated_host, self._relays.get(target, ())))

    def handle_refutation(self, target: Address, now: Instant) -> None:
        """Return to the waiting nonces later: peers that cannot judge the refutation still need an ack."""
        if self.is_relaying(target):
            self._defer_probe(target, now.mono)

    def take_due_targets(self, now: Instant) -> list[Address]:
        """Remove the deferred probes that are due, and return the members for which nonces still wait."""
        due = [target for target, at in self._deferred.items() if at <= now.mono]
        for target in due:
            del self._deferred[target]
        return [each for each in due if self.is_relaying(each) and each in self._membership.members]

    def relay_deferred(
        self, target: Address, out: Output, now: Instant, may_ask: Callable[[Address], bool]
    ) -> bool:
        """Relay the nonces that wait for `target`, or defer them again.

        Return True if there is no stream, and the caller must open a direct probe. `may_ask` says whether it
        can.
        """
        if self._streams.ids_for_peer(target):
            self._relay(target, out, now)
        elif self._can_reach(target):
            detector = self._membership.detector
            if detector.has_open_suspicion(target) or not may_ask(target):  # a probe may fetch the ack
                self._defer_probe(target, now.mono)
            elif self._take_probe_budget(target, now.mono):
                self._defer_probe(target, now.mono)  # for the nonces that do not fit
                return True
        return False

    def next_due(self) -> float:
        """Return when to call `take_due_targets` again, or infinity."""
        return min(self._deferred.values(), default=inf)

    def _relay(self, target: Address, out: Output, now: Instant) -> None:
        """Send the waiting nonces on the streams with `target`, now or when the rate limit allows.

        If the rate limit dropped probes, a peer could silence this relay by asking just before the prober.
        """
        target_streams = self._streams.ids_for_peer(target)
        if not target_streams:
            self._defer_probe(target, now.mono)
            return
        if not self._try_send(target, now.mono):
            self._defer(target, now.mono)
            return
        own_nonce = (
            [self._nonce_for(target, now)] if self._membership.detector.has_open_suspicion(target) else []
        )
        probe = encode_relayed_probe(target, [*self._relayed_nonces(target), *own_nonce]) + b"\n"
        out.effects += [SendLines(each, probe) for each in target_streams]

    def _defer_probe(self, target: Address, now: float) -> None:
        """Consider a direct probe shortly: the accusation may cause one anyway, or a refutation may arrive.

        Just after a refutation, wait until the peers that accept it have withdrawn their nonces.
        """
        detector = self._membership.detector
        withdrawn_at = detector.proof_spread_at(self._membership.members[target])
        due = self._deferred.get(target, now + _DEFERRED_INTERVAL_S + detector.lag.allowance_s / 4)
        self._deferred[target] = max(due, withdrawn_at)

    def _can_reach(self, target: Address) -> bool:
        """Return whether a direct probe of a member may fetch an ack.

        This node's own broken link may have been repaired, so it is tried if no other relay has succeeded.
        """
        member = self._membership.members[target]
        detector = self._membership.detector
        if member.protocol is not PeerProtocol.NATIVE or member.suspicion.failed_probes:
            return False
        is_last_resort = any(each.waited_s >= _UNANSWERED_S for each in self._relays[target].values())
        may_have_link = detector.is_reachable(target) or is_last_resort
        return may_have_link and not detector.congestion.is_shedding(target)

    def _take_probe_budget(self, target: Address, now: float) -> bool:
        """Charge a direct probe of `target` to a waiting member's IP. Return False if none can afford it.

        A malicious member can ask every node. So budgets refill more slowly in a large cluster: after the
        burst, all nodes together send a victim at most one probe per second on its behalf. A budget
        per IPv6 /64 would let one member spend that of all members in its subnet.
        """
        refill_s = max(_MIN_PROBE_REFILL_S, len(self._membership.members))
        waiting = (stream_id for stream_id, each in self._relays[target].items() if each.nonce)
        return any(
            self._probe_budget.try_take((host, target), refill_s, now)
            and self._host_budget.try_take(host, _HOST_REFILL_S, now)
            for host in filter(None, map(self._streams.authenticated_host, waiting))
        )

    def _defer(self, target: Address, now: float) -> None:
        """Schedule another relayed probe of `target`, for the nonces that are unanswered by then."""
        self._deferred[target] = self._last_sent_at.get(target, now) + _DEFERRED_INTERVAL_S

    def handle_ack(self, line: bytes, source: Address, out: Output, now: Instant) -> None:
        """Apply an `#alive` line from `source` to this node's own probe, and relay it to waiting peers.

        The signature is verified only if the ack matches an open probe. Invalid acks are ignored.
        """
        ack = parse_ack(line)
        if ack is None:
            return
        challenge = self._challenges.get(ack.address)
        # Only first-hand acks are relayed, so an ack cannot circulate.
        relays = self._relays.get(ack.address, {}) if source == ack.address else {}
        waiting = [stream_id for stream_id, relayed in relays.items() if relayed.is_met_by(ack)]
        matches_own = challenge is not None and challenge.is_met_by(ack)
        if not (matches_own or waiting) or not self._verify(ack):
            return
        # The prober may have missed a restart, and would take the ack as proof for the former process.
        target = self._membership.members.get(ack.address)
        record = b"" if target is None else target.gossip_line + b"\n"
        for stream_id in waiting:
            del relays[stream_id]
            if self._streams.is_open(stream_id):
                out.effects.append(SendLines(stream_id, record + line + b"\n"))
        if waiting and not relays:
            del self._relays[ack.address]
        elif waiting:  # not all nonces fitted into the line
            self._defer(ack.address, now.mono)
        if challenge is not None and matches_own:
            del self._challenges[ack.address]
            out.events += self._membership.handle_ack(ack.address, challenge.at, source, now)

    def expire(self, now: float) -> None:
        """Drop the nonces of resolved suspicions, and expired relay and rate-limit state."""
        self._challenges = {
            target: challenge
            for target, challenge in self._challenges.items()
            if target in self._membership.detector or self._membership.has_tombstone(target)
        }
        for target, relays in list(self._relays.items()):
            recent = {stream_id: each for stream_id, each in relays.items() if each.at > now - _RELAY_TTL_S}
            self._relays[target] = recent
            if not recent:
                del self._relays[target]
        self._probe_budget.expire(now)
        self._host_budget.expire(now)
        self._last_sent_at = {
            key: at for key, at in self._last_sent_at.items() if at > now - _MIN_SEND_INTERVAL_S
        }

    def _relayed_nonces(self, member: Address) -> list[bytes]:
        """Return the distinct nonces that have waited longest for an ack of `member`.

        First come, first served: later probes cannot crowd out a nonce. One slot is left for this node's own.
        """
        waiting = dict.fromkeys(each.nonce for each in self._relays.get(member, {}).values() if each.nonce)
        return [*waiting][: MAX_NONCES - 1]

    def _sign_ack(self, nonces: tuple[bytes, ...], now: Instant) -> bytes:
        """Return this node's signed ack of `nonces`, with its newline."""
        ack = encode_ack(
            address=self._local.record.address,
            time_ms=int(1000 * now.wall),
            cluster=self._settings.current.node.cluster,
            secret=self._local.secret,
            signatures=self._signatures,
            nonces=nonces,
        )
        return ack + b"\n"

    def _nonce_for(self, member: Address, now: Instant) -> bytes:
        """Return the nonce that `member` must ack. Draw a new one if the last predates the suspicion."""
        challenge = self._challenges.get(member)
        if challenge is None or challenge.at < self._membership.suspected_since(member):
            self._nonces_drawn += 1
            drawn = blake2b(
                self._nonces_drawn.to_bytes(8, "big"), key=self._nonce_key, digest_size=8
            ).digest()
            challenge = _Challenge(b"%d" % int.from_bytes(drawn, "big"), now.mono)
            self._challenges[member] = challenge
        return challenge.nonce

    def _verify(self, ack: Ack) -> bool:
        """Return whether the ack is signed with the trusted key of a current or lost member."""
        key = self._membership.ack_key(ack.address)
        cluster = self._settings.current.node.cluster
        return key is not None and verify_line(ack.line, key, cluster, self._signatures)

    def _try_send(self, destination: int | Address, now: float) -> bool:
        """Return whether the rate limit of a stream or target allows a message now, and count it if so."""
        is_allowed = now - self._last_sent_at.get(destination, -inf) >= _MIN_SEND_INTERVAL_S
        if is_allowed:
            self._last_sent_at[destination] = now
        return is_allowed
