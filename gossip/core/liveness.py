"""Exchange proofs of life: the `#suspect` and `#refute` lines, and the requests that they need.

`detection/` decides what a proof is worth, but cannot send anything. This module connects its indirect probes
and refutations with the streams and requests of `dissemination/`.
"""

from collections.abc import Iterable

from gossip.core.detection.indirect_probe import IndirectProbes
from gossip.core.detection.refutation import Refutations
from gossip.core.dissemination.broadcast import Broadcaster
from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.dissemination.streams import Stream
from gossip.core.effects import Instant, Output, SendLines
from gossip.core.membership.lifecycle import Membership
from gossip.core.peers import Member
from gossip.core.states import Evidence
from gossip.core.wire.address import Address
from gossip.core.wire.messages import parse_refutation, parse_suspect


class LivenessExchange:
    """Handle the stream lines about suspicions. Each method adds its effects and events to `out`."""

    def __init__(
        self,
        *,
        membership: Membership,
        indirect_probes: IndirectProbes,
        refutations: Refutations,
        requests: RequestScheduler,
        broadcaster: Broadcaster,
    ) -> None:
        self._membership = membership
        self._table = membership.table
        self._detector = membership.detector
        self._indirect_probes = indirect_probes
        self._refutations = refutations
        self._requests = requests
        self._broadcaster = broadcaster

    def handle_suspect_line(
        self, line: bytes, stream_id: int, stream: Stream, out: Output, now: Instant
    ) -> None:
        """Ack or relay an indirect probe, and flood a refutation if several neighbours suspect this node.

        An accusation counts on any stream, because a busy seed has had no time to verify its clients. The
        refutation goes first, so that the ack finds no suspicion left.

        A peer that suspects a node which has left has missed the leave record, and gets it as the answer.
        """
        suspect = parse_suspect(line)
        # The peer may have left too, and have returned only with this stream.
        is_known = stream.is_authenticated or self._membership.is_trusted_key(stream.peer, stream.key)
        if suspect is not None and is_known:
            for record in self._membership.hosts.find_leave_records(suspect):
                out.effects.append(SendLines(stream_id, record.line + b"\n"))
        if suspect == self._table.local_record.address:
            refutation = self._refutations.answer_accusation(line, stream.peer, now)
            if refutation is not None:
                self._broadcaster.broadcast(out, refutation)
        self._indirect_probes.handle_indirect_probe(line, stream_id, out, now)

    def handle_refute_line(
        self, line: bytes, stream_id: int, stream: Stream, out: Output, now: Instant
    ) -> None:
        """Apply a member's refutation from an authenticated stream, and flood it unless it is ignored.

        It goes back to its sender too, for whom it withdraws this node's indirect probe.
        """
        refutation = parse_refutation(line)
        member = self._table.get(refutation.address) if refutation is not None else None
        if refutation is None or member is None:
            return
        self._indirect_probes.withdraw(member.address, stream_id)
        verdict = self._refutations.judge(member, refutation, now)
        if verdict == "forged":  # or a peer could keep this node busy with signatures
            self._broadcaster.close_stream(stream_id, out, now)
        if verdict not in ("accepted", "undated"):
            return
        if self._forwards_refutation(member):
            self._broadcaster.broadcast(out, line)
        self._detector.mark_busy(member, now.mono)
        if verdict == "accepted":
            out.events += self._membership.handle_proof_of_life(member, Evidence.REFUTATION, stream.peer, now)
            self._requests.cancel_liveness_probe(member.address, out)
            self._indirect_probes.handle_refutation(member.address, now)

    def _forwards_refutation(self, member: Member) -> bool:
        """Return whether to pass on a genuine refutation of `member`.

        On an overloaded host all members are slow, and a flood for each would make them slower still. So an
        overloaded node forwards a refutation only along the path of the suspicion.
        """
        address = member.address
        is_awaited = self._detector.has_open_suspicion(address) or self._indirect_probes.is_relaying(address)
        return is_awaited or not self._detector.lag.is_overloaded

    def ask_new_neighbour(self, stream_id: int, out: Output, now: Instant) -> None:
        """Send the open indirect probes on a new stream, whose peer may reach a suspect, or be one."""
        for suspect in self._detector.suspects():
            if self._table.record_of(suspect) is not None:
                probe = self._indirect_probes.build_indirect_probe(suspect, now)
                out.effects.append(SendLines(stream_id, probe + b"\n"))

    def ask_members(self, members: Iterable[Address], out: Output, now: Instant) -> None:
        """Probe native members for their clocks, except those that are busy or suspected."""
        for peer in members:
            if peer not in self._detector and self._requests.may_ask(peer):
                self._ask(peer, out, now)

    def _ask(self, member: Address, out: Output, now: Instant) -> None:
        """Probe a member for its ack or its clock. If the window is full, queue that like an accusation."""
        if self._requests.is_held_back(now.mono):
            self._detector.suspect_for_peer(self._table.members[member], now.mono)
        else:
            out.effects.append(self._requests.ask(member, now))

    def send_due_probes(self, out: Output, now: Instant) -> None:
        """Relay the indirect probes of peers that are due, and then send this node's own.

        If this node relays a member's nonce in a request, that request counts as its own first probe too.
        Accusations count only on outbound streams, so a node whose outbound neighbours froze together with
        the target gets none. It would otherwise ask its relays only after the request's full timeout, seconds
        later than its peers.
        """
        for target in self._indirect_probes.take_due_targets(now):
            if self._indirect_probes.relay_deferred(target, out, now, self._requests.may_ask):
                self._ask(target, out, now)
            may_adopt = target in self._requests and target not in self._detector
            if may_adopt and self._indirect_probes.is_relaying_for_member(target):
                self._membership.schedule_probe(target, now)
                self._detector.adopt_request(target, now.mono)
        self._detector.repeat_indirect_probes(now.mono)
        for suspect in self._detector.take_indirect_probe_targets():
            self._broadcaster.broadcast(out, self._indirect_probes.build_indirect_probe(suspect, now))

    def next_due(self) -> float:
        """Return when to call `send_due_probes` again, or infinity."""
        return min(self._indirect_probes.next_due(), self._detector.next_repeat_at)
