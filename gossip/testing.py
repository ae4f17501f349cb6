"""A cluster in memory, for the tests of programs that use the library.

>>> world = World()
>>> cache, other = (world.join(tags={"role": "cache"}) for _ in range(2))
>>> world.kill(other)
>>> cache.members(role="cache") == [cache.me]
True

Its nodes run the code of real nodes, on a simulated network and in a time of its own.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import count, permutations, product
from math import inf
from threading import RLock
from time import monotonic, time
from typing import Any, cast

from msgspec import to_builtins

from gossip.api import NodeApi, QueryResponse
from gossip.client.addresses import expand_port_range
from gossip.client.arguments import merge_settings
from gossip.client.cluster import Cluster
from gossip.client.connection import command_output
from gossip.client.events import Events
from gossip.client.members import CLOSED_MESSAGE, ENDED_MESSAGE, GossipError, NodeFailed, NodeGone, Question
from gossip.client.queries import QueryHandlers
from gossip.client.replica import Replica
from gossip.client.snapshot import MemberSnapshot
from gossip.commands import overview
from gossip.commands.as_text import line_kind
from gossip.commands.registry import run_command
from gossip.commands.trace import event_subject, format_event_json, is_published_event
from gossip.config.loader import ConfigError, flatten_tables, load_settings
from gossip.core.effects import Instant, Output
from gossip.core.events import Event
from gossip.core.user_messages import MAX_ANSWER_BYTES, describe_size_error
from gossip.core.views.models import MemberReport, MemberView, NodeStatus
from gossip.core.wire.address import Address, is_in_networks
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import matches_tags
from gossip.sim import world as sim
from gossip.sim.clock import EPOCH, NodeClock
from gossip.sim.network import block_between
from gossip.sim.node import SimNode
from gossip.util.program import FROM_PYTHON_OPTION

__all__ = ["World"]

_Programs = Cluster | Iterable[Cluster]
_STEP_S = 0.02
_PROPAGATION_S = 0.2  # until all have heard what one says
_SETTLE_TIMEOUT_S = 600.0  # until all have noticed what happened
_START_EVERY_S = 1.0  # so that each program has its age
_SEED_COUNT = 3  # members through which a newcomer joins


class World:
    """A cluster in memory: no processes, no ports and no waiting.

    Its nodes run the code of real ones. But time passes only while something is done here or by a Cluster,
    and then at once: a killed member is known to be dead within milliseconds. Nodes have no hooks, and listen
    to nobody outside.
    """

    def __init__(self, seed: int = 1) -> None:
        """Make a world without nodes. Another seed gives other random choices."""
        self._sim = sim.World(seed)
        self._started_at = time()
        self._nodes: dict[Address, _SimulatedSession] = {}
        self._clusters: list[Cluster] = []  # or they would leave when a test forgets them
        self._numbers = count(1)
        self._lock = RLock()  # programs may have threads
        self._sim.observe(lambda actor, event, _: self._nodes[actor.address].handle_event(event))

    # What happens to programs.

    def join(
        self,
        name: str = "",
        *,
        listen: str = "",
        state: int = 0,
        tags: Mapping[str, str] | None = None,
        settings: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> Cluster:
        """Start a program whose node joins the others, and return its Cluster.

        The arguments are those of `Cluster`. With asyncio, use `gossip.aio.Cluster.over(world.join())`.
        """
        with self._lock:
            self.wait(_START_EVERY_S)
            living = self._live_addresses()
            places = expand_port_range(listen or f"10.0.0.{next(self._numbers)}:5001")
            listen = next((place for place in places if place not in map(str, living)), places[0])
            given = merge_settings(
                settings, tags, join=map(str, living[:_SEED_COUNT]), listen=listen, name=name, state=state
            )
            try:
                read = load_settings(options=flatten_tables(given, FROM_PYTHON_OPTION))
            except ConfigError as error:
                raise NodeFailed(f"the node at {listen} didn't start: {error}") from None
            address = Address.parse(read.node.listen)
            if address in living:
                raise NodeFailed(f"the node at {address} didn't start: the port is in use")
            actor = self._sim.add_node(read, address, None, NodeClock(self._started_at - EPOCH))
            self._nodes[address] = node = _SimulatedSession(self, actor)
            others = [other for other in living if self._would_answer(other, address)]
            pairs = [*product(others, [address]), *product([address], others)]
            self._wait_until(lambda: all(self._is_healthy(*pair) for pair in pairs))
            node.sync_members()
            cluster = Cluster.__new__(Cluster)
            cluster._bind_session(node)
            self._clusters.append(cluster)
            return cluster

    def kill(self, program: Cluster) -> None:
        """End a program without a word, as `kill -9` does; return when the others know that it is dead."""
        with self._lock:
            (address,) = _addresses(program)
            self._sim.kill(address)
            self._nodes[address].mark_killed()
            self._wait_until(
                lambda: not any(self._member_view(other, address) for other in self._live_addresses())
            )

    def suspect(self, program: Cluster) -> None:
        """Let a program stand still; return when the others suspect it. Seconds later they call it dead."""
        with self._lock:
            (address,) = _addresses(program)
            self._sim.freeze(address, inf)
            others = [other for other in self._live_addresses() if other != address]
            self._wait_until(lambda: not any(self._is_healthy(other, address) for other in others))

    def cut(self, some: _Programs, others: _Programs) -> None:
        """Let nothing through between some programs and others; return when they have noticed it."""
        with self._lock:
            one, other = _addresses(some), _addresses(others)
            self._sim.network.filters.append(block_between(one, other))
            self._sim.streams.watch_for_silence()
            pairs = [*product(one, other), *product(other, one)]
            self._wait_until(lambda: all(self._has_detected_unreachable(*pair) for pair in pairs))

    def heal(self) -> None:
        """Let everything through, and let all programs go on; return when all know each other."""
        with self._lock:
            self._sim.network.heal(self._sim.now)
            living = self._live_addresses()
            for address in living:
                self._sim.thaw(address)
            pairs = [*permutations(living, 2)]
            self._wait_until(lambda: all(self._is_healthy(*pair) for pair in pairs))

    def wait(self, seconds: float) -> None:
        """Let time pass for all nodes, at once."""
        with self._lock:
            self._sim.run_until(self._sim.now + seconds)

    # What nodes need.

    def instant(self, actor: SimNode) -> Instant:
        return self._sim.read_clock(actor)

    def carry_out(self, actor: SimNode, do: Callable[[Instant], Output]) -> None:
        with self._lock:
            self._sim.apply_output(actor, do(self.instant(actor)))
            self.wait(_PROPAGATION_S)

    def leave(self, actor: SimNode) -> None:
        with self._lock:
            if actor.alive:
                self.carry_out(actor, actor.node.handle_stop)
                self._sim.kill(actor.address)

    def ask(self, asked: Address, question: Question, timeout_s: float) -> tuple[str, str]:
        """Return a member's answer, or "" and why there is none. The program's function runs meanwhile."""
        began, can_answer = monotonic(), self._would_answer(asked, Address.parse(question.sender))
        found = self._nodes[asked].handle_query(question) if can_answer else None
        if found is None or monotonic() - began > timeout_s:
            return "", f"no answer within {timeout_s:.2g} s"
        return found

    # Inside.

    def _live_addresses(self) -> list[Address]:
        return [address for address, actor in self._sim.nodes.items() if actor.alive]

    def _would_answer(self, callee: Address, caller: Address) -> bool:
        """Tell whether a living node would answer another one now."""
        is_frozen = self._sim.nodes[callee].frozen_until > self._sim.now
        return not is_frozen and not self._sim.network.is_blocked(caller, callee)

    def _member_view(self, observer: Address, other: Address) -> MemberView | None:
        actor = self._sim.nodes[observer]
        return actor.node.views.member(other, self.instant(actor))

    def _is_healthy(self, observer: Address, other: Address) -> bool:
        row = self._member_view(observer, other)
        return row is not None and row.status == "ok" and row.unreachable_s is None

    def _has_detected_unreachable(self, observer: Address, other: Address) -> bool:
        """Tell whether a node has found out that it can't call another one."""
        row = self._member_view(observer, other)
        return row is None or row.unreachable_s is not None

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        """Let time pass until something is so, or it is clear that it won't be."""
        until = self._sim.now + _SETTLE_TIMEOUT_S
        while not condition() and self._sim.now < until:
            self.wait(_STEP_S)


def _addresses(programs: _Programs) -> list[Address]:
    chosen = [programs] if isinstance(programs, Cluster) else programs
    return [Address.parse(program.address) for program in chosen]


# A node in memory, as its Cluster sees it, and as the commands do that the Cluster runs.


class _SimulatedSession:
    """What a Cluster stands on in a World."""

    def __init__(self, world: World, actor: SimNode) -> None:
        self.actor = actor
        self.address = self.where = str(actor.address)
        self.is_closed = False
        self._world = world
        self._api = _SimulatedNodeApi(world, self)
        self._replica = Replica(self.address)
        self._query_handlers = QueryHandlers()
        self._error: GossipError | None = None  # why it has ended, if not by `close`

    def handle_event(self, event: Event) -> None:
        """Take what the node tells, as a program gets it over the control socket."""
        if is_published_event(event):
            own, wall = self.actor.address, self._api.now.wall
            row = overview.member_view_of(cast(NodeApi, self._api), event_subject(event, own))
            told = {
                "event": json.loads(format_event_json(event, wall, own)),
                "member": to_builtins(row),
                "lost": 0,
            }
            self._replica.apply_event(told)

    def sync_members(self) -> None:
        picture = overview.build_overview(cast(NodeApi, self._api))
        self._replica.apply_full_sync(to_builtins(picture.rows))

    def mark_killed(self) -> None:
        self._error = NodeGone(ENDED_MESSAGE.format(self.where))
        self._replica.end_subscriptions(self._error)

    # What its Cluster asks for: the Session of `gossip/client/session.py`.

    @property
    def snapshot(self) -> MemberSnapshot:
        """What it knows now; raise NodeGone if it has ended."""
        if self.is_closed:
            raise NodeGone(CLOSED_MESSAGE)
        if self._error is not None:
            raise NodeGone(*self._error.args)
        return self._replica.snapshot

    def run_command(self, *words: str, is_slow: bool = False) -> list[str]:
        """Run a command, and return its lines; raise Refused or NodeGone."""
        assert self.snapshot
        result = run_command(cast(NodeApi, self._api), words)
        kinds = dict(enumerate(map(line_kind, result.lines)))
        return command_output({"ok": result.ok, "lines": [*map(str, result.lines)], "kinds": kinds})

    def subscribe(self, events: Events) -> None:
        assert self.snapshot
        self._replica.subscribe(events)

    def register_handlers(self, answers: QueryHandlers) -> None:
        assert self.snapshot
        self._query_handlers = answers

    def wait_until_joined(self, join_s: float) -> None:
        """Do nothing: a node of a World has met the others."""

    def leave(self) -> None:
        self.close()

    def close(self) -> None:
        """Stop the node in order; a second call does nothing."""
        if not self.is_closed:
            self.is_closed = True
            self._world.leave(self.actor)
            self._replica.end_subscriptions(None)

    def handle_query(self, question: Question) -> tuple[str, str]:
        if question.name not in self._query_handlers.names:
            return "", f"it has no hook for {question.name}"
        networks = self.actor.settings.hooks.accept_from
        if question.sender != self.address and not is_in_networks(
            Address.parse(question.sender).host, networks
        ):
            return "", f"it accepts nothing from {question.sender}"
        text, problem = self._query_handlers.handle_query(question)
        problem = problem or describe_size_error(
            "its answer", text.encode("utf-8", "replace"), MAX_ANSWER_BYTES
        )
        return "" if problem else text, problem


class _SimulatedNodeApi:
    """What the commands of a Cluster ask of a node; `Daemon` does the same for a real one."""

    def __init__(self, world: World, node: _SimulatedSession) -> None:
        self._world, self._actor = world, node.actor

    @property
    def now(self) -> Instant:
        return self._world.instant(self._actor)

    def status(self) -> NodeStatus:
        return self._actor.node.views.status()

    def members(self) -> Sequence[MemberView]:
        return self._actor.node.views.members(self.now)

    def blacklist(self) -> Sequence[MemberView]:
        return self._actor.node.views.tombstones(self.now)

    def convergence(self) -> None:
        return None

    def explain(self, address: Address) -> MemberReport:
        return self._actor.node.views.explain(address, self.now)

    def set_state(self, state: int) -> Entry:
        self._world.carry_out(self._actor, lambda now: self._actor.node.set_state(state, now))
        return self._actor.node.local_record.entry

    def set_tags(self, changes: Mapping[str, str]) -> Mapping[str, str]:
        self._world.carry_out(self._actor, lambda now: self._actor.node.set_tags(changes, now))
        return self._actor.node.local_record.tags

    def save(self) -> str:
        return ""  # nodes of a World have no folder

    def send_event(self, name: str, text: str, tags: Mapping[str, str]) -> None:
        self._world.carry_out(self._actor, lambda now: self._actor.node.send_event(name, text, tags, now))

    def ask(
        self,
        name: str,
        text: str,
        tags: Mapping[str, str],
        timeout_s: float,
        tell: Callable[[QueryResponse], None],
        only: Address | None = None,
    ) -> None:
        own = self._actor.address
        self._actor.node.messages.create_query(own, name, text, self.now)  # finds out whether it can be asked
        question = Question(name, text, str(own))
        for view in self.members():
            address = view.entry.address
            if matches_tags(view.tags, tags) and only in (None, address):
                began = monotonic()
                said, problem = self._world.ask(address, question, timeout_s)
                tell(QueryResponse(address, view.name or "", said, problem, round(monotonic() - began, 3)))
