"""Faults of single links and packets, and their effect on streams."""

from collections.abc import Callable
from random import Random

from gossip.core.wire.address import Address
from gossip.lab.sim.network import FIRST_RETRANSMISSION_S, SimNetwork
from gossip.lab.sim.scenario import Links
from gossip.lab.sim.streams import StreamEnd
from tools.scripted_world import ScriptedStreams


class PacketNetwork(SimNetwork):
    """A network that also has firewalls, distant hosts and lost packets.

    `firewall` returns the reason for which a client's new connections to a peer fail, or None. `distance_s`
    returns a link's additional one-way latency. `packet_loss` is the share of packets, below 1, that a host's
    own link drops in each direction.
    """

    def __init__(self, links: Links, rng: Random) -> None:
        super().__init__(links, rng)
        self.firewall: Callable[[Address, Address], str | None] = lambda client, peer: None
        self.distance_s: Callable[[Address, Address], float] = lambda sender, receiver: 0.0
        self.packet_loss: dict[Address, float] = {}

    def draw_delay_s(self, sender: Address, receiver: Address) -> float:
        """Draw how long data takes to arrive. TCP repeats a lost packet after a timeout that doubles."""
        delay_s = self.draw_latency_s(sender, receiver)
        timeout_s = FIRST_RETRANSMISSION_S + 2 * delay_s
        while self.packet_loss and self.draw_packet_loss(sender, receiver):
            delay_s += timeout_s
            timeout_s *= 2
        return delay_s

    def draw_packet_loss(self, sender: Address, receiver: Address) -> bool:
        """Return whether the link of either host drops a packet."""
        return any(self.draw_loss(self.packet_loss.get(host, 0.0)) for host in (sender, receiver))

    def draw_latency_s(self, sender: Address, receiver: Address) -> float:
        """Draw the one-way latency of a packet that is not lost."""
        return super().draw_delay_s(sender, receiver) + self.distance_s(sender, receiver)

    def heal(self, now: float) -> None:
        super().heal(now)
        self.packet_loss.clear()


class PacketStreams(ScriptedStreams):
    """Streams on a `PacketNetwork`. A firewall may reset them, and lost packets delay their heartbeats."""

    _network: PacketNetwork

    def _retransmit(self, end: StreamEnd, wait_s: float) -> None:
        has_retry_failed = wait_s > FIRST_RETRANSMISSION_S
        is_refused = self._network.firewall(end.owner.address, end.other.owner.address) == "refused"
        if has_retry_failed and is_refused and end.is_open:
            self._world.when_awake(end.owner, end.generation, lambda: self._break(end))
        else:
            super()._retransmit(end, wait_s)

    def _review_watch(self) -> None:
        """Keep the tickers running: a node may be too busy to send its heartbeats at any time."""

    def _send_heartbeat(self, end: StreamEnd) -> None:
        lossy = self._network.packet_loss
        if end.owner.address in lossy or end.other.owner.address in lossy:
            self._deliver(end, b"")
        else:
            super()._send_heartbeat(end)
