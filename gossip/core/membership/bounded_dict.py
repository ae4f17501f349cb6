"""TODO: split from gossip/core/membership/probe_queue.py."""

from __future__ import annotations

from typing import TypeVar

_K = TypeVar("_K")
_V = TypeVar("_V")


def put_bounded(table: dict[_K, _V], key: _K, value: _V, max_size: int) -> bool:
    """Put a value last, and forget the first beyond a number; return whether the key is new."""
    is_new = table.pop(key, None) is None
    table[key] = value
    if len(table) > max_size:
        del table[next(iter(table))]
    return is_new
