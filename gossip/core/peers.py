"""The one object that this node keeps per address: a `Candidate`, a `Member` or a `Tombstone`.

Each holds the address's state (`states.py`) and the facts that decide its next one. When the state moves to
another of the three groups, the object is replaced, and its facts go with it. Times are monotonic seconds.
"""

from enum import Enum, IntEnum, auto
from math import inf

from msgspec import Struct, field

from gossip.core.events import FIRST_HAND, Novelty, format_relayed_source
from gossip.core.states import DIED, MemberState, PeerProtocol
from gossip.core.uptime import UptimeBound
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record


class Candidate(Struct):
    """An address that is not verified. Once it is REJECTED, reports of it are ignored for a while."""

    address: Address
    state: MemberState
    ignored_until: float = -inf
    failed_at: float = -inf  # when its last probe failed
    reported_ms: int = 0  # the highest incarnation that led to the last probe; a higher one is not ignored


class Recheck(Struct):
    """The later probe that a proof of life leaves, because the proof says nothing about this node's link."""

    since: float  # when the first proof arrived
    due_at: float = inf  # infinity from a failed recheck until the next proof
    failures: int = 0  # of rechecks
    is_link_broken: bool = False  # the last failed probe before a proof did not even connect


class ProbePriority(IntEnum):
    """Why a member is probed. An overloaded node sends the due probes in this order."""

    CLOSED_STREAM = auto()  # the first sign of a killed process, and seldom caused by load
    OWN_EVIDENCE = auto()  # such as a missed heartbeat or a failed dial
    ACCUSATION = auto()
    REPEAT = auto()  # a probe has failed, so the relays are already asked
    RECHECK = auto()


class Suspicion(Struct):
    """The probing of a member that may be dead. The member stays ALIVE until the first probe has failed."""

    next_probe_at: float  # infinity while a probe is in flight
    since: float  # when the suspicion arose, or last restarted
    cause: ProbePriority = ProbePriority.OWN_EVIDENCE  # the most urgent one so far
    is_settled: bool = False  # a proof of life has arrived, and only the recheck remains
    relays_asked_at: float = inf  # when the first indirect probe was sent
    next_indirect_probe_at: float = inf
    failed_probes: int = 0  # since the last reply or proof of life
    has_connected: bool = True  # the member's host accepted the connection of the last failed probe
    foreign_reply: str = ""  # the reason of the last probe that a node answered, but not as a member
    reconnected_at: float = -inf  # when a failed probe first showed that the host accepts connections again
    closed_since: float = inf  # since when every probe has been refused, or closed unanswered
    has_new_process: bool = False  # a record of a later process has arrived meanwhile
    recheck: Recheck | None = None
    first_since: float = inf  # `since` before any restart

    @property
    def began_at(self) -> float:
        return min(self.first_since, self.since, self.relays_asked_at)

    @property
    def has_asked_relays(self) -> bool:
        return self.relays_asked_at < inf

    @property
    def priority(self) -> ProbePriority:
        """The priority of the next probe."""
        if self.is_settled:
            return ProbePriority.RECHECK
        if self.failed_probes and self.cause is not ProbePriority.CLOSED_STREAM:
            return ProbePriority.REPEAT
        return self.cause


NO_SUSPICION = Suspicion(next_probe_at=inf, since=-inf, is_settled=True)  # shared, so never change it


class Tenure(Struct, array_like=True):
    """When a host was known to run, counted in this node's admissions (`membership/succession.py`).

    0 precedes all admissions. The members in a copied snapshot have it, because this node never saw them run.
    """

    admitted: int = 1
    replied: int = 1  # the latest admission before its last reply or proof of life


class Trust(Enum):
    """Whether the certificate that showed a binding still counts (`membership/certifications.py`)."""

    TRUSTED = auto()
    STALE = auto()  # the host has not been asked for a new one yet, so there is no deadline
    ASKED = auto()
    EXPIRED = auto()  # the binding certifies nothing, but still restricts records


class Certification(Struct, frozen=True):
    """The binding of the certificate in a host's last reply, and this node's trust in that certificate."""

    binding: Binding | None = None  # None if this node has seen no certificate
    trust: Trust = Trust.TRUSTED
    expires_at: float = inf  # finite exactly while ASKED

    @property
    def is_trusted(self) -> bool:
        return self.trust is Trust.TRUSTED

    @property
    def is_expired(self) -> bool:
        return self.trust is Trust.EXPIRED


class Member(Struct):
    """A verified node in the member table."""

    address: Address
    state: MemberState
    protocol: PeerProtocol
    entry: Entry
    line: bytes  # the encoded entry
    record: Record | None  # None exactly if the protocol is LEGACY
    source: str  # how the node was discovered
    suspicion: Suspicion = field(default_factory=lambda: NO_SUSPICION)
    via: Address | None = None  # the peer that relayed the latest update; None if first-hand
    is_listed: bool = False  # a peer has reported it as a suspect or dead; this matters while it is RESTORED
    saved_start: int | None = None  # the start time of its process, according to the snapshot
    tenure: Tenure = field(default_factory=Tenure)
    contacted_at: float | None = None
    last_rtt_s: float | None = None  # the duration of the last request that it answered
    uptime: UptimeBound | None = None  # None until it has reported its uptime first-hand
    refutation_signed_at: float = -inf  # the earliest time at which it can have signed its last refutation
    undated_refutation_at: float = -inf  # when a genuine refutation of unknown age last arrived
    proved_at: float = -inf  # when its last proof of life arrived
    busy_until: float = -inf  # a suspicion that begins earlier may get a grace period
    weak_link_at: float = -inf  # when a proof of life last showed that this node's link to it is broken
    certification: Certification = Certification()

    @property
    def alive_at(self) -> float:
        """When its last reply or proof of life arrived."""
        return max(self.contacted_at or -inf, self.proved_at)

    @property
    def is_saved_process(self) -> bool:
        """Whether the member has not restarted since the snapshot, as far as this node knows."""
        return bool(self.record and self.saved_start and self.saved_start == self.record.started_at)

    @property
    def gossip_line(self) -> bytes:
        """The line that native peers exchange for this member: its record, or else its entry."""
        return self.record.line if self.record is not None else self.line

    @property
    def update_source(self) -> str:
        """How the latest update arrived, as the `source` field of events shows it."""
        if self.via in (None, self.address):
            return FIRST_HAND
        return format_relayed_source(self.via) if self.record is not None else str(self.via)


class Tombstone(Struct):
    """A node that was removed from the table or failed to join it, with its retry schedule."""

    address: Address
    state: MemberState
    protocol: PeerProtocol
    reason: str  # why the last probe failed, or else "left", "misbehaving" or "blocked"
    since: float
    entry: Entry | None  # the last accepted entry; None if the node never was a member
    record: Record | None
    retry_at: float = inf
    retries: int = 0
    is_flap: bool = False  # its death counted towards flapping, and so will its return
    successor: Address | None = None  # where its host has returned, or was replaced
    has_witness: bool = False  # it is MISSING, and a witness has answered (`membership/witnesses.py`)
    is_presumed: bool = False  # it died while this node heard no peer (`membership/presumption.py`)
    has_stranger: bool = False  # a different host, with another cluster name, has answered a retry
    last_failure: str = ""  # why the last retry failed
    is_hung: bool | None = None  # its host accepts connections that time out; None if that is unknown
    early_retry_from: float = -inf  # the earliest time for another retry ahead of schedule
    reported_retry_from: float = -inf  # the same, for one that a peer's report causes
    # The earliest time at which a peer that still lists the node triggers an indirect probe.
    indirect_probe_from: float = -inf
    last_probe_at: float = inf  # when the last failed retry began; an ack needs a nonce drawn since then
    # Events describe a rejoin relative to this record, and a leave record is passed on to peers. It is None
    # for a blocked node. A restart keeps only the leave records that are signed for the present cluster name.
    record_at_removal: Record | None = None
    certification: Certification = Certification()  # these three as in `Member`
    tenure: Tenure = field(default_factory=Tenure)
    alive_at: float = -inf

    @property
    def leave_record(self) -> Record | None:
        """The record that proves to a peer that the node has left, if there is one."""
        record = self.record_at_removal
        return record if record is not None and record.is_leaving else None

    @property
    def is_banned(self) -> bool:
        """Whether the node misbehaved or the operator blocked it."""
        return self.state in (MemberState.BANNED, MemberState.BLOCKED)

    @property
    def has_died(self) -> bool:
        """Whether the node was a member until this node found it dead."""
        return self.state in DIED

    @property
    def is_expected_back(self) -> bool:
        """Whether the node left gracefully, and was not drained, replaced or gone for good."""
        if self.state is not MemberState.LEFT or not self.is_vacant or self.is_final:
            return False
        health = self.record.actual_health if self.record else None
        return health is None or health.drained is None

    @property
    def is_final(self) -> bool:
        """Whether the node has announced that it should not be awaited."""
        return self.record is not None and self.record.is_final_leave

    @property
    def is_vacant(self) -> bool:
        """Whether the host has died or left, and has neither returned nor been replaced."""
        return self.successor is None and (self.has_died or self.state is MemberState.LEFT)

    @property
    def is_reported_dead(self) -> bool:
        """Whether this node lists the host as dead to its peers."""
        return self.has_died and not (self.state is MemberState.MISSING and self.has_witness)

    @property
    def is_lost(self) -> bool:
        """Whether the node has died, and has a key with which it can prove that it is back."""
        return self.has_died and self.protocol is not PeerProtocol.LEGACY

    @property
    def may_return_by_ack(self) -> bool:
        """Whether an ack revives the node: it is lost, or has left and signed a newer record since."""
        has_restarted = (
            self.state is MemberState.LEFT and self.record is not None and not self.record.is_leaving
        )
        return self.is_lost or has_restarted

    def inherit(self, before: Member | Tombstone) -> None:
        """Keep what was known about the host, whatever its state."""
        self.certification = before.certification
        self.tenure = before.tenure
        self.alive_at = before.alive_at
        if isinstance(before, Tombstone):
            self.successor = before.successor

    def observe_failure(self, reason: str, *, has_connected: bool) -> None:
        """Record why a retry failed, and whether the host accepted the connection."""
        self.last_failure = reason
        if has_connected or reason != "timeout":
            self.is_hung = reason == "timeout"
        elif self.is_hung:
            # A hung process accepts nothing, so its listen queue fills up. The kernel then ignores further
            # connections, which looks the same as a host that has gone down since.
            self.is_hung = None

    def novelty_of(self, reason: str) -> Novelty:
        """Return "routine" if the previous retry failed for the same reason, and otherwise "known"."""
        return "routine" if reason == self.last_failure else "known"


type Peer = Candidate | Member | Tombstone


class Details(Struct, frozen=True):
    """The particulars of a piece of evidence, for the new state and its event."""

    reason: str = ""  # why a request failed
    source: str = ""  # how the node was discovered
    relay: Address | None = None  # the peer that delivered a proof of life
    entry: Entry | None = None  # the node's own entry and record, if the evidence includes them
    record: Record | None = None
    earlier_bans: int = 0  # the back-off of a new ban begins as if that many retries had failed
    former_host: str | None = None  # as in `MemberAdded`
    suspected_s: float | None = None  # these two as in `MemberBlacklisted`
    allowance_s: float | None = None
    is_hung: bool | None = None  # as in `Tombstone`
