"""The simulated network: links that delay and lose, and the pulls between nodes."""

from __future__ import annotations

from collections.abc import Callable, Container, Generator, Iterator
from itertools import chain
from random import Random
from zlib import crc32

from gossip.core.effects import ReplyStep, SendRequest
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, ReplyEnd, ReplyReader, RequestFailure
from gossip.sim.clock import Scheduler
from gossip.sim.node import Endpoint
from gossip.sim.scenario import Links

_CRC_RANGE = 2**32

LinkFilter = Callable[[Address, Address], bool]  # tells whether it keeps a caller from reaching a peer


def isolate(side: Container[Address], *, one_way: bool = False) -> LinkFilter:
    """Keep all others from reaching these nodes. Unless `one_way`, they can't reach others either."""
    if one_way:
        return lambda caller, peer: caller not in side and peer in side
    return lambda caller, peer: (caller in side) != (peer in side)


def block_between(some: Container[Address], others: Container[Address]) -> LinkFilter:
    """Let nothing through between two groups."""
    return lambda one, two: (one in some and two in others) or (one in others and two in some)


class SimNetwork:
    """All links behave as `links` says; faults make some of them worse. `rng` makes every random choice."""

    def __init__(self, links: Links, rng: Random) -> None:
        self.links = links
        self.filters: list[LinkFilter] = []
        self.extra_s: dict[Address, float] = {}  # by sender
        self.bytes_per_s: dict[Address, int] = {}  # of all connections to and from these nodes
        self.healed_at = float("-inf")  # virtual time when the last cut ended
        self._rng = rng
        self._salt = rng.getrandbits(32)

    def draw_delay_s(self, sender: Address, receiver: Address) -> float:
        links = self.links
        drawn = self._rng.random()
        if links.delay == "long_tail":
            drawn *= drawn * drawn * drawn * drawn
        delay = links.delay_low_s + drawn * (links.delay_high_s - links.delay_low_s)
        return delay + self.extra_s.get(sender, 0.0) if self.extra_s else delay

    def draw_loss(self, probability: float) -> bool:
        return probability > 0 and self._rng.random() < probability

    def truncate_randomly(self, table: bytes) -> bytes:
        return table[: self._rng.randrange(len(table) + 1)]

    def is_blocked(self, client: Address, peer: Address) -> bool:
        if self.filters and any(cut(client, peer) for cut in self.filters):
            return True
        if not self.links.one_way:
            return False
        return crc32(f"{self._salt} {client} {peer}".encode()) < self.links.one_way * _CRC_RANGE

    def get_bandwidth(self, one: Address, other: Address) -> int | None:
        """Return the bytes per second between two nodes, or None for no limit."""
        speeds = [self.bytes_per_s[node] for node in (one, other) if node in self.bytes_per_s]
        return min(speeds, default=None)

    def heal(self, now: float) -> None:
        """End every fault and every loss. The usual delays stay."""
        self.healed_at = now
        links = self.links
        self.links = Links(links.delay, links.delay_low_s, links.delay_high_s)
        for faults in (self.filters, self.extra_s, self.bytes_per_s):
            faults.clear()


# A pull. It has the limits of `net/client.py` and `net/listener.py`. An attack's answer is read step by step,
# and only until the reader has enough. So an endless answer ends here as it does for a real puller.

_SEGMENT = 1448  # bytes in one packet of a clogged link
_STEP_S = 100e-6  # about what a step takes a real listener; so an answer without waits ends, too
PullOutcome = RawReply | RequestFailure
PullCallback = Callable[[PullOutcome], None]


def start_pull(
    scheduler: Scheduler,
    network: SimNetwork,
    client: Endpoint,
    request: SendRequest,
    target: Endpoint | None,
    done: PullCallback,
) -> None:
    """Pull from `order.peer`, where `target` listens, or nobody if it is None. Call `done` once."""
    steps = _run_pull(scheduler, network, client, request, target)

    def go_on() -> None:
        try:
            until = next(steps)
        except StopIteration as ended:
            done(ended.value)
        else:
            scheduler.call_at(until, go_on)

    go_on()


def _run_pull(
    scheduler: Scheduler, network: SimNetwork, client: Endpoint, order: SendRequest, target: Endpoint | None
) -> Generator[float, None, PullOutcome]:
    """Yield until when each part of a pull lasts, and return its result."""
    now, deadline = scheduler.now, scheduler.now + order.timeout_s
    place = target.address if target else order.peer
    there_s, back_s = (
        network.draw_delay_s(client.address, order.peer),
        network.draw_delay_s(place, client.address),
    )
    arrives = now + there_s + back_s
    if network.is_blocked(client.address, place) or (target and target.silent) or arrives >= deadline:
        yield deadline
        return RequestFailure("timeout")
    if network.draw_loss(network.links.loss):
        yield arrives
        return RequestFailure("reset")
    if target is None or not target.alive:
        yield arrives
        return RequestFailure("refused")
    life, wakes_s = target.generation, max(0.0, target.frozen_until - now - there_s)
    arrives += wakes_s
    if arrives >= deadline:
        yield deadline
        return RequestFailure("timeout")
    yield now + there_s + wakes_s
    if target.generation != life or not target.alive:
        yield arrives
        return RequestFailure("reset")
    target.inbound_requests += 1
    is_late = bool(order.payload) and network.draw_loss(network.links.late_hello)
    request = b"" if is_late else order.payload
    answer = target.build_reply(client.address.host, request, target.clock.read(scheduler.now))
    assert answer is not None
    limits, speed = client.settings.pull, network.get_bandwidth(target.address, client.address)
    reader = ReplyReader(limits.max_bytes, limits.max_lines, order.stop_prefix)
    yield arrives
    if network.is_blocked(client.address, place):
        end, at = ReplyEnd.TIMEOUT, deadline
    elif target.generation != life:
        end, at = ReplyEnd.RESET, arrives
    elif isinstance(answer, bytes) and speed is None:
        # An honest table comes in one piece, but the network may cut it.
        is_whole = not network.draw_loss(network.links.truncated)
        data = answer if is_whole else network.truncate_randomly(answer)
        end, at = reader.feed(data) or (ReplyEnd.CLOSED if is_whole else ReplyEnd.RESET), arrives
    else:
        steps = iter((answer,)) if isinstance(answer, bytes) else answer
        steps = steps if speed is None else _throttle(steps, speed)
        end, at = yield from _read_reply(steps, reader, network, client, target, arrives, deadline)
    if at > scheduler.now:
        yield at
    if end in (ReplyEnd.TIMEOUT, ReplyEnd.RESET) and not reader.has_line:
        return RequestFailure(str(end), reader.size)
    return reader.to_reply(end)


def _read_reply(
    steps: Iterator[ReplyStep],
    reader: ReplyReader,
    network: SimNetwork,
    client: Endpoint,
    target: Endpoint,
    at: float,
    deadline: float,
) -> Generator[float, None, tuple[ReplyEnd, float]]:
    """Read an answer from a time on, until the reader has enough; return how and when the pull ends.

    Times are those at which the caller sees the answer, so they include the way back.
    """
    life, heard, closes = target.generation, at, at + target.settings.listener.answer_timeout_s
    for step in chain(steps, [None]):
        at += step if isinstance(step, float) and step > 0 else _STEP_S
        quiet, end, until = heard + client.settings.pull.quiet_s, ReplyEnd.TIMEOUT, deadline
        if reader.size and quiet < deadline:
            end, until = ReplyEnd.QUIET, quiet
        if at >= min(until, closes):
            return (end, until) if until <= closes else (ReplyEnd.CLOSED, closes)
        if isinstance(step, bytes):
            heard = at if step else heard
            if (read := reader.feed(step)) is not None:
                return read, at
        elif step is not None and step > 0:
            yield at
            if target.generation != life:
                return ReplyEnd.RESET, at
            if network.is_blocked(client.address, target.address):
                return end, until
    return ReplyEnd.CLOSED, at


def _throttle(steps: Iterator[ReplyStep], bytes_per_s: int) -> Iterator[ReplyStep]:
    """Split an answer into packets, with waits that match the speed of the link."""
    for step in steps:
        if not isinstance(step, bytes):
            yield step
            continue
        for start in range(0, len(step), _SEGMENT):
            segment = step[start : start + _SEGMENT]
            yield len(segment) / bytes_per_s
            yield segment
