"""The one object that this node keeps per address: a `Candidate`, a `Member` or a `Tombstone`.

Each holds the address's state (`states.py`) and the facts that decide its next one. When the state moves to
another of the three groups, the object is replaced, and its facts go with it. Times are monotonic seconds.
"""

from __future__ import annotations

from enum import StrEnum, auto
from math import inf

from msgspec import Struct, field

from gossip.core.events import FIRST_HAND, Novelty, format_relayed_source
from gossip.core.states import MemberState
from gossip.core.uptime import UptimeBound
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.record import Record

_ACKS_UNTIL_UNREACHABLE = 2  # each after a failed probe


class PeerProtocol(StrEnum):
    """What the process at an address understands. `legacy.py` says how legacy peers are treated.

    A first-hand record makes a member NATIVE, and an accepted entry without a record makes it LEGACY. A probe
    that fails other than by a timeout turns NATIVE into UNCONFIRMED, until a fresh ack arrives. A tombstone
    that has a record is NATIVE if the node seems to be behind a partition, and otherwise UNCONFIRMED.
    """

    NATIVE = auto()  # it presented a signed record first-hand, so it knows the messages that begin with `#`
    UNCONFIRMED = auto()  # it was native, but may have stopped, and a legacy peer may have taken its port
    LEGACY = auto()  # no record of it is known, as for Pygossip


class Candidate(Struct):
    """An address that is not verified. Once it is REJECTED, reports of it are ignored for a while."""

    address: Address
    state: MemberState
    ignored_until: float = -inf
    failed_at: float = -inf  # when its last probe failed
    reported_ms: int = 0  # the highest incarnation that led to the last probe; a higher one is not ignored


class Unreachability(Struct):
    """Evidence that a member is alive although this node's direct probes fail."""

    since: float
    acks: int  # consecutive failed probes that were followed by an ack
    retry_at: float = inf  # the next probe, unless a new suspicion comes first

    @property
    def is_confirmed(self) -> bool:
        """Whether there were enough acks to call the member unreachable."""
        return self.acks >= _ACKS_UNTIL_UNREACHABLE


class Suspicion(Struct):
    """The probing of a member that may be dead. The member stays ALIVE until the first probe has failed."""

    next_probe_at: float  # infinity while a probe is in flight
    raised_at: float  # when the suspicion arose
    accused_at: float = inf  # when a peer's suspicion was first accepted
    is_disputed: bool = False  # a refutation has arrived, but this node cannot tell its age
    failing_since: float | None = None  # when the first failed probe began
    relays_asked_at: float = inf  # when that probe ended, and the first indirect probe was sent
    next_indirect_probe_at: float = inf  # unless another direct probe fails first
    relays_spared_at: float = -inf  # when an indirect probe was last left for the end of the suspicion
    silent_since: float | None = None  # the start of the current silence; a connection reset restarts it
    last_ack_at: float = -inf
    failed_probes: int = 0  # since the last reply or ack
    refusals: int = 0
    unreachability: Unreachability | None = None


NO_SUSPICION = Suspicion(next_probe_at=inf, raised_at=-inf)  # shared, so never change it


class NewKeyReport(Struct, frozen=True):
    """A peer's unverified report that a member has another key."""

    source: Address
    at: float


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
    contacted_at: float | None = None
    last_rtt_s: float | None = None  # the duration of the last request that it answered
    uptime: UptimeBound | None = None  # None until it has reported its uptime first-hand
    refutation_signed_at: float = -inf  # the earliest time at which it can have signed its last refutation
    refuted_at: float = -inf  # when a refutation last ended its suspicion
    undated_refutation_at: float = -inf  # when a genuine refutation of unknown age last arrived
    new_key_report: NewKeyReport | None = None  # the latest
    new_key_corroborated_at: float = -inf  # when a second peer last repeated such a report
    clock_disagreed_at: float = -inf  # when its clock was last too far from this node's for a stream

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
    successor: Address | None = None  # the member that has REPLACED it
    last_failure: str = ""  # why the last retry failed
    early_retry_from: float = -inf  # the earliest time for another retry ahead of schedule
    # The earliest time at which a peer that still lists the node triggers an indirect probe.
    indirect_probe_from: float = -inf
    last_probe_at: float = inf  # when the last failed retry began; an ack needs a nonce drawn since then
    # Events describe a rejoin relative to this record, and a leave record is passed on to peers. It is None
    # after a restart, and for a blocked node.
    record_at_removal: Record | None = None

    @property
    def is_banned(self) -> bool:
        """Whether the node misbehaved or the operator blocked it."""
        return self.state in (MemberState.BANNED, MemberState.BLOCKED)

    @property
    def has_died(self) -> bool:
        """Whether the node was a member until this node found it dead."""
        return self.state in (MemberState.DEAD, MemberState.REPLACED)

    @property
    def is_lost(self) -> bool:
        """Whether the node has died, and has a key with which it can prove that it is back."""
        return self.has_died and self.protocol is not PeerProtocol.LEGACY

    def novelty_of(self, reason: str) -> Novelty:
        """Return "routine" if the previous retry failed for the same reason, and otherwise "known"."""
        return "routine" if reason == self.last_failure else "known"


Peer = Candidate | Member | Tombstone
