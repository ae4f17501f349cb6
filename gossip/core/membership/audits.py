"""Audits: extra pulls that show first-hand whether a member lies.

A ban takes several strikes, and only a node's own evidence earns one. Random pulls would collect them too
slowly: among 30 nodes, each pulls from the liar once in 90 seconds, and with TLS once in six minutes. So a
node audits a member

- after each strike for a bad reply or a forgery, until the member is banned or replies properly;
- when the member sends a line on a stream that is no protocol message;
- when a peer reports the member with `#audit`.

A node sends that report to its neighbours with each such strike, and never forwards a peer's report. So the
news of a real liar floods the cluster, whereas a false report costs one pull and ends there. An audit looks
like any other pull on the wire (`dissemination/anti_entropy.py`). Times are monotonic seconds.
"""

from math import inf
from random import Random

from gossip.core.detection.failure_detector import AccusationQuota
from gossip.core.membership.table import MemberTable
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address

# First audits of one member by all nodes. Pygossip stops for good if more than five clients connect at once.
_AUDITS_PER_SECOND, _LEGACY_AUDITS_PER_SECOND = 100, 10
_AUDITS_PER_TICK = 3  # by one node, at least


class Audits:
    """Schedule the audits of members, and collect the members to report to the neighbours."""

    def __init__(self, settings: LiveSettings, table: MemberTable, rng: Random) -> None:
        self._settings = settings
        self._table = table
        self._rng = rng
        self._due: dict[Address, float] = {}
        self._reports = AccusationQuota()
        self._unreported: list[Address] = []

    def handle_strike(self, member: Address, now: float) -> None:
        """Audit and report a member that has earned a strike which any node can repeat by pulling."""
        self._reports.confirm(member)
        self._unreported.append(member)
        self.schedule(member, now)

    def handle_report(self, member: Address, source: Address, now: float) -> None:
        """Audit a member because of `source`, unless too many of its reports have led to no strike."""
        is_news = member in self._table and member not in self._due
        if is_news and self._reports.try_accept(source, member, now):
            # All nodes get the report at once. Their later audits are then already spread out.
            rate = _AUDITS_PER_SECOND if member in self._table.native_peers else _LEGACY_AUDITS_PER_SECOND
            self.schedule(member, now, within_s=len(self._table) / rate)

    def schedule(self, member: Address, now: float, within_s: float = 0.0) -> None:
        """Schedule an audit at a random time within `within_s`, or part of a tick if that is longer."""
        spread_s = max(within_s, self._settings.current.gossip.tick_s / _AUDITS_PER_TICK)
        self._due.setdefault(member, now + self._rng.uniform(0, spread_s))

    def take_due(self, now: float) -> list[Address]:
        """Remove the audits that are due, and return those of their subjects that are still members."""
        due = [member for member, at in self._due.items() if at <= now]
        for member in due:
            del self._due[member]
        return [member for member in due if member in self._table]

    def take_unreported(self) -> list[Address]:
        """Return and clear the members that have earned a strike since the last call."""
        members = self._unreported
        self._unreported = []
        return members

    def next_due(self) -> float:
        """Return when to call `take_due` again, or infinity."""
        return min(self._due.values(), default=inf)

    def expire(self, now: float) -> None:
        """Forget the reports that are older than `attention.distrust_s`."""
        self._reports.expire(before=now - self._settings.current.attention.distrust_s)
