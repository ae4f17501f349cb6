"""The simulated network: links with latency, loss, partitions and bandwidth limits, and pulls across them."""

from collections.abc import Callable, Container, Generator, Iterator
from itertools import chain
from random import Random
from zlib import crc32

from gossip.core.effects import ReplyStep, SendRequest
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader, RequestFailure
from gossip.lab.sim.clock import Scheduler
from gossip.lab.sim.node import Endpoint
from gossip.lab.sim.scenario import Links

_CRC_RANGE = 2**32
FIRST_RETRANSMISSION_S = 0.2  # the least that Linux waits, in addition to a round trip

type LinkFilter = Callable[[Address, Address], bool]  # (client, peer) -> whether the connection is blocked


def isolate(side: Container[Address], *, one_way: bool = False) -> LinkFilter:
    """Return a filter that blocks connections into `side` and, unless `one_way`, out of it."""
    if one_way:
        return lambda client, peer: client not in side and peer in side
    return lambda client, peer: (client in side) != (peer in side)


def block_between(some: Container[Address], others: Container[Address]) -> LinkFilter:
    """Return a filter that blocks all traffic between two groups, in both directions."""
    return lambda one, two: (one in some and two in others) or (one in others and two in some)


class SimNetwork:
    """The state of all links: the baseline `links`, plus injected faults. `rng` makes every random choice."""

    def __init__(self, links: Links, rng: Random) -> None:
        self.links = links
        self.filters: list[LinkFilter] = []  # these drop packets
        self.extra_s: dict[Address, float] = {}  # by sender
        self.bytes_per_s: dict[Address, int] = {}  # of all connections to and from these nodes
        self.healed_at = float("-inf")  # the virtual time when the last partition ended
        self._rng = rng
        self._salt = rng.getrandbits(32)

    def draw_delay_s(self, sender: Address, receiver: Address) -> float:
        """Draw the one-way latency of a packet, including any extra delay of its sender."""
        links = self.links
        drawn = self._rng.random()
        if links.delay == "long_tail":
            drawn *= drawn * drawn * drawn * drawn
        delay = links.delay_low_s + drawn * (links.delay_high_s - links.delay_low_s)
        return delay + self.extra_s.get(sender, 0.0) if self.extra_s else delay

    def draw_loss(self, probability: float) -> bool:
        """Return True with the given probability. A probability of 0 consumes no random number."""
        return probability > 0 and self._rng.random() < probability

    def truncate_randomly(self, table: bytes) -> bytes:
        """Return a prefix of `table` of random length."""
        return table[: self._rng.randrange(len(table) + 1)]

    def is_blocked(self, client: Address, peer: Address) -> bool:
        """Return whether a partition or a permanent one-way fault keeps `client` from `peer`."""
        if self.filters and any(blocks(client, peer) for blocks in self.filters):
            return True
        if not self.links.one_way:
            return False
        return crc32(f"{self._salt} {client} {peer}".encode()) < self.links.one_way * _CRC_RANGE

    def get_bandwidth(self, one: Address, other: Address) -> int | None:
        """Return the bytes per second between two nodes, or None for no limit."""
        speeds = [self.bytes_per_s[node] for node in (one, other) if node in self.bytes_per_s]
        return min(speeds, default=None)

    def heal(self, now: float) -> None:
        """Remove all faults and all loss. The baseline latency remains."""
        self.healed_at = now
        links = self.links
        self.links = Links(links.delay, links.delay_low_s, links.delay_high_s)
        for faults in (self.filters, self.extra_s, self.bytes_per_s):
            faults.clear()


# Pulls have the same limits as in the real client and listener. An attack's reply is read step by step,
# and only until the reader has enough, so an endless reply ends here as it does for a real client.

_SEGMENT = 1448  # bytes in one packet of a clogged link
_STEP_S = 100e-6  # about a real listener's time per step, so that a reply without waits times out too
type PullOutcome = RawReply | RequestFailure
type PullCallback = Callable[[PullOutcome], None]


def run_pull(
    scheduler: Scheduler,
    network: SimNetwork,
    client: Endpoint,
    request: SendRequest,
    target: Endpoint | None,  # None if nothing listens at the address
) -> Generator[float, None, PullOutcome]:
    """Simulate one pull as a coroutine for `Scheduler.spawn`, and return the outcome."""
    now = scheduler.now
    deadline = scheduler.now + request.timeout_s
    server_address = target.address if target else request.peer
    outbound_s = network.draw_delay_s(client.address, request.peer)
    back_s = network.draw_delay_s(server_address, client.address)
    arrives = now + outbound_s + back_s
    if (
        network.is_blocked(client.address, server_address)
        or (target and target.silent)
        or arrives >= deadline
    ):
        yield deadline
        return RequestFailure("timeout", is_connect_timeout=True)
    if network.draw_loss(network.links.loss):
        yield arrives
        return RequestFailure("reset")
    if target is None or not target.alive:
        yield arrives
        return RequestFailure("refused")
    generation = target.generation
    wakes_s = max(0.0, target.frozen_until - now - outbound_s)
    arrives += wakes_s
    if arrives >= deadline:
        yield deadline
        return RequestFailure("timeout")
    yield now + outbound_s + wakes_s
    if target.generation != generation or not target.alive:
        yield arrives
        return RequestFailure("reset")
    is_late = bool(request.payload) and network.draw_loss(network.links.late_hello)
    first_line = b"" if is_late else request.payload
    reply = target.build_reply(client.address.host, first_line, target.clock.read(scheduler.now))
    assert reply is not None
    binding = target.binding
    limits = client.settings.pull
    speed = network.get_bandwidth(target.address, client.address)
    reader = ReplyReader(limits.max_bytes, limits.max_lines, request.stop_prefix)
    yield arrives
    if network.is_blocked(client.address, server_address):
        end = ReplyEnd.TIMEOUT
        at = deadline
    elif target.generation != generation:
        end = ReplyEnd.RESET
        at = arrives
    elif isinstance(reply, bytes) and speed is None:
        # An honest table comes in one piece, but the network may cut it.
        is_whole = not network.draw_loss(network.links.truncated)
        data = reply if is_whole else network.truncate_randomly(reply)
        end = reader.feed(data) or (ReplyEnd.CLOSED if is_whole else ReplyEnd.RESET)
        at = arrives
    else:
        steps = iter((reply,)) if isinstance(reply, bytes) else reply
        steps = steps if speed is None else _throttle(steps, speed)
        end, at = yield from _read_reply(steps, reader, network, client, target, arrives, deadline)
    if at > scheduler.now:
        yield at
    if end in (ReplyEnd.TIMEOUT, ReplyEnd.RESET) and not reader.has_line:
        return RequestFailure(str(end), reader.size)
    return reader.to_reply(end, binding=binding)


def _read_reply(
    steps: Iterator[ReplyStep],
    reader: ReplyReader,
    network: SimNetwork,
    client: Endpoint,
    target: Endpoint,
    at: float,
    deadline: float,
) -> Generator[float, None, tuple[ReplyEnd, float]]:
    """Feed a reply to `reader` from the virtual time `at`, and return how and when the pull ends.

    Yield the time at which to resume whenever the server pauses. All times are as the client sees them, so
    they include the return latency.
    """
    generation = target.generation
    last_data_at = at
    closes = at + target.settings.listener.answer_timeout_s
    for step in chain(steps, [None]):
        at += step if isinstance(step, float) and step > 0 else _STEP_S
        quiet = last_data_at + client.settings.pull.quiet_s
        end = ReplyEnd.TIMEOUT
        until = deadline
        if reader.size and quiet < deadline:
            end = ReplyEnd.QUIET
            until = quiet
        if at >= min(until, closes):
            return (end, until) if until <= closes else (ReplyEnd.CLOSED, closes)
        if isinstance(step, bytes):
            last_data_at = at if step else last_data_at
            if (read := reader.feed(step)) is not None:
                return read, at
        elif step is not None and step > 0:
            yield at
            if target.generation != generation:
                return ReplyEnd.RESET, at
            if network.is_blocked(client.address, target.address):
                return end, until
    return ReplyEnd.CLOSED, at


def _throttle(steps: Iterator[ReplyStep], bytes_per_s: int) -> Iterator[ReplyStep]:
    """Split a reply into packets, with waits that limit it to `bytes_per_s`."""
    for step in steps:
        if not isinstance(step, bytes):
            yield step
            continue
        for start in range(0, len(step), _SEGMENT):
            segment = step[start : start + _SEGMENT]
            yield len(segment) / bytes_per_s
            yield segment
