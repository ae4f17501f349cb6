"""A server whose latency and capacity are known, for the calibration of `load`.

Usage: `python -m tools.bench.known_server BEHAVIOUR PORT`, with a key of `_BEHAVIOURS`. Prints a line once it
listens on loopback, and answers every connection with a legacy table of one entry.
"""

import sys
from collections.abc import Iterator
from itertools import cycle
from operator import add
from time import monotonic, time
from typing import Final

import gevent
from gevent.server import StreamServer
from gevent.socket import socket

from gossip.lab.load.target import HOST

USUAL_S: Final = 0.02
SLOW_S: Final = 0.1
DELAYS_S: Final = (*[USUAL_S] * 24, SLOW_S)  # 4 % are slow, so p50 and p99 each lie well within one group
CAPACITY: Final = 500.0  # pulls per second
SLOW_CAPACITY: Final = 40.0
PAUSE_S: Final = 0.2
_TAIL_S: Final = (*[USUAL_S] * 49, 0.9)
_BACKLOG = 4096


def _queue_waits_s(capacity: float) -> Iterator[float]:
    """Yield the wait of each arriving request at a server that handles `capacity` a second, one at a time."""
    done_at = 0.0
    while True:
        now = monotonic()
        done_at = max(done_at, now) + 1 / capacity
        yield done_at - now


def _pausing_waits_s() -> Iterator[float]:
    """Yield the waits at a server that answers nothing for a fifth of the time, in pauses of `PAUSE_S`."""
    while True:
        yield 0.005 + max(0.0, PAUSE_S - monotonic() % (5 * PAUSE_S))


_BEHAVIOURS: Final[dict[str, Iterator[float]]] = {
    "delay": cycle(DELAYS_S),
    "tail": cycle(_TAIL_S),
    "capacity": _queue_waits_s(CAPACITY),
    "capacity-and-tail": map(add, _queue_waits_s(CAPACITY), cycle(_TAIL_S)),
    "slow": _queue_waits_s(SLOW_CAPACITY),
    "pausing": _pausing_waits_s(),
}


def _serve(port: int, waits_s: Iterator[float]) -> None:
    table = f"{HOST}:{port},{int(time())},0\n".encode()

    def answer(client: socket, _address: object) -> None:
        gevent.sleep(next(waits_s))
        client.sendall(table)

    server = StreamServer((HOST, port), answer, _BACKLOG)
    server.start()
    print("listening", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    _serve(int(sys.argv[2]), _BEHAVIOURS[sys.argv[1]])
