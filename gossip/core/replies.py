"""The end of a request: classify the reply or failure once, apply it, close the request and follow up.

Every reply is a sequence of lines (PROTOCOL.md). The peer's own record or entry is first-hand, and all other
lines are relayed. An address does not identify a node, however: it may lead to another member, another
program, or a node of another cluster (`membership/address_reuse.py`). So `ReplyHandler._classify` first
decides who has replied, as one of the `Outcome` types, and `handle_reply` has one branch for each.

The table changes in one of two places. `Membership.change_state` (`membership/lifecycle.py`) admits, clears,
suspects and removes the peer. `RecordMerger` (`merge.py`) stores newer records, the peer's own and relayed.
"""

from random import Random

from msgspec import Struct, field
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.bounded_dict import put_bounded
from gossip.core.cause_limit import CauseLimit
from gossip.core.detection.local_lag import Stall
from gossip.core.detection.refutation import Refutations
from gossip.core.dissemination.anti_entropy import AntiEntropy
from gossip.core.dissemination.broadcast import Broadcaster
from gossip.core.dissemination.join import JoinSchedule
from gossip.core.dissemination.requests import OpenRequest, RequestScheduler
from gossip.core.dissemination.streams import StreamOverlay
from gossip.core.effects import Instant, Output, ResolveJoinNames
from gossip.core.events import RequestPurpose
from gossip.core.host import is_same_host
from gossip.core.legacy import build_entry_rules
from gossip.core.membership import bindings
from gossip.core.membership.address_reuse import (
    ADDRESS_REUSED,
    has_unexplained_key,
    identifies_cluster,
    is_former_host,
    list_other_nodes,
    lists_this_cluster,
    may_be_joining,
)
from gossip.core.membership.failure_novelty import FailureNovelty
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.membership.tombstones import LEFT
from gossip.core.merge import Merged, RecordMerger
from gossip.core.peers import Certification, Details, Member
from gossip.core.settings import LiveSettings
from gossip.core.states import TOMBSTONES, Evidence, MemberState, PeerProtocol
from gossip.core.views.convergence import ConvergenceTracker
from gossip.core.wire.address import Address
from gossip.core.wire.binding import UNBOUND
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import DecodedReply, decode_reply, parse_entry
from gossip.core.wire.messages import (
    ASK,
    SAME,
    describe_cluster_mismatch,
    encode_binding_report,
    parse_cluster_name,
)
from gossip.core.wire.record import (
    RECORD_PREFIX,
    Record,
    describe_malformed_record,
    find_first_record,
    parse_record,
)
from gossip.core.wire.reply import TRUNCATING_ENDS, RawReply, ReplyEnd, RequestFailure

_MISMATCH_REPORT_INTERVAL_S = 60.0
_MAX_REJECTED_RECORDS = 1024
_MESSAGES_PER_ENTRY = 2  # multiplies `pull.max_new_lines`: a new node learns all members from their records
_MIN_REPROBE_S = 0.25  # for an unverified client; the delay roughly doubles, up to a tick
_JOINING_REPROBE_S = 1.0
_ACCEPTANCE_EVENTS = (
    ev.MemberAdded,
    ev.MemberRejoined,
    ev.StateChanged,
    ev.EntryRefreshed,
    ev.MemberDescribed,
)


class Answered(Struct, frozen=True):
    """The peer is or becomes a member. `entry` is None if a member sent only `#same`, or garbage."""

    entry: Entry | None
    record: Record | None


class Leaving(Struct, frozen=True):
    """A member replied with its leave record."""

    record: Record


class NotAdmitted(Struct, frozen=True):
    """A node that is no member described itself, but is leaving or may not join. It counts as a failure."""

    reason: str
    entry: Entry
    record: Record | None


class Contradicting(Struct, frozen=True):
    """The peer's record contradicts the certificate that it has presented. It is banned."""

    record: Record


class Invalid(Struct, frozen=True):
    """The reply is not a valid description of the peer, or is from another node. It counts as a failure."""

    reason: str
    detail: str | None = None


class OtherCluster(Struct, frozen=True):
    """The reply names another cluster, or none although this node has one. It counts as a failure."""

    name: str


class NeedsTable(Struct, frozen=True):
    """The peer has a new key, and only its whole table shows whether its address was reused."""


class MayBeJoining(Struct, frozen=True):
    """The peer has just started with a new key, and lists nobody yet. Its seeds may be in another cluster."""


class Obsolete(Struct, frozen=True):
    """The peer got a tombstone while the request was open."""


type UnknownAffiliation = NeedsTable | MayBeJoining
type Outcome = (
    Answered | Leaving | NotAdmitted | Contradicting | Invalid | OtherCluster | UnknownAffiliation | Obsolete
)


class _Reply(Struct, frozen=True):
    """A reply to `request`, the time at which it arrived, and what has been merged from it."""

    peer: Address
    request: OpenRequest
    raw: RawReply
    decoded: DecodedReply
    now: Instant
    merged: Merged = field(default_factory=Merged)


class ReplyHandler:
    """Take each open request from its reply or failure to its end. The caller then runs `Node._finish`."""

    def __init__(
        self,
        *,
        settings: LiveSettings,
        rng: Random,
        local: LocalNode,
        membership: Membership,
        merger: RecordMerger,
        hearsay: HearsayVerifier,
        requests: RequestScheduler,
        refutations: Refutations,
        streams: StreamOverlay,
        broadcaster: Broadcaster,
        anti_entropy: AntiEntropy,
        join_schedule: JoinSchedule,
        convergence: ConvergenceTracker,
    ) -> None:
        self._settings = settings
        self._rng = rng
        self._local = local
        self._membership = membership
        self._table = membership.table
        self._merger = merger
        self._hearsay = hearsay
        self._requests = requests
        self._refutations = refutations
        self._streams = streams
        self._broadcaster = broadcaster
        self._anti_entropy = anti_entropy
        self._join_schedule = join_schedule
        self._convergence = convergence
        self._has_met_saved_member = False
        # These three only keep the log from repeating itself.
        self._failures = FailureNovelty(membership)
        self._mismatch_muted_until: dict[Address, float] = {}
        self._rejected_records: dict[Address, tuple[str, CauseLimit]] = {}

    def handle_reply(self, peer: Address, raw: RawReply, now: Instant) -> Output:
        """Handle the reply to the open request to `peer`."""
        reply = _Reply(peer, self._requests.require(peer), raw, self._decode(peer, raw, now), now)
        out = Output()
        self._failures.handle_reply(peer)
        match self._classify(reply):
            case Answered(entry, record):
                self._accept(reply, entry, record, out)
            case Leaving(record):
                self._remove_leaver(reply, record, out)
            case NotAdmitted(reason, entry, record):
                self._refuse_admission(reply, reason, entry, record, out)
            case Contradicting(record):
                self._ban_contradictor(reply, record, out)
            case Invalid(reason, detail):
                self._refuse_reply(reply, reason, detail, out)
            case OtherCluster(name):
                self._refuse_cluster(reply, name, out)
            case NeedsTable():
                self._fetch_table(reply, out)
            case MayBeJoining():
                reply.request.repeat_at = now.mono + _JOINING_REPROBE_S
                self._close_reply(reply, out, answered=None)
            case Obsolete():
                self._close_reply(reply, out, answered=True)
        self._settle_streams(peer, now)
        return out

    def handle_failure(self, peer: Address, failure: RequestFailure, now: Instant) -> Output:
        """Count a failed request against the peer, unless it was shed, failed locally or is obsolete."""
        request = self._requests.require(peer)
        detector = self._membership.detector
        took_s = now.mono - request.began
        self._requests.observe_failure(peer, failure, now)
        novelty = self._failures.classify(peer, request.purpose, failure.reason)
        # A failure long after the timeout means that this process stalled. Even a refusal is then outdated,
        # unless such stalls are usual here: a starved node would otherwise never drop a lost host.
        late_s = took_s - request.timeout_s
        has_expired = late_s > 0 or (failure.reason == "timeout" and not failure.is_shed)
        stall = Stall.NONE
        if has_expired and not failure.is_local:
            stall = detector.observe_timer_lag(late_s, now.mono)
        is_outdated = stall is Stall.UNUSUAL or (stall is Stall.USUAL and failure.has_connected)
        is_local = failure.is_local or is_outdated
        counts = not is_local and request.repeat_at is None and not self._is_obsolete(peer, request)
        out = Output(events=self._count_failure(peer, request, failure, now) if counts else [])
        finished = ev.PullFailed(
            peer=peer,
            purpose=request.purpose,
            duration_ms=round(1000 * took_s, 3),
            bytes=failure.received,
            reason=failure.reason,
            failures=detector.failed_probes(peer),
            detail=failure.detail,
            novelty=novelty,
        )
        self._close(finished, out, now, answered=False if counts else None)
        self._settle_streams(peer, now)
        return out

    def expire(self, now: Instant) -> None:
        """Forget which failures were logged for former members, and old mismatch reports."""
        self._failures.expire()
        self._mismatch_muted_until = {
            peer: until for peer, until in self._mismatch_muted_until.items() if until > now.mono
        }

    # Who has replied. Nothing here changes the membership.

    def _decode(self, peer: Address, raw: RawReply, now: Instant) -> DecodedReply:
        """Decode a reply within the `pull.*` limits, keeping a random sample of excess messages."""
        limits = self._settings.current.pull
        rules = build_entry_rules(self._settings.current, peer, now)
        decoded = decode_reply(raw, self._table.lines, rules, limits.max_lines, limits.max_new_lines, peer)
        # Keep the first two, which may be the cluster header and the peer's own record.
        first = decoded.messages[:2]
        rest = decoded.messages[2:]
        limit = _MESSAGES_PER_ENTRY * limits.max_new_lines
        if len(rest) > limit:
            # Sample at random: the first ones may all be unreachable from here. The rest arrive in later
            # pulls.
            decoded.messages = first + self._rng.sample(rest, limit)
            decoded.skipped_messages = len(rest) - limit
        return decoded

    def _classify(self, reply: _Reply) -> Outcome:
        """Decide who has replied, and whether that node may be a member."""
        peer = reply.peer
        decoded = reply.decoded
        if self._is_obsolete(peer, reply.request):
            return Obsolete()
        cluster = parse_cluster_name(reply.raw.data)
        if reply.raw.data and decoded.is_from_other_cluster(cluster, self._settings.current.node.cluster):
            return OtherCluster(cluster)
        record_line = find_first_record(reply.raw.data)
        if self._is_from_another_node(reply, record_line):
            return Invalid("no_own_entry")

        member = self._table.get(peer)
        record = self._read_own_record(reply, record_line)
        entry = record.entry if record else decoded.newest_entry(peer, member.entry if member else None)
        if member is None and (entry is None or decoded.mostly_rejected):
            reason = "no_own_entry" if entry is None else "rejected_lines"
            return Invalid(reason, self._explain_rejection(reply, has_entry=entry is not None))
        if peer in self._membership.tombstones.misbehaving and self._relays_forgery(reply):
            return Invalid("forged_word")
        if entry is None:
            # A member's `#same` proves that it is alive. So does its own garbage, which earns a strike.
            is_alive = SAME in decoded.messages or self._is_own_garbage(reply) or _names_itself(peer, decoded)
            if not is_alive or member is None:
                return Invalid("no_own_entry")
            return self._check_binding(reply, member.record) or Answered(None, None)
        if record is None and member is not None and member.line in decoded.seen:
            record = member.record  # a native peer's record line was truncated or dropped

        if record is not None and self._has_left_since(record, reply.request):
            return self._check_binding(reply, record) or Obsolete()
        if self._may_be_reused(reply, record) and (outcome := self._check_affiliation(reply, record)):
            return outcome
        is_leaving = record is not None and record.is_leaving
        if is_leaving and (member is None or self._membership.hosts.is_other_host(peer, record)):
            return NotAdmitted(LEFT, entry, record)
        if member is None and (problem := self._membership.admission_problem(peer)):
            return NotAdmitted(problem, entry, record)
        accepted = Leaving(record) if record is not None and is_leaving else Answered(entry, record)
        return self._check_binding(reply, record) or accepted

    def _is_own_garbage(self, reply: _Reply) -> bool:
        """Return whether the reply is garbage that counts as a member's own, whatever its stream carries.

        A web server may answer at the IP of a lost host. So garbage from a member with a key is only a failed
        probe if it answers `#ask` or follows a failure. A legacy peer can lie with nothing but garbage.
        """
        member = self._table.get(reply.peer)
        if member is None or not reply.decoded.mostly_rejected or member.protocol is PeerProtocol.UNCONFIRMED:
            return False
        return member.protocol is PeerProtocol.LEGACY or not reply.request.payload.startswith(ASK)

    def _relays_forgery(self, reply: _Reply) -> bool:
        """Return whether the reply has a forged record. This verifies every new record, which is slow."""
        records = filter(None, map(parse_record, reply.decoded.messages))
        invalid = (each for each in records if not self._local.verify(each.line, each.key))
        return any(
            self._local.is_forged(each.line, each.key) for each in invalid if each.address != reply.peer
        )

    def _check_binding(self, reply: _Reply, record: Record | None) -> Outcome | None:
        """Return the outcome if the peer's own description contradicts the reply's certificate, or None."""
        binding = reply.raw.binding
        if record is None:  # it claims nothing, and the record may just have been cut off
            return None if bindings.may_accept(None, binding) else Invalid("no_own_entry")
        is_contradicted = not bindings.may_accept(record, binding) or any(
            not bindings.may_accept(each, binding) and self._local.verify(each.line, each.key)
            for each in bindings.find_withheld_records(record, reply.request.probes)
        )
        return Contradicting(record) if is_contradicted else None

    def _is_obsolete(self, peer: Address, request: OpenRequest) -> bool:
        """Return whether the peer got a tombstone during the request.

        Retries, joins and `connect` still count, unless the peer is blocked.
        """
        state = self._membership.state_of(peer)
        expects_tombstone = request.purpose.is_operator_requested or request.purpose is RequestPurpose.RETRY
        return state is MemberState.BLOCKED or (state in TOMBSTONES and not expects_tombstone)

    def _has_left_since(self, record: Record, request: OpenRequest) -> bool:
        """Return whether the process that replied with `record` has left while the reply was on its way."""
        tombstone = self._membership.tombstones.get(record.address)
        leave = tombstone.leave_record if tombstone and tombstone.since >= request.began else None
        return leave is not None and leave.key == record.key and leave.supersedes(record)

    def _is_from_another_node(self, reply: _Reply, record_line: bytes | None) -> bool:
        """Return whether another node sent the reply, as happens behind a port forwarder or after a failover.

        A native node sends its own record before any other. A table of entries does not show its sender, but
        if it has a native peer's last or an older entry anywhere but at the top, that entry is only relayed.
        """
        if record_line is not None:
            return not record_line.startswith(_record_prefix(reply.peer))
        known = self._membership.last_record_of(reply.peer)
        if known is None:
            return False
        entry = reply.decoded.newest_entry(reply.peer, known.entry)
        if entry is None or entry.supersedes(known.entry):
            return False
        return not reply.raw.data.removeprefix(self._table.header).startswith(entry.line)

    def _read_own_record(self, reply: _Reply, line: bytes | None) -> Record | None:
        """Return the peer's own record `line`, if it is valid. Report an invalid one.

        A record from the future admits no node. But a member stays one if its clock runs ahead, and must not
        be listed with an outdated record.
        """
        if line is None:
            return None
        known = self._table.record_of(reply.peer)
        if known is not None and known.line == line:
            return known
        record = parse_record(line)
        if record is not None and known is None and self._merger.is_from_future(record, reply.now):
            return None
        if record is not None and self._local.verify(record.line, record.key):
            self._rejected_records.pop(reply.peer, None)
            return record
        problem = describe_malformed_record(line) if record is None else "the signature is invalid"
        reported, limit = self._rejected_records.get(reply.peer, ("", CauseLimit()))
        if problem != reported and limit.try_report(reply.now.mono):
            put_bounded(self._rejected_records, reply.peer, (problem, limit), _MAX_REJECTED_RECORDS)
            reply.merged.events.append(ev.RecordRejected(reply.peer, problem))
        return None

    def _may_be_reused(self, reply: _Reply, record: Record | None) -> bool:
        """Return whether the peer has an unexplained key, at an address that the operator has not named."""
        settings = self._settings.current
        if reply.request.purpose.is_operator_requested or str(reply.peer) in settings.node.join:
            return False
        if identifies_cluster(settings):
            return False
        # With hearsay, anybody may have replaced a live member's key, so a different one means nothing.
        if settings.gossip.trust == "hearsay" and reply.peer in self._table:
            return False
        return has_unexplained_key(self._membership, reply.peer, record, reply.request.probes)

    def _check_affiliation(self, reply: _Reply, record: Record | None) -> Outcome | None:
        """Return the outcome unless a peer with an unexplained key shows that it belongs to this cluster."""
        membership = self._membership
        # A probe stops reading after the record, and the replies to `#ask` and `#pull` omit members.
        if reply.raw.end is ReplyEnd.ENOUGH or (reply.request.payload and record is not None):
            return NeedsTable()
        rules = build_entry_rules(self._settings.current, reply.peer, reply.now)
        listed = list_other_nodes(reply.peer, reply.decoded.seen, rules)
        if lists_this_cluster(membership, listed):
            return None
        if not all(entry.address in membership.restored for entry in listed):
            return Invalid(ADDRESS_REUSED)
        if reply.peer not in membership.tombstones.seeds and may_be_joining(record, reply.now.wall):
            return MayBeJoining()
        if not is_former_host(membership, reply.peer, record, reply.request.probes):
            return Invalid(ADDRESS_REUSED)
        return None

    def _explain_rejection(self, reply: _Reply, *, has_entry: bool) -> str | None:
        """Return why a candidate's own record or entry was rejected, for the operator, or None."""
        for record in map(parse_record, reply.decoded.messages):
            if record and record.address == reply.peer and self._merger.is_from_future(record, reply.now):
                return ev.CLOCK_AHEAD
        prefix = f"{reply.peer},".encode("ascii")
        refused = [line for line in reply.decoded.seen if line.startswith(prefix)]
        if refused and not has_entry:
            rules = build_entry_rules(self._settings.current, reply.peer, reply.now)
            return f"its own entry was rejected: {parse_entry(refused[0], rules)}"
        return None

    # One method per outcome: change the membership, close the request, and follow up.

    def _accept(self, reply: _Reply, entry: Entry | None, record: Record | None, out: Output) -> None:
        """Admit or update the peer, and merge what it relays."""
        peer = reply.peer
        now = reply.now
        has_new_key = self._has_new_key(peer, record)
        dials_on_return = record is not None and self._dials_on_return(reply, has_new_key=has_new_key)
        joins_another_group = self._joins_another_group(reply)
        if entry is not None and self._membership.hosts.is_other_host(peer, record):
            reply.merged.events += self._membership.hosts.displace(peer, record, now)
            self._hearsay.throttle_key_changes(peer, now)
        member = self._table.get(peer)
        is_new = member is None
        is_saved = peer in self._membership.restored
        if member is not None:
            self._store_binding(reply, member)
        if entry is not None:
            self._store_own_description(reply, entry, record, out)
        # The record is stored first. Otherwise the reply of a restarted member would confirm its former
        # process, with outdated tags and health.
        if member is not None:
            reply.merged.events += self._membership.handle_probe_success(member, now)
        if entry is not None:
            self._check_claims(reply, entry, record)
        self._merge_relayed_lines(reply, is_accepted=peer in self._table)
        self._observe_convergence(reply)

        member = self._table.get(peer)  # a strike may have banned it
        if member is not None:
            self._measure(member, reply)
            if is_new:
                reply.merged.events += self._membership.hosts.link_predecessors(member, now)
            if reply.raw.end not in TRUNCATING_ENDS and reply.raw.end is not ReplyEnd.ENOUGH:
                reply.merged.events += self._anti_entropy.handle_reply(
                    peer, reply.request, reply.decoded, now
                )
        for (source, _), leave in reply.request.leave_records.items():
            self._merger.merge_relayed_record(leave, source, reply.merged, now)
        key = current.key if (current := self._table.record_of(peer)) else None
        if key is not None:
            self._streams.authenticate(peer, key)
            self._streams.handle_reply(peer, now.mono)
        self._close_reply(reply, out, answered=True)

        is_first_contact = reply.request.purpose.is_operator_requested and not reply.request.payload
        if key is not None and is_first_contact and not self._streams.awaits_first_outbound:
            # The peer is native, so pull the signed records that its table of entries lacks.
            pull = self._anti_entropy.build_pull(now)
            out.effects.append(self._requests.open(peer, RequestPurpose.PROBE, now, pull))
        if peer in self._streams.awaiting_probe and peer in self._table.native_peers:
            self._streams.awaiting_probe.remove(peer)
            self._broadcaster.dial(peer, out, now)
        if key is not None and is_saved and not self._has_met_saved_member:
            # Dial one member from the snapshot. Otherwise all streams may lead to new hosts, which cannot
            # know who left while this node was off.
            self._has_met_saved_member = True
            self._dial_unless_connected(peer, out, now)
        if key is not None and (joins_another_group or dials_on_return):
            self._dial_unless_connected(peer, out, now)
            if joins_another_group or has_new_key:  # with its old key, it has also kept its members
                self._streams.require_stream(peer, now.mono)

    def _has_new_key(self, peer: Address, record: Record | None) -> bool:
        """Return whether the peer's own `record` replaces the key of a current or former member."""
        known = self._membership.last_record_of(peer)
        return known is not None and record is not None and known.key != record.key

    def _dials_on_return(self, reply: _Reply, *, has_new_key: bool) -> bool:
        """Return whether to dial a peer that has restarted or returned. Call this before merging the reply.

        The peer may have forgotten the cluster, and learns of it only from a stream. So a node that finds the
        peer by itself dials it, except while a partition heals and every node finds every member of the other
        side. That one dial may fail. So all other nodes dial a peer that has a new key, with the probability
        with which they pick any member for a stream.
        """
        known = self._membership.lookup(reply.peer)
        if known is None or (isinstance(known, Member) and not has_new_key):
            return False
        is_finder = all(probe.source is None for probe in reply.request.probes)
        if is_finder and not self._membership.is_partition_healing(reply.now.mono):
            return True
        dialled = self._settings.current.streams.dialled
        return has_new_key and self._rng.random() * len(self._table.native_peers) < dialled

    def _joins_another_group(self, reply: _Reply) -> bool:
        """Return whether a seed or the target of `join` lists no known node, and may be dialled.

        A node without members needs no such dial, because the peer is the only one that it can pick.
        """
        if not reply.request.purpose.is_operator_requested or not self._streams.has_room_for_join:
            return False
        return len(self._table) > 0 and not any(line in self._table.lines for line in reply.decoded.seen)

    def _remove_leaver(self, reply: _Reply, record: Record, out: Output) -> None:
        """Replace the member with a tombstone, and pass its leave record on."""
        member = self._table.members[reply.peer]
        reply.merged.events += self._membership.handle_probe_success(member, reply.now)
        self._store_binding(reply, member)
        reply.merged.events += self._membership.handle_leave_record(record, reply.now)
        reply.merged.records.append(record)
        self._check_claims(reply, record.entry, record)
        self._merge_relayed_lines(reply, is_accepted=False)
        self._observe_convergence(reply)
        self._close_reply(reply, out, answered=False, against=LEFT)

    def _ban_contradictor(self, reply: _Reply, record: Record, out: Output) -> None:
        """Ban the peer and notify the neighbours, or count a failed retry if it is banned already.

        Nothing in the reply is merged. The tombstone keeps the last accepted record if the binding permits.
        """
        membership = self._membership
        peer = reply.peer
        merged = reply.merged
        binding = reply.raw.binding
        reason = bindings.CONTRADICTS_CERTIFICATE
        detail = f"its record contradicts its certificate, which binds {binding}"
        certified = record._replace(name=binding.name) if binding and binding.name else record
        if membership.hosts.is_other_host(peer, certified):  # the ban must not erase the former host
            merged.events += membership.hosts.displace(peer, certified, reply.now)
        if membership.state_of(peer) is MemberState.BANNED:
            merged.events += membership.handle_probe_failure(peer, reason, reply.now)
        else:
            last = membership.last_record_of(peer)
            is_permitted = last is not None and bindings.may_accept(last, binding)
            details = (
                Details(entry=last.entry, record=last)
                if last and is_permitted
                else Details(entry=record.entry)
            )
            merged.events.append(ev.RecordRejected(peer, detail))
            merged.events += membership.change_state(peer, Evidence.CONTRADICTION, reply.now, details)
            merged.messages.append(encode_binding_report(peer, bindings.NO_DIGEST))
        if (tombstone := membership.tombstones.get(peer)) is not None:
            tombstone.certification = Certification(binding)
            tombstone.last_failure = reason
        self._close_reply(reply, out, answered=None, against=reason, detail=detail)

    def _refuse_admission(
        self, reply: _Reply, reason: str, entry: Entry, record: Record | None, out: Output
    ) -> None:
        """Count a failure against the candidate or tombstone."""
        reply.merged.events += self._membership.handle_probe_failure(
            reply.peer, reason, reply.now, reply.request.probes
        )
        if record is not None and record.is_leaving:  # this turns a dead tombstone into a leave
            self._merger.merge_relayed_record(record, reply.peer, reply.merged, reply.now)
        self._check_claims(reply, entry, record)
        self._merge_relayed_lines(reply, is_accepted=False)
        self._observe_convergence(reply)
        self._close_reply(reply, out, answered=False, against=reason)

    def _refuse_reply(self, reply: _Reply, reason: str, detail: str | None, out: Output) -> None:
        """Count one failure: against a member after the lines are merged, against any other node before."""
        membership = self._membership
        peer = reply.peer
        request = reply.request
        merged = reply.merged
        if peer in membership.tombstones.seeds:
            sender = parse_record(find_first_record(reply.raw.data) or b"")
            self._join_schedule.observe_sender(peer, sender.address if sender else peer)
        is_newly_reused = reason == ADDRESS_REUSED and peer not in membership.reused_addresses
        if is_newly_reused:
            membership.reused_addresses.add(peer)
            merged.events.append(ev.AddressReused(peer))
        if peer not in self._table:
            merged.events += membership.handle_probe_failure(peer, reason, reply.now, request.probes)
        self._merge_relayed_lines(reply, is_accepted=False)
        if peer in self._table:  # unless a strike for those lines has banned it
            merged.events += membership.handle_probe_failure(peer, reason, reply.now, began=request.began)
        self._observe_convergence(reply)
        self._close_reply(reply, out, answered=False, against=reason, detail=detail)
        if is_newly_reused and self._settings.current.node.join:  # a name in `node.join` may lead there
            out.effects.append(ResolveJoinNames())
        if request.purpose.is_operator_requested and not reply.raw.data:
            # The peer's `gossip.allow` may exclude this node. It cannot tell a silent request from a port
            # monitor's, but refuses a stream with the reason, and then reports this node to its operator.
            self._dial_unless_connected(peer, out, reply.now)

    def _refuse_cluster(self, reply: _Reply, theirs: str, out: Output) -> None:
        """Count a failure, and report the mismatch once a minute per peer, or once for a tombstone."""
        peer = reply.peer
        request = reply.request
        now = reply.now
        settings = self._settings.current
        reason = "cluster_mismatch"
        # Stop reporting at the limit, which only invented addresses would reach.
        is_full = len(self._mismatch_muted_until) >= settings.gossip.max_members
        tombstone = None if request.purpose is RequestPurpose.USER else self._membership.tombstones.get(peer)
        is_routine = tombstone is not None and tombstone.last_failure == reason
        is_news = peer not in self._mismatch_muted_until and not is_full and not is_routine
        if is_news:
            self._mismatch_muted_until[peer] = now.mono + _MISMATCH_REPORT_INTERVAL_S
            reply.merged.events.append(ev.ClusterMismatch(peer, theirs, settings.node.cluster))
        reply.merged.events += self._membership.handle_probe_failure(
            peer, reason, now, request.probes, request.began
        )
        self._note_stranger(reply)
        detail = f"it {describe_cluster_mismatch(theirs, settings.node.cluster)}"
        self._close_reply(reply, out, answered=False, against=reason, detail=detail)
        if is_news and request.purpose.is_operator_requested and _record_prefix(peer) in reply.raw.data:
            # The peer will refuse the stream, but then probes this node and can report the mismatch too.
            self._streams.cancel_awaited_dial(peer, now.mono)
            self._dial_unless_connected(peer, out, now)

    def _note_stranger(self, reply: _Reply) -> None:
        """Note whether another cluster's node is a different host, rather than ours with a mistyped name.

        The record is not verified: it only ends the fallback checks of the address that sent it.
        """
        tombstone = self._membership.tombstones.get(reply.peer)
        _, prefix, rest = reply.raw.data.partition(_record_prefix(reply.peer))
        if tombstone and tombstone.record and (record := parse_record(prefix + rest.partition(b"\n")[0])):
            tombstone.has_stranger = not is_same_host(tombstone.record, record)

    def _fetch_table(self, reply: _Reply, out: Output) -> None:
        """Request the peer's whole table. That request settles the probes of this one."""
        peer = reply.peer
        for probe in reply.request.probes:
            self._membership.queue_probe(probe)
        self._close_reply(reply, out, answered=None)
        purpose = RequestPurpose.RETRY if self._membership.has_tombstone(peer) else RequestPurpose.PROBE
        out.effects.append(replace(self._requests.open(peer, purpose, reply.now), needs_table=True))

    def _count_failure(
        self, peer: Address, request: OpenRequest, failure: RequestFailure, now: Instant
    ) -> list[ev.Event]:
        """Apply a failed request to the peer's state.

        For a member, any request is a probe. For other addresses, a failed `connect` creates a tombstone, and
        a failed request to a seed does not count.
        """
        membership = self._membership
        is_new = membership.lookup(peer) is None and membership.allows(peer)
        if request.purpose is RequestPurpose.USER and is_new:
            return membership.change_state(
                peer, Evidence.CONNECT_FAILURE, now, Details(reason=failure.reason)
            )
        if request.purpose is RequestPurpose.JOIN and peer not in self._table:
            return []
        return membership.handle_probe_failure(
            peer,
            failure.reason,
            now,
            request.probes,
            request.began,
            is_shed=failure.is_shed,
            has_connected=failure.has_connected,
        )

    # Steps that the outcomes share.

    def _store_own_description(self, reply: _Reply, entry: Entry, record: Record | None, out: Output) -> None:
        """Admit the peer with its own entry and record, or update them, and pass a new record on."""
        peer = reply.peer
        has_new_key = record is not None and not self._membership.is_trusted_key(peer, record.key)
        member = self._table.get(peer)
        if member is None:
            sources = (probe.learned_from for probe in reply.request.probes)
            source = next(filter(None, sources), str(reply.request.purpose))
            details = Details(source=source, entry=entry, record=record)
            reply.merged.events += self._membership.hosts.admit(peer, details, reply.now)
            self._store_binding(reply, self._table.members[peer])
            self._hearsay.handle_admission(peer, reply.now)
        elif not self._merger.merge_first_hand(member, entry, record, reply.merged, reply.now):
            return
        if record is not None and has_new_key:
            self._broadcaster.introduce(record, out, reply.now)
        elif record is not None:
            reply.merged.records.append(record)

    def _store_binding(self, reply: _Reply, member: Member) -> None:
        """Store the binding of the reply's certificate. Notify the neighbours if it replaces another."""
        before = member.certification.binding
        has_changed = self._table.set_binding(member, reply.raw.binding)
        binding = reply.raw.binding or UNBOUND
        if has_changed and (binding or before):
            reply.merged.events.append(ev.MemberCertified(member.address, binding.name, dict(binding.tags)))
            if before not in (None, reply.raw.binding):
                reply.merged.messages.append(encode_binding_report(member.address, binding.digest))

    def _measure(self, member: Member, reply: _Reply) -> None:
        """Store the round-trip time and uptime of a member that has replied."""
        request = reply.request
        now = reply.now
        member.last_rtt_s = now.mono - request.began
        if member.record is None:  # a legacy peer's RTT includes waiting for the end of its table
            return
        detector = self._membership.detector
        detector.timeouts.observe_rtt(member.address, request.began, now.mono, reply.raw.connect_s)
        began = Instant(request.began_wall, request.began)
        self._refutations.observe_reply(member, reply.raw.data, began, now)
        if member.uptime is not None:  # a process that has just started has no streams for a refutation yet
            detector.mark_busy(member, member.uptime.started_at)

    def _check_claims(self, reply: _Reply, entry: Entry, record: Record | None) -> None:
        """Settle the reports about a peer that has described itself, and any doubt about its address."""
        self._membership.reused_addresses.discard(reply.peer)
        reply.merged.events += self._hearsay.check_claims(reply.request.probes, entry, record, reply.now)

    def _merge_relayed_lines(self, reply: _Reply, *, is_accepted: bool) -> None:
        """Merge what a member, a seed or the target of `connect` relays. Give a strike for garbage."""
        peer = reply.peer
        if is_accepted or (reply.request.purpose.is_operator_requested and self._membership.allows(peer)):
            reply.merged.is_round_pull = reply.request.purpose is RequestPurpose.ROUND
            self._merger.merge_reply_lines(peer, reply.decoded, reply.merged, reply.now)
        is_confirmed = reply.decoded.mostly_rejected and self._streams.has_garbled(peer)
        if self._is_own_garbage(reply) or (is_confirmed and not self._membership.has_tombstone(peer)):
            reply.merged.events += self._hearsay.strike(peer, "rejected_lines", reply.now)
            if peer in self._table.native_peers and not is_confirmed:
                self._membership.schedule_probe(peer, reply.now)  # another program may have its address

    def _observe_convergence(self, reply: _Reply) -> None:
        """Track any state change that the reply brought, and whether the peer has the latest one."""
        self._convergence.observe_events(reply.merged.events, reply.now)
        self._convergence.observe_reply(
            reply.peer,
            reply.decoded.seen,
            reply.now,
            is_full_table=not reply.request.payload and reply.raw.end not in TRUNCATING_ENDS,
            is_same=SAME in reply.decoded.messages,
        )

    def _close_reply(
        self,
        reply: _Reply,
        out: Output,
        *,
        answered: bool | None,
        against: str | None = None,
        detail: str | None = None,
    ) -> None:
        """Close the request, and broadcast what it yielded. `against` is why the peer did not qualify."""
        data = reply.raw.data
        decoded = reply.decoded
        merged = reply.merged
        is_truncated = reply.raw.end is ReplyEnd.MAX_BYTES or decoded.skipped_messages > 0
        if is_truncated and reply.peer in self._table.native_peers:
            self._anti_entropy.observe_truncation(reply.peer)
        message_count = data.count(b"\n#") + data.startswith(b"#")
        finished = ev.PullFinished(
            peer=reply.peer,
            purpose=reply.request.purpose,
            duration_ms=round(1000 * (reply.now.mono - reply.request.began), 3),
            bytes=len(data),
            lines=decoded.lines,
            taken=sum(isinstance(event, _ACCEPTANCE_EVENTS) for event in merged.events),
            rejected=decoded.rejected,
            end=reply.raw.end,
            sample=decoded.sample,
            entries=max(0, decoded.lines - sum(decoded.rejected.values()) - message_count),
            against=against,
            detail=detail,
        )
        out.events += merged.events
        self._close(finished, out, reply.now, answered=answered)
        self._broadcaster.forward(merged.records, merged.messages, out, reply.now)

    def _close(
        self, finished: ev.PullFinished | ev.PullFailed, out: Output, now: Instant, *, answered: bool | None
    ) -> None:
        """Close a request and report its end, before its other events. `answered` is None if inconclusive."""
        self._requests.close(finished.peer, now, answered=answered)
        out.finished = finished
        out.events = [finished, *out.events, *self._join_schedule.handle_pull_result(finished, now.mono)]

    def _dial_unless_connected(self, peer: Address, out: Output, now: Instant) -> None:
        if not self._streams.has_peer(peer):
            self._broadcaster.dial(peer, out, now)

    def _settle_streams(self, peer: Address, now: Instant) -> None:
        """After any request: give up a dial that it did not justify, and verify the client of a stream."""
        if peer not in self._requests:
            self._streams.cancel_awaited_dial(peer, now.mono)
        # Keep probing an unverified node while its stream is open: its port may become reachable soon.
        since = self._streams.inbound_since(peer)
        if since is not None and self._membership.lookup(peer) is None:
            wait_s = min(self._settings.current.gossip.tick_s, max(_MIN_REPROBE_S, now.mono - since))
            self._membership.queue_probe(PendingProbe(peer, None, ProbeReason.INBOUND, now.mono + wait_s))


def _record_prefix(peer: Address) -> bytes:
    """Return how the peer's own record line begins."""
    return b"%s%s " % (RECORD_PREFIX, str(peer).encode("ascii"))


def _names_itself(peer: Address, decoded: DecodedReply) -> bool:
    """Return whether a reply has a line about the peer, even a rejected one.

    This distinguishes a peer with a wrong clock from another program, such as a proxy, at its address.
    """
    prefixes = (f"{peer},".encode("ascii"), _record_prefix(peer))
    return any(line.startswith(prefixes) for line in decoded.seen)
