"""Candidates: addresses that were reported but not verified, and the back-off after a failed verification.

A malicious peer can report any address. So back-off applies to a rejected candidate and to its whole network,
and the peer cannot aim this node's probes at a victim.

But a real node's probe can fail too, as while a route is being set up, and the node would then be ignored for
up to an hour. Other members list its record, so a record in the reply to a round's pull cuts any back-off to
`blacklist_base_s`. A malicious member gains little: each node picks the peer for that pull itself, so the
whole cluster asks that member, and probes its victim, only about once per round.

Times are monotonic seconds.
"""

from collections.abc import Container, Sequence
from itertools import islice
from math import inf
from typing import NamedTuple

from gossip.core.bounded_dict import put_bounded
from gossip.core.effects import Instant
from gossip.core.membership.probe_queue import PendingProbe
from gossip.core.membership.table import MemberTable
from gossip.core.peers import Candidate
from gossip.core.settings import LiveSettings
from gossip.core.states import MemberState
from gossip.core.wire.address import Address

# Failed candidates allowed per member on a network before that network goes into back-off.
_MISSES_PER_MEMBER = 8
_BACKOFF_DIVISOR = 900
_LISTED_ROUNDS = 4  # while a peer has a member that this node does not, nearly every round brings its record


class _Misses(NamedTuple):
    """How many candidates have failed on a network, when the last did, and when its back-off ends."""

    times: int
    last_at: float
    again_at: float


_NO_MISSES = _Misses(0, -inf, -inf)


class Candidates:
    """Store the candidates, and compute their back-off. Only `Membership` adds and removes them."""

    def __init__(self, settings: LiveSettings, table: MemberTable) -> None:
        self._settings = settings
        self._table = table
        self._waiting: dict[Address, Candidate] = {}
        self._rejected: dict[Address, Candidate] = {}  # the least recently rejected first
        # By address: how many probes timed out or were shed. This outlasts each back-off.
        self._timeout_counts: dict[Address, int] = {}
        self.network_misses: dict[str, _Misses] = {}
        self._listed_at: dict[Address, float] = {}

    def __len__(self) -> int:
        return len(self._waiting) + len(self._rejected)

    def get(self, address: Address) -> Candidate | None:
        """Return the candidate at `address`, or None."""
        return self._waiting.get(address) or self._rejected.get(address)

    def add(self, candidate: Candidate) -> None:
        """Store a new candidate."""
        is_rejected = candidate.state is MemberState.REJECTED
        (self._rejected if is_rejected else self._waiting)[candidate.address] = candidate

    def remove(self, address: Address) -> None:
        """Remove the candidate at `address`, if there is one."""
        self._waiting.pop(address, None)
        self._rejected.pop(address, None)

    def note_listing(self, address: Address, now: float) -> None:
        """Note that a peer has sent the record of an unknown node, whether or not a probe follows."""
        put_bounded(self._listed_at, address, now, self._settings.current.attention.queue_max)

    def list_unverified(self) -> list[Address]:
        """Return the nodes that peers have recently listed as members, but that are none here."""
        return [address for address in self._listed_at if address not in self._table]

    # Back-off.

    def is_ignored(self, probe: PendingProbe) -> bool:
        """Return whether a peer's report is about a rejected candidate, and has no newer incarnation."""
        candidate = self._rejected.get(probe.subject)
        if candidate is None or probe.source is None or candidate.ignored_until <= probe.due:
            return False
        if probe.is_listed and probe.due >= candidate.failed_at + self._shortest_wait_s:
            return False
        return probe.record is None or probe.record.incarnation_ms <= candidate.reported_ms

    def may_probe(self, address: Address, now: float, *, is_listed: bool = False) -> bool:
        """Return whether a peer's report may trigger a probe: the address's network is not in back-off."""
        misses = self.network_misses.get(address.network, _NO_MISSES)
        if is_listed and now >= misses.last_at + self._shortest_wait_s:
            return True
        return now >= misses.again_at or self.miss_allowance(address) >= 0

    @property
    def _shortest_wait_s(self) -> float:
        return self._settings.current.blacklist.blacklist_base_s

    def miss_allowance(self, address: Address) -> int:
        """Return how many more candidates may fail on this network before back-off; negative once exceeded.

        A malicious peer can name any port of a victim. The allowance grows with the number of members on the
        network, because a candidate there is more likely to be real.
        """
        misses = self.network_misses.get(address.network, _NO_MISSES).times
        return _MISSES_PER_MEMBER * self._table.count_on_network(address) - misses

    def count_miss(self, address: Address, now: float) -> None:
        """Count a failed candidate against its whole network."""
        attention = self._settings.current.attention
        misses = self.network_misses.get(address.network, _NO_MISSES).times
        again_at = now + attention.candidate_retry_s * _share_of_backoff(-self.miss_allowance(address))
        put_bounded(
            self.network_misses, address.network, _Misses(misses + 1, now, again_at), attention.queue_max
        )

    def back_off(
        self, address: Address, now: Instant, reports: Sequence[PendingProbe], *, may_be_busy: bool
    ) -> None:
        """Start or renew the back-off of a rejected candidate, which `reports` have named.

        `may_be_busy` means that the probe timed out or was shed, which starts with a short back-off.
        """
        attention = self._settings.current.attention
        retry_s = attention.candidate_retry_s
        if may_be_busy:  # as when a whole cluster starts at once
            times = self._timeout_counts.get(address, 0)
            put_bounded(self._timeout_counts, address, times + 1, attention.queue_max)
            retry_s *= _share_of_backoff(times)
        latest_ms = max((probe.record.incarnation_ms for probe in reports if probe.record), default=0)
        candidate = self._rejected[address] = self._rejected.pop(address)  # moves it to the end
        candidate.failed_at = now.mono
        candidate.ignored_until = now.mono + retry_s
        candidate.reported_ms = max(candidate.reported_ms, min(latest_ms, int(1000 * now.wall)))

    def forget_timeouts(self, address: Address) -> None:
        """Make the address's next back-off start short again."""
        self._timeout_counts.pop(address, None)

    def clear_network(self, network: str) -> list[Address]:
        """End the back-off of a network, if it has misses, and return its rejected candidates for removal."""
        if self.network_misses.pop(network, None) is None:
            return []
        return [address for address in self._rejected if address.network == network]

    # Limits.

    def find_surplus(self, queued: Container[Address]) -> list[Address]:
        """Return the candidates to drop so that a flood of reports or failures cannot fill the memory."""
        limit = self._settings.current.attention.queue_max
        oldest = list(islice(self._rejected, max(0, len(self._rejected) - limit)))
        if len(self._waiting) > 2 * limit:  # the queue holds at most half of them
            return oldest + self._find_dropped(queued)
        return oldest

    def expire(self, now: float, queued: Container[Address]) -> list[Address]:
        """Forget networks' old misses, and return the candidates without a probe or back-off for removal."""
        listed_since = now - _LISTED_ROUNDS * self._settings.current.gossip.interval_s
        self._listed_at = {address: at for address, at in self._listed_at.items() if at > listed_since}
        long_ago = now - self._settings.current.attention.candidate_retry_s
        self.network_misses = {
            network: each for network, each in self.network_misses.items() if each.again_at > long_ago
        }
        ended = [address for address, each in self._rejected.items() if each.ignored_until <= now]
        return ended + self._find_dropped(queued)

    def _find_dropped(self, queued: Container[Address]) -> list[Address]:
        """Return the candidates whose probes the queue has dropped."""
        return [address for address in self._waiting if address not in queued]


def _share_of_backoff(failures: int) -> float:
    """Return the share of `attention.candidate_retry_s` to wait: by default 4 s, 16 s, and up to an hour."""
    return min(1.0, 4.0 ** min(failures, 60) / _BACKOFF_DIVISOR)
