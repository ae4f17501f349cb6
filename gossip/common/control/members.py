"""The members in a node's `look` reply, as templates, the Ansible inventory and `roll` use them. No I/O.

The fields of `TemplateMember` are visible to users' templates and must not be renamed. That keeps it apart
from the library's `Member`, whose released fields differ (there, `name` may be empty and equality is
by address). Both are built from a `MemberRow`.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf

from gossip.common.control.host_names import hostname_for_address, list_aliases
from gossip.common.control.rows import ClusterView, MemberRow
from gossip.core.views.check_rules import is_failing
from gossip.core.views.selection import (
    AVAILABLE,
    LIVE_STATUSES,
    Availability,
    Fallback,
    Policy,
    Query,
    find_availability,
    find_departure_left_s,
    is_discoverable,
    is_monitored,
)
from gossip.core.wire.address import Address

_HOSTNAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


@dataclass(frozen=True)
class TemplateMember:
    """A member as templates see it.

    aliases: the names by which ssh may know it. None of them has a special meaning, as localhost has.

    id: its gossip address. address, host, port: the gossip address too, until `at_port` substitutes a service
    port. name: its name, or else its address, because an empty value would shift the fields of a generated
    line. hostname: its lower-cased name if that is a valid and unique host name, otherwise derived from its
    address. health: its status, such as "ok", "suspect" or "dead". is_usable: false for a live member that is
    unreachable, flapping or unhealthy. ill: why it reports itself as unhealthy, or "". drained: the reason
    for its drain, or None. is_starting: whether one of its health checks has not passed since it started.
    is_overdue: whether a failing check is no longer excused by the member's start. service: the name of the
    service of which it stands for an instance, or "".

    The remaining fields are for the selection rule. A tombstone counts as available, so that filters can be
    applied to `dead`. `selected_by` survives Jinja's own filters, such as `sort`, which return plain lists.
    """

    id: str
    address: str
    host: str
    port: int
    name: str
    hostname: str
    tags: Mapping[str, str]
    state: int | None
    health: str
    aliases: tuple[str, ...] = field(default=(), kw_only=True)
    is_usable: bool = True
    ill: str = ""
    drained: str | None = None
    is_starting: bool = False
    is_overdue: bool = False
    service: str = field(default="", kw_only=True)
    certified_tags: Mapping[str, str] = field(default_factory=dict, kw_only=True, repr=False)
    fallback: Fallback = field(default_factory=dict, kw_only=True, repr=False)
    presumed: str = field(default="", kw_only=True, repr=False)
    is_monitored: bool = field(default=True, kw_only=True, repr=False)
    availability: Availability = field(default=AVAILABLE, repr=False)
    policy: Policy = field(default=Policy(), repr=False)
    selected_by: Query | None = field(default=None, repr=False, compare=False)

    @property
    def instance_name(self) -> str:
        """A name that is unique in a list of members or of instances: `web-1` or `web-1_8080`."""
        return f"{self.hostname}_{self.port}" if self.service else self.hostname


def members_from_view(view: ClusterView) -> tuple[list[TemplateMember], list[TemplateMember]]:
    """Return the live members and the tombstones in a node's view, each sorted by address."""
    rows = sorted(view.rows, key=lambda row: Address.parse(row.address).sort_key)
    policy = view.policy
    live = [row for row in rows if row.is_live]
    tombstones = _members_from_rows([row for row in rows if not row.is_live], policy)
    return _members_from_rows(live, policy), [replace(each, availability=AVAILABLE) for each in tombstones]


def list_former(view: ClusterView) -> list[TemplateMember]:
    """Return the former members that the selection rule may still return, or that are still monitored."""
    rows = [row for row in view.rows if is_discoverable(row) or is_monitored(row)]
    if all(row.is_live for row in rows):
        return []
    # Their names depend on the live members, because HAProxy refuses two servers of the same name.
    return [member for member in _members_from_rows(rows, view.policy) if member.health not in LIVE_STATUSES]


def find_view_lifetime_s(view: ClusterView) -> float:
    """Return after how long a selection from this view may change without any update from the node."""
    return min(filter(None, map(find_departure_left_s, view.rows)), default=inf)


def _members_from_rows(rows: Sequence[MemberRow], policy: Policy) -> list[TemplateMember]:
    """Convert the rows of a cluster view to Members, giving each a hostname that is unique among them."""
    addresses = [Address.parse(row.address) for row in rows]
    fallbacks = [hostname_for_address(address) for address in addresses]
    name_counts = Counter([*fallbacks, *(row.name.lower() for row in rows)])
    members = []
    for row, address, fallback in zip(rows, addresses, fallbacks, strict=True):
        name = row.name.lower()
        is_unique = name_counts[name] == 1
        hostname = name if is_unique and _HOSTNAME.fullmatch(name) else fallback
        members.append(
            TemplateMember(
                id=str(address),
                address=str(address),
                host=address.host,
                port=address.port,
                name=row.name or str(address),
                hostname=hostname,
                aliases=list_aliases(row.name, address, hostname, is_unique=is_unique),
                # Sorted, so that a new order is not a change. Empty tags count as absent, as in /sd.
                tags={tag: value for tag, value in sorted(row.tags.items()) if value},
                state=row.state,
                health=row.status,
                is_usable=not row.is_live or row.usable,
                ill=row.unhealthy_reason,
                drained=row.drained,
                is_starting=bool(row.starting),
                is_overdue=is_failing(row),
                certified_tags=row.certified_tags,
                fallback=row.fallback,
                presumed=row.presumed,
                is_monitored=is_monitored(row),
                availability=find_availability(row),
                policy=policy,
            )
        )
    return members
