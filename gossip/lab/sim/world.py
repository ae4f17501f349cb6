"""Run nodes in virtual time, applying their effects as the daemon does for a real node.

Each node is the production core, and every message goes through the real encoders and parsers. Only time and
transport are simulated. All randomness derives from one seed, so a run is reproducible as long as the order
of random draws and of scheduled callbacks stays the same.
"""

from collections import Counter
from collections.abc import Callable, Container, Sequence
from functools import lru_cache, partial
from random import Random

from gossip.core import effects as fx
from gossip.core.adversarial_node import AdversarialNode
from gossip.core.cluster_move import check_seeds, has_new_seeds, read_table
from gossip.core.effects import Instant, Output, SendRequest, Timer
from gossip.core.events import Event
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.lab.sim.clock import NodeClock, Scheduler
from gossip.lab.sim.network import PullCallback, SimNetwork, run_pull
from gossip.lab.sim.node import Endpoint, SimNode
from gossip.lab.sim.scenario import Links
from gossip.lab.sim.streams import SimulatedStreams
from gossip.server.net.signatures import Ed25519

_SAVE_EVERY_S = 1.0  # as the daemon's snapshot writer does
type EventObserver = Callable[[SimNode, Event, float], None]
type NodeCallback = Callable[[SimNode], object]


class SeededSignatures(Ed25519):
    """Real Ed25519 signatures with reproducible secrets, and a verification cache shared by all nodes."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.verify = lru_cache(maxsize=65_536)(super().verify)  # type: ignore[method-assign]

    def new_secret(self) -> bytes:
        """Draw a secret from the seeded generator. Never use it outside a simulation."""
        return self._rng.randbytes(32)


class SimulatedWorld(Scheduler):
    """A set of simulated nodes, their network, and the scheduler that drives them.

    Add nodes with `add_node`, and advance time with `run_until`. After calling a node's handler directly,
    pass its `Output` to `apply_output`. Checkers and meters attach through `observe` and the `on_*` lists.
    A request takes one round trip and no CPU time. The subclass in `tools/cpu_model` adds those costs.
    """

    network_class = SimNetwork
    streams_class = SimulatedStreams
    node_class = SimNode

    def __init__(self, seed: int, links: Links | None = None) -> None:
        super().__init__()
        self.nodes: dict[Address, SimNode] = {}
        self.network = self.network_class(links or Links(), Random(f"{seed} network"))
        self.alive_count = 0
        self.connections = 0
        self.bytes_read = 0  # by all nodes, in replies and on streams
        self.request_bytes = 0  # in the requests and hellos that they have answered
        self.pulls_outside: Counter[Address] = Counter()  # where no node of the cluster listens
        self.signatures = SeededSignatures(Random(f"{seed} keys"))
        self.streams = self.streams_class(self, Random(f"{seed} heartbeats"))
        self._rng = Random(f"{seed} nodes")
        self._routes: dict[Address, SimNode] = {}
        self._guests: dict[Address, Endpoint] = {}
        self._observers: dict[type[Event] | None, list[EventObserver]] = {}
        # Listeners, and when each is called:
        self.on_request: list[Callable[[SimNode, SendRequest], None]] = []  # a node starts a request
        self.on_announce: list[NodeCallback] = []  # a node has a new record, before any peer receives it
        self.on_start: list[NodeCallback] = []  # a node starts or restarts
        self.on_stop: list[NodeCallback] = []  # a node is about to be killed
        self.on_aliases: list[Callable[[tuple[Address, ...]], None]] = []  # a liar or guest gets addresses

    @property
    def total_bytes(self) -> int:
        """All traffic so far, except heartbeats and TLS."""
        return self.request_bytes + self.bytes_read

    def observe(self, observer: EventObserver, *kinds: type[Event]) -> None:
        """Call `observer` with every event of these kinds, or of all kinds if none is given."""
        for kind in kinds or (None,):
            self._observers.setdefault(kind, []).append(observer)

    def live_nodes(self, exclude: Container[Address] = ()) -> list[SimNode]:
        """Return the running nodes, including frozen ones, except those in `exclude`."""
        return [
            sim_node for sim_node in self.nodes.values() if sim_node.alive and sim_node.address not in exclude
        ]

    def find_node(self, address: Address) -> SimNode | None:
        """Return the node, running or not, that has this address or alias, or None."""
        return self._routes.get(address)

    def _find_endpoint(self, address: Address) -> Endpoint | None:
        return self._routes.get(address) or self._guests.get(address)

    def read_clock(self, sim_node: SimNode) -> Instant:
        """Return the current time as this node's clocks show it."""
        return sim_node.clock.read(self.now)

    def resolve(self, names: Sequence[str]) -> dict[str, list[Address]]:
        """Map each entry of a `node.join` to its addresses. A subclass may add hostnames."""
        return {name: [Address.parse(name)] for name in names}

    # Starting and stopping nodes.

    def add_node(
        self,
        settings: Settings,
        address: Address,
        snapshot: Snapshot | None = None,
        clock: NodeClock | None = None,
        binding: Binding = UNBOUND,
    ) -> SimNode:
        """Create and start a node. Its start handler runs at the next `run_until`."""
        clock = clock or NodeClock()
        node = self._create_core(settings, address, clock, snapshot, binding)
        sim_node = self.node_class(
            address, settings, clock, binding=binding, node=node, up_since=self.now, snapshot=snapshot
        )
        self.nodes[address] = self._routes[address] = sim_node
        self._start(sim_node)
        return sim_node

    def restart(self, address: Address, *, keep_snapshot: bool) -> SimNode:
        """Start a killed node again with a new core, from its last snapshot if `keep_snapshot`."""
        sim_node = self.nodes[address]
        sim_node.snapshot = sim_node.snapshot if keep_snapshot else None
        sim_node.node = self._create_core(
            sim_node.settings, address, sim_node.clock, sim_node.snapshot, sim_node.binding
        )
        sim_node.alive = True
        sim_node.silent = False
        sim_node.up_since = self.now
        self._start(sim_node)
        return sim_node

    def _create_core(
        self,
        settings: Settings,
        address: Address,
        clock: NodeClock,
        snapshot: Snapshot | None,
        binding: Binding,
    ) -> AdversarialNode:
        """Check any new seeds, and create a core with a random generator that is seeded from the world's."""
        now = clock.read(self.now)
        if snapshot is not None and has_new_seeds(snapshot, settings):
            send = partial(self._request_at_once, address)
            read = partial(map, partial(read_table, settings, now, send))
            snapshot, _ = check_seeds(snapshot, settings, address, self.signatures, self.resolve, read)
        rng = Random(self._rng.getrandbits(64))
        return AdversarialNode(settings, address, rng, self.signatures, now, snapshot, binding)

    def _request_at_once(self, client: Address, peer: Address, request: bytes) -> bytes:
        """Return a peer's reply without taking time, or b"" if it is down, frozen, unreachable or lying."""
        target = self._find_endpoint(peer)
        if not target or not target.alive or target.frozen_until > self.now:
            return b""
        reply = target.build_reply(client.host, request, target.clock.read(self.now))
        return reply if isinstance(reply, bytes) and not self.network.is_blocked(client, peer) else b""

    def _start(self, sim_node: SimNode) -> None:
        """Count a node as running, notify the listeners, and schedule its start handler."""
        self.alive_count += 1
        self._report_new_record(sim_node)
        for listener in self.on_start:
            listener(sim_node)
        generation = sim_node.generation

        def begin() -> None:
            if sim_node.generation == generation:
                self.handle(sim_node, sim_node.node.handle_start)

        self._schedule_start(sim_node, begin)

    def _schedule_start(self, sim_node: SimNode, begin: Callable[[], None]) -> None:
        self.call_at(self.now, begin)  # deferred, so that nodes that start together find each other

    def add_guest(self, guest: Endpoint) -> None:
        """Make an endpoint that is not a gossipd node reachable, and report it to `on_aliases`."""
        self._guests[guest.address] = guest
        for listener in self.on_aliases:
            listener((guest.address,))

    def kill(self, address: Address, *, silent: bool = False) -> None:
        """Stop a node without a leave. Connections to it are refused, or time out if `silent`."""
        sim_node = self.nodes[address]
        for listener in self.on_stop:
            listener(sim_node)
        if sim_node.alive:
            self.alive_count -= 1
        sim_node.alive = False
        sim_node.silent = silent
        sim_node.generation += 1
        sim_node.open_requests.clear()
        sim_node.save_due = False
        sim_node.timers.clear()
        self.streams.drop_all(sim_node, silent=silent)

    # Freezing nodes.

    def freeze(self, address: Address, for_s: float) -> None:
        """Pause a node for `for_s` seconds, as SIGSTOP would. Its input and timers wait."""
        sim_node = self.nodes[address]
        sim_node.frozen_until = self.now + for_s
        sim_node.frozen_for_s = for_s
        self.call_at(sim_node.frozen_until, lambda: self._wake(sim_node))
        self.streams.watch_for_silence()

    def thaw(self, address: Address) -> None:
        """Resume a frozen node now."""
        sim_node = self.nodes[address]
        sim_node.frozen_until = self.now
        self._wake(sim_node)

    def _wake(self, sim_node: SimNode) -> None:
        """Run a node's deferred callbacks, unless it has been frozen again."""
        if sim_node.frozen_until <= self.now:
            deferred = sim_node.deferred
            sim_node.deferred = []
            for callback in deferred:
                callback()

    def when_awake(
        self, sim_node: SimNode, generation: int, callback: Callable[[], None], lines: int = 0
    ) -> None:
        """Run a callback as soon as the node has a core and is not frozen.

        Drop the callback if the node has stopped since `generation`. `lines` is the length of the reply that
        the callback parses, for a subclass that charges CPU time.
        """
        self._when_thawed(sim_node, generation, callback)

    def _when_thawed(self, sim_node: SimNode, generation: int, callback: Callable[[], None]) -> None:
        """Run a callback now, or when the node thaws. Drop it if the node has stopped since `generation`."""
        if sim_node.frozen_until > self.now:
            sim_node.deferred.append(lambda: self._when_thawed(sim_node, generation, callback))
        elif sim_node.generation == generation:
            callback()

    # Applying effects.

    def handle[*Args](
        self, sim_node: SimNode, handler: Callable[[*Args, Instant], Output], *args: *Args
    ) -> None:
        """Call a handler of a node's core with `args` and the node's time, and apply its output."""
        self.apply_output(sim_node, handler(*args, self.read_clock(sim_node)))

    def apply_output(self, sim_node: SimNode, out: Output) -> None:
        """Pass the events of a handler's output to the observers, then apply its effects."""
        self._report_new_record(sim_node)
        for event in out.events:
            for observer in self._observers.get(type(event), []) + self._observers.get(None, []):
                observer(sim_node, event, self.now)
        for effect in out.effects:
            self._apply_effect(sim_node, effect)

    def _report_new_record(self, sim_node: SimNode) -> None:
        """Call the `on_announce` listeners if the node's own record has changed."""
        if sim_node.node.local_record is not sim_node.last_record:
            sim_node.last_record = sim_node.node.local_record
            for listener in self.on_announce:
                listener(sim_node)

    def _apply_effect(self, sim_node: SimNode, effect: fx.Effect) -> None:
        """Apply one effect of a node to the simulated network, timers or disk."""
        match effect:
            case SendRequest():
                self._start_request(sim_node, effect)
            case fx.CancelRequest(peer):
                self.call_at(self.now, sim_node.open_requests[peer])
            case fx.OpenStream(peer, hello):
                self.streams.dial(sim_node, peer, hello)
            case fx.SendLeave():
                self.streams.send_leave(sim_node, effect)
            case fx.SendLines(stream, data):
                self.streams.send(stream, data)
            case fx.CloseStream(stream):
                self.streams.close(stream)
            case fx.Schedule(timer, at):
                self._schedule(sim_node, timer, at)
            case fx.SaveSnapshot():
                self._schedule_snapshot(sim_node)
            case fx.ListenOnAliases(addresses):
                self._set_aliases(sim_node, addresses)
            case fx.ResolveJoinNames():
                found = self.resolve(sim_node.settings.node.join)
                seeds = [seed for addresses in found.values() for seed in addresses]
                self.handle(sim_node, partial(sim_node.node.handle_join, found=found), seeds)

    def _start_request(self, sim_node: SimNode, request: SendRequest) -> None:
        """Count and send a node's request, and arrange for its core to receive the outcome."""
        self.connections += 1
        generation = sim_node.generation

        def end(result: RawReply | RequestFailure | None) -> None:
            """Deliver the result, or None for a cancellation, unless the request has ended."""
            if sim_node.open_requests.get(request.peer) is cancel:
                del sim_node.open_requests[request.peer]
                self._deliver_result(sim_node, request, result)

        def done(result: RawReply | RequestFailure) -> None:
            lines = result.data.count(b"\n") if isinstance(result, RawReply) else 0
            self.when_awake(sim_node, generation, lambda: end(result), lines)

        def cancel() -> None:
            end(None)
            give_up()

        sim_node.open_requests[request.peer] = cancel
        for listener in self.on_request:
            listener(sim_node, request)
        give_up = self.send_request(sim_node, request, done)

    def send_request(self, client: Endpoint, request: SendRequest, done: PullCallback) -> Callable[[], None]:
        """Send a request from any endpoint. `done` later receives the reply or the failure.

        Return a function that spares the server a handshake that has not begun yet.
        """
        target = self._find_endpoint(request.peer)
        if target is None:
            self.pulls_outside[request.peer] += 1
        self.spawn(run_pull(self, self.network, client, request, target), done)
        return lambda: None

    def connect(
        self, client: SimNode, server: SimNode, deadline: float, done: Callable[[RequestFailure | None], None]
    ) -> None:
        """Open a stream's connection, and call `done` with the failure or None. Here that takes no time."""
        done(None)

    def _deliver_result(
        self, sim_node: SimNode, request: SendRequest, result: RawReply | RequestFailure | None
    ) -> None:
        """Pass the outcome of a request, or None if it was cancelled, to the core that sent it."""
        peer = request.peer
        now = self.read_clock(sim_node)
        if result is None:
            sim_node.node.abandon_request(peer, now)
        elif isinstance(result, RequestFailure):
            self.bytes_read += result.received
            self.apply_output(sim_node, sim_node.node.handle_request_failure(peer, result, now))
        else:
            self.request_bytes += len(request.payload)
            self.bytes_read += len(result.data)
            self.apply_output(sim_node, sim_node.node.handle_reply(peer, result, now))

    def _schedule(self, sim_node: SimNode, timer: Timer, mono: float) -> None:
        """Set a node's timer for its monotonic time `mono`, replacing the timer's earlier setting."""
        generation = sim_node.generation

        def fire() -> None:
            if sim_node.timers.get(timer) == call_id:
                self.apply_output(
                    sim_node, sim_node.node.handle_timer(timer, sim_node.clock.read(self.now, mono))
                )

        when = sim_node.clock.to_virtual_time(mono)
        call_id = sim_node.timers[timer] = self.call_at(
            when, lambda: self.when_awake(sim_node, generation, fire)
        )

    def _set_aliases(self, sim_node: SimNode, addresses: tuple[Address, ...]) -> None:
        """Replace the additional addresses on which a node listens, skipping any that are taken."""
        for address in sim_node.aliases:
            del self._routes[address]
        # An address where another node listens is taken.
        sim_node.aliases = tuple(address for address in addresses if address not in self._routes)
        self._routes |= dict.fromkeys(sim_node.aliases, sim_node)
        for listener in self.on_aliases:
            listener(sim_node.aliases)

    def _schedule_snapshot(self, sim_node: SimNode) -> None:
        """Take a node's snapshot after a short delay. A crash before then loses the changes."""
        if sim_node.save_due:
            return
        sim_node.save_due = True
        generation = sim_node.generation

        def save() -> None:
            if sim_node.save_due and sim_node.generation == generation:
                sim_node.snapshot = sim_node.node.snapshot(self.read_clock(sim_node))
                sim_node.save_due = False

        self.call_at(self.now + _SAVE_EVERY_S, save)
