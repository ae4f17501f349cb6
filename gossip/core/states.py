"""The member state machine: every state that an address can have at this node, and every transition.

                         candidates              members                    tombstones

    UNKNOWN -- report -> CANDIDATE  -- reply ->  ALIVE        -- removal ->  DEAD, MISSING, REPLACED,
                         REJECTED                SUSPECT      <- return ---  FAILED, LEFT, BANNED,
                                                 UNREACHABLE                 BLOCKED
                                    snapshot ->  RESTORED

ALIVE, SUSPECT and DEAD are SWIM's states. Most others exist because a node takes no peer's word about a third
node. An address that peers report is only a candidate until it replies. A missed heartbeat or a peer's
suspicion is no evidence at all: it schedules a probe, and the member stays ALIVE until that probe fails. So
each node has its own view, and states are never gossiped.

`TRANSITIONS` is the whole machine, and evidence for which it has no row changes nothing. A row that leads
back to the same state only emits its event. `Membership.change_state` (`membership/lifecycle.py`) applies the
rows to addresses, and `DisplacedHosts.change_state` to hosts that have lost theirs. Such a host begins in the
state that `find_displaced_state` gives. A node that restarts from its snapshot begins with its members
RESTORED, and its tombstones as they were. `detection/verdict.py` says when a suspicion times out, and
`PeerProtocol` what a member understands.

Flapping and health are not states; they describe a member in any state. Nor is the digit that users call a
node's "state", which is `entry.state`.
"""

from collections.abc import Callable, Set
from enum import StrEnum, auto
from typing import NamedTuple

from gossip.core import events as ev


class MemberState(StrEnum):
    """What this node knows about an address."""

    UNKNOWN = auto()  # nothing is stored

    CANDIDATE = auto()  # it may be a node, and a probe will tell
    REJECTED = auto()  # that probe failed, so reports of it are ignored for a while

    RESTORED = auto()  # it is from the snapshot, and has not shown that it is alive since
    ALIVE = auto()
    SUSPECT = auto()  # its last probe failed, and it has given no proof of life since
    UNREACHABLE = auto()  # it gives proofs of life, but this node's own probes fail

    DEAD = auto()
    MISSING = auto()  # it never got beyond RESTORED, and may be retired; users see "dead", without an alert
    REPLACED = auto()  # dead, and the same host is a member elsewhere; users see "left"
    FAILED = auto()  # it never was a member, and the operator's `join` failed; users see "dead"
    LEFT = auto()
    BANNED = auto()  # until it answers a pull properly; users see "misbehaving"
    BLOCKED = auto()  # by the operator; the only tombstone that is never retried and never expires


class PeerProtocol(StrEnum):
    """What the process at an address understands. `legacy.py` says how legacy peers are treated.

    A first-hand record makes a member NATIVE, and an accepted entry without a record makes it LEGACY. A probe
    that fails other than by a timeout turns NATIVE into UNCONFIRMED, until a fresh ack arrives. A tombstone
    that has a record is NATIVE if the node seems to be behind a partition, and otherwise UNCONFIRMED.
    """

    NATIVE = auto()  # it presented a signed record first-hand, so it knows the messages that begin with `#`
    UNCONFIRMED = auto()  # it was native, but may have stopped, and a legacy peer may have taken its port
    LEGACY = auto()  # no record of it is known, as for Pygossip


class Evidence(StrEnum):
    """What can change the state of an address."""

    REPORT = auto()  # a peer lists the address, or an unknown node dials this one
    REPLY = auto()  # it answers a request; to be admitted, with its own record or entry
    HELLO = auto()  # it dials this node, signs the hello with its trusted key, and sends its record
    ACK = auto()  # it signs a fresh nonce with its trusted key; any peer may relay the ack
    REFUTATION = auto()  # it floods a signed uptime that is provably recent (`detection/refutation.py`)
    REPEATED_PROOF = auto()  # after an ack or a refutation, the recheck fails too, and another follows
    PROBE_FAILURE = auto()  # a request fails, or the reply does not qualify it as a member
    SUSPICION_TIMEOUT = auto()  # two probes have failed, and the time of the verdict has come
    NO_TRACE = auto()  # the same for a RESTORED member that no peer has listed, if a witness may exist
    LISTED = auto()  # a peer lists the address, as a member, a suspect or dead; or no witness answers
    CONNECT_FAILURE = auto()  # the operator's `join` command (`Node.connect`) fails; not a pull from a seed
    LEAVE_RECORD = auto()  # first-hand from a member, or relayed and signed with its trusted key
    STRIKES = auto()  # too much garbage, or too many forgeries or false reports (`membership/reputation.py`)
    CONTRADICTION = auto()  # its own record contradicts its certificate (`membership/bindings.py`)
    HOST_RETURNED = auto()  # a member is the same host (`membership/succession.py`)
    ADDRESS_TAKEN = auto()  # another host replies at the address; `membership/displaced.py` keeps the old one
    BLOCK = auto()  # this and the next two are commands of the operator
    UNBLOCK = auto()
    RETIRE = auto()
    NOT_ALLOWED = auto()  # `gossip.allow` no longer includes it
    EXPIRY = auto()  # nothing has happened for long enough, or newer addresses need the room


class Cause(StrEnum):
    """What has happened to a host, in the feed of changes (`membership/feed.py`)."""

    JOINED = auto()
    RETURNED = auto()  # it had a tombstone
    UPDATED = auto()  # its process has announced something new
    RESTARTED = auto()  # another process of it runs, and the former one was not seen to end
    SUSPECTED = auto()
    ANSWERED = auto()  # a suspect or a member from the snapshot has proved to be alive
    DIED = auto()  # or it was banned
    WENT_MISSING = auto()  # DIED or WAS_RETIRED follows
    WAS_RETIRED = auto()  # while this node was off, by a witness's account; another peer may still cause DIED
    LEFT = auto()  # this may correct an earlier DIED
    REPLACED = auto()  # a former member has got a successor
    DISPLACED = auto()  # it has lost its address, and has a new `HostId`; DIED follows if it counted as alive
    BLOCKED = auto()
    EXCLUDED = auto()  # by `gossip.allow`
    RETIRED = auto()  # or unblocked
    EXPIRED = auto()


UNKNOWN = MemberState.UNKNOWN
CANDIDATE = MemberState.CANDIDATE
REJECTED = MemberState.REJECTED
RESTORED = MemberState.RESTORED
ALIVE = MemberState.ALIVE
SUSPECT = MemberState.SUSPECT
UNREACHABLE = MemberState.UNREACHABLE
DEAD = MemberState.DEAD
MISSING = MemberState.MISSING
REPLACED = MemberState.REPLACED
FAILED = MemberState.FAILED
LEFT = MemberState.LEFT
BANNED = MemberState.BANNED
BLOCKED = MemberState.BLOCKED

CANDIDATES = frozenset({CANDIDATE, REJECTED})
MEMBERS = frozenset({RESTORED, ALIVE, SUSPECT, UNREACHABLE})
DIED = frozenset({DEAD, MISSING, REPLACED})
TOMBSTONES = DIED | {FAILED, LEFT, BANNED, BLOCKED}
_UNLISTED = CANDIDATES | {UNKNOWN}
_RETRIED = TOMBSTONES - {BLOCKED}
_UNBLOCKED = _UNLISTED | MEMBERS | _RETRIED


class Transition(NamedTuple):
    """In any state of `before`, `evidence` leads to `after`, emits `event`, and publishes `cause`."""

    before: Set[MemberState]
    evidence: Evidence
    after: MemberState
    event: Callable[..., ev.Event] | None
    cause: Cause | None = None  # None if no host changes, or `membership/hosts.py` publishes the change


TRANSITIONS = (
    # Discovery and admission.
    Transition({UNKNOWN, CANDIDATE}, Evidence.REPORT, CANDIDATE, ev.CandidateDiscovered),
    Transition({REJECTED}, Evidence.REPORT, REJECTED, ev.CandidateDiscovered),  # a newer record is probed
    Transition({UNKNOWN, CANDIDATE}, Evidence.PROBE_FAILURE, REJECTED, ev.CandidateRefused),
    Transition(CANDIDATES, Evidence.EXPIRY, UNKNOWN, None),
    Transition(_UNLISTED, Evidence.REPLY, ALIVE, ev.MemberAdded, Cause.JOINED),
    Transition(_UNLISTED, Evidence.CONNECT_FAILURE, FAILED, ev.MemberBlacklisted),
    # After a restart.
    Transition({RESTORED}, Evidence.REPLY, ALIVE, ev.MemberConfirmed, Cause.ANSWERED),
    Transition({RESTORED}, Evidence.ACK, ALIVE, ev.MemberConfirmed, Cause.ANSWERED),
    Transition({RESTORED}, Evidence.PROBE_FAILURE, RESTORED, ev.MemberSuspected, Cause.SUSPECTED),
    Transition({RESTORED}, Evidence.NO_TRACE, MISSING, ev.MemberMissing, Cause.WENT_MISSING),
    Transition({MISSING}, Evidence.LISTED, DEAD, ev.MemberBlacklisted, Cause.DIED),
    # Failure detection.
    Transition({ALIVE, SUSPECT}, Evidence.PROBE_FAILURE, SUSPECT, ev.MemberSuspected, Cause.SUSPECTED),
    Transition({SUSPECT, UNREACHABLE}, Evidence.REPLY, ALIVE, ev.SuspicionCleared, Cause.ANSWERED),
    Transition({SUSPECT}, Evidence.ACK, ALIVE, ev.SuspicionCleared, Cause.ANSWERED),
    Transition({SUSPECT}, Evidence.REFUTATION, ALIVE, ev.SuspicionCleared, Cause.ANSWERED),
    Transition({ALIVE, SUSPECT}, Evidence.REPEATED_PROOF, UNREACHABLE, ev.MemberUnreachable, Cause.ANSWERED),
    # Removal.
    Transition(MEMBERS, Evidence.SUSPICION_TIMEOUT, DEAD, ev.MemberBlacklisted, Cause.DIED),
    Transition(MEMBERS | DIED, Evidence.LEAVE_RECORD, LEFT, ev.MemberBlacklisted, Cause.LEFT),
    Transition(MEMBERS, Evidence.STRIKES, BANNED, ev.MemberBlacklisted, Cause.DIED),
    Transition({REJECTED}, Evidence.STRIKES, BANNED, ev.MemberBlacklisted),
    Transition(_UNBLOCKED - {BANNED}, Evidence.CONTRADICTION, BANNED, ev.MemberBlacklisted, Cause.DIED),
    Transition(MEMBERS | DIED | {LEFT, BANNED}, Evidence.ADDRESS_TAKEN, UNKNOWN, ev.MemberDisplaced),
    # Tombstones.
    Transition(_RETRIED, Evidence.REPLY, ALIVE, ev.MemberRejoined, Cause.RETURNED),
    Transition(DIED, Evidence.HELLO, ALIVE, ev.MemberRejoined, Cause.RETURNED),
    # An ack revives a node that has left only if the node has signed a newer record since.
    Transition(DIED | {LEFT}, Evidence.ACK, ALIVE, ev.MemberRejoined, Cause.RETURNED),
    Transition({DEAD, MISSING}, Evidence.HOST_RETURNED, REPLACED, None),
    Transition(_RETRIED, Evidence.EXPIRY, UNKNOWN, ev.MemberForgotten, Cause.EXPIRED),
    # The operator.
    Transition(_UNBLOCKED, Evidence.BLOCK, BLOCKED, ev.MemberBlocked, Cause.BLOCKED),
    Transition(TOMBSTONES, Evidence.UNBLOCK, CANDIDATE, ev.MemberUnblocked, Cause.RETIRED),
    Transition(TOMBSTONES, Evidence.RETIRE, UNKNOWN, ev.MemberRetired, Cause.RETIRED),
    Transition(MEMBERS | _RETRIED, Evidence.NOT_ALLOWED, UNKNOWN, ev.MemberExcluded, Cause.EXCLUDED),
)
_BY_CAUSE = {(state, each.evidence): each for each in TRANSITIONS for state in each.before}


def find_transition(state: MemberState, evidence: Evidence) -> Transition | None:
    """Return the transition that `evidence` causes in `state`, or None if it changes nothing."""
    return _BY_CAUSE.get((state, evidence))


def find_displaced_state(state: MemberState, *, is_unexplained: bool) -> MemberState:
    """Return the state of a host that was in `state` when another host took its address.

    A member `is_unexplained` if it may have left, or have been retired, while this node was off.
    """
    if state in MEMBERS:
        return MISSING if is_unexplained else DEAD
    if state in (BANNED, BLOCKED):  # the ban was on the address, and the new host has answered its retry
        return DEAD
    return state
