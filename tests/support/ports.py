"""The ports that this test process may listen on. Each pytest worker has its own range.

The ranges lie below the ephemeral ports, which an outgoing connection could take before a node listens or
while a killed node is down. For the same reason, a port is reused only after all others.
"""

import os
import random
from itertools import cycle

# The benchmarks use ports from 10,000 up. Concurrent runs of pytest divide this range with TEST_PORTS.
_FIRST, _LAST = map(int, (os.environ.get("TEST_PORTS") or "18000-32000").split("-"))
_WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_EACH = (_LAST - _FIRST) // _WORKERS
_BEGIN = _FIRST + _EACH * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_PORTS = range(_BEGIN, _BEGIN + _EACH)
_APART = 16  # a liar also answers at the next ones
_next = random.choice(_PORTS)  # a test may start a process that has the same ones
_first_ports = cycle(_PORTS[:_APART])


def reserve_ports(count: int = 1) -> range:
    """Return the next `count` consecutive ports. Does not check whether they are free.

    The range wraps around, so a later call may return lower ports. Each pass starts one port later: a used
    port stays in TIME_WAIT for a minute, and a fast host completes a pass in less time. If all passes had the
    same ports, a search for free ones would stall, and then find the first released port twice.
    """
    global _next
    first = _next if _next + count <= _PORTS.stop else next(_first_ports)
    _next = first + max(count, _APART)
    return range(first, first + count)
