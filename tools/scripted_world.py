"""A simulated world with the controls and taps that tests and searches need, and `gossipd sim` does not."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from gossip.core import effects as fx
from gossip.core.effects import Instant, ReplyStep
from gossip.core.wire.address import Address
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.scenario import Links
from gossip.lab.sim.streams import SimulatedStreams, StreamEnd
from gossip.lab.sim.world import SimulatedWorld


@dataclass(slots=True, eq=False, kw_only=True)
class ScriptedNode(SimNode):
    """A node whose `reply_filter` can inspect, alter or delay its outgoing replies."""

    reply_filter: Callable[[bytes], bytes | Iterator[ReplyStep]] | None = None

    def build_reply(self, client_ip: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep] | None:
        """Return the core's reply, passed through `reply_filter` if it comes in one piece."""
        answer = super().build_reply(client_ip, request, now)
        if self.reply_filter is not None and isinstance(answer, bytes):
            return self.reply_filter(answer)
        return answer


class ScriptedStreams(SimulatedStreams):
    """Streams that can be listed by node."""

    def list_ids(self, sim_node: SimNode) -> list[int]:
        """Return the ids of a node's open stream ends."""
        return list(self._ends_by_owner[sim_node])

    def list_far_ends(self, sim_node: SimNode) -> list[StreamEnd]:
        """Return the peers' ends of a node's streams, unless the peer has refused or closed the stream."""
        far_ends = (end.other for end in self._ends_by_owner[sim_node].values())
        return [end for end in far_ends if end.is_open or end.is_lost]


class ScriptedWorld(SimulatedWorld):
    """A world of `ScriptedNode`s. `on_send` listeners receive each request line and all stream data."""

    streams_class = ScriptedStreams
    node_class = ScriptedNode
    streams: ScriptedStreams

    def __init__(self, seed: int, links: Links | None = None) -> None:
        super().__init__(seed, links)
        self.on_send: list[Callable[[bytes], None]] = []

    def stop(self, address: Address) -> None:
        """Stop a node gracefully: it announces its leave, closes its streams and saves its snapshot."""
        sim_node = self.nodes[address]
        self.handle(sim_node, sim_node.node.handle_stop)
        sim_node.snapshot = sim_node.node.snapshot(self.read_clock(sim_node))
        self.kill(address)

    def _apply_effect(self, sim_node: SimNode, effect: fx.Effect) -> None:
        for listener in self.on_send:
            for data in _list_sent_data(effect):
                listener(data)
        super()._apply_effect(sim_node, effect)


def _list_sent_data(effect: fx.Effect) -> list[bytes]:
    match effect:
        case fx.SendRequest(payload=data) | fx.OpenStream(hello=data) | fx.SendLines(data=data):
            return [data]
        case fx.SendLeave():
            return [effect.hello, effect.lines]
        case _:
            return []
