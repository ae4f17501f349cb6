"""TODO: split from gossip/core/membership/probe_queue.py."""

from __future__ import annotations

from collections.abc import Callable, Collection
from random import Random

from gossip.core.wire.address import Address

# The rest changes nothing if each member has a machine of its own.

_DEPARTED_SLACK = 64  # so that a small cluster does not compact its order after every departure


class PeerSelector:
    """Returns the live members in random order, each once before any comes again.

    So every member gets its turn within a bounded number of rounds, and the next one is still random.
    (If each node pulled from the member it hadn't asked for longest, all nodes would ask the same one.)

    Every second pick takes turns by network, too: it is a member of a network that had no turn since all
    networks had one, even if that member comes again too soon.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._remaining: list[Address] = []  # the rest of the current order; the last one is next
        self._remaining_set: set[Address] = set()
        self._by_network = False
        self._served_networks: set[str] = set()  # networks

    def add(self, address: Address) -> None:
        """Put a new member into the current order, at a random place."""
        if address not in self._remaining_set:
            self._remaining_set.add(address)
            self._remaining.append(address)
            place = self._rng.randrange(len(self._remaining))
            self._remaining[place], self._remaining[-1] = self._remaining[-1], self._remaining[place]

    def select(self, live: Collection[Address], free: Callable[[Address], bool]) -> Address | None:
        """Return the next member that is in `live` and `free`. One that isn't free keeps its place."""
        self._drop_departed(live)
        self._by_network = not self._by_network
        address = self._next_of_networks(live, free) if self._by_network else None
        if address is None:
            address = self._next_of_all(live, free)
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

    def _next_of_all(self, live: Collection[Address], free: Callable[[Address], bool]) -> Address | None:
        for _ in range(2):
            for index in range(len(self._remaining) - 1, -1, -1):
                address = self._remaining[index]
                if address not in live:
                    self._take(index)
                elif free(address):
                    return self._take(index)
            self._shuffle(live)
        return None

    def _next_of_networks(self, live: Collection[Address], free: Callable[[Address], bool]) -> Address | None:
        """Return a member of a network that had no turn. If there is none, start over and return None."""

        def waits(address: Address) -> bool:
            return address.network not in self._served_networks and address in live and free(address)

        if not self._remaining:
            self._shuffle(live)
        for index in range(len(self._remaining) - 1, -1, -1):
            if waits(self._remaining[index]):
                return self._take(index)
        again = [address for address in live if waits(address)]
        if again:
            return self._rng.choice(again)
        self._served_networks.clear()
        return None

    def _shuffle(self, live: Collection[Address]) -> None:
        fresh = [address for address in live if address not in self._remaining_set]
        self._rng.shuffle(fresh)
        self._remaining += fresh
        self._remaining_set.update(fresh)

    def _take(self, index: int) -> Address:
        address = self._remaining.pop(index)
        self._remaining_set.remove(address)
        return address
