"""Ship events from the spool to one sink, a batch at a time, and never give up.

- A collector gets every event at least once, and in order. Its position in the spool moves on, and is saved,
  only when it has accepted a batch.
- If a collector rejects a batch again and again, the shipper halves it until the offending event is alone. If
  the collector takes others meanwhile, that one goes into a file. If it takes none, all wait.
- Everything that is refused or lost is counted and logged.
- If a collector takes too long, it gets smaller batches: so it finishes one before that is sent again.
- A native thread reads the files and encodes the batches; the hub only sends.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

import gevent
from gevent import Greenlet, Timeout
from gevent.event import Event as Flag
from msgspec import Struct

from gossip.config.data_dir import quarantine_file
from gossip.config.sinks import Sink
from gossip.core.events import Event
from gossip.core.settings import LogSettings
from gossip.core.text import describe_error
from gossip.log import daemon_events
from gossip.log.ship import spool as files
from gossip.log.ship.formats import encode_batch, parse_event_header, parse_timestamp_ns
from gossip.log.ship.spool import SinkOffset, Spool, SpoolPosition
from gossip.log.ship.transports import (
    REFUSAL_STATUSES,
    DatagramTooLongError,
    DeliveryError,
    DeliveryTimeoutError,
    create_transport,
)
from gossip.log.worker_thread import WorkerThread

_LOOKAHEAD_LINES: Final = 10_000
_DOUBLINGS_MAX: Final = 64
_KILL_S: Final = 0.1
_SHIPPING_EVENTS: Final = frozenset({"shipping_failed", "shipping_resumed", "event_refused"})
# An event may be to blame after so many tries alone, and is if others are taken as often in between.
_REFUSALS_MAX, _FAILURES_MAX, _CONFIRMATIONS = 3, 5, 3
_BUSY_STATUSES: Final = frozenset({429, 503})  # never caused by what is in an event

Emit = Callable[[Event], None]


class Batch(NamedTuple):
    """Lines of the spool, where they begin, and what is sent for them: nothing, if that was done early."""

    start: SpoolPosition
    lines: Sequence[bytes] = ()
    payload: Sequence[bytes] = ()


class ShipperView(Struct, frozen=True):
    """The progress of a sink. Counts begin at the start; `dropped` and `refused` survive restarts."""

    name: str
    lag_events: int
    lag_bytes: int
    lag_s: float  # the age of the oldest event that was not accepted
    sent: int
    retries: int
    dropped: int  # the spool was full
    refused: int  # the collector rejected them


class Shipper:
    """Ships to one sink until it is closed; `name` is what people see of it."""

    def __init__(self, name: str, sink: Sink, spool: Spool, settings: LogSettings) -> None:
        self._name, self._spool, self._settings = name, spool, settings
        self._encode, self._transport = (
            partial(encode_batch, sink, socket.gethostname()),
            create_transport(sink),
        )
        self._is_http, self._is_loki = "http" in sink.kind, sink.kind.startswith("loki")
        self._path = files.offset_path(spool.directory, sink)
        self._refused_path = spool.directory / f"{sink.key}{files.REFUSED_SUFFIX}"
        found = files.load_offset(self._path)
        self._is_damaged = found is None and self._path.exists()
        if self._is_damaged:
            with suppress(OSError):
                quarantine_file(self._path)
        kept = found or SinkOffset(name, *spool.segment_starts[0])
        self.position = self.saved_position = SpoolPosition(
            kept.byte, kept.line
        )  # the spool keeps what is after the second
        self._dropped, self._refused = kept.dropped, kept.refused
        self._sent = self._retries = self._failures = 0
        self._batch_size = settings.batch_max_events
        self._tries = 0  # with the event that is alone now
        self._refusal_statuses = set(REFUSAL_STATUSES)  # statuses that have turned out to be about the event
        self._sent_early: set[int] = set()  # the numbers of lines that were sent before their turn
        self._last_accepted: Batch | None = None  # an event that was accepted
        self._lookahead_level = 0
        self._is_failing = self._is_idle = self._closing = self._is_unsaved = False
        self._oldest_s = time.time()
        self._rng = Random()
        self._wake = Flag()
        self._emit: Emit = lambda _: None  # there is no log before `start`
        self._thread = WorkerThread()
        self.greenlet: Any = None

    def start(self, emit: Emit) -> Greenlet:
        """Start shipping, and log trouble by `emit`; return the greenlet."""
        self._emit = emit
        if self._is_damaged:
            emit(daemon_events.OffsetDamaged(self._name, str(self._path)))
        self._log_spool_damage()
        self.greenlet = Greenlet.spawn(self._run)
        return self.greenlet

    def on_spool_grown(self) -> None:
        """Wake up if needed, because the spool has grown."""
        if self._is_idle:
            self._oldest_s = time.time()
        if self._is_idle or self._has_full_batch():
            self._is_idle = False
            self._wake.set()

    def finish(self) -> None:
        """Ship what is in the spool now, then stop; return at once."""
        self._closing = True
        self._wake.set()

    def close(self) -> None:
        """Stop now; events that were not accepted stay in the spool."""
        if self.greenlet is not None:
            self.greenlet.kill()
        self._transport.close()
        gevent.spawn(self._thread.call, int).join(_KILL_S)  # let it finish, unless the disk hangs
        self._thread.stop()

    def view(self) -> ShipperView:
        events, size = self._spool.end.line - self.position.line, self._spool.end.byte - self.position.byte
        lag_s = max(0.0, time.time() - self._oldest_s) if size > 0 else 0.0
        counts = self._sent, self._retries, self._dropped, self._refused
        return ShipperView(self._name, max(0, events), max(0, size), lag_s, *counts)

    def _run(self) -> None:
        while True:
            self._wake.clear()
            if self.position.byte < self._spool.end.byte:
                if not self._closing and not self._failures and not self._has_full_batch():
                    self._wake.wait(self._settings.batch_wait_s)
                self._ship_batch()
            elif self._closing:
                return
            else:
                self._is_idle = True
                self._wake.wait()

    def _has_full_batch(self) -> bool:
        end = self._spool.end
        is_full = end.byte - self.position.byte >= self._settings.batch_max_bytes
        return is_full or end.line - self.position.line >= self._batch_size

    def _ship_batch(self) -> None:
        """Send one batch; if it was not accepted, wait before the next try."""
        try:
            batch = self._thread.call(self._read_next_batch)
        except OSError as error:
            self._back_off(error)
            return
        self._log_spool_damage()
        if batch.start.byte > self.position.byte:
            missed = max(0, batch.start.line - self.position.line)  # negative if a segment was damaged
            self._dropped += missed
            if missed:
                self._emit(daemon_events.SpoolDropped(self._name, missed))
            self._advance_to(batch.start)
        if not batch.payload:
            self._advance_to(batch.start.after(batch.lines))
            return
        self._oldest_s = parse_timestamp_ns(parse_event_header(batch.lines[0]).ts) / 1e9 or self._oldest_s
        began = time.monotonic()
        failure = self._try_send(batch)
        if failure is not None:
            self._on_failure(batch, failure)
            return
        if time.monotonic() - began < self._settings.ship_timeout_s / 2:
            # Grow slowly, because each step too far costs a rejected request.
            self._batch_size = min(
                self._settings.batch_max_events, self._batch_size + 1 + self._batch_size // 8
            )
        self._on_accepted(batch)

    def _log_spool_damage(self) -> None:
        while self._spool.damaged:
            self._emit(self._spool.damaged.popleft())

    def _try_send(self, batch: Batch) -> OSError | None:
        """Send a batch; return None if it was accepted."""
        timeout_s = self._settings.ship_timeout_s
        try:
            with Timeout(timeout_s, DeliveryTimeoutError(f"not accepted within {timeout_s:g} s")):
                self._transport.deliver(batch.payload or self._encode(batch.lines))
        except OSError as failure:
            self._transport.close()
            return failure
        return None

    def _on_accepted(self, batch: Batch) -> None:
        self._sent += len(batch.lines)
        self._last_accepted = Batch(batch.start.after(batch.lines[:-1]), batch.lines[-1:])
        if self._tries:  # so its status said nothing about the event
            self._refusal_statuses = set(REFUSAL_STATUSES)
        self._on_success()
        self._advance_to(batch.start.after(batch.lines))

    def _on_failure(self, batch: Batch, failure: OSError) -> None:
        is_refusal, is_told = self._is_refusal(failure), True
        if len(batch.lines) > 1:
            is_again = self._is_http and self._failures > 0 and isinstance(failure, DeliveryError)
            if is_refusal or is_again or isinstance(failure, DeliveryTimeoutError):
                self._batch_size = len(batch.lines) // 2
            if is_refusal:
                return
        elif is_refusal or self._may_be_caused_by_event(failure):
            # To tell of a report that is refused would be another such event, and so on for ever.
            is_report = parse_event_header(batch.lines[0]).event in _SHIPPING_EVENTS
            tries_max = _REFUSALS_MAX if is_refusal or is_report else _FAILURES_MAX
            if self._is_loki:  # it refuses what is too old, and will never take it
                tries_max = 1
            self._tries += 1
            if self._tries >= tries_max or isinstance(failure, DatagramTooLongError):
                try:
                    if self._resolve_suspect_event(batch, failure, is_report=is_report):
                        return
                except OSError as error:  # a full disk: the event stays in the spool
                    failure = error
            else:
                is_told = tries_max == _FAILURES_MAX
        self._back_off(failure, is_told=is_told)

    def _is_refusal(self, failure: OSError) -> bool:
        return isinstance(failure, DeliveryError) and failure.status in self._refusal_statuses

    def _may_be_caused_by_event(self, failure: OSError) -> bool:
        is_plain = self._is_http and not self._is_loki
        return is_plain and isinstance(failure, DeliveryError) and failure.status not in _BUSY_STATUSES

    def _resolve_suspect_event(self, batch: Batch, failure: OSError, *, is_report: bool) -> bool:
        """Find out whether a single event is to blame, or the collector; return False if that is.

        Raise OSError if the event is to blame, but can't be kept.
        """
        is_clear = is_report or (isinstance(failure, DeliveryError) and failure.status in REFUSAL_STATUSES)
        for _ in range(0 if isinstance(failure, DatagramTooLongError) else 1 if is_clear else _CONFIRMATIONS):
            if not self._accepts_another(batch.start.after(batch.lines)):
                return False
            again = self._try_send(batch)
            if again is None:
                self._on_accepted(batch)
                return True
            if not (self._is_refusal(again) or self._may_be_caused_by_event(again)):
                return False
            failure = again
        line, path = batch.lines[0], self._refused_path
        self._thread.call(partial(self._spool.store_refused, path, line))
        self._refused += 1
        if isinstance(failure, DeliveryError):
            self._refusal_statuses.add(failure.status)
        if not is_report:
            head, reason = parse_event_header(line), describe_error(failure)
            self._emit(daemon_events.EventRefused(self._name, reason, head.ts, head.event, str(path)))
        self._on_success()  # of others
        self._advance_to(batch.start.after(batch.lines))
        return True

    def _accepts_another(self, after: SpoolPosition) -> bool:
        """Send a later event alone, or if none is left an earlier one; return whether it is accepted.

        Many in a row may be refused, so each look goes about twice as far. Loki gets the earlier one first,
        as it drops repeats. But after a long outage that is too old for it.
        """
        if self._is_loki and self._last_accepted is not None:
            failure = self._try_send(self._last_accepted)
            if failure is None or not self._is_refusal(failure):
                return failure is None
            self._last_accepted = None
        tried = None
        while True:
            near = 2**self._lookahead_level - 1
            place = self._rng.randint(near, 2 * near)
            batch = self._thread.call(partial(self._read_later_event, after, place))
            if batch is None or batch == tried:
                break
            tried = batch
            failure = self._try_send(batch)
            if failure is None:
                self._sent += 1
                self._last_accepted = batch
                self._sent_early.add(batch.start.line)
                return True
            self._lookahead_level += 1
            if not self._is_refusal(failure):
                return False
        self._lookahead_level = 0
        return self._last_accepted is not None and self._try_send(self._last_accepted) is None

    # Called in the thread.

    def _read_next_batch(self) -> Batch:
        begins, lines = self._spool.read(self.position, self._batch_size, self._settings.batch_max_bytes)
        self._sent_early = {number for number in self._sent_early if number >= begins.line}
        until = min({*self._sent_early, begins.line + len(lines)}) - begins.line
        if until == 0:
            return Batch(begins, lines[:1])
        return Batch(begins, lines[:until], self._encode(lines[:until]))

    def _read_later_event(self, after: SpoolPosition, place: int) -> Batch | None:
        """Return a single event that comes so many events later, or the last one; None if it was sent."""
        begins, lines = self._spool.read(after, _LOOKAHEAD_LINES, self._settings.batch_max_bytes)
        while place >= len(lines):
            ends = begins.after(lines)
            further, more = self._spool.read(ends, _LOOKAHEAD_LINES, self._settings.batch_max_bytes)
            if not more:
                place = max(0, len(lines) - 1)
                break
            place -= len(lines)
            begins, lines = further, more
        while begins.line + place in self._sent_early:
            place += 1
        one = lines[place : place + 1]
        return Batch(begins.after(lines[:place]), one, self._encode(one, is_early=True)) if one else None

    # Called on the hub.

    def _advance_to(self, point: SpoolPosition) -> None:
        self.position, self._tries = point, 0
        self._lookahead_level = max(0, self._lookahead_level - 2)
        offset = SinkOffset(self._name, *point, dropped=self._dropped, refused=self._refused)
        try:
            self._thread.call(lambda: files.save_offset(self._path, offset))
            self._is_unsaved = False
        except OSError as error:  # a full disk: after a crash, some events are sent again
            if not self._is_unsaved:
                self._is_unsaved = True
                self._emit(daemon_events.OffsetUnsaved(self._name, describe_error(error)))
        self.saved_position = point

    def _on_success(self) -> None:
        self._failures = 0
        if self._is_failing:
            self._is_failing = False
            self._emit(daemon_events.ShippingResumed(self._name))

    def _back_off(self, failure: OSError, *, is_told: bool = True) -> None:
        """Wait before the next try. Log only the first of several failures: the log itself is shipped."""
        self._failures += 1
        self._retries += 1
        if is_told and not self._is_failing:
            self._is_failing = True
            self._emit(daemon_events.ShippingFailed(self._name, describe_error(failure)))
        after_s = failure.retry_after_s if isinstance(failure, DeliveryError) else 0.0
        wait = backoff_s(self._failures, self._settings.retry_base_s, self._settings.retry_max_s, self._rng)
        gevent.sleep(max(wait, after_s))


def backoff_s(failures: int, base_s: float, max_s: float, rng: Random) -> float:
    """Return a random wait before the next try.

    Its limit is `base_s`, doubled for each further failure, up to `max_s`. The whole wait is random ("full
    jitter": Marc Brooker, Exponential Backoff and Jitter, AWS Architecture Blog, 2015), so that the nodes of
    a cluster don't all return to their collector at once.
    """
    return rng.uniform(0.0, min(max_s, base_s * 2.0 ** min(failures - 1, _DOUBLINGS_MAX)))
