"""Incidents for hosts that left gracefully and have not returned within `notify.left_after_s`.

Departures have their own scheduler for each receiver, with their own claims and budget. Nodes without the
setting, including older versions, know nothing of them. In a shared scheduler, a departure would therefore
shift the turns of other alerts on some nodes only, and scaling a cluster down could use up the budget for
deaths.

An incident opens only when the host is overdue, so an ordinary restart leaves no trace.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from math import inf

from gossip.common.presentation.outage import filter_overdue
from gossip.core.effects import Instant
from gossip.core.host import HostId
from gossip.core.views.models import MemberView
from gossip.features.alerts.incidents import IncidentTracker


def derive_departure_fingerprint(receiver: str) -> str:
    """Return the fingerprint for claims and saved state about departures, given that of their receiver."""
    return blake2b(f"{receiver} left".encode(), digest_size=3).hexdigest()


def update_departures(
    incidents: IncidentTracker,
    absent: Sequence[MemberView],
    find_row: Callable[[HostId], MemberView | None],
    after_s: float,
    now: Instant,
    *,
    is_at_startup: bool,
) -> float:
    """Make `incidents` match the `absent` members. Return the seconds until another is overdue, or inf.

    A host has recovered if it is a member again, or has been replaced. The incident of a host that was
    retired, blocked or forgotten, or that returned only briefly, is suspended. `find_row` returns the view of
    a member or tombstone.
    """
    overdue = {view.host_id: view for view in filter_overdue(absent, after_s)}
    waiting = {view.host_id: view for view in absent if view.host_id not in overdue}
    for member in {each.host for each in incidents} - overdue.keys():
        row = None if member in waiting else find_row(member)
        if row is not None and row.tombstone_status in (None, "left"):
            incidents.record_recovery(member, now)
        else:
            incidents.suspend(member, now)
    for member, view in overdue.items():
        incidents.record_failure(
            member,
            now,
            name=view.name or "",
            since_s=view.gone_s or 0.0,
            is_at_startup=is_at_startup,
            is_stable=True,
            is_departure=True,
        )
    return min((after_s - (view.gone_s or 0.0) for view in waiting.values()), default=inf)
