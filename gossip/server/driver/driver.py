"""The driver, which carries out the effects of the protocol core.

Every input (a timer, a reply, lines on a stream, a user's command) goes to a handler of the core's `Node`,
which returns events and effects. `Driver.execute` publishes the events and carries out the effects: it sets
timers, sends requests, and opens or closes streams. The outcome of each effect comes back as another input.
The core's handlers do no I/O, so they need no locks.
"""

import time
from collections.abc import Callable

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag

from gossip.core import effects
from gossip.core.adversarial_node import AdversarialNode
from gossip.core.effects import Output, Timer
from gossip.core.events import Event
from gossip.core.settings import LiveSettings, Settings
from gossip.core.user_messages import QUERY_PREFIX
from gossip.core.wire.address import Address
from gossip.server.driver.handlers import Turns, now
from gossip.server.driver.joining import Joiner
from gossip.server.driver.listeners import Listeners
from gossip.server.driver.queries import AnswerQuery, Queries
from gossip.server.driver.requests import Requests
from gossip.server.driver.streams import Streams
from gossip.server.driver.supervisor import Supervisor
from gossip.server.driver.transport import Transport
from gossip.server.log.daemon_events import ProcessPaused
from gossip.server.net.connection import Connection

_REQUEST_GRACE_S = 1.0  # how long requests in flight may continue at shutdown
_STREAM_POLL_S = 0.005
_LONG_PAUSE_S = 5.0  # must exceed `GossipSettings.tick_s`, the longest time between two timers of the core


def _read_uptime() -> float:
    """Read Linux's boot time, which unlike the monotonic clock also advances while the host is suspended."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def _wait_while(condition: Callable[[float], bool], deadline: float) -> None:
    """Wait while `condition` holds for the monotonic time, but at most until `deadline`."""
    while time.monotonic() < deadline and condition(time.monotonic()):
        gevent.sleep(_STREAM_POLL_S)


class Driver:
    """Connects one protocol core to the network and the clock. Call `listeners.start`, then `start`.

    `emit` publishes an event, `schedule_save` asks for a snapshot, and `on_round` runs after each gossip
    round. `on_refusal` is as in `Streams`, and `answer_query` as in `Queries`.
    """

    def __init__(
        self,
        node: AdversarialNode,
        supervisor: Supervisor,
        transport: Transport,
        settings: LiveSettings,
        *,
        emit: Callable[[Event], None],
        schedule_save: Callable[[], None],
        on_round: Callable[[], object],
        on_refusal: Callable[[Address, str], None],
        answer_query: AnswerQuery,
    ) -> None:
        self.node = node
        self._supervisor = supervisor
        self._settings = settings
        self._emit = emit
        self._schedule_save = schedule_save
        self._on_round = on_round
        self.listeners = Listeners(node, supervisor, settings, transport.tls, self._accept)
        turns = Turns()
        self.requests = Requests(node, self.execute, supervisor, transport, turns)
        self.streams = Streams(node, self.execute, supervisor, transport, turns, settings, on_refusal)
        self.queries = Queries(node, self.execute, supervisor, transport, settings, answer_query)
        self._joiner = Joiner(node, self.execute, supervisor, settings)
        self._timers: dict[Timer, Greenlet] = {}
        self._last_timer_at = 0.0  # an uptime; set by `start`
        self.has_changes = Flag()  # set when the core has changes for the directory

    def start(self) -> None:
        """Start gossiping."""
        self._last_timer_at = _read_uptime()
        self.execute(self.node.handle_start(now()))
        if self._settings.current.node.join:
            gevent.spawn(self._joiner.retry)

    def shut_down(
        self, deadline: float, *, announce_leave: bool, is_final: Callable[[], bool] = lambda: False
    ) -> None:
        """Cancel timers and close all connections. The monotonic `deadline` limits all waiting.

        `is_final` decides the kind of leave once the listeners are closed, and may block briefly.
        """
        if announce_leave:
            first_stream_by = min(deadline, time.monotonic() + _REQUEST_GRACE_S)
            _wait_while(self.node.early_leave.expects_stream, first_stream_by)
        self.listeners.stop()
        background = [*self._timers.values(), self._joiner.attempt]
        gevent.killall([greenlet for greenlet in background if greenlet is not None])
        if announce_leave:
            self.execute(self.node.handle_stop(is_final=is_final(), now=now()))
        self.streams.close_all()
        self.requests.queues.finish(min(deadline - time.monotonic(), _REQUEST_GRACE_S))
        _wait_while(self.node.leave_offers.is_pending, deadline)
        self.streams.leaves.kill()
        self.listeners.close_clients()

    def apply_settings(self, settings: Settings) -> None:
        """Pass changed settings to the core and the listeners."""
        self.execute(self.node.apply_settings(settings, now()))
        for listener in self.listeners.by_address.values():
            listener.apply_settings(settings.listener)

    def execute(self, out: Output) -> Output:
        """Publish the events of a core handler, start its effects in order, and return `out`.

        Effects that need I/O run in their own greenlets. A stopping node starts no requests, streams or
        timers.
        """
        stopping = self._supervisor.stopping
        if self.node.table.changes.pending:
            self.has_changes.set()
        for event in out.events:
            self._emit(event)
        for effect in out.effects:
            match effect:
                case effects.SendLines(stream_id, data):
                    self.streams.send(stream_id, data)
                case effects.SendRequest():
                    self.requests.start(effect)
                case effects.CancelRequest(peer):
                    self.requests.queues.cancel(peer)
                case effects.OpenStream(peer, hello):
                    if not stopping.is_set():
                        gevent.spawn(self.streams.dial, peer, hello)
                case effects.SendLeave():
                    self.streams.send_leave(effect)
                case effects.CloseStream(stream_id):
                    self.streams.close(stream_id)
                case effects.ListenOnAliases(addresses):
                    self.listeners.set_aliases(() if stopping.is_set() else addresses)
                case effects.SaveSnapshot():
                    self._schedule_save()
                case effects.Schedule(timer, at):
                    if not stopping.is_set():
                        self._set_timer(timer, at)
                case effects.ResolveJoinNames():
                    self._joiner.begin()
        return out

    def _set_timer(self, timer: Timer, at: float) -> None:
        """Schedule `timer` for the monotonic time `at`, replacing any earlier schedule."""
        earlier = self._timers.pop(timer, None)
        if earlier is not None and earlier is not gevent.getcurrent():
            earlier.kill(block=False)
        self._timers[timer] = gevent.spawn_later(max(0.0, at - time.monotonic()), self._on_timer, timer)
        # A handler that crashed has not set its timer again, so the node could not go on.
        self._timers[timer].link_exception(lambda _: self._supervisor.stopping.set())

    def _on_timer(self, timer: Timer) -> None:
        self._log_long_pause()
        self.execute(self.node.handle_timer(timer, now()))
        if timer is Timer.ROUND:
            self._on_round()

    def _log_long_pause(self) -> None:
        """Explain a gap in the log, if no timer has fired for a long time."""
        uptime = _read_uptime()
        gap_s = uptime - self._last_timer_at
        self._last_timer_at = uptime
        if gap_s >= _LONG_PAUSE_S:
            self._supervisor.log.emit(ProcessPaused(round(gap_s, 1)))

    def _accept(
        self, connection: Connection, client_ip: str, hello: bytes, certificate_ips: frozenset[str] | None
    ) -> None:
        """Take over an inbound connection from a listener, and serve its stream or query in a greenlet.

        `certificate_ips` are the IPs that the client's certificate covers, or None without TLS.
        """
        if hello.startswith(QUERY_PREFIX):
            gevent.spawn(self.queries.serve, connection, client_ip, hello, certificate_ips)
        else:
            self.streams.accept(connection, client_ip, hello, certificate_ips)
