"""The feed of host changes: what has happened to each other host, decided once and published in order.

Log events are about addresses, and one change may cause several of them or none. A consumer that followed a
host through those events would need its own rules for displaced, missing and replaced hosts. So hooks, alerts
and the history read `HostChange` values instead, as memberlist's users read its `EventDelegate`.

Changes travel among a handler's events, which keeps both in one order, but they are not logged. Nor are they
coalesced: a host that joins and leaves within one handler has two changes, each with its own views.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from gossip.core.effects import Instant
from gossip.core.events import Event
from gossip.core.host import DisplacedHost, HostId
from gossip.core.states import Cause

_View = TypeVar("_View")  # always `MemberView`, which a higher layer defines


class HostChange(Event, Generic[_View], name=""):
    """One change of a host. A view is None while the host is neither a member nor a tombstone.

    `reason` explains a death or a leave, as in `MemberBlacklisted`.
    """

    host: HostId
    cause: Cause
    before: _View | None
    after: _View | None
    reason: str = ""

    @property
    def displaced_host(self) -> DisplacedHost | None:
        """The new key for whatever a consumer has stored under the address, if the cause is DISPLACED."""
        return self.host if self.cause is Cause.DISPLACED and isinstance(self.host, DisplacedHost) else None


class HostFeed:
    """Build the changes. Until a consumer sets `find_view`, the methods do nothing."""

    def __init__(self) -> None:
        self.find_view: Callable[[HostId, Instant], object] | None = None

    def read(self, host: HostId, now: Instant) -> object:
        """Return the view of a host that is about to change, for `publish`."""
        return None if self.find_view is None else self.find_view(host, now)

    def publish(
        self, host: HostId, cause: Cause, before: object, now: Instant, reason: str = ""
    ) -> list[Event]:
        """Return the change that a host has just undergone, for the handler's events."""
        return (
            [] if self.find_view is None else [HostChange(host, cause, before, self.read(host, now), reason)]
        )
