"""Decoded member lists, for the tests of clients."""

from gossip.common.control.rows import ClusterView, read_view


def decode_view(picture) -> ClusterView:
    """Decode the JSON form of a node's overview."""
    return read_view({"picture": picture})
