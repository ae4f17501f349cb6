"""A server whose latency and capacity are known, for the calibration of `load`.

Usage: `python -m tools.bench.known_server {delay | capacity} PORT`. Prints a line once it listens on
loopback, and answers every connection with a legacy table of one entry.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import cycle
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
_BACKLOG = 4096


def _queue_waits_s() -> Iterator[float]:
    """Yield the wait of each arriving request at a server that handles `CAPACITY` a second, one at a time."""
    done_at = 0.0
    while True:
        now = monotonic()
        done_at = max(done_at, now) + 1 / CAPACITY
        yield done_at - now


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
    _serve(int(sys.argv[2]), {"delay": cycle(DELAYS_S), "capacity": _queue_waits_s()}[sys.argv[1]])
