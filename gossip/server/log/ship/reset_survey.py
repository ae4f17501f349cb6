"""Learn which TLS collectors end every connection with close_notify and a reset.

Fluentd does so after it has read everything. But an rsyslog that restarts with unread events sends exactly
the same, and those events are lost unless they are sent again. Only an empty connection tells the two apart:
Fluentd resets it too, whereas rsyslog closes it cleanly.

One address may lead to several collectors, so a survey takes several empty connections, and its result is
kept per certificate. Collectors that share a certificate count as one: a single clean close, of any
connection, shows that their resets may mean a loss.
"""

from __future__ import annotations

import random
from contextlib import suppress
from enum import Enum, auto
from time import monotonic
from typing import Any, Final

from gossip.common.config.sinks import Sink
from gossip.server.log.ship.delivery import delivery_deadline
from gossip.server.log.ship.tcp import (
    PROMPT_S,
    Ending,
    connect,
    read_certificate,
    shutdown_and_drain,
    stays_open,
)
from gossip.server.net.outbound.https import disconnect

# The number varies, or round robin could send every retry to the same collector, whose resets do not count.
_SURVEY_CONNECTIONS: Final = range(8, 13)
# Until this host has acknowledged the session tickets, Nagle's algorithm holds back the collector's
# close_notify, and its reset would discard it.
_DELAYED_ACK_S: Final = 0.1


class _Due(Enum):
    """What must precede the next connection after a start, a pause or a failure."""

    NOTHING = auto()
    SPOT_CHECK = auto()  # one empty connection, and a survey unless it ends as expected
    SURVEY = auto()


class ResetSurvey:
    """The collectors of one TLS sink whose closing reset is harmless."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._always_resetting: set[bytes] = set()  # certificates
        self._due = _Due.SPOT_CHECK
        self._is_stopping = False

    def cut_short(self) -> None:
        """End any survey after its current connection: a node that stops needs the time to send."""
        self._is_stopping = True

    def always_resets(self, certificate: bytes) -> bool:
        return certificate in self._always_resetting

    def record_ending(self, certificate: bytes, ending: Ending) -> None:
        """Note how a connection outside a survey has ended. This never makes a reset harmless."""
        if ending is Ending.CLEAN:
            self._always_resetting.discard(certificate)
        elif not self.always_resets(certificate):
            self._due = _Due.SURVEY
        elif self._due is _Due.NOTHING:
            self._due = _Due.SPOT_CHECK  # the collector may be replaced while no connection is open

    def run_if_due(self, timeout_s: float | None) -> None:
        """Open and end empty connections, one at a time. Raises OSError if the first cannot be opened.

        No other connection may be open, because the collector may have room for only one.
        """
        if self._due is _Due.NOTHING:
            return
        certificate, ending = self._try_empty_connection(timeout_s)
        expected = Ending.RESET if self.always_resets(certificate) else Ending.CLEAN
        if self._due is _Due.SURVEY or ending is not expected:
            endings = {(certificate, ending), *self._try_more_connections(timeout_s)}
            self._always_resetting |= {collector for collector, end in endings if end is Ending.RESET}
            self._always_resetting -= {collector for collector, end in endings if end is Ending.CLEAN}
        self._due = _Due.NOTHING

    def _try_more_connections(self, timeout_s: float | None) -> list[tuple[bytes, Ending | None]]:
        """Return the other results of a survey. No connection is opened after `timeout_s`."""
        began = monotonic()
        endings = []
        for _ in range(random.choice(_SURVEY_CONNECTIONS) - 1):
            if self._is_stopping or (timeout_s is not None and monotonic() - began >= timeout_s):
                break
            with suppress(OSError):  # one broken collector must not keep events from the others
                endings.append(self._try_empty_connection(timeout_s))
        return endings

    def _try_empty_connection(self, timeout_s: float | None) -> tuple[bytes, Ending | None]:
        """Return a collector's certificate and its ending. Raises OSError if it cannot be reached."""
        began = monotonic()
        with delivery_deadline(timeout_s):
            sock = connect(self._sink)
        try:
            return read_certificate(sock), _end_empty_connection(sock, handshake_s=monotonic() - began)
        finally:
            disconnect(sock)


def _end_empty_connection(sock: Any, handshake_s: float) -> Ending | None:
    """Return how the collector answers a half-close, or None if its close may have another cause.

    A collector that refuses this node's certificate closes unasked, and a stalled one closes late. Both
    leave the node's close_notify unread, and so reset even an empty connection.
    """
    with suppress(OSError):
        if stays_open(sock, _DELAYED_ACK_S + min(handshake_s, PROMPT_S)):
            with delivery_deadline(PROMPT_S + 2 * handshake_s):
                return shutdown_and_drain(sock, may_reset=True)
    return None
