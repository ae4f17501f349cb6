"""Build the values of the feed of host changes, for tests of its consumers."""

from gossip.core.host import DisplacedHost, address_of
from gossip.core.membership.feed import HostChange
from gossip.core.states import Cause
from gossip.core.views.models import MemberView


def view_of(host, state=0, **fields):
    if isinstance(host, DisplacedHost):
        fields |= {"name": host.name, "displaced": True}
    return MemberView(str(address_of(host)), state, **fields)


def joined(host, **fields):
    return HostChange(host, Cause.JOINED, None, view_of(host, **fields))


def departed(host, reason, **fields):
    """Return a leave, a ban or a death, as `reason` implies. Both views have the `fields`."""
    status = reason if reason in ("left", "misbehaving") else "dead"
    cause = Cause.LEFT if reason == "left" else Cause.DIED
    return HostChange(host, cause, view_of(host, **fields), view_of(host, status=status, **fields), reason)


def returned(host, after_s):
    return HostChange(
        host, Cause.RETURNED, view_of(host, status="dead", tombstone_age_s=after_s), view_of(host)
    )


def forgotten(host, cause=Cause.EXPIRED):
    return HostChange(host, cause, view_of(host, status="dead"), None)
