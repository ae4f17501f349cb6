"""The legacy entry, `address,timestamp,state`: Pygossip's unsigned description of a node."""

from functools import lru_cache
from typing import NamedTuple

from gossip.core.wire.address import Address


class Entry(NamedTuple):
    """One line of the legacy table. It is unsigned, so only a first-hand entry can be trusted."""

    address: Address
    timestamp: int  # whole Unix seconds, by that node's clock
    state: int  # one digit, 0 to 9

    def supersedes(self, other: Entry) -> bool:
        """Return whether this entry replaces `other`: the greater (timestamp, state) wins.

        The state breaks ties within one second, so all nodes converge whatever the order of arrival.
        """
        return (self.timestamp, self.state) > (other.timestamp, other.state)

    @property
    def line(self) -> bytes:
        """The entry as it is sent, without a newline."""
        return _encode_entry(self)


@lru_cache(maxsize=4096)  # an entry is encoded for the table, and again to detect changes
def _encode_entry(entry: Entry) -> bytes:
    address, timestamp, state = entry
    return f"{address},{timestamp},{state}".encode("ascii")
