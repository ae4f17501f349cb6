"""One running node: connects the core, which decides, with clocks, sockets and greenlets, which act.

`Daemon` passes to the core what happens, carries out the effects that the core returns, and logs its events.
"""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property, partial
from itertools import count
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag
from msgspec.structs import replace

from gossip.agent.exhaustion import exhaustion_reporter
from gossip.agent.peer_requests import PeerRequests
from gossip.agent.queries import handle_retire, query_members
from gossip.agent.reload import ConfigReloader
from gossip.agent.restore import restore_snapshot
from gossip.agent.snapshot_store import SnapshotStore, SnapshotWriter
from gossip.agent.tls_setup import load_tls, reload_tls
from gossip.api import JoinReport, QueryResponse, TableReadResult, build_join_report
from gossip.config.loader import SettingsLoader, advertised_address
from gossip.core import effects
from gossip.core.adversary import controller
from gossip.core.effects import Instant, Output, ReplyStep, SendRequest, Timer
from gossip.core.events import Event, PullFailed, PullFinished, QueryReceived
from gossip.core.node import Node
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.user_messages import QUERY_PREFIX, RETIRE_QUERY
from gossip.core.views.history import History
from gossip.core.views.models import ConvergenceView, MemberReport, MemberView, NodeStats, NodeStatus
from gossip.core.wire.address import Address, split_host_port
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import matches_tags
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.log import daemon_events
from gossip.log.logger import NodeLog
from gossip.monitoring.health import NodeHealth
from gossip.net.client import send_request
from gossip.net.listener import Listener
from gossip.net.queries import QueryError, send_query, send_response, serve_query
from gossip.net.resolver import ResolverCache, resolve_all
from gossip.net.server import open_listening_socket
from gossip.net.signatures import Ed25519
from gossip.net.source_ip import choose_source_ip, source_ip_for
from gossip.net.stream import Connection, PeerStream, open_stream
from gossip.util.exhaustion import exhausted_resource
from gossip.util.slices import enable_time_slicing, in_slices

if TYPE_CHECKING:
    from gossip.net.tls.policy import TlsPolicy

_REQUEST_GRACE_S = 1.0
PENDING_QUERIES_MAX = 1024  # from other members, waiting for a hook or a program to answer
_JOIN_RETRY_DELAYS_S = (0.1, 0.2, 0.4, 0.8, 1.6)  # the pauses after the start


class Daemon:
    """One running node.

    With `node.data_dir`, the constructor locks that folder, and raises StoreError if it can't.
    """

    def __init__(
        self,
        settings: Settings,
        log: NodeLog,
        rng: Random | None = None,
        reread: SettingsLoader | None = None,
    ) -> None:
        self._log = log
        self.config = ConfigReloader(settings, reread, self._apply_settings, self.status, log)
        self._settings = self.config.live
        host, port = split_host_port(settings.node.listen)
        self._host, self._port = host.strip("[]"), port
        address = advertised_address(settings)
        self._source_ip = choose_source_ip(self._host, address)
        self.tls = load_tls(settings.tls, address, log.emit, allow_invalid_dates=True)
        if self.tls is not None:
            self.config.read_along = partial(reload_tls, self.tls)
        store = SnapshotStore(settings.node.data_dir, address) if settings.node.data_dir else None
        kept = restore_snapshot(store, log, self._source_ip, self.tls) if store is not None else None
        self._rng = rng or SystemRandom()
        self._node = self._create_node(address, kept)
        log.set_name_lookup(address, lambda member: self._node.membership.name_of(member) or "")
        self.history = self._restore_history(address, kept)
        reported = kept.alert_state if kept is not None else {}
        self.reported: Callable[[], Mapping[str, Any]] = lambda: reported  # what people know of outages
        self.finish_messages: Callable[[float], None] = lambda within_s: None  # to people
        self._snapshot_writer = (
            None if store is None else SnapshotWriter(store, self._snapshot, log, self.report_crash)
        )
        self._listeners: dict[Address, Listener] = {}  # at its address and, if it lies, at its aliases
        self._timers: dict[Timer, Greenlet] = {}
        self._requests = PeerRequests(self.report_crash)
        self._queued_reads: dict[Address, Greenlet] = {}  # table reads that have not begun yet
        self._pending_queries = 0
        self._streams: dict[int, PeerStream] = {}
        self._stream_ids = count(1)
        self._resolver = ResolverCache()
        self._joining: Greenlet | None = None
        self._watchers: list[Callable[[Event], None]] = []
        self._is_down = self._is_silent = False
        self.run_health_checks: Callable[[], Mapping[str, str | None]] = dict  # without any: an empty one
        self.answer_question: Callable[[Address, str, str], bytes] = _no_hook  # of a sender, by name and text
        self.failing_sinks: Mapping[str, str] = {}  # the collectors that take no events, and why
        self.report_exhaustion = exhaustion_reporter(log.emit)  # takes what is missing for now
        self.servers = ExitStack()  # closes what serves this node to others
        self.stopping = Flag()
        self.exit_status = 0

    def _create_node(self, address: Address, kept: Snapshot | None = None) -> Node:
        return Node(self._settings.current, address, self._rng, Ed25519(), _now(), kept)

    def _restore_history(self, address: Address, kept: Snapshot | None) -> History:
        happened = kept.history if kept is not None else ()
        members = [each.entry.address for each in kept.members] if kept is not None else []
        words = self._node.membership.last_record_of
        return History(address, words, time.time(), happened, members, self._was_member)

    def _was_member(self, address: Address) -> bool:
        row = self._node.views.tombstone(address, _now())
        return row is None or row.state is not None

    def _snapshot(self) -> Snapshot:
        return replace(self._node.snapshot(_now()), history=tuple(self.history), alert_state=self.reported())

    # Start and stop.

    def start(self) -> None:
        """Start to listen and to gossip; raise OSError if the node can't listen at its address."""
        try:
            self._open_listener(self.address, self._port)
        except OSError:
            if self._snapshot_writer is not None:
                self._snapshot_writer.abandon()
            raise
        settings, own = self._settings.current, self._node.local_record.entry
        started = settings.node.listen, settings.gossip.trust, own.state, own.timestamp
        self._log.emit(daemon_events.ListenerStarted(*started))
        self.history.append("restarted" if any(self.history) else "started", self.address, time.time())
        self._execute(self._node.handle_start(_now()))
        if settings.node.join:
            self._spawn(self._retry_join)

    def stop(self) -> None:
        self.stopping.set()

    def crash(self) -> None:
        """Stop without a word to the others, who will find this node dead."""
        self._is_silent = True
        self.stop()

    def shut_down(self) -> None:
        """End the rounds, tell a few members, and save the snapshot, all within `node.shutdown_s`."""
        if self._is_down:
            return
        self._is_down = True
        self.stopping.set()
        shutdown_s = self._settings.current.node.shutdown_s
        deadline = time.monotonic() + shutdown_s
        save_s = min(1.0, shutdown_s / 4) if self._snapshot_writer is not None else 0.0
        self.finish_messages(shutdown_s / 2)
        for listener in list(self._listeners.values()):
            listener.stop()
        rounds = [*self._timers.values(), self._joining]
        gevent.killall([greenlet for greenlet in rounds if greenlet is not None])
        if not self._is_silent:
            self._execute(self._node.handle_stop(_now()))
        for number in list(self._streams):
            self._close_stream(number)
        self._requests.finish(min(_REQUEST_GRACE_S, deadline - save_s - time.monotonic()))
        for listener in list(self._listeners.values()):
            listener.close_clients()
        if self._snapshot_writer is not None:
            self._snapshot_writer.close(max(save_s, deadline - time.monotonic()))
        self._log.flush()  # so that `node_stopped` is the last line
        self._log.emit(daemon_events.NodeStopped(self.status().round, self.exit_status))

    # What others see of a node, and can tell it: `gossip/api.py` describes it.

    @property
    def is_up(self) -> bool:
        return bool(self._listeners)

    @property
    def address(self) -> Address:
        return self._node.local_record.address

    @property
    def secrets(self) -> Sequence[str]:
        return () if self.tls is None else self.tls.secrets

    def plaintext_members(self) -> Sequence[Address] | None:
        if self.tls is None or self.tls.settings.mode == "require":
            return None if self.tls is None else ()
        speaks, others = (
            self.tls.peer_uses_tls,
            (view.entry.address for view in self.members() if not view.is_own),
        )
        return [address for address in others if not speaks(address)]

    def certificate_problem(self) -> str | None:
        return None if self.tls is None else self.tls.certificate_problem()

    @cached_property
    def health(self) -> NodeHealth:
        """Whether this node is healthy. It knows of what happens from the first look on."""
        health = NodeHealth(self, self._settings)
        self.watch(health.handle_event)
        return health

    def watch(self, watcher: Callable[[Event], None]) -> Callable[[], None]:
        self._watchers.append(watcher)
        return lambda: self._watchers.remove(watcher)

    def tell(self, event: Event) -> None:
        self._log.emit(event)
        self.history.handle_event(event, time.time())
        for watcher in self._watchers:
            watcher(event)

    def status(self) -> NodeStatus:
        return self._node.views.status()

    def stats(self) -> NodeStats:
        listener = self._listeners.get(self.address)
        return self._node.views.stats(*((0, 0) if listener is None else listener.client_counts))

    def members(self) -> Sequence[MemberView]:
        return list(in_slices(self._node.views.iter_members(_now())))

    def member(self, address: Address) -> MemberView | None:
        return self._node.views.member(address, _now())

    def alert_senders(self, fingerprint: str) -> Sequence[Address]:
        """Return this node, then the others that send messages to the recipient with this mark."""
        return self._node.views.alert_senders(fingerprint)

    def blacklist(self) -> Sequence[MemberView]:
        return list(in_slices(self._node.views.iter_tombstones(_now())))

    def dead(self) -> Sequence[MemberView]:
        return self._node.views.recently_dead(_now())

    def convergence(self) -> ConvergenceView | None:
        return self._node.views.convergence(_now())

    def join(self, address: Address) -> JoinReport:
        gone = self._node.membership.tombstones
        if gone.is_blocked(address):
            return JoinReport(str(address), "blocked by hand", is_blacklisted=True)
        self._execute(self._node.connect(address, _now()))
        under_way = self._requests.latest(address)
        finished = under_way.get() if under_way is not None else None
        if not isinstance(finished, PullFinished | PullFailed):  # the call never began, or was killed
            return JoinReport(str(address), "the node is stopping")
        entry = self._node.table.entry_of(address)
        return build_join_report(finished, None if entry is None else entry.state, address in gone)

    def resolve(self, name: str) -> Address | None:
        found = resolve_all([name])[name]
        return None if isinstance(found, str) else found[0]

    def set_state(self, state: int) -> Entry:
        self._execute(self._node.set_state(state, _now()))
        return self._node.local_record.entry

    def set_tags(self, changes: Mapping[str, str]) -> Mapping[str, str]:
        self._execute(self._node.set_tags(changes, _now()))
        return self._node.local_record.tags

    def set_adversary(self, strategy: str | None) -> str | None:
        refusal = (
            controller.find_unmet_requirement(self._settings.current, strategy)
            if strategy is not None
            else None
        )
        if refusal is None:
            self._execute(self._node.adversary.set_strategy(strategy))
        return refusal

    def strategies(self) -> Mapping[str, str]:
        return controller.list_strategies(self._settings.current.adversary)

    def set_check_result(self, name: str, failure: str | None) -> None:
        """Take why a check of this machine fails, or None if it doesn't."""
        self._execute(self._node.set_health_check_result(name, failure, _now()))

    def save(self) -> str:
        return "" if self._snapshot_writer is None else self._snapshot_writer.save()

    @property
    def save_error(self) -> str:
        return "" if self._snapshot_writer is None else self._snapshot_writer.last_error

    def drain(self, why: str | None) -> None:
        self._execute(self._node.drain(why, _now()))

    def send_event(self, name: str, text: str, tags: Mapping[str, str]) -> None:
        self._execute(self._node.send_event(name, text, tags, _now()))

    def send_to_notifiers(self, name: str, text: str) -> None:
        self._execute(self._node.send_notifier_event(name, text, _now()))

    def ask(
        self,
        name: str,
        text: str,
        tags: Mapping[str, str],
        timeout_s: float,
        tell: Callable[[QueryResponse], None],
        only: Address | None = None,
    ) -> None:
        self._node.messages.create_query(self.address, name, text, _now())  # find out whether it can be asked
        asked = [view for view in self.members() if matches_tags(view.tags, tags)]
        asked = [view for view in asked if only in (None, view.entry.address)]
        query_members(asked, partial(self._query_member, name, text), timeout_s, tell)

    def block(self, address: Address) -> bool:
        return bool(self._execute(self._node.block(address, _now())).events)

    def unblock(self, address: Address) -> bool:
        return bool(self._execute(self._node.unblock(address, _now())).events)

    def explain(self, address: Address) -> MemberReport:
        story, history = self._node.views.explain(address, _now()), self.history
        return replace(
            story, history=tuple(history.entries_for(address)), healthy_since=history.healthy_since(address)
        )

    def read_table(self, address: Address) -> TableReadResult:
        """Read a peer's table. Callers share a read that is still queued, so the queue cannot grow."""
        if address not in self._queued_reads:
            self._queued_reads[address] = self._requests.start(address, partial(self._read_table, address))
        reading = self._queued_reads[address].get()
        return (
            reading
            if isinstance(reading, TableReadResult)
            else TableReadResult(address, 0.0, 0, "the node is stopping")
        )

    def _apply_settings(self, settings: Settings) -> None:
        self._execute(self._node.apply_settings(settings, _now()))
        for listener in self._listeners.values():
            listener.apply_settings(settings.listener)

    # What the core decides.

    def _execute(self, out: Output) -> Output:
        for event in out.events:
            self.tell(event)
        for effect in out.effects:
            match effect:
                case effects.SendLines(number, data):
                    self._send(number, data)
                case SendRequest() if self.stopping.is_set():
                    self._node.abandon_request(effect.peer, _now())
                case SendRequest():
                    self._requests.start(effect.peer, partial(self._run_request, effect))
                case effects.OpenStream(peer, hello):
                    if not self.stopping.is_set():
                        self._spawn(self._dial, peer, hello)
                case effects.CloseStream(number):
                    self._close_stream(number)
                case effects.ListenOnAliases(addresses):
                    self._listen_at_aliases(() if self.stopping.is_set() else addresses)
                case effects.SaveSnapshot():
                    if self._snapshot_writer is not None:
                        self._snapshot_writer.schedule_save()
                case effects.Schedule(timer, at):
                    if not self.stopping.is_set():
                        self._set_timer(timer, at)
                case effects.ResolveJoinNames():
                    self._begin_join()
        return out

    def _set_timer(self, timer: Timer, at: float) -> None:
        """Set a timer to a time of the monotonic clock; this replaces an earlier time."""
        earlier = self._timers.pop(timer, None)
        if earlier is not None and earlier is not gevent.getcurrent():
            earlier.kill(block=False)
        self._timers[timer] = gevent.spawn_later(max(0.0, at - time.monotonic()), self._on_timer, timer)
        self._timers[timer].link_exception(self._on_timer_crash)

    def _on_timer(self, timer: Timer) -> None:
        self._execute(self._node.handle_timer(timer, _now()))

    # Calls and streams.

    def _run_request(self, order: SendRequest) -> PullFinished | PullFailed | None:
        """Make a call that the core ordered, and return how it ended."""
        peer = order.peer
        self._node.mark_request_started(peer, _now())
        result = None
        try:
            result = self._send_request(order)
        finally:
            if result is None:  # a bug, or the node is stopping
                self._node.abandon_request(peer, _now())
        if isinstance(result, RequestFailure):
            return self._execute(self._node.handle_request_failure(peer, result, _now())).finished
        return self._execute(self._node.handle_reply(peer, result, _now())).finished

    def _send_request(self, order: SendRequest) -> RawReply | RequestFailure:
        source, limits = source_ip_for(order.peer, self._source_ip), self._settings.current.pull
        how = (order.payload, order.stop_prefix, limits, order.timeout_s, source, self.tls)
        return send_request(order.peer, *how, accepts_sealed=order.accepts_sealed)

    def _read_table(self, peer: Address) -> TableReadResult:
        """Read a table that a user wants to see. It is read to its end, even if the user stops waiting."""
        del self._queued_reads[peer]
        began, limits = time.monotonic(), self._settings.current.pull
        if self.tls is not None:
            self.tls.forget_plaintext(peer)
        result = send_request(
            peer, b"", b"", limits, limits.pull_timeout_s, source_ip_for(peer, self._source_ip), self.tls
        )
        duration_ms = round(1000 * (time.monotonic() - began), 3)
        if isinstance(result, RequestFailure):
            why = f"{result.reason}: {result.detail}" if result.detail else result.reason
            return TableReadResult(peer, duration_ms, result.received, why)
        enable_time_slicing()
        inspection = self._node.handlers.inspect(peer, result, _now(), in_slices)
        return TableReadResult(peer, duration_ms, len(result.data), None, result.end, inspection)

    def _dial(self, peer: Address, hello: bytes) -> None:
        """Keep a stream that this node dials, until it ends."""
        now, source = self._settings.current, source_ip_for(peer, self._source_ip)
        try:
            channel = open_stream(peer, hello, now.streams, now.pull.pull_timeout_s, source, self.tls)
        except OSError:
            self._on_dial_failed(peer)
            return
        number = next(self._stream_ids)
        self._run_stream(number, channel, lambda: self._node.handle_outbound_stream(number, peer, _now()))

    def _on_dial_failed(self, peer: Address) -> None:
        if not self.stopping.is_set():
            self._execute(self._node.handle_dial_failure(peer, _now()))

    def _on_stream(
        self, connection: Connection, caller: str, hello: bytes, vouched: frozenset[str] | None = None
    ) -> None:
        """Keep a stream that a caller asked for, until it ends, or answer its question."""
        if hello.startswith(QUERY_PREFIX):
            self._spawn(self._serve_query, connection, caller, hello, vouched)
            return
        number = next(self._stream_ids)
        is_proven = partial(self._node.is_stream_authenticated, number)
        channel = PeerStream(connection, self._settings.current.streams, is_verified=is_proven)
        take = partial(self._node.handle_inbound_stream, number, caller, hello, certificate_ips=vouched)
        self._spawn(self._run_stream, number, channel, lambda: take(now=_now()))

    def _query_member(self, name: str, text: str, peer: Address, timeout_s: float) -> str:
        if peer == self.address:
            with gevent.Timeout(timeout_s, QueryError(f"no answer within {timeout_s:.2g} s")):
                return self._answer_query(peer, name, text).decode("utf-8", "replace")
        if self._node.table.record_of(peer) is None:
            raise QueryError("it speaks only the classic table")
        line = self._node.messages.create_query(peer, name, text, _now())
        return send_query(peer, line, timeout_s, source_ip_for(peer, self._source_ip), self.tls)

    def _answer_query(self, sender: Address, name: str, text: str, *, has_secret: bool = False) -> bytes:
        is_ours = name == RETIRE_QUERY
        return (
            handle_retire(self, sender, text, has_secret)
            if is_ours
            else self.answer_question(sender, name, text)
        )

    def _serve_query(
        self, connection: Connection, caller: str, line: bytes, vouched: frozenset[str] | None
    ) -> None:
        out, now = (
            self._execute(self._node.handle_query(caller, line, _now(), vouched)),
            self._settings.current,
        )
        asked = next((event for event in out.events if isinstance(event, QueryReceived)), None)
        if asked is None or self.stopping.is_set():
            connection.close()
            return
        has_secret = vouched is not None and bool(now.tls.secret)
        find = partial(self._answer_query, asked.sender, asked.name, asked.text, has_secret=has_secret)
        self._pending_queries += 1
        try:
            with suppress(OSError):  # the caller is gone
                if self._pending_queries > PENDING_QUERIES_MAX:
                    busy = QueryError(f"it is busy with {PENDING_QUERIES_MAX} other queries")
                    send_response(connection, busy, now.listener.answer_timeout_s)
                else:
                    serve_query(connection, find, now.listener.answer_timeout_s)
        finally:
            self._pending_queries -= 1

    def _run_stream(self, number: int, channel: PeerStream, begin: Callable[[], Output]) -> None:
        self._streams[number] = channel
        if self.stopping.is_set():
            self._close_stream(number)  # it was being opened when the node closed all others
        else:
            self._execute(begin())
        channel.run(
            lambda lines: self._execute(self._node.handle_stream_lines(number, lines, _now())),
            lambda: self._execute(self._node.handle_missed_heartbeat(number, _now())),
        )
        self._end_stream(number)

    def _send(self, number: int, data: bytes) -> None:
        channel = self._streams.get(number)
        if channel is not None and not channel.send(data):  # it reads too slowly
            self._spawn(self._end_stream, number)

    def _end_stream(self, number: int) -> None:
        if self._close_stream(number) and not self.stopping.is_set():
            self._execute(self._node.handle_stream_end(number, _now()))

    def _close_stream(self, number: int) -> bool:
        channel = self._streams.pop(number, None)
        if channel is not None:
            channel.close()
        return channel is not None

    def _retry_join(self) -> None:
        """Join before the next round if nobody answered: of nodes that start together, one is first."""
        for pause_s in _JOIN_RETRY_DELAYS_S:
            if self.stopping.wait(pause_s) or self.status().members > 1:
                return
            self._begin_join()

    def _begin_join(self) -> None:
        # Resolving a name may take longer than a round, so do it once at a time.
        if self._joining is None or self._joining.ready():
            self._joining = self._spawn(self._join)

    def _join(self) -> None:
        found = self._resolver.resolve(self._settings.current.node.join)
        addresses: list[Address] = []
        for name, meant in found.items():
            if isinstance(meant, str):
                self._log.emit(daemon_events.JoinUnresolved(name, meant))
            else:
                addresses += meant
        self._execute(self._node.handle_join(addresses, _now(), found))

    # Listeners.

    def _listen_at_aliases(self, aliases: Sequence[Address]) -> None:
        """Listen at exactly these aliases, besides the node's address; log those whose port is in use."""
        gone = set(self._listeners) - {self.address, *aliases}
        for listener in [self._listeners.pop(address) for address in gone]:
            listener.stop()
            listener.close_clients()
        for alias in aliases:
            if alias not in self._listeners:
                try:
                    self._open_listener(alias, alias.port)
                except OSError as error:
                    self._log.emit(daemon_events.AliasSkipped(alias, str(error.strerror)))

    def _open_listener(self, address: Address, port: int) -> None:
        """Answer callers at `port`, which others know as `address`."""
        self._listeners[address] = self._listen_at(self._host, port)
        self._listeners[address].start()

    def _listen_at(self, host: str, port: int) -> Listener:
        settings = self._settings.current.listener
        sock, made = open_listening_socket(host, port, settings.backlog), listener_factory(self.tls)
        return made(
            sock,
            settings,
            self._handle_request,
            self._on_stream,
            self.report_crash,
            self._on_listener_exhausted,
        )

    def _handle_request(self, caller: str, request: bytes) -> bytes | Iterator[ReplyStep] | None:
        return self._node.reply_to(caller, request, _now())

    def _on_listener_exhausted(self, error: OSError) -> None:
        self._log.emit(daemon_events.ListenerExhausted(str(error)))

    # Bugs. Every greenlet is linked to one of these, so none can die unnoticed.

    def _spawn(self, function: Callable[..., object], *args: object) -> Greenlet:
        greenlet = gevent.spawn(function, *args)
        greenlet.link_exception(self.report_crash)
        return greenlet

    def report_crash(self, greenlet: Greenlet) -> None:
        """Log a greenlet that a bug has stopped; the exit status will be 1. Lacking something is no bug."""
        if missing := exhausted_resource(greenlet.exception):
            self.report_exhaustion(missing)
            return
        self.exit_status = 1
        trace = "".join(traceback.format_exception(greenlet.exception))
        self._log.emit(daemon_events.GreenletCrashed(str(greenlet), trace))

    def _on_timer_crash(self, greenlet: Greenlet) -> None:
        """Stop the node, because it can't go on without its timers."""
        self.report_crash(greenlet)
        self.stop()


def listener_factory(tls: TlsPolicy | None) -> Callable[..., Listener]:
    if tls is None:
        return Listener
    from gossip.net.tls.listener import TlsListener

    return partial(TlsListener, tls)


def _no_hook(sender: Address, name: str, text: str) -> bytes:
    raise QueryError(f"it has no hook for {name}")


def _now() -> Instant:
    return Instant(time.time(), time.monotonic())
