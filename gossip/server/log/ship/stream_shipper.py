"""Ship events to a TCP collector, whose confirmation comes seconds later (see `confirmed_stream`).

Sending runs ahead of the sink's saved position. After a failure, sending restarts at that position
(go-back-N), so the collector may get events twice.

If a collector does not read one connection's events within `log.ship_timeout_s`, the window, which is the
number of events per connection, is halved. A collector that then reads a full window promptly had only
paused, so the limit is lifted. That is tried once per backlog: a slow collector would otherwise get the same
events again and again. In all other cases the window grows gradually.
"""

import sys
import time
from contextlib import suppress
from typing import NamedTuple

from gossip.common.config.sinks import Sink
from gossip.core.settings import LogSettings
from gossip.server.log.ship.confirmed_stream import ConfirmedStream
from gossip.server.log.ship.delivery import DeliveryTimeoutError
from gossip.server.log.ship.reset_survey import ResetSurvey
from gossip.server.log.ship.shipper import Batch, Deadlines, Shipper
from gossip.server.log.ship.spool import Spool, SpoolPosition
from gossip.server.log.ship.tcp import PROMPT_S
from gossip.server.log.ship.transports import create_transport


def create_shipper(
    name: str, sink: Sink, spool: Spool, start: SpoolPosition, settings: LogSettings
) -> Shipper:
    """Return the shipper for a remote sink. `name` is the sink's display name, without secrets."""
    if sink.is_confirmed_stream:
        return StreamShipper(name, sink, spool, start, settings)
    return Shipper(name, sink, spool, start, settings, create_transport(sink))


class _Unconfirmed(NamedTuple):
    """The events that one connection has carried: their number, the time of the first, and their end."""

    events: int
    oldest_s: float
    end: SpoolPosition


class StreamShipper(Shipper):
    """A Shipper that keeps sending while earlier batches wait for their confirmation."""

    def __init__(
        self, name: str, sink: Sink, spool: Spool, start: SpoolPosition, settings: LogSettings
    ) -> None:
        self._resets = ResetSurvey(sink)
        self._stream = ConfirmedStream(sink, self._resets)
        super().__init__(name, sink, spool, start, settings, self._stream)
        self._current: _Unconfirmed | None = None  # on the open connection
        self._previous: _Unconfirmed | None = None  # on the connection before it
        self._window = sys.maxsize  # events per connection
        self._lifted_for = self.position  # the end of the backlog when the limit was last lifted
        self._was_closed_early = False  # the last failure may come from a load balancer without a collector
        self._is_confirming = False  # closing: everything is sent, and only the confirmation is missing

    def finish(self, deadlines: Deadlines) -> None:
        self._resets.cut_short()
        super().finish(deadlines)

    @property
    def _give_up_at(self) -> float:
        return self._deadlines.confirm_by if self._is_confirming else super()._give_up_at

    @property
    def _unsent(self) -> SpoolPosition:
        newest = self._current or self._previous
        return self.position if newest is None else newest.end

    def _run(self) -> None:
        """Send and confirm batches until finished. What is then unconfirmed is resent at the next start."""
        while True:
            self._wake.clear()
            is_waiting = bool(self._current or self._previous)
            due_in_s = self._stream.due_at - time.monotonic() if is_waiting else None
            try:
                if self._closing.is_set() and self._unsent.byte >= self._spool.end.byte:
                    self._confirm_last()
                    return
                if due_in_s is not None and due_in_s <= 0:
                    self._confirm()
                elif self._can_send():
                    self._wait_for_batch()
                    self._send_batch()
                else:
                    self._is_idle = True
                    self._wake.wait(due_in_s)
                    self._is_idle = False
            except OSError as failure:
                self._go_back(failure)

    def _can_send(self) -> bool:
        """Return whether there are unsent events, and the current connection may carry more."""
        return self._unsent.byte < self._spool.end.byte and self._room() > 0

    def _room(self) -> int:
        return self._window - (self._current.events if self._current else 0)

    def _send_batch(self) -> None:
        """Read the next batch and write it to the connection. Raises OSError."""
        if self._was_closed_early:
            self._stream.probe(self._settings.ship_timeout_s)
            self._was_closed_early = False
        start = self._unsent
        size = min(self._batch_size, self._room())
        batch = self._thread.call(lambda: self._read_batch(start, size))
        self._log_spool_damage()
        if start == self.position:
            self._skip_to(batch.start)
        elif batch.start.byte > start.byte:
            # The spool has dropped events. They can be counted once all events before them are settled.
            self._wait_until_due()
            return
        if not batch.events:
            self._pass_over(batch.start.after(batch.lines))
            return
        if batch.start == self.position:
            self._oldest_s = batch.oldest_s or self._oldest_s
        self._add_unconfirmed(batch)
        self._stream.deliver(batch.payload, self._settings.ship_timeout_s)

    def _pass_over(self, end: SpoolPosition) -> None:
        """Skip lines that the sink's level excludes. They are settled with the events before them."""
        if self._current is not None:
            self._current = self._current._replace(end=end)
        elif self._previous is not None:
            self._previous = self._previous._replace(end=end)
        else:
            self._advance_to(end)

    def _wait_until_due(self) -> None:
        while (due_in_s := self._stream.due_at - time.monotonic()) > 0:
            self._wake.clear()
            self._wake.wait(due_in_s)

    def _add_unconfirmed(self, batch: Batch) -> None:
        end = batch.start.after(batch.lines)
        earlier = self._current or _Unconfirmed(0, batch.oldest_s or time.time(), end)
        self._current = _Unconfirmed(earlier.events + len(batch.events), earlier.oldest_s, end)

    def _confirm(self) -> None:
        """Confirm the previous connection's events, and end the current connection. Raises OSError."""
        self._stream.check()
        if self._previous is not None:
            self._oldest_s = self._current.oldest_s if self._current else time.time()
            self._settle(self._previous)
            self._previous = None
        if self._current is None:
            self._stream.close()
            return
        close_s = self._stream.rotate(self._settings.ship_timeout_s)
        if not self._room():
            self._widen_window(close_s)
        self._previous = self._current
        self._current = None

    def _widen_window(self, close_s: float) -> None:
        """Adapt the window to a collector that has read all of it `close_s` after the half-close."""
        if close_s <= PROMPT_S and self.position >= self._lifted_for:
            self._window = sys.maxsize
            self._lifted_for = self._spool.end
        elif close_s < self._settings.ship_timeout_s / 2:
            self._window += 1 + self._window // 2

    def _confirm_last(self) -> None:
        """Confirm all events before the node stops, unless that would take too long or fails."""
        if not (self._previous or self._current):
            return
        if self._stream.due_at > self._deadlines.confirm_by:
            self._stream.flush(self._settings.ship_timeout_s)
            return
        self._is_confirming = True
        with suppress(OSError):
            if self._stream.finish(self._settings.ship_timeout_s):
                for confirmed in filter(None, (self._previous, self._current)):
                    self._settle(confirmed)

    def _settle(self, confirmed: _Unconfirmed) -> None:
        """Count a connection's events as delivered."""
        self._sent += confirmed.events  # first: `_advance_to` yields, and the lag is then already gone
        self._on_success()
        self._advance_to(confirmed.end)

    def _go_back(self, failure: OSError) -> None:
        """Forget what is unconfirmed, so that it is sent again, and back off."""
        # A timeout while connecting says nothing about how fast the collector reads.
        is_slow = isinstance(failure, DeliveryTimeoutError) and self._stream.is_connected
        if is_slow and self._current is not None:
            self._window = max(1, self._current.events // 2)
        self._was_closed_early = self._stream.is_connected and not is_slow
        self._stream.close()
        self._current = self._previous = None
        self._back_off(failure)
