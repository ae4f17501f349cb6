"""Learn which TLS collectors end every connection with close_notify and a reset.

Fluentd does so after it has read everything. But an rsyslog that restarts with unread events sends exactly
the same, and those events are lost unless they are sent again. Only an empty connection tells the two apart:
Fluentd resets it too, whereas rsyslog closes it cleanly.

One address may lead to several collectors, so a survey takes several empty connections, and its result is
kept per certificate. Collectors that share a certificate count as one: a single clean close, of any
connection, shows that their resets may mean a loss.

If the first empty connection ends as Fluentd's do, the others run alongside the events, and only the
confirmation waits for them. After a reset has failed a delivery, the events wait for the whole survey.

Two limits remain, and `linger_timeout 1` in Fluentd ends both:

- If a collector that always resets abandons a connection while the node's next connection stays open, the
  unread events are lost. The same goes for another collector with that certificate, until the node has seen
  it close cleanly.
- If collectors of both kinds share an address and a certificate, Fluentd confirms nothing, so events are
  repeated.
"""

import random
from contextlib import suppress
from enum import Enum, auto
from time import monotonic
from typing import Any, Final

import gevent
from gevent import Greenlet
from gevent.event import Event as Flag
from gevent.util import wrap_errors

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
_SURVEY_S: Final = 2.0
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
        self._stopping = Flag()
        self._closed_cleanly: set[bytes] = set()  # certificates, since the latest survey began
        self._rest: Greenlet | None = None  # a survey's connections after the first

    def cut_short(self) -> None:
        """Abandon any survey: a node that stops needs the time to send."""
        self._stopping.set()

    def skip_spot_check(self) -> None:
        """Let the caller's own empty connection stand in for a spot check.

        With round robin between a live and a dead collector, a spot check would always take the live one.
        """
        if self._due is _Due.SPOT_CHECK:
            self._due = _Due.NOTHING

    def always_resets(self, certificate: bytes) -> bool:
        return certificate in self._always_resetting

    def record_ending(self, certificate: bytes, ending: Ending) -> None:
        """Note how a connection outside a survey has ended. After a reset, wait for a survey in progress."""
        if ending is Ending.CLEAN:
            self._learn(certificate, ending)
            return
        if self._rest is not None:
            gevent.wait([self._rest, self._stopping], timeout=2 * _SURVEY_S, count=1)
        if not self.always_resets(certificate):
            self._due = _Due.SURVEY
        elif self._due is _Due.NOTHING:
            self._due = _Due.SPOT_CHECK  # the collector may be replaced while no connection is open

    def close(self) -> None:
        """Abandon a survey in progress. It may have missed a collector, so its results do not count."""
        if self._rest is not None and not self._rest.ready():
            self._rest.kill()
            self._always_resetting.clear()
            if self._due is _Due.NOTHING:
                self._due = _Due.SPOT_CHECK

    def run_if_due(self, timeout_s: float | None) -> None:
        """Open and end empty connections, one at a time. Raises OSError if the first cannot be opened.

        No other connection may be open, because the collector may have room for only one.
        """
        if self._due is _Due.NOTHING or self._stopping.is_set():
            return
        survey = gevent.spawn(wrap_errors(OSError, self._run), timeout_s)
        try:
            gevent.wait([survey, self._stopping], count=1)
        finally:
            survey.kill()
        if isinstance(outcome := survey.get(), OSError):
            raise outcome

    def catch_up(self, within_s: float) -> None:
        """Try the empty connection that a stop has put off, while the last events await confirmation."""
        if self._due is not _Due.NOTHING:
            with suppress(OSError), gevent.Timeout(max(within_s, _SURVEY_S), False):
                self._run(None)

    def _run(self, timeout_s: float | None) -> None:
        certificate, ending = self._try_empty_connection(timeout_s)
        expected = Ending.RESET if self.always_resets(certificate) else Ending.CLEAN
        if self._due is _Due.SURVEY or ending is not expected:
            self.close()
            self._closed_cleanly.clear()
            self._learn(certificate, ending)
            self._rest = gevent.spawn(self._try_more_connections, timeout_s)
            # A stalled collector that restarts would reset an empty connection together with the events'.
            if self._due is _Due.SURVEY or ending is not Ending.RESET:
                self._rest.join()
        self._due = _Due.NOTHING

    def _learn(self, certificate: bytes, ending: Ending | None) -> None:
        if ending is Ending.CLEAN:
            self._closed_cleanly.add(certificate)
            self._always_resetting.discard(certificate)
        elif ending is Ending.RESET and certificate not in self._closed_cleanly:
            self._always_resetting.add(certificate)

    def _try_more_connections(self, timeout_s: float | None) -> None:
        """Complete a survey. No connection is opened after `_SURVEY_S`."""
        began = monotonic()
        for _ in range(random.choice(_SURVEY_CONNECTIONS) - 1):
            if self._stopping.is_set() or monotonic() - began >= _SURVEY_S:
                break
            with suppress(OSError):  # one broken collector must not keep events from the others
                self._learn(*self._try_empty_connection(timeout_s))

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
