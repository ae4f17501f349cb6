"""Listen for peers at the node's address, and at any adversarial aliases."""

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from gossip.common.addressing.own_address import route_source
from gossip.common.util.exhaustion import exhausted_resource
from gossip.core.effects import ReplyStep
from gossip.core.events import ClientRefused
from gossip.core.node import Node
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.server.driver.handlers import now
from gossip.server.driver.supervisor import Supervisor
from gossip.server.log.daemon_events import AliasSkipped, ListenerExhausted
from gossip.server.net.fast_path import FastPathListener
from gossip.server.net.listener import Listener
from gossip.server.net.server import open_listening_socket, parse_listen_address

if TYPE_CHECKING:
    from gossip.server.net.tls.policy import TlsPolicy

_EXHAUSTION_LOGGED_EVERY_S = 60.0


class Listeners:
    """The listeners of one node. The core replies to requests; `on_stream` takes over streams and queries."""

    def __init__(
        self,
        node: Node,
        supervisor: Supervisor,
        settings: LiveSettings,
        tls: TlsPolicy | None,
        on_stream: Callable[..., None],
    ) -> None:
        self._node = node
        self._supervisor = supervisor
        self._settings = settings
        self._tls = tls
        self._on_stream = on_stream
        self._host, self._port = parse_listen_address(settings.current.node.listen)
        self.by_address: dict[Address, Listener] = {}
        self._exhaustion_muted_until = 0.0

    def start(self) -> None:
        """Listen at `node.listen`. Raise OSError."""
        self._open(self._node.local_record.address, self._port)

    def set_aliases(self, aliases: Sequence[Address]) -> None:
        """Listen at exactly these aliases, besides the node's address. Log those that fail."""
        obsolete = set(self.by_address) - {self._node.local_record.address, *aliases}
        for listener in [self.by_address.pop(address) for address in obsolete]:
            listener.stop()
            listener.close_clients()
        for alias in aliases:
            if alias not in self.by_address:
                try:
                    self._open(alias, alias.port)
                except OSError as error:
                    self._supervisor.log.emit(AliasSkipped(alias, str(error.strerror)))

    def stop(self) -> None:
        """Stop accepting connections."""
        for listener in list(self.by_address.values()):
            listener.stop()

    def close_clients(self) -> None:
        """Close the connections that are still being served."""
        for listener in list(self.by_address.values()):
            listener.close_clients()

    def _open(self, address: Address, port: int) -> None:
        """Start a listener on the local `port`, which peers know as `address`. Raise OSError."""
        self.by_address[address] = self._bind(self._host, port)
        self.by_address[address].start()

    def _bind(self, host: str, port: int) -> Listener:
        """Bind a plaintext or TLS listener, and return it without starting it. Raise OSError."""
        settings = self._settings.current.listener
        sock = open_listening_socket(host, port, settings.backlog)
        return listener_factory(self._tls)(sock, settings, self._reply, self._on_stream, self._on_exhausted)

    def _reply(self, client_ip: str, request: bytes) -> bytes | Iterator[ReplyStep] | None:
        """Return the core's reply to a request line, or None if the line opens a stream or query."""
        is_allowed = self._node.membership.allows_client(client_ip)
        if not is_allowed and route_source(client_ip) == client_ip:
            # The client is at another IP of this host. The core knows only the IPs in the settings.
            return self._node.reply_to("127.0.0.1", request, now())
        reply = self._node.reply_to(client_ip, request, now())
        if reply == b"" and request and not is_allowed:  # a port monitor sends nothing
            self._supervisor.emit(ClientRefused(client_ip, "not_allowed"))
        return reply

    def _on_exhausted(self, error: OSError) -> None:
        if time.monotonic() >= self._exhaustion_muted_until:
            self._exhaustion_muted_until = time.monotonic() + _EXHAUSTION_LOGGED_EVERY_S
            self._supervisor.log.emit(ListenerExhausted(str(error)))
        if resource := exhausted_resource(error):
            self._supervisor.report_exhaustion(resource)


def listener_factory(tls: TlsPolicy | None) -> Callable[..., Listener]:
    """Return a callable with the arguments of `Listener` that creates a TLS listener if `tls` is given."""
    if tls is None:
        return FastPathListener
    from gossip.server.net.tls.listener import TlsListener

    return partial(TlsListener, tls)
