"""Find evidence that a collector has read what was sent over plain TCP, which has no acknowledgements.

A collector answers a half-close by closing its side once it has read everything. But a load balancer whose
collector is down also accepts, reads and closes. It cannot keep a connection open for long, however. So
batches count as delivered only after these steps:

1. The connection that carries them stays open for `confirm_s`.
2. A second connection, the witness, is opened. Then the first is half-closed, and the collector closes it.
3. The witness stays open for another `confirm_s`. As the two overlap, a restart of the collector closes it.

The witness carries the next batches meanwhile, so its step 3 is also their step 1. After a pause or a
failure, the witness is opened together with the first connection. A load balancer then gives up on both at
the same moment, however long it waits for its collector. If the collector returns between these two connects,
however, only the witness reaches it. After an early close, the first connection therefore carries no events.

A collector at its connection limit closes the witness while the first connection stays open. For a while,
each connection is then opened only after the previous one has ended. A restart still fails step 3, unless a
load balancer hides it.

A reset fails step 2, unless the collector is known to end every TLS connection so (see `reset_survey`).

No rule can tell a collector that has read from a proxy that has. A user who needs more should use a protocol
with acknowledgements: RELP or HTTP.

Events are still lost in these cases:

- The collector has read events but holds them only in memory, and dies more than `confirm_s` after the close,
  or after the node has stopped. For this reason the rsyslog sample has no queue.
- The collector reads events and discards them, for example because of the wrong framing, a size limit, a full
  queue or a full disk. With `confirm_s=0`, that includes a collector that refuses a certificate without an
  alert or a reset.
- A load balancer holds a connection without a collector for longer than `confirm_s`, and either answers a
  half-close promptly or finds a collector for the next connection.
- A load balancer answers the half-close itself while the collector hangs, and the collector dies without
  reading again. nginx's `stream` server does so by default.
- A collector behind a load balancer dies with unread events while the node waits for its close, and the
  node's next connection reaches another collector. If the node uses only one connection, the restarted
  collector counts as another.
"""

from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Any, Final

import gevent
from gevent import Greenlet, socket, ssl
from gevent.util import wrap_errors

from gossip.common.config.sinks import Sink
from gossip.common.util.system import unacknowledged_bytes
from gossip.server.log.ship.delivery import Receipt, delivery_deadline
from gossip.server.log.ship.reset_survey import ResetSurvey
from gossip.server.log.ship.tcp import (
    PROMPT_S,
    RESET_HINT,
    Ending,
    closed_error,
    connect,
    read_certificate,
    send,
    shutdown_and_drain,
    stays_open,
)
from gossip.server.net.outbound.https import disconnect

# HAProxy retries a refused connection for 3 s. A witness is idle for twice this time, which must stay below
# the common idle timeout of 10 s.
_DEFAULT_CONFIRM_S: Final = "4"
_WITHOUT_WITNESS_S: Final = 3600.0  # after the collector has had no room for one
_CLOSED_EARLY_HINT: Final = (
    "if it is full, raise its connection limit; if it closes early by design, lower the option confirm_s"
)
_NEVER_CLOSES_HINT: Final = "if the collector never closes its side, set confirm=sent without confirm_s"


class ConfirmedStream:
    """The SinkTransport for TCP sinks, except that a batch is unconfirmed when `deliver` returns.

    At `due_at`, the caller must call `check`, which confirms the batches of the previous connection, and then
    `rotate` or, if the current connection carries no batch, `close`. After any OSError, call `close` and send
    all unconfirmed batches again.
    """

    def __init__(self, sink: Sink, resets: ResetSurvey) -> None:
        self._sink = sink
        self._confirm_s = float(sink.option("confirm_s", _DEFAULT_CONFIRM_S))
        self._sock: Any = None
        self._has_batches = False  # on the current connection
        # Without steps 1 and 3, a reset may be the only sign of a refused certificate, so none is harmless.
        self._may_reset = sink.is_tls and self._confirm_s > 0
        self._resets = resets
        # It connects in the background: a collector that serves one connection at a time delays TLS.
        self._witness: Greenlet | None = None
        self._no_witness_until = 0.0
        self.due_at = 0.0  # monotonic

    @property
    def is_connected(self) -> bool:
        return self._sock is not None

    def deliver(self, payload: Sequence[bytes], timeout_s: float | None = None) -> Receipt:
        """Write a batch to the current connection, or to a new one. Raises OSError."""
        if self._sock is None:
            self._open(timeout_s)
        else:
            self.check()
        self._has_batches = True
        with delivery_deadline(timeout_s):
            send(self._sock, b"".join(payload))
        return Receipt()

    def probe(self, timeout_s: float) -> None:
        """Take an empty connection through steps 1 and 2, and let its witness take over. Raises OSError."""
        if self._confirm_s:
            self._resets.skip_spot_check()
            self._open(timeout_s)
            self.check(self._confirm_s)
            self.rotate(timeout_s)

    def check(self, for_s: float = 0.0) -> None:
        """Raise OSError if the other side has closed the current connection, or does so within `for_s`."""
        if self._confirm_s and not stays_open(self._sock, for_s):
            reason = "the connection was closed early: the collector is down, has restarted or is full"
            raise closed_error(self._sock, reason, _CLOSED_EARLY_HINT)

    def rotate(self, timeout_s: float) -> float:
        """End the current connection with the half-close handshake, and let the witness take over.

        Return how long the collector took to read the rest and close.
        """
        if self._is_witness_refused():
            self.check(min(self._confirm_s, PROMPT_S))  # a collector that is down closes both
            self._close_witness()
            self._no_witness_until = monotonic() + _WITHOUT_WITNESS_S
        self.check()
        close_s = self._half_close(timeout_s)
        with delivery_deadline(timeout_s):
            following = connect(self._sink) if self._witness is None else self._witness.get()
        if isinstance(following, OSError):
            raise following
        self._sock.close()
        self._sock = following
        self._has_batches = False
        self._witness = None
        # A slow close may be a load balancer that gave up, so the next connection must last longer still.
        self.due_at = monotonic() + (self._confirm_s and self._confirm_s + 2 * close_s)
        return close_s

    def finish(self, timeout_s: float) -> bool:
        """Take the last connection through steps 1 and 2; return whether that confirms all batches.

        A node that stops does not wait for step 3, so only a prompt close counts. Raises OSError.
        """
        if self._may_reset:
            self._close_witness()  # the collector may have no room for a third connection
            self._resets.catch_up(self.due_at - monotonic())
        self.check(self.due_at - monotonic())
        return self._half_close(timeout_s) <= PROMPT_S or not self._confirm_s

    def flush(self, timeout_s: float) -> None:
        """Give the collector time to read everything before the node stops. This confirms nothing."""
        with suppress(OSError):
            self._half_close(timeout_s)

    def close(self) -> None:
        """Close both connections. Their unconfirmed batches must be sent again."""
        if self._sock is not None:
            disconnect(self._sock)
            self._sock = None
        self._close_witness()
        self._resets.close()

    def _open(self, timeout_s: float | None) -> None:
        if self._may_reset:
            self._resets.run_if_due(timeout_s)
        with delivery_deadline(timeout_s):
            self._sock = connect(self._sink)
        self._has_batches = False
        self.due_at = monotonic() + self._confirm_s
        self._open_witness()

    def _half_close(self, timeout_s: float) -> float:
        """Wait until the collector has read everything and closed; return how long that took."""
        began = monotonic()
        certificate = read_certificate(self._sock)
        with delivery_deadline(timeout_s, _NEVER_CLOSES_HINT):
            ending = shutdown_and_drain(self._sock, may_reset=self._may_reset)
        close_s = monotonic() - began
        self._resets.record_ending(certificate, ending)
        if ending is Ending.RESET and self._has_batches and not self._resets.always_resets(certificate):
            raise closed_error(self._sock, hint=RESET_HINT)
        if unacknowledged_bytes(self._sock):
            raise closed_error(self._sock, "the collector closed the connection before it had everything")
        return close_s

    def _open_witness(self) -> None:
        """Start to connect the witness, unless there is one or none is wanted."""
        if self._confirm_s and self._witness is None and monotonic() >= self._no_witness_until:
            self._witness = gevent.spawn(wrap_errors(OSError, connect), self._sink)

    def _is_witness_refused(self) -> bool:
        """Open the witness if necessary, and return whether the collector has promptly closed it."""
        self._open_witness()
        if self._witness is None:
            return False
        self._witness.join(PROMPT_S)
        if not self._witness.ready():
            return False
        if isinstance(self._witness.value, OSError):  # a TLS handshake fails if the collector closes
            return isinstance(self._witness.value, ConnectionResetError | BrokenPipeError | ssl.SSLError)
        return not stays_open(self._witness.value, min(self._confirm_s, PROMPT_S) / 2)

    def _close_witness(self) -> None:
        if self._witness is not None:
            self._witness.kill()
            if isinstance(self._witness.value, socket.socket):
                disconnect(self._witness.value)
            self._witness = None
