"""TODO: split from gossip/core/wire/address.py."""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from gossip.core.wire.address import Address


class Entry(NamedTuple):
    """What a node says about itself."""

    address: Address
    timestamp: int  # whole Unix seconds, by that node's clock
    state: int  # one digit, 0 to 9

    def supersedes(self, other: Entry) -> bool:
        """Tell whether this entry replaces the other: the later does, and in one second the greater state."""
        return (self.timestamp, self.state) > (other.timestamp, other.state)

    @property
    def line(self) -> bytes:
        return _encode_entry(self)


@lru_cache(maxsize=4096)  # each is written for the table, and again to find what changed
def _encode_entry(entry: Entry) -> bytes:
    address, timestamp, state = entry
    return f"{address},{timestamp},{state}".encode("ascii")
