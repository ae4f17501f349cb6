"""The ports that this process may listen on. Other test processes have their own.

They are below the ephemeral ones. An outgoing connection could take one of those before a node listens
there, or while a node that was killed is away. For the same reason none comes twice until all
others had their turn.
"""

from __future__ import annotations

import os
import random

_FIRST, _LAST = 18_000, 32_000  # the laboratory takes those from 10,000 on
_WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_EACH = (_LAST - _FIRST) // _WORKERS
_BEGIN = _FIRST + _EACH * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_PORTS = range(_BEGIN, _BEGIN + _EACH)
_APART = 16  # a liar also answers at the next ones
_next = random.choice(_PORTS)  # a test may start a process that has the same ones


def reserve_ports(count: int = 1) -> range:
    """Return the next ports in a row, which somebody may use all the same."""
    global _next
    first = _next if _next + count <= _PORTS.stop else _PORTS.start
    _next = first + max(count, _APART)
    return range(first, first + count)
