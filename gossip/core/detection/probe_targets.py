"""Share probe slots fairly between networks when many members are suspect at once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from gossip.core.wire.address import Address


def select_probe_targets(
    due: Sequence[Address], probing: Sequence[Address], open_requests: int, slots: int
) -> Iterator[Address]:
    """Yield the members in `due` to probe now. `probing` lists those with a probe in flight.

    One IP gets at most half of the `slots`, and all probes together at most three quarters. When slots
    are scarce, networks take turns. So one host with many silent members can neither hide another member's
    death nor keep a new node out.
    """
    per_ip = Counter(peer.host for peer in probing)
    if len(due) + open_requests > slots // 2:  # one member of each network first, then the second ones
        seen = Counter[str]()
        rank = {}
        for peer in due:
            seen[peer.network] += 1
            rank[peer] = seen[peer.network]
        due = sorted(due, key=rank.__getitem__)
    for peer in due:
        if per_ip.total() >= slots - slots // 4:
            break
        if per_ip[peer.host] < max(1, slots // 2):
            per_ip[peer.host] += 1
            yield peer
