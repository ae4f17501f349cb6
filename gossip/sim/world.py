"""Run nodes in virtual time, applying their effects as the daemon does for a real node.

Each node is the production core, and every message goes through the real encoders and parsers. Only time and
transport are simulated. All randomness derives from one seed, so a run is reproducible as long as the order
of random draws and of scheduled callbacks stays the same.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import count
from random import Random

from msgspec.structs import replace

from gossip.core import effects as fx
from gossip.core.adversarial_node import AdversarialNode
from gossip.core.effects import Instant, Output, SendRequest, Timer
from gossip.core.events import Event
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.net.signatures import Ed25519
from gossip.sim.clock import NodeClock, Scheduler
from gossip.sim.cpu import CpuLimit, SharedCpus
from gossip.sim.network import PullCallback, SimNetwork, start_pull
from gossip.sim.node import Endpoint, SimNode
from gossip.sim.scenario import Links

_SAVE_EVERY_S = 1.0  # as the daemon's snapshot writer does
EventObserver = Callable[[SimNode, Event, float], None]
NodeCallback = Callable[[SimNode], object]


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
    With a `cpu_limit`, the nodes share a few cores, and every connection begins with a TLS handshake.
    """

    def __init__(self, seed: int, links: Links | None = None, cpu_limit: CpuLimit | None = None) -> None:
        super().__init__()
        self.nodes: dict[Address, SimNode] = {}
        self.network = SimNetwork(links or Links(), Random(f"{seed} network"))
        self.cpus = SharedCpus(self, self.network, cpu_limit) if cpu_limit is not None else None
        self.alive_count = 0
        self.connections = 0
        self.bytes_read = 0  # by all nodes, in replies and on streams
        self.pulls_outside: Counter[Address] = Counter()  # where no node of the cluster listens
        self.signatures = SeededSignatures(Random(f"{seed} keys"))
        self.streams = SimulatedStreams(self)
        self._rng = Random(f"{seed} nodes")
        self._routes: dict[Address, SimNode] = {}
        self._guests: dict[Address, Endpoint] = {}
        self._observers: dict[type[Event] | None, list[EventObserver]] = {}
        self._observer_cache: dict[type[Event], list[EventObserver]] = {}
        # Listeners, and when each is called:
        self.on_request: list[Callable[[SimNode, SendRequest], None]] = []  # a node starts a request
        self.on_announce: list[NodeCallback] = []  # a node has a new record, before any peer receives it
        self.on_start: list[NodeCallback] = []  # a node starts or restarts
        self.on_stop: list[NodeCallback] = []  # a node is about to be killed
        self.on_aliases: list[Callable[[tuple[Address, ...]], None]] = []  # a liar or guest gets addresses
        self.on_send: list[Callable[[bytes], None]] = []  # a request line or stream data is sent

    def observe(self, observer: EventObserver, *kinds: type[Event]) -> None:
        """Call `observer` with every event of these kinds, or of all kinds if none is given."""
        for kind in kinds or (None,):
            self._observers.setdefault(kind, []).append(observer)
        self._observer_cache.clear()

    def live_nodes(self, exclude: Container[Address] = ()) -> list[SimNode]:
        """Return the running nodes, including frozen ones, except those in `exclude`."""
        return [
            sim_node for sim_node in self.nodes.values() if sim_node.alive and sim_node.address not in exclude
        ]

    def find_node(self, address: Address) -> SimNode | None:
        """Return the node, running or not, that has this address or alias, or None."""
        return self._routes.get(address)

    def read_clock(self, sim_node: SimNode) -> Instant:
        """Return the current time as this node's clocks show it."""
        return sim_node.clock.read(self.now)

    # Starting and stopping nodes.

    def add_node(
        self,
        settings: Settings,
        address: Address,
        snapshot: Snapshot | None = None,
        clock: NodeClock | None = None,
    ) -> SimNode:
        """Create and start a node. Its start handler runs at the next `run_until`."""
        clock = clock or NodeClock()
        node = self._create_core(settings, address, clock, snapshot)
        sim_node = SimNode(address, settings, clock, node=node, up_since=self.now, snapshot=snapshot)
        self.nodes[address] = self._routes[address] = sim_node
        self._start(sim_node)
        return sim_node

    def restart(self, address: Address, *, keep_snapshot: bool) -> SimNode:
        """Start a killed node again with a new core, from its last snapshot if `keep_snapshot`."""
        sim_node = self.nodes[address]
        sim_node.snapshot = sim_node.snapshot if keep_snapshot else None
        sim_node.node = self._create_core(sim_node.settings, address, sim_node.clock, sim_node.snapshot)
        sim_node.alive = True
        sim_node.silent = False
        sim_node.up_since = self.now
        self._start(sim_node)
        return sim_node

    def _create_core(
        self, settings: Settings, address: Address, clock: NodeClock, snapshot: Snapshot | None
    ) -> AdversarialNode:
        """Create a core with a random generator of its own, seeded from the world's."""
        rng = Random(self._rng.getrandbits(64))
        return AdversarialNode(settings, address, rng, self.signatures, clock.read(self.now), snapshot)

    def _start(self, sim_node: SimNode) -> None:
        """Count a node as running, notify the listeners, and schedule its start handler."""
        self.alive_count += 1
        self._report_new_record(sim_node)
        for listener in self.on_start:
            listener(sim_node)
        generation = sim_node.generation

        def begin() -> None:
            if sim_node.generation == generation:
                self.apply_output(sim_node, sim_node.node.handle_start(self.read_clock(sim_node)))

        if self.cpus is not None:
            self.cpus.run(sim_node.address, self.cpus.limit.start_s, begin)
        else:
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
        sim_node.open_requests = 0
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
        the callback parses.
        """
        if self.cpus is None:
            self._when_thawed(sim_node, generation, callback)
        else:
            cost_s = self.cpus.limit.handler_s + lines * self.cpus.limit.line_s
            self.cpus.run(sim_node.address, cost_s, lambda: self._when_thawed(sim_node, generation, callback))

    def _when_thawed(self, sim_node: SimNode, generation: int, callback: Callable[[], None]) -> None:
        """Run a callback now, or when the node thaws. Drop it if the node has stopped since `generation`."""
        if sim_node.frozen_until > self.now:
            sim_node.deferred.append(lambda: self._when_thawed(sim_node, generation, callback))
        elif sim_node.generation == generation:
            callback()

    # Applying effects.

    def apply_output(self, sim_node: SimNode, out: Output) -> None:
        """Pass the events of a handler's output to the observers, then apply its effects."""
        self._report_new_record(sim_node)
        for event in out.events:
            kind = type(event)
            observers = self._observer_cache.get(kind)
            if observers is None:
                observers = [*self._observers.get(kind, ()), *self._observers.get(None, ())]
                self._observer_cache[kind] = observers
            for observer in observers:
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
                self._report_sent(effect.payload)
                self._start_request(sim_node, effect)
            case fx.OpenStream(peer, hello):
                self._report_sent(hello)
                self.streams.dial(sim_node, peer, hello)
            case fx.SendLines(stream, data):
                self._report_sent(data)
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
                names = [Address.parse(name) for name in sim_node.settings.node.join]
                self.apply_output(sim_node, sim_node.node.handle_join(names, self.read_clock(sim_node)))

    def _report_sent(self, data: bytes) -> None:
        """Pass outgoing bytes to the `on_send` listeners."""
        for listener in self.on_send:
            listener(data)

    def _start_request(self, sim_node: SimNode, request: SendRequest) -> None:
        """Count and send a node's request, and arrange for its core to receive the outcome."""
        self.connections += 1
        sim_node.open_requests += 1
        for listener in self.on_request:
            listener(sim_node, request)
        generation = sim_node.generation

        def done(result: RawReply | RequestFailure) -> None:
            lines = result.data.count(b"\n") if isinstance(result, RawReply) else 0
            self.when_awake(
                sim_node, generation, lambda: self._deliver_result(sim_node, request.peer, result), lines
            )

        self.send_request(sim_node, request, done)

    def send_request(self, client: Endpoint, request: SendRequest, done: PullCallback) -> None:
        """Send a request from any endpoint. `done` later receives the reply or the failure."""
        target = self._routes.get(request.peer) or self._guests.get(request.peer)
        if target is None:
            self.pulls_outside[request.peer] += 1
        if self.cpus is None or target is None or not target.alive:
            start_pull(self, self.network, client, request, target, done)
            return
        deadline = self.now + request.timeout_s

        def pull(failure: RequestFailure | None) -> None:
            if failure is not None:
                done(failure)
            else:
                rest = replace(request, timeout_s=deadline - self.now)
                start_pull(self, self.network, client, rest, target, done)

        self.cpus.shake_hands(client.address, target.address, deadline, pull)

    def _deliver_result(self, sim_node: SimNode, peer: Address, result: RawReply | RequestFailure) -> None:
        """Pass the outcome of a request to the core of the node that sent it."""
        sim_node.open_requests -= 1
        now = self.read_clock(sim_node)
        if isinstance(result, RequestFailure):
            self.bytes_read += result.received
            self.apply_output(sim_node, sim_node.node.handle_request_failure(peer, result, now))
        else:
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


# Streams.

_POLL_EVERY_S = 0.5
_QUIET_S = 1.5


@dataclass(slots=True, eq=False)
class StreamEnd:
    """One end of a stream, held by the process `generation` of the node `owner`."""

    owner: SimNode
    generation: int
    stream_id: int
    other: StreamEnd = field(init=False)
    is_open: bool = True
    last_arrival_s: float = 0.0  # when the bytes last sent from this end arrive
    last_batch: list[bytes] = field(default_factory=list)  # the data that arrives at that time
    silent_s: float = 0.0


class SimulatedStreams:
    """All streams of a world: ordered, reliable connections with the latency of their links.

    Heartbeats are not sent. Instead, while a fault may silence a peer, all streams are polled, and an end
    that has been silent for `streams.silent_s` is closed, as a real node would close it.
    """

    def __init__(self, world: SimulatedWorld) -> None:
        self._world = world
        self._network = world.network
        self._stream_ids = count(1)
        self._ends: dict[int, StreamEnd] = {}
        self._is_polling = False

    def dial(self, client: SimNode, peer: Address, hello: bytes) -> None:
        """Start opening a stream. The client's core later learns of the stream or of the failure."""
        world = self._world
        network = self._network
        target = self._world.find_node(peer)
        outbound_s = network.draw_delay_s(client.address, peer)
        back_s = network.draw_delay_s(target.address if target else peer, client.address)
        generation = client.generation
        links = network.links

        def fail() -> None:
            if client.generation == generation:
                world.apply_output(client, client.node.handle_dial_failure(peer, world.read_clock(client)))

        if (
            target is None
            or not target.alive
            or network.draw_loss(links.loss)
            or network.draw_loss(links.late_hello)
            or network.is_blocked(client.address, target.address)
        ):
            waits = target is not None and (
                target.silent or network.is_blocked(client.address, target.address)
            )
            wait_s = client.settings.pull.pull_timeout_s if waits else outbound_s + back_s
            world.call_at(world.now + wait_s, fail)
            return
        target_generation = target.generation

        def arrive() -> None:
            if target.generation != target_generation or not target.alive:
                fail()
            else:
                self._accept(client, generation, target, peer, hello, back_s)

        def send_hello(failure: RequestFailure | None = None) -> None:
            if failure is not None:
                world.when_awake(client, generation, fail)
            else:
                arrives = world.now + outbound_s
                world.call_at(arrives, lambda: world.when_awake(target, target_generation, arrive))

        if world.cpus is None:
            send_hello()
        else:
            deadline = world.now + client.settings.tls.handshake_timeout_s
            world.cpus.shake_hands(client.address, target.address, deadline, send_hello)
            self.watch_for_silence()

    def _accept(
        self, client: SimNode, generation: int, target: SimNode, peer: Address, hello: bytes, back_s: float
    ) -> None:
        """Create both ends, pass `hello` to the target, and notify the client after `back_s`."""
        world = self._world
        server_end = StreamEnd(target, target.generation, next(self._stream_ids))
        client_end = StreamEnd(client, generation, next(self._stream_ids))
        server_end.other = client_end
        client_end.other = server_end
        self._ends |= {server_end.stream_id: server_end, client_end.stream_id: client_end}
        server_end.last_arrival_s = world.now + back_s  # no data arrives before the stream is open

        def opened() -> None:
            if client.generation == generation and client_end.is_open:
                world.apply_output(
                    client,
                    client.node.handle_outbound_stream(client_end.stream_id, peer, world.read_clock(client)),
                )

        world.call_at(world.now + back_s, opened)
        out = target.node.handle_inbound_stream(
            server_end.stream_id, client.address.host, hello, world.read_clock(target)
        )
        world.apply_output(target, out)

    def send(self, stream_id: int, data: bytes) -> None:
        """Deliver complete lines after the link's delay, in order. A partition drops them."""
        end = self._ends.get(stream_id)
        world = self._world
        network = self._network
        if end is None:
            return
        sender = end.owner.address
        receiver = end.other.owner.address
        if network.is_blocked(sender, receiver):
            return
        speed = network.get_bandwidth(sender, receiver)
        arrives = world.now + (network.draw_delay_s(sender, receiver) + (len(data) / speed if speed else 0.0))
        is_in_flight = bool(end.last_batch) and world.now < end.last_arrival_s
        if is_in_flight and arrives <= end.last_arrival_s:
            end.last_batch.append(data)  # streams keep their order, so one read gets both
            return
        end.last_arrival_s = max(end.last_arrival_s, arrives)
        end.last_batch = arriving = [data]
        other = end.other

        def arrive() -> None:
            if other.is_open and other.owner.generation == other.generation:
                data = b"".join(arriving)
                world.bytes_read += len(data)
                lines = data.split(b"\n")[:-1]
                now = world.read_clock(other.owner)
                world.apply_output(
                    other.owner, other.owner.node.handle_stream_lines(other.stream_id, lines, now)
                )

        world.call_at(end.last_arrival_s, lambda: world.when_awake(other.owner, other.generation, arrive))

    def list_ids(self, sim_node: SimNode) -> list[int]:
        """Return the ids of a node's open stream ends."""
        return [stream_id for stream_id, end in self._ends.items() if end.owner is sim_node]

    def close(self, stream_id: int) -> None:
        """Close one end of a stream. The other end's node is notified after the link's delay."""
        end = self._ends.pop(stream_id, None)
        world = self._world
        if end is None:
            return
        end.is_open = False
        other = end.other
        delay_s = self._network.draw_delay_s(end.owner.address, other.owner.address)

        def notify_other_end() -> None:
            if other.is_open and self._ends.pop(other.stream_id, None) is not None:
                other.is_open = False
                self._notify_closed(other)

        at = max(end.last_arrival_s, world.now + delay_s)
        world.call_at(at, lambda: world.when_awake(other.owner, other.generation, notify_other_end))

    def drop_all(self, sim_node: SimNode, *, silent: bool) -> None:
        """Close a stopping node's streams. If `silent`, its peers find out only by timeout."""
        for stream_id in self.list_ids(sim_node):
            if silent:
                self._ends.pop(stream_id).is_open = False
            else:
                self.close(stream_id)
        self.watch_for_silence()

    def watch_for_silence(self) -> None:
        """Start polling for silent streams. Call this after a fault may have silenced one."""
        if not self._is_polling:
            self._is_polling = True
            self._world.call_at(self._world.now + _POLL_EVERY_S, self._poll_silence)

    def _poll_silence(self) -> None:
        """Report quiet streams, close timed-out ones, and poll again while faults remain."""
        self._is_polling = False
        world = self._world
        is_quiet = False
        cpus = world.cpus
        starved = (
            {each.address for each in world.live_nodes() if not cpus.send_heartbeat(each.address)}
            if cpus is not None
            else set()
        )
        for end in list(self._ends.values()):
            sim_node = end.owner
            other = end.other
            is_blocked = self._network.is_blocked(other.owner.address, sim_node.address)
            is_audible = other.is_open and other.owner.frozen_until <= world.now and not is_blocked
            is_audible = is_audible and other.owner.address not in starved
            if is_audible or sim_node.frozen_until > world.now:
                end.silent_s = 0.0
                continue
            is_quiet = True
            end.silent_s += _POLL_EVERY_S
            if end.silent_s == _QUIET_S:
                world.apply_output(
                    sim_node, sim_node.node.handle_missed_heartbeat(end.stream_id, world.read_clock(sim_node))
                )
            if end.silent_s >= sim_node.settings.streams.silent_s:
                self.close(end.stream_id)
                self._notify_closed(end)
        if is_quiet or self._network.filters or cpus is not None:
            self.watch_for_silence()

    def _notify_closed(self, end: StreamEnd) -> None:
        """Tell a stream end's node that the stream has closed, unless the node has stopped."""
        if end.owner.generation == end.generation:
            out = end.owner.node.handle_stream_end(end.stream_id, self._world.read_clock(end.owner))
            self._world.apply_output(end.owner, out)
