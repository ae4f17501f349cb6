"""Daemons and listeners on loopback with short timeouts, and single pulls."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from random import Random
from types import MappingProxyType
from typing import Any

import gevent
import pytest

from gossip.core import events as ev
from gossip.core.settings import (
    AttentionSettings,
    BlacklistSettings,
    GossipSettings,
    ListenerSettings,
    NodeSettings,
    PullSettings,
    Settings,
)
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.server.daemon import Daemon
from gossip.server.driver.listeners import listener_factory
from gossip.server.log import daemon_events
from gossip.server.log.logger import EventLog
from gossip.server.net.client import send_request
from gossip.server.net.listener import ListenerReply
from gossip.server.net.server import open_listening_socket
from gossip.server.net.tls.policy import TlsPolicy

QUICK_LISTENER = ListenerSettings(answer_timeout_s=0.5)


class RecordingLog:
    """Replaces `NodeLog` and keeps every event; the daemon's events are rendered, too."""

    def __init__(self) -> None:
        self.events: list[ev.Event] = []
        self.rendered: list[tuple[str, dict[str, object]]] = []
        self.render_dropped = None
        self._log = EventLog(self, "debug").bind("127.0.0.1:1")

    def emit(self, event: ev.Event) -> None:
        self.events.append(event)
        self._log.emit(event)

    def flush(self) -> None:
        self._log.flush()

    def set_name_lookup(self, own: Address, name_of: Callable[[Address], str]) -> None:
        """Do nothing: these tests do not read member names from the log."""

    def write(self, line: bytes) -> None:
        if type(self.events[-1]).__module__ == daemon_events.__name__:
            fields = json.loads(line)
            _, _, name, _, _ = (fields.pop(key) for key in ("ts", "level", "event", "node", "id"))
            self.rendered.append((name, fields))

    def of_type(self, kind: type[ev.Event]) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]

    def named(self, name: str) -> list[dict[str, object]]:
        return [fields for found, fields in self.rendered if found == name]


class RunningDaemon:
    """A daemon and its log."""

    def __init__(
        self,
        address: Address,
        *join: object,
        interval_s: float = 0.05,
        quiet_s: float = 0.2,
        pull_timeout_s: float = 1.0,
        jitter: float = 0.25,
        failures: int = 2,
        tags: Mapping[str, str] = MappingProxyType({}),
        **node: Any,
    ) -> None:
        # A stop ends as soon as its work is done. On a busy host, a short limit would cut off the last save.
        node = {"listen": str(address), "join": tuple(map(str, join)), "shutdown_s": 60.0, **node}
        settings = Settings(
            node=NodeSettings(**node),
            tags=tags,
            gossip=GossipSettings(interval_s=interval_s),
            attention=AttentionSettings(candidate_retry_s=0.2, jitter_rounds=jitter),
            blacklist=BlacklistSettings(
                failures_to_blacklist=failures, blacklist_base_s=0.2, blacklist_max_s=0.4
            ),
            pull=PullSettings(pull_timeout_s=pull_timeout_s, quiet_s=quiet_s),
        )
        self.log = RecordingLog()
        self.daemon = Daemon(settings, self.log, Random(address.port))
        self.address = self.daemon.address
        self.daemon.start()

    def shut_down(self) -> None:
        self.daemon.shut_down()

    def vanish(self) -> None:
        """End like a killed process: announce no leave and save nothing."""
        daemon = self.daemon
        daemon._is_down = True
        daemon.stopping.set()
        driver = daemon.driver
        greenlets = [
            *driver._timers.values(),
            *driver.requests.queues._latest.values(),
            driver._joiner.attempt,
        ]
        if daemon._snapshot_writer is not None:
            greenlets.append(daemon._snapshot_writer._saver)
            daemon._snapshot_writer.abandon()
        driver.listeners.stop()
        driver.listeners.close_clients()
        driver.streams.close_all()
        gevent.killall([greenlet for greenlet in greenlets if greenlet is not None])

    def states(self) -> dict[Address, int]:
        return {view.entry.address: view.entry.state for view in self.daemon.members()}

    def blacklisted(self) -> dict[Address, str]:
        return {view.entry.address: view.blacklisted or "" for view in self.daemon.blacklist()}

    def learned_from(self) -> dict[Address, str]:
        return {view.entry.address: view.learned_from for view in self.daemon.members()}

    def pull_count(self, peer: Address) -> int:
        return sum(event.peer == peer for event in self.log.of_type(ev.PullFinished))


type StartDaemon = Callable[..., RunningDaemon]


@contextmanager
def running_daemons() -> Iterator[StartDaemon]:
    """Yield a function that starts daemons. Stop them at the end."""
    started: list[RunningDaemon] = []

    def start(address: Address, *join: object, **settings: Any) -> RunningDaemon:
        started.append(RunningDaemon(address, *join, **settings))
        return started[-1]

    yield start
    gevent.joinall([gevent.spawn(one.daemon.shut_down) for one in started], raise_error=True)


@contextmanager
def running_listener(
    answer: Callable[[str, bytes], ListenerReply | None],
    settings: ListenerSettings = QUICK_LISTENER,
    host: str = "127.0.0.1",
    *,
    on_stream: Callable[..., None] = pytest.fail,
    tls: TlsPolicy | None = None,
) -> Iterator[Address]:
    """Run a listener, with TLS if `tls` is given, and yield its address."""
    sock = open_listening_socket(host, 0, settings.backlog)
    listener = listener_factory(tls)(sock, settings, answer, on_stream, pytest.fail)
    listener.start()
    try:
        yield Address(host, listener.server_port)
    finally:
        listener.stop()
        listener.close_clients()


def pull_once(
    peer: Address,
    limits: PullSettings,
    source: str | None,
    request: bytes = b"",
    tls: TlsPolicy | None = None,
    enough: bytes = b"",
) -> RawReply | RequestFailure:
    """Send one request, with the timeout in `limits`."""
    return send_request(peer, request, enough, limits, limits.pull_timeout_s, source, tls)
