"""Nodes that only decide who tells people of an outage, in a simulated time, with one chat."""

from __future__ import annotations

import heapq
import json
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import count
from math import inf
from random import Random
from typing import Any, NamedTuple

from msgspec import convert, to_builtins

from gossip.alerts.budget import Spent
from gossip.alerts.claims import Kind, mark_of
from gossip.alerts.delivery import LONGEST_S
from gossip.alerts.incidents import Incident
from gossip.alerts.scheduler import HEAL_S, HEARD_S, SEND_S, Claim, Scene, Send, Turns
from gossip.core.effects import Instant
from gossip.core.wire.address import Address

_WALL = 1_800_000_000.0


class Post(NamedTuple):
    """What came in the chat, when and from whom."""

    at: float
    sender: int
    kind: str
    about: frozenset[int]


class Stage:
    """Nodes are numbers from 0. A death is found after some three seconds, by each node at another moment."""

    def __init__(self, size: int, seed: int) -> None:
        self.now = 0.0
        self.posts: list[Post] = []
        self.rng = Random(seed)
        self.nodes = [Address(f"10.0.{number // 200}.{number % 200 + 1}", 5001) for number in range(size)]
        self.turns = [Turns(address) for address in self.nodes]
        self.dead: set[int] = set()
        self.frozen: set[int] = set()
        self.sides: Callable[[int], int] = lambda node: 0  # who hears whom
        self.chat: Callable[[int], str] = lambda node: "takes"
        self.liars: set[int] = set()
        self.late_s = 0.0  # a busy machine finds deaths so much later
        self._sending: set[int] = set()
        self._posted: set[int] = set()  # these don't know yet whether that was taken
        self._began = dict.fromkeys(range(size), -100.0)
        self._claims: list[tuple[float, int, Claim]] = []
        self._lost: list[set[int]] = [set() for _ in self.nodes]
        self._doubted: list[set[int]] = [set() for _ in self.nodes]
        self._due: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = count()

    def at(self, when: float, do: Callable[[], object]) -> None:
        heapq.heappush(self._due, (when, next(self._numbers), do))

    def run(self, until: float) -> None:
        for node in range(len(self.nodes)):
            self.at(self.now + self.rng.random() / 2, lambda node=node: self._look(node, until))
        while self._due and self._due[0][0] <= until:
            self.now, _, do = heapq.heappop(self._due)
            do()
        self.now = until

    # Faults.

    def kill(self, *members: int, is_silent: bool = True) -> None:
        self.dead |= {*members}
        self._find("lost", members, [*range(len(self.nodes))], is_silent=is_silent)

    def start(self, *members: int) -> None:
        self.dead -= {*members}
        self._began |= dict.fromkeys(members, self.now)
        self.restart(*members)
        self._find("well", members, [*range(len(self.nodes))])

    def restart(self, *members: int) -> None:
        """Restart nodes so quickly that nobody notices. They know what they had in their snapshots."""
        for member in members:
            kept = json.dumps(to_builtins(self.turns[member].to_keep(self._instant())))
            self.turns[member] = Turns(self.nodes[member])
            self.turns[member].restore(
                *convert(json.loads(kept), tuple[list[Incident], list[Spent]]), self._instant()
            )

    def upgrade(self, member: int, takes_s: float) -> None:
        """Stop a node in order, once it has sent what it is sending, and start it again."""
        if member in self._posted:
            self.at(self.now + 0.1, lambda: self.upgrade(member, takes_s))
            return
        kept = self.turns[member].to_keep(self._instant())
        self.dead.add(member)
        for observer in {*range(len(self.nodes))} - self.dead:
            self._lost[observer].add(member)
            self.turns[observer].incidents.leave(self.nodes[member], self._instant())
        self.at(self.now + takes_s, lambda: self._start_again(member, kept, takes_s))

    def _start_again(self, member: int, kept: Any, away_s: float) -> None:
        """Start a node that was away; it hears what was said in the last minute."""
        turns = self.turns[member] = Turns(self.nodes[member])
        turns.restore(*kept, self._instant())
        began = self._began[member] = self.now
        self.dead.discard(member)
        returned, self._lost[member] = self._lost[member] - self.dead, {*self.dead}
        self._find("well", [*returned], [member])
        self._find("well", [member], [*range(len(self.nodes))])
        for at, sender, claim in self._claims:
            if at > began - 60:
                self.at(began + self.rng.uniform(0.2, 3), partial(self._hear, turns, sender, claim))

        def witnesses() -> dict[Address, float]:
            here = {each: at for each, at in self._began.items() if at < began - 20}
            return {
                self.nodes[each]: _WALL + at for each, at in here.items() if each not in self.dead | {member}
            }

        def settle() -> None:
            since = -inf if away_s > HEARD_S else began
            if self.now >= began + 20:
                turns.incidents.leave_to_others(witnesses(), since, self._instant())
            else:
                if witnesses():
                    turns.woke(self._instant(), 1.0)
                self.at(self.now + 0.5, settle)

        settle()

    def cut(self, side: Collection[int]) -> None:
        self.sides = lambda node: node in side
        others = [node for node in range(len(self.nodes)) if node not in side]
        self._find("lost", [*side], others, is_silent=True)
        self._find("lost", others, [*side], is_silent=True)

    def heal(self) -> None:
        self.sides = lambda node: 0
        everybody = [*range(len(self.nodes))]
        self._find("well", everybody, everybody)

    def fail(self, *members: int, **how: Any) -> None:
        self._find("lost", members, [*range(len(self.nodes))], service="web", **how)

    def _find(self, what: str, members: Sequence[int], observers: Sequence[int], **how: Any) -> None:
        """Let observers notice something, each at its own time. They doubt for a while before a death."""
        is_death, spread_s = what == "lost" and not how.get("service"), 3.0 if how.get("is_silent") else 0.8
        for member in members:
            takes_s = 0.0 if how.get("service") else self.rng.uniform(0, 2) + (2.5 + self.late_s) * is_death
            for observer in observers:
                if member != observer or how.get("service"):
                    at = self.now + takes_s + self.rng.uniform(0, spread_s)
                    pair = observer, member
                    if is_death:
                        self.at(at - self.late_s - self.rng.uniform(1.5, 2.5), partial(self._doubt, *pair))
                    self.at(at, partial(self._found, what, *pair, **how))

    def _doubt(self, observer: int, member: int) -> None:
        self._doubted[observer].add(member)
        self.turns[observer].incidents.doubt(self.nodes[member], self._instant())
        self.turns[observer].due_at = self.now

    def _found(self, what: str, observer: int, member: int, **how: Any) -> None:
        if observer in self.dead:
            return
        lost = self._lost[observer]
        self._doubted[observer].discard(member)
        if (
            what == "lost"
            and member not in self.dead
            and self.sides(member) == self.sides(observer)
            and not how.get("service")
        ):
            what, how = "well", {}  # it was back before
        if not how.get("service"):
            (lost.add if what == "lost" else lost.discard)(member)
        getattr(self.turns[observer].incidents, what)(self.nodes[member], self._instant(), **how)
        self.turns[observer].due_at = self.now

    # What nodes do.

    def _look(self, node: int, until: float) -> None:
        turns = self.turns[node]
        if node not in self.dead | self.frozen | self._sending and turns.due_at <= self.now:
            scene = self._scene(node)
            for claim in turns.repeated(self._instant(), scene.senders):
                self._spread(node, claim)
            order = turns.look(self._instant(), scene)
            if order is not None:
                self._connect(node, order, self.now)
        self.at(self.now + 0.5, lambda: self._look(node, until))

    def _scene(self, node: int) -> Scene:
        alive = [each for each in range(len(self.nodes)) if each not in self._lost[node]]
        return Scene([self.nodes[each] for each in alive], len(alive), len(self._doubted[node]))

    def _connect(self, node: int, order: Send, began: float, again_s: float = 1.0) -> None:
        """Reach the chat, and post a message there once that is due."""
        chat = "lies" if node in self.liars else self.chat(node)
        self._sending.add(node)
        if chat == "hangs" and self.now + again_s < began + LONGEST_S:  # TCP tries again
            self.at(self.now + again_s, lambda: self._connect(node, order, began, 2 * again_s))
        elif chat in ("hangs", "is away", "kills"):
            self._sending.discard(node)
            self.kill(*[node] * (chat == "kills"))
        else:
            wait_s = max(order.wait_s, HEAL_S * (self.now > began + SEND_S))
            self.at(self.now + wait_s, lambda: self._post(node, order, chat))

    def _post(self, node: int, order: Send, chat: str) -> None:
        found = (
            None if node in self.dead else self.turns[node].renewed(order, self._instant(), self._scene(node))
        )
        if found is None:
            self._sending.discard(node)
            return
        order = found
        if chat != "lies":
            about = frozenset(self.nodes.index(each.member) for each in order.incidents)
            self.posts.append(Post(self.now, node, order.kind, about))
            self._posted.add(node)
        is_sure = chat in ("takes", "lies")
        self.at(self.now + (0.2 if is_sure else SEND_S), lambda: self._tell(node, order, is_sure=is_sure))

    def _tell(self, node: int, order: Send, *, is_sure: bool) -> None:
        self._sending.discard(node)
        self._posted.discard(node)
        self._spread(node, self.turns[node].sent(order, self._instant(), is_sure=is_sure))

    def claim(self, node: int, kind: Kind, *members: int) -> None:
        """Let a node say that it told people."""
        marks = [mark_of(self.nodes[member]) for member in members]
        self._spread(node, Claim(kind, int(1000 * self._instant().wall), True, marks))

    def _spread(self, node: int, claim: Claim) -> None:
        self._claims.append((self.now, node, claim))
        for other, turns in enumerate(self.turns):
            if other not in (node, *self.dead) and self.sides(other) == self.sides(node):
                self.at(self.now + self.rng.uniform(0, 0.1), partial(self._hear, turns, node, claim))

    def _hear(self, turns: Turns, sender: int, claim: Claim) -> None:
        turns.incidents.hear(self.nodes[sender], claim, self._instant())
        turns.due_at = self.now

    def _instant(self) -> Instant:
        return Instant(_WALL + self.now, self.now)
