"""Expire a binding when the certificate that showed it is no longer trusted.

After a key rotation, most members have a new certificate that this node has not seen yet. So a binding still
counts until its member has had the chance to present it again:

    TRUSTED --loss of trust--> STALE --request sent--> ASKED --deadline--> EXPIRED

The member is probed at each tick, and any reply makes its binding TRUSTED (`replies.py`). The deadline runs
from the first request, and the member cannot move it. If it ran from the loss of trust, a binding could
expire while its probe was still queued, and a service that requires certified tags would briefly be empty. A
binding from a snapshot starts out STALE.
"""

from collections.abc import Container
from math import inf
from random import Random
from typing import Final

from gossip.core import events as ev
from gossip.core.effects import Output, SendRequest
from gossip.core.membership.bindings import find_certified
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.peers import Certification, Member, Tombstone, Trust
from gossip.core.states import MemberState
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding

_RENEWAL_S: Final = 10.0
_RENEWALS_PER_SECOND: Final = 50  # all nodes probe each other at once, so a large cluster gets more time

type TrustedBindings = Container[tuple[Address, Binding]]


class BindingRenewals:
    """Move bindings from TRUSTED to EXPIRED, and probe their members. Times are monotonic seconds."""

    def __init__(self, membership: Membership, rng: Random) -> None:
        self._membership = membership
        self._rng = rng
        self._pending: list[Address] = []  # an index of the hosts that may have yet to renew
        self._renewal_s = _RENEWAL_S
        self._next_expiry_at = inf

    def mark_stale(self, trusted: TrustedBindings, now: float) -> None:
        """Begin the renewal of each binding of a member or tombstone that is not in `trusted`."""
        hosts: list[Member | Tombstone] = [*self._membership.members.values(), *self._membership.tombstones]
        for host in hosts:
            binding = find_certified(host)
            if binding and host.certification.is_trusted and (host.address, binding) not in trusted:
                host.certification = Certification(binding, Trust.STALE)
        self._pending = [host.address for host in hosts if not host.certification.is_trusted]
        self._renewal_s = _RENEWAL_S + len(self._pending) / _RENEWALS_PER_SECOND
        for tombstone in self._membership.tombstones:  # its next retry may be hours away
            self._start_deadline(tombstone, now)

    def tick(self, busy: Container[Address], now: float) -> None:
        """Queue a probe of each member that has yet to renew, unless it is `busy`.

        Suspects and restored members are probed anyway. An unreachable one is too, but only rarely.
        """
        hosts = self._list_pending()
        self._pending = [host.address for host in hosts]
        for host in self._rng.sample(hosts, len(hosts)):
            needs_probe = host.state is MemberState.ALIVE or (
                host.state is MemberState.UNREACHABLE and not host.certification.is_expired
            )
            if isinstance(host, Tombstone):  # it may have left before it was asked
                self._start_deadline(host, now)
            elif needs_probe and host.address not in busy:
                probe = PendingProbe(host.address, None, ProbeReason.RETRY, now, record=host.record)
                self._membership.queue_probe(probe)

    def update_deadlines(self, out: Output, now: float) -> None:
        """Start the deadlines of the hosts to which `out` sends a request, and expire overdue bindings."""
        for effect in out.effects if self._pending else ():
            if isinstance(effect, SendRequest) and (host := self._membership.lookup(effect.peer)):
                self._start_deadline(host, now)
        if now < self._next_expiry_at:
            return
        hosts = self._list_pending()
        for host in hosts:
            if now >= host.certification.expires_at:
                host.certification = Certification(host.certification.binding, Trust.EXPIRED)
                self._membership.changes.mark(host.address)
                out.events.append(ev.MemberCertified(host.address, "", {}))
        self._next_expiry_at = min((host.certification.expires_at for host in hosts), default=inf)

    def next_due(self) -> float:
        """Return when to call `update_deadlines` at the latest."""
        return self._next_expiry_at

    def _list_pending(self) -> list[Member | Tombstone]:
        hosts = map(self._membership.lookup, self._pending)
        return [host for host in hosts if host is not None and not host.certification.is_trusted]

    def _start_deadline(self, host: Member | Tombstone, now: float) -> None:
        if host.certification.trust is Trust.STALE:
            host.certification = Certification(host.certification.binding, Trust.ASKED, now + self._renewal_s)
            self._next_expiry_at = min(self._next_expiry_at, host.certification.expires_at)
