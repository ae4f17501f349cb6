"""A node that can attack its cluster: `Node`, with its output changed by an `Adversary`.

It pulls, verifies and merges like any other node, and is honest while no attack is active. The daemon and the
simulator run this class, because an attack can be switched on at any time.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from gossip.core.adversary.controller import Adversary
from gossip.core.effects import Instant, ListenOnAliases, Output, ReplyStep, SendLines
from gossip.core.node import Node
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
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
    ) -> None:
        super().__init__(settings, address, rng, signatures, now, saved, binding)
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
