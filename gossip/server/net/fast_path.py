"""A fast path for plain pulls, which legacy peers and load tests send at a high rate.

A plain pull is a connection on which the client sends nothing and reads the legacy table. Answering it in the
accept callback saves the greenlet and the repeated lookup of the table. That halves the CPU time of a pull:
with 250 members, 54 µs instead of 116 µs, on a busy host where a minimal C server took 26 µs. Every other
client goes to `Listener.handle`.
"""

import select
from collections import Counter
from time import monotonic
from typing import Any

from gevent import socket

from gossip.common.util.system import HAS_DEFER_ACCEPT
from gossip.server.net.listener import FIRST_FLIGHT_BYTES, Listener, client_ip

_GRACE_PERIODS_PER_SECOND = 2  # for each IP; enough to find out whether its request lines arrive late


class FastPathListener(Listener):
    """A plaintext `Listener`. Silent clients from one IP may share a reply within an event loop iteration."""

    def __init__(self, *listener_args: Any) -> None:
        super().__init__(*listener_args)
        self._poller = select.poll()  # gevent's version would switch greenlets
        self._tables: dict[str, bytes] = {}  # by IP
        self._silent_clients: Counter[str] = Counter()  # in the current second, by IP
        self._second = 0

    def do_handle(self, sock: socket.socket, address: tuple[Any, ...]) -> None:
        """Answer a plain pull without blocking, or let gevent spawn the handler. Runs in the event loop."""
        host = client_ip(address)
        fd = sock.fileno()
        self._poller.register(fd, select.POLLIN)
        has_input = self._poller.poll(0)
        self._poller.unregister(fd)
        table = self._tables.get(host)
        if has_input or (table is None and self._needs_grace_period(host)):
            super().do_handle(sock, address)
            return
        if table is None:
            reply = self._handle_request(host, b"")
            if not isinstance(reply, bytes):  # adversarial gossip
                self.spawn_handler(self.finish_reply, sock, reply)
                return
            table = reply
            if len(table) <= FIRST_FLIGHT_BYTES:  # the lookup matters only beside a short write
                self._tables[host] = table
                self.loop.run_callback(self._tables.clear)
        sent = self.write_once(sock, table)
        if sent < len(table):
            self.spawn_handler(self.finish_reply, sock, table, sent)
        elif sent > FIRST_FLIGHT_BYTES:
            self.linger(sock)
        else:
            sock.close()

    def _needs_grace_period(self, host: str) -> bool:
        """Count a silent client, and return whether the handler should wait for its request line."""
        if host in self._late_ips or not HAS_DEFER_ACCEPT:
            return True
        if self._second != int(monotonic()):
            self._second = int(monotonic())
            self._silent_clients.clear()
        self._silent_clients[host] += 1
        return self._silent_clients[host] <= _GRACE_PERIODS_PER_SECOND
