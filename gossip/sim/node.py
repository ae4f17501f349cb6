"""A simulated node: the production core, its clock, and what the simulator knows about it. And time itself.

Nodes of other kinds can take part, too. A `Party` is what a connection needs of either.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from gossip.core.effects import Instant, Step, Timer
from gossip.core.node import Node
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.record import Word
from gossip.sim.clock import Clock


@dataclass(slots=True, eq=False)
class Party:
    """A node that calls and can be called.

    When it is not `alive` it refuses connections, or swallows them if it is `silent`. `life` goes up when the
    node stops, so that whatever was under way then can tell, and goes no further.
    """

    address: Address
    settings: Settings
    clock: Clock
    alive: bool = True
    silent: bool = False
    life: int = 1
    pulls: int = 0  # connections that reached it
    frozen_until: float = 0.0  # virtual time

    def answer(self, caller: str, request: bytes, now: Instant) -> bytes | Iterator[Step] | None:
        """Return what a caller (its IP) gets for its first line."""


@dataclass(slots=True, eq=False, kw_only=True)
class Actor(Party):
    """A node of ours; `kept` is the snapshot in its data folder."""

    node: Node
    up_since: float = 0.0  # virtual time
    kept: Snapshot | None = None
    save_due: bool = False
    open: int = 0  # its own pulls that are under way
    timers: dict[Timer, int] = field(default_factory=dict)
    aliases: tuple[Address, ...] = ()
    frozen_for_s: float = 0.0  # the last time
    missed: list[Callable[[], None]] = field(default_factory=list)  # what waits until it goes on
    said: Word | None = None  # its last word
    retold: Callable[[bytes], bytes] | None = None  # what becomes of its answers on the way

    def answer(self, caller: str, request: bytes, now: Instant) -> bytes | Iterator[Step] | None:
        answer = self.node.answer(caller, request, now)
        return answer if self.retold is None or not isinstance(answer, bytes) else self.retold(answer)
