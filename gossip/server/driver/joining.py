"""Resolve the seeds in `node.join`, and pass their addresses to the core."""

import gevent
from gevent import Greenlet

from gossip.core.node import Node
from gossip.core.settings import LiveSettings
from gossip.core.wire.address import Address
from gossip.server.driver.handlers import Execute, now
from gossip.server.driver.supervisor import Supervisor
from gossip.server.log.daemon_events import JoinUnresolved
from gossip.server.net.resolver import ResolverCache, narrow_own_name

_RETRY_DELAYS_S = (0.1, 0.2, 0.4, 0.8, 1.6)


class Joiner:
    """Makes one attempt to join at a time. `attempt` is the greenlet of the latest."""

    def __init__(self, node: Node, execute: Execute, supervisor: Supervisor, settings: LiveSettings) -> None:
        self._node = node
        self._execute = execute
        self._supervisor = supervisor
        self._settings = settings
        self._resolver = ResolverCache()
        self._resolved: dict[str, list[Address] | str] = {}  # so that a lasting error is logged once
        self.attempt: Greenlet | None = None

    def retry(self) -> None:
        """Retry with back-off just after the start, until there is another member. Blocks.

        When nodes start together, the first finds nobody, and should not have to wait for the next round.
        """
        for pause_s in _RETRY_DELAYS_S:
            if self._supervisor.stopping.wait(pause_s) or self._node.views.status().members > 1:
                return
            self.begin()

    def begin(self) -> None:
        """Start an attempt unless one is still running; resolving a name may take longer than a round."""
        if self.attempt is None or self.attempt.ready():
            self.attempt = gevent.spawn(self._join)

    def _join(self) -> None:
        own = self._node.local_record.address
        resolved = narrow_own_name(self._resolver.resolve(self._settings.current.node.join), own)
        addresses: list[Address] = []
        for name, result in resolved.items():
            if not isinstance(result, str):
                addresses += result
            elif result != self._resolved.get(name):
                self._supervisor.log.emit(JoinUnresolved(name, result))
        self._resolved = resolved
        self._execute(self._node.handle_join(addresses, now(), resolved))
