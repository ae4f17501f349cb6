"""The calls under way, and how many a round may still make to nodes that callers could stop."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

from msgspec import Struct, field

from gossip.core.detection.indirect_probe import IndirectProbes
from gossip.core.detection.probe_targets import select_probe_targets
from gossip.core.effects import Instant, Output, RequestPurpose, SendRequest
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import PendingProbe
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

_PARTITION_REASONS = ("timeout", "unreachable")  # why those were lost that haven't stopped


class OpenRequest(Struct):
    """What a call is for, what this node said first (b"": nothing), and what peers had said of its peer.

    `is_try`: the peer may be dead.
    """

    purpose: RequestPurpose
    payload: bytes
    began: float
    timeout_s: float
    probes: list[PendingProbe] = field(default_factory=list)
    is_liveness_probe: bool = False


class RequestScheduler(Struct, eq=False):
    """At most one call to any one peer, and `attention.max_open_pulls` in all.

    Members that may be dead and nodes that others speak of leave a quarter of these places to each other.
    """

    _settings: LiveSettings
    _local_address: Address
    _membership: Membership
    _hearsay: HearsayVerifier
    _indirect_probes: IndirectProbes
    _open: dict[Address, OpenRequest] = {}
    _liveness_probes: int = 0  # how many are open to members that may be dead
    _legacy_budget: int = 0
    _joining_since: int = 0
    _is_full: bool = False
    rounds: int = 0  # that have begun

    def __post_init__(self) -> None:
        self._legacy_budget = self._settings.current.attention.checks_per_round_joining

    def __len__(self) -> int:
        return len(self._open)

    def __contains__(self, peer: object) -> bool:
        return peer in self._open

    def get(self, peer: Address) -> OpenRequest | None:
        return self._open.get(peer)

    def require(self, peer: Address) -> OpenRequest:
        """Return the open call to a peer, whose result has come."""
        call = self._open.get(peer)
        assert call is not None, f"no call to {peer} is open"
        return call

    def may_open(self, peer: Address) -> bool:
        return (
            peer != self._local_address
            and peer not in self._open
            and not self._membership.tombstones.is_blocked(peer)
            and len(self._open) < self._settings.current.attention.max_open_pulls
        )

    def open(
        self,
        peer: Address,
        purpose: RequestPurpose,
        now: Instant,
        payload: bytes = b"",
        timeout_s: float = 0.0,
        probes: list[PendingProbe] | None = None,
    ) -> SendRequest:
        """Open a call because of these claims, or else of all that wait: it answers them."""
        probes = self._membership.probe_queue.take_for(peer) if probes is None else probes
        timeout_s = timeout_s or self._settings.current.pull.pull_timeout_s
        self._open[peer] = OpenRequest(purpose, payload, now.mono, timeout_s, probes)
        return SendRequest(peer, purpose, payload, timeout_s, self._accepts_sealed(peer, probes))

    def close(self, peer: Address, now: Instant, *, answered: bool | None) -> OpenRequest:
        """End a call; a KeyError means that none was open. `answered` is None if the peer is not to blame."""
        call = self._open.pop(peer)
        self._liveness_probes -= call.is_liveness_probe
        self._hearsay.complete(call.probes, now, answered=answered)
        if answered is None and peer in self._membership.detector:
            # This call told nothing, so the member has to be tried again.
            self._membership.detector.suspect(peer, now.mono, self._settings.current.suspicion.first_answer_s)
        return call

    def begin_round(self) -> None:
        """Renew the budget: it is larger while a node that has just come learns who there is."""
        attention, queue = self._settings.current.attention, self._membership.probe_queue
        self.rounds += 1
        if not self._membership.table.members:
            self._joining_since = self.rounds
        is_joining = self.rounds - self._joining_since <= attention.joining_rounds and len(queue)
        self._legacy_budget = attention.checks_per_round_joining if is_joining else attention.checks_per_round
        queue.wake()

    def launch(self, out: Output, now: Instant) -> None:
        """Open the calls that are due and allowed."""
        self._probe_suspects(out, now)
        if self._membership.tombstones.next_due() <= now.mono:
            self._membership.queue_due_retries(now, self)
        self._probe_queued(out, now)

    def next_due(self, now: Instant) -> float:
        """Return when there is something to launch. What waits for a place needs no timer."""
        queue = inf if self._is_full else self._membership.probe_queue.next_due()
        return min(
            queue, self._membership.detector.next_due(now.mono), self._membership.tombstones.next_due()
        )

    def _probe_suspects(self, out: Output, now: Instant) -> None:
        detector, table = self._membership.detector, self._membership.table
        if detector.next_due() > now.mono:
            return
        due = []
        for member in detector.due_probes(now.mono):
            if member in self._open:
                detector.mark_probe_started(member)  # the open call will tell
            elif member in table:
                due.append(member)
        if not due:
            return
        places = self._settings.current.attention.max_open_pulls
        tried = [peer for peer, call in self._open.items() if call.is_liveness_probe]
        for peer in select_probe_targets(due, tried, len(self._open), places):
            if not self.may_open(peer):
                break
            known = table.get(peer)
            is_ours = known is not None and known.record is not None
            timeout_s = detector.probe_timeout_s(peer, now.mono) if is_ours else 0.0
            call = self.open(peer, RequestPurpose.PROBE, now, self._probe_payload(peer), timeout_s)
            out.effects.append(call)
            self._open[peer].is_liveness_probe = True
            self._liveness_probes += 1
            detector.mark_probe_started(peer)

    def _probe_queued(self, out: Output, now: Instant) -> None:
        places = self._settings.current.attention.max_open_pulls
        if self._membership.probe_queue.next_due() > now.mono:
            self._is_full = False
            return
        self._is_full = True
        while len(self._open) < min(places, places - places // 4 + self._liveness_probes):
            mentions, events = self._hearsay.take_next(now, self._open, allow_legacy=self._legacy_budget > 0)
            out.events += events
            if not mentions:
                self._is_full = False
                break
            self._legacy_budget -= all(mention.may_be_legacy for mention in mentions)
            out.effects.append(self._open_queued_probe(mentions[0].subject, mentions, now))

    def _open_queued_probe(self, subject: Address, mentions: list[PendingProbe], now: Instant) -> SendRequest:
        membership, request = self._membership, self._probe_payload(subject)
        if subject not in membership.tombstones:
            return self.open(subject, RequestPurpose.PROBE, now, request, probes=mentions)
        membership.tombstones.mark_retry_started(subject, now.mono)
        # It is tried often.
        timeout_s = 4 * membership.detector.probe_timeout_s(subject, now.mono)
        timeout_s = min(timeout_s, self._settings.current.pull.pull_timeout_s)
        return self.open(subject, RequestPurpose.RETRY, now, request, timeout_s, mentions)

    def _probe_payload(self, peer: Address) -> bytes:
        """Return how to ask a node for its word: in silence if it may be of Pygossip's family."""
        record = self._membership.tombstones.get(peer)
        is_cut_off = record is not None and record.is_lost and record.reason in _PARTITION_REASONS
        is_ours = is_cut_off or peer in self._membership.table.native_peers or self.is_tls_required
        return self._indirect_probes.build_direct_probe(peer) if is_ours else b""

    @property
    def is_tls_required(self) -> bool:
        """Whether only nodes of ours can answer."""
        return self._settings.current.tls.mode == "require"

    def _accepts_sealed(self, peer: Address, mentions: Sequence[PendingProbe]) -> bool:
        """Return whether a peer says so of itself, or others bring such a word of it."""
        known = self._membership.table.get(peer) or self._membership.tombstones.get(peer)
        words = [mention.record for mention in mentions] + [known.record if known is not None else None]
        return any(word is not None and word.accepts_sealed for word in words)
