"""The membership lifecycle: apply evidence to an address, as the table in `states.py` prescribes.

`Membership.change_state` applies every transition. It also moves the address's object (`peers.py`) between
the candidates, the member table and the tombstones, and emits the events. The `handle_*` methods turn probe
results and acks into evidence for it. `hosts.py` decides which host has an address, and keeps the states of
hosts that have lost theirs.

When one of several members that were lost together rejoins, a partition has probably healed, and the others
are retried at once. Methods return the events that they cause.
"""

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from math import inf
from random import Random

from gossip.core import events as ev
from gossip.core import legacy
from gossip.core.detection.congestion import BUSY_REASONS
from gossip.core.detection.failure_detector import FailureDetector
from gossip.core.detection.flapping import FlapDetector
from gossip.core.effects import Instant
from gossip.core.fallback_events import MemberPresumed
from gossip.core.host import DisplacedHost, HostId
from gossip.core.membership.candidates import Candidates
from gossip.core.membership.descriptions import DescriptionEvents, record_name
from gossip.core.membership.hosts import Hosts, has_left_no_trace
from gossip.core.membership.peer_selection import PeerSelector
from gossip.core.membership.presumption import PresumedHosts
from gossip.core.membership.probe_queue import PendingProbe, ProbeQueue, ProbeReason
from gossip.core.membership.table import MemberTable
from gossip.core.membership.tombstones import STATUS_BY_STATE, Tombstones
from gossip.core.peers import Candidate, Details, Member, Peer, ProbePriority, Tombstone
from gossip.core.settings import LiveSettings
from gossip.core.states import (
    CANDIDATES,
    DIED,
    MEMBERS,
    TOMBSTONES,
    Evidence,
    MemberState,
    PeerProtocol,
    Transition,
    find_transition,
)
from gossip.core.wire.address import Address, is_allowed, is_in_networks
from gossip.core.wire.entry import Entry
from gossip.core.wire.messages import encode_cluster_header
from gossip.core.wire.record import Record

_RETRY_SPREAD_S = 0.5  # early retries are spread over at least this time
_RETRIES_PER_SECOND = 100
_HEALING_S = 5.0


_NO_DETAILS = Details()


class Membership:
    """All addresses that this node knows, with the failure detector and the probe queue that verify them.

    `neighbours` yields the peers with which a stream is open.
    """

    def __init__(
        self,
        settings: LiveSettings,
        local_record: Record,
        rng: Random,
        neighbours: Callable[[], Iterable[Address]] = tuple,
    ) -> None:
        self._settings = settings
        self._neighbours = neighbours
        self._rng = rng
        self._healing_since = -inf
        self._isolated_at = -inf  # when a probe last failed while this node seemed to have no network
        self.reused_addresses: set[Address] = set()  # where a node of another cluster has answered
        self.table = MemberTable(
            local_record,
            encode_cluster_header(settings.current.node.cluster),
            settings.current.listener.render_min_s,
        )
        self.changes = self.table.changes
        self.candidates = Candidates(settings, self.table)
        self.tombstones = Tombstones(settings, rng)
        self.hosts = Hosts(settings, self.table, self.tombstones, self)
        self.presumed = PresumedHosts(self.table, self.tombstones, self._iter_live_neighbours)
        self.restored: dict[Address, None] = {}  # the members that are RESTORED
        self.detector = FailureDetector(settings, rng)
        self.flapping = FlapDetector()
        self.descriptions = DescriptionEvents(settings, self.table)
        self.pull_order = PeerSelector(rng)
        self.probe_queue = ProbeQueue(settings, rng)

    # The state machine.

    def state_of(self, address: Address) -> MemberState:
        """Return the state of another node's address."""
        peer = self._find(address)
        return MemberState.UNKNOWN if peer is None else peer.state

    def change_state(
        self, address: Address, evidence: Evidence, now: Instant, details: Details = _NO_DETAILS
    ) -> list[ev.Event]:
        """Apply the transition that `evidence` causes, if any. Return its event, then those that follow.

        The caller has verified the evidence. Before an admission, it has also checked `admission_problem`.
        """
        before = self._find(address)
        transition = find_transition(MemberState.UNKNOWN if before is None else before.state, evidence)
        if transition is None:
            return []
        enter = partial(self._enter_state, address, before, transition, details, now)
        if isinstance(before, Member | Tombstone) or transition.after in MEMBERS | TOMBSTONES:
            consequences = self.hosts.feed.apply(address, transition.cause, now, enter)
        else:  # a candidate is not a host yet
            consequences = enter()
        if transition.event is None:
            return consequences
        after = self._find(address)
        return [_build_event(transition.event, address, before, after, details, now), *consequences]

    def _enter_state(
        self, address: Address, before: Peer | None, transition: Transition, details: Details, now: Instant
    ) -> list[ev.Event]:
        """Change or replace an address's object. Return the events that follow the transition's own."""
        state = transition.after
        if state is not MemberState.RESTORED:
            self.restored.pop(address, None)
        if before is not None and _stays_in_place(before.state, state):
            before.state = state
            return []
        # If this node's own link was down during the suspicion, the member is not to blame for flapping, even
        # if the verdict comes just after the link has returned.
        is_flap = state is MemberState.DEAD and self._isolated_at < self.detector.suspected_since(address)
        self._remove(address, before, state)
        if state in MEMBERS:
            return self._add_member(before, details, now, has_replied=transition.evidence is Evidence.REPLY)
        events: list[ev.Event] = []
        if isinstance(before, Tombstone) and before.is_presumed:
            events.append(MemberPresumed(address, "dead"))
        if state in TOMBSTONES:
            events += self._add_tombstone(address, before, state, details, now, is_flap=is_flap)
        if state in CANDIDATES:
            self.candidates.add(Candidate(address, state))
        return events

    def _remove(self, address: Address, before: Peer | None, state: MemberState) -> None:
        """Remove an address's object before it enters `state`, and notify the components that track it."""
        match before:
            case Member():
                self.detector.clear_suspicion(before)
                self.table.remove(address)
            case Tombstone():
                self.tombstones.remove(address)
            case Candidate():
                self.candidates.remove(address)
        if state not in MEMBERS | TOMBSTONES:
            self.detector.timeouts.forget(address)
            self.flapping.forget(address)
            if isinstance(before, Member | Tombstone) and before.record is not None:
                self.hosts.forget(before.record)
        # A waiting probe would cut a new tombstone's back-off short, or revive a forgotten address.
        if state in TOMBSTONES or (state not in MEMBERS and isinstance(before, Member | Tombstone)):
            self.probe_queue.discard(address)

    def _add_member(
        self, before: Peer | None, details: Details, now: Instant, *, has_replied: bool
    ) -> list[ev.Event]:
        """Add a node to the table. Return the events for its name, tags, health and flapping."""
        assert details.entry is not None
        record = details.record
        member = self.table.add(details.entry, record, details.source)
        member.contacted_at = now.mono if has_replied else None
        self.pull_order.add(member.address)
        for namesake in self.hosts.begin_tenure(member, before):
            self.schedule_probe(namesake, now)
        if not isinstance(before, Tombstone):
            return self.descriptions.compare(None, record, ev.FIRST_HAND)
        member.certification = before.certification
        self._retry_lost_together(before, now)
        events = self.descriptions.compare(before.record_at_removal or before.record, record, ev.FIRST_HAND)
        return events + self._count_flap(member.address, now) if before.is_flap else events

    def _add_tombstone(
        self,
        address: Address,
        before: Peer | None,
        state: MemberState,
        details: Details,
        now: Instant,
        *,
        is_flap: bool,
    ) -> list[ev.Event]:
        """Create a tombstone with the node's last record, and schedule its retry. Count a flap if asked."""
        entry = details.entry
        record = details.record
        if entry is None and isinstance(before, Member | Tombstone):
            entry = before.entry
            record = before.record
        reason = details.reason or STATUS_BY_STATE[state]
        tombstone = Tombstone(
            address=address,
            state=state,
            protocol=legacy.protocol_after_removal(record, reason),
            reason=reason,
            since=now.mono,
            entry=entry,
            record=record,
            retries=details.earlier_bans,
            is_hung=details.is_hung,
        )
        if isinstance(before, Member | Tombstone):
            tombstone.inherit(before)
        self.tombstones.add(tombstone)
        if state is MemberState.BLOCKED:
            return []
        tombstone.last_probe_at = now.mono
        tombstone.record_at_removal = record
        self.tombstones.schedule_retry(tombstone, now.mono, self._cycle_s)
        if state is MemberState.BANNED:  # nothing brings its first retry forward
            tombstone.early_retry_from = tombstone.reported_retry_from = tombstone.retry_at
        events = self.hosts.follow_up_removal(tombstone, now)
        if tombstone.has_died:
            events += self.presumed.observe_death(tombstone, self._count_failing)
        if peer := self.presumed.choose_network_probe(tombstone, self.detector):
            self.schedule_probe(peer, now)
        tombstone.is_flap = is_flap
        return events + self._count_flap(address, now) if is_flap else events

    def restore_member(self, entry: Entry, record: Record | None, source: str) -> Member:
        """Add a member from the snapshot, without events. `queue_restored_probes` will probe it."""
        member = self.table.add(entry, record, source)
        member.state = MemberState.RESTORED
        self.restored[entry.address] = None
        return member

    def assume_alive(self) -> None:
        """Make all RESTORED members ALIVE without a probe, for a simulation that begins in a steady state."""
        for address in self.restored:
            self.table.members[address].state = MemberState.ALIVE
        self.restored.clear()

    # Evidence from probes and acks.

    def schedule_probe(
        self, address: Address, now: Instant, cause: ProbePriority = ProbePriority.OWN_EVIDENCE
    ) -> None:
        """If the address is a member, schedule a probe of it. No state changes yet."""
        member = self.table.get(address)
        if member is not None:
            self.detector.suspect(member, now.mono, cause=cause)

    def handle_peer_suspicion(self, address: Address, source: Address, now: Instant) -> list[ev.Event]:
        """Schedule a probe of a member that `source` suspects, subject to the detector's limits."""
        member = self.table.get(address)
        if member is None:
            return self.change_state(address, Evidence.LISTED, now)
        member.is_listed = True
        if member.protocol is PeerProtocol.LEGACY:
            return []
        is_accepted = self.detector.handle_accusation(member, source, now.mono)
        return [ev.SuspicionReceived(address, source)] if is_accepted else []

    def handle_probe_success(self, member: Member, now: Instant) -> list[ev.Event]:
        """Clear any suspicion of a member that has replied, and record the time of contact."""
        self.detector.clear_suspicion(member)
        member.contacted_at = now.mono
        self.hosts.extend_tenure(member)
        return self.change_state(member.address, Evidence.REPLY, now)

    def handle_probe_failure(
        self,
        address: Address,
        reason: str,
        now: Instant,
        probes: Sequence[PendingProbe] = (),
        began: float = inf,
        *,
        is_shed: bool = False,
        has_connected: bool = True,
    ) -> list[ev.Event]:
        """Apply a failed request, or a reply that does not qualify the peer as a member.

        `probes` are the reports that caused the request, and `began` is when it started.
        """
        match self.lookup(address):
            case Member() as member:
                self.table.set_protocol(member, legacy.protocol_after_failure(member.protocol, reason))
                evidence = self.detector.handle_probe_failure(
                    member, reason, began, now.mono, has_connected=has_connected
                )
                if self._is_isolated():
                    self._isolated_at = now.mono
                if evidence is Evidence.SUSPICION_TIMEOUT and self.hosts.may_be_retired(member):
                    evidence = Evidence.NO_TRACE
                details = Details(reason=reason)
                if evidence is Evidence.SUSPICION_TIMEOUT:
                    details = self.detector.describe_verdict(member, reason, now.mono)
                return [] if evidence is None else self.change_state(address, evidence, now, details)
            case Tombstone() as tombstone:
                if tombstone.may_return_by_ack and not is_shed:  # relays would add to a listener's overload
                    tombstone.last_probe_at = min(began, now.mono)
                    self.detector.request_indirect_probe(address)
                return self._reschedule_retry(tombstone, reason, now, has_connected=has_connected)
            case None:  # a candidate, or an unknown address
                return self._reject_candidate(address, reason, probes, now)

    def handle_ack(
        self, node: Address, nonce_drawn_at: float, source: Address, now: Instant
    ) -> list[ev.Event]:
        """Apply a verified ack that `source` delivered. A fresh enough ack revives a lost member."""
        match self.lookup(node):
            case Member(suspicion=suspicion) as member if nonce_drawn_at >= suspicion.since:
                return self.handle_proof_of_life(member, Evidence.ACK, source, now)
            case Tombstone(record=Record() as record, last_probe_at=probed_at) if nonce_drawn_at >= probed_at:
                events = self.revive(record, Evidence.ACK, now)
                if events:
                    self.detector.handle_rejoin_by_ack(self.table.members[node], now.mono)
                return events
        return []

    def handle_proof_of_life(
        self, member: Member, proof: Evidence, source: Address, now: Instant
    ) -> list[ev.Event]:
        """Apply a verified and fresh ack or refutation that `source` delivered."""
        flapping = self._count_refutation(member, now) if proof is Evidence.REFUTATION else []
        self.hosts.extend_tenure(member)
        evidence = self.detector.handle_proof_of_life(member, proof, now.mono)
        self.table.set_protocol(member, PeerProtocol.NATIVE)  # no other program has taken its port
        return self.change_state(member.address, evidence, now, Details(relay=source)) + flapping

    def revive(self, record: Record, proof: Evidence, now: Instant) -> list[ev.Event]:
        """Readmit a lost member that proved its key by a hello or an ack, if there is room.

        A probe is scheduled to find out whether it is also directly reachable.
        """
        address = record.address
        if self.admission_problem(address) is not None:
            return []
        self.clear_backoff(address)
        details = Details(source="caller", entry=record.entry, record=record)
        events = self.change_state(address, proof, now, details)
        if member := self.table.get(address):
            events += self.hosts.link_predecessors(member, now)
        self.schedule_probe(address, now)
        return events

    def _reschedule_retry(
        self, tombstone: Tombstone, reason: str, now: Instant, *, has_connected: bool
    ) -> list[ev.Event]:
        """Apply a failed retry, which changes no state."""
        delay = self.tombstones.handle_retry_failure(tombstone.address, now.mono, self._cycle_s)
        novelty = tombstone.novelty_of(reason)
        tombstone.observe_failure(reason, has_connected=has_connected)
        self.changes.mark_view(tombstone.address)  # after a crash, an older schedule only retries sooner
        failure = ev.RetryFailed(tombstone.address, reason, round(delay, 3), novelty)
        return [failure, *self.presumed.observe_retry(tombstone, reason)]

    def _reject_candidate(
        self, address: Address, reason: str, probes: Sequence[PendingProbe], now: Instant
    ) -> list[ev.Event]:
        """Back off from an address that failed verification, and from its network if only peers named it."""
        events = self.change_state(address, Evidence.PROBE_FAILURE, now, Details(reason=reason))
        if all(probe.source is not None for probe in probes):
            self.candidates.count_miss(address, now.mono)
        reports = [*probes, *self.probe_queue.discard(address)]
        self.candidates.back_off(address, now, reports, may_be_busy=reason in BUSY_REASONS)
        self._expire_all(self.candidates.find_surplus(self.probe_queue), now)
        return events

    # Evidence from reports, the operator and the clock.

    def handle_report(self, address: Address, source: str, now: Instant) -> list[ev.Event]:
        """Make an address a candidate, once a probe of it is queued. `source` says how it was discovered."""
        events = self.change_state(address, Evidence.REPORT, now, Details(source=source))
        self._expire_all(self.candidates.find_surplus(self.probe_queue), now)
        return events

    def handle_leave_record(self, record: Record, now: Instant) -> list[ev.Event]:
        """Apply a verified leave record, which the tombstone keeps for peers that have missed it."""
        details = Details(entry=record.entry, record=record)
        return self.change_state(record.address, Evidence.LEAVE_RECORD, now, details)

    def unblock(self, address: Address, now: Instant) -> list[ev.Event]:
        """Remove any tombstone of the address, and queue a probe. Return no event if it had none."""
        record = self.last_record_of(address)  # shows whether the same node answers the probe
        events = self.change_state(address, Evidence.UNBLOCK, now)
        if events:
            self.clear_backoff(address)
            self.queue_probe(PendingProbe(address, None, ProbeReason.CANDIDATE, now.mono, record=record))
        return events

    def retire(self, host: HostId, now: Instant) -> list[ev.Event]:
        """Remove any tombstone of the host, without a probe. Return no event if it had none."""
        if isinstance(host, DisplacedHost):
            return self.hosts.displaced.change_state(host, Evidence.RETIRE, now)
        events = self.change_state(host, Evidence.RETIRE, now)
        if events:
            self.clear_backoff(host)
        return events

    def exclude_disallowed(self, now: Instant) -> list[ev.Event]:
        """Drop members and tombstones outside `gossip.allow`. Blocked addresses stay blocked."""
        known = [*self.table, *(tombstone.address for tombstone in self.tombstones)]
        excluded = [address for address in known if not self.allows(address)]
        return [event for each in excluded for event in self.change_state(each, Evidence.NOT_ALLOWED, now)]

    def expire(self, now: Instant) -> list[ev.Event]:
        """Expire candidates, tombstones, suspicion reports and flapping marks. Call this once per tick."""
        self.detector.expire(now.mono)
        self.probe_queue.expire(now.mono)
        self._expire_all(self.candidates.expire(now.mono, self.probe_queue), now)
        forgotten = self._expire_all(self.tombstones.find_expired(now.mono), now)
        forgotten += self.hosts.displaced.expire(now)
        self.reused_addresses = {node for node in self.reused_addresses if self.lookup(node) is not None}
        settled = self.flapping.expire(now.mono)
        for address, _ in settled:
            self.changes.mark(address)
        return forgotten + [ev.MemberStable(each, round(s, 3), self.name_of(each)) for each, s in settled]

    def _expire_all(self, addresses: Iterable[Address], now: Instant) -> list[ev.Event]:
        return [event for each in addresses for event in self.change_state(each, Evidence.EXPIRY, now)]

    # Queueing probes and retries.

    def queue_probe(self, probe: PendingProbe) -> bool:
        """Queue a probe unless its subject is in back-off. Return whether it was added."""
        return not self.candidates.is_ignored(probe) and self.probe_queue.add(probe)

    def clear_backoff(self, address: Address) -> list[PendingProbe]:
        """Forget what delays probes of the address. Remove and return its waiting probes."""
        self.candidates.forget_timeouts(address)
        return self.probe_queue.reset(address)

    def handle_inbound_connection(self, host: str, now: Instant) -> None:
        """If `host` has no members, retry its lost members soon and end its back-off: it may be back.

        Only the host itself can trigger this, so a malicious peer cannot renew probes of a victim.
        """
        # Fast path: this method runs for every inbound request.
        if not (self.tombstones or self.candidates.network_misses):
            return
        client = Address(host, 1)  # only its network matters
        if not self.table.count_on_network(client):
            self._retry_soon(self.tombstones.lost_on_network(client), now)
            self._expire_all(self.candidates.clear_network(client.network), now)

    def queue_due_retries(self, now: Instant, busy: Container[Address]) -> None:
        """Queue a probe for each tombstone whose retry is due, except for addresses in `busy`."""
        for address in self.tombstones.due_retries(now.mono):
            if address not in busy:
                self.queue_probe(PendingProbe(address, None, ProbeReason.RETRY, now.mono))

    def queue_restored_probes(self, now: Instant, busy: Container[Address]) -> None:
        """Queue a probe of each RESTORED member that has none. The queue may not have room for all at once.

        The order is random, because a whole cluster may have restarted with much the same snapshot.
        """
        for address in self._rng.sample([*self.restored], len(self.restored)):
            if address not in busy and address not in self.detector and address not in self.probe_queue:
                record = self.table.record_of(address)
                self.queue_probe(PendingProbe(address, None, ProbeReason.RETRY, now.mono, record=record))

    def _retry_soon(self, lost: Sequence[Address], now: Instant) -> None:
        """Queue early retries of lost members, spread over a period that grows with their number."""
        within_s = max(_RETRY_SPREAD_S, len(lost) / _RETRIES_PER_SECOND)
        for address in lost:
            tombstone = self.tombstones.get(address)
            if tombstone is not None:
                due = max(now.mono + self._rng.uniform(0, within_s), tombstone.early_retry_from)
                self.queue_probe(PendingProbe(address, None, ProbeReason.RETRY, due, record=tombstone.record))

    def is_partition_healing(self, now: float) -> bool:
        """Return whether members that were lost together began to rejoin in the last few seconds."""
        return now < self._healing_since + _HEALING_S

    def _retry_lost_together(self, rejoined: Tombstone, now: Instant) -> None:
        """Retry the members that were lost at the same time as one that has rejoined."""
        if now.mono < self._healing_since + _RETRY_SPREAD_S:  # their retries are already queued
            return
        together = self.tombstones.lost_with(rejoined) if rejoined.is_lost else []
        if together:
            self._retry_soon([each.address for each in together], now)
            self._healing_since = now.mono

    # Lookups.

    def lookup(self, node: Address) -> Member | Tombstone | None:
        """Return the member or tombstone at an address. A candidate is unverified, and is not returned."""
        return self.table.get(node) or self.tombstones.get(node)

    @property
    def members(self) -> Mapping[Address, Member]:
        return self.table.members

    def has_tombstone(self, node: Address) -> bool:
        return node in self.tombstones

    @property
    def native_peers(self) -> Collection[Address]:
        return self.table.native_peers

    def has_member_near(self, host: str) -> bool:
        """Return whether a member shares the IPv4 address or IPv6 /64 of `host`."""
        return self.table.count_on_network(Address(host, 1)) > 0

    def has_live_neighbour(self) -> bool:
        """Return whether a stream is open with a peer that is neither suspected nor dead."""
        return any(self._iter_live_neighbours())

    def _iter_live_neighbours(self) -> Iterator[Address]:
        for peer in self._neighbours():
            if not self.detector.has_open_suspicion(peer) and peer not in self.tombstones:
                yield peer

    def _is_isolated(self) -> bool:
        """Return whether several members and all neighbours fail at once: the fault is probably here."""
        return not self.has_live_neighbour() and self._count_failing() > 1

    def _count_failing(self) -> int:
        return len(self.tombstones.latest_lost()) + self.detector.open_suspicion_count

    def count_recent_losses(self) -> int:
        """Return the number of members lost in the latest outage, plus the current suspects."""
        return len(self.tombstones.latest_lost()) + len(self.detector)

    def ack_key(self, node: Address) -> bytes | None:
        """Return the key that verifies acks of a member or of a node that may return by one, or None."""
        tombstone = self.tombstones.get(node)
        known = tombstone if tombstone is not None and tombstone.may_return_by_ack else self.table.get(node)
        return known.record.key if known is not None and known.record is not None else None

    def suspected_since(self, node: Address) -> float:
        """Return the earliest time at which a nonce may have been drawn for the node's ack to count."""
        tombstone = self.tombstones.get(node)
        return self.detector.suspected_since(node) if tombstone is None else tombstone.last_probe_at

    def last_record_of(self, host: HostId) -> Record | None:
        """Return the last accepted record of a member, a former member or this node, or None."""
        live = None if isinstance(host, DisplacedHost) else self.table.record_of(host)
        tombstone = None if live else self.hosts.find_tombstone(host)
        return live if tombstone is None else tombstone.record

    def name_of(self, node: Address) -> str | None:
        """Return the name in a node's last accepted record, or None."""
        return record_name(self.last_record_of(node))

    def is_trusted_key(self, address: Address, key: bytes) -> bool:
        """Return whether `key` is the accepted key of `address`, and the node is not banned."""
        current = self.last_record_of(address)
        return current is not None and current.key == key and not self.tombstones.is_banned(address)

    # Admission rules.

    def allows(self, node: Address) -> bool:
        """Return whether `gossip.allow` permits the address."""
        return is_allowed(node, self._settings.current.gossip.allow)

    def allows_client(self, host: str) -> bool:
        """Return whether the IP `host` may read from the gossip port: it is allowed, or is this host's."""
        settings = self._settings.current
        if not settings.gossip.allow or is_in_networks(host, settings.gossip.allow):
            return True
        own = (settings.node.listen, settings.node.advertise)
        return host in ("127.0.0.1", "::1", *(each.rpartition(":")[0].strip("[]") for each in own))

    def is_unwelcome(self, node: Address) -> bool:
        """Return whether the node is banned or outside `gossip.allow`."""
        return self.tombstones.is_banned(node) or not self.allows(node)

    def admission_problem(self, subject: Address) -> str | None:
        """Return why `gossip.allow` or a size limit prevents admitting `subject`, or None."""
        gossip = self._settings.current.gossip
        if not self.allows(subject):
            return "not_allowed"
        if len(self.table) >= gossip.max_members:
            return "table_full"
        return "too_many_on_ip" if self.table.count_on_network(subject) >= gossip.max_members_per_ip else None

    def client_problem(
        self, client: Address, host: str, certificate_ips: frozenset[str] | None
    ) -> ev.ClientRejection | None:
        """Return why a connection from the IP `host` may not act as the node `client`, or None.

        `certificate_ips` is None if the connection has no certificate that limits its addresses. No signature
        is verified here.
        """
        if not (self.allows(client) and self.allows_client(host)):
            return "not_allowed"
        if client.host != host and not self._settings.current.gossip.trust_advertised:
            return "forged_address"
        if certificate_ips is not None and client.host not in certificate_ips:
            return "not_in_certificate"
        return "blacklisted" if self.tombstones.is_banned(client) else None

    # Helpers.

    def _find(self, address: Address) -> Peer | None:
        """Return the object of an address, which may also be a candidate."""
        return self.lookup(address) or self.candidates.get(address)

    @property
    def _cycle_s(self) -> float:
        """The length of a tick times the cluster size."""
        return (len(self.table) + 1) * self._settings.current.gossip.tick_s

    def _count_refutation(self, member: Member, now: Instant) -> list[ev.Event]:
        """Return MemberFlapping if a member keeps refuting, unless lag on this host may be the cause."""
        if self.detector.lag.is_overloaded:
            return []
        silent_since = member.suspicion.since if member.suspicion.failed_probes else now.mono
        changes = self.flapping.observe_refutation(member.address, silent_since, now.mono)
        self.changes.mark(member.address)
        return [ev.MemberFlapping(member.address, changes, self.name_of(member.address))] if changes else []

    def _count_flap(self, member: Address, now: Instant) -> list[ev.Event]:
        """Count a transition, and return MemberFlapping if the member starts flapping."""
        changes = self.flapping.observe_transition(member, now.mono)
        return [ev.MemberFlapping(member, changes, self.name_of(member))] if changes else []


def _stays_in_place(before: MemberState, after: MemberState) -> bool:
    """Return whether an address keeps its object. Otherwise it gets a new one, with new timers."""
    is_still_member = before in MEMBERS and after in MEMBERS
    is_still_dead = before in DIED and after in DIED
    return after is before or is_still_member or is_still_dead


def _build_event(
    kind: Callable[..., ev.Event],
    address: Address,
    before: Peer | None,
    after: Peer | None,
    details: Details,
    now: Instant,
) -> ev.Event:
    """Return a transition's event, given the address's objects before and after it."""
    match kind, before, after:
        case ev.CandidateDiscovered, _, _:
            return ev.CandidateDiscovered(address, details.source)
        case ev.CandidateRefused, _, _:
            return ev.CandidateRefused(address, details.reason)
        case ev.MemberAdded, _, Member(entry=entry, source=source, record=record):
            return ev.MemberAdded(
                address, entry.state, entry.timestamp, source, record_name(record), details.former_host
            )
        case ev.MemberRejoined, Tombstone(since=since), Member(entry=entry, record=record):
            return ev.MemberRejoined(address, entry.state, round(now.mono - since, 3), record_name(record))
        case ev.MemberSuspected, _, Member(suspicion=suspicion):
            return ev.MemberSuspected(address, suspicion.failed_probes)
        case ev.MemberUnreachable, _, _:
            return ev.MemberUnreachable(address, details.relay or address)
        case ev.MemberBlacklisted, _, Tombstone(reason=reason, retry_at=retry_at, record=record):
            return ev.MemberBlacklisted(
                address,
                reason,
                round(retry_at - now.mono, 3),
                record_name(record),
                suspected_s=details.suspected_s,
                allowance_s=details.allowance_s,
            )
        case ev.MemberMissing, _, Tombstone(reason=reason, record=record):
            return ev.MemberMissing(address, reason, record_name(record))
        case ev.MemberRetired, Tombstone(record=record), _:
            return ev.MemberRetired(address, record_name(record))
        case ev.MemberDisplaced, Member() | Tombstone() as former, _:
            name = record_name(former.record) or ""
            by = record_name(details.record) or ""
            return ev.MemberDisplaced(address, name, by, unconfirmed=has_left_no_trace(former))
    return kind(address)  # all other events have no further field
