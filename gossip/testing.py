"""A simulated cluster, for testing programs that use the library.

>>> world = World()
>>> cache, other = (world.join(tags={"role": "cache"}) for _ in range(2))
>>> world.kill(other)
>>> cache.members(role="cache") == [cache.me]
True

The nodes run the real protocol code, on the simulator's network and virtual clock.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import count, permutations, product
from math import inf
from threading import RLock
from time import monotonic, time
from typing import Any, cast

from msgspec import to_builtins

from gossip.client.addresses import expand_port_range
from gossip.client.arguments import merge_settings
from gossip.client.cluster import Cluster
from gossip.client.connection import command_output
from gossip.client.event_queue import Events
from gossip.client.members import CLOSED_MESSAGE, ENDED_MESSAGE, GossipError, NodeFailed, NodeGone, Question
from gossip.client.queries import QueryHandlers
from gossip.client.replica import Replica
from gossip.client.snapshot import MemberSnapshot
from gossip.common.config.loader import ConfigError, flatten_tables, load_settings
from gossip.common.usage.selector import Selector
from gossip.common.util.program import FROM_PYTHON_OPTION
from gossip.core.effects import Instant, Output
from gossip.core.events import Event
from gossip.core.settings import LiveSettings
from gossip.core.text import format_significant
from gossip.core.user_messages import MAX_ANSWER_BYTES, describe_size_error, find_refusal
from gossip.core.views.models import MemberReport, MemberView, NodeStatus
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.lab.sim import world as sim
from gossip.lab.sim.clock import EPOCH, NodeClock
from gossip.lab.sim.network import block_between
from gossip.lab.sim.node import SimNode
from gossip.server.api import NodeApi, QueryResponse
from gossip.server.commands import overview
from gossip.server.commands.as_text import line_kind
from gossip.server.commands.registry import run_command
from gossip.server.commands.trace import event_subject, format_event_json, is_published_event

__all__ = ["World"]

type _Programs = Cluster | Iterable[Cluster]
_STEP_S = 0.02
_PROPAGATION_S = 0.2  # virtual time for an update to reach all nodes
_SETTLE_TIMEOUT_S = 600.0  # virtual time after which waiting for a condition gives up
_START_EVERY_S = 1.0  # gives each node a distinct start time, for `oldest`
_SEED_COUNT = 3  # how many existing members a new node joins through


class World:
    """An in-memory cluster that needs no processes, ports or sleeping.

    Time is virtual: it advances only inside calls to the World or to one of its Clusters, as fast as the CPU
    allows. A killed member is therefore declared dead within milliseconds. The nodes run no hooks and cannot
    be reached from outside.

    Methods that wait for the cluster to react give up silently after ten virtual minutes.
    """

    def __init__(self, seed: int = 1) -> None:
        """Create a world without nodes. `seed` seeds the simulator's random choices."""
        self._sim = sim.SimulatedWorld(seed)
        self._started_at = time()
        self._nodes: dict[Address, _SimulatedSession] = {}
        self._numbers = count(1)
        self._lock = RLock()  # the program under test may use threads
        self._sim.observe(lambda actor, event, _: self._nodes[actor.address].handle_event(event))

    # The API for tests.

    def join(
        self,
        name: str = "",
        *,
        listen: str = "",
        state: int = 0,
        tags: Mapping[str, str] | None = None,
        settings: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> Cluster:
        """Start a node, wait until it and all reachable members see each other, and return its Cluster.

        The arguments are those of `Cluster`. Raise NodeFailed for invalid settings or an address in use. With
        asyncio, use `gossip.aio.Cluster.over(world.join())`.
        """
        with self._lock:
            self.wait(_START_EVERY_S)
            living = self._live_addresses()
            candidates = expand_port_range(listen or f"10.0.0.{next(self._numbers)}:5001")
            listen = next(
                (candidate for candidate in candidates if candidate not in map(str, living)), candidates[0]
            )
            merged = merge_settings(
                settings, tags, join=map(str, living[:_SEED_COUNT]), listen=listen, name=name, state=state
            )
            try:
                loaded = load_settings(options=flatten_tables(merged, FROM_PYTHON_OPTION))
            except ConfigError as error:
                raise NodeFailed(f"the node at {listen} didn't start: {error}") from None
            address = Address.parse(loaded.node.listen)
            if address in living:
                raise NodeFailed(f"the node at {address} didn't start: the port is in use")
            actor = self._sim.add_node(loaded, address, None, NodeClock(self._started_at - EPOCH))
            self._nodes[address] = node = _SimulatedSession(self, actor)
            others = [other for other in living if self._would_answer(other, address)]
            pairs = [*product(others, [address]), *product([address], others)]
            self._wait_until(lambda: all(self._is_healthy(*pair) for pair in pairs))
            node.sync_members()
            return Cluster.from_session(node)

    def kill(self, program: Cluster) -> None:
        """Kill a program's node, like `kill -9`. Return once all other nodes have declared it dead."""
        with self._lock:
            (address,) = _addresses(program)
            self._sim.kill(address)
            self._nodes[address].mark_killed()
            self._wait_until(
                lambda: not any(self._member_view(other, address) for other in self._live_addresses())
            )

    def suspect(self, program: Cluster) -> None:
        """Freeze a program's node, like SIGSTOP. Return once all other nodes suspect it.

        They declare it dead a few virtual seconds later, unless `heal` is called first.
        """
        with self._lock:
            (address,) = _addresses(program)
            self._sim.freeze(address, inf)
            others = [other for other in self._live_addresses() if other != address]
            self._wait_until(lambda: not any(self._is_healthy(other, address) for other in others))

    def cut(self, some: _Programs, others: _Programs) -> None:
        """Partition the network between `some` and `others`, each a Cluster or several.

        Return once each side sees the other as unreachable or dead.
        """
        with self._lock:
            one = _addresses(some)
            other = _addresses(others)
            self._sim.network.filters.append(block_between(one, other))
            self._sim.streams.watch_for_silence()
            pairs = [*product(one, other), *product(other, one)]
            self._wait_until(lambda: all(self._has_detected_unreachable(*pair) for pair in pairs))

    def heal(self) -> None:
        """Remove all partitions and resume frozen nodes. Return once all live nodes see each other."""
        with self._lock:
            self._sim.network.heal(self._sim.now)
            living = self._live_addresses()
            for address in living:
                self._sim.thaw(address)
            pairs = [*permutations(living, 2)]
            self._wait_until(lambda: all(self._is_healthy(*pair) for pair in pairs))

    def wait(self, seconds: float) -> None:
        """Advance virtual time by `seconds`, without sleeping."""
        with self._lock:
            self._sim.run_until(self._sim.now + seconds)

    # Used by the simulated sessions below; tests rarely need these.

    def instant(self, actor: SimNode) -> Instant:
        """Return the current time on a simulated node's clocks."""
        return self._sim.read_clock(actor)

    def carry_out(self, actor: SimNode, do: Callable[[Instant], Output]) -> None:
        """Call the core handler `do`, perform its effects for `actor`, and let the result propagate."""
        with self._lock:
            self._sim.apply_output(actor, do(self.instant(actor)))
            self.wait(_PROPAGATION_S)

    def leave(self, actor: SimNode) -> None:
        """Make a simulated node leave gracefully, if it is still running."""
        with self._lock:
            if actor.alive:
                self.carry_out(actor, actor.node.handle_stop)
                self._sim.kill(actor.address)

    def ask(self, asked: Address, question: Question, timeout_s: float) -> tuple[str, str]:
        """Run the query handler of the node at `asked`, in the calling thread.

        Return `(answer, "")` or `("", problem)`. `timeout_s` is real time, and is checked only after the
        handler returns.
        """
        began = monotonic()
        can_answer = self._would_answer(asked, Address.parse(question.sender))
        found = self._nodes[asked].handle_query(question) if can_answer else None
        if found is None or monotonic() - began > timeout_s:
            return "", f"no answer within {format_significant(timeout_s, 2)} s"
        return found

    # Helpers.

    def _live_addresses(self) -> list[Address]:
        """Return the addresses of the nodes that have not exited, including frozen ones."""
        return [address for address, actor in self._sim.nodes.items() if actor.alive]

    def _would_answer(self, server: Address, client: Address) -> bool:
        """Return whether the live node `server` is neither frozen nor partitioned from `client`."""
        is_frozen = self._sim.nodes[server].frozen_until > self._sim.now
        return not is_frozen and not self._sim.network.is_blocked(client, server)

    def _member_view(self, observer: Address, other: Address) -> MemberView | None:
        """Return `observer`'s view of `other`, or None if `other` is not among its members."""
        actor = self._sim.nodes[observer]
        return actor.node.views.member(other, self.instant(actor))

    def _is_healthy(self, observer: Address, other: Address) -> bool:
        """Return whether `observer` sees `other` as `ok` and directly reachable."""
        row = self._member_view(observer, other)
        return row is not None and row.status == "ok" and row.unreachable_s is None

    def _has_detected_unreachable(self, observer: Address, other: Address) -> bool:
        """Return whether `observer` sees `other` as unreachable, or no longer as a member."""
        row = self._member_view(observer, other)
        return row is None or row.unreachable_s is not None

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        """Advance virtual time until `condition` holds, or give up silently after `_SETTLE_TIMEOUT_S`."""
        until = self._sim.now + _SETTLE_TIMEOUT_S
        while not condition() and self._sim.now < until:
            self.wait(_STEP_S)


def _addresses(programs: _Programs) -> list[Address]:
    """Return the node addresses of one Cluster or several."""
    chosen = [programs] if isinstance(programs, Cluster) else programs
    return [Address.parse(program.address) for program in chosen]


class _SimulatedSession:
    """The Session behind a Cluster in a World.

    It takes the place of the control socket: it runs the real shell commands in-process, and feeds the
    Replica the same messages that a real node would send.
    """

    def __init__(self, world: World, actor: SimNode) -> None:
        self.actor = actor
        self.address = self.where = str(actor.address)
        self.is_closed = False
        self._world = world
        self._api = _SimulatedNodeApi(world, self)
        self._replica = Replica(self.address, MemberSnapshot(clock=lambda: self._api.now.mono))
        self._query_handlers = QueryHandlers()
        self._error: GossipError | None = None  # set when the node is killed

    def handle_event(self, event: Event) -> None:
        """Pass a core event to the replica as a control socket message, if a real node would forward it."""
        if is_published_event(event):
            own = self.actor.address
            wall = self._api.now.wall
            row = overview.member_view_of(cast(NodeApi, self._api), event_subject(event, own))
            message = {
                "event": json.loads(format_event_json(event, wall, own)),
                "member": to_builtins(row),
                "lost": 0,
            }
            self._replica.apply_event(message)
            if not (self._replica.is_alone or self._replica.snapshot.has_joined):
                self.sync_members()

    def sync_members(self) -> None:
        """Load the node's full member list into the replica."""
        picture = overview.build_overview(cast(NodeApi, self._api))
        has_joined = picture.members > 1 or not self.actor.settings.node.join
        self._replica.apply_full_sync(to_builtins(picture.rows), has_joined=has_joined)

    def mark_killed(self) -> None:
        """Make the Cluster and its event streams raise NodeGone from now on."""
        self._error = NodeGone(ENDED_MESSAGE.format(self.where))
        self._replica.end_subscriptions(self._error)

    # The Session protocol of gossip/client/session.py.

    process = None

    @property
    def snapshot(self) -> MemberSnapshot:
        """The current members. Raises NodeGone if the session is closed or the node was killed."""
        self._require_running()
        return self._replica.snapshot

    def _require_running(self) -> None:
        """Raise NodeGone if the session is closed or the node was killed."""
        if self.is_closed:
            raise NodeGone(CLOSED_MESSAGE)
        if self._error is not None:
            raise NodeGone(*self._error.args)

    def run_command(self, *words: str, is_slow: bool = False) -> list[str]:
        """Run a shell command and return its output lines. Raise Refused or NodeGone."""
        self._require_running()
        result = run_command(cast(NodeApi, self._api), words)
        kinds = dict(enumerate(map(line_kind, result.lines)))
        return command_output({"ok": result.ok, "lines": [*map(str, result.lines)], "kinds": kinds})

    def subscribe(self, events: Events) -> None:
        self._require_running()
        self._replica.subscribe(events)

    def register_handlers(self, answers: QueryHandlers) -> None:
        self._require_running()
        self._query_handlers = answers

    def wait_until_joined(self, join_s: float | None) -> None:
        """Do nothing: `World.join` has already waited for the join."""

    def leave(self, error: BaseException | None) -> None:
        self.close()

    def close(self) -> None:
        """Make the node leave gracefully, and end the event streams. A second call does nothing."""
        if not self.is_closed:
            self.is_closed = True
            self._world.leave(self.actor)
            self._replica.end_subscriptions(None)

    def handle_query(self, question: Question) -> tuple[str, str]:
        """Answer a query with a real node's checks: a handler exists, the sender is allowed, the answer fits.

        Return `(answer, "")` or `("", problem)`.
        """
        if question.name not in self._query_handlers.names:
            return "", f"it has no hook for {question.name}"
        accept_from = self.actor.settings.hooks.accept_from
        if refusal := find_refusal(Address.parse(question.sender), Address.parse(self.address), accept_from):
            return "", refusal
        text, problem = self._query_handlers.handle_query(question)
        problem = problem or describe_size_error(
            "its answer", text.encode("utf-8", "replace"), MAX_ANSWER_BYTES
        )
        return "" if problem else text, problem


class _SimulatedNodeApi:
    """The part of NodeApi that the library's commands use. `Daemon` implements it for a real node."""

    def __init__(self, world: World, node: _SimulatedSession) -> None:
        self._world = world
        self._actor = node.actor

    @property
    def config(self) -> LiveSettings:
        return LiveSettings(self._actor.settings)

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
        return ""  # no error: simulated nodes have nothing to persist

    def send_event(self, name: str, text: str, tags: Mapping[str, str]) -> None:
        self._world.carry_out(self._actor, lambda now: self._actor.node.send_event(name, text, tags, now))

    def ask(
        self,
        name: str,
        text: str,
        selector: Selector,
        timeout_s: float,
        on_response: Callable[[QueryResponse], None],
        only: Address | None = None,
    ) -> None:
        """Query each selected member (or `only` one) in turn, and pass each result to the callback."""
        own = self._actor.address
        # Raises ValueError for an invalid query.
        self._actor.node.messages.create_query(own, name, text, self.now)
        question = Question(name, text, str(own))
        for view in selector.select(self.members()):
            address = view.entry.address
            if only in (None, address):
                began = monotonic()
                reply, problem = self._world.ask(address, question, timeout_s)
                took_s = round(monotonic() - began, 3)
                on_response(QueryResponse(address, view.name or "", reply, problem, took_s))
