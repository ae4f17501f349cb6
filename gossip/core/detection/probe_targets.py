"""TODO: split from gossip/core/membership/probe_queue.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from gossip.core.wire.address import Address


def select_probe_targets(
    due: Sequence[Address], probing: Sequence[Address], open_requests: int, slots: int
) -> Iterator[Address]:
    """Yield the members to try, those first whose network is asked least; `tried` are being tried already.

    One network gets at most half of the places, and all tries together leave a quarter to other calls. So no
    silent crowd hides a death or keeps a newcomer out.
    """
    asked = Counter(peer.network for peer in probing)
    if len(due) + open_requests > slots // 2:  # one member of each network first, then the second ones
        place = Counter[str]()
        places_of = {}
        for peer in due:
            place[peer.network] += 1
            places_of[peer] = place[peer.network]
        due = sorted(due, key=places_of.__getitem__)
    for peer in due:
        if asked.total() >= slots - slots // 4:
            break
        if asked[peer.network] < max(1, slots // 2):
            asked[peer.network] += 1
            yield peer
