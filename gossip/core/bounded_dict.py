"""The size limit for caches, and for dicts whose keys remote peers can choose.

Results of pure functions are cached with `functools.lru_cache` instead.
"""


def put_bounded[K, V](table: dict[K, V], key: K, value: V, max_size: int) -> bool:
    """Insert `key` as the newest item, evicting the oldest beyond `max_size`. Return whether it is new."""
    is_new = key not in table
    table.pop(key, None)
    table[key] = value
    evict_oldest(table, max_size)
    return is_new


def evict_oldest[K, V](table: dict[K, V], max_size: int) -> None:
    """Remove the items that were inserted first, until at most `max_size` remain."""
    while len(table) > max_size:
        del table[next(iter(table))]
