"""Decide whether a saved member that never answered was retired while this node was off, or has died.

Suppose that db-1 is in the snapshot, and does not answer after this node's restart. If the operator retired
db-1 meanwhile, an alert would be false. But if the whole site lost power and db-1 did not boot, the alert is
needed, even if no peer remembers db-1.

Only a *witness* can know of a retirement: a member that is still the same process as in the snapshot. So a
MISSING host's absence is *unexplained* until a witness has answered a pull without listing it. If none does,
the host is DEAD.
"""

from collections.abc import Iterator, Sequence, Set

from gossip.core import events as ev
from gossip.core.effects import Instant
from gossip.core.membership.hosts import Hosts
from gossip.core.peers import Tombstone
from gossip.core.states import Cause
from gossip.core.wire.address import Address
from gossip.core.wire.messages import MAX_SUSPECTS_PER_REPLY, SUSPECT, encode_suspect

_MAX_TICKS = 10  # without an answer from a witness


class Witnesses:
    """Settle the hosts that are unexplained. `AntiEntropy` sends the pulls."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._ticks = 0

    def tick(self, now: Instant) -> list[ev.Event]:
        """Report the death of all unexplained hosts if there is no witness, or none has answered in time."""
        unexplained = self._hosts.list_unexplained()
        self._ticks = self._ticks + 1 if unexplained else 0
        if self._ticks <= _MAX_TICKS and any(self.find()):
            return []
        return [event for each in unexplained for event in self._hosts.report_death(each, now)]

    def find(self) -> Iterator[Address]:
        """Yield the members that may be witnesses for all unexplained hosts, if there are such hosts."""
        if unexplained := self._hosts.list_unexplained():
            yield from self._hosts.find_witnesses(max(unexplained, key=lambda each: each.tenure.replied))

    def settle(
        self, peer: Address, hosts: Sequence[Tombstone], lines: Set[bytes], now: Instant
    ) -> list[ev.Event]:
        """Apply the `lines` of a whole reply to a pull that was sent while `hosts` were unexplained."""
        if peer not in self.find():  # the reply has revealed a restart
            return []
        self._ticks = 0
        # A full `#suspect` list may have had no room for a dead host, so absence proves no retirement.
        may_list_more = sum(line.startswith(SUSPECT) for line in lines) >= MAX_SUSPECTS_PER_REPLY
        events = []
        for host in filter(self._hosts.is_unexplained, hosts):
            last = host.record or host.entry
            if may_list_more or encode_suspect(host.address) in lines or (last and last.line in lines):
                events += self._hosts.report_death(host, now)
            else:
                host.has_witness = True
                events += self._hosts.feed.apply(self._hosts.identify(host), Cause.WAS_RETIRED, now)
        return events
