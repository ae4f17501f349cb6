"""TODO: split from gossip/core/membership/probe_queue.py."""

from __future__ import annotations

from typing import TypeVar

_K = TypeVar("_K")
_V = TypeVar("_V")


def remember(table: dict[_K, _V], key: _K, value: _V, most: int) -> bool:
    """Put a value last, and forget the first beyond a number; return whether the key is new."""
    is_new = table.pop(key, None) is None
    table[key] = value
    if len(table) > most:
        del table[next(iter(table))]
    return is_new
