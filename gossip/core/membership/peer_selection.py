"""Peer selection by randomised round-robin, as SWIM selects its probe targets.

Members are visited in a random permutation, so each is selected within a bounded number of rounds. Picking
the least recently contacted member instead would make all nodes pick the same one.

One host can run a thousand members. So every second pick goes to a network that has not been served in the
current cycle, even if that repeats a member early. This changes nothing when each member has its own host.
"""

from collections.abc import Callable, Collection
from random import Random

from gossip.core.wire.address import Address

_DEPARTED_SLACK = 64  # so that a small cluster does not compact its order after every departure


class PeerSelector:
    """Select members in random round-robin order, alternating with round-robin by network."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._remaining: list[Address] = []  # the rest of the current order; the last one is next
        self._remaining_set: set[Address] = set()
        self._by_network = False
        self._served_networks: set[str] = set()

    def add(self, address: Address) -> None:
        """Insert a new member at a random position in the current permutation."""
        if address not in self._remaining_set:
            self._remaining_set.add(address)
            self._remaining.append(address)
            index = self._rng.randrange(len(self._remaining))
            self._remaining[index], self._remaining[-1] = self._remaining[-1], self._remaining[index]

    def select(self, live: Collection[Address], is_eligible: Callable[[Address], bool]) -> Address | None:
        """Return the next eligible member in `live`, or None. An ineligible member keeps its position."""
        self._drop_departed(live)
        self._by_network = not self._by_network
        address = self._next_of_networks(live, is_eligible) if self._by_network else None
        if address is None:
            address = self._next_of_all(live, is_eligible)
        if address is not None:
            self._served_networks.add(address.network)
        return address

    def _drop_departed(self, live: Collection[Address]) -> None:
        """Forget departed members and their networks once they outnumber the live members."""
        limit = 2 * len(live) + _DEPARTED_SLACK
        if len(self._remaining) > limit:
            self._remaining = [address for address in self._remaining if address in live]
            self._remaining_set = set(self._remaining)
        if len(self._served_networks) > limit:
            self._served_networks &= {address.network for address in live}

    def _next_of_all(
        self, live: Collection[Address], is_eligible: Callable[[Address], bool]
    ) -> Address | None:
        """Take the next eligible member of the permutation, refilling it if there is none."""
        for _ in range(2):
            for index in range(len(self._remaining) - 1, -1, -1):
                address = self._remaining[index]
                if address not in live:
                    self._take(index)
                elif is_eligible(address):
                    return self._take(index)
            self._shuffle(live)
        return None

    def _next_of_networks(
        self, live: Collection[Address], is_eligible: Callable[[Address], bool]
    ) -> Address | None:
        """Return an eligible member of an unserved network. If there is none, start a new cycle."""

        def waits(address: Address) -> bool:
            return address.network not in self._served_networks and address in live and is_eligible(address)

        if not self._remaining:
            self._shuffle(live)
        for index in range(len(self._remaining) - 1, -1, -1):
            if waits(self._remaining[index]):
                return self._take(index)
        unserved = [address for address in live if waits(address)]
        if unserved:
            return self._rng.choice(unserved)
        self._served_networks.clear()
        return None

    def _shuffle(self, live: Collection[Address]) -> None:
        """Add the live members that are missing from the permutation, in random order."""
        fresh = [address for address in live if address not in self._remaining_set]
        self._rng.shuffle(fresh)
        self._remaining += fresh
        self._remaining_set.update(fresh)

    def _take(self, index: int) -> Address:
        address = self._remaining.pop(index)
        self._remaining_set.remove(address)
        return address
