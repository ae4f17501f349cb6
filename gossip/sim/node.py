"""A simulated node: the production core, its clock, and what the simulator knows about it. And time itself.

Nodes of other kinds can take part, too. A `Party` is what a connection needs of either.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from gossip.core.effects import Instant, ReplyStep, Timer
from gossip.core.node import Node
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.record import Record
from gossip.sim.clock import NodeClock


@dataclass(slots=True, eq=False)
class Endpoint:
    """A node that calls and can be called.

    When it is not `alive` it refuses connections, or swallows them if it is `silent`. `life` goes up when the
    node stops, so that whatever was under way then can tell, and goes no further.
    """

    address: Address
    settings: Settings
    clock: NodeClock
    alive: bool = True
    silent: bool = False
    generation: int = 1
    inbound_requests: int = 0  # connections that reached it
    frozen_until: float = 0.0  # virtual time

    def build_reply(self, client_ip: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep] | None:
        """Return what a caller (its IP) gets for its first line."""


@dataclass(slots=True, eq=False, kw_only=True)
class SimNode(Endpoint):
    """A node of ours; `kept` is the snapshot in its data folder."""

    node: Node
    up_since: float = 0.0  # virtual time
    snapshot: Snapshot | None = None
    save_due: bool = False
    open_requests: int = 0  # its own pulls that are under way
    timers: dict[Timer, int] = field(default_factory=dict)
    aliases: tuple[Address, ...] = ()
    frozen_for_s: float = 0.0  # the last time
    deferred: list[Callable[[], None]] = field(default_factory=list)  # what waits until it goes on
    last_record: Record | None = None  # its last word
    reply_filter: Callable[[bytes], bytes] | None = None  # what becomes of its answers on the way

    def build_reply(self, client_ip: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep] | None:
        answer = self.node.reply_to(client_ip, request, now)
        return (
            answer
            if self.reply_filter is None or not isinstance(answer, bytes)
            else self.reply_filter(answer)
        )
