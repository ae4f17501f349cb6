"""The story of a node: a round, a piece of news, a death.

Every handler takes the time and returns orders and facts; it never calls out. The daemon and the simulator
carry out the orders. They differ only in who delivers bytes and time.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from math import inf
from random import Random

from gossip.core import events as ev
from gossip.core import snapshot
from gossip.core.adversary.controller import Adversary
from gossip.core.detection.indirect_probe import IndirectProbes
from gossip.core.detection.self_check import SelfCheck
from gossip.core.dissemination.anti_entropy import StreamComparisons, encode_compared
from gossip.core.dissemination.broadcast import Broadcaster
from gossip.core.dissemination.join import JoinSchedule
from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.dissemination.streams import Stream, StreamOverlay
from gossip.core.effects import (
    CloseStream,
    Instant,
    ListenOnAliases,
    Output,
    ReplyStep,
    RequestPurpose,
    ResolveJoinNames,
    SaveSnapshot,
    Schedule,
    SendLines,
    SendRequest,
    Timer,
)
from gossip.core.handlers import MergeResult, MessageHandlers
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership, health_events
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.merge import RecordMerger
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.redaction import redact_setting
from gossip.core.settings import LiveSettings, Settings, diff_settings
from gossip.core.snapshot import Snapshot
from gossip.core.user_messages import (
    INTERNAL_NAME_PREFIX,
    QUERY_PREFIX,
    UserMessage,
    UserMessages,
    parse_user_message,
)
from gossip.core.views.convergence import ConvergenceTracker
from gossip.core.views.node_views import NodeViews
from gossip.core.views.provenance import Provenance
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ALIVE, ASK, COMPARED, END, PULL, SUSPECT, parse_ack, parse_hello
from gossip.core.wire.record import RECEIVERS_TAG, RECORD_PREFIX, Record, check_tags_size, merge_tags
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.core.wire.signing import SignatureScheme

_MIN_WAKE_DELAY_S = 0.02
_QUEUE_NEARLY_EMPTY = 32  # nodes that wait to be asked
_MIN_MEMBERS_GAINED = 100  # members that an answer has to bring before this node asks for more at once
_MIN_REPROBE_S = 0.25  # a newcomer; each wait is about twice the last, up to a round


class Node:
    """One gossip node, with what it `kept` from before, if anything. Between two calls nothing changes.

    `shown` is what people see of it, `membership` who is known, and `table` who is a member. `messages` signs
    questions, and `adversary` sets what this node lies.
    """

    def __init__(
        self,
        settings: Settings,
        address: Address,
        rng: Random,
        signatures: SignatureScheme,
        now: Instant,
        saved: Snapshot | None = None,
    ) -> None:
        self._settings = live = LiveSettings(settings)
        self._rng = rng
        self._next_round_at = now.mono  # the next round
        self._wake_at = inf  # and what is due before it
        self._saved_version: int | None = -1  # None: this node has asked to keep what is new

        # The other nodes, and what is believed of them.
        self._local = own = LocalNode(live, address, signatures, now, saved.identity if saved else None)
        self.membership = membership = Membership(live, own.record, rng)
        self.table = table = membership.table
        self._hearsay = hearsay = HearsayVerifier(live, membership, own, rng)
        self._merger = beliefs = RecordMerger(live, membership, table, hearsay, own)
        if saved is not None:
            snapshot.restore_snapshot(membership, saved, now, own)
            membership.exclude_disallowed()

        # Whom to call, and what to say.
        self._streams = streams = StreamOverlay(live, rng)
        self._anti_entropy = StreamComparisons(live, streams, table, rng)
        self._indirect_probes = IndirectProbes(live, own, membership, streams, signatures)
        self._requests = RequestScheduler(live, address, membership, hearsay, self._indirect_probes)
        self._join_schedule = JoinSchedule(live, membership, now)
        self._self_check = SelfCheck(live, address, membership, is_known=saved is not None)
        self.adversary = Adversary(live, membership, own, signatures, rng)
        self._broadcaster = Broadcaster(live, own, table, streams, signatures, self.adversary.should_withhold)
        has_moved = saved is not None and saved.address != address
        self._leave_line = own.sign_leave_record(saved.address).line + b"\n" if saved and has_moved else b""

        # What comes of the answers and news of others.
        self.messages = messages = UserMessages(live, own, beliefs, now, saved.messages if saved else ())
        self._convergence = ConvergenceTracker(table)
        heard = live, rng, membership, table, beliefs, hearsay, own, messages, streams, self._indirect_probes
        self.handlers = MessageHandlers(*heard, self._convergence)
        self._provenance = Provenance(settings.explain.history, 2 * settings.gossip.max_members)
        seen = (
            live,
            membership,
            hearsay.reputation,
            self._requests,
            streams,
            self._self_check,
            self._join_schedule,
        )
        self.views = NodeViews(*seen, self.adversary, self._convergence, self._provenance)

    @property
    def local_record(self) -> Record:
        return self.table.local_record

    def is_stream_authenticated(self, stream_id: int) -> bool:
        """Tell whether it is certain who the peer of an open stream is. If not, read little of it."""
        stream = self._streams.get(stream_id)
        return stream is not None and stream.is_authenticated

    # A round.

    def handle_start(self, now: Instant) -> Output:
        self._next_round_at = now.mono + self._rng.uniform(0, self._settings.current.gossip.interval_s)
        out = Output([Schedule(Timer.ROUND, self._next_round_at)])
        if self._join_schedule.begin_round(now.mono):
            out.effects.append(ResolveJoinNames())
        if self.adversary.aliases:
            out.effects.append(ListenOnAliases(self.adversary.aliases))
        return self._finish(out, now)

    def handle_timer(self, timer: Timer, now: Instant) -> Output:
        out = Output()
        late_s = now.mono - (self._next_round_at if timer is Timer.ROUND else self._wake_at)
        self.membership.detector.observe_timer_lag(late_s, now.mono)
        if late_s > self._settings.current.streams.silent_s:
            self._broadcaster.announce(
                out, now
            )  # others may have lost this node, and call it when they hear this
        if timer is Timer.ROUND:
            return self._begin_round(out, now)
        self._wake_at = inf
        return self._finish(out, now)

    def _begin_round(self, out: Output, now: Instant) -> Output:
        """Begin with what is due, then ask one member what is new. Each member has its turn."""
        interval_s = self._settings.current.gossip.interval_s
        self._next_round_at += interval_s
        if self._next_round_at <= now.mono:  # the machine was suspended: no round is made up for
            self._next_round_at = now.mono + interval_s
        out.effects.append(Schedule(Timer.ROUND, self._next_round_at))
        self._hearsay.expire(now)
        self.handlers.begin_round(now)
        self.messages.expire(now)
        self._streams.expire(now.mono)
        self._indirect_probes.expire(now.mono)
        out.events += self.membership.expire(now)
        if self._local.needs_refresh or self.local_record.incarnation_ms > self._local.max_incarnation_ms(
            now
        ):
            self._broadcaster.announce(out, now)
        out.events += self._self_check.begin_round(now, has_inbound_streams=self._streams.has_inbound)
        self.table.rotate()
        self.membership.queue_due_retries(now, self._requests)
        self._requests.begin_round()
        if self._join_schedule.begin_round(now.mono):
            out.effects.append(ResolveJoinNames())
        stream = self._anti_entropy.begin_round(self._requests.rounds, self._may_pull)
        if stream is not None:
            out.effects.append(SendLines(stream, self.handlers.build_pull(now) + b"\n"))
        elif (peer := self.membership.pull_order.select(self.table.members, self._may_pull)) is not None:
            out.effects.append(self._pull(peer, now))
        besieged, lies = self.adversary.eclipse_target(), self.adversary.build_updates(now)
        if besieged is not None and not self._streams.has_peer(besieged):
            self._broadcaster.dial(besieged, out, now)
        out.effects += [SendLines(number, lies) for number in self._streams if lies]
        return self._finish(out, now)

    def _may_pull(self, peer: Address) -> bool:
        return self.membership.detector.is_reachable(peer) and self._requests.may_open(peer)

    def _pull(self, peer: Address, now: Instant) -> SendRequest:
        """Ask a member what is new: one of ours for what this node lacks, others for their whole table."""
        if peer not in self.table.native_peers:
            return self._requests.open(peer, RequestPurpose.ROUND, now)
        timeout_s = self.membership.detector.timeouts.pull_timeout_s(peer, now.mono)
        return self._requests.open(peer, RequestPurpose.ROUND, now, self.handlers.build_pull(now), timeout_s)

    # A piece of news: said here, heard on a stream, or found in the answer to a call.

    def set_state(self, state: int, now: Instant) -> Output:
        if not 0 <= state <= 9:
            raise ValueError(f"the state is one digit, 0 to 9, not {state}")
        previous = self.local_record.state
        out = Output()
        self._broadcaster.announce(out, now, state=state)
        out.events.append(ev.OwnStateSet(previous, state, self.local_record.entry.timestamp))
        self._convergence.observe_events(out.events, now)
        return self._finish(out, now)

    def handle_stream_lines(self, stream_id: int, lines: Sequence[bytes], now: Instant) -> Output:
        """Take whole lines, without their newlines, that came on a stream."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return Output()
        if self.table.lines >= set(lines):  # mostly news comes from several sides
            for line in lines:
                self._convergence.observe_line(stream.peer, line, now)
            return Output()
        self._self_check.observe_traffic(now.mono)
        judged = self.handlers.handle_stream_lines(stream, lines, now)
        out = Output(events=judged.events)
        for line in lines:
            if line.startswith(RECORD_PREFIX):  # as most do
                continue
            if line.startswith(ALIVE):
                self._indirect_probes.handle_ack(line, stream.peer, out, now)
            elif line.startswith(SUSPECT):
                self._indirect_probes.handle_indirect_probe(line, stream_id, out, now)
            elif line.startswith((PULL, COMPARED)):
                self._handle_comparison(line, stream_id, stream, out, now)
            elif line.split(b" ")[0] == END:
                stream.is_replaced = True
        self._forward(judged, out, now, but=stream_id)
        if judged.has_forgery:
            # An IP alone proves nothing: any program on a machine has it.
            if stream.is_authenticated:
                out.events += self._hearsay.strike(stream.peer, "forged_word", now)
            self._broadcaster.close_stream(stream_id, out, now)
        return self._finish(out, now)

    def _handle_comparison(self, line: bytes, number: int, stream: Stream, out: Output, now: Instant) -> None:
        """Tell a peer whether both hold the same, or call one that has said that they don't."""
        if line.startswith(PULL):
            if stream.is_authenticated:
                out.effects.append(
                    SendLines(number, encode_compared(is_same=self.handlers.is_in_sync(line, now)))
                )
            return
        differs = self._anti_entropy.handle_compared(line, number)
        if differs and self._may_pull(stream.peer):
            out.effects.append(self._pull(stream.peer, now))
        elif differs is False:
            self._convergence.observe_reply(stream.peer, frozenset(), now, is_full_table=False, is_same=True)

    def handle_reply(self, peer: Address, reply: RawReply, now: Instant) -> Output:
        call = self._requests.require(peer)
        self._self_check.observe_traffic(now.mono)
        out = self._finish_request(peer, self.handlers.handle_reply(peer, call, reply, now), now)
        for line in reply.data.splitlines() if call.payload.startswith(ASK) else ():
            sign = parse_ack(line)
            if sign is not None and sign.address == peer:
                self._self_check.observe_peer_clock(peer, sign.time_ms / 1000, now)
                self._indirect_probes.handle_ack(line, peer, out, now)
        return self._finish(out, now)

    def _finish_request(self, peer: Address, judged: MergeResult, now: Instant) -> Output:
        """Do what follows from the answer to a call, or from its failure."""
        finished = judged.finished
        assert finished is not None
        self._requests.close(peer, now, answered=judged.answered)
        out = Output(
            events=[finished, *judged.events, *self._join_schedule.handle_pull_result(finished)],
            finished=finished,
        )
        self._forward(judged, out, now)
        if judged.is_first_contact and not self._streams.awaits_first_outbound:
            # It is one of ours, so what it holds can be had with its signatures.
            out.effects.append(
                self._requests.open(peer, RequestPurpose.PROBE, now, self.handlers.build_pull(now))
            )
        if judged.needs_stream and not self._streams.has_peer(peer):
            self._broadcaster.dial(peer, out, now)
        since = self._streams.inbound_since(peer)
        if since is not None and self.membership.lookup(peer) is None:
            # A newcomer that keeps a stream open: its port may be opened soon.
            wait_s = min(self._settings.current.gossip.interval_s, max(_MIN_REPROBE_S, now.mono - since))
            self.membership.probe_queue.add(PendingProbe(peer, None, ProbeReason.INBOUND, now.mono + wait_s))
        return out

    def _forward(self, judged: MergeResult, out: Output, now: Instant, but: int | None = None) -> None:
        if judged.new_key_record is not None:
            self._broadcaster.introduce(judged.new_key_record, out, now)
        self._broadcaster.forward(
            judged.updates, (message.line for message in judged.messages), out, now, but
        )

    def _resume_truncated_pull(self, out: Output, now: Instant) -> None:
        """Ask a member again that knew more than this node reads at once, when the others have been asked.

        Only if that has brought members. Else a liar that makes up nodes could keep this one busy.
        """
        if self.handlers.truncated_peer is None or len(self.membership.probe_queue) > _QUEUE_NEARLY_EMPTY:
            return
        (peer, before), self.handlers.truncated_peer = self.handlers.truncated_peer, None
        if len(self.table) >= before + _MIN_MEMBERS_GAINED and self._requests.may_open(peer):
            out.effects.append(self._pull(peer, now))

    # A death begins with silence: of a stream, then of a call. `_finish` calls those in doubt, and
    # `belief/failure_detector.py` decides who is dead.

    def handle_missed_heartbeat(self, stream_id: int, now: Instant) -> Output:
        """Take the news that not even a sign of life has come on a stream for a while."""
        stream = self._streams.get(stream_id)
        if stream is not None:
            self._suspect(stream.peer, now)
        return self._finish(Output(), now)

    def handle_stream_end(self, stream_id: int, now: Instant) -> Output:
        """Take the news that a stream ended: closed by the other end, broken or silent."""
        stream = self._streams.remove(stream_id, now.mono)
        if stream is None:
            return Output()
        if not stream.is_replaced:
            self._suspect(stream.peer, now)
        return self._finish(Output(events=[ev.StreamEnded(stream.peer, stream.is_outbound)]), now)

    def handle_dial_failure(self, peer: Address, now: Instant) -> Output:
        """Take the news that a peer could not be dialled for a stream, or did not take it."""
        self._streams.handle_dial_failure(peer, now.mono)
        self._suspect(peer, now)
        return self._finish(Output(), now)

    def _suspect(self, peer: Address, now: Instant) -> None:
        if peer in self.table:
            self.membership.detector.suspect(peer, now.mono)

    def handle_request_failure(self, peer: Address, failure: RequestFailure, now: Instant) -> Output:
        """Take the news that a call failed before a line was read."""
        if failure.reason in ("refused", "reset"):
            self._self_check.observe_traffic(now.mono)
        judged = self.handlers.handle_failure(peer, self._requests.require(peer), failure, now)
        return self._finish(self._finish_request(peer, judged, now), now)

    # Joining.

    def handle_join(
        self,
        addresses: Sequence[Address],
        now: Instant,
        found: Mapping[str, Sequence[Address] | str] | None = None,
    ) -> Output:
        """Call what the names of `node.join` stand for; once one has answered, only those yet unknown.

        `found` has the addresses of each name, or why it has none; without it the names are addresses.
        """
        names = {str(address): [address] for address in addresses} if found is None else found
        out = Output(events=self._join_schedule.handle_lookup(names))
        for address in self._join_schedule.addresses_to_pull(addresses):
            if self._requests.may_open(address):
                out.effects.append(self._first_request(address, RequestPurpose.JOIN, now))
        return self._finish(out, now)

    def _first_request(self, peer: Address, purpose: RequestPurpose, now: Instant) -> SendRequest:
        """Call a node that may be unknown: in silence, unless only nodes of ours can answer."""
        request = self.handlers.build_pull(now) if self._requests.is_tls_required else b""
        return self._requests.open(peer, purpose, now, request)

    # Callers and streams.

    def reply_to(self, client_host: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep] | None:
        """Return what a caller (its IP) gets for its first line, b"" if it said nothing.

        None: the caller asks for a stream, and `handle_caller` takes it from there, or the caller asks a
        question for `handle_question`.
        """
        self._self_check.observe_inbound(client_host, is_native=bool(request))
        if request.startswith((b"#stream ", QUERY_PREFIX)):
            return None
        self._hearsay.handle_inbound_connection(client_host, now)
        lie = self.adversary.build_reply(client_host, request, now)
        return self.handlers.reply_to(client_host, request, now) if lie is None else lie

    def handle_inbound_stream(
        self,
        stream_id: int,
        host: str,
        request: bytes,
        now: Instant,
        certificate_ips: frozenset[str] | None = None,
    ) -> Output:
        """Take a caller from `host` (its IP) that asks for a stream; `vouched` as in `problem_at`."""
        hello = parse_hello(request)
        problem: ev.ClientRejection | None = "bad_hello"
        if hello is not None and hello.client != self.local_record.address:
            problem = self.membership.client_problem(hello.client, host, certificate_ips)
            problem = problem or self._local.hello_problem(hello, now)
        if hello is None or problem is not None:
            named = hello.client if hello is not None else None
            out = Output([CloseStream(stream_id)], [ev.ClientRefused(host, problem or "bad_hello", named)])
            if hello is not None and problem == "bad_signature":
                # It may have signed for another cluster. Its own answer tells.
                out.events += self._merger.handle_inbound_contact(hello.client, now)
            return self._finish(out, now)
        caller = hello.client
        member = self.table.get(caller)
        is_proven = member is not None and member.record is not None and member.record.key == hello.key
        stream = Stream(
            caller, host, is_outbound=False, is_authenticated=is_proven, opened_at=now.mono, key=hello.key
        )
        over = self._streams.add_inbound(stream_id, stream)
        out = Output(events=[ev.StreamOpened(caller, dialled=False)])
        if over is not None:
            self._broadcaster.close_stream(over, out, now)
        if over != stream_id:
            out.effects.append(SendLines(stream_id, self.table.encode_local_record() + self._leave_line))
        if not self.membership.detector.is_reachable(caller):  # perhaps what was between them is mended
            self.membership.detector.suspect(caller, now.mono)
        if not is_proven:
            out.events += self._merger.handle_inbound_contact(caller, now, hello.key)
            if member is None and caller in self.table:  # it was lost
                self._streams.authenticate(caller, hello.key)
        return self._finish(out, now)

    def handle_outbound_stream(self, stream_id: int, peer: Address, now: Instant) -> Output:
        """Take a stream that this node dialled; the interpreter names it by a number."""
        if self.membership.is_unwelcome(peer) or peer not in self.table:  # since it was dialled
            self._streams.handle_dial_failure(peer, now.mono)
            return self._finish(Output([CloseStream(stream_id)]), now)
        out = Output(events=[ev.StreamOpened(peer, dialled=True)])
        replaced = self._streams.add_outbound(stream_id, peer, now.mono)
        for over in replaced:
            out.effects.append(SendLines(over, END + b"\n"))
            self._broadcaster.close_stream(over, out, now)
        out.effects.append(SendLines(stream_id, self.local_record.line + b"\n" + self._leave_line))
        if replaced:  # nothing was missed
            return self._finish(out, now)
        # Later news comes on the stream. Pulled any earlier, what came in between would be missed.
        if self._anti_entropy.begin_stream(stream_id):
            out.effects.append(SendLines(stream_id, self.handlers.build_pull(now) + b"\n"))
        elif self._requests.may_open(peer):
            out.effects.append(
                self._requests.open(peer, RequestPurpose.PROBE, now, self.handlers.build_pull(now))
            )
        return self._finish(out, now)

    def handle_query(
        self, host: str, request: bytes, now: Instant, certificate_ips: frozenset[str] | None = None
    ) -> Output:
        """Take a question from `host`, as in `handle_caller`. The event tells whether to answer it."""
        question = parse_user_message(request)
        if question is None or not question.is_query:
            return Output(events=[ev.ClientRefused(host, "bad_line")])
        problem = self.membership.client_problem(question.sender, host, certificate_ips)
        if problem is None and question.to != str(self.local_record.address):
            problem = "not_for_this_node"
        if problem is None:
            heard = self.messages.receive(request, now)
            problem = None if isinstance(heard, UserMessage) else heard
        if problem is not None:
            return Output(events=[ev.ClientRefused(host, problem)])
        return self._finish(
            Output(events=[ev.QueryReceived(question.sender, question.name, question.text)]), now
        )

    # What the user asks.

    def connect(self, address: Address, now: Instant) -> Output:
        """Call an address now, not this node's own or a blocked one. Should that fail, it is blacklisted."""
        if address == self.local_record.address or self.membership.tombstones.is_blocked(address):
            raise ValueError(f"{address} is this node itself or blocked by hand")
        call = self._requests.get(address)
        if call is not None:
            call.purpose = RequestPurpose.USER
            return Output()
        return Output([self._first_request(address, RequestPurpose.USER, now)])

    def set_tags(self, changes: Mapping[str, str], now: Instant) -> Output:
        before = self.local_record.tags
        tags = merge_tags(before, changes)
        if problem := check_tags_size(tags, self.local_record.name):
            raise ValueError(problem)
        out = Output()
        if tags != before:
            self._broadcaster.announce(out, now, tags=changes)
            for name, value in changes.items():
                if value != before.get(name, ""):
                    out.events.append(ev.SettingChanged(f"tags.{name}", before.get(name, ""), value))
        return self._finish(out, now)

    def set_health_check_result(self, name: str, why: str | None, now: Instant) -> Output:
        """Take why a check of this machine fails, or None if it doesn't, and tell all streams."""
        return self._announce_health(self._local.set_health_check_result(name, why, now), now)

    def drain(self, why: str | None, now: Instant) -> Output:
        """Keep this machine out of use for a reason, or use it again for None, and tell all streams."""
        return self._announce_health(self._local.drain(why, now), now)

    def _announce_health(self, is_news: bool, now: Instant) -> Output:
        out, before = Output(), self.local_record
        if is_news:
            self._broadcaster.announce(out, now)
            out.events += health_events(before, self.local_record)
        return self._finish(out, now)

    def send_event(self, name: str, text: str, tags: Mapping[str, str], now: Instant) -> Output:
        """Send an event to all members with these tags, perhaps this node; ValueError if it can't be."""
        if name.startswith(INTERNAL_NAME_PREFIX):
            raise ValueError(f"names that begin with {INTERNAL_NAME_PREFIX} are for gossipd itself")
        message = self.messages.create_event(name, text, tags, now)
        heard = ev.UserEventReceived(self.local_record.address, name, text)
        out = Output(events=[heard] if tags.items() <= self.local_record.tags.items() else [])
        self._broadcaster.broadcast(out, message.line)
        return self._finish(out, now)

    def send_notifier_event(self, name: str, text: str, now: Instant) -> Output:
        """Send an event to the programs of all nodes with `notify.urls`; ValueError if it is too many."""
        out = Output()
        self._broadcaster.broadcast(
            out,
            self.messages.create_event(INTERNAL_NAME_PREFIX + name, text, {RECEIVERS_TAG: "all"}, now).line,
        )
        return self._finish(out, now)

    def block(self, address: Address, now: Instant) -> Output:
        """Blacklist an address for good; no event means that it was already. Not for this node itself."""
        if address == self.local_record.address:
            raise ValueError(f"{address} is this node itself")
        return self._finish(Output(events=self.membership.block(address, now)), now)

    def unblock(self, address: Address, now: Instant) -> Output:
        """Take an address off the blacklist; no event means that it was not on it."""
        return self._finish(Output(events=self.membership.unblock(address, now)), now)

    def apply_settings(self, settings: Settings, now: Instant) -> Output:
        """Take other settings; budgets follow with the next round.

        A round of another length begins at a random phase: all nodes of a cluster may be told at once.
        """
        before, self._settings.current = self._settings.current, settings
        out = Output()
        for key, *both in diff_settings(before, settings):
            out.events.append(ev.SettingChanged(key, *map(redact_setting, both)))
        if settings.gossip.interval_s != before.gossip.interval_s:
            self._next_round_at = now.mono + self._rng.uniform(0, settings.gossip.interval_s)
            out.effects.append(Schedule(Timer.ROUND, self._next_round_at))
        self.table.set_render_interval(settings.listener.render_min_s)
        self._join_schedule.apply_settings()
        if settings.gossip.allow != before.gossip.allow:
            out.events += self.membership.exclude_disallowed()
        self._provenance.set_limits(settings.explain.history, 2 * settings.gossip.max_members)
        if self._local.apply_settings():
            self._broadcaster.announce(out, now)
            out.events += self.membership.report_name_conflict(self.local_record)
        return self._finish(out, now)

    # Leaving, and calls that end otherwise.

    def handle_stop(self, now: Instant) -> Output:
        out = Output()
        self._broadcaster.announce(out, now, is_leaving=True)
        return out

    def snapshot(self, now: Instant) -> Snapshot:
        """Return what is to be kept across a restart; the caller keeps it."""
        self._saved_version = self._version
        return snapshot.take_snapshot(self.membership, self._local, self.messages, now)

    def mark_request_started(self, peer: Address, now: Instant) -> None:
        """Note that a call begins only now: a user was reading that peer's table."""
        self._requests.require(peer).began = now.mono

    def abandon_request(self, peer: Address, now: Instant) -> None:
        """Forget an open call that will have no result: the node is stopping, or its caller crashed."""
        self._requests.close(peer, now, answered=None)

    # After every handler.

    def _finish(self, out: Output, now: Instant) -> Output:
        """Add what is due: calls and streams, the record for `explain`, the snapshot to be kept."""
        self._requests.launch(out, now)
        self._resume_truncated_pull(out, now)
        if any(isinstance(event, ev.MemberBlacklisted) for event in out.events):
            # First, as it says what to make of these deaths.
            out.events[:0] = self._self_check.check_partition(now.mono, has_streams=len(self._streams) > 0)
        ends = (ev.MemberBlacklisted, ev.MemberBlocked, ev.MemberExcluded)
        for peer in [event.member for event in out.events if isinstance(event, ends)]:
            for number in self._streams.ids_for_peer(peer) if self.membership.is_unwelcome(peer) else ():
                self._broadcaster.close_stream(number, out, now)
        detector = self.membership.detector
        for suspect in detector.take_indirect_probe_targets():
            self._broadcaster.broadcast(out, self._indirect_probes.build_indirect_probe(suspect, now))
        self._broadcaster.flush(out, now, detector.is_reachable)
        self._provenance.observe_events(out.events, now.wall, self.table)
        if self._settings.current.node.data_dir and self._saved_version not in (None, self._version):
            self._saved_version = None  # until that has been done
            out.effects.insert(0, SaveSnapshot())
        due = min(self._requests.next_due(now), self._streams.next_due())
        if due < self._wake_at:
            self._wake_at = max(due, now.mono + _MIN_WAKE_DELAY_S)
            out.effects.append(Schedule(Timer.WAKE, self._wake_at))
        return out

    @property
    def _version(self) -> int:
        """Another number whenever there is something new to be kept."""
        return self.table.version + self.membership.tombstones.version + self.messages.version
