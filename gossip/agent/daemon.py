"""The daemon: drives the sans-I/O protocol core with real clocks, sockets and greenlets.

Every input (a timer, a reply, lines on a stream, a user's command) goes to a handler of the core's `Node`,
which returns events and effects. `Daemon._execute` publishes the events and carries out the effects: it sets
timers, sends requests, and opens or closes streams. The outcome of each effect comes back as another input.
The core's handlers do no I/O, so they need no locks.

Optional features plug in through `Daemon.register`; see `gossip.agent.features`.
"""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random, SystemRandom
from typing import TYPE_CHECKING

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag
from msgspec.structs import replace

from gossip.agent.exhaustion import exhaustion_reporter
from gossip.agent.features import Feature, FeatureSet
from gossip.agent.machine import read_origin
from gossip.agent.peer_requests import PeerRequests
from gossip.agent.queries import handle_retire, query_members
from gossip.agent.reload import ConfigReloader
from gossip.agent.restore import Claim, claim_data_directory
from gossip.agent.snapshot_store import SnapshotStore, SnapshotWriter
from gossip.agent.tls_setup import find_binding_conflict, load_tls, reload_tls, watch_expiry
from gossip.api import JoinReport, Problem, QueryResponse, TableReadResult, build_join_report
from gossip.config.loader import SettingsLoader, advertised_address
from gossip.core import effects
from gossip.core.adversarial_node import AdversarialNode
from gossip.core.adversary import controller
from gossip.core.effects import Instant, Output, ReplyStep, SendRequest, Timer
from gossip.core.events import ClientRefused, Event, PullFailed, PullFinished, QueryReceived
from gossip.core.host import HostId
from gossip.core.settings import Settings
from gossip.core.snapshot import Snapshot
from gossip.core.text import format_significant
from gossip.core.user_messages import QUERY_PREFIX, RETIRE_QUERY, describe_rejection
from gossip.core.views.history import History
from gossip.core.views.models import (
    ConvergenceView,
    MemberReport,
    MemberView,
    NodeStats,
    NodeStatus,
    OutOfService,
)
from gossip.core.wire.address import Address, split_host_port
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.entry import Entry
from gossip.core.wire.health_tags import HealthFailure
from gossip.core.wire.record import matches_tags
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.log import daemon_events
from gossip.log.logger import NodeLog
from gossip.monitoring.health import NodeHealth
from gossip.monitoring.problem_tracker import ProblemTracker
from gossip.net.client import send_request
from gossip.net.connection import Connection
from gossip.net.fast_path import FastPathListener
from gossip.net.listener import Listener
from gossip.net.queries import QueryError, send_query, send_response, serve_query
from gossip.net.resolver import ResolverCache, narrow_own_name, resolve_all
from gossip.net.server import open_listening_socket
from gossip.net.signatures import Ed25519
from gossip.net.source_ip import choose_source_ip, source_ip_for
from gossip.net.stream import REFUSAL_PREFIX, PeerStream, StreamRefusedError, open_stream
from gossip.util.exhaustion import exhausted_resource
from gossip.util.slices import enable_time_slicing, in_slices

if TYPE_CHECKING:
    from gossip.net.tls.policy import TlsPolicy

_REQUEST_GRACE_S = 1.0  # how long requests in flight may continue at shutdown
PENDING_QUERIES_MAX = 1024  # from other members, waiting for a hook or a program to answer
_EXHAUSTION_LOGGED_EVERY_S = 60.0
_JOIN_RETRY_DELAYS_S = (0.1, 0.2, 0.4, 0.8, 1.6)


class Daemon:
    """One node, and the implementation of `gossip.api.RunningNode`.

    Call `start`, wait for `stopping`, then call `shut_down` and `features.close`. `reread` loads the settings
    for a reload. The constructor raises ConfigError if a TLS file is unusable. With `node.data_dir` it locks
    and loads the snapshot, and raises SnapshotStoreError if it cannot. `claim` is the result of
    `claim_data_directory`, if the caller has already run that.
    """

    def __init__(
        self,
        settings: Settings,
        log: NodeLog,
        rng: Random | None = None,
        reread: SettingsLoader | None = None,
        claim: Claim | None = None,
    ) -> None:
        self._log = log
        self.config = ConfigReloader(settings, reread, self._apply_settings, self.status, log)
        self._settings = self.config.live
        host, self._port = split_host_port(settings.node.listen)
        self._host = host.strip("[]")
        address = advertised_address(settings)
        self._source_ip = choose_source_ip(self._host, address)
        self.health = NodeHealth(self, self._settings)
        self._problems = ProblemTracker(self, self.health, lambda: self.features.problems())
        self.tls = load_tls(
            settings.tls,
            address,
            self._log_fault,
            allow_invalid_dates=True,
            check_binding=lambda binding: find_binding_conflict(self._settings.current, binding),
        )
        if self.tls is not None:
            self.config.add_reload_hook(partial(reload_tls, self.tls))
            self.config.check_change = lambda wanted: find_binding_conflict(wanted, self._binding)
            self.tls.on_binding_change = self._apply_binding
        self.config.add_reload_hook(lambda _: self._problems.clear_hook_failures())
        snapshot, claim_events = claim or claim_data_directory(settings, lambda: self.tls)
        for event in claim_events:
            log.emit(event)
        self._origin = read_origin(settings.node)
        store = SnapshotStore(settings.node.data_dir, address) if settings.node.data_dir else None
        self._rng = rng or SystemRandom()
        self._node = self._create_node(address, snapshot)
        log.set_name_lookup(address, lambda member: self._node.membership.name_of(member) or "")
        self.history = self._restore_history(address, snapshot)
        self.features: FeatureSet = FeatureSet(
            saved_alert_state=snapshot.alert_state if snapshot is not None else {}
        )
        self._snapshot_writer = (
            None if store is None else SnapshotWriter(store, self._snapshot, log, self.report_crash)
        )
        self._listeners: dict[Address, Listener] = {}  # the node's address, and any adversarial aliases
        self._timers: dict[Timer, Greenlet] = {}
        self._requests = PeerRequests(self.report_crash)
        self._queued_reads: dict[Address, Greenlet] = {}  # table reads that have not begun yet
        self._pending_queries = 0
        self._streams: dict[int, PeerStream] = {}
        self._stream_ids = count(1)
        self._resolver = ResolverCache()
        self._joining: Greenlet | None = None
        self._expiry_watch: Greenlet | None = None
        self._watchers: list[Callable[[Event], None]] = [
            self.health.handle_event,
            self._problems.handle_event,
        ]
        self._exhaustion_muted_until = 0.0
        self._is_down = False
        self._is_silent = False  # shut down without announcing the leave
        self._is_halted = False  # between `halt` and `restart`
        self.report_exhaustion = exhaustion_reporter(self._log_fault)
        self.stopping = Flag()
        self.exit_status = 0

    def register(self, feature: Feature) -> None:
        """Plug a feature into this node for the rest of its life. `Feature` documents the callbacks."""
        self.features.add(feature)
        if feature.on_event is not None:
            self.watch(feature.on_event)
        if feature.on_settings is not None:
            self.config.subscribe(feature.on_settings)
        if feature.on_reload is not None:
            self.config.add_reload_hook(feature.on_reload)
        if feature.around_reload is not None:
            self.config.add_reload_context(feature.around_reload)

    def _create_node(self, address: Address, snapshot: Snapshot | None = None) -> AdversarialNode:
        """Create the protocol core, from a snapshot or with no prior state."""
        settings = self._settings.current
        return AdversarialNode(settings, address, self._rng, Ed25519(), _now(), snapshot, self._binding)

    @property
    def _binding(self) -> Binding:
        """The name and tags that this node's certificate binds."""
        return UNBOUND if self.tls is None else self.tls.binding

    def _restore_history(self, address: Address, snapshot: Snapshot | None) -> History:
        """Create the member history, continuing that of the snapshot if there is one."""
        return History(
            address,
            get_record=self._node.membership.last_record_of,
            started_at=time.time(),
            restored=snapshot.history if snapshot is not None else (),
            members=[member.entry.address for member in snapshot.members] if snapshot is not None else [],
            was_member=self._was_member,
        )

    def _was_member(self, address: Address) -> bool:
        """Return False only if `address` has a tombstone without a state, so it never was a member."""
        tombstone = self._node.views.tombstone(address, _now())
        return tombstone is None or tombstone.state is not None

    def _snapshot(self) -> Snapshot:
        """Return the core's snapshot, together with the history, the state of alerting and the origin."""
        return replace(
            self._node.snapshot(_now()),
            history=tuple(self.history),
            alert_state=self.features.alert_state(),
            origin=replace(self._origin, name=self._node.local_record.name),
        )

    # Start and stop.

    def start(self) -> None:
        """Start listening and gossiping. If listening fails, release the snapshot lock and raise OSError."""
        try:
            self._open_listener(self.address, self._port)
        except OSError:
            if self._snapshot_writer is not None:
                self._snapshot_writer.abandon()
            raise
        settings = self._settings.current
        entry = self._node.local_record.entry
        self._log.emit(
            daemon_events.ListenerStarted(
                listen=settings.node.listen,
                trust=settings.gossip.trust,
                state=entry.state,
                timestamp=entry.timestamp,
            )
        )
        self.history.append("restarted" if any(self.history) else "started", self.address, time.time())
        self._execute(self._node.handle_start(_now()))
        if settings.node.join:
            self._spawn(self._retry_join)
        if self.tls is not None and self._expiry_watch is None:  # it continues through `halt`
            self._expiry_watch = self._spawn(watch_expiry, self.tls, self.stopping)

    def stop(self) -> None:
        """Set `stopping` and return at once. The daemon's owner then calls `shut_down`."""
        self.stopping.set()

    def crash(self) -> None:
        """Stop without announcing the leave, so that peers detect this node as dead."""
        self._is_silent = True
        self.stop()

    def shut_down(self) -> None:
        """Stop gracefully: cancel timers, announce the leave, close connections, and save the snapshot.

        The steps share `node.shutdown_s`. A second call does nothing.
        """
        if self._is_down:
            return
        self._is_down = True
        self.stopping.set()
        shutdown_s = self._settings.current.node.shutdown_s
        deadline = time.monotonic() + shutdown_s
        save_s = min(1.0, shutdown_s / 4) if self._snapshot_writer is not None else 0.0
        self.features.before_shutdown(shutdown_s / 2)
        for listener in list(self._listeners.values()):
            listener.stop()
        background = [*self._timers.values(), self._joining]
        gevent.killall([greenlet for greenlet in background if greenlet is not None])
        if not self._is_silent:
            self._execute(self._node.handle_stop(_now()))
        for stream_id in list(self._streams):
            self._close_stream(stream_id)
        self._requests.finish(min(_REQUEST_GRACE_S, deadline - save_s - time.monotonic()))
        for listener in list(self._listeners.values()):
            listener.close_clients()
        if self._snapshot_writer is not None:
            self._snapshot_writer.close(max(save_s, deadline - time.monotonic()))
        self._log.flush()  # so that `node_stopped` is the last line
        self._log.emit(daemon_events.NodeStopped(self.status().round, self.exit_status))

    # Fault injection, for nodes that share a process.

    def halt(self) -> None:
        """Go silent as a killed process does, without announcing a leave or setting `stopping`."""
        self._is_halted = True
        for listener in self._listeners.values():
            listener.stop()
            listener.close_clients()
        self._listeners.clear()
        self.break_streams()
        gevent.killall(list(self._timers.values()))
        self._requests.finish(0)

    def restart(self) -> None:
        """Start a halted node again, with empty state. Raise OSError if its port is taken."""
        self._node = self._create_node(self.address)
        self._is_halted = False
        self.start()

    def break_streams(self) -> None:
        """End all streams, as a network failure does."""
        for stream_id in list(self._streams):
            self._end_stream(stream_id)

    def wait_for_link(self, peer: Address, within_s: float) -> bool:
        """Return whether the core's next request or stream may connect to `peer`; if not, it times out.

        A subclass overrides this to simulate a partition, and may block for up to `within_s`.
        """
        return True

    # The node's API. `gossip/api.py` gives the contracts.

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
        """Return the members not known to use TLS, or None if this node has TLS off."""
        if self.tls is None:
            return None
        if self.tls.settings.mode == "require":
            return ()
        peers = [view.entry.address for view in self.members() if not view.is_own]
        return [peer for peer in peers if not self.tls.peer_uses_tls(peer)]

    @property
    def redirected_checks(self) -> Mapping[str, str]:
        return self.features.redirected_checks()

    @property
    def failing_sinks(self) -> Mapping[str, str]:
        return self.features.failing_sinks()

    @property
    def failing_receivers(self) -> Mapping[str, str]:
        return self.features.failing_receivers()

    @property
    def refused_by(self) -> Mapping[Address, str]:
        return self.health.refused_by

    @property
    def health_failure(self) -> HealthFailure | None:
        return self._node.health_failure

    def run_health_checks(self) -> Mapping[str, str | None]:
        return self.features.run_health_checks()

    def certificate_problem(self) -> str | None:
        return None if self.tls is None else self.tls.certificate_problem()

    def own_problems(self) -> Sequence[Problem]:
        return self._problems.list_own()

    def watch(self, watcher: Callable[[Event], None]) -> Callable[[], None]:
        self._watchers.append(watcher)
        return lambda: self._watchers.remove(watcher)

    def emit(self, event: Event) -> None:
        """Publish an event: log it, add it to the member history, and pass it to all watchers."""
        self._log.emit(event)
        self.history.handle_event(event, time.time())
        for watcher in self._watchers:
            watcher(event)

    def _log_fault(self, event: Event) -> None:
        """Log an event that watchers do not get, but that may begin or end one of the node's problems."""
        self._log.emit(event)
        self._problems.handle_event(event)

    def status(self) -> NodeStatus:
        return self._node.views.status()

    def stats(self) -> NodeStats:
        listener = self._listeners.get(self.address)
        connected, accepted = (0, 0) if listener is None else listener.client_counts
        return self._node.views.stats(connected, accepted)

    def members(self) -> Sequence[MemberView]:
        return list(in_slices(self._node.views.iter_members(_now())))

    def member(self, address: Address) -> MemberView | None:
        """Return the view of one member, which may be this node, or None if `address` is not a member."""
        return self._node.views.member(address, _now())

    def alert_senders(self, fingerprint: str) -> Sequence[Address]:
        """Return this node, then the other members that send alerts to the receiver with `fingerprint`."""
        return self._node.views.alert_senders(fingerprint)

    def blacklist(self) -> Sequence[MemberView]:
        return list(in_slices(self._node.views.iter_tombstones(_now())))

    def out_of_service(self) -> OutOfService:
        return self._node.views.out_of_service(_now())

    def dead(self) -> Sequence[MemberView]:
        return self._node.views.recently_dead(_now())

    def absent(self) -> Iterable[MemberView]:
        return in_slices(self._node.views.iter_absent(_now()))

    def convergence(self) -> ConvergenceView | None:
        return self._node.views.convergence(_now())

    def join(self, address: Address) -> JoinReport:
        """Pull from `address` now, and wait for the outcome. A blocked address is not contacted."""
        tombstones = self._node.membership.tombstones
        if tombstones.is_blocked(address):
            return JoinReport(str(address), "blocked by hand", is_blacklisted=True)
        self._execute(self._node.connect(address, _now()))
        request = self._requests.latest(address)
        finished = request.get() if request is not None else None
        if isinstance(finished, gevent.GreenletExit) and not self.stopping.is_set():
            return self.join(address)  # the open request was a probe that the core had just cancelled
        if not isinstance(finished, PullFinished | PullFailed):  # the request never started, or was killed
            return JoinReport(str(address), "the node is stopping")
        entry = self._node.table.entry_of(address)
        return build_join_report(finished, None if entry is None else entry.state, address in tombstones)

    def resolve(self, name: str) -> Address | None:
        found = narrow_own_name(resolve_all([name]), self.address)[name]
        return None if isinstance(found, str) else found[0]

    def set_state(self, state: int) -> Entry:
        self._execute(self._node.set_state(state, _now()))
        return self._node.local_record.entry

    def set_tags(self, changes: Mapping[str, str]) -> Mapping[str, str]:
        self._execute(self._node.set_tags(changes, _now()))
        return self._node.local_record.tags

    def set_adversary(self, strategy: str | None) -> str | None:
        """Start an adversarial strategy, or stop with None. Return an unmet requirement, if any."""
        refusal = None
        if strategy is not None:
            refusal = controller.find_unmet_requirement(self._settings.current, strategy)
        if refusal is None:
            self._execute(self._node.adversary.set_strategy(strategy))
        return refusal

    def strategies(self) -> Mapping[str, str]:
        return controller.list_strategies(self._settings.current.adversary)

    def set_check_result(self, name: str, failure: str | None) -> None:
        """Record the result of a local health check: why it fails, or None if it passes."""
        self._execute(self._node.set_health_check_result(name, failure, _now()))

    def set_starting_checks(self, starting: Mapping[str, str]) -> None:
        """Record the local health checks that have not passed yet, each with its failure reason or ""."""
        self._execute(self._node.set_starting_checks(starting, _now()))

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
        on_response: Callable[[QueryResponse], None],
        only: Address | None = None,
    ) -> None:
        """Query the matching members, and pass each response to `on_response`. See `NodeApi.ask`."""
        self._node.messages.create_query(self.address, name, text, _now())  # raises if the query is invalid
        targets = [view for view in self.members() if matches_tags(view.tags, tags)]
        if only is not None:
            targets = [view for view in targets if view.entry.address == only]
        query_members(targets, partial(self._query_member, name, text), timeout_s, on_response)

    def block(self, address: Address) -> bool:
        return bool(self._execute(self._node.block(address, _now())).events)

    def unblock(self, address: Address) -> bool:
        return bool(self._execute(self._node.unblock(address, _now())).events)

    def retire(self, host: HostId) -> None:
        self._execute(self._node.retire(host, _now()))

    def explain(self, host: HostId) -> MemberReport:
        """Return the core's report on `host`, together with its member history."""
        return replace(
            self._node.views.explain(host, _now()),
            history=tuple(self.history.entries_for(host)),
            healthy_since=self.history.healthy_since(host),
        )

    def read_table(self, address: Address) -> TableReadResult:
        """Read a peer's table. Callers share a read that is still queued, so the queue cannot grow."""
        if address not in self._queued_reads:
            self._queued_reads[address] = self._requests.start_read(
                address, partial(self._read_table, address)
            )
        result = self._queued_reads[address].get()
        if isinstance(result, TableReadResult):
            return result
        return TableReadResult(address, duration_ms=0.0, bytes=0, failure="the node is stopping")

    def _apply_settings(self, settings: Settings) -> None:
        """Pass changed settings to the core and the listeners."""
        self._execute(self._node.apply_settings(settings, _now()))
        for listener in self._listeners.values():
            listener.apply_settings(settings.listener)

    def _apply_binding(self, binding: Binding) -> None:
        """Pass the binding of a reloaded or renewed certificate to the core."""
        self._execute(self._node.set_binding(binding, _now()))

    # Effects and timers.

    def _execute(self, out: Output) -> Output:
        """Publish the events of a core handler, start its effects in order, and return `out`.

        Effects that need I/O run in their own greenlets. A stopping node starts no requests, streams or
        timers. A halted node does nothing, and returns an empty Output.
        """
        if self._is_halted:
            return Output()
        for event in out.events:
            self.emit(event)
        for effect in out.effects:
            match effect:
                case effects.SendLines(stream_id, data):
                    self._send(stream_id, data)
                case SendRequest() if self.stopping.is_set():
                    self._node.abandon_request(effect.peer, _now())
                case SendRequest():
                    self._requests.start(effect.peer, partial(self._run_request, effect))
                case effects.CancelRequest(peer):
                    self._requests.cancel(peer)
                case effects.OpenStream(peer, hello):
                    if not self.stopping.is_set():
                        self._spawn(self._dial, peer, hello)
                case effects.CloseStream(stream_id):
                    self._close_stream(stream_id)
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
        """Schedule `timer` for the monotonic time `at`, replacing any earlier schedule."""
        earlier = self._timers.pop(timer, None)
        if earlier is not None and earlier is not gevent.getcurrent():
            earlier.kill(block=False)
        self._timers[timer] = gevent.spawn_later(max(0.0, at - time.monotonic()), self._on_timer, timer)
        self._timers[timer].link_exception(self._on_timer_crash)

    def _on_timer(self, timer: Timer) -> None:
        self._execute(self._node.handle_timer(timer, _now()))
        if timer is Timer.ROUND:
            self._problems.list_own()  # notes when each problem began

    # Requests, streams and queries.

    def _run_request(self, effect: SendRequest) -> PullFinished | PullFailed | None:
        """Send a request for the core, hand it the reply or failure, and return the event that reports it."""
        peer = effect.peer
        self._node.mark_request_started(peer, _now())
        result = None
        try:
            with self._requests.cancellable(peer):
                result = self._send_request(effect)
        finally:
            if result is None:  # it was cancelled, the node is stopping, or there is a bug
                self._node.abandon_request(peer, _now())
        if isinstance(result, RequestFailure):
            return self._execute(self._node.handle_request_failure(peer, result, _now())).finished
        return self._execute(self._node.handle_reply(peer, result, _now())).finished

    def _send_request(self, effect: SendRequest) -> RawReply | RequestFailure:
        """Perform the network exchange of a request, without involving the core."""
        if not self.wait_for_link(effect.peer, effect.timeout_s):
            return RequestFailure("timeout", is_connect_timeout=True)
        return send_request(
            effect.peer,
            request=effect.payload,
            stop_prefix=effect.stop_prefix,
            limits=self._settings.current.pull,
            timeout_s=effect.timeout_s,
            source=source_ip_for(effect.peer, self._source_ip),
            tls=self.tls,
        )

    def _read_table(self, peer: Address) -> TableReadResult:
        """Fetch and inspect a table without merging it. Reading continues if the user stops waiting."""
        del self._queued_reads[peer]
        began = time.monotonic()
        limits = self._settings.current.pull
        if self.tls is not None:
            self.tls.forget_plaintext(peer)
        result = send_request(
            peer,
            request=b"",
            stop_prefix=b"",
            limits=limits,
            timeout_s=limits.pull_timeout_s,
            source=source_ip_for(peer, self._source_ip),
            tls=self.tls,
        )
        duration_ms = round(1000 * (time.monotonic() - began), 3)
        if isinstance(result, RequestFailure):
            failure = f"{result.reason}: {result.detail}" if result.detail else result.reason
            return TableReadResult(peer, duration_ms, result.received, failure)
        enable_time_slicing()
        inspection = self._node.inspect(peer, result, _now(), in_slices)
        return TableReadResult(peer, duration_ms, len(result.data), end=result.end, inspection=inspection)

    def _dial(self, peer: Address, hello: bytes) -> None:
        """Open an outbound stream and run it until it ends, or report the failure to the core."""
        settings = self._settings.current
        if not self.wait_for_link(peer, settings.pull.pull_timeout_s):
            self._on_dial_failed(peer)
            return
        source = source_ip_for(peer, self._source_ip)
        try:
            stream = open_stream(
                peer, hello, settings.streams, settings.pull.pull_timeout_s, source, self.tls
            )
        except OSError as error:
            if isinstance(error, StreamRefusedError):
                self.health.record_refusal(peer, str(error))
            self._on_dial_failed(peer)
            return
        stream_id = next(self._stream_ids)
        self._run_stream(
            stream_id, stream, lambda: self._node.handle_outbound_stream(stream_id, peer, _now())
        )

    def _on_dial_failed(self, peer: Address) -> None:
        if not self.stopping.is_set():
            self._execute(self._node.handle_dial_failure(peer, _now()))

    def _on_stream(
        self,
        connection: Connection,
        client_ip: str,
        hello: bytes,
        certificate_ips: frozenset[str] | None = None,
    ) -> None:
        """Take over an inbound connection from the listener, and serve its stream or query in a greenlet.

        `certificate_ips` are the IPs that the client's certificate covers, or None without TLS.
        """
        if hello.startswith(QUERY_PREFIX):
            self._spawn(self._serve_query, connection, client_ip, hello, certificate_ips)
            return
        stream_id = next(self._stream_ids)
        is_verified = partial(self._node.is_stream_authenticated, stream_id)
        stream = PeerStream(connection, self._settings.current.streams, is_verified=is_verified)

        def announce() -> Output:
            out = self._node.handle_inbound_stream(stream_id, client_ip, hello, _now(), certificate_ips)
            if refusal := _find_refusal(out):
                stream.send(REFUSAL_PREFIX + refusal.encode())
            return out

        self._spawn(self._run_stream, stream_id, stream, announce)

    def _query_member(self, name: str, text: str, peer: Address, timeout_s: float) -> str:
        """Return the answer of one member, which may be this node, within `timeout_s`. Raise QueryError."""
        if peer == self.address:
            with gevent.Timeout(
                timeout_s, QueryError(f"no answer within {format_significant(timeout_s, 2)} s")
            ):
                return self._answer_query(peer, name, text).decode("utf-8", "replace")
        if self._node.table.record_of(peer) is None:
            raise QueryError("it is a legacy peer and does not support queries")
        line = self._node.messages.create_query(peer, name, text, _now())
        return send_query(peer, line, timeout_s, source_ip_for(peer, self._source_ip), self.tls)

    def _answer_query(self, sender: Address, name: str, text: str, *, has_secret: bool = False) -> bytes:
        """Answer an authenticated query: `retire` is built in, others go to features. Raise QueryError."""
        if name == RETIRE_QUERY:
            return handle_retire(self, sender, text, has_secret)
        return self.features.answer_query(sender, name, text)

    def _serve_query(
        self, connection: Connection, client_ip: str, line: bytes, certificate_ips: frozenset[str] | None
    ) -> None:
        """Have the core verify an inbound query, then send the answer or the reason why there is none."""
        out = self._execute(self._node.handle_query(client_ip, line, _now(), certificate_ips))
        settings = self._settings.current
        query = next((event for event in out.events if isinstance(event, QueryReceived)), None)
        if query is None or self.stopping.is_set():
            refusal = _find_refusal(out)
            why = (
                f"it refused the query because {describe_rejection(refusal)}" if refusal else "it is stopping"
            )
            with suppress(OSError):  # the client has disconnected
                send_response(connection, QueryError(why), settings.listener.answer_timeout_s)
            return
        has_secret = self.tls is not None and self.tls.has_secret_credential(connection)
        handler = partial(self._answer_query, query.sender, query.name, query.text, has_secret=has_secret)
        self._pending_queries += 1
        try:
            with suppress(OSError):  # the client has disconnected
                if self._pending_queries > PENDING_QUERIES_MAX:
                    busy = QueryError(f"it is busy with {PENDING_QUERIES_MAX} other queries")
                    send_response(connection, busy, settings.listener.answer_timeout_s)
                else:
                    serve_query(connection, handler, settings.listener.answer_timeout_s)
        finally:
            self._pending_queries -= 1

    def _run_stream(self, stream_id: int, stream: PeerStream, begin: Callable[[], Output]) -> None:
        """Register a stream, announce it to the core with `begin`, and deliver its lines until it ends."""
        self._streams[stream_id] = stream
        if self.stopping.is_set():
            self._close_stream(stream_id)  # it was still connecting when shutdown closed the other streams
        else:
            self._execute(begin())
        stream.run(
            lambda lines: self._execute(self._node.handle_stream_lines(stream_id, lines, _now())),
            lambda: self._execute(self._node.handle_missed_heartbeat(stream_id, _now())),
            partial(self._node.awaits_answer_on, stream_id),
        )
        self._end_stream(stream_id)

    def _send(self, stream_id: int, data: bytes) -> None:
        """Queue data on a stream, if it is still open. End the stream if its send queue overflows."""
        stream = self._streams.get(stream_id)
        if stream is not None and not stream.send(data):  # the peer reads too slowly
            self._spawn(self._end_stream, stream_id)

    def _end_stream(self, stream_id: int) -> None:
        """Close a stream that failed or ended, and notify the core unless it was closed already."""
        if self._close_stream(stream_id) and not self.stopping.is_set():
            self._execute(self._node.handle_stream_end(stream_id, _now()))

    def _close_stream(self, stream_id: int) -> bool:
        """Close a stream without notifying the core. Return whether it was open."""
        stream = self._streams.pop(stream_id, None)
        if stream is not None:
            stream.close()
        return stream is not None

    def _retry_join(self) -> None:
        """Retry `node.join` with back-off just after the start, until there is another member.

        When nodes start together, the first finds nobody, and should not have to wait for the next round.
        """
        for pause_s in _JOIN_RETRY_DELAYS_S:
            if self.stopping.wait(pause_s) or self.status().members > 1:
                return
            self._begin_join()

    def _begin_join(self) -> None:
        """Start `_join` unless it is still running; resolving a name may take longer than a round."""
        if self._joining is None or self._joining.ready():
            self._joining = self._spawn(self._join)

    def _join(self) -> None:
        """Resolve the names in `node.join`, log those that fail, and pass the addresses to the core."""
        resolved = narrow_own_name(self._resolver.resolve(self._settings.current.node.join), self.address)
        addresses: list[Address] = []
        for name, result in resolved.items():
            if isinstance(result, str):
                self._log.emit(daemon_events.JoinUnresolved(name, result))
            else:
                addresses += result
        self._execute(self._node.handle_join(addresses, _now(), resolved))

    # Listeners.

    def _listen_at_aliases(self, aliases: Sequence[Address]) -> None:
        """Listen at exactly these adversarial aliases, besides the node's address. Log those that fail."""
        obsolete = set(self._listeners) - {self.address, *aliases}
        for listener in [self._listeners.pop(address) for address in obsolete]:
            listener.stop()
            listener.close_clients()
        for alias in aliases:
            if alias not in self._listeners:
                try:
                    self._open_listener(alias, alias.port)
                except OSError as error:
                    self._log.emit(daemon_events.AliasSkipped(alias, str(error.strerror)))

    def _open_listener(self, address: Address, port: int) -> None:
        """Start a listener on the local `port`, which peers know as `address`. Raise OSError."""
        self._listeners[address] = self._listen_at(self._host, port)
        self._listeners[address].start()

    def _listen_at(self, host: str, port: int) -> Listener:
        """Bind a plaintext or TLS listener, and return it without starting it. Raise OSError."""
        settings = self._settings.current.listener
        sock = open_listening_socket(host, port, settings.backlog)
        return listener_factory(self.tls)(
            sock,
            settings,
            self._handle_request,
            self._on_stream,
            self.report_crash,
            self._on_listener_exhausted,
        )

    def _handle_request(self, client_ip: str, request: bytes) -> bytes | Iterator[ReplyStep] | None:
        """Return the core's reply to an inbound request line, or None if the line opens a stream or query."""
        return self._node.reply_to(client_ip, request, _now())

    def _on_listener_exhausted(self, error: OSError) -> None:
        if time.monotonic() >= self._exhaustion_muted_until:
            self._exhaustion_muted_until = time.monotonic() + _EXHAUSTION_LOGGED_EVERY_S
            self._log.emit(daemon_events.ListenerExhausted(str(error)))
        if resource := exhausted_resource(error):
            self.report_exhaustion(resource)

    # Crashes. Every greenlet is linked to one of these handlers, so none can die unnoticed.

    def _spawn(self, function: Callable[..., object], *args: object) -> Greenlet:
        """Start a greenlet whose exception, if any, goes to `report_crash`."""
        greenlet = gevent.spawn(function, *args)
        greenlet.link_exception(self.report_crash)
        return greenlet

    def report_crash(self, greenlet: Greenlet) -> None:
        """Log a greenlet's exception and set the exit status to 1. Resource exhaustion is only reported as
        such.
        """
        if resource := exhausted_resource(greenlet.exception):
            self.report_exhaustion(resource)
            return
        self.exit_status = 1
        trace = "".join(traceback.format_exception(greenlet.exception))
        self._log.emit(daemon_events.GreenletCrashed(str(greenlet), trace))

    def _on_timer_crash(self, greenlet: Greenlet) -> None:
        """Report the crash and stop the node, which cannot work without its timers."""
        self.report_crash(greenlet)
        self.stop()


def listener_factory(tls: TlsPolicy | None) -> Callable[..., Listener]:
    """Return a callable with the arguments of `Listener` that creates a TLS listener if `tls` is given."""
    if tls is None:
        return FastPathListener
    from gossip.net.tls.listener import TlsListener

    return partial(TlsListener, tls)


def _find_refusal(out: Output) -> str:
    """Return the reason for which a handler has refused its client, or ""."""
    return next((event.reason for event in out.events if isinstance(event, ClientRefused)), "")


def _now() -> Instant:
    return Instant(time.time(), time.monotonic())
