"""The greenlets of a worker's pulling clients, which can start together or one by one on demand."""

from collections.abc import Callable, Collection

import gevent
from gevent import Greenlet
from gevent.event import Event


class ClientPool:
    """Up to `size` greenlets that each call `run_client` once.

    clients: the greenlets that have not ended.
    finished: set once all clients have ended, or one has raised an exception.
    error: the first such exception, which is a bug in the load tester.
    """

    def __init__(self, size: int, run_client: Callable[[], None]) -> None:
        self.size = size
        self.clients: set[Greenlet] = set()
        self.finished = Event()
        self.error: BaseException | None = None
        self._run_client = run_client
        self._newest: Greenlet | None = None  # only until it begins to run
        self._is_killing = False

    @property
    def is_full(self) -> bool:
        return len(self.clients) >= self.size

    def fill(self, count: int) -> None:
        """Start clients until there are `count`, or the pool is full."""
        for _ in range(min(count, self.size) - len(self.clients)):
            self._newest = gevent.spawn(self._run)
            self._newest.rawlink(self._remove)
            self.clients.add(self._newest)
            if self.error is None:
                self.finished.clear()

    def add_spare(self) -> None:
        """Start one more client, unless the pool is full or a new client is about to run anyway."""
        if self._newest is None and not self._is_killing:
            self.fill(len(self.clients) + 1)

    def kill(self, clients: Collection[Greenlet]) -> None:
        """End these clients, and wait for that. Those that run meanwhile cannot add a spare."""
        victims = list(clients)
        self._is_killing = True
        gevent.killall(victims)
        self._is_killing = False
        self._newest = None
        for client in victims:  # gevent notifies their links only later
            client.unlink(self._remove)
            self._remove(client)

    def _run(self) -> None:
        if gevent.getcurrent() is self._newest:
            self._newest = None
        self._run_client()

    def _remove(self, client: Greenlet) -> None:
        self.clients.discard(client)
        self.error = self.error or client.exception
        if self.error or not self.clients:
            self.finished.set()
