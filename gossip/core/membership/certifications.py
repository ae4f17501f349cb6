"""Expire a binding when the certificate that showed it is no longer trusted.

After a key rotation, most members have a new certificate that this node has not seen yet. So a binding first
becomes stale: it still counts, while the member is probed in each round. Any reply renews it. Without a reply
it expires at a deadline, which the member cannot move. An expired binding certifies nothing, but records must
still agree with it. A binding from a snapshot starts out stale.
"""

from __future__ import annotations

from collections.abc import Container
from random import Random
from typing import Final

from gossip.core import events as ev
from gossip.core.membership.bindings import find_certified
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.probe_queue import PendingProbe, ProbeReason
from gossip.core.peers import Tombstone
from gossip.core.states import MemberState
from gossip.core.wire.address import Address
from gossip.core.wire.binding import Binding

_RENEWAL_S: Final = 10.0
_RENEWALS_PER_SECOND: Final = 50  # all nodes probe each other at once, so a large cluster gets more time

TrustedBindings = Container[tuple[Address, Binding]]


def mark_stale(membership: Membership, trusted: TrustedBindings, now: float) -> None:
    """Set a deadline for each binding of a member or tombstone that is not in `trusted`."""
    stale = [
        host.address
        for hosts in (membership.members.values(), membership.tombstones)
        for host in hosts
        if host.record and host.binding and (host.address, host.binding) not in trusted
    ]
    deadline = now + _RENEWAL_S + len(stale) / _RENEWALS_PER_SECOND
    for address in stale:
        membership.stale_bindings.setdefault(address, deadline)


def begin_round(membership: Membership, busy: Container[Address], rng: Random, now: float) -> list[ev.Event]:
    """Expire overdue bindings. Queue a probe of each member that has yet to renew, unless it is `busy`.

    Suspects and restored members are probed anyway. An unreachable one is too, but only rarely.
    """
    events: list[ev.Event] = []
    stale = membership.stale_bindings
    for address in rng.sample([*stale], len(stale)):
        host = membership.lookup(address)
        if host is None or (isinstance(host, Tombstone) and not find_certified(host)):
            del stale[address]
            continue
        if find_certified(host) and now >= stale[address]:
            host.is_binding_expired = True
            membership.changes.mark(address)
            events.append(ev.MemberCertified(address, "", {}))
        needs_probe = host.state is MemberState.ALIVE or (
            host.state is MemberState.UNREACHABLE and not host.is_binding_expired
        )
        if needs_probe and address not in busy:
            membership.queue_probe(PendingProbe(address, None, ProbeReason.RETRY, now, record=host.record))
    return events
