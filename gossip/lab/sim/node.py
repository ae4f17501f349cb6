"""The participants of a simulation: `SimNode` runs the real core, and `Endpoint` is any reachable node."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from gossip.core.adversarial_node import AdversarialNode
from gossip.core.effects import Instant, ReplyStep, Timer
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.record import Record
from gossip.lab.sim.clock import NodeClock


@dataclass(slots=True, eq=False)
class Endpoint:
    """Anything that can send and answer requests on the simulated network.

    An endpoint that is not `alive` refuses connections, or lets them time out if it is `silent`. `generation`
    increases when the node stops, which cancels the callbacks that were scheduled for the old process.
    """

    address: Address
    settings: Settings
    clock: NodeClock
    alive: bool = True
    silent: bool = False
    generation: int = 1
    frozen_until: float = 0.0  # virtual time
    binding: Binding = UNBOUND  # of the certificate that it presents

    def build_reply(self, client_ip: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep] | None:
        """Return the reply to a client's first line, whole or in timed steps. Subclasses override this."""


@dataclass(slots=True, eq=False, kw_only=True)
class SimNode(Endpoint):
    """A simulated gossipd process: the core `node`, and the state that the daemon and its disk would hold."""

    node: AdversarialNode
    up_since: float = 0.0  # virtual time
    snapshot: Snapshot | None = None
    save_due: bool = False
    # The outbound requests in flight, by peer, each with the function that cancels it.
    open_requests: dict[Address, Callable[[], None]] = field(default_factory=dict)
    timers: dict[Timer, int] = field(default_factory=dict)
    aliases: tuple[Address, ...] = ()
    frozen_for_s: float = 0.0  # the length of the last freeze
    deferred: list[Callable[[], None]] = field(default_factory=list)  # callbacks waiting for a thaw
    last_record: Record | None = None  # the last record reported to `SimulatedWorld.on_announce`

    def build_reply(self, client_ip: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep] | None:
        """Return the core's reply."""
        return self.node.reply_to(client_ip, request, now)
