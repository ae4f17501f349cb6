"""Refutations: a suspect answers the whole cluster with one signature.

    #refute 10.0.0.7:5001 1795400821123 86400250 KEY SIGNATURE    its address, run and uptime

A suspicion spreads to every node. If each needed its own proof of life, a member that was only slow would
spend its CPU on handshakes, and be declared dead for that reason. So, as in SWIM, the suspect floods a
refutation. Nodes that accept it settle their suspicion and cancel their probes.

A malicious member can withhold a signed line and deliver it later. So a node accepts a refutation only if it
can prove that the line is a few seconds old at most (`core/uptime.py`). Just after either node has restarted,
the age is unknown. Such an *undated* refutation proves nothing, and only shows that the member is busy.
"""

from collections.abc import Mapping
from math import inf
from typing import Literal

from gossip.core.detection.indirect_probe import LocalIdentity
from gossip.core.detection.local_lag import LocalLag
from gossip.core.effects import Instant
from gossip.core.peers import Member
from gossip.core.rate_limit import RateLimit
from gossip.core.settings import LiveSettings
from gossip.core.uptime import tighten_bound
from gossip.core.wire.address import Address
from gossip.core.wire.messages import (
    JoinStage,
    Refutation,
    SyncStage,
    Uptime,
    encode_refutation,
    encode_uptime,
    find_uptime,
    is_relayed_probe,
    parse_nonces,
)

_ACCUSERS = 2  # one neighbour alone may have a broken link, and gets an ack
_RELAYED_PROBERS = 3
_ACCUSATION_TTL_S = 3.0
_MIN_INTERVAL_S = 1.0  # between two refutations of this node
_MIN_ACCEPTED_INTERVAL_S = _MIN_INTERVAL_S / 2  # between two of a member
_MIN_UNDATED_INTERVAL_S = 5.0  # longer than a flood takes, because only this limit ends the flood
_BURST, _REFILL_S = 5, 60.0  # so that malicious neighbours cannot make this node flood the cluster
_MAX_SLEW_S = 1.0  # NTP corrects small errors by changing the rate of the monotonic clock too

type Verdict = Literal["accepted", "undated", "ignored", "forged"]


class Refutations:
    """Decide when this node refutes a suspicion, and which refutations of members are proof of life."""

    def __init__(
        self,
        settings: LiveSettings,
        local: LocalIdentity,
        members: Mapping[Address, Member],
        lag: LocalLag,
        now: Instant,
    ) -> None:
        self._settings = settings
        self._local = local
        self._members = members
        self._lag = lag
        self._run = local.record.incarnation_ms
        self._started_at = now.mono
        self._accused_at: dict[Address, float] = {}  # by neighbour, since the last refutation
        self._refuted_at = -inf
        self._budget = RateLimit(_BURST)
        self._wall_offset_s = now.wall - now.mono

    # This node as the suspect.

    def build_uptime_line(self, now: Instant, *stages: SyncStage | JoinStage | None) -> bytes:
        """Return the `#uptime` line for a reply, with its newline. It is unsigned, so nobody can flood it."""
        return encode_uptime(self._read_uptime(now), *stages) + b"\n"

    def answer_accusation(self, line: bytes, neighbour: Address, now: Instant) -> bytes | None:
        """Count a neighbour's `#suspect` line about this node. Return a refutation to flood, or None.

        A relayed line usually stands for one broken link, and needs only an ack. But a node may keep its
        streams alive while all other connections time out. So a relayed line counts too if it has the nonces
        of several probers. A node that knows that it is slow waits for no further sign, because it may be
        unable to answer later.
        """
        if now.mono < self._refuted_at + _MIN_INTERVAL_S:  # it was probably sent before the last one arrived
            return None
        if self._lag.slow_at > self._refuted_at:
            return self.refute(now)
        if is_relayed_probe(line) and len(parse_nonces(line)) < _RELAYED_PROBERS:
            return None
        since = now.mono - _ACCUSATION_TTL_S
        self._accused_at = {peer: at for peer, at in self._accused_at.items() if at > since}
        self._accused_at[neighbour] = now.mono
        if len(self._accused_at) < _ACCUSERS:
            return None
        return self.refute(now) if self._budget.try_take(None, _REFILL_S, now.mono) else None

    def refute(self, now: Instant) -> bytes:
        """Return a new refutation to flood."""
        self._accused_at = {}
        self._refuted_at = now.mono
        own = self._local.record
        return self._local.sign(encode_refutation(own.address, self._read_uptime(now), own.key))

    def _read_uptime(self, now: Instant) -> Uptime:
        return Uptime(self._run, int(1000 * (now.mono - self._started_at)))

    # This node as an observer.

    def observe_reply(self, member: Member, reply: bytes, began: Instant, now: Instant) -> None:
        """Store the uptime, if any, in a member's own reply to a request that started at `began`."""
        self._drop_bounds_after_suspend(now)
        if now.wall - began.wall > now.mono - began.mono + _MAX_SLEW_S:  # it may predate that suspend
            return
        reading = find_uptime(reply)
        if reading is not None:
            member.uptime = tighten_bound(member.uptime, reading, began.mono, now.mono)

    def judge(self, member: Member, refutation: Refutation, now: Instant) -> Verdict:
        """Accept a genuine refutation once, if it is provably recent."""
        self._drop_bounds_after_suspend(now)
        is_trusted = member.record is not None and refutation.key == member.record.key
        if not is_trusted or refutation.key in self._local.disputed_keys:
            return "ignored"
        if member.uptime is None or refutation.uptime.run > member.uptime.reading.run:
            return self._judge_undated(member, refutation, now.mono)
        signed_at = member.uptime.earliest_time(refutation.uptime)
        if signed_at is None or signed_at <= self._expired_at(member, now.mono):
            return "ignored"
        if signed_at < member.refutation_signed_at + _MIN_ACCEPTED_INTERVAL_S:
            return "ignored"
        if problem := self._check_signature(refutation):
            return problem
        if signed_at > now.mono + _MAX_SLEW_S:  # this node's clock must have paused
            member.uptime = None
            return "ignored"
        member.refutation_signed_at = signed_at
        return "accepted"

    def _expired_at(self, member: Member, now: float) -> float:
        """Return the latest signing time at which a refutation is too old.

        An overload delays both the line and the request that dates it. Slowness does not explain a failure to
        connect, so after one, a refutation must be as fresh as an ack.
        """
        oldest = now - self._settings.current.suspicion.silent_s - self._lag.allowance_s
        return oldest if member.suspicion.has_connected else max(oldest, member.suspicion.since)

    def _judge_undated(self, member: Member, refutation: Refutation, now: float) -> Verdict:
        """Verify a refutation of unknown age, unless it is a repeat or cannot give the member any time."""
        if now < member.undated_refutation_at + _MIN_UNDATED_INTERVAL_S or not member.suspicion.has_connected:
            return "ignored"
        if problem := self._check_signature(refutation):
            return problem
        member.undated_refutation_at = now
        return "undated"

    def _check_signature(self, refutation: Refutation) -> Verdict | None:
        """Return the verdict on a refutation whose signature is invalid, and None for a valid one."""
        if self._local.verify(refutation.line, refutation.key):
            return None
        return "forged" if self._local.is_forged(refutation.line, refutation.key) else "ignored"

    def _drop_bounds_after_suspend(self, now: Instant) -> None:
        """Forget all bounds if the wall clock has jumped forward: the monotonic one may have paused."""
        offset_s = now.wall - now.mono
        if offset_s > self._wall_offset_s + _MAX_SLEW_S:
            for member in self._members.values():
                member.uptime = None
        self._wall_offset_s = offset_s
