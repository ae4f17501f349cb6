"""Deliver syslog messages over RELP, in which the collector acknowledges each message by its number.

A batch counts as delivered once all of its messages are acknowledged. After any failure the shipper sends the
whole batch again, so the collector may get some of its messages twice.
"""

import errno
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Any, Final

from gevent import socket

from gossip.common.config.sink_advice import advise_option, change_scheme, format_url
from gossip.common.config.sinks import Sink
from gossip.common.util.system import try_setsockopt
from gossip.core.text import printable
from gossip.server.log.ship import tcp
from gossip.server.log.ship.delivery import DeliveryError, DeliveryTimeoutError, Receipt, delivery_deadline
from gossip.server.log.ship.relp_frames import Frame, FrameError, FrameParser, encode_frame
from gossip.server.net.outbound.https import disconnect

# The specification names version 1, but librelp speaks only 0.
_OFFERS: Final = b"relp_version=0\nrelp_software=gossipd\ncommands=syslog"
# This many answers fit into the sockets' buffers. With more, both sides could block in a write.
_WINDOW: Final = 1024
# A new session looks up the collector's name and reads the certificates again. It also restarts the numbers,
# which librelp cannot wrap.
_SESSION_AGE_MAX_S: Final = 30.0
_REASON_MAX_CHARS: Final = 200


class RelpTransport:
    """The SinkTransport for `relp` and `relp+tls` sinks."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._session: _Session | None = None
        self._has_opened = False  # then the sink's scheme and port are right

    def deliver(self, payload: Sequence[bytes], timeout_s: float | None = None) -> Receipt:
        """Send messages, and return once each is acknowledged. Without messages, only open a session."""
        if self._session is not None and not self._session.is_reusable():
            self.close()
        with delivery_deadline(timeout_s):
            session = self._session or self._open()
            for start in range(0, len(payload), _WINDOW):
                session.exchange(b"syslog", payload[start : start + _WINDOW])
        return Receipt()

    def close(self) -> None:
        """End the session, if one is open. May wait half a second for the collector."""
        session = self._session
        self._session = None
        if session is not None:
            session.close()

    def _open(self) -> _Session:
        """Start a session. A failure is no DeliveryError, because no event can have caused it."""
        try:
            self._session = _Session(tcp.connect(self._sink))
            self._session.exchange(b"open", [_OFFERS])
        except DeliveryError as error:
            raise OSError(errno.EPROTO, self._explain_failed_open(error)) from error
        self._has_opened = True
        return self._session

    def _explain_failed_open(self, error: DeliveryError) -> str:
        reason = str(error)
        hints = [error.hint]
        is_connected = self._session is not None
        if isinstance(error, DeliveryTimeoutError):
            reason = "no answer to RELP's open command" if is_connected else "the connection timed out"
        if is_connected and not self._has_opened:
            hints.append(_protocol_hint(self._sink, is_silent=isinstance(error, DeliveryTimeoutError)))
        return "; ".join(filter(None, (reason, *hints)))


def _protocol_hint(sink: Sink, *, is_silent: bool) -> str:
    """Return what to try if a port accepts connections, but has never opened a session."""
    hint = "check that the port belongs to a RELP input, such as rsyslog's imrelp"
    if is_silent:  # a syslog server takes the command for a message
        syslog = change_scheme(sink, "syslog+tls" if sink.is_tls else "syslog+tcp")
        return f"{hint}; plain syslog needs {format_url(syslog)}"
    if not sink.is_tls:
        return f"{hint}; if that expects TLS, use {format_url(change_scheme(sink, 'relp+tls'))}"
    if not sink.option("cert"):
        return f"if it requires a client certificate, {advise_option(sink, 'cert=FILE')}; otherwise {hint}"
    return hint


class _Session:
    """One connection, and the numbers of its commands."""

    def __init__(self, sock: Any) -> None:
        self._sock = sock
        self._parser = FrameParser()
        self._expires_at = monotonic() + _SESSION_AGE_MAX_S
        self._next_number = 1
        self._unanswered: set[int] = set()

    def is_reusable(self) -> bool:
        return monotonic() < self._expires_at and tcp.stays_open(self._sock)

    def exchange(self, command: bytes, messages: Sequence[bytes]) -> None:
        """Send a command for each message, and wait until the collector has accepted all. Raises OSError."""
        numbers = range(self._next_number, self._next_number + len(messages))
        self._next_number = numbers.stop
        self._unanswered = set(numbers)
        frames = (encode_frame(number, command, data) for number, data in zip(numbers, messages, strict=True))
        tcp.send(self._sock, b"".join(frames))
        while self._unanswered:
            for frame in self._receive():
                self._accept_answer(frame)

    def close(self) -> None:
        """Disconnect. After a success, let the collector close first, or rsyslog would log an error."""
        try:
            if not self._unanswered:
                with suppress(OSError):
                    tcp.send(self._sock, encode_frame(self._next_number, b"close"))
                    tcp.stays_open(self._sock, tcp.PROMPT_S)
        finally:
            disconnect(self._sock)

    def _receive(self) -> Sequence[Frame]:
        if hasattr(socket, "TCP_QUICKACK"):
            # rsyslog holds back further answers until the first has its ACK, which Linux delays by 40 ms.
            try_setsockopt(self._sock, socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        try:
            return self._parser.feed(tcp.receive(self._sock))
        except FrameError as error:
            raise DeliveryError(f"the answer is not RELP: {error}") from None

    def _accept_answer(self, frame: Frame) -> None:
        """Mark a command as answered. Raises DeliveryError for any frame but its acknowledgement."""
        if frame.command == b"serverclose":
            raise tcp.closed_error(self._sock)
        if frame.command != b"rsp" or frame.number not in self._unanswered:
            raise DeliveryError(f"the answer is not RELP: unexpected {frame.command.decode()} {frame.number}")
        if not frame.data.startswith(b"200"):
            reason = printable(frame.data.partition(b"\n")[0].decode("utf-8", "replace"), _REASON_MAX_CHARS)
            raise DeliveryError(f"the collector refused: {reason}", hint="its own log should say why")
        self._unanswered.remove(frame.number)
