"""A size limit for dicts whose keys remote peers can choose."""

from __future__ import annotations

from typing import TypeVar

_K = TypeVar("_K")
_V = TypeVar("_V")


def put_bounded(table: dict[_K, _V], key: _K, value: _V, max_size: int) -> bool:
    """Insert `key` as the newest item, evicting the oldest beyond `max_size`. Return whether it is new."""
    is_new = table.pop(key, None) is None
    table[key] = value
    if len(table) > max_size:
        del table[next(iter(table))]
    return is_new
