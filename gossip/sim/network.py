"""The simulated network: links that delay and lose, and the pulls between nodes."""

from __future__ import annotations

from collections.abc import Callable, Container, Generator, Iterator
from itertools import chain
from random import Random
from zlib import crc32

from gossip.core.effects import Call, Step
from gossip.core.wire.address import Address
from gossip.core.wire.reply import End, Failure, Pulled, TableReader
from gossip.sim.clock import Timeline
from gossip.sim.node import Party
from gossip.sim.scenario import Links

_WHOLE = 2**32

Cut = Callable[[Address, Address], bool]  # tells whether it keeps a caller from reaching a peer


def cut_off(side: Container[Address], *, one_way: bool = False) -> Cut:
    """Keep all others from reaching these nodes. Unless `one_way`, they can't reach others either."""
    if one_way:
        return lambda caller, peer: caller not in side and peer in side
    return lambda caller, peer: (caller in side) != (peer in side)


def between(some: Container[Address], others: Container[Address]) -> Cut:
    """Let nothing through between two groups."""
    return lambda one, two: (one in some and two in others) or (one in others and two in some)


class Network:
    """All links behave as `links` says; faults make some of them worse. `rng` makes every random choice."""

    def __init__(self, links: Links, rng: Random) -> None:
        self.links = links
        self.cuts: list[Cut] = []
        self.extra_s: dict[Address, float] = {}  # by sender
        self.bytes_per_s: dict[Address, int] = {}  # of all connections to and from these nodes
        self.healed_at = float("-inf")  # virtual time when the last cut ended
        self._rng = rng
        self._salt = rng.getrandbits(32)

    def delay_s(self, sender: Address, receiver: Address) -> float:
        links = self.links
        drawn = self._rng.random()
        if links.delay == "long_tail":
            drawn *= drawn * drawn * drawn * drawn
        delay = links.delay_low_s + drawn * (links.delay_high_s - links.delay_low_s)
        return delay + self.extra_s.get(sender, 0.0) if self.extra_s else delay

    def is_lost(self, share: float) -> bool:
        return share > 0 and self._rng.random() < share

    def part_of(self, table: bytes) -> bytes:
        return table[: self._rng.randrange(len(table) + 1)]

    def is_cut(self, caller: Address, peer: Address) -> bool:
        if self.cuts and any(cut(caller, peer) for cut in self.cuts):
            return True
        if not self.links.one_way:
            return False
        return crc32(f"{self._salt} {caller} {peer}".encode()) < self.links.one_way * _WHOLE

    def speed(self, one: Address, other: Address) -> int | None:
        """Return the bytes per second between two nodes, or None for no limit."""
        speeds = [self.bytes_per_s[node] for node in (one, other) if node in self.bytes_per_s]
        return min(speeds, default=None)

    def heal(self, now: float) -> None:
        """End every fault and every loss. The usual delays stay."""
        self.healed_at = now
        links = self.links
        self.links = Links(links.delay, links.delay_low_s, links.delay_high_s)
        for faults in (self.cuts, self.extra_s, self.bytes_per_s):
            faults.clear()


# A pull. It has the limits of `net/client.py` and `net/listener.py`. An attack's answer is read step by step,
# and only until the reader has enough. So an endless answer ends here as it does for a real puller.

_SEGMENT = 1448  # bytes in one packet of a clogged link
_STEP_S = 100e-6  # about what a step takes a real listener; so an answer without waits ends, too
Result = Pulled | Failure
Done = Callable[[Result], None]


def pull(
    timeline: Timeline, network: Network, caller: Party, order: Call, target: Party | None, done: Done
) -> None:
    """Pull from `order.peer`, where `target` listens, or nobody if it is None. Call `done` once."""
    steps = _pulled(timeline, network, caller, order, target)

    def go_on() -> None:
        try:
            until = next(steps)
        except StopIteration as ended:
            done(ended.value)
        else:
            timeline.at(until, go_on)

    go_on()


def _pulled(
    timeline: Timeline, network: Network, caller: Party, order: Call, target: Party | None
) -> Generator[float, None, Result]:
    """Yield until when each part of a pull lasts, and return its result."""
    now, deadline = timeline.now, timeline.now + order.timeout_s
    place = target.address if target else order.peer
    there_s, back_s = network.delay_s(caller.address, order.peer), network.delay_s(place, caller.address)
    arrives = now + there_s + back_s
    if network.is_cut(caller.address, place) or (target and target.silent) or arrives >= deadline:
        yield deadline
        return Failure("timeout")
    if network.is_lost(network.links.loss):
        yield arrives
        return Failure("reset")
    if target is None or not target.alive:
        yield arrives
        return Failure("refused")
    life, wakes_s = target.life, max(0.0, target.frozen_until - now - there_s)
    arrives += wakes_s
    if arrives >= deadline:
        yield deadline
        return Failure("timeout")
    yield now + there_s + wakes_s
    if target.life != life or not target.alive:
        yield arrives
        return Failure("reset")
    target.pulls += 1
    is_late = bool(order.request) and network.is_lost(network.links.late_hello)
    request = b"" if is_late else order.request
    answer = target.answer(caller.address.host, request, target.clock.at(timeline.now))
    assert answer is not None
    limits, speed = caller.settings.pull, network.speed(target.address, caller.address)
    reader = TableReader(limits.max_bytes, limits.max_lines, order.enough)
    yield arrives
    if network.is_cut(caller.address, place):
        end, at = End.TIMEOUT, deadline
    elif target.life != life:
        end, at = End.RESET, arrives
    elif isinstance(answer, bytes) and speed is None:
        # An honest table comes in one piece, but the network may cut it.
        is_whole = not network.is_lost(network.links.truncated)
        data = answer if is_whole else network.part_of(answer)
        end, at = reader.feed(data) or (End.CLOSED if is_whole else End.RESET), arrives
    else:
        steps = iter((answer,)) if isinstance(answer, bytes) else answer
        steps = steps if speed is None else _clogged(steps, speed)
        end, at = yield from _read(steps, reader, network, caller, target, arrives, deadline)
    if at > timeline.now:
        yield at
    if end in (End.TIMEOUT, End.RESET) and not reader.has_line:
        return Failure(str(end), reader.size)
    return reader.pulled(end)


def _read(
    steps: Iterator[Step],
    reader: TableReader,
    network: Network,
    caller: Party,
    target: Party,
    at: float,
    deadline: float,
) -> Generator[float, None, tuple[End, float]]:
    """Read an answer from a time on, until the reader has enough; return how and when the pull ends.

    Times are those at which the caller sees the answer, so they include the way back.
    """
    life, heard, closes = target.life, at, at + target.settings.listener.answer_timeout_s
    for step in chain(steps, [None]):
        at += step if isinstance(step, float) and step > 0 else _STEP_S
        quiet, end, until = heard + caller.settings.pull.quiet_s, End.TIMEOUT, deadline
        if reader.size and quiet < deadline:
            end, until = End.QUIET, quiet
        if at >= min(until, closes):
            return (end, until) if until <= closes else (End.CLOSED, closes)
        if isinstance(step, bytes):
            heard = at if step else heard
            if (read := reader.feed(step)) is not None:
                return read, at
        elif step is not None and step > 0:
            yield at
            if target.life != life:
                return End.RESET, at
            if network.is_cut(caller.address, target.address):
                return end, until
    return End.CLOSED, at


def _clogged(steps: Iterator[Step], bytes_per_s: int) -> Iterator[Step]:
    """Split an answer into packets, with waits that match the speed of the link."""
    for step in steps:
        if not isinstance(step, bytes):
            yield step
            continue
        for start in range(0, len(step), _SEGMENT):
            segment = step[start : start + _SEGMENT]
            yield len(segment) / bytes_per_s
            yield segment
