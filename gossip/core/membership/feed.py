"""The feed of host changes: what has happened to each other host, decided once and published in order.

Log events are about addresses, and one change may cause several of them or none. A consumer that followed a
host through those events would need its own rules for displaced, missing and replaced hosts. So hooks, alerts
and the history read `HostChange` values instead, as memberlist's users read its `EventDelegate`.

Changes travel among a handler's events, which keeps both in one order, but they are not logged. Nor are they
coalesced: a host that joins and leaves within one handler has two changes, each with its own views.
"""

from collections.abc import Callable, Sequence

from gossip.core.effects import Instant
from gossip.core.events import Event
from gossip.core.host import DisplacedHost, HostId, address_of
from gossip.core.membership.changes import Changes
from gossip.core.states import Cause


class HostChange[View](Event, name=""):  # View is always `MemberView`, which a higher layer defines
    """One change of a host. A view is None while the host is neither a member nor a tombstone.

    `reason` explains a death or a leave, as in `MemberBlacklisted`.
    """

    host: HostId
    cause: Cause
    before: View | None
    after: View | None
    reason: str = ""

    @property
    def displaced_host(self) -> DisplacedHost | None:
        """The new key for whatever a consumer has stored under the address, if the cause is DISPLACED."""
        return self.host if self.cause is Cause.DISPLACED and isinstance(self.host, DisplacedHost) else None


class HostFeed:
    """Make and publish the changes. Until a consumer sets `find_view`, none is published.

    `find_reason` returns why a host has a tombstone, or "".
    """

    def __init__(self, changes: Changes, find_reason: Callable[[HostId], str]) -> None:
        self._changes = changes
        self._find_reason = find_reason
        self.find_view: Callable[[HostId, Instant], object] | None = None

    def apply(
        self,
        host: HostId,
        cause: Cause | None,
        now: Instant,
        change: Callable[[], Sequence[Event] | None] = lambda: None,
    ) -> list[Event]:
        """Run `change`, mark the host, and return its `HostChange`, then any events that `change` returns.

        Without a `cause`, the host is only marked, for the snapshot and the directory.
        """
        self._changes.mark(host)
        if cause is None or self.find_view is None:
            return [*(change() or ())]
        former_id = address_of(host) if cause is Cause.DISPLACED else host
        before = self.find_view(former_id, now)
        consequences = change() or ()
        after = self.find_view(host, now)
        return [HostChange(host, cause, before, after, self._find_reason(host)), *consequences]
