"""What this node answers to others, and what their answers and news do here.

Every answer has the same form, lines (PROTOCOL.md): the peer's own entry or word is what it says in person,
the rest is what others said. An answer to `#pull` may be one line, `#same`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from random import Random

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.detection.indirect_probe import IndirectProbes
from gossip.core.dissemination.requests import OpenRequest
from gossip.core.dissemination.streams import Stream, StreamOverlay
from gossip.core.effects import BufferedReply, Instant, ReplyStep, RequestPurpose
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.merge import RecordMerger, RecordOutcome
from gossip.core.membership.table import MemberTable
from gossip.core.membership.tombstones import LEFT
from gossip.core.settings import LiveSettings
from gossip.core.user_messages import EVENT_PREFIX, UserMessage, UserMessages
from gossip.core.views.convergence import ConvergenceTracker
from gossip.core.views.inspection import LineIterator, TableInspection, inspect_table
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import DecodedReply, EntryRules, decode_reply, parse_entry
from gossip.core.wire.messages import (
    ASK,
    SAME,
    Digest,
    describe_cluster_mismatch,
    encode_pull,
    encode_suspect,
    parse_cluster_name,
    parse_pull,
    parse_suspect,
)
from gossip.core.wire.record import RECORD_PREFIX, Record, parse_record
from gossip.core.wire.reply import TRUNCATING_ENDS, RawReply, ReplyEnd, RequestFailure

_MAX_SUSPECTS_PER_REPLY = 64
_MAX_JOINED_REPLY_BYTES = 65_536
_MISMATCH_REPORT_INTERVAL_S = 60.0
_REFUTATIONS_PER_PEER = 3  # in `attention.distrust_s`
_MESSAGES_PER_ENTRY = 2  # that are read of one answer: a newcomer learns of all members by their words
_ACCEPTANCE_EVENTS = (
    ev.MemberAdded,
    ev.MemberRejoined,
    ev.StateChanged,
    ev.EntryRefreshed,
    ev.MemberDescribed,
)


class MergeResult(Struct):
    """What came of an answer or of news, and what follows."""

    events: list[ev.Event] = []
    updates: list[Record] = []  # to be passed on, as are `messages`
    messages: list[UserMessage] = []
    new_key_record: Record | None = None  # a word of the peer under a key that is new here
    has_forgery: bool = False  # the peer delivered something that nobody signed
    # Of a call:
    finished: ev.PullFinished | ev.PullFailed | None = None
    answered: bool | None = None  # None if the peer is not to blame
    rejection: str | None = None  # why the peer is no member,
    detail: str | None = None  # and what explains that
    is_first_contact: bool = (
        False  # the peer is one of ours, as the first call to it has shown, which said nothing
    )
    needs_stream: bool = False  # that would tell it who there is, or why it is refused

    def add(self, heard: RecordOutcome, word: Record | None) -> None:
        self.events += heard.events
        self.has_forgery = self.has_forgery or heard.is_forged
        if heard.has_new_key:
            self.new_key_record = word
        elif heard.should_forward and word is not None:
            self.updates.append(word)


class MessageHandlers(Struct, eq=False):
    """Answers from what the node believes, and holds what is heard against that."""

    _settings: LiveSettings
    _rng: Random
    _membership: Membership
    _table: MemberTable
    _merger: RecordMerger
    _hearsay: HearsayVerifier
    _local: LocalNode
    _messages: UserMessages
    _streams: StreamOverlay
    _indirect_probes: IndirectProbes
    convergence: ConvergenceTracker
    # A peer that knows more than was read of its answer, and how many members there were then.
    truncated_peer: tuple[Address, int] | None = None
    _refuted_this_round: bool = False
    _refutation_times: dict[Address, list[float]] = {}  # when, by who held what was refuted
    _mismatch_muted_until: dict[Address, float] = {}

    # What callers get.

    def build_pull(self, now: Instant) -> bytes:
        return encode_pull(self._table.digests, self._messages.bucket_digests(now))

    def reply_to(self, caller: str, request: bytes, now: Instant) -> bytes | Iterator[ReplyStep]:
        """Return what a caller (its IP) gets for its first line, b"" if it said nothing."""
        if request.split(b" ")[0] == ASK:  # somebody doubts that this node lives
            return self._table.encode_local_record() + self._indirect_probes.ack_for_request(request, now)
        theirs = parse_pull(request)
        return self._table.serve(caller, now.mono) if theirs is None else self._reply_to_pull(theirs, now)

    def is_in_sync(self, request: bytes, now: Instant) -> bool:
        theirs = parse_pull(request)
        return theirs is not None and not any(self._find_differences(theirs, now))

    def _find_differences(self, theirs: Digest, now: Instant) -> tuple[set[int], Sequence[bytes]]:
        events = self._messages.events_in_buckets(
            _differing_buckets(self._messages.bucket_digests(now), theirs.events), now
        )
        return _differing_buckets(self._table.digests, theirs.members), events

    def _reply_to_pull(self, theirs: Digest, now: Instant) -> bytes | Iterator[ReplyStep]:
        table, membership = self._table, self._membership
        differing, events = self._find_differences(theirs, now)
        if not differing and not events:
            return table.header + SAME + b"\n"
        suspects = [*membership.detector.suspects(), *membership.tombstones.former_members()][
            -_MAX_SUSPECTS_PER_REPLY:
        ]
        said = [table.encode_local_record(), *table.encode_buckets(differing)]
        said += [encode_suspect(suspect) + b"\n" for suspect in suspects]
        said += events
        # Callers that read slowly hold a long answer for a while. They share its pieces.
        return b"".join(said) if sum(map(len, said)) <= _MAX_JOINED_REPLY_BYTES else BufferedReply(said)

    # What is heard.

    def begin_round(self, now: Instant) -> None:
        self._refuted_this_round = False
        since = now.mono - self._settings.current.attention.distrust_s
        self._refutation_times = {
            peer: times for peer, times in self._refutation_times.items() if times[-1] > since
        }
        self._mismatch_muted_until = {
            peer: until for peer, until in self._mismatch_muted_until.items() if until > now.mono
        }

    def handle_reply(self, peer: Address, call: OpenRequest, pulled: RawReply, now: Instant) -> MergeResult:
        decoded, judged = self._decode(peer, pulled, now), MergeResult()
        theirs = parse_cluster_name(pulled.data)
        if self._is_late(peer, call):
            pass
        elif pulled.data and theirs != self._settings.current.node.cluster:
            self._refuse_cluster(peer, call, pulled, theirs, judged, now)
        else:
            self._merge_reply(peer, call, pulled, decoded, judged, now)
        if (
            pulled.end is ReplyEnd.MAX_BYTES or decoded.skipped_messages
        ) and peer in self._table.native_peers:
            self.truncated_peer = (peer, len(self._table))
        directives = pulled.data.count(b"\n#") + pulled.data.startswith(b"#")
        judged.answered = judged.rejection is None
        judged.finished = ev.PullFinished(
            peer=peer,
            purpose=call.purpose,
            duration_ms=round(1000 * (now.mono - call.began), 3),
            bytes=len(pulled.data),
            lines=decoded.lines,
            taken=sum(isinstance(event, _ACCEPTANCE_EVENTS) for event in judged.events),
            rejected=decoded.rejected,
            end=pulled.end,
            sample=decoded.sample,
            entries=max(0, decoded.lines - sum(decoded.rejected.values()) - directives),
            against=judged.rejection,
            detail=judged.detail,
        )
        return judged

    def handle_failure(
        self, peer: Address, call: OpenRequest, failure: RequestFailure, now: Instant
    ) -> MergeResult:
        membership, reason, judged = self._membership, failure.reason, MergeResult()
        took_s = now.mono - call.began
        # A time-out that comes late says that this process stood still, not its peer.
        is_ours = failure.is_local or (
            reason == "timeout" and membership.detector.observe_timer_lag(took_s - call.timeout_s, now.mono)
        )
        if not is_ours and not self._is_late(peer, call):
            judged.answered = False
            is_new = peer not in membership.tombstones and membership.allows(peer)
            if call.purpose is RequestPurpose.USER and is_new:
                judged.events = membership.add_tombstone(peer, reason, now)
            elif call.purpose is not RequestPurpose.JOIN or peer in self._table:
                judged.events = membership.handle_probe_failure(peer, reason, now, call.probes, call.began)
        ended = call.purpose, round(1000 * took_s, 3), failure.received, reason
        tries = membership.detector.failed_probes(peer)
        judged.finished = ev.PullFailed(peer, *ended, tries, failure.detail)
        return judged

    def _is_late(self, peer: Address, call: OpenRequest) -> bool:
        """Tell whether a peer was taken off the table while this call was open: only a retry counts now."""
        gone, may_be_gone = (
            self._membership.tombstones,
            call.purpose.is_operator_requested or call.purpose is RequestPurpose.RETRY,
        )
        return gone.is_blocked(peer) or (peer in gone and not may_be_gone)

    def handle_stream_lines(self, stream: Stream, lines: Sequence[bytes], now: Instant) -> MergeResult:
        """Judge lines that came on a stream: of each member the newest word, up to a forged one.

        Only a peer that this node dialled leads to calls, by suspicions and by words under unknown keys.
        Else a liar that dials everybody could make all call one address. Others bring words that keys prove.
        """
        judged, source = MergeResult(), stream.peer
        newest: dict[tuple[Address, bytes], Record] = {}  # the others are not worth the check of a signature
        for line in lines:
            if line in self._table.lines:
                self.convergence.observe_line(source, line, now)
            elif line.startswith(RECORD_PREFIX):
                word = parse_record(line)
                if word is not None and (
                    stream.is_outbound or self._merger.is_trusted_key(word.address, word.key)
                ):
                    before = newest.get((word.address, word.key))
                    if before is None or word.supersedes(before):
                        newest[word.address, word.key] = word
            elif line.startswith(EVENT_PREFIX) or stream.is_outbound:
                self._handle_event_or_suspicion(line, source, judged, now)
        for word in newest.values():
            self._merge_record(word, source, judged, now)
        self.convergence.observe_events(judged.events, now)
        for word in judged.updates:
            self.convergence.observe_line(source, word.line, now)
        return judged

    def inspect(
        self, peer: Address, pulled: RawReply, now: Instant, each: LineIterator = iter
    ) -> TableInspection:
        """Tell line by line what this node makes of a peer's table. `each` yields the lines, with pauses."""
        own, known, rules = self._table.local_record.address, self._table.lines, self._rules(peer, now)
        max_lines, cluster = self._settings.current.pull.max_lines, self._settings.current.node.cluster
        return inspect_table(pulled, peer, own, known, rules, max_lines, self._verify, cluster, each)

    # What a peer answers.

    def _decode(self, peer: Address, pulled: RawReply, now: Instant) -> DecodedReply:
        limits, rules = self._settings.current.pull, self._rules(peer, now)
        decoded = decode_reply(pulled, self._table.lines, rules, limits.max_lines, limits.max_new_lines, peer)
        first, rest = decoded.messages[:2], decoded.messages[2:]  # its cluster and own word come first
        most = _MESSAGES_PER_ENTRY * limits.max_new_lines
        if len(rest) > most:
            # Any of them, as a peer may know many that never answer this node. The others come again.
            decoded.messages = first + self._rng.sample(rest, most)
            decoded.skipped_messages = len(rest) - most
        return decoded

    def _rules(self, peer: Address, now: Instant) -> EntryRules:
        latest = now.wall + self._settings.current.gossip.max_clock_skew_s
        return EntryRules(self._settings.current.pull.max_line_bytes, latest, peer.is_loopback)

    def _refuse_cluster(
        self,
        peer: Address,
        call: OpenRequest,
        pulled: RawReply,
        theirs: str,
        judged: MergeResult,
        now: Instant,
    ) -> None:
        ours = self._settings.current.node.cluster
        judged.rejection, judged.detail = "cluster_mismatch", f"it {describe_cluster_mismatch(theirs, ours)}"
        # Beyond the bound nothing is told: somebody makes up addresses.
        is_full = len(self._mismatch_muted_until) >= self._settings.current.gossip.max_members
        if peer not in self._mismatch_muted_until and not is_full:
            self._mismatch_muted_until[peer] = now.mono + _MISMATCH_REPORT_INTERVAL_S
            judged.events.append(ev.ClusterMismatch(peer, theirs, ours))
            # It refuses the stream, but then asks this node, and can tell its own user what is wrong.
            is_ours = RECORD_PREFIX + str(peer).encode("ascii") + b" " in pulled.data
            judged.needs_stream = call.purpose.is_operator_requested and is_ours
        judged.events += self._membership.handle_probe_failure(
            peer, judged.rejection, now, call.probes, call.began
        )

    def _merge_reply(
        self,
        peer: Address,
        call: OpenRequest,
        pulled: RawReply,
        decoded: DecodedReply,
        judged: MergeResult,
        now: Instant,
    ) -> None:
        membership, reunites = self._membership, self._membership.is_partition_healing(now.mono)
        self._merge_first_hand(peer, call, decoded, judged, now)
        if peer in self._table or (call.purpose.is_operator_requested and membership.allows(peer)):
            self._merge_third_party(peer, decoded, judged, now)
        if decoded.mostly_rejected:
            judged.events += self._hearsay.strike(peer, "rejected_lines", now)
        if judged.rejection is not None and peer in self._table:  # something else answered in its place
            judged.events += membership.handle_probe_failure(
                peer, judged.rejection, now, call.probes, call.began
            )
        self.convergence.observe_events(judged.events, now)
        is_whole, is_same = not call.payload and pulled.end not in TRUNCATING_ENDS, SAME in decoded.messages
        self.convergence.observe_reply(peer, decoded.seen, now, is_full_table=is_whole, is_same=is_same)
        member = self._table.get(peer)
        if member is None:
            return
        member.last_rtt_s = now.mono - call.began
        if member.record is not None:  # others make a caller wait for the end of their table
            membership.detector.timeouts.observe_rtt(peer, call.began, now.mono)
            self._streams.authenticate(peer, member.record.key)
            judged.is_first_contact = (
                call.purpose.is_operator_requested and judged.rejection is None and not call.payload
            )
            # It has restarted, and may know nobody. This node found that out, as few others do.
            is_back = any(isinstance(each, ev.MemberRejoined | ev.KeyChanged) for each in judged.events)
            is_found = is_back and all(claim.source is None for claim in call.probes)
            judged.needs_stream = is_found and not reunites

    def _merge_first_hand(
        self, peer: Address, call: OpenRequest, decoded: DecodedReply, judged: MergeResult, now: Instant
    ) -> None:
        """Take what a peer says of itself, or note why it is no member."""
        membership, member = self._membership, self._table.get(peer)
        word = self._find_own_record(peer, decoded, now)
        entry = word.entry if word else decoded.newest_entry(peer, member.entry if member else None)
        is_rubbish = decoded.mostly_rejected  # which earns it a strike: it lives
        if member is not None and entry is None and not (is_rubbish or _names_itself(peer, decoded)):
            judged.rejection = "no_own_entry"
            return
        judged.events += membership.handle_probe_success(peer, now)
        if entry is None or (member is None and is_rubbish):
            if member is None:
                judged.rejection = "no_own_entry" if entry is None else "rejected_lines"
                begin = f"{peer},".encode("ascii")
                refused = [line for line in decoded.seen if line.startswith(begin)]
                if refused and entry is None:
                    why = parse_entry(refused[0], self._rules(peer, now))
                    judged.detail = f"its own entry is refused: {why}"
                words = map(parse_record, decoded.messages)
                if any(
                    said and said.address == peer and self._merger.is_from_future(said, now) for said in words
                ):
                    judged.detail = "its clock is ahead of this one"
                judged.events += membership.handle_probe_failure(peer, judged.rejection, now, call.probes)
            return
        if word is None and member is not None and member.record is not None and member.line in decoded.seen:
            word = member.record  # a line that was cut off or dropped: the peer is still one of ours
        source = next((claim.learned_from for claim in call.probes if claim.learned_from), str(call.purpose))
        judged.add(self._merger.merge_first_hand(entry, word, source, now), word)
        judged.events += self._hearsay.check_claims(call.probes, entry, word, now)
        if word is not None and word.is_leaving:
            judged.rejection = LEFT
        elif peer not in self._table:
            judged.rejection = membership.admission_problem(peer)

    def _find_own_record(self, peer: Address, decoded: DecodedReply, now: Instant) -> Record | None:
        """Return the word of a peer in its own answer, if it signed it and its clock is not too far ahead."""
        member = self._table.get(peer)
        if member is not None and member.record is not None and member.record.line in decoded.seen:
            return member.record
        words = (parse_record(line) for line in decoded.messages)
        said = next((word for word in words if word is not None and word.address == peer), None)
        return said if said and not self._merger.is_from_future(said, now) and self._verify(said) else None

    def _verify(self, word: Record) -> bool:
        return self._local.verify(word.line, word.key)

    # What it says of others.

    def _merge_third_party(
        self, peer: Address, decoded: DecodedReply, judged: MergeResult, now: Instant
    ) -> None:
        heard = {peer}  # an honest peer has one word of each member
        for line in decoded.messages:
            word = parse_record(line)
            if word is None:
                self._handle_event_or_suspicion(line, peer, judged, now)
            elif word.address not in heard:
                heard.add(word.address)
                self._merge_record(word, peer, judged, now)
        for entry in decoded.entries:
            if entry.address == self._table.local_record.address:
                self._refute_entry(entry, peer, judged, now)
            elif entry.address != peer:
                judged.events += self._merger.merge_relayed_entry(entry, peer, now)
        if judged.has_forgery:
            judged.events += self._hearsay.strike(peer, "forged_word", now)

    def _merge_record(self, word: Record, source: Address, judged: MergeResult, now: Instant) -> None:
        own = self._local.record
        means_another_machine = word.address.is_loopback and not source.is_loopback
        if judged.has_forgery or means_another_machine:
            return
        if word.address != own.address:
            judged.add(self._merger.merge_relayed_record(word, source, now), word)
        elif word.key == own.key and word.supersedes(own) and self._verify(word):
            # This node has forgotten what it said: its data folder is a restored backup.
            judged.updates.append(self._announce_after(word.incarnation_ms, now))

    def _handle_event_or_suspicion(
        self, line: bytes, source: Address, judged: MergeResult, now: Instant
    ) -> None:
        """Take a user event or a suspicion, unless the peer has shown that it lies."""
        if judged.has_forgery:
            return
        if not line.startswith(EVENT_PREFIX):
            suspect = parse_suspect(line)
            if suspect is not None and suspect != source:
                judged.events += self._membership.handle_peer_suspicion(suspect, source, now)
            return
        message = self._messages.receive(line, now)
        if message == "forged":
            judged.has_forgery = True
        elif isinstance(message, UserMessage):
            judged.messages.append(message)
            if self._messages.should_deliver(message, now):
                kind = ev.AlertNoticeReceived if message.is_internal else ev.UserEventReceived
                judged.events.append(kind(message.sender, message.name, message.text))

    def _refute_entry(self, seen: Entry, peer: Address, judged: MergeResult, now: Instant) -> None:
        """Say a word that beats what a peer holds for this node, at most once a round.

        A liar must not drive this node's time on, where others reject it as of the future: it stays within
        half the skew that they allow, and no one peer leads to it more than a few times in a while.
        """
        own, member = self._local, self._table.get(peer)
        if not seen.supersedes(own.record.entry):
            return
        if member is not None and member.record is not None:
            # Pygossip's nodes only pass such lines on.
            self._hearsay.reputation.note_contradiction(peer, now.mono)
        times = self._refutation_times.get(peer, [])
        too_far = 1000 * (seen.timestamp + 1) > own.max_incarnation_ms(now)
        if self._refuted_this_round or too_far or len(times) >= _REFUTATIONS_PER_PEER:
            return
        self._refutation_times[peer] = [*times, now.mono]
        self._refuted_this_round = True
        word = self._announce_after(1000 * (seen.timestamp + 1), now)
        judged.updates.append(word)
        judged.events.append(ev.OwnEntryRefuted(peer, seen.timestamp, seen.state, word.entry.timestamp))

    def _announce_after(self, seen_ms: int, now: Instant) -> Record:
        word = self._local.refute(seen_ms, now)
        self._table.set_local_record(word)
        return word


def _names_itself(peer: Address, decoded: DecodedReply) -> bool:
    """Tell whether an answer is the peer's own, though its clock may be wrong, and not that of a proxy."""
    own = (f"{peer},".encode("ascii"), b"%s%s " % (RECORD_PREFIX, str(peer).encode("ascii")))
    return SAME in decoded.messages or any(line.startswith(own) for line in decoded.seen)


def _differing_buckets(ours: Sequence[int], theirs: Sequence[int]) -> set[int]:
    """Return the parts whose digests differ; no digests stand for nothing in any part."""
    pairs = zip_longest(ours, theirs, fillvalue=0)
    return {at for at, (one, other) in enumerate(pairs) if one != other}
