"""The part of `doctor` that connects to a planned node's log collectors, without sending an event."""

from collections.abc import Iterator
from contextlib import closing
from typing import Final, assert_never

import gevent
from gevent import socket

from gossip.common.config.sinks import Sink, list_sinks, sink_display_name
from gossip.core.settings import LogSettings
from gossip.core.text import printable
from gossip.ops.doctor.findings import Finding
from gossip.server.log.ship import tcp
from gossip.server.log.ship.delivery import delivery_deadline, explain_failure
from gossip.server.log.ship.http_transport import HttpTransport
from gossip.server.log.ship.relp_transport import RelpTransport
from gossip.server.log.ship.transports import UnixTransport
from gossip.server.net.outbound import dial
from gossip.server.net.outbound.http_messages import RequestError, Stage
from gossip.server.net.outbound.https import disconnect

_CONNECT_TIMEOUT_S: Final = 3.0
_REMEDY: Final = "check the collector, log.sinks and the network; until then, events wait in the spool"


def check_collectors(log: LogSettings) -> Iterator[Finding]:
    """Test all collectors concurrently. A failure is only a note, because a node runs without them.

    A proxy's failure is the exception: a refusal does not end when the collector comes up.
    """
    attempts: dict[str, gevent.Greenlet] = {}
    for _, sink in list_sinks(log):
        if not sink.is_local:
            name = sink_display_name(sink, attempts)
            attempts[name] = gevent.spawn(_check_collector, printable(name), sink)
    for attempt in attempts.values():
        yield attempt.get()


def _check_collector(name: str, sink: Sink) -> Finding:
    try:
        untested = _connect(sink)
    except OSError as error:
        reason = printable(explain_failure(error, sink))
        is_proxy = isinstance(error.__context__, RequestError) and error.__context__.stage is Stage.PROXY
        return Finding("fail" if is_proxy else "note", "log", f"cannot connect to {name}: {reason}", _REMEDY)
    if sink.scheme.transport == "udp":
        return Finding("note", "log", f"{name} uses UDP, which has no connections; not tested: {untested}")
    accepted = "TLS connections" if sink.is_tls else "connections"
    return Finding("ok", "log", f"{name} accepts {accepted}; not tested: {untested}")


def _connect(sink: Sink) -> str:
    """Connect as a delivery would, and return what that leaves untested. Raises OSError."""
    transport = sink.scheme.transport
    assert transport != "local"
    match transport:
        case "http":
            HttpTransport(sink).test_connection(_CONNECT_TIMEOUT_S)
            return "the path, the credentials, and whether it stores events"
        case "relp":
            with closing(RelpTransport(sink)) as relp:
                relp.deliver((), _CONNECT_TIMEOUT_S)
            return "whether it stores events"
        case "tcp":
            _connect_stream(sink)
            return "the format, and whether it stores events"
        case "unix":
            with delivery_deadline(_CONNECT_TIMEOUT_S), closing(UnixTransport(sink)) as unix:
                unix.connect()
            return "whether it stores events"
        case "udp":  # even an empty datagram would be a message to some collectors
            with delivery_deadline(_CONNECT_TIMEOUT_S):
                dial.lookup_addresses(sink.host, sink.port, socket.SOCK_DGRAM)
            return "whether a collector listens there"
        case _:
            assert_never(transport)


def _connect_stream(sink: Sink) -> None:
    with delivery_deadline(_CONNECT_TIMEOUT_S):
        sock = tcp.connect(sink)
    try:
        may_close_early = float(sink.option("confirm_s", "inf")) < tcp.PROMPT_S
        if sink.is_tls or not may_close_early:
            tcp.wait_for_refusal(sock)
    finally:
        disconnect(sock)
