"""A cluster in which liars and strangers say what they like, while nodes stop, start and change.

Nobody told them how to lie. They say lines that they heard: again, cut, mixed, or signed anew.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossip.core.effects import OpenStream, Output, Send
from gossip.core.settings import Settings
from gossip.core.user_messages import PROGRAMS, QUESTION
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK, SUSPECT, hello
from gossip.core.wire.signing import Signatures, encoded, signed
from gossip.sim.clock import Clock
from gossip.sim.network import between
from gossip.sim.node import Actor
from gossip.sim.roster import Cast
from gossip.sim.scenario import Clocks, Scenario, Stop
from gossip.sim.world import World
from tools.search_invariants import KNOWN_AFTER_S, Promises

_KEPT = 1000  # lines of each kind about each subject
_KEY_CHARACTERS = 43


class Heard:
    """Every line that anybody ever said, by its kind and then by whom it is about.

    So rare ones are said again as often as words.
    """

    def __init__(self) -> None:
        self._known: set[bytes] = set()
        self._lines: dict[bytes, dict[bytes, list[bytes]]] = {}

    def add(self, data: bytes) -> None:
        for line in data.split(b"\n"):
            if line and line not in self._known:
                self._known.add(line)
                kind, subject = _begin(line)
                lines = self._lines.setdefault(kind, {}).setdefault(subject, [])
                if len(lines) < _KEPT:
                    lines.append(line)

    def any(self, rng: Random) -> bytes:
        """Return one of them, most often a late one; b"" if there are none."""
        if not self._lines:
            return b""
        lines = rng.choice([*rng.choice([*self._lines.values()]).values()])
        return lines[-1 - int(len(lines) * rng.random() ** 2)]

    def about(self, subject: Address, rng: Random) -> Sequence[bytes]:
        """Return all lines of one kind about a node, in their order."""
        name = str(subject).encode("ascii")
        found = [kind[name] for kind in self._lines.values() if name in kind]
        return [*rng.choice(found)] if found else []


class Liar(Struct, eq=False):
    """Makes lies. It has a key of its own, as everybody may have, and nobody else's."""

    _heard: Heard
    _own: Address
    _secret: bytes
    _signatures: Signatures

    @property
    def _ways(self) -> Sequence[Callable[[Random], Sequence[bytes]]]:
        return self._again, self._mixed, self._signed, self._cut, self._asked

    def talk(self, about: Address, rng: Random) -> Iterator[bytes]:
        """Yield lines without end, each with its newline. Many are about one node."""
        if rng.random() < 0.5:
            lines, size = self._heard.about(about, rng), rng.choice([1, 1, 3, 10])
            for at in range(rng.randrange(len(lines) + 1), len(lines), size):
                yield _as_text(lines[at : at + size])
        way = rng.choice(self._ways)
        same = way(rng) if rng.random() < 0.3 else None
        while True:
            yield _as_text(same or way(rng))

    def lie(self, rng: Random) -> bytes:
        """Return some lines in one of the ways to lie."""
        return _as_text(rng.choice(self._ways)(rng))

    def _again(self, rng: Random) -> Sequence[bytes]:
        return [self._heard.any(rng) for _ in range(rng.randint(1, 6))]

    def _mixed(self, rng: Random) -> Sequence[bytes]:
        """A line with fields of others."""
        fields = self._heard.any(rng).split(b" ")
        for _ in range(rng.randint(1, 3)):
            other = self._heard.any(rng).split(b" ")
            at = rng.randrange(min(len(fields), len(other)))
            fields[at] = other[at]
        return [b" ".join(fields)]

    def _signed(self, rng: Random) -> Sequence[bytes]:
        """The same, signed with the liar's own key, and sometimes in its own name."""
        fields = self._mixed(rng)[0].split(b" ")[:-1]
        if len(fields) < 2:
            return []
        if len(fields[-1]) == _KEY_CHARACTERS:
            fields[-1] = encoded(self._signatures.key_of(self._secret)).encode("ascii")
        if rng.random() < 0.5:
            fields[1] = str(self._own).encode("ascii")
        return [signed(b" ".join(fields), "", self._secret, self._signatures)]

    def _cut(self, rng: Random) -> Sequence[bytes]:
        line = self._heard.any(rng)
        return [line[: rng.randrange(len(line) + 1)], self._heard.any(rng)]

    def _asked(self, rng: Random) -> Sequence[bytes]:
        """Doubts about somebody, with a number that may be worth having answered."""
        known = [field for field in self._heard.any(rng).split(b" ")[2:4] if field.isdigit()]
        return [SUSPECT + _begin(self._heard.any(rng))[1] + b" " + (known or [b"7"])[0]]


def _as_text(lines: Sequence[bytes]) -> bytes:
    return b"".join(line + b"\n" for line in lines if line)


def _begin(line: bytes) -> tuple[bytes, bytes]:
    """Return the kind of a line, and whom it is about."""
    if not line.startswith(b"#"):
        return b"", line.split(b",", 1)[0]
    kind, _, rest = line.partition(b" ")
    return kind, rest.split(b" ", 1)[0]


_LOOK_EVERY_S = 1.0
_NODES_MAX, _FEWEST = 14, 3  # honest nodes that are always up
_LEAVING_S = 1.0


class Step(NamedTuple):
    """What happens at a time; its seed decides to whom."""

    number: int
    at: float
    kind: str
    seed: int


class _Deaf:
    """A program that only dials streams and talks: nothing that it hears leads to anything."""

    own = None

    def __getattr__(self, name: str) -> Callable[..., Output]:
        return lambda *_: Output()


class Play:
    """Plays steps. Each step is a method, and its docstring says what happens."""

    def __init__(self, seed: int, steps: Sequence[Step]) -> None:
        rng = Random(f"{seed} cast")
        self.world = world = World(seed)
        self._steps = steps
        self._heard = Heard()
        clocks, usual = Clocks(offset_s=rng.choice([0.0, 0.0, 20.0])), Settings()
        settings = replace(usual, notify=replace(usual.notify, urls=("http://10.66.0.9/",)))  # never called
        scenario = Scenario(
            nodes=rng.randint(5, 10), seed=seed, clocks=clocks, faults=(Stop(keep=True),), settings=settings
        )
        self._cast = cast = Cast(world, scenario, Random(seed))
        cast.liars = set(cast.addresses[: rng.randint(1, 2)])
        self._promises = Promises(world, cast.liars)
        self._lies_until: dict[Address, float] = {}  # in answers
        self._answers = Random(f"{seed} answers")
        self._latest = cast.addresses[-1]  # to whom something has happened
        world.on_said.append(self._heard.add)
        world.on_start.append(self._listen)
        cast.start()
        deaf: Any = _Deaf()
        strangers = [Address(f"10.66.0.{number}", 5001) for number in (1, 2)]
        talkers = [world.actors[each] for each in sorted(cast.liars)]
        talkers += [Actor(stranger, scenario.settings, Clock(), node=deaf) for stranger in strangers]
        self._liars = [
            (each, Liar(self._heard, each.address, rng.randbytes(32), world.signatures)) for each in talkers
        ]

    def run(self) -> None:
        """Play all steps, and wait until all should know what came of them; raise Violation."""
        for step in self._steps:
            self._wait(step.at)
            KINDS[step.kind](self, Random(step.seed))
        self._wait(self.world.now + KNOWN_AFTER_S + _LOOK_EVERY_S)
        self._promises.finish()

    def _wait(self, until: float) -> None:
        while self.world.now < until:
            self.world.run_until(min(until, self.world.now + _LOOK_EVERY_S))
            self._promises.look()
            peer = self._answers.choice(self._promises.honest)  # strangers collect what it says, for later
            peer.answer("10.66.0.1", ASK, self.world.instant(peer))

    def _listen(self, actor: Actor) -> None:
        is_liar = actor.address in self._cast.liars

        def retold(answer: bytes) -> bytes:
            self._heard.add(answer)
            if not is_liar or self._lies_until.get(actor.address, 0.0) < self.world.now:
                return answer
            liar = next(each for other, each in self._liars if other is actor)
            cut = self._answers.choice([len(answer), len(answer), self._answers.randrange(len(answer) + 1)])
            return answer[:cut] + liar.lie(self._answers)

        actor.retold = retold

    # What happens to honest nodes.

    def crash(self, rng: Random, *, silent: bool = False) -> None:
        """a node is killed"""
        honest = self._promises.honest
        if len(honest) > _FEWEST:
            self._kill(rng.choice(honest), silent=silent)

    def vanish(self, rng: Random) -> None:
        """a machine is gone"""
        self.crash(rng, silent=True)

    def back(self, rng: Random) -> None:
        """a dead node starts again, with its data folder or with a new key"""
        if self._promises.down:
            self._latest = address = rng.choice(sorted(self._promises.down))
            del self._promises.down[address]
            self._promises.left.discard(address)
            self.world.restart(address, keep=rng.random() < 0.5)

    def leave(self, rng: Random) -> None:
        """a node leaves"""
        honest = self._promises.honest
        if len(honest) > _FEWEST:
            actor = rng.choice(honest)
            self._promises.left.add(actor.address)
            self.world.carry_out(actor, actor.node.handle_stop(self.world.instant(actor)))
            self.world.run_until(self.world.now + _LEAVING_S)
            self._kill(actor)

    def _kill(self, actor: Actor, *, silent: bool = False) -> None:
        self.world.kill(actor.address, silent=silent)
        self._latest = actor.address
        self._promises.down[actor.address] = self.world.now

    def join(self, _: Random) -> None:
        """a new node joins"""
        if len(self.world.actors) < _NODES_MAX:
            self._cast.newcomer()

    def change(self, rng: Random) -> None:
        """a node sets its state or a tag"""
        actor = rng.choice(self._promises.honest)
        now, self._latest = self.world.instant(actor), actor.address
        if rng.random() < 0.5:
            out = actor.node.set_state(rng.randint(0, 9), now)
        else:
            out = actor.node.set_tags({"role": rng.choice(["db", "web", ""])}, now)
        self.world.carry_out(actor, out)

    def cut(self, rng: Random) -> None:
        """the link between two nodes breaks for a while"""
        cuts, honest = self.world.network.cuts, self._promises.honest
        if not cuts and len(honest) > _FEWEST:
            link = between(*({actor.address} for actor in rng.sample(honest, 2)))
            cuts.append(link)
            self.world.streams.look()
            self.world.at(self.world.now + rng.choice([20.0, 60.0, 120.0]), lambda: cuts.remove(link))

    def freeze(self, rng: Random) -> None:
        """a node stands still for a moment"""
        self.world.freeze(rng.choice(self._promises.honest).address, rng.uniform(0.1, 2.0))

    def tell(self, rng: Random) -> None:
        """a user sends an event, or a node says that it told people of an outage"""
        actor, name = rng.choice(self._promises.honest), f"e{rng.randrange(10**6)}"
        now = self.world.instant(actor)
        self._promises.sent |= {(actor.address, name, "x"), (actor.address, PROGRAMS + name, "x")}
        send = actor.node.send_event(name, "x", {}, now) if rng.random() < 0.5 else None
        self.world.carry_out(actor, send or actor.node.tell_notifiers(name, "x", now))

    def ask(self, rng: Random) -> None:
        """a user asks a node a question"""
        one, other = rng.sample(self._promises.honest, 2)
        name = f"q{rng.randrange(10**6)}"
        self._promises.sent.add((one.address, name, "x"))
        line = one.node.messages.question(other.address, name, "x", self.world.instant(one))
        self._heard.add(line)
        self._question(one, other, line)

    def _question(self, caller: Actor, callee: Actor, line: bytes) -> None:
        out = callee.node.handle_question(caller.address.host, line, self.world.instant(callee))
        self.world.carry_out(callee, out)

    # What liars do.

    def say(self, rng: Random) -> None:
        """somebody says on its streams what it has heard, whole, cut, mixed or signed anew"""
        actor, liar = rng.choice(self._liars)
        until, every_s = self.world.now + rng.choice([0.0, 5.0, 30.0, 90.0]), rng.choice([0.3, 0.5, 2.0])
        talk = liar.talk(self._latest if rng.random() < 0.6 else rng.choice(self._cast.addresses), rng)

        def go_on() -> None:
            said = next(talk)
            streams = self.world.streams.of(actor) if said else ()
            self.world.carry_out(actor, Output([Send(stream, said) for stream in streams]))
            if self.world.now < until:
                self.world.at(self.world.now + every_s, go_on)

        go_on()

    def answer(self, rng: Random) -> None:
        """a member lies in its answers for a while, and some stop halfway"""
        self._lies_until[rng.choice(sorted(self._cast.liars))] = self.world.now + rng.choice([5.0, 60.0])

    def dial(self, rng: Random) -> None:
        """a stranger or a member dials streams to some nodes, with a first line of its own or of others"""
        actor, _ = rng.choice(self._liars)
        now = self.world.instant(actor)
        for peer in rng.sample(self._promises.honest, rng.randint(1, 3)):
            secret, time_ms = rng.randbytes(32), int(1000 * now.wall)
            first = hello(actor.address, peer.address, time_ms, "", secret, self.world.signatures)
            known = self._heard.about(self._latest, rng)
            said = rng.choice(known) if known and rng.random() < 0.3 else first
            self.world.carry_out(actor, Output([OpenStream(peer.address, said)]))

    def call(self, rng: Random) -> None:
        """somebody calls a node, to have something to say later, or repeats a question"""
        actor, _ = rng.choice(self._liars)
        peer, line = rng.choice(self._promises.honest), self._heard.any(rng)
        if line.startswith(QUESTION):
            self._question(actor, peer, line)
        elif not line.startswith(b"#stream "):
            request = rng.choice([b"", ASK, ASK + b" %d" % rng.randrange(100), line])
            peer.answer(actor.address.host, request, self.world.instant(peer))


LIES = ("say", "say", "say", "answer", "dial", "call")
_KINDS = "crash vanish back leave join change cut freeze tell ask say answer dial call"
KINDS: dict[str, Callable[[Play, Random], None]] = {kind: getattr(Play, kind) for kind in _KINDS.split()}
