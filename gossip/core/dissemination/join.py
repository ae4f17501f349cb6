"""Joining: when to look up the names in `node.join`, which of their addresses to pull from, what to report.

The node tries every round until one of them answers. After that, it tries the addresses that it still doesn't
know, with growing pauses: the first to answer may be a liar, or in a small part of the cluster that has lost
touch with the rest.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from math import inf

from gossip.core import events as ev
from gossip.core.effects import Instant, RequestPurpose
from gossip.core.membership.lifecycle import Membership
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address


class JoinSchedule:
    """Knows whether this node has joined, and when to try the names in `node.join` again."""

    def __init__(self, settings: LiveSettings, membership: Membership, now: Instant) -> None:
        self._names: tuple[str, ...] = ()
        self._addresses: dict[str, set[Address]] = {}  # by name, without this node's own
        self._failed: set[Address] = set()  # addresses that led to no member at the last try
        self._reported: dict[str, set[str]] = {}  # by name, the reasons logged since it last led to a member
        self._settings = settings
        self.apply_settings()
        self._membership = membership
        self._answered = len(membership.table) > 0
        self._schedule_lookup(self._interval_s, now.mono)

    def apply_settings(self) -> None:
        """Take a change of the settings. Changed names are looked up in the next round."""
        names = self._settings.current.node.join
        if names != self._names:
            self._names = names
            self._reported = {name: each for name, each in self._reported.items() if name in self._names}
            self._schedule_lookup(self._interval_s / 2, -inf)

    def begin_round(self, mono: float) -> bool:
        """Tell whether to look up the names in this round. Once the node has joined, the pauses double."""
        if not self._names:
            return False
        if not self._has_joined():
            self._schedule_lookup(self._interval_s, mono)
            return True
        is_over = mono >= self._next_lookup_at
        if is_over:
            longest_s = max(self._settings.current.blacklist.blacklist_max_s, self._interval_s)
            self._schedule_lookup(min(2 * self._wait_s, longest_s), mono)
        return is_over

    @property
    def leads_to_itself(self) -> bool:
        """Whether all names in `node.join` lead only to this node, as for the first one of a cluster."""
        return 0 < len(self._names) == len(self._addresses) and not any(self._addresses.values())

    def addresses_to_pull(self, addresses: Sequence[Address]) -> list[Address]:
        """Return which of the names' addresses to pull from.

        Those are all of them at first, and only the unknown ones once this node has joined. `gone`
        decides when to retry those that are.
        """
        table, gone = self._membership.table, self._membership.tombstones
        if not self._has_joined():
            # A node that is told to join only itself needs no answer.
            self._answered = set(addresses) == {table.local_record.address}
            return list(dict.fromkeys(addresses))
        return [each for each in dict.fromkeys(addresses) if each not in table and each not in gone]

    def handle_lookup(self, found: Mapping[str, Sequence[Address] | str]) -> list[ev.Event]:
        """Note the addresses of each name, or the reason why it has none. Report new reasons."""
        own = self._membership.table.local_record.address
        self._addresses = {name: {*each} - {own} for name, each in found.items() if not isinstance(each, str)}
        self._failed.intersection_update(set[Address]().union(*self._addresses.values()))
        unknown = ((name, why) for name, why in found.items() if isinstance(why, str))
        return [event for name, why in unknown for event in self._report(name, why, None)]

    def handle_pull_result(self, finished: ev.Event) -> list[ev.Event]:
        """Take the result of any pull. Report a name that leads to no member, and one that does so again.

        A name with several addresses fails only when all of them do.
        """
        if isinstance(finished, ev.PullFinished) and finished.purpose is RequestPurpose.JOIN:
            self._answered = True
        match finished:
            case ev.PullFailed(peer=peer, purpose=RequestPurpose.JOIN, reason=reason, detail=detail):
                self._failed.add(peer)
            case ev.PullFinished(against="no_own_entry", detail=None, entries=entries) if entries:
                return []  # the node uses another address, and its table has that one
            case ev.PullFinished(peer=peer, purpose=RequestPurpose.JOIN, against=str(reason), detail=detail):
                self._failed.add(peer)
            case ev.PullFinished(peer=peer, against=None) if peer in self._membership.table:
                self._failed.discard(peer)
                names = [name for name in self._reported if peer in self._addresses.get(name, ())]
                for name in names:
                    del self._reported[name]
                return [ev.JoinRecovered(name) for name in names]
            case _:
                return []
        names = [name for name, addresses in self._addresses.items() if peer in addresses <= self._failed]
        return [event for name in names for event in self._report(name, reason, detail)]

    def _report(self, name: str, reason: str, detail: str | None) -> Iterator[ev.Event]:
        reported = self._reported.setdefault(name, set())
        if reason not in reported:
            reported.add(reason)
            yield ev.JoinFailed(name, reason, detail)

    @property
    def _interval_s(self) -> float:
        return self._settings.current.gossip.interval_s

    def _has_joined(self) -> bool:
        """Tell whether an address from `node.join` has answered and there are members.

        Members that called this node are not enough, or two halves of a cluster might never meet.
        """
        return self._answered and len(self._membership.table) > 0

    def _schedule_lookup(self, wait_s: float, mono: float) -> None:
        self._wait_s, self._next_lookup_at = wait_s, mono + wait_s
