"""Track how far the most recent state change has spread, for `watch` and the web UI.

No messages are sent for this. A member counts as having the change only on evidence from normal traffic: it
relayed the change, included the change in a reply, or replied that its digests match this node's. The
result is a lower bound among honest members; a malicious member can claim to have any change.
"""

from collections.abc import Iterable, Set

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.table import MemberTable
from gossip.core.views.models import ConvergenceView, round_seconds
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry


class ConvergenceTracker:
    """The latest state change that this node has seen or made, and the members known to have it."""

    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._change: Entry | None = None
        self._since = 0.0
        self._confirmed: set[Address] = set()  # excludes this node; may include former members
        self._took_s: float | None = None

    def observe_events(self, events: Iterable[ev.Event], now: Instant) -> None:
        """Start tracking the last state change among `events`, if there is one."""
        for event in events:
            match event:
                case ev.StateChanged(member, _, state, timestamp):
                    self._start_tracking(Entry(member, timestamp, state), now)
                case ev.OwnStateSet():
                    self._start_tracking(self._table.local_record.entry, now)

    def observe_line(self, peer: Address, line: bytes, now: Instant) -> None:
        """Count `peer` as informed if the line that it sent carries the tracked change."""
        if self._change is not None and line in self._change_lines():
            self._confirm(peer, now)

    def observe_reply(
        self, peer: Address, lines: Set[bytes], now: Instant, *, is_full_table: bool, is_same: bool
    ) -> None:
        """Count `peer` as informed if its reply has the change, or if its digests matched (`is_same`).

        A full table without the change removes the peer from the count again. A partial reply does not.
        """
        if self._change is None:
            return
        if is_same or not lines.isdisjoint(self._change_lines()):
            self._confirm(peer, now)
        elif is_full_table and peer != self._change.address:
            self._confirmed.discard(peer)

    def build_view(self, now: Instant) -> ConvergenceView | None:
        """Return the progress, or None if there is no change or its member is gone."""
        change = self._change
        if change is None or not self._change_lines():
            return None
        known = len(self._confirmed & self._table.members.keys()) + 1
        members = len(self._table) + 1
        took_s = round_seconds(self._took_s) if known == members else None
        return ConvergenceView(
            address=str(change.address),
            state=change.state,
            timestamp=change.timestamp,
            since_s=round(now.mono - self._since, 3),
            known=known,
            members=members,
            took_s=took_s,
        )

    def _start_tracking(self, change: Entry, now: Instant) -> None:
        """Track a new change, which so far only its origin is known to have."""
        self._change = change
        self._since = now.mono
        self._confirmed = {change.address} - {self._table.local_record.address}
        self._took_s = None

    def _confirm(self, peer: Address, now: Instant) -> None:
        """Count a member as informed, and record when all members first had the change."""
        if peer not in self._table:
            return
        self._confirmed.add(peer)
        is_open = self._took_s is None
        surplus = len(self._confirmed) - len(self._table)
        if surplus > 0 or (is_open and surplus == 0):
            # The set may be complete, or may only look so because it holds former members.
            self._confirmed &= self._table.members.keys()
            if is_open and len(self._confirmed) == len(self._table):
                self._took_s = now.mono - self._since

    def _change_lines(self) -> set[bytes]:
        """Return the current table lines of the member that changed; none if it is gone."""
        assert self._change is not None
        own = self._table.local_record
        member = self._table.get(self._change.address)
        if own.address == self._change.address:
            return {own.line, own.entry.line}
        return {member.line, member.gossip_line} if member is not None else set()
