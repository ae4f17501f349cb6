"""The events about lost hosts that discovery still lists (`views/fallback.py`, `membership/presumption.py`).

They are declared like those in `events.py`.
"""

from gossip.core.events import Event
from gossip.core.wire.address import Address


class MemberPresumed(Event, name="member_presumed", module="membership"):
    """Discovery has changed its view of a member that died while this node had lost all its peers.

    `presumed` is "healthy" while the node is still losing members, "unsure" while discovery falls back to the
    member, and "dead" once it no longer does, as when the node is in touch again but has not found it.
    """

    member: Address
    presumed: str


class FallbackListed(
    Event, name="fallback_listed", module="membership", level="warning", repeats=("named_service", "endpoint")
):
    """Gossip cannot vouch for a host. Its instance is listed only because it passes the `fallback_check`.

    Without that setting, the check is a TCP connection, and lists only unreachable members.
    """

    member: Address
    named_service: str
    endpoint: Address


class FallbackEnded(Event, name="fallback_ended", module="membership", repeats=("named_service", "endpoint")):
    """A `fallback_check` no longer lists an instance, usually because its node is back or the check fails."""

    member: Address
    named_service: str
    endpoint: Address


class FallbackFailed(
    Event, name="fallback_failed", module="membership", repeats=("named_service", "endpoint")
):
    """An instance has begun to fail its service's `fallback_check`."""

    member: Address
    named_service: str
    endpoint: Address
    reason: str


class FallbackAbandoned(Event, name="fallback_abandoned", module="membership"):
    """A former member's instance is not checked again until its node returns.

    The host has failed its fallback checks for a minute, or the endpoint belongs to another node now.
    """

    member: Address
    named_service: str
    endpoint: Address
