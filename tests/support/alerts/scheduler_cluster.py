"""A discrete-event simulation of nodes that run only an AlertScheduler, with one shared receiver."""

import heapq
import json
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import count
from math import inf
from random import Random
from typing import Any, NamedTuple

from msgspec import convert, to_builtins

from gossip.core.effects import Instant
from gossip.core.wire.address import Address
from gossip.features.alerts.budget import BudgetCharge
from gossip.features.alerts.claims import AlertKind, incident_fingerprint
from gossip.features.alerts.delivery import DELIVERY_TIMEOUT_S
from gossip.features.alerts.incidents import Incident
from gossip.features.alerts.scheduler import (
    CLAIM_REPLAY_S,
    HEAL_S,
    SEND_S,
    AlertScheduler,
    DeliveryClaim,
    PendingAlert,
    SenderView,
)

_WALL = 1_800_000_000.0


class Post(NamedTuple):
    """An alert that the receiver got, with its time and sender."""

    at: float
    sender: int
    kind: str
    about: frozenset[int]


class SchedulerCluster:
    """Nodes are numbered from 0. Each detects a death after about three seconds, at a slightly different
    time.
    """

    def __init__(self, size: int, seed: int) -> None:
        self.now = 0.0
        self.posts: list[Post] = []
        self.rng = Random(seed)
        self.nodes = [Address(f"10.0.{number // 200}.{number % 200 + 1}", 5001) for number in range(size)]
        self.schedulers = [AlertScheduler(address) for address in self.nodes]
        self.dead: set[int] = set()
        self.frozen: set[int] = set()
        self.sides: Callable[[int], int] = lambda node: 0  # the side of the partition that a node is on
        self.chat: Callable[[int], str] = lambda node: "takes"
        self.liars: set[int] = set()
        self.late_s = 0.0  # extra detection delay, as on a busy host
        self._sending: set[int] = set()
        self._posted: set[int] = set()  # nodes that await the receiver's response
        self._began = dict.fromkeys(range(size), -100.0)
        self._claims: list[tuple[float, int, DeliveryClaim]] = []
        self._lost: list[set[int]] = [set() for _ in self.nodes]
        self._suspected: list[set[int]] = [set() for _ in self.nodes]
        self._due: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = count()

    def at(self, when: float, do: Callable[[], object]) -> None:
        heapq.heappush(self._due, (when, next(self._numbers), do))

    def run(self, until: float) -> None:
        for node in range(len(self.nodes)):
            self.at(self.now + self.rng.random() / 2, lambda node=node: self._poll(node, until))
        while self._due and self._due[0][0] <= until:
            self.now, _, do = heapq.heappop(self._due)
            do()
        self.now = until

    # Faults.

    def kill(self, *members: int, is_silent: bool = True) -> None:
        self.dead |= {*members}
        self._schedule_detection("record_failure", members, [*range(len(self.nodes))], is_silent=is_silent)

    def start(self, *members: int) -> None:
        self.dead -= {*members}
        self._began |= dict.fromkeys(members, self.now)
        self.restart(*members)
        self._schedule_detection("record_recovery", members, [*range(len(self.nodes))])

    def restart(self, *members: int) -> None:
        """Restart nodes from their snapshots, too quickly for peers to notice."""
        for member in members:
            saved = json.dumps(to_builtins(self.schedulers[member].snapshot(self._instant())))
            self.schedulers[member] = AlertScheduler(self.nodes[member])
            self.schedulers[member].restore(
                *convert(json.loads(saved), tuple[list[Incident], list[BudgetCharge]]), self._instant()
            )

    def upgrade(self, member: int, takes_s: float) -> None:
        """Stop a node gracefully, after any alert in flight, and start it again `takes_s` later."""
        if member in self._posted:
            self.at(self.now + 0.1, lambda: self.upgrade(member, takes_s))
            return
        saved = self.schedulers[member].snapshot(self._instant())
        self.dead.add(member)
        for observer in {*range(len(self.nodes))} - self.dead:
            self._lost[observer].add(member)
            self.schedulers[observer].incidents.record_leave(self.nodes[member], self._instant())
        self.at(self.now + takes_s, lambda: self._start_again(member, saved, takes_s))

    def _start_again(self, member: int, saved: Any, away_s: float) -> None:
        """Start a node that was down. It receives the claims of the last minute."""
        turns = self.schedulers[member] = AlertScheduler(self.nodes[member])
        turns.restore(*saved, self._instant())
        began = self._began[member] = self.now
        self.dead.discard(member)
        returned, self._lost[member] = self._lost[member] - self.dead, {*self.dead}
        self._schedule_detection("record_recovery", [*returned], [member])
        self._schedule_detection("record_recovery", [member], [*range(len(self.nodes))])
        for at, sender, claim in self._claims:
            if at > began - 60:
                self.at(began + self.rng.uniform(0.2, 3), partial(self._receive_claim, turns, sender, claim))

        def witnesses() -> dict[Address, float]:
            here = {each: at for each, at in self._began.items() if at < began - 20}
            return {
                self.nodes[each]: _WALL + at for each, at in here.items() if each not in self.dead | {member}
            }

        def settle() -> None:
            since = -inf if away_s > CLAIM_REPLAY_S else began
            if self.now >= began + 20:
                turns.incidents.presume_reported(witnesses(), since, self._instant())
            else:
                if witnesses():
                    turns.pause(self._instant(), 1.0)
                self.at(self.now + 0.5, settle)

        settle()

    def cut(self, side: Collection[int]) -> None:
        self.sides = lambda node: node in side
        others = [node for node in range(len(self.nodes)) if node not in side]
        self._schedule_detection("record_failure", [*side], others, is_silent=True)
        self._schedule_detection("record_failure", others, [*side], is_silent=True)

    def heal(self) -> None:
        self.sides = lambda node: 0
        everybody = [*range(len(self.nodes))]
        self._schedule_detection("record_recovery", everybody, everybody)

    def fail(self, *members: int, **how: Any) -> None:
        self._schedule_detection("record_failure", members, [*range(len(self.nodes))], check="web", **how)

    def _schedule_detection(
        self, what: str, members: Sequence[int], observers: Sequence[int], **how: Any
    ) -> None:
        """Have each observer call the IncidentTracker method `what` for each member, after a random delay.

        A death is preceded by a suspicion.
        """
        is_death, spread_s = (
            what == "record_failure" and not how.get("check"),
            3.0 if how.get("is_silent") else 0.8,
        )
        for member in members:
            takes_s = 0.0 if how.get("check") else self.rng.uniform(0, 2) + (2.5 + self.late_s) * is_death
            for observer in observers:
                if member != observer or how.get("check"):
                    at = self.now + takes_s + self.rng.uniform(0, spread_s)
                    pair = observer, member
                    if is_death:
                        self.at(at - self.late_s - self.rng.uniform(1.5, 2.5), partial(self._suspect, *pair))
                    self.at(at, partial(self._detect, what, *pair, **how))

    def _suspect(self, observer: int, member: int) -> None:
        self._suspected[observer].add(member)
        self.schedulers[observer].incidents.record_suspicion(self.nodes[member], self._instant())
        self.schedulers[observer].due_at = self.now

    def _detect(self, what: str, observer: int, member: int, **how: Any) -> None:
        if observer in self.dead:
            return
        lost = self._lost[observer]
        self._suspected[observer].discard(member)
        if (
            what == "record_failure"
            and member not in self.dead
            and self.sides(member) == self.sides(observer)
            and not how.get("check")
        ):
            what, how = "record_recovery", {}  # it recovered before the death was detected
        if not how.get("check"):
            (lost.add if what == "record_failure" else lost.discard)(member)
        getattr(self.schedulers[observer].incidents, what)(self.nodes[member], self._instant(), **how)
        self.schedulers[observer].due_at = self.now

    # What nodes do.

    def _poll(self, node: int, until: float) -> None:
        turns = self.schedulers[node]
        if node not in self.dead | self.frozen | self._sending and turns.due_at <= self.now:
            view = self._sender_view(node)
            for claim in turns.claims_to_repeat(self._instant(), view.senders):
                self._broadcast(node, claim)
            alert = turns.poll(self._instant(), view)
            if alert is not None:
                self._connect(node, alert, self.now)
        self.at(self.now + 0.5, lambda: self._poll(node, until))

    def _sender_view(self, node: int) -> SenderView:
        alive = [each for each in range(len(self.nodes)) if each not in self._lost[node]]
        return SenderView([self.nodes[each] for each in alive], len(alive), len(self._suspected[node]))

    def _connect(self, node: int, alert: PendingAlert, began: float, again_s: float = 1.0) -> None:
        """Connect to the receiver, and post the alert after its waiting time."""
        chat = "lies" if node in self.liars else self.chat(node)
        self._sending.add(node)
        if chat == "hangs" and self.now + again_s < began + DELIVERY_TIMEOUT_S:  # TCP tries again
            self.at(self.now + again_s, lambda: self._connect(node, alert, began, 2 * again_s))
        elif chat in ("hangs", "is away", "kills"):
            self._sending.discard(node)
            self.kill(*[node] * (chat == "kills"))
        else:
            wait_s = max(alert.wait_s, HEAL_S * (self.now > began + SEND_S))
            self.at(self.now + wait_s, lambda: self._post(node, alert, chat))

    def _post(self, node: int, alert: PendingAlert, chat: str) -> None:
        found = (
            None
            if node in self.dead
            else self.schedulers[node].refresh(alert, self._instant(), self._sender_view(node))
        )
        if found is None:
            self._sending.discard(node)
            return
        alert = found
        if chat != "lies":
            about = frozenset(self.nodes.index(each.member) for each in alert.incidents)
            self.posts.append(Post(self.now, node, alert.kind, about))
            self._posted.add(node)
        is_sure = chat in ("takes", "lies")
        self.at(
            self.now + (0.2 if is_sure else SEND_S),
            lambda: self._finish_sending(node, alert, is_sure=is_sure),
        )

    def _finish_sending(self, node: int, alert: PendingAlert, *, is_sure: bool) -> None:
        self._sending.discard(node)
        self._posted.discard(node)
        self._broadcast(node, self.schedulers[node].record_sent(alert, self._instant(), is_confirmed=is_sure))

    def claim(self, node: int, kind: AlertKind, *members: int) -> None:
        """Have a node claim that it sent an alert, without sending one."""
        marks = [incident_fingerprint(self.nodes[member]) for member in members]
        self._broadcast(node, DeliveryClaim(kind, int(1000 * self._instant().wall), True, marks))

    def _broadcast(self, node: int, claim: DeliveryClaim) -> None:
        self._claims.append((self.now, node, claim))
        for other, turns in enumerate(self.schedulers):
            if other not in (node, *self.dead) and self.sides(other) == self.sides(node):
                self.at(self.now + self.rng.uniform(0, 0.1), partial(self._receive_claim, turns, node, claim))

    def _receive_claim(self, turns: AlertScheduler, sender: int, claim: DeliveryClaim) -> None:
        turns.incidents.record_claim(self.nodes[sender], claim, self._instant())
        turns.due_at = self.now

    def _instant(self) -> Instant:
        return Instant(_WALL + self.now, self.now)
