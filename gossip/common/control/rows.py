"""A node's member rows, decoded for clients: the library, `roll`, `follow`, `inventory` and `install`.

Only this module knows the JSON keys of a row, and what it means that one is absent. Decode a reply
where it arrives, so that mypy checks every later read. The node's side is `MemberView`, which needs msgspec;
the library must not import that.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from gossip.core.views.selection import LIVE_STATUSES, Fallback, Policy, read_policy

_DEFAULT_POLICY: Final = Policy()


class CheckRow(NamedTuple):
    """A failing or starting check, as in `FailingCheck`."""

    name: str
    why: str
    affects: tuple[str, ...] | None


class MemberRow:
    """A member or tombstone. The fields are those of `MemberView`, with these differences:

    name: "" if it has none.
    unhealthy_reason: why it reports itself as unhealthy, or "".
    policy: the node's own in its own row, and the default in every other.
    """

    def __init__(self, row: Mapping[str, Any]) -> None:
        self.address: str = row["address"]
        self.name: str = row.get("name") or ""
        self.tags: Mapping[str, str] = row.get("tags", {})
        self.status: str = row.get("status", "unknown")
        self.state: int | None = row.get("state")
        self.timestamp: int = row.get("timestamp") or 0
        self.started: int | None = row.get("started")
        self.contact_s: float | None = row.get("contact_s")
        self.is_own: bool = row.get("is_own", False)
        self.blacklisted: str | None = row.get("blacklisted")
        self.displaced: bool = row.get("displaced", False)
        self.unconfirmed: bool = row.get("unconfirmed", False)
        self.tombstone_age_s: float | None = row.get("gone_s")
        self.unreachable_s: float | None = row.get("unreachable_s")
        self.flapping_s: float | None = row.get("unsteady_s")
        self.usable: bool = row.get("usable", True)
        self.unhealthy_reason: str = row.get("ill") or ""
        self.unhealthy_since: int | None = row.get("ill_since")
        self.drained: str | None = row.get("drained")
        self.expected_back: bool = row.get("expected_back", False)
        self.program: bool = row.get("program", False)
        self.failing = _read_checks(row.get("failing"))
        self.starting = _read_checks(row.get("starting"))
        self.restarted: bool = row.get("restarted", False)
        self.excused: Sequence[str] = row.get("excused", ())
        self.more_failing: int = row.get("more_failing", 0)
        self.failed_scopes = [_read_scope(each) for each in row.get("failed_scopes", [None])]
        self.certified_tags: Mapping[str, str] = row.get("certified", {}).get("tags", {})
        self.fallback: Fallback = row.get("fallback", {})
        self.presumed: str = row.get("presumed", "")
        self.policy = _read_policy(row)

    @property
    def is_live(self) -> bool:
        """Whether this is a current member, rather than a tombstone."""
        return self.status in LIVE_STATUSES


class ClusterView(NamedTuple):
    """The members and tombstones that a node knows, with the node itself first."""

    rows: Sequence[MemberRow]

    @property
    def own(self) -> MemberRow:
        """The node's description of itself."""
        return self.rows[0]

    @property
    def peers(self) -> list[MemberRow]:
        """The other live members."""
        return [row for row in self.rows[1:] if row.is_live]

    @property
    def policy(self) -> Policy:
        """The node's discovery policy."""
        return self.own.policy


def read_view(reply: Mapping[str, Any]) -> ClusterView:
    """Decode the member list in a node's reply to the request `look`."""
    return ClusterView([MemberRow(row) for row in reply["picture"]["rows"]])


def _read_checks(checks: Sequence[Mapping[str, Any]] | None) -> Sequence[CheckRow]:
    if not checks:
        return ()
    return [CheckRow(each["name"], each.get("why", ""), _read_scope(each.get("affects"))) for each in checks]


def _read_scope(affects: Iterable[str] | None) -> tuple[str, ...] | None:
    return None if affects is None else tuple(affects)


def _read_policy(row: Mapping[str, Any]) -> Policy:
    stated = row.get("discovery")
    if not stated:
        return _DEFAULT_POLICY
    return read_policy(stated, row.get("services", {}), only_unsure=row.get("only_unsure", False))
