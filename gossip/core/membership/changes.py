"""Which hosts have changed, for the snapshot and for the server's directory."""

from gossip.core.host import HostId


class Changes:
    """`revision` grows with every change to this node, a member or a tombstone.

    A reader sets `pending`, and removes the hosts that it has read. Without a reader, nothing is collected.
    """

    def __init__(self) -> None:
        self.revision = 0
        self.pending: set[HostId] | None = None

    def mark(self, host: HostId) -> None:
        """Note that a host was added, changed or removed."""
        self.revision += 1
        self.mark_view(host)

    def mark_view(self, host: HostId) -> None:
        """Note a change that the reader must see, but that is no reason to save the snapshot."""
        if self.pending is not None:
            self.pending.add(host)
