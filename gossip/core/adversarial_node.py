"""A node that can attack its cluster: `Node`, with its output changed by an `Adversary`.

It pulls, verifies and merges like any other node, and is honest while no attack is active. The daemon and the
simulator run this class, because an attack can be switched on at any time.
"""

from collections.abc import Iterator, Sequence
from random import Random

from gossip.core.adversary.controller import Adversary
from gossip.core.effects import CloseStream, Instant, ListenOnAliases, Output, ReplyStep, SendLines
from gossip.core.node import Node
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.signing import SignatureScheme


class AdversarialNode(Node):
    """A `Node` whose `adversary` can replace its replies, add lies to each round, and withhold broadcasts."""

    def __init__(
        self,
        settings: Settings,
        address: Address,
        rng: Random,
        signatures: SignatureScheme,
        now: Instant,
        saved: Snapshot | None = None,
        binding: Binding = UNBOUND,
        drain: FailingCheck | None = None,
        is_program: bool = False,
    ) -> None:
        super().__init__(settings, address, rng, signatures, now, saved, binding, drain, is_program)
        adversary = Adversary(self._settings, self.membership, self._local, signatures, rng)
        self.adversary = adversary
        self._broadcaster.line_filter = adversary.may_send
        self.views.get_strategy = lambda: adversary.strategy

    def handle_start(self, now: Instant) -> Output:
        """Start the node, and listen on the addresses that a configured attack needs."""
        out = super().handle_start(now)
        if self.adversary.aliases:
            out.effects.append(ListenOnAliases(self.adversary.aliases))
        return out

    def set_strategy(self, strategy: str | None, now: Instant) -> Output:
        """Switch attacks as `Adversary.set_strategy` does, and close all streams if the attack has none."""
        out = self.adversary.set_strategy(strategy)
        if not self.adversary.has_streams:
            for stream_id in [*self._streams]:
                self._broadcaster.close_stream(stream_id, out, now)
        return out

    def handle_inbound_stream(
        self,
        stream_id: int,
        host: str,
        request: bytes,
        now: Instant,
        certificate_ips: frozenset[str] | None = None,
    ) -> Output:
        """Handle the stream as usual, or close it unanswered if the attack has no streams."""
        if not self.adversary.has_streams:
            return Output([CloseStream(stream_id)])
        return super().handle_inbound_stream(stream_id, host, request, now, certificate_ips)

    def handle_outbound_stream(self, stream_id: int, peer: Address, now: Instant) -> Output:
        """Handle the stream as usual, or close it unused if the attack has no streams."""
        if not self.adversary.has_streams:
            self._streams.cancel_dial(peer, now.mono)
            return self._finish(Output([CloseStream(stream_id)]), now)
        return super().handle_outbound_stream(stream_id, peer, now)

    def _dial(self, peers: Sequence[Address], out: Output, now: Instant) -> None:
        if self.adversary.has_streams:
            super()._dial(peers, out, now)
        else:
            for peer in peers:
                self._streams.cancel_dial(peer, now.mono)

    def _begin_round(self, out: Output, now: Instant) -> None:
        """Run an honest round, then dial the target of an eclipse and send the attack's lies."""
        super()._begin_round(out, now)
        eclipse_target = self.adversary.eclipse_target()
        lies = self.adversary.build_updates(now)
        if eclipse_target is not None and not self._streams.has_peer(eclipse_target):
            self._broadcaster.dial(eclipse_target, out, now)
        if lies:
            out.effects += [SendLines(stream_id, lies) for stream_id in self._streams]

    def _build_reply(self, client_host: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep]:
        """Return the attack's reply if it has one, and otherwise the honest reply."""
        lie = self.adversary.build_reply(client_host, request, now)
        return super()._build_reply(client_host, request, now) if lie is None else lie
