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
from gossip.core.effects import Call, Instant, Output, Timer
from gossip.core.events import Event
from gossip.core.node import Node
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.wire.address import Address
from gossip.core.wire.reply import Failure, Pulled
from gossip.net.signatures import Ed25519
from gossip.sim.clock import EPOCH, Clock, Timeline
from gossip.sim.network import Done, Network, pull
from gossip.sim.node import Actor, Party
from gossip.sim.scenario import Links

__all__ = ["EPOCH", "Actor", "World"]

_SAVE_EVERY_S = 1.0  # as snapshot_file.py does
Observer = Callable[[Actor, Event, float], None]
Watcher = Callable[[Actor], object]


class SeededSignatures(Ed25519):
    """Real signatures with secrets from a seed. What one node has verified costs the others nothing."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.verify = lru_cache(maxsize=65_536)(super().verify)  # type: ignore[method-assign]

    def new_secret(self) -> bytes:
        return self._rng.randbytes(32)


class World(Timeline):
    def __init__(self, seed: int, links: Links | None = None) -> None:
        super().__init__()
        self.actors: dict[Address, Actor] = {}
        self.network = Network(links or Links(), Random(f"{seed} network"))
        self.alive = 0  # how many nodes are up
        self.connections = 0
        self.bytes = 0  # read by nodes, in tables and replies
        self.pulls_outside: Counter[Address] = Counter()  # where no node of the cluster listens
        self.signatures = SeededSignatures(Random(f"{seed} keys"))
        self.streams = SimulatedStreams(self)
        self._rng = Random(f"{seed} nodes")
        self._routes: dict[Address, Actor] = {}
        self._guests: dict[Address, Party] = {}
        self._observers: dict[type[Event] | None, list[Observer]] = {}
        self._observing: dict[type[Event], list[Observer]] = {}
        # What is in these lists is called
        self.on_call: list[Callable[[Actor, Call], None]] = []  # with every call that a node starts
        self.on_word: list[Watcher] = []  # with each node that says something new, before anybody hears it
        self.on_start: list[Watcher] = []  # with each node that starts or restarts
        self.on_stop: list[Watcher] = []  # with each node that is killed, before it is gone
        self.on_aliases: list[Callable[[tuple[Address, ...]], None]] = []  # that liars answer at from now on
        self.on_said: list[Callable[[bytes], None]] = []  # with what is said on streams, and first in a call

    def observe(self, observer: Observer, *kinds: type[Event]) -> None:
        """Call `observer` with every event of these kinds, or of all kinds if none is given."""
        for kind in kinds or (None,):
            self._observers.setdefault(kind, []).append(observer)
        self._observing.clear()

    def living(self, but: Container[Address] = ()) -> list[Actor]:
        return [actor for actor in self.actors.values() if actor.alive and actor.address not in but]

    def find(self, address: Address) -> Actor | None:
        return self._routes.get(address)

    def instant(self, actor: Actor) -> Instant:
        return actor.clock.at(self.now)

    # Starting and stopping nodes.

    def add(
        self,
        settings: Settings,
        address: Address,
        snapshot: Snapshot | None = None,
        clock: Clock | None = None,
    ) -> Actor:
        clock = clock or Clock()
        node = self._node(settings, address, clock, snapshot)
        actor = Actor(address, settings, clock, node=node, up_since=self.now, kept=snapshot)
        self.actors[address] = self._routes[address] = actor
        self._start(actor)
        return actor

    def restart(self, address: Address, *, keep: bool) -> Actor:
        actor = self.actors[address]
        actor.kept = actor.kept if keep else None
        actor.node = self._node(actor.settings, address, actor.clock, actor.kept)
        actor.alive, actor.silent, actor.up_since = True, False, self.now
        self._start(actor)
        return actor

    def _node(self, settings: Settings, address: Address, clock: Clock, kept: Snapshot | None) -> Node:
        rng = Random(self._rng.getrandbits(64))
        return Node(settings, address, rng, self.signatures, clock.at(self.now), kept)

    def _start(self, actor: Actor) -> None:
        self.alive += 1
        self._hear(actor)
        for starter in self.on_start:
            starter(actor)
        life = actor.life

        def begin() -> None:
            if actor.life == life:
                self.carry_out(actor, actor.node.handle_start(self.instant(actor)))

        self.at(self.now, begin)  # later, so that nodes which start at the same time find each other

    def welcome(self, guest: Party) -> None:
        """Let a node of another kind take part. What it says of itself counts as true."""
        self._guests[guest.address] = guest
        for watcher in self.on_aliases:
            watcher((guest.address,))

    def kill(self, address: Address, *, silent: bool = False) -> None:
        """Stop a node without a word. Its callers are refused, or time out if it is `silent`."""
        actor = self.actors[address]
        for stopper in self.on_stop:
            stopper(actor)
        self.alive -= actor.alive
        actor.alive, actor.silent = False, silent
        actor.life += 1
        actor.open = 0
        actor.save_due = False
        actor.timers.clear()
        self.streams.vanish(actor, silent=silent)

    # A node that stands still.

    def freeze(self, address: Address, for_s: float) -> None:
        """Let a node stand still: whatever reaches it waits."""
        actor = self.actors[address]
        actor.frozen_until, actor.frozen_for_s = self.now + for_s, for_s
        self.at(actor.frozen_until, lambda: self._wake(actor))
        self.streams.look()

    def thaw(self, address: Address) -> None:
        actor = self.actors[address]
        actor.frozen_until = self.now
        self._wake(actor)

    def _wake(self, actor: Actor) -> None:
        if actor.frozen_until <= self.now:
            missed, actor.missed = actor.missed, []
            for call in missed:
                call()

    def when_awake(self, actor: Actor, life: int, call: Callable[[], None]) -> None:
        """Call something for a node at once, or when it is no longer frozen; not at all after it stopped."""
        if actor.frozen_until > self.now:
            actor.missed.append(lambda: self.when_awake(actor, life, call))
        elif actor.life == life:
            call()

    # Carrying out effects.

    def carry_out(self, actor: Actor, out: Output) -> None:
        """Report the events and carry out the effects that a handler returned."""
        self._hear(actor)
        for event in out.events:
            kind = type(event)
            observers = self._observing.get(kind)
            if observers is None:
                observers = [*self._observers.get(kind, ()), *self._observers.get(None, ())]
                self._observing[kind] = observers
            for observer in observers:
                observer(actor, event, self.now)
        for effect in out.effects:
            self._carry_out(actor, effect)

    def _hear(self, actor: Actor) -> None:
        if actor.node.own is not actor.said:
            actor.said = actor.node.own
            for listener in self.on_word:
                listener(actor)

    def _carry_out(self, actor: Actor, effect: fx.Effect) -> None:
        match effect:
            case Call():
                self._eavesdrop(effect.request)
                self._call(actor, effect)
            case fx.OpenStream(peer, hello):
                self._eavesdrop(hello)
                self.streams.dial(actor, peer, hello)
            case fx.Send(stream, data):
                self._eavesdrop(data)
                self.streams.send(stream, data)
            case fx.CloseStream(stream):
                self.streams.close(stream)
            case fx.Schedule(timer, at):
                self._schedule(actor, timer, at)
            case fx.SaveSnapshot():
                self._save(actor)
            case fx.AnswerAt(addresses):
                self._answer_at(actor, addresses)
            case fx.Join():
                names = [Address.parse(name) for name in actor.settings.node.join]
                self.carry_out(actor, actor.node.handle_join(names, self.instant(actor)))

    def _eavesdrop(self, said: bytes) -> None:
        for eavesdropper in self.on_said:
            eavesdropper(said)

    def _call(self, actor: Actor, order: Call) -> None:
        self.connections += 1
        actor.open += 1
        for watcher in self.on_call:
            watcher(actor, order)
        life = actor.life

        def done(result: Pulled | Failure) -> None:
            self.when_awake(actor, life, lambda: self._answered(actor, order.peer, result))

        self.call(actor, order, done)

    def call(self, caller: Party, order: Call, done: Done) -> None:
        """Pull for a caller; `done` gets the answer, or why there is none."""
        target = self._routes.get(order.peer) or self._guests.get(order.peer)
        if target is None:
            self.pulls_outside[order.peer] += 1
        pull(self, self.network, caller, order, target, done)

    def _answered(self, actor: Actor, peer: Address, result: Pulled | Failure) -> None:
        actor.open -= 1
        now = self.instant(actor)
        if isinstance(result, Failure):
            self.bytes += result.received
            self.carry_out(actor, actor.node.handle_failure(peer, result, now))
        else:
            self.bytes += len(result.data)
            self.carry_out(actor, actor.node.handle_answer(peer, result, now))

    def _schedule(self, actor: Actor, timer: Timer, mono: float) -> None:
        life = actor.life

        def fire() -> None:
            if actor.timers.get(timer) == number:
                self.carry_out(actor, actor.node.handle_timer(timer, actor.clock.at(self.now, mono)))

        when = actor.clock.when(mono)
        number = actor.timers[timer] = self.at(when, lambda: self.when_awake(actor, life, fire))

    def _answer_at(self, actor: Actor, addresses: tuple[Address, ...]) -> None:
        """Let a node answer at these aliases, and no longer at its previous ones."""
        for address in actor.aliases:
            del self._routes[address]
        # An address where another node listens is taken.
        actor.aliases = tuple(address for address in addresses if address not in self._routes)
        self._routes |= dict.fromkeys(actor.aliases, actor)
        for watcher in self.on_aliases:
            watcher(actor.aliases)

    def _save(self, actor: Actor) -> None:
        """Save a node's snapshot a little later. A crash before then loses it."""
        if actor.save_due:
            return
        actor.save_due, life = True, actor.life

        def save() -> None:
            if actor.save_due and actor.life == life:
                actor.kept = actor.node.snapshot(self.instant(actor))
                actor.save_due = False

        self.at(self.now + _SAVE_EVERY_S, save)


# Streams. Signs of life cost nothing here. Instead a stream whose other end can't be heard is looked at now
# and then, and ends for a node that heard nothing for `streams.silent_s`, as `net/stream.py` ends it.

_LOOK_EVERY_S = 0.5
_QUIET_S = 1.5


@dataclass(slots=True, eq=False)
class StreamEnd:
    """One end of a stream, held by `actor`."""

    actor: Actor
    life: int
    number: int
    other: StreamEnd = field(init=False)
    is_open: bool = True
    last_s: float = 0.0  # when the last bytes sent from here arrive
    last: list[bytes] = field(default_factory=list)  # what arrives then
    unheard_s: float = 0.0


class SimulatedStreams:
    def __init__(self, world: World) -> None:
        self._world = world
        self._network = world.network
        self._numbers = count(1)
        self._ends: dict[int, StreamEnd] = {}
        self._is_looking = False

    def dial(self, caller: Actor, peer: Address, hello: bytes) -> None:
        """Open a stream, or tell the caller that there is none."""
        world, network, target = self._world, self._network, self._world.find(peer)
        there_s = network.delay_s(caller.address, peer)
        back_s = network.delay_s(target.address if target else peer, caller.address)
        life, links = caller.life, network.links

        def fail() -> None:
            if caller.life == life:
                world.carry_out(caller, caller.node.handle_no_stream(peer, world.instant(caller)))

        if (
            target is None
            or not target.alive
            or network.is_lost(links.loss)
            or network.is_lost(links.late_hello)
            or network.is_cut(caller.address, target.address)
        ):
            waits = target is not None and (target.silent or network.is_cut(caller.address, target.address))
            wait_s = caller.settings.pull.pull_timeout_s if waits else there_s + back_s
            world.at(world.now + wait_s, fail)
            return
        target_life = target.life

        def arrive() -> None:
            if target.life != target_life or not target.alive:
                fail()
            else:
                self._meet(caller, life, target, peer, hello, back_s)

        world.at(world.now + there_s, lambda: world.when_awake(target, target_life, arrive))

    def _meet(
        self, caller: Actor, life: int, target: Actor, peer: Address, hello: bytes, back_s: float
    ) -> None:
        world = self._world
        ours = StreamEnd(target, target.life, next(self._numbers))
        theirs = StreamEnd(caller, life, next(self._numbers))
        ours.other, theirs.other = theirs, ours
        self._ends |= {ours.number: ours, theirs.number: theirs}
        ours.last_s = world.now + back_s  # nothing arrives before the caller knows that the stream is open

        def opened() -> None:
            if caller.life == life and theirs.is_open:
                world.carry_out(caller, caller.node.handle_stream(theirs.number, peer, world.instant(caller)))

        world.at(world.now + back_s, opened)
        out = target.node.handle_caller(ours.number, caller.address.host, hello, world.instant(target))
        world.carry_out(target, out)

    def send(self, number: int, data: bytes) -> None:
        """Deliver whole lines after the delay of the link, in the order in which they were sent."""
        end, world, network = self._ends.get(number), self._world, self._network
        if end is None:
            return
        sender, receiver = end.actor.address, end.other.actor.address
        if network.is_cut(sender, receiver):
            return
        speed = network.speed(sender, receiver)
        arrives = world.now + (network.delay_s(sender, receiver) + (len(data) / speed if speed else 0.0))
        if end.last and world.now < end.last_s >= arrives:
            end.last.append(data)  # nothing overtakes on a stream, so one read gets both
            return
        end.last_s = max(end.last_s, arrives)
        end.last = arriving = [data]
        other = end.other

        def arrive() -> None:
            if other.is_open and other.actor.life == other.life:
                data = b"".join(arriving)
                world.bytes += len(data)
                lines, now = data.split(b"\n")[:-1], world.instant(other.actor)
                world.carry_out(other.actor, other.actor.node.handle_news(other.number, lines, now))

        world.at(end.last_s, lambda: world.when_awake(other.actor, other.life, arrive))

    def of(self, actor: Actor) -> list[int]:
        return [number for number, end in self._ends.items() if end.actor is actor]

    def close(self, number: int) -> None:
        """Close a stream from one end; the other end hears of it."""
        end, world = self._ends.pop(number, None), self._world
        if end is None:
            return
        end.is_open = False
        other = end.other
        delay_s = self._network.delay_s(end.actor.address, other.actor.address)

        def hear() -> None:
            if other.is_open and self._ends.pop(other.number, None) is not None:
                other.is_open = False
                self._tell(other)

        at = max(end.last_s, world.now + delay_s)
        world.at(at, lambda: world.when_awake(other.actor, other.life, hear))

    def vanish(self, actor: Actor, *, silent: bool) -> None:
        """End the streams of a node that stops. If it is silent, the others have to notice it."""
        for number in self.of(actor):
            if silent:
                self._ends.pop(number).is_open = False
            else:
                self.close(number)
        self.look()

    def look(self) -> None:
        """Watch for silence from now on, as long as somebody can't be heard."""
        if not self._is_looking:
            self._is_looking = True
            self._world.at(self._world.now + _LOOK_EVERY_S, self._look)

    def _look(self) -> None:
        self._is_looking = False
        world, is_quiet = self._world, False
        for end in list(self._ends.values()):
            actor, other = end.actor, end.other
            is_cut = self._network.is_cut(other.actor.address, actor.address)
            is_heard = other.is_open and other.actor.frozen_until <= world.now and not is_cut
            if is_heard or actor.frozen_until > world.now:
                end.unheard_s = 0.0
                continue
            is_quiet = True
            end.unheard_s += _LOOK_EVERY_S
            if end.unheard_s == _QUIET_S:
                world.carry_out(actor, actor.node.handle_quiet(end.number, world.instant(actor)))
            if end.unheard_s >= actor.settings.streams.silent_s:
                self.close(end.number)
                self._tell(end)
        if is_quiet or self._network.cuts:
            self.look()

    def _tell(self, end: StreamEnd) -> None:
        if end.actor.life == end.life:
            out = end.actor.node.handle_stream_end(end.number, self._world.instant(end.actor))
            self._world.carry_out(end.actor, out)
