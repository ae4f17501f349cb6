"""The node: the protocol's components, behind the interface that the daemon and the simulator drive.

Each handler takes the current time and returns an `Output` of effects and events (`effects.py`). It performs
no I/O and never blocks. The main paths are:

- A round: `handle_timer` expires old state, queues retries, and runs anti-entropy with one peer.
- An update: `set_state` announces a record with a higher incarnation. Peers merge and forward it in
  `handle_stream_lines`.
- A failure: `handle_missed_heartbeat` or `handle_stream_end` opens a suspicion, and a direct probe follows.
  `handle_request_failure` triggers an indirect probe, and finally creates a tombstone, unless an ack or a
  refutation arrives first.
- A lie: `handle_reply` gives a strike, and `_finish` reports it to the neighbours and starts the audits that
  lead to a ban (`membership/audits.py`).
- A join: `handle_join` pulls from the seeds, and `handle_reply` admits them and queues probes of the nodes
  that they list.

`states.py` lists the states that these paths lead a member through, `replies.py` follows a request to its
end, and `liveness.py` exchanges acks and refutations. Most handlers end in `_finish`, which starts whatever
has become due and sets the wake-up timer.
"""

from collections.abc import Iterator, Mapping, Sequence
from math import ceil, inf
from random import Random

from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core import legacy
from gossip.core.cluster_move import has_new_seeds
from gossip.core.detection.indirect_probe import IndirectProbes
from gossip.core.detection.refutation import Refutations
from gossip.core.detection.self_check import SelfCheck
from gossip.core.dissemination.anti_entropy import AntiEntropy
from gossip.core.dissemination.broadcast import Broadcaster
from gossip.core.dissemination.early_leave import EarlyLeave
from gossip.core.dissemination.initial_sync import InitialSync
from gossip.core.dissemination.join import JoinSchedule
from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.dissemination.streams import Stream, StreamOverlay
from gossip.core.effects import (
    CloseStream,
    Instant,
    Output,
    ReplyStep,
    ResolveJoinNames,
    SaveSnapshot,
    Schedule,
    SendLines,
    SendRequest,
    Timer,
)
from gossip.core.events import RequestPurpose
from gossip.core.host import HostId
from gossip.core.liveness import LivenessExchange
from gossip.core.membership.certifications import BindingRenewals, TrustedBindings
from gossip.core.membership.descriptions import health_events
from gossip.core.membership.feed import HostChange
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.merge import Merged, RecordMerger
from gossip.core.peers import ProbePriority
from gossip.core.redaction import redact_setting
from gossip.core.replies import ReplyHandler
from gossip.core.settings import LiveSettings, Settings, diff_settings
from gossip.core.snapshot import Snapshot, restore_snapshot, take_snapshot
from gossip.core.states import Evidence
from gossip.core.user_messages import (
    INTERNAL_NAME_PREFIX,
    QUERY_PREFIX,
    READ_QUERY,
    UserMessage,
    UserMessages,
    parse_user_message,
    require_user_name,
)
from gossip.core.views.convergence import ConvergenceTracker
from gossip.core.views.inspection import LineIterator, TableInspection, inspect_table
from gossip.core.views.node_views import NodeViews
from gossip.core.views.provenance import Provenance
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.core.wire.health_tags import FailingCheck, HealthFailure
from gossip.core.wire.messages import (
    ALIVE,
    ASK,
    COMPARED,
    END,
    PULL,
    REFUTE,
    SUSPECT,
    asks_for_uptime,
    encode_audit,
    parse_ack,
    parse_hello,
    parse_pull,
)
from gossip.core.wire.record import RECEIVERS_TAG, RECORD_PREFIX, Record, check_tags_size, merge_tags
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.core.wire.signing import SignatureScheme

_MIN_WAKE_DELAY_S = 0.02


class Node:
    """One gossip node, optionally restored from the snapshot `saved`. `binding` is that of its certificate.

    With `drain`, the node is drained from its first record on, whatever the snapshot says.

    State changes only inside method calls, which must not overlap. `views` offers read-only views, `table`
    holds the members, `membership` adds candidates and tombstones, `messages` signs user queries, and
    `anti_entropy` builds pulls.
    """

    def __init__(
        self,
        settings: Settings,
        address: Address,
        rng: Random,
        signatures: SignatureScheme,
        now: Instant,
        saved: Snapshot | None = None,
        binding: Binding = UNBOUND,
        drain: FailingCheck | None = None,
    ) -> None:
        self._settings = live = LiveSettings(settings)
        self._rng = rng
        self._next_round_at = now.mono
        self._next_tick_at = inf  # finite only if a tick is due before the next round
        self._wake_at = inf
        self._has_had_reply = False
        self._saved_revision: int | None = -1  # None while a SaveSnapshot effect is outstanding
        self._former_seeds: tuple[str, ...] | None = None  # saved until one of the new seeds is a member

        identity = saved.identity if saved else None
        self._local = LocalNode(live, address, signatures, now, identity, binding, drain)
        self._streams = StreamOverlay(live, rng)
        self.membership = Membership(live, self._local.record, rng, self._streams.peers)
        self.table = self.membership.table
        self.early_leave = EarlyLeave(self.membership, self._streams)
        self._lag = self.membership.detector.lag
        self._hearsay = HearsayVerifier(live, self.membership, self._local, rng)
        self._renewals = BindingRenewals(self.membership, rng)
        self._leave_line = b""  # a leave record for the former address, if the node has moved
        self.start_events: list[ev.Event] = []  # about a saved host whose address this node has taken
        self._start_changes: list[HostChange[object]] = []  # of that host
        if saved is not None:
            self._restore(saved, now)

        self._refutations = Refutations(live, self._local, self.table.members, self._lag, now)
        self._indirect_probes = IndirectProbes(live, self._local, self.membership, self._streams, signatures)
        self._requests = RequestScheduler(
            live, address, self.membership, self._hearsay, self._indirect_probes
        )
        self._join_schedule = JoinSchedule(live, self.membership, rng, now)
        self._self_check = SelfCheck(live, address, self.membership, is_known=saved is not None)
        self._initial_sync = InitialSync(
            self.membership, self._requests, self._join_schedule, self._self_check, now.mono
        )
        self._broadcaster = Broadcaster(live, self._local, self.table, self._streams, signatures)
        self._liveness = self._build_liveness()
        self.messages = UserMessages(live, self._local, self.membership, now, saved.messages if saved else ())
        self.anti_entropy = self._build_anti_entropy()
        self._merger = RecordMerger(live, self.membership, self._hearsay, self._local, self.messages)
        self._convergence = ConvergenceTracker(self.table)
        self._replies = ReplyHandler(
            settings=live,
            rng=rng,
            local=self._local,
            membership=self.membership,
            merger=self._merger,
            hearsay=self._hearsay,
            requests=self._requests,
            refutations=self._refutations,
            streams=self._streams,
            broadcaster=self._broadcaster,
            anti_entropy=self.anti_entropy,
            join_schedule=self._join_schedule,
            convergence=self._convergence,
        )
        self._provenance = Provenance(settings.explain.history, 2 * settings.gossip.max_members)
        self.views = self._build_views()

    def _restore(self, saved: Snapshot, now: Instant) -> None:
        feed = self.membership.hosts.feed
        feed.find_view = lambda host, now: None  # views need the whole node, so `follow_hosts` adds them
        for event in restore_snapshot(self.membership, saved, now, self._local):
            if isinstance(event, HostChange):
                self._start_changes.append(event)
            else:
                self.start_events.append(event)
        feed.find_view = None
        self._former_seeds = saved.seeds if has_new_seeds(saved, self._settings.current) else None
        self._renewals.mark_stale(trusted=(), now=now.mono)
        self.membership.exclude_disallowed(now)
        if saved.address != self.local_record.address:
            self._leave_line = self._local.sign_leave_record(saved.address).line + b"\n"

    def _build_anti_entropy(self) -> AntiEntropy:
        return AntiEntropy(
            settings=self._settings,
            membership=self.membership,
            messages=self.messages,
            streams=self._streams,
            requests=self._requests,
            initial_sync=self._initial_sync,
            audits=self._hearsay.audits,
            rng=self._rng,
        )

    def _build_liveness(self) -> LivenessExchange:
        return LivenessExchange(
            membership=self.membership,
            indirect_probes=self._indirect_probes,
            refutations=self._refutations,
            requests=self._requests,
            broadcaster=self._broadcaster,
        )

    def _build_views(self) -> NodeViews:
        """Return the read-only views of this node's components."""
        return NodeViews(
            self._settings,
            self.membership,
            self._hearsay.reputation,
            self._requests,
            self._streams,
            self._self_check,
            self._join_schedule,
            self._convergence,
            self._provenance,
            self._local,
            self._initial_sync,
        )

    @property
    def local_record(self) -> Record:
        return self.table.local_record

    def follow_hosts(self, now: Instant) -> None:
        """Add `HostChange` values to the events of all handlers. Call this once, before `handle_start`."""
        self.membership.hosts.feed.find_view = self.views.find
        for change in self._start_changes:
            self.start_events.append(replace(change, after=self.views.find(change.host, now)))

    def is_stream_authenticated(self, stream_id: int) -> bool:
        """Return whether an open stream's peer is authenticated. If not, little should be read from it."""
        stream = self._streams.get(stream_id)
        return stream is not None and stream.is_authenticated

    def awaits_answer_on(self, stream_id: int) -> bool:
        """Return whether to keep a silent stream open, because its peer may answer a suspicion there."""
        stream = self._streams.get(stream_id)
        return stream is not None and self.membership.detector.has_open_suspicion(stream.peer)

    # Rounds and ticks.

    def handle_start(self, now: Instant) -> Output:
        """Start the node: join immediately, and schedule the first round at a random phase."""
        out = Output([self._schedule_first_round(now)], self.start_events.copy())
        if self._join_schedule.tick(now.mono):
            out.effects.append(ResolveJoinNames())
        return self._finish(out, now)

    def _schedule_first_round(self, now: Instant) -> Schedule:
        self._next_round_at = now.mono + self._rng.uniform(0, self._settings.current.gossip.interval_s)
        self._schedule_tick(now)
        return Schedule(Timer.ROUND, self._next_round_at)

    def _schedule_tick(self, now: Instant) -> None:
        """Divide the time until the next round, which includes a tick, into parts of at most `tick_s`."""
        remaining_s = self._next_round_at - now.mono
        gossip = self._settings.current.gossip
        ticks = ceil(min(remaining_s, gossip.interval_s) / gossip.tick_s)
        self._next_tick_at = now.mono + remaining_s / ticks if ticks > 1 else inf

    def handle_timer(self, timer: Timer, now: Instant) -> Output:
        """Handle a timer from a `Schedule` effect. Its lateness is this node's lag."""
        out = Output()
        late_s = now.mono - (self._next_round_at if timer is Timer.ROUND else self._wake_at)
        self._recover_from_pause(late_s, out, now)
        self.membership.detector.observe_timer_lag(late_s, now.mono)
        if timer is Timer.ROUND:
            self._begin_round(out, now)
        else:
            self._wake_at = inf
            if now.mono >= self._next_tick_at:
                self._tick(out, now)
        return self._finish(out, now)

    def _recover_from_pause(self, late_s: float, out: Output, now: Instant) -> None:
        """After a long pause, refute any suspicions, and make the peers that declared this node dead retry.

        The latter takes a new incarnation, which every node must verify. So delays that are usual on an
        overloaded host do not count, or each would cause more of them.
        """
        silent_s = self._settings.current.streams.silent_s
        if late_s > silent_s:
            self._broadcaster.broadcast(out, self._refutations.refute(now))
        if late_s > silent_s + self._lag.peak_delay_s:
            self._broadcaster.announce(out, now)

    def _begin_round(self, out: Output, now: Instant) -> None:
        """Schedule the next round, renew the budgets, tick, and run anti-entropy with one peer."""
        interval_s = self._settings.current.gossip.interval_s
        self._next_round_at += interval_s
        if self._next_round_at <= now.mono:  # the host was suspended; skip the missed rounds
            self._next_round_at = now.mono + interval_s
        out.effects.append(Schedule(Timer.ROUND, self._next_round_at))
        self._merger.refutations.begin_round(now.mono)
        self.table.legacy.rotate()
        out.events += self._self_check.begin_round(has_inbound_streams=self._streams.has_inbound)
        if self._self_check.needs_inbound_probe:
            self._provoke_probe(out, now)
        self._tick(out, now)
        self._requests.begin_round()
        self.anti_entropy.begin_round(out, now)

    def _provoke_probe(self, out: Output, now: Instant) -> None:
        """Close a random stream without `#end`, so that its peer probes this node.

        A member that has just refused a request is not among `native_peers`, and keeps its stream. It may be
        stopping: then it would send no probe, and its leave record would be lost with the stream.
        """
        peers = zip(self._streams, self._streams.peers(), strict=True)
        useless = self.local_record.address.host if self._self_check.awaits_admission else ""
        stream_ids = [
            each for each, peer in peers if peer in self.table.native_peers and peer.host != useless
        ]
        if stream_ids:
            self._broadcaster.close_stream(self._rng.choice(stream_ids), out, now)

    def _tick(self, out: Output, now: Instant) -> None:
        """Do the upkeep that must not wait for a long round: expire old state, and repeat what has failed."""
        self._schedule_tick(now)
        self._hearsay.expire(now)
        self._replies.expire(now)
        self.messages.expire(now)
        self._broadcaster.limiter.expire(now.mono)
        self._indirect_probes.expire(now.mono)
        out.events += self.membership.expire(now)
        out.events += self.membership.presumed.tick(now.mono)
        clock_went_back = self.local_record.incarnation_ms > self._local.max_incarnation_ms(now)
        if self._local.needs_refresh or clock_went_back:
            self._broadcaster.announce(out, now)
        was_skewed = self._self_check.is_skew_reported
        out.events += self._self_check.tick(now)
        if was_skewed and not self._self_check.is_skew_reported:
            self._streams.end_backoff(now.mono)
        witnesses = self._self_check.choose_clock_witnesses(self.table.native_peers, now.mono, self._rng)
        self._liveness.ask_members(witnesses, out, now)  # before the round's pull, whose reply has no clock
        self.membership.queue_due_retries(now, self._requests)
        self.membership.queue_restored_probes(now, self._requests)
        self._renewals.tick(self._requests, now.mono)
        self._requests.tick(now)
        if self._join_schedule.tick(now.mono):
            out.effects.append(ResolveJoinNames())
        self.anti_entropy.tick(out, now)
        is_available = self.membership.detector.is_available
        self._dial(self._streams.choose_peers_to_redial(self.table, now.mono, is_available), out, now)

    # Updates: made locally, received on a stream, or found in a reply.

    def set_state(self, state: int, now: Instant) -> Output:
        """Set and announce this node's state. Raise ValueError unless it is a digit from 0 to 9."""
        if not 0 <= state <= 9:
            raise ValueError(f"the state is one digit, 0 to 9, not {state}")
        previous = self.local_record.state
        out = Output()
        self._broadcaster.announce(out, now, state=state)
        out.events.append(ev.OwnStateSet(previous, state, self.local_record.entry.timestamp))
        self._convergence.observe_events(out.events, now)
        return self._finish(out, now)

    def handle_stream_lines(self, stream_id: int, lines: Sequence[bytes], now: Instant) -> Output:
        """Handle whole lines, without newlines, from a stream. A forged line closes the stream."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return Output()
        new_lines = []
        for line in lines:
            if line in self.table.lines:
                self._convergence.observe_line(stream.peer, line, now)
            else:
                new_lines.append(line)
        if not new_lines:  # the usual case, because most updates arrive from several peers
            return Output()
        self._self_check.observe_traffic(now.mono)
        merged = Merged()
        self._merger.merge_stream_lines(stream, new_lines, merged, now)
        for record in merged.leave_records:
            self._requests.hold_leave_record(record, stream.peer)
        self._convergence.observe_events(merged.events, now)
        for record in merged.records:
            self._convergence.observe_line(stream.peer, record.line, now)
        out = Output(events=merged.events)
        for line in new_lines:
            if not line.startswith(RECORD_PREFIX) and self._streams.is_open(stream_id):
                self._handle_control_line(line, stream_id, stream, out, now)
        self._broadcaster.forward(merged.records, merged.messages, out, now, skip=stream_id)
        if merged.has_forgery:
            # An IP alone identifies no member, because every program on the host shares it.
            if stream.is_authenticated:
                out.events += self._hearsay.strike(stream.peer, "forged_word", now)
            self._broadcaster.close_stream(stream_id, out, now)
        return self._finish(out, now)

    def _handle_control_line(
        self, line: bytes, stream_id: int, stream: Stream, out: Output, now: Instant
    ) -> None:
        """Handle a stream line about a suspicion, anti-entropy or the stream itself. Ignore any other."""
        if line.startswith(ALIVE):
            self._indirect_probes.handle_ack(line, stream.peer, out, now)
        elif line.startswith(SUSPECT):
            self._liveness.handle_suspect_line(line, stream_id, stream, out, now)
        elif line.startswith(REFUTE) and stream.is_authenticated:
            self._liveness.handle_refute_line(line, stream_id, stream, out, now)
        elif line.startswith(PULL):
            self.anti_entropy.answer_comparison(line, stream_id, stream, out, now)
        elif line.startswith(COMPARED):
            is_in_sync = self.anti_entropy.handle_compared(line, stream_id, stream.peer, out, now)
            if is_in_sync:
                self._convergence.observe_reply(
                    stream.peer, frozenset(), now, is_full_table=False, is_same=True
                )
        elif line.split(b" ")[0] == END:
            stream.is_replaced = True

    def handle_reply(self, peer: Address, reply: RawReply, now: Instant) -> Output:
        """Handle the reply to an open `SendRequest`, including the ack in the reply to a direct probe."""
        request = self._requests.require(peer)
        self._self_check.observe_traffic(now.mono)
        out = self._replies.handle_reply(peer, reply, now)
        if not self._has_had_reply:  # the network works, so there is no need to wait for the first tick
            self._has_had_reply = True
            self.membership.queue_restored_probes(now, self._requests)
        for line in reply.data.splitlines() if request.payload.startswith(ASK) else ():
            ack = parse_ack(line)
            if ack is not None and ack.address == peer:
                self._observe_clock(peer, ack.time_ms / 1000, now)
                self._indirect_probes.handle_ack(line, peer, out, now)
        return self._finish(out, now)

    def _observe_clock(self, peer: Address, time_s: float, now: Instant) -> None:
        """Use the wall-clock time that a peer has just reported first-hand."""
        self._self_check.observe_peer_clock(peer, time_s, now)
        member = self.table.get(peer)
        if member is not None:
            self.membership.detector.observe_clock_offset(member, time_s - now.wall, now.mono)

    def inspect(
        self, peer: Address, reply: RawReply, now: Instant, each: LineIterator = iter
    ) -> TableInspection:
        """Classify each line of a peer's table without merging it. The iterator may pause between lines."""
        settings = self._settings.current
        return inspect_table(
            reply,
            peer,
            self.local_record.address,
            self.table.lines,
            legacy.build_entry_rules(settings, peer, now),
            settings.pull.max_lines,
            lambda record: self._local.verify(record.line, record.key),
            settings.node.cluster,
            each,
        )

    # Failure detection. These handlers raise suspicions, `_finish` starts the probes, and
    # `detection/failure_detector.py` decides who is dead.

    def handle_missed_heartbeat(self, stream_id: int, now: Instant) -> Output:
        """Suspect the peer of a stream on which nothing, not even a heartbeat, has arrived for a while."""
        stream = self._streams.get(stream_id)
        if stream is not None:
            self.membership.schedule_probe(stream.peer, now)
        return self._finish(Output(), now)

    def handle_stream_end(self, stream_id: int, now: Instant) -> Output:
        """Handle a stream that closed, broke or timed out. Suspect the peer unless it sent `#end`."""
        stream = self._streams.remove(stream_id, now.mono)
        if stream is None:
            return Output()
        if not stream.is_replaced:
            self.membership.schedule_probe(stream.peer, now, ProbePriority.CLOSED_STREAM)
        return self._finish(Output(events=[ev.StreamEnded(stream.peer, stream.is_outbound)]), now)

    def handle_dial_failure(self, peer: Address, now: Instant) -> Output:
        """Handle an `OpenStream` that failed or was refused, and suspect the peer."""
        self._streams.handle_dial_failure(peer, now.mono, self._lag.allowance_s)
        self.membership.schedule_probe(peer, now)
        return self._finish(Output(), now)

    def handle_request_failure(self, peer: Address, failure: RequestFailure, now: Instant) -> Output:
        """Handle a `SendRequest` that failed before a whole line was read."""
        if failure.reason in ("refused", "reset"):
            self._self_check.observe_traffic(now.mono)
        return self._finish(self._replies.handle_failure(peer, failure, now), now)

    # Joining.

    def handle_join(
        self,
        addresses: Sequence[Address],
        now: Instant,
        found: Mapping[str, Sequence[Address] | str] | None = None,
    ) -> Output:
        """Pull from the resolved seeds of `node.join`; after joining, only from unknown or reused ones.

        `found` maps each name to its addresses or its lookup error. By default each address is its own name.
        """
        names = {str(address): [address] for address in addresses} if found is None else found
        out = Output(events=self._join_schedule.handle_lookup(names))
        self.membership.tombstones.set_seeds(frozenset(addresses), now.mono)
        reused = [address for address in addresses if address in self.membership.reused_addresses]
        due = self._join_schedule.addresses_to_pull(addresses, now.mono)
        for address in self._join_schedule.order_by_turn([*due, *reused]):
            if not self._requests.has_free_slot():
                self._join_schedule.postpone(address)
            elif self._requests.may_open(address):
                out.effects.append(self._first_request(address, RequestPurpose.JOIN, now))
        return self._finish(out, now)

    def _first_request(self, peer: Address, purpose: RequestPurpose, now: Instant) -> SendRequest:
        """Open a request to a node that is treated as unknown: a pull if it cannot be a legacy peer."""
        may_send = legacy.may_send_first(self._settings.current, known=None)
        # A `#same` would not show who a seed is. It may be this node, by another address.
        wanted = [self.local_record.address] if purpose is RequestPurpose.JOIN else []
        payload = self.anti_entropy.build_pull(now, *wanted) if may_send else b""
        return self._requests.open(peer, purpose, now, payload)

    # Inbound requests and streams.

    def reply_to(self, client_host: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep] | None:
        """Return the reply to a client's first line, which is b"" if the client sent nothing.

        Return None for a stream hello or a user query. The driver must pass those to
        `handle_inbound_stream` or `handle_query`. A client outside `gossip.allow` gets an empty reply.
        """
        self._self_check.observe_inbound(client_host, is_native=bool(request))
        if request.startswith((b"#stream ", QUERY_PREFIX)):
            return None
        if not self.membership.allows_client(client_host):
            return b""
        self.early_leave.observe_request(client_host, now.mono, is_native=bool(request))
        self.membership.handle_inbound_connection(client_host, now)
        return self._build_reply(client_host, request, now)

    def _build_reply(self, client_host: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep]:
        """Return the reply to a direct probe or a pull. Any other request, or b"", gets the legacy table."""
        if request.split(b" ")[0] == ASK:
            ack = self._indirect_probes.ack_for_request(request, now)
            uptime = self._refutations.build_uptime_line(now) if asks_for_uptime(request) else b""
            return self.table.encode_local_record() + ack + uptime
        theirs = parse_pull(request)
        if theirs is None:
            return self.table.legacy.serve(client_host, now.mono)
        sync = self._initial_sync
        uptime = self._refutations.build_uptime_line(now, sync.find_own_stage(now.mono), sync.join.stage)
        return self.anti_entropy.reply_to_pull(theirs, uptime, now)

    def handle_inbound_stream(
        self,
        stream_id: int,
        host: str,
        request: bytes,
        now: Instant,
        certificate_ips: frozenset[str] | None = None,
    ) -> Output:
        """Accept or refuse a stream whose hello, `request`, came from the IP `host`.

        An accepted client with an unknown key is probed before it is trusted. `certificate_ips` is as in
        `Membership.client_problem`.
        """
        self._self_check.observe_inbound(host, is_native=True)
        hello = parse_hello(request)
        problem: ev.ClientRejection | None = "bad_hello"
        if hello is not None and hello.client != self.local_record.address:
            problem = self.membership.client_problem(hello.client, host, certificate_ips)
            problem = problem or self._local.hello_problem(hello, now)
        if hello is None or problem is not None:
            named = hello.client if hello is not None else None
            out = Output([CloseStream(stream_id)], [ev.ClientRefused(host, problem or "bad_hello", named)])
            if hello is not None and problem in ("bad_signature", "blacklisted"):
                # A request will reveal whether the client is in another cluster, or has stopped lying.
                out.events += self._merger.handle_inbound_contact(hello.client, now)
            return self._finish(out, now)
        client = hello.client
        has_room = client in self.table or self.membership.admission_problem(client) is None
        is_authenticated = has_room and self.membership.ack_key(client) == hello.key
        stream = Stream(
            client,
            host,
            is_outbound=False,
            is_authenticated=is_authenticated,
            opened_at=now.mono,
            key=hello.key,
        )
        evicted = self._streams.add_inbound(stream_id, stream)
        out = Output(events=[ev.StreamOpened(client, dialled=False)])
        if evicted is not None:
            self._broadcaster.close_stream(evicted, out, now)
        if evicted != stream_id:
            self.early_leave.observe_inbound_stream()
            out.effects.append(SendLines(stream_id, self.table.encode_local_record() + self._leave_line))
            self._liveness.ask_new_neighbour(stream_id, out, now)
        if not self.membership.detector.is_reachable(client):  # the link may have recovered
            self.membership.schedule_probe(client, now)
        if not is_authenticated or client not in self.table:
            out.events += self._merger.handle_inbound_contact(client, now)
        return self._finish(out, now)

    def handle_outbound_stream(self, stream_id: int, peer: Address, now: Instant) -> Output:
        """Register a stream that `OpenStream` established, send this node's record, and synchronise.

        The driver chooses `stream_id`. The stream is closed if the peer is no longer a welcome member.
        """
        if self.membership.is_unwelcome(peer) or peer not in self.table:  # this changed while dialling
            self._streams.cancel_dial(peer, now.mono)
            return self._finish(Output([CloseStream(stream_id)]), now)
        out = Output(events=[ev.StreamOpened(peer, dialled=True)])
        replaced = self._streams.add_outbound(stream_id, peer, now.mono)
        for evicted in replaced:
            out.effects.append(SendLines(evicted, END + b"\n"))
            self._broadcaster.close_stream(evicted, out, now)
        out.effects.append(SendLines(stream_id, self.local_record.line + b"\n" + self._leave_line))
        self._liveness.ask_new_neighbour(stream_id, out, now)
        # Pull only now that the stream is open, or updates in between would be missed. A stream that this one
        # replaces was open until now, so then none was.
        if not replaced:
            self.anti_entropy.synchronise(stream_id, peer, out, now)
        return self._finish(out, now)

    def handle_query(
        self, host: str, request: bytes, now: Instant, certificate_ips: frozenset[str] | None = None
    ) -> Output:
        """Validate a user query from the IP `host`; `certificate_ips` is as in `handle_inbound_stream`.

        The output has QueryReceived or ReadRequested if the query should be answered, or else ClientRefused.
        """
        query = parse_user_message(request)
        if query is None or not query.is_query:
            return Output(events=[ev.ClientRefused(host, "bad_line")])
        problem = self.membership.client_problem(query.sender, host, certificate_ips)
        if problem is None and query.to != str(self.local_record.address):
            problem = "not_for_this_node"
        if problem is None:
            received = self.messages.receive(request, now)
            problem = None if isinstance(received, UserMessage) else received
        if problem is not None:
            return Output(events=[ev.ClientRefused(host, problem)])
        if query.name == READ_QUERY:
            return self._finish(Output(events=[ev.ReadRequested(query.sender, query.text)]), now)
        return self._finish(Output(events=[ev.QueryReceived(query.sender, query.name, query.text)]), now)

    # Operator commands.

    def connect(self, address: Address, now: Instant) -> Output:
        """Contact an address now, regardless of limits.

        If the request fails, a member is suspected, and any other address gets a tombstone. Raise ValueError
        for this node's own address or a blocked one.
        """
        if address == self.local_record.address or self.membership.tombstones.is_blocked(address):
            raise ValueError(f"{address} is this node itself or was blocked by an operator")
        request = self._requests.get(address)
        if request is not None:
            request.purpose = RequestPurpose.USER
            return Output()
        return Output([self._first_request(address, RequestPurpose.USER, now)])

    def set_tags(self, changes: Mapping[str, str], now: Instant) -> Output:
        """Change and announce tags; an empty value removes a tag.

        Raise ValueError if they do not fit, belong to a role check, or contradict this node's certificate.
        """
        before = self.local_record.tags
        tags = merge_tags(before, changes)
        role_tags = self._local.declared_role_tags
        if reserved := role_tags.keys() & changes:
            raise ValueError(f"only a check can change the tag {min(reserved)}; see sets_tags under [checks]")
        if problem := check_tags_size(tags | role_tags, self.local_record.name):
            raise ValueError(problem)
        binding = self._local.binding
        claimed = {name: value for name, value in changes.items() if value or name in binding.tags}
        if problem := binding.explain_conflict("", claimed):
            raise ValueError(f"{problem}; only a new pass or certificate can change that")
        out = Output()
        if tags != before:
            free = {name: value for name, value in changes.items() if name not in binding.tags}
            self._broadcaster.announce(out, now, tags=free)
            for name, value in changes.items():
                if value != before.get(name, ""):
                    out.events.append(ev.SettingChanged(f"tags.{name}", before.get(name, ""), value))
        return self._finish(out, now)

    def set_binding(self, binding: Binding, now: Instant) -> Output:
        """Adopt the binding of this node's new certificate, and announce the name and tags that result."""
        before = self.local_record
        self._local.binding = binding
        self._local.apply_settings()
        out = Output(events=[ev.MemberCertified(before.address, binding.name, dict(binding.tags))])
        self._broadcaster.announce(out, now)
        out.events += self.membership.descriptions.compare(before, self.local_record, ev.FIRST_HAND)
        return self._finish(out, now)

    def review_bindings(self, trusted: TrustedBindings, now: Instant) -> None:
        """Let a member's binding expire soon, unless it is in `trusted` or the member presents it again."""
        self._renewals.mark_stale(trusted, now.mono)

    def set_health_check_result(self, name: str, why: str | None, now: Instant) -> Output:
        """Store why a health check fails, or None if it passes, and announce any change."""
        self._local.set_health_check_result(name, why, now)
        return self._announce_health(self._local.should_announce_checks(now), now)

    def set_role_tags(self, tags: Mapping[str, str], now: Instant) -> Output:
        """Store the tags of the role checks that pass, and announce any change."""
        out = Output()
        before = self.local_record
        if tags != self._local.role_tags:
            self._local.role_tags = tags
            self._broadcaster.announce(out, now)
            out.events += self.membership.descriptions.compare(before, self.local_record, ev.FIRST_HAND)
        return self._finish(out, now)

    def set_starting_checks(
        self, starting: Mapping[str, str], now: Instant, *, is_restart: bool = False
    ) -> Output:
        """Store the checks that have not passed yet, with any failure reason, and announce any change.

        `is_restart` means that only gossipd has restarted, so that discovery may fail open to this host.
        """
        self._local.set_starting_checks(starting, is_restart=is_restart)
        return self._announce_health(self._local.should_announce_checks(now), now)

    def set_problems(self, problems: tuple[FailingCheck, ...], now: Instant) -> Output:
        """Announce these problems of the node itself, in place of any earlier ones."""
        has_changed = problems != self._local.problems
        self._local.problems = problems
        return self._announce_health(has_changed, now)

    @property
    def health_failure(self) -> HealthFailure | None:
        """This host's health problems, including those that do not fit in its record, or None."""
        return self._local.health_failure

    def read_drain(self) -> FailingCheck | None:
        """Return when and why this host was drained, or None."""
        return self._local.read_drain()

    def drain(self, why: str | None, now: Instant) -> Output:
        """Drain this host for the given reason, or undrain it for None, and announce the change."""
        return self._announce_health(self._local.drain(why, now), now)

    def _announce_health(self, has_changed: bool, now: Instant) -> Output:
        """If the host's health has changed, announce a new record and emit the health event."""
        out = Output()
        before = self.local_record
        if has_changed:
            self._broadcaster.announce(out, now)
            out.events += health_events(before, self.local_record)
        return self._finish(out, now)

    def send_event(self, name: str, text: str, tags: Mapping[str, str], now: Instant) -> Output:
        """Broadcast a user event to all nodes with `tags`, which may include this node.

        Raise ValueError, with a message for the user, if the event is invalid or over the rate limit.
        """
        require_user_name(name)
        message = self.messages.create_event(name, text, tags, now)
        received = ev.UserEventReceived(self.local_record.address, name, text)
        out = Output(events=[received] if tags.items() <= self.local_record.tags.items() else [])
        self._broadcaster.broadcast(out, message.line)
        return self._finish(out, now)

    def send_notifier_event(self, name: str, text: str, now: Instant) -> Output:
        """Broadcast an internal event to the nodes that send alerts. Raise ValueError over the rate limit."""
        out = Output()
        message = self.messages.create_event(INTERNAL_NAME_PREFIX + name, text, {RECEIVERS_TAG: "all"}, now)
        self._broadcaster.broadcast(out, message.line)
        return self._finish(out, now)

    def block(self, address: Address, now: Instant) -> Output:
        """Block an address until `unblock`. Emit no event if it was already blocked.

        Raise ValueError for this node's own address.
        """
        if address == self.local_record.address:
            raise ValueError(f"{address} is this node itself")
        return self._finish(Output(events=self.membership.change_state(address, Evidence.BLOCK, now)), now)

    def unblock(self, address: Address, now: Instant) -> Output:
        """Remove an address's tombstone and probe it. Emit no event if it had no tombstone."""
        return self._finish(Output(events=self.membership.unblock(address, now)), now)

    def retire(self, host: HostId, now: Instant) -> Output:
        """Remove a host's tombstone without probing it. Emit no event if it had no tombstone."""
        return self._finish(Output(events=self.membership.retire(host, now)), now)

    def apply_settings(self, settings: Settings, now: Instant) -> Output:
        """Switch to new settings. Budgets change with the next round.

        A new round interval starts at a random phase, because a whole cluster may be reconfigured at once.
        """
        before = self._settings.current
        self._settings.current = settings
        self.table.changes.mark(self.local_record.address)
        out = Output()
        for key, previous, value in diff_settings(before, settings):
            out.events.append(ev.SettingChanged(key, redact_setting(previous), redact_setting(value)))
        if settings.gossip.interval_s != before.gossip.interval_s:
            out.effects.append(self._schedule_first_round(now))
        self.table.legacy.set_render_interval(settings.listener.render_min_s)
        self._join_schedule.apply_settings()
        if settings.node.join != before.node.join:  # like `join`, this connects a running node to its seeds
            self._former_seeds = None
        if settings.gossip.allow != before.gossip.allow:
            out.events += self.membership.exclude_disallowed(now)
        self._provenance.set_limits(settings.explain.history, 2 * settings.gossip.max_members)
        if self._local.apply_settings():
            record = self.local_record
            self._broadcaster.announce(out, now)
            out.events += health_events(record, self.local_record)
            out.events += self.membership.descriptions.report_name_conflict(self.local_record)
        return self._finish(out, now)

    # Leaving, snapshots, and interrupted requests.

    def handle_stop(self, now: Instant, *, is_final: bool = False) -> Output:
        """Broadcast a leave record, so that peers remove this node without suspecting it.

        After a final leave, peers do not expect the node back.
        """
        out = Output()
        self._local.is_leave_final = is_final
        self._broadcaster.announce(out, now, is_leaving=True)
        for peer in self.early_leave.list_recipients():
            self._broadcaster.send_leave(peer, out, now)
        return out

    def snapshot(self, now: Instant) -> Snapshot:
        """Return the state to persist across a restart. The caller must write it."""
        self._saved_revision = self._revision
        if self._former_seeds is not None and any(map(self._join_schedule.is_seed, self.table.members)):
            self._former_seeds = None
        seeds = self._settings.current.node.join if self._former_seeds is None else self._former_seeds
        return take_snapshot(self.membership, self._local, self.messages, seeds, now)

    def mark_request_started(self, peer: Address, now: Instant) -> None:
        """Restart the clock of an open request that had to wait for another connection to the peer."""
        request = self._requests.require(peer)
        request.began_wall, request.began = now

    def abandon_request(self, peer: Address, now: Instant) -> None:
        """Close an open request that will have no result, without blaming the peer."""
        self._requests.close(peer, now, answered=None)
        self._streams.cancel_awaited_dial(peer, now.mono)

    # After every handler.

    def _finish(self, out: Output, now: Instant) -> Output:
        """Add the work that is now due to `out`: probes, dials, deferred broadcasts, a snapshot, the timer.

        Also close streams to peers that were just banned, and record the events for `explain`.
        """
        self._requests.launch(out, now, self.anti_entropy.build_admission_pull)
        self.anti_entropy.resume_truncated_pull(out, now)
        self.anti_entropy.seek_voucher(out, now)
        self.anti_entropy.start_audits(out, now)
        if any(isinstance(event, ev.MemberBlacklisted | ev.MemberMissing) for event in out.events):
            # A partition event goes first, because it explains the deaths that follow.
            has_streams = self.membership.has_live_neighbour()
            out.events[:0] = self._self_check.check_partition(now.mono, has_streams=has_streams)
        removals = (ev.MemberBlacklisted, ev.MemberBlocked, ev.MemberExcluded)
        for peer in [event.member for event in out.events if isinstance(event, removals)]:
            for stream_id in self._streams.ids_for_peer(peer) if self.membership.is_unwelcome(peer) else ():
                self._broadcaster.close_stream(stream_id, out, now)
        if liars := self._hearsay.audits.take_unreported():
            self._broadcaster.broadcast(out, *map(encode_audit, liars))
        self._liveness.send_due_probes(out, now)
        is_available = self.membership.detector.is_available
        self._dial(self._streams.choose_peers_to_dial(self.table, now.mono, is_available), out, now)
        self._broadcaster.flush(out, now)
        self._renewals.update_deadlines(out, now.mono)
        self._provenance.observe_events(out.events, now.wall, self.table)
        if self._settings.current.node.data_dir and self._saved_revision not in (None, self._revision):
            self._saved_revision = None  # until `snapshot` is called
            out.effects.insert(0, SaveSnapshot())
        due = min(
            self._next_tick_at,
            self._requests.next_due(now),
            self._streams.next_due(),
            self._broadcaster.limiter.next_due(),
            self._liveness.next_due(),
            self._renewals.next_due(),
            self._hearsay.audits.next_due(),
            self._initial_sync.next_due(now.mono),
        )
        if due < self._wake_at:
            self._wake_at = max(due, now.mono + _MIN_WAKE_DELAY_S)
            out.effects.append(Schedule(Timer.WAKE, self._wake_at))
        self._initial_sync.update(now.mono, next_timer_at=min(self._wake_at, self._next_round_at))
        return out

    def _dial(self, peers: Sequence[Address], out: Output, now: Instant) -> None:
        """Dial the members that the overlay chose. A suspect, or a member from the snapshot, is probed first.

        Their addresses may have been reused. A hello makes the listener admit this node, so dialling a
        stranger would merge two clusters. A suspect gets no extra probe, because under load its probes
        must wait for the congestion window.
        """
        detector = self.membership.detector
        for peer in peers:
            if self.table.members[peer].contacted_at is not None and not detector.has_open_suspicion(peer):
                self._broadcaster.dial(peer, out, now)
            elif peer in self._requests:
                self._streams.awaiting_probe.add(peer)
            elif peer not in detector and self._requests.may_open(peer):
                self._streams.awaiting_probe.add(peer)
                probe = self._indirect_probes.build_direct_probe(peer)
                out.effects.append(self._requests.open(peer, RequestPurpose.PROBE, now, probe))
            else:
                self._streams.cancel_dial(peer, now.mono)

    @property
    def _revision(self) -> int:
        """A number that changes whenever the state to persist does."""
        return self.table.changes.revision + self.messages.revision
