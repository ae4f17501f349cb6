"""Admission control for inbound TLS handshakes, so that an overloaded node keeps serving its streams.

A handshake costs about a hundred times as much CPU as a heartbeat, and anybody can start one. So:

- Only a few handshakes begin per event loop iteration. Heartbeats, acks and timers run in between.
- Other clients wait in fair queues, by source network and IP. Networks that have presented a valid
  certificate get every second turn and some reserved slots, so clients without one cannot crowd out members.
- A client that has waited too long is shed before it costs any cryptography.
- The number of handshakes in progress is limited. A stalled handshake is aborted to make room.
"""

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic

import gevent
from gevent import Greenlet
from gevent.event import Event

from gossip.core.bounded_dict import put_bounded
from gossip.core.wire.address import Address
from gossip.server.net.tls.errors import TlsError, TlsReason

HANDSHAKES_MAX = 512  # in progress at once; a client without a certificate can make each hold about 170 KiB
HANDSHAKES_PER_ITERATION = 4  # about 5 ms of CPU
_STALLED_S = 1.0  # an older handshake may be aborted to make room
_SLOT_POLL_S = 0.01
_AFTER_IO = -2  # the priority of a timer that runs after the I/O watchers of its loop iteration
_TRUSTED_MAX = 16_384


class OverloadError(TlsError):
    """A client was shed because it waited too long for its handshake to begin."""

    def __init__(self, waited_s: float) -> None:
        detail = f"this node is overloaded: the handshake could not begin within {waited_s:g} s"
        super().__init__(TlsReason.HANDSHAKE, detail)


class _FairQueue:
    """Waiting clients, served round-robin by network, then round-robin by IP, then in order of arrival.

    One host may have all IPs of an IPv6 /64, or a whole cluster may share one, so both levels are needed.
    A client of this queue may begin while fewer than `slots` handshakes are in progress.
    """

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self._networks: OrderedDict[str, OrderedDict[str, OrderedDict[Event, None]]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._networks)

    def add(self, network: str, host: str, turn: Event) -> None:
        flows = self._networks.setdefault(network, OrderedDict())
        flows.setdefault(host, OrderedDict())[turn] = None

    def discard(self, network: str, host: str, turn: Event) -> None:
        flows = self._networks.get(network)
        if flows is None or host not in flows:
            return
        flows[host].pop(turn, None)
        if not flows[host]:
            del flows[host]
        if not flows:
            del self._networks[network]

    def pop(self) -> Event:
        """Remove and return the next client's turn. The queue must not be empty."""
        network, flows = self._networks.popitem(last=False)
        host, flow = flows.popitem(last=False)
        turn, _ = flow.popitem(last=False)
        if flow:
            flows[host] = flow
        if flows:
            self._networks[network] = flows
        return turn


class HandshakeAdmission:
    """Decides when each client of one listener may begin its handshake. None waits over `max_wait_s`."""

    def __init__(self, max_wait_s: float) -> None:
        self._max_wait_s = max_wait_s
        self._stalled_s = min(_STALLED_S, max_wait_s * 2 / 3)  # free a slot before a waiting client is shed
        self._in_progress: dict[Greenlet, float] = {}  # when each handshake began, oldest first
        self._trusted_networks: dict[str, None] = {}  # an ordered set, least recently verified first
        self._trusted = _FairQueue(HANDSHAKES_MAX)
        self._unknown = _FairQueue(HANDSHAKES_MAX - HANDSHAKES_MAX // 8)
        self._order = [self._trusted, self._unknown]  # the first has the next turn
        self._budget = HANDSHAKES_PER_ITERATION  # how many more may begin in this loop iteration
        self._waking = 0  # admitted clients whose greenlets have not run yet
        self._timer = gevent.get_hub().loop.timer(0)

    @contextmanager
    def admit(self, host: str) -> Iterator[None]:
        """Wait for the turn of a client at the IP `host`, and hold a slot during the block.

        Raise OverloadError if the client is shed. A block that stalls may be interrupted by a TlsError.
        """
        network = Address(host, 0).network
        queue = self._trusted if network in self._trusted_networks else self._unknown
        self._schedule(0.0)
        if queue or not self._budget or not self._has_slot(queue):
            self._wait_for_turn(queue, network, host)
        else:
            self._budget -= 1
        self._in_progress[gevent.getcurrent()] = monotonic()
        try:
            yield
        finally:
            self._in_progress.pop(gevent.getcurrent(), None)

    def trust(self, host: str) -> None:
        """Prefer the network of `host` from now on, because a client there presented a valid certificate."""
        put_bounded(self._trusted_networks, Address(host, 0).network, None, _TRUSTED_MAX)

    def _wait_for_turn(self, queue: _FairQueue, network: str, host: str) -> None:
        """Queue the current greenlet until `_admit_waiting` picks it. Raise OverloadError."""
        turn = Event()
        queue.add(network, host, turn)
        try:
            turn.wait(self._max_wait_s)
        finally:
            queue.discard(network, host, turn)
            if turn.is_set():
                self._waking -= 1
        if not turn.is_set():
            raise OverloadError(self._max_wait_s)

    def _schedule(self, delay_s: float) -> None:
        """Call `_admit_waiting` after the event loop has polled for I/O, unless a call is already due."""
        if not self._timer.active and not self._timer.pending:
            self._timer.close()
            self._timer = gevent.get_hub().loop.timer(delay_s, priority=_AFTER_IO)
            self._timer.start(self._admit_waiting)

    def _admit_waiting(self) -> None:
        """Refill the budget, and spend it on waiting clients. Runs in the event loop."""
        self._budget = HANDSHAKES_PER_ITERATION - self._waking
        while self._budget and (queue := self._next_queue()):
            queue.pop().set()
            self._waking += 1
            self._budget -= 1
        if not self._budget:
            self._schedule(0.0)
        elif self._trusted or self._unknown:
            self._schedule(_SLOT_POLL_S)

    def _next_queue(self) -> _FairQueue | None:
        """Return the queue whose turn it is, or None if no waiting client can have a slot now."""
        for queue in self._order:
            if queue and (self._has_slot(queue) or self._abort_stalled()):
                if queue is self._order[0]:
                    self._order.reverse()
                return queue
        return None

    def _has_slot(self, queue: _FairQueue) -> bool:
        return len(self._in_progress) + self._waking < queue.slots

    def _abort_stalled(self) -> bool:
        """Abort the oldest handshake if it has stalled. Return whether that freed a slot."""
        oldest = next(iter(self._in_progress), None)
        if oldest is None or monotonic() - self._in_progress[oldest] < self._stalled_s:
            return False
        detail = f"the handshake was aborted as the oldest of {len(self._in_progress)} in progress"
        del self._in_progress[oldest]
        oldest.kill(TlsError(TlsReason.HANDSHAKE, detail), block=False)
        return True
