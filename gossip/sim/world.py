"""Runs nodes in virtual time. It carries out their effects, as the daemon does for a real node.

`Node` is the production code, and every table and reply goes through the codec. Only time and bytes are
simulated. One seed decides every random choice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import count
from random import Random

from gossip.core import effects as fx
from gossip.core.effects import Instant, Output, SendRequest, Timer
from gossip.core.events import Event
from gossip.core.node import Node
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.net.signatures import Ed25519
from gossip.sim.clock import EPOCH, NodeClock, Scheduler
from gossip.sim.network import PullCallback, SimNetwork, start_pull
from gossip.sim.node import Endpoint, SimNode
from gossip.sim.scenario import Links

__all__ = ["EPOCH", "SimNode", "World"]

_SAVE_EVERY_S = 1.0  # as snapshot_file.py does
EventObserver = Callable[[SimNode, Event, float], None]
NodeCallback = Callable[[SimNode], object]


class SeededSignatures(Ed25519):
    """Real signatures with secrets from a seed. What one node has verified costs the others nothing."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.verify = lru_cache(maxsize=65_536)(super().verify)  # type: ignore[method-assign]

    def new_secret(self) -> bytes:
        return self._rng.randbytes(32)


class World(Scheduler):
    def __init__(self, seed: int, links: Links | None = None) -> None:
        super().__init__()
        self.nodes: dict[Address, SimNode] = {}
        self.network = SimNetwork(links or Links(), Random(f"{seed} network"))
        self.alive_count = 0  # how many nodes are up
        self.connections = 0
        self.bytes_read = 0  # read by nodes, in tables and replies
        self.pulls_outside: Counter[Address] = Counter()  # where no node of the cluster listens
        self.signatures = SeededSignatures(Random(f"{seed} keys"))
        self.streams = SimulatedStreams(self)
        self._rng = Random(f"{seed} nodes")
        self._routes: dict[Address, SimNode] = {}
        self._guests: dict[Address, Endpoint] = {}
        self._observers: dict[type[Event] | None, list[EventObserver]] = {}
        self._observer_cache: dict[type[Event], list[EventObserver]] = {}
        # What is in these lists is called
        self.on_request: list[
            Callable[[SimNode, SendRequest], None]
        ] = []  # with every call that a node starts
        self.on_announce: list[
            NodeCallback
        ] = []  # with each node that says something new, before anybody hears it
        self.on_start: list[NodeCallback] = []  # with each node that starts or restarts
        self.on_stop: list[NodeCallback] = []  # with each node that is killed, before it is gone
        self.on_aliases: list[Callable[[tuple[Address, ...]], None]] = []  # that liars answer at from now on
        self.on_send: list[Callable[[bytes], None]] = []  # with what is said on streams, and first in a call

    def observe(self, observer: EventObserver, *kinds: type[Event]) -> None:
        """Call `observer` with every event of these kinds, or of all kinds if none is given."""
        for kind in kinds or (None,):
            self._observers.setdefault(kind, []).append(observer)
        self._observer_cache.clear()

    def live_nodes(self, exclude: Container[Address] = ()) -> list[SimNode]:
        return [actor for actor in self.nodes.values() if actor.alive and actor.address not in exclude]

    def find_node(self, address: Address) -> SimNode | None:
        return self._routes.get(address)

    def read_clock(self, actor: SimNode) -> Instant:
        return actor.clock.read(self.now)

    # Starting and stopping nodes.

    def add_node(
        self,
        settings: Settings,
        address: Address,
        snapshot: Snapshot | None = None,
        clock: NodeClock | None = None,
    ) -> SimNode:
        clock = clock or NodeClock()
        node = self._create_core(settings, address, clock, snapshot)
        actor = SimNode(address, settings, clock, node=node, up_since=self.now, snapshot=snapshot)
        self.nodes[address] = self._routes[address] = actor
        self._start(actor)
        return actor

    def restart(self, address: Address, *, keep_snapshot: bool) -> SimNode:
        actor = self.nodes[address]
        actor.snapshot = actor.snapshot if keep_snapshot else None
        actor.node = self._create_core(actor.settings, address, actor.clock, actor.snapshot)
        actor.alive, actor.silent, actor.up_since = True, False, self.now
        self._start(actor)
        return actor

    def _create_core(
        self, settings: Settings, address: Address, clock: NodeClock, snapshot: Snapshot | None
    ) -> Node:
        rng = Random(self._rng.getrandbits(64))
        return Node(settings, address, rng, self.signatures, clock.read(self.now), snapshot)

    def _start(self, actor: SimNode) -> None:
        self.alive_count += 1
        self._report_new_record(actor)
        for starter in self.on_start:
            starter(actor)
        life = actor.generation

        def begin() -> None:
            if actor.generation == life:
                self.apply_output(actor, actor.node.handle_start(self.read_clock(actor)))

        self.call_at(self.now, begin)  # later, so that nodes which start at the same time find each other

    def add_guest(self, guest: Endpoint) -> None:
        """Let a node of another kind take part. What it says of itself counts as true."""
        self._guests[guest.address] = guest
        for watcher in self.on_aliases:
            watcher((guest.address,))

    def kill(self, address: Address, *, silent: bool = False) -> None:
        """Stop a node without a word. Its callers are refused, or time out if it is `silent`."""
        actor = self.nodes[address]
        for stopper in self.on_stop:
            stopper(actor)
        self.alive_count -= actor.alive
        actor.alive, actor.silent = False, silent
        actor.generation += 1
        actor.open_requests = 0
        actor.save_due = False
        actor.timers.clear()
        self.streams.drop_all(actor, silent=silent)

    # A node that stands still.

    def freeze(self, address: Address, for_s: float) -> None:
        """Let a node stand still: whatever reaches it waits."""
        actor = self.nodes[address]
        actor.frozen_until, actor.frozen_for_s = self.now + for_s, for_s
        self.call_at(actor.frozen_until, lambda: self._wake(actor))
        self.streams.watch_for_silence()

    def thaw(self, address: Address) -> None:
        actor = self.nodes[address]
        actor.frozen_until = self.now
        self._wake(actor)

    def _wake(self, actor: SimNode) -> None:
        if actor.frozen_until <= self.now:
            missed, actor.deferred = actor.deferred, []
            for call in missed:
                call()

    def when_awake(self, actor: SimNode, generation: int, callback: Callable[[], None]) -> None:
        """Call something for a node at once, or when it is no longer frozen; not at all after it stopped."""
        if actor.frozen_until > self.now:
            actor.deferred.append(lambda: self.when_awake(actor, generation, callback))
        elif actor.generation == generation:
            callback()

    # Carrying out effects.

    def apply_output(self, actor: SimNode, out: Output) -> None:
        """Report the events and carry out the effects that a handler returned."""
        self._report_new_record(actor)
        for event in out.events:
            kind = type(event)
            observers = self._observer_cache.get(kind)
            if observers is None:
                observers = [*self._observers.get(kind, ()), *self._observers.get(None, ())]
                self._observer_cache[kind] = observers
            for observer in observers:
                observer(actor, event, self.now)
        for effect in out.effects:
            self._apply_effect(actor, effect)

    def _report_new_record(self, actor: SimNode) -> None:
        if actor.node.local_record is not actor.last_record:
            actor.last_record = actor.node.local_record
            for listener in self.on_announce:
                listener(actor)

    def _apply_effect(self, actor: SimNode, effect: fx.Effect) -> None:
        match effect:
            case SendRequest():
                self._report_sent(effect.payload)
                self._start_request(actor, effect)
            case fx.OpenStream(peer, hello):
                self._report_sent(hello)
                self.streams.dial(actor, peer, hello)
            case fx.SendLines(stream, data):
                self._report_sent(data)
                self.streams.send(stream, data)
            case fx.CloseStream(stream):
                self.streams.close(stream)
            case fx.Schedule(timer, at):
                self._schedule(actor, timer, at)
            case fx.SaveSnapshot():
                self._schedule_snapshot(actor)
            case fx.ListenOnAliases(addresses):
                self._set_aliases(actor, addresses)
            case fx.ResolveJoinNames():
                names = [Address.parse(name) for name in actor.settings.node.join]
                self.apply_output(actor, actor.node.handle_join(names, self.read_clock(actor)))

    def _report_sent(self, data: bytes) -> None:
        for eavesdropper in self.on_send:
            eavesdropper(data)

    def _start_request(self, actor: SimNode, request: SendRequest) -> None:
        self.connections += 1
        actor.open_requests += 1
        for watcher in self.on_request:
            watcher(actor, request)
        life = actor.generation

        def done(result: RawReply | RequestFailure) -> None:
            self.when_awake(actor, life, lambda: self._deliver_result(actor, request.peer, result))

        self.send_request(actor, request, done)

    def send_request(self, client: Endpoint, request: SendRequest, done: PullCallback) -> None:
        """Pull for a caller; `done` gets the answer, or why there is none."""
        target = self._routes.get(request.peer) or self._guests.get(request.peer)
        if target is None:
            self.pulls_outside[request.peer] += 1
        start_pull(self, self.network, client, request, target, done)

    def _deliver_result(self, actor: SimNode, peer: Address, result: RawReply | RequestFailure) -> None:
        actor.open_requests -= 1
        now = self.read_clock(actor)
        if isinstance(result, RequestFailure):
            self.bytes_read += result.received
            self.apply_output(actor, actor.node.handle_request_failure(peer, result, now))
        else:
            self.bytes_read += len(result.data)
            self.apply_output(actor, actor.node.handle_reply(peer, result, now))

    def _schedule(self, actor: SimNode, timer: Timer, mono: float) -> None:
        life = actor.generation

        def fire() -> None:
            if actor.timers.get(timer) == number:
                self.apply_output(actor, actor.node.handle_timer(timer, actor.clock.read(self.now, mono)))

        when = actor.clock.to_virtual_time(mono)
        number = actor.timers[timer] = self.call_at(when, lambda: self.when_awake(actor, life, fire))

    def _set_aliases(self, actor: SimNode, addresses: tuple[Address, ...]) -> None:
        """Let a node answer at these aliases, and no longer at its previous ones."""
        for address in actor.aliases:
            del self._routes[address]
        # An address where another node listens is taken.
        actor.aliases = tuple(address for address in addresses if address not in self._routes)
        self._routes |= dict.fromkeys(actor.aliases, actor)
        for watcher in self.on_aliases:
            watcher(actor.aliases)

    def _schedule_snapshot(self, actor: SimNode) -> None:
        """Save a node's snapshot a little later. A crash before then loses it."""
        if actor.save_due:
            return
        actor.save_due, life = True, actor.generation

        def save() -> None:
            if actor.save_due and actor.generation == life:
                actor.snapshot = actor.node.snapshot(self.read_clock(actor))
                actor.save_due = False

        self.call_at(self.now + _SAVE_EVERY_S, save)


# Streams. Signs of life cost nothing here. Instead a stream whose other end can't be heard is looked at now
# and then, and ends for a node that heard nothing for `streams.silent_s`, as `net/stream.py` ends it.

_POLL_EVERY_S = 0.5
_QUIET_S = 1.5


@dataclass(slots=True, eq=False)
class StreamEnd:
    """One end of a stream, held by `actor`."""

    owner: SimNode
    generation: int
    stream_id: int
    other: StreamEnd = field(init=False)
    is_open: bool = True
    last_arrival_s: float = 0.0  # when the last bytes sent from here arrive
    last_batch: list[bytes] = field(default_factory=list)  # what arrives then
    silent_s: float = 0.0


class SimulatedStreams:
    def __init__(self, world: World) -> None:
        self._world = world
        self._network = world.network
        self._stream_ids = count(1)
        self._ends: dict[int, StreamEnd] = {}
        self._is_polling = False

    def dial(self, client: SimNode, peer: Address, hello: bytes) -> None:
        """Open a stream, or tell the caller that there is none."""
        world, network, target = self._world, self._network, self._world.find_node(peer)
        there_s = network.draw_delay_s(client.address, peer)
        back_s = network.draw_delay_s(target.address if target else peer, client.address)
        life, links = client.generation, network.links

        def fail() -> None:
            if client.generation == life:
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
            wait_s = client.settings.pull.pull_timeout_s if waits else there_s + back_s
            world.call_at(world.now + wait_s, fail)
            return
        target_life = target.generation

        def arrive() -> None:
            if target.generation != target_life or not target.alive:
                fail()
            else:
                self._accept(client, life, target, peer, hello, back_s)

        world.call_at(world.now + there_s, lambda: world.when_awake(target, target_life, arrive))

    def _accept(
        self, client: SimNode, life: int, target: SimNode, peer: Address, hello: bytes, back_s: float
    ) -> None:
        world = self._world
        ours = StreamEnd(target, target.generation, next(self._stream_ids))
        theirs = StreamEnd(client, life, next(self._stream_ids))
        ours.other, theirs.other = theirs, ours
        self._ends |= {ours.stream_id: ours, theirs.stream_id: theirs}
        ours.last_arrival_s = (
            world.now + back_s
        )  # nothing arrives before the caller knows that the stream is open

        def opened() -> None:
            if client.generation == life and theirs.is_open:
                world.apply_output(
                    client,
                    client.node.handle_outbound_stream(theirs.stream_id, peer, world.read_clock(client)),
                )

        world.call_at(world.now + back_s, opened)
        out = target.node.handle_inbound_stream(
            ours.stream_id, client.address.host, hello, world.read_clock(target)
        )
        world.apply_output(target, out)

    def send(self, stream_id: int, data: bytes) -> None:
        """Deliver whole lines after the delay of the link, in the order in which they were sent."""
        end, world, network = self._ends.get(stream_id), self._world, self._network
        if end is None:
            return
        sender, receiver = end.owner.address, end.other.owner.address
        if network.is_blocked(sender, receiver):
            return
        speed = network.get_bandwidth(sender, receiver)
        arrives = world.now + (network.draw_delay_s(sender, receiver) + (len(data) / speed if speed else 0.0))
        if end.last_batch and world.now < end.last_arrival_s >= arrives:
            end.last_batch.append(data)  # nothing overtakes on a stream, so one read gets both
            return
        end.last_arrival_s = max(end.last_arrival_s, arrives)
        end.last_batch = arriving = [data]
        other = end.other

        def arrive() -> None:
            if other.is_open and other.owner.generation == other.generation:
                data = b"".join(arriving)
                world.bytes_read += len(data)
                lines, now = data.split(b"\n")[:-1], world.read_clock(other.owner)
                world.apply_output(
                    other.owner, other.owner.node.handle_stream_lines(other.stream_id, lines, now)
                )

        world.call_at(end.last_arrival_s, lambda: world.when_awake(other.owner, other.generation, arrive))

    def list_ids(self, actor: SimNode) -> list[int]:
        return [number for number, end in self._ends.items() if end.owner is actor]

    def close(self, stream_id: int) -> None:
        """Close a stream from one end; the other end hears of it."""
        end, world = self._ends.pop(stream_id, None), self._world
        if end is None:
            return
        end.is_open = False
        other = end.other
        delay_s = self._network.draw_delay_s(end.owner.address, other.owner.address)

        def hear() -> None:
            if other.is_open and self._ends.pop(other.stream_id, None) is not None:
                other.is_open = False
                self._notify_closed(other)

        at = max(end.last_arrival_s, world.now + delay_s)
        world.call_at(at, lambda: world.when_awake(other.owner, other.generation, hear))

    def drop_all(self, actor: SimNode, *, silent: bool) -> None:
        """End the streams of a node that stops. If it is silent, the others have to notice it."""
        for number in self.list_ids(actor):
            if silent:
                self._ends.pop(number).is_open = False
            else:
                self.close(number)
        self.watch_for_silence()

    def watch_for_silence(self) -> None:
        """Watch for silence from now on, as long as somebody can't be heard."""
        if not self._is_polling:
            self._is_polling = True
            self._world.call_at(self._world.now + _POLL_EVERY_S, self._poll_silence)

    def _poll_silence(self) -> None:
        self._is_polling = False
        world, is_quiet = self._world, False
        for end in list(self._ends.values()):
            actor, other = end.owner, end.other
            is_cut = self._network.is_blocked(other.owner.address, actor.address)
            is_heard = other.is_open and other.owner.frozen_until <= world.now and not is_cut
            if is_heard or actor.frozen_until > world.now:
                end.silent_s = 0.0
                continue
            is_quiet = True
            end.silent_s += _POLL_EVERY_S
            if end.silent_s == _QUIET_S:
                world.apply_output(
                    actor, actor.node.handle_missed_heartbeat(end.stream_id, world.read_clock(actor))
                )
            if end.silent_s >= actor.settings.streams.silent_s:
                self.close(end.stream_id)
                self._notify_closed(end)
        if is_quiet or self._network.filters:
            self.watch_for_silence()

    def _notify_closed(self, end: StreamEnd) -> None:
        if end.owner.generation == end.generation:
            out = end.owner.node.handle_stream_end(end.stream_id, self._world.read_clock(end.owner))
            self._world.apply_output(end.owner, out)
