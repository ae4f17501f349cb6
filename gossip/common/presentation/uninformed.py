"""The former members that cannot learn of a drain, for `drain`, `status` and `roll`.

A load balancer keeps sending traffic while its node is cut off or stopped: by its fallback check, or from the
file that `follow` wrote last. Services are not gossiped, so any former member may be such a balancer. The
exception is a host of the drained one's role that left: that is a reboot or a scale-in, and ordinary work.
A program that uses the library has no such fallback, so it is named only if it may still be running.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from gossip.common.presentation.outage_text import list_names
from gossip.core.text import printable
from gossip.core.views.selection import Condition

# A member that was lost this long after a drain began has applied it. A death is noticed late.
_INFORMED_AFTER_S: Final = {"left": 5.0, "dead": 60.0}


class _Host(Condition, Protocol):
    """A `MemberView` or a `MemberRow`."""

    @property
    def address(self) -> str: ...
    @property
    def name(self) -> str | None: ...
    @property
    def state(self) -> int | None: ...
    @property
    def program(self) -> object: ...


def is_uninformed(host: _Host, tags: Mapping[str, str], drained_s: float) -> bool:
    """Return whether a former member may be at work, without knowing of a drain that is `drained_s` old.

    `tags` are those of the drained host. If it has no role, hosts with the same tag names share its job.
    """
    if host.state is None or host.displaced or host.drained is not None:
        return False
    if host.program and (host.status == "left" or host.blacklisted == "refused"):
        return False
    if "role" in tags:
        is_same_role = host.tags.get("role") == tags["role"]
    else:
        is_same_role = host.tags.keys() == tags.keys()
    if host.status != "dead" and (is_same_role or not host.expected_back):
        return False
    return drained_s - (host.tombstone_age_s or 0.0) < _INFORMED_AFTER_S[host.status]


def describe_uninformed(hosts: Sequence[_Host]) -> str:
    """Return the warning about these former members, or "" if there are none."""
    if not hosts:
        return ""
    names = list_names([f"{printable(each.name or each.address)} ({each.status})" for each in hosts])
    return f"{names} cannot learn of the drain, so any load balancer there keeps sending traffic"
