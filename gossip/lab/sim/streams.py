"""Simulated streams: opening, ordered delivery, retransmission, closing and heartbeats."""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from random import Random
from typing import Protocol

from gossip.core.dissemination.heartbeats import SilenceRule, derive_silence_rule
from gossip.core.effects import Instant, OfferOutcome, Output, SendLeave, SendLines
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ALIVE
from gossip.core.wire.reply import RequestFailure
from gossip.lab.sim.network import FIRST_RETRANSMISSION_S, SimNetwork
from gossip.lab.sim.node import SimNode

_WATCH_S = 2.0  # how often to check whether the tickers are still needed
_MAX_RETRANSMISSION_S = 120.0


class World(Protocol):
    """What the streams need from their world. `SimulatedWorld` implements this."""

    now: float
    nodes: dict[Address, SimNode]
    network: SimNetwork
    bytes_read: int
    request_bytes: int

    def call_at(self, when: float, callback: Callable[[], None]) -> int: ...

    def when_awake(self, sim_node: SimNode, generation: int, callback: Callable[[], None]) -> None: ...

    def connect(
        self, client: SimNode, server: SimNode, deadline: float, done: Callable[[RequestFailure | None], None]
    ) -> None: ...

    def find_node(self, address: Address) -> SimNode | None: ...

    def read_clock(self, sim_node: SimNode) -> Instant: ...

    def apply_output(self, sim_node: SimNode, out: Output) -> None: ...

    def handle[*Args](
        self, sim_node: SimNode, handler: Callable[[*Args, Instant], Output], *args: *Args
    ) -> None: ...


@dataclass(slots=True, eq=False)
class StreamEnd:
    """One end of a stream, held by the process `generation` of the node `owner`."""

    owner: SimNode
    generation: int
    stream_id: int
    opened_at: float
    other: StreamEnd = field(init=False)
    is_open: bool = True
    is_lost: bool = False  # its host lost power, so the other end was not notified
    last_arrival_s: float = 0.0  # when the bytes last sent from this end arrive
    last_batch: list[bytes] = field(default_factory=list)  # the data that arrives at that time
    unacknowledged: list[bytes] | None = None  # the data to retransmit, while the link drops packets
    has_data: bool = True  # whether anything has arrived since the owner's last tick
    silent_ticks: int = 0


class SimulatedStreams:
    """All streams of a world: ordered, reliable connections with the latency of their links.

    As in the daemon, each node has a ticker that sends heartbeats and counts the silence on its streams. To
    save time, the tickers run only while a fault may silence a stream, and heartbeats have no latency. As in
    TCP, data that a link drops is retransmitted with exponential back-off.
    """

    def __init__(self, world: World, rng: Random) -> None:
        self._world = world
        self._network = world.network
        self._rng = rng
        self._stream_ids = count(1)
        self._ends: dict[int, StreamEnd] = {}
        self._ends_by_owner: defaultdict[SimNode, dict[int, StreamEnd]] = defaultdict(dict)
        self._next_ticks: dict[SimNode, float] = {}  # of the running tickers, in virtual time
        self._is_watching = False

    # Opening.

    def dial(self, client: SimNode, peer: Address, hello: bytes) -> None:
        """Start opening a stream. The client's core later learns of the stream or of the failure."""
        world = self._world
        network = self._network
        target = world.find_node(peer)
        outbound_s = network.draw_delay_s(client.address, peer)
        back_s = network.draw_delay_s(target.address if target else peer, client.address)
        generation = client.generation
        deadline = world.now + client.settings.pull.pull_timeout_s
        is_pending = True

        def conclude(end: StreamEnd | None) -> None:
            """Report the stream, or with None the failure. Close a stream that opens too late."""
            nonlocal is_pending
            if is_pending:
                is_pending = False
                world.when_awake(client, generation, lambda: self._report_dial(client, peer, end))
            elif end is not None:
                self.close(end.stream_id)

        def fail_at(when: float) -> None:
            world.call_at(when, lambda: conclude(None))

        def send_hello(target: SimNode, failure: RequestFailure | None) -> None:
            target_generation = target.generation

            def arrive() -> None:
                if client.generation == generation:
                    self._accept(client, generation, target, hello, back_s, conclude)

            if failure is not None:
                conclude(None)
            elif not target.silent and not network.is_blocked(client.address, target.address):
                if target.alive:
                    arrives = world.now + outbound_s
                    world.call_at(arrives, lambda: world.when_awake(target, target_generation, arrive))
                else:
                    fail_at(world.now + outbound_s + back_s)

        fail_at(deadline)
        links = network.links
        if target is None or (target.alive and any(map(network.draw_loss, (links.loss, links.late_hello)))):
            fail_at(world.now + outbound_s + back_s)
        else:
            world.connect(client, target, deadline, partial(send_hello, target))

    def _accept(
        self,
        client: SimNode,
        generation: int,
        target: SimNode,
        hello: bytes,
        back_s: float,
        conclude: Callable[[StreamEnd | None], None],
    ) -> None:
        """Create both ends and pass `hello` to the target.

        After `back_s`, call `conclude` with the client's end, or with None if the target sent no greeting.
        """
        world = self._world
        world.request_bytes += len(hello)
        server_end = StreamEnd(target, target.generation, next(self._stream_ids), world.now)
        client_end = StreamEnd(client, generation, next(self._stream_ids), world.now)
        server_end.other = client_end
        client_end.other = server_end
        for end in (server_end, client_end):
            self._ends[end.stream_id] = self._ends_by_owner[end.owner][end.stream_id] = end
            self._start_ticker(end.owner)
        server_end.last_arrival_s = world.now + back_s  # no data arrives before the stream is open

        def answer() -> None:
            if server_end.last_batch:
                conclude(client_end)
            else:
                self.close(client_end.stream_id)
                conclude(None)

        world.call_at(world.now + back_s, answer)
        world.handle(
            target, target.node.handle_inbound_stream, server_end.stream_id, client.address.host, hello
        )

    def _report_dial(self, client: SimNode, peer: Address, end: StreamEnd | None) -> None:
        """Pass the outcome of a dial to the client's core."""
        if end is not None and end.is_open:
            self._world.handle(client, client.node.handle_outbound_stream, end.stream_id, peer)
        else:
            self._world.handle(client, client.node.handle_dial_failure, peer)

    def send_leave(self, client: SimNode, leave: SendLeave) -> None:
        """Offer a leave record, although the client counts as stopped. A restart ends its further offers.

        A refusal takes one round trip and an ack three. In between, the whole stream arrives at once.
        """
        world = self._world
        leaver = client.node
        target = world.find_node(leave.peer)
        round_trip_s = 2 * self._network.draw_delay_s(client.address, leave.peer)

        def report(outcome: OfferOutcome) -> None:
            if client.node is leaver:
                world.handle(client, leaver.handle_offer_outcome, leave.peer, outcome)

        def connect() -> None:
            if target and (target.silent or self._network.is_blocked(client.address, target.address)):
                return
            if target is None or not target.alive or target.node.local_record.is_leaving:
                report(OfferOutcome.FAILED)
            else:
                deliver = partial(world.when_awake, target, target.generation, partial(arrive, target))
                world.call_at(world.now + round_trip_s, deliver)

        def arrive(target: SimNode) -> None:
            if not leaver.leave_offers.is_pending(world.read_clock(client).mono):
                return  # the process has ended before the greeting
            stream_id = next(self._stream_ids)
            node = target.node
            world.handle(target, node.handle_inbound_stream, stream_id, client.address.host, leave.hello)
            out = node.handle_stream_lines(stream_id, leave.lines.splitlines(), world.read_clock(target))
            world.apply_output(target, out)
            world.handle(target, node.handle_stream_end, stream_id)
            has_ack = any(isinstance(each, SendLines) and each.data.startswith(ALIVE) for each in out.effects)
            outcome = OfferOutcome.ACCEPTED if has_ack else OfferOutcome.FAILED
            world.call_at(world.now + round_trip_s, partial(report, outcome))

        world.call_at(world.now + round_trip_s, connect)
        world.call_at(world.now + leave.late_s, partial(report, OfferOutcome.LATE))

    # Sending.

    def send(self, stream_id: int, data: bytes) -> None:
        """Deliver complete lines in order, after the link's delay or once the link works again."""
        end = self._ends.get(stream_id)
        if end is not None and not self._hold_back(end, data):
            self._deliver(end, data)

    def _hold_back(self, end: StreamEnd, data: bytes = b"") -> bool:
        """If the link drops packets or earlier data is waiting, keep `data` for later and return True."""
        if end.unacknowledged is None:
            if not self._is_blocked(end):
                return False
            end.unacknowledged = []
            self._retransmit(end, FIRST_RETRANSMISSION_S)
        end.unacknowledged.append(data)
        return True

    def _is_blocked(self, end: StreamEnd) -> bool:
        return self._network.is_blocked(end.owner.address, end.other.owner.address)

    def _retransmit(self, end: StreamEnd, wait_s: float) -> None:
        """After `wait_s`, try again to send an end's waiting data, and its close if it has closed."""

        def retry() -> None:
            if end.is_lost or not (end.is_open or end.other.is_open):
                return
            if not self._is_blocked(end):
                data = b"".join(end.unacknowledged or ())
                end.unacknowledged = None
                self._deliver(end, data)
                if not end.is_open:
                    self._send_close(end)
            else:
                self._retransmit(end, min(2 * wait_s, _MAX_RETRANSMISSION_S))

        self._world.call_at(self._world.now + wait_s, retry)

    def _deliver(self, end: StreamEnd, data: bytes) -> None:
        """Pass data to the core at the other end, after the link's delay and after all earlier data."""
        world = self._world
        network = self._network
        sender = end.owner.address
        receiver = end.other.owner.address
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
            if other.is_open:
                other.has_data = True
                data = b"".join(arriving)
                world.bytes_read += len(data)
                lines = data.split(b"\n")[:-1]
                world.handle(other.owner, other.owner.node.handle_stream_lines, other.stream_id, lines)

        world.call_at(end.last_arrival_s, lambda: world.when_awake(other.owner, other.generation, arrive))

    # Closing.

    def close(self, stream_id: int) -> None:
        """Close one end of a stream. The other end's node is notified after all data has arrived."""
        end = self._ends.get(stream_id)
        if end is not None:
            self._remove(end)
            if not self._hold_back(end):
                self._send_close(end)

    def drop_all(self, sim_node: SimNode, *, silent: bool) -> None:
        """Close a stopping node's streams. If `silent`, its peers find out only by timeout."""
        for end in list(self._ends_by_owner[sim_node].values()):
            if silent:
                self._remove(end)
                end.is_lost = True
            else:
                self.close(end.stream_id)
        self._next_ticks.pop(sim_node, None)
        self.watch_for_silence()

    def _remove(self, end: StreamEnd) -> None:
        end.is_open = False
        del self._ends[end.stream_id]
        del self._ends_by_owner[end.owner][end.stream_id]

    def _send_close(self, end: StreamEnd) -> None:
        """End the stream at the other end, after the link's delay and after all data."""
        world = self._world
        other = end.other
        delay_s = self._network.draw_delay_s(end.owner.address, other.owner.address)
        # Heartbeats have no latency here, so the close's delay must not look like a gap.
        other.has_data = True

        def arrive() -> None:
            if other.is_open:
                self._remove(other)
                world.handle(other.owner, other.owner.node.handle_stream_end, other.stream_id)

        at = max(end.last_arrival_s, world.now + delay_s)
        world.call_at(at, lambda: world.when_awake(other.owner, other.generation, arrive))

    def _break(self, end: StreamEnd) -> None:
        """Close an end that has timed out or was reset, and notify its core."""
        if end.is_open:
            self.close(end.stream_id)
            self._world.handle(end.owner, end.owner.node.handle_stream_end, end.stream_id)

    # Heartbeats.

    def watch_for_silence(self) -> None:
        """Start the tickers. Call this after a fault may have silenced a stream."""
        if self._is_watching:
            return
        self._is_watching = True
        for end in self._ends.values():
            self._start_ticker(end.owner)
        for end in self._ends.values():
            # A heartbeat is waiting if the peer's previous tick came after the owner's.
            end.has_data = self._next_ticks.get(end.other.owner, inf) > self._next_ticks[end.owner]
            end.silent_ticks = 1
        self._world.call_at(self._world.now + _WATCH_S, self._review_watch)

    def _review_watch(self) -> None:
        """Stop the tickers if nothing can silence a stream any more."""
        world = self._world
        if (
            self._network.filters
            or any(sim_node.frozen_until > world.now for sim_node in world.nodes.values())
            or any(end.other.is_lost or end.unacknowledged is not None for end in self._ends.values())
        ):
            world.call_at(world.now + _WATCH_S, self._review_watch)
        else:
            self._is_watching = False
            self._next_ticks.clear()

    def _start_ticker(self, sim_node: SimNode) -> None:
        """Start a node's ticker at a random phase, if it should run and does not."""
        if not self._is_watching or sim_node in self._next_ticks or not sim_node.alive:
            return
        world = self._world
        rule = derive_silence_rule(sim_node.settings.streams)

        def schedule(due: float) -> None:
            self._next_ticks[sim_node] = due
            world.call_at(due, lambda: world.when_awake(sim_node, sim_node.generation, lambda: tick(due)))

        def tick(due: float) -> None:
            if self._next_ticks.get(sim_node) == due:
                is_late = world.now - due >= rule.tick_s
                schedule((world.now if is_late else due) + rule.tick_s)
                for end in list(self._ends_by_owner[sim_node].values()):
                    if end.is_open:
                        self._tick(end, rule)

        schedule(world.now + self._rng.uniform(0, rule.tick_s))

    def _tick(self, end: StreamEnd, rule: SilenceRule) -> None:
        """Count the silence at one end of a stream, and send a heartbeat from it."""
        end.silent_ticks = 1 if end.has_data else end.silent_ticks + 1
        end.has_data = False
        other = end.other
        if end.silent_ticks >= rule.closing_ticks and not end.owner.node.awaits_answer_on(end.stream_id):
            self._break(end)
            return
        if not self._hold_back(end):
            self._send_heartbeat(end)
            if other.is_lost and not other.owner.silent:  # the host is back, and resets the connection
                self._break(end)
                return
        if end.silent_ticks == rule.quiet_ticks:
            self._world.handle(end.owner, end.owner.node.handle_missed_heartbeat, end.stream_id)

    def _send_heartbeat(self, end: StreamEnd) -> None:
        end.other.has_data = True
