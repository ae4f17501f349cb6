"""The merge rules: which lines from a peer may change the member table.

The trust rule (PROTOCOL.md, section 3): a fact about a node is accepted only from that node, either
first-hand (in a reply from its own address) or signed with the key that it presented first-hand. Among the
records of one key, the highest incarnation wins, so the order of arrival does not matter. Any other report at
most triggers a probe (`membership/hearsay.py`). False data about this node is refuted.

A record must also agree with its member's certificate (`membership/bindings.py`).

With `gossip.trust = "hearsay"`, the newest entry for a member wins from any source, as in Pygossip.
"""

from collections.abc import Sequence

from msgspec import Struct

from gossip.core import events as ev
from gossip.core.dissemination.streams import Stream
from gossip.core.effects import Instant
from gossip.core.host import DisplacedHost, has_restarted
from gossip.core.legacy import RefutationLimit
from gossip.core.membership.bindings import may_accept, may_accept_relayed
from gossip.core.membership.descriptions import record_name
from gossip.core.membership.hearsay import HearsayVerifier
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.local_node import LocalNode
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.peers import Member, Tombstone
from gossip.core.settings import LiveSettings
from gossip.core.states import Cause, Evidence, MemberState, PeerProtocol
from gossip.core.user_messages import EVENT_PREFIX, UserMessage, UserMessages
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import DecodedReply
from gossip.core.wire.messages import parse_audit, parse_binding_report, parse_suspect
from gossip.core.wire.record import RECORD_PREFIX, Record, parse_record


class Merged(Struct):
    """What merging the lines of one reply or stream read has produced so far."""

    events: list[ev.Event] = []
    records: list[Record] = []  # accepted records, to broadcast
    messages: list[bytes] = []  # new user events and `#binding` lines, to broadcast
    leave_records: list[Record] = []  # all that a stream has delivered, verified or not
    has_forgery: bool = False  # a signature was invalid, and not merely disputed; later lines are skipped
    is_round_pull: bool = False  # the lines are from the member that this node picked for its round


class RecordMerger:
    """Apply the trust rule to incoming lines. The `merge_*` methods add their results to a `Merged`."""

    def __init__(
        self,
        settings: LiveSettings,
        membership: Membership,
        hearsay: HearsayVerifier,
        local: LocalNode,
        messages: UserMessages,
    ) -> None:
        self._settings = settings
        self._membership = membership
        self._table = membership.table
        self._hearsay = hearsay
        self._local = local
        self._messages = messages
        self.refutations = RefutationLimit(settings)

    # First-hand reports.

    def merge_first_hand(
        self, member: Member, entry: Entry, record: Record | None, merged: Merged, now: Instant
    ) -> bool:
        """Store a member's own entry and verified record, from a reply. Return whether they are news.

        Without a record, the member loses its trusted key and becomes a legacy peer. The caller passes a new
        record on, and has stored the binding from the same reply.
        """
        current = member.record
        if record is not None:
            self._table.set_protocol(member, PeerProtocol.NATIVE)
        if record is not None and current is not None:
            if current.key != record.key:
                merged.events.append(ev.KeyChanged(member.address))
                self._hearsay.throttle_key_changes(member.address, now)
            elif current.supersedes(record) and may_accept(current, member.certification.binding):
                return False  # it lost its latest incarnation; its next pull from here will correct that
        if (entry, record) == (member.entry, current):
            return False
        merged.events += self._update_member(member, entry, record, None, now)
        return True

    def handle_inbound_contact(self, client: Address, now: Instant) -> list[ev.Event]:
        """Queue a probe of a node that opened a stream from its own IP, unless it is blocked."""
        membership = self._membership
        tombstone = membership.tombstones.get(client)
        if tombstone is None:
            if not membership.queue_probe(PendingProbe(client, None, ProbeReason.INBOUND, now.mono)):
                return []
            if client in self._table:  # it stays a member, while another node may have its address
                return [ev.CandidateDiscovered(client, "caller")]
            return membership.handle_report(client, "caller", now)
        if tombstone.state is MemberState.BANNED:  # it may have stopped lying
            due = max(now.mono, tombstone.early_retry_from)
            membership.queue_probe(PendingProbe(client, None, ProbeReason.RETRY, due))
        elif tombstone.state is not MemberState.BLOCKED:
            # With a record, the probe needs no legacy budget, for which thousands of retries may be waiting.
            # That budget still limits a client that keeps dialling.
            record = tombstone.record if now.mono >= tombstone.early_retry_from else None
            membership.queue_probe(PendingProbe(client, None, ProbeReason.RETRY, now.mono, record=record))
        return []

    def _revive_client(self, stream: Stream, lines: Sequence[bytes], now: Instant) -> list[ev.Event]:
        """Revive a lost member that has just dialled this node, once `lines` have its accepted record.

        The hello proves that some process has the member's key, but does not describe that process. After a
        crash, the stored record would bring back the former tags and health, and then look like a restart.
        """
        lost = self._membership.tombstones.get(stream.peer)
        if lost is None or lost.record is None or not lost.is_lost or lost.record.key != stream.key:
            return []
        is_fresh = stream.opened_at >= max(lost.since, now.mono - self._settings.current.pull.pull_timeout_s)
        if not is_fresh or lost.record.line not in lines:
            return []
        return self._membership.revive(lost.record, Evidence.HELLO, now)

    # Relayed lines.

    def merge_reply_lines(self, peer: Address, decoded: DecodedReply, merged: Merged, now: Instant) -> None:
        """Merge the lines of a reply that are about other nodes, and strike the peer for a forgery."""
        seen = set()  # an honest peer sends one record per member, and the leave records of its predecessors
        for line in decoded.messages:
            record = parse_record(line)
            if record is None:
                self._merge_event_or_suspicion(line, peer, merged, now)
                continue
            slot = record.address, record.key if record.is_leaving else b""
            if (record.address != peer or record.is_leaving) and slot not in seen:
                seen.add(slot)
                self._merge_record(record, peer, merged, now)
        for entry in decoded.entries:
            if entry.address == self._table.local_record.address:
                self._refute_entry(entry, peer, merged, now)
            elif entry.address != peer:
                merged.events += self._merge_relayed_entry(entry, peer, now)
        if merged.has_forgery:
            merged.events += self._hearsay.strike(peer, "forged_word", now)

    def merge_stream_lines(
        self, stream: Stream, lines: Sequence[bytes], merged: Merged, now: Instant
    ) -> None:
        """Merge the newest record per node and key, user events and suspicions. Stop at a forgery.

        Suspicions, `#binding` and `#audit` lines and records with unknown keys cause requests, so they count
        only on outbound streams. Otherwise an attacker could dial every node and aim them all at one address.
        """
        # Older records are not worth verifying. But a leave record has a slot of its own: if the next
        # process's record in the same read replaced it, a graceful restart would look like a crash.
        newest: dict[tuple[Address, bytes, bool], Record] = {}
        for line in lines:
            if line.startswith(RECORD_PREFIX):
                if (record := parse_record(line)) is None:
                    continue
                if record.is_leaving:
                    merged.leave_records.append(record)
                if stream.is_outbound or self._membership.is_trusted_key(record.address, record.key):
                    slot = record.address, record.key, record.is_leaving
                    if slot not in newest or record.supersedes(newest[slot]):
                        newest[slot] = record
            elif not line.startswith(b"#"):  # a stream carries only protocol messages
                stream.has_garbage = True
                if stream.is_authenticated:
                    self._hearsay.audits.handle_report(stream.peer, stream.peer, now.mono)
            elif line.startswith(EVENT_PREFIX) or stream.is_outbound:
                self._merge_event_or_suspicion(line, stream.peer, merged, now)
        for record in sorted(newest.values(), key=lambda record: record.incarnation_ms):
            self._merge_record(record, stream.peer, merged, now)
        merged.events += self._revive_client(stream, lines, now)

    def merge_relayed_record(self, record: Record, source: Address, merged: Merged, now: Instant) -> None:
        """Merge an unverified record about another node that `source` delivered.

        A newer record under a member's trusted key is verified and accepted. A record with an unknown address
        or key at most triggers a probe. A record from the future admits no node, but keeps a member whose
        clock runs ahead up to date. With hearsay, anybody may have signed it, so it never counts.
        """
        may_be_ahead = record.address in self._table and self._settings.current.gossip.trust == "verify"
        if self.is_from_future(record, now) and not may_be_ahead:
            return
        leaver = self._membership.hosts.displaced.find_leaver(record)
        # A displaced host may have got its address back. Its leave is then that of the member.
        if leaver is not None and not self._membership.is_trusted_key(record.address, record.key):
            if self._vet(record, leaver, source, merged, now):
                merged.records.append(record)
                merged.events += self._membership.hosts.displaced.change_state(
                    DisplacedHost(record.address, record.name), Evidence.LEAVE_RECORD, now, record
                )
            return
        match self._membership.lookup(record.address):
            case Tombstone() as tombstone:
                self._merge_into_tombstone(record, tombstone, source, merged, now)
            case Member(record=Record() as current) as member if (
                current.key == record.key or self._settings.current.gossip.trust == "hearsay"
            ):
                if not record.supersedes(current) or not self._vet(record, member, source, merged, now):
                    return
                merged.records.append(record)
                if record.is_leaving:
                    merged.events += self._membership.handle_leave_record(record, now)
                else:
                    merged.events += self._update_member(member, record.entry, record, source, now)
            case known if not record.is_leaving:
                # An unknown node, or a member that may have a new key. Only a probe can confirm either.
                reason = ProbeReason.CANDIDATE if known is None else ProbeReason.HINT
                merged.events += self._hearsay.queue_probe(
                    record, source, reason, now, is_listed=merged.is_round_pull
                )

    def is_from_future(self, record: Record, now: Instant) -> bool:
        """Return whether the incarnation is more than `gossip.max_clock_skew_s` ahead of this clock."""
        return record.incarnation_ms > 1000 * (now.wall + self._settings.current.gossip.max_clock_skew_s)

    def _merge_record(self, record: Record, source: Address, merged: Merged, now: Instant) -> None:
        """Merge a relayed record, or refute it if it is a newer record of this node.

        Skip it if the source has sent a forgery, or if a remote source names a loopback address.
        """
        own = self._local.record
        is_foreign_loopback = record.address.is_loopback and not source.is_loopback
        if merged.has_forgery or is_foreign_loopback:
            return
        if record.address != own.address or self._membership.hosts.displaced.find_leaver(record):
            self.merge_relayed_record(record, source, merged, now)
        elif record.key == own.key and record.supersedes(own):
            if self._local.verify(record.line, record.key):
                # This node has lost its latest incarnation, as happens when the data directory is restored
                # from a backup.
                merged.records.append(self._announce_after(record.incarnation_ms, now))
            else:
                merged.has_forgery = self._local.is_forged(record.line, record.key)

    def _merge_into_tombstone(
        self, record: Record, tombstone: Tombstone, source: Address, merged: Merged, now: Instant
    ) -> None:
        """Update a tombstone with a newer record, and queue a retry. A record alone never revives a node."""
        if tombstone.state is MemberState.BANNED and not record.is_leaving:  # `source` may have readmitted it
            self._hearsay.queue_probe(record, source, ProbeReason.RETRY, now, tombstone.reported_retry_from)
        if tombstone.is_banned or (record.is_leaving and tombstone.record and tombstone.record.is_leaving):
            return
        if tombstone.record is not None and tombstone.record.key == record.key:
            if not record.supersedes(tombstone.record):
                if record.line == tombstone.record.line and not record.is_leaving:
                    self._handle_listed_tombstone(record, tombstone, source, merged, now)
                return
            if not self._vet(record, tombstone, source, merged, now):
                return
            if record.is_leaving and tombstone.state is MemberState.LEFT:
                # It was back only briefly. Leave records have no rate limit, so this one is not forwarded.
                tombstone.record_at_removal = record
            else:
                merged.records.append(record)
            if record.is_leaving and tombstone.has_died:
                merged.events += self._membership.handle_leave_record(record, now)
                return
            tombstone.record = record
            tombstone.entry = record.entry
            self._table.changes.mark(record.address)
        if not record.is_leaving:
            self._hearsay.queue_probe(record, source, ProbeReason.RETRY, now, tombstone.reported_retry_from)

    def _handle_listed_tombstone(
        self, record: Record, tombstone: Tombstone, source: Address, merged: Merged, now: Instant
    ) -> None:
        """Follow up on a former member that `source` takes for a member, and so may be able to reach."""
        if merged.is_round_pull:  # on a stream, the record may announce a return, or precede an ack
            merged.events += self._membership.change_state(record.address, Evidence.LISTED, now)
        if not tombstone.is_lost:  # it has left and returned, and this node's retry after that failed
            if merged.is_round_pull:
                self._hearsay.queue_probe(
                    record, source, ProbeReason.RETRY, now, tombstone.reported_retry_from
                )
        elif now.mono >= tombstone.indirect_probe_from:
            tombstone.indirect_probe_from = now.mono + self._settings.current.blacklist.blacklist_base_s
            self._membership.detector.request_indirect_probe(record.address)

    def _merge_relayed_entry(self, entry: Entry, source: Address, now: Instant) -> list[ev.Event]:
        """Handle an unsigned entry about another node. A new or newer entry at most triggers a probe.

        Entries about a member that has a record are ignored. With `gossip.trust = "hearsay"`, a newer entry
        about any member is accepted, and that member becomes a legacy peer until its next first-hand record.
        """
        match self._membership.lookup(entry.address):
            case None:
                return self._hearsay.queue_probe(entry, source, ProbeReason.CANDIDATE, now)
            case Tombstone(entry=Entry() as last) as tombstone if entry.supersedes(last):
                if not tombstone.is_banned:
                    self._hearsay.queue_probe(
                        entry, source, ProbeReason.RETRY, now, tombstone.reported_retry_from
                    )
            case Member() as member if entry.supersedes(member.entry):
                if self._settings.current.gossip.trust == "hearsay":
                    return self._update_member(member, entry, None, source, now)
                if member.protocol is PeerProtocol.LEGACY:
                    return self._hearsay.queue_probe(entry, source, ProbeReason.HINT, now)
        return []

    def _merge_event_or_suspicion(self, line: bytes, source: Address, merged: Merged, now: Instant) -> None:
        """Handle a user event, a suspicion or another report, unless the source has sent a forgery."""
        if merged.has_forgery:
            return
        if accused := parse_audit(line):
            self._hearsay.audits.handle_report(accused, source, now.mono)
            return
        if report := parse_binding_report(line):
            subject, digest = report
            member = self._table.get(subject)
            if member is not None and member.record is not None:
                merged.events += self._hearsay.queue_probe(
                    member.record, source, ProbeReason.HINT, now, binding_digest=digest
                )
            return
        if not line.startswith(EVENT_PREFIX):
            suspect = parse_suspect(line)
            if suspect is not None and suspect != source:
                merged.events += self._membership.handle_peer_suspicion(suspect, source, now)
            return
        message = self._messages.receive(line, now)
        if message == "forged":
            merged.has_forgery = True
        elif isinstance(message, UserMessage):
            merged.messages.append(message.line)
            if self._messages.should_deliver(message, now):
                event_type = ev.AlertNoticeReceived if message.is_internal else ev.UserEventReceived
                merged.events.append(event_type(message.sender, message.name, message.text))

    # False data about this node.

    def _refute_entry(self, seen: Entry, peer: Address, merged: Merged, now: Instant) -> None:
        """If a peer's entry for this node supersedes the true one, refute it with a higher incarnation.

        The incarnation never passes `LocalNode.max_incarnation_ms`, so that peers still accept it.
        """
        member = self._table.get(peer)
        if not seen.supersedes(self._local.record.entry):
            return
        # A legacy peer is not blamed, because it passes on whatever it receives.
        if member is not None and member.protocol is not PeerProtocol.LEGACY:
            self._hearsay.reputation.note_contradiction(peer, now.mono)
        seen_ms = 1000 * (seen.timestamp + 1)
        if seen_ms >= self._local.max_incarnation_ms(now) or not self.refutations.try_refute(peer, now.mono):
            return
        record = self._announce_after(seen_ms, now)
        merged.records.append(record)
        merged.events.append(ev.OwnEntryRefuted(peer, seen.timestamp, seen.state, record.entry.timestamp))

    def _announce_after(self, seen_ms: int, now: Instant) -> Record:
        """Sign and store a local record with an incarnation above `seen_ms`. The caller broadcasts it."""
        record = self._local.refute(seen_ms, now)
        self._table.set_local_record(record)
        return record

    # Helpers.

    def _vet(
        self, record: Record, known: Member | Tombstone, source: Address, merged: Merged, now: Instant
    ) -> bool:
        """Return whether a newer relayed record is validly signed, and agrees with the member's binding.

        If it is forged, note that in `merged`. If it disagrees, probe the member for its current certificate.
        """
        if not self._local.verify(record.line, record.key):
            merged.has_forgery = self._local.is_forged(record.line, record.key)
            return False
        if may_accept_relayed(record, known, self._settings.current):
            return True
        if isinstance(known, Tombstone):
            self._hearsay.queue_probe(record, source, ProbeReason.RETRY, now, known.reported_retry_from)
        else:
            merged.events += self._hearsay.queue_probe(record, source, ProbeReason.HINT, now)
        return False

    def _update_member(
        self, member: Member, entry: Entry, record: Record | None, via: Address | None, now: Instant
    ) -> list[ev.Event]:
        """Store a member's accepted entry and record. `via` is the relaying peer, or None if first-hand."""
        previous_entry = member.entry
        previous_record = member.record
        cause = Cause.RESTARTED if has_restarted(previous_record, record) else Cause.UPDATED

        def update() -> None:
            self._table.update(member, entry, record)
            member.via = via
            if cause is Cause.RESTARTED:
                self._membership.detector.handle_new_process(member)

        events = self._membership.hosts.feed.apply(member.address, cause, now, update)
        source = member.update_source
        if previous_entry.state != entry.state:
            events.append(
                ev.StateChanged(
                    member=entry.address,
                    previous=previous_entry.state,
                    state=entry.state,
                    timestamp=entry.timestamp,
                    source=source,
                    name=record_name(record),
                )
            )
        elif previous_entry != entry:
            events.append(ev.EntryRefreshed(entry.address, entry.state, entry.timestamp, source))
        return events + self._membership.descriptions.compare(previous_record, record, source)
