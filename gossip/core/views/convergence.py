"""How far the last change of a state is known to have come: which members were seen to hold it.

Only what was seen counts: a peer delivered the change, or showed in an answer that it holds it. A liar can
claim to hold a change, as it can claim anything.

Also, whom the members call alive, and where they disagree: a broken link, a liar, a node that is cut off.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.table import MemberTable
from gossip.core.views.models import ConvergenceView, round_seconds
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry


class ConvergenceTracker:
    """The last change that this node learned of, its own included, and who is known to have it."""

    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._change: Entry | None = None
        self._since = 0.0
        self._confirmed: set[Address] = set()  # without this node; members that left may still be in it
        self._took_s: float | None = None

    def observe_events(self, events: Iterable[ev.Event], now: Instant) -> None:
        """Begin anew with the last change among these events."""
        for event in events:
            match event:
                case ev.StateChanged(member, _, state, timestamp):
                    self._start_tracking(Entry(member, timestamp, state), now)
                case ev.OwnStateSet():
                    self._start_tracking(self._table.local_record.entry, now)

    def observe_line(self, peer: Address, line: bytes, now: Instant) -> None:
        if self._change is not None and line in self._change_lines():
            self._confirm(peer, now)

    def observe_reply(
        self, peer: Address, lines: Set[bytes], now: Instant, *, is_full_table: bool, is_same: bool
    ) -> None:
        """Note what a peer answered: these lines, its `whole` table or a part, or that it holds the same."""
        if self._change is None:
            return
        if is_same or not lines.isdisjoint(self._change_lines()):
            self._confirm(peer, now)
        elif is_full_table and peer != self._change.address:
            self._confirmed.discard(peer)

    def build_view(self, now: Instant) -> ConvergenceView | None:
        change = self._change
        if change is None or not self._change_lines():
            return None
        known, members = len(self._confirmed & self._table.members.keys()) + 1, len(self._table) + 1
        took_s = round_seconds(self._took_s) if known == members else None
        address, since, state = change
        lasts_s = round(now.mono - self._since, 3)
        return ConvergenceView(str(address), state, since, lasts_s, known, members, took_s)

    def _start_tracking(self, change: Entry, now: Instant) -> None:
        self._change, self._since = change, now.mono
        self._confirmed, self._took_s = {change.address} - {self._table.local_record.address}, None

    def _confirm(self, peer: Address, now: Instant) -> None:
        """Count a member, and note when all had the change for the first time."""
        if peer not in self._table:
            return
        self._confirmed.add(peer)
        is_open, surplus = self._took_s is None, len(self._confirmed) - len(self._table)
        if surplus > 0 or (is_open and surplus == 0):
            self._confirmed &= self._table.members.keys()
            if is_open and len(self._confirmed) == len(self._table):
                self._took_s = now.mono - self._since

    def _change_lines(self) -> set[bytes]:
        """Return the lines that say the change, as its subject has it now; none if that is gone."""
        assert self._change is not None
        own, member = self._table.local_record, self._table.get(self._change.address)
        if own.address == self._change.address:
            return {own.line, own.entry.line}
        return {member.line, member.gossip_line} if member is not None else set()
