"""Ship events from the spool to one collector in batches, retrying indefinitely.

- Delivery is at-least-once and in order. The sink's position in the spool advances, and is saved, only when
  the collector has accepted a batch. Failures are retried with exponential back-off and full jitter.
- A rejected batch is bisected until the offending event (a poison message) is alone. The shipper then sends
  another event as a control; this is the one exception to the order. If the collector accepts the control,
  the offending event goes to a dead-letter file. If it accepts nothing, all events wait.
- Lines that the sink's level excludes are passed over, because all sinks share the spool.
- Every refused or lost event is counted and logged.
- The batch size is halved after a timeout and grows slowly after a fast success, so that a slow collector
  finishes a batch before it is sent again.
- At a stop, a RELP or HTTP sink skips one retry delay, and continues until it stalls or the time is up.
- A native thread reads the files and encodes the batches; the gevent hub only sends.
"""

import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

import gevent
from gevent import Greenlet, socket
from gevent.event import Event as Flag
from msgspec import Struct

from gossip.common.config.data_dir import quarantine_file
from gossip.common.config.sinks import Sink
from gossip.common.util.paths import read_file_mode
from gossip.core.backoff import backoff_s, full_jitter
from gossip.core.events import Event
from gossip.core.settings import LogSettings
from gossip.core.text import describe_error
from gossip.server.log import daemon_events
from gossip.server.log.cause_log import CauseLog
from gossip.server.log.hang_watch import HangWatch
from gossip.server.log.ship.delivery import (
    REFUSAL_STATUSES,
    DatagramTooLongError,
    DeliveryError,
    DeliveryTimeoutError,
    Receipt,
    SinkTransport,
    explain_failure,
)
from gossip.server.log.ship.event_header import parse_event_header, parse_timestamp_ns
from gossip.server.log.ship.formats import describe_http_api, encode_batch
from gossip.server.log.ship.spool import (
    REFUSED_SUFFIX,
    SinkOffset,
    Spool,
    SpoolPosition,
    load_offset,
    offset_path,
    save_offset,
)
from gossip.server.log.sink_levels import is_wanted, select_lines
from gossip.server.log.worker_thread import WorkerThread

_LOOKAHEAD_LINES: Final = 10_000
_KILL_S: Final = 0.1
_STALL_S: Final = 0.8  # a node that stops gives up on a collector after this time without progress
_SHIPPING_EVENTS: Final = frozenset(
    {"shipping_failed", "shipping_resumed", "event_refused", "batch_partly_refused", "collector_warned"}
)
_REFUSALS_MAX: Final = 3  # a single event becomes a suspect after this many refusals,
_FAILURES_MAX: Final = 5  # or after this many other failures
_CONFIRMATIONS: Final = 3  # rounds with a control event that confirm an ambiguous failure

type Emit = Callable[[Event], None]


class Batch(NamedTuple):
    """Consecutive spool lines, the position of the first, the `events` to send, and their encoded form.

    Events without a `payload` have been sent before; they are encoded on demand if needed as a control.
    """

    start: SpoolPosition
    lines: Sequence[bytes] = ()
    events: Sequence[bytes] = ()
    payload: Sequence[bytes] = ()

    @property
    def oldest_s(self) -> float:
        """The Unix time of the first event, or 0 if it has none."""
        return parse_timestamp_ns(parse_event_header(self.events[0]).ts) / 1e9


class Deadlines(NamedTuple):
    """The monotonic times that limit a shipper's last deliveries."""

    wait_until: float  # even without progress
    ship_by: float  # while the collector accepts batches
    confirm_by: float  # for the confirmation of a TCP sink that has sent everything


class ShipperView(Struct, frozen=True):
    """A sink's progress. `sent` and `retries` start at 0; `dropped` and `refused` survive restarts."""

    name: str
    lag_events: int
    lag_bytes: int
    lag_s: float  # the age of the oldest event that was not accepted
    sent: int
    retries: int
    dropped: int  # the spool was full
    refused: int  # the collector rejected them
    save_error: str = ""  # why the latest position in the spool could not be saved


class Shipper:
    """Ships the spool to one sink until closed. `name` is the sink's display name, without secrets."""

    def __init__(
        self,
        name: str,
        sink: Sink,
        spool: Spool,
        start: SpoolPosition,
        settings: LogSettings,
        transport: SinkTransport,
    ) -> None:
        """Load the sink's saved position. If it is missing or damaged, begin at `start`."""
        self._name = name
        self.sink = sink
        self._spool = spool
        self._settings = settings
        self._encode = partial(encode_batch, sink, socket.gethostname())
        self._level = sink.level
        self._transport = transport
        self._is_loki = sink.format == "loki"
        self._retryable_statuses = describe_http_api(sink.format).retryable_statuses
        self._offset_path = offset_path(spool.directory, sink)
        self._refused_path = spool.directory / f"{sink.key}{REFUSED_SUFFIX}"
        found = load_offset(self._offset_path)
        self._has_offset = found is not None
        self._is_offset_damaged = found is None and bool(read_file_mode(self._offset_path))
        if self._is_offset_damaged:
            with suppress(OSError):
                quarantine_file(self._offset_path)
        saved = found or SinkOffset(name, *max(start, spool.segment_starts[0]))
        self.position = saved.position
        self.saved_position = self.position  # the spool keeps everything after this
        self._dropped = saved.dropped
        self._refused = saved.refused
        self._sent = self._retries = self._failures = 0
        self._batch_size = settings.batch_max_events
        self._tries = 0  # failed attempts with the current single event
        self._refusal_statuses = set(REFUSAL_STATUSES)  # statuses known to be caused by an event
        self._sent_early: set[int] = set()  # line numbers of events sent ahead of order, as controls
        self._last_accepted: Batch | None = None  # usable as a control
        self._lookahead_level = 0
        self._last_warning = ""
        self._failure_reason: str | None = None  # as last reported
        self._offset_failures = CauseLog[Event](lambda event: self._emit(event))
        self._is_idle = False
        self._save_error = ""
        self._closing = Flag()
        self._deadlines = Deadlines(0.0, 0.0, 0.0)
        self._progress_at = 0.0  # monotonic
        # Without acknowledgements, a last attempt at a stop could lose the backlog.
        self._may_skip_delay = sink.is_acknowledged
        self._oldest_s = time.time()
        self._rng = Random()
        self._wake = Flag()
        self._emit: Emit = lambda _: None  # there is no log before `start`
        self._thread = WorkerThread()
        self.greenlet: Any = None

    def start(self, emit: Emit) -> None:
        """Start the shipping greenlet. `emit` logs delivery problems."""
        self._emit = emit
        if self._is_offset_damaged:
            emit(daemon_events.OffsetDamaged(self._name, str(self._offset_path)))
        self._log_spool_damage()
        self.greenlet = Greenlet.spawn(self._save_start_and_run)

    def _save_start_and_run(self) -> None:
        # Without a saved position, a restart could not count what the spool drops before the first delivery.
        if not self._has_offset:
            self._advance_to(self.position)
        self._run()

    @property
    def is_retrying(self) -> bool:
        return self._failures > 0

    def on_spool_grown(self) -> None:
        """Wake the shipping greenlet if it is idle or a full batch is ready."""
        if self._is_idle and self._unsent == self.position:
            self._oldest_s = time.time()
        if self._is_idle or self._has_full_batch():
            self._is_idle = False
            self._wake.set()

    def finish(self, deadlines: Deadlines) -> None:
        """Make the greenlet exit once it has shipped the whole spool. Does not wait."""
        self._deadlines = deadlines
        self._progress_at = time.monotonic()
        self._closing.set()
        self._wake.set()

    def wait_until_finished(self) -> None:
        """After `finish`, block until the greenlet has exited, has stalled or is out of time."""
        while self.greenlet and (left_s := self._give_up_at - time.monotonic()) > 0:
            self.greenlet.join(left_s)

    @property
    def _give_up_at(self) -> float:
        return max(self._deadlines.wait_until, min(self._progress_at + _STALL_S, self._deadlines.ship_by))

    def close(self) -> None:
        """Stop immediately. Events that were not accepted stay in the spool."""
        if self.greenlet is not None:
            self.greenlet.kill()
            _release_frames(self.greenlet.value)  # GreenletExit, unless it had finished
        self._offset_failures.clear()
        self._transport.close()
        gevent.spawn(self._thread.wait_until_idle).join(_KILL_S)  # bounded, because the disk may hang
        self._thread.stop()

    def view(self) -> ShipperView:
        """Return the sink's current lag and counters."""
        lag_bytes = self._spool.end.byte - self.position.byte
        return ShipperView(
            name=self._name,
            lag_events=max(0, self._spool.end.line - self.position.line),
            lag_bytes=max(0, lag_bytes),
            lag_s=max(0.0, time.time() - self._oldest_s) if lag_bytes > 0 else 0.0,
            sent=self._sent,
            retries=self._retries,
            dropped=self._dropped,
            refused=self._refused,
            save_error=self._save_error,
        )

    def _run(self) -> None:
        """Ship batches until finished, waiting up to `log.batch_wait_s` for each batch to fill."""
        while True:
            self._wake.clear()
            if self.position.byte < self._spool.end.byte:
                self._wait_for_batch()
                self._ship_batch()
            elif self._closing.is_set():
                return
            else:
                self._is_idle = True
                self._wake.wait()

    @property
    def _unsent(self) -> SpoolPosition:
        """Where the next batch starts."""
        return self.position

    def _wait_for_batch(self) -> None:
        if not self._closing.is_set() and not self._failures and not self._has_full_batch():
            self._wake.wait(self._settings.batch_wait_s)

    def _has_full_batch(self) -> bool:
        end = self._spool.end
        is_full = end.byte - self._unsent.byte >= self._settings.batch_max_bytes
        return is_full or end.line - self._unsent.line >= self._batch_size

    def _ship_batch(self) -> None:
        """Read and send the next batch, then advance or handle the failure."""
        try:
            batch = self._thread.call(partial(self._read_batch, self.position, self._batch_size))
        except OSError as error:
            self._back_off(error)
            return
        self._log_spool_damage()
        self._skip_to(batch.start)
        if not batch.payload:
            self._advance_to(batch.start.after(batch.lines))
            return
        self._oldest_s = batch.oldest_s or self._oldest_s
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

    def _skip_to(self, start: SpoolPosition) -> None:
        """Count, log and pass over the events before `start` that the spool has lost."""
        if start.byte > self.position.byte:
            missed = max(0, start.line - self.position.line)  # negative if a segment was damaged
            self._dropped += missed
            if missed:
                self.report_drops(missed)
            self._advance_to(start)

    def report_drops(self, count: int) -> None:
        """Log the sink's total of dropped events, if there are any. `count` of them are new."""
        if self._dropped:
            self._emit(daemon_events.SpoolDropped(self._name, count, self._dropped))

    def _log_spool_damage(self) -> None:
        """Log the SpoolDamaged events that the spool has queued."""
        while self._spool.damaged:
            self._emit(self._spool.damaged.popleft())

    def _try_send(self, batch: Batch) -> OSError | None:
        """Send a batch once, within `log.ship_timeout_s`; return None if it was accepted, else the error."""
        payload = batch.payload or self._encode(batch.events)
        try:
            self._handle_receipt(batch, self._transport.deliver(payload, self._settings.ship_timeout_s))
        except OSError as failure:
            self._transport.close()
            return failure
        return None

    def _handle_receipt(self, batch: Batch, receipt: Receipt) -> None:
        """Log a collector's warning. If it discarded events, save the batch in the dead-letter file.

        Sending such a batch again would repeat its other events, and OTLP forbids it. Raises OSError if the
        file cannot be written.
        """
        if not batch.payload or receipt == Receipt():  # without a payload, the event has been counted before
            return
        rejected = min(receipt.rejected, len(batch.events))
        if rejected:
            self._thread.call(partial(self._spool.store_refused, self._refused_path, b"".join(batch.events)))
            self._refused += rejected
            self._sent -= rejected  # the caller counts the whole batch
        if all(parse_event_header(line).event in _SHIPPING_EVENTS for line in batch.events):
            return  # or each report would cause the next
        if rejected:
            reason = receipt.message or "no reason given"
            self._emit(
                daemon_events.BatchPartlyRefused(self._name, reason, rejected, str(self._refused_path))
            )
        elif receipt.message != self._last_warning:
            self._last_warning = receipt.message
            self._emit(daemon_events.CollectorWarned(self._name, receipt.message))

    def _on_accepted(self, batch: Batch) -> None:
        """Count an accepted batch, remember its last event as a control, and advance past it."""
        self._sent += len(batch.events)
        self._last_accepted = Batch(batch.start, events=batch.events[-1:])
        if self._tries:  # the earlier failures were not caused by the event after all
            self._refusal_statuses = set(REFUSAL_STATUSES)
        self._on_success()
        self._advance_to(batch.start.after(batch.lines))

    def _on_failure(self, batch: Batch, failure: OSError) -> None:
        """Handle a failed batch: halve the batch size or test a single suspect event, then back off if
        needed.
        """
        is_refusal = self._is_refusal(failure)
        should_log = True
        if len(batch.lines) > 1:
            is_repeated_failure = (
                self.sink.is_acknowledged and self._failures > 0 and isinstance(failure, DeliveryError)
            )
            if is_refusal or is_repeated_failure or isinstance(failure, DeliveryTimeoutError):
                self._batch_size = len(batch.lines) // 2
            if is_refusal:
                return
        elif is_refusal or self._may_be_caused_by_event(failure):
            # Logging the refusal of a shipping report would create another such report, endlessly.
            is_report = parse_event_header(batch.events[0]).event in _SHIPPING_EVENTS
            tries_max = _REFUSALS_MAX if is_refusal or is_report else _FAILURES_MAX
            if self._is_loki:  # Loki refuses events that are too old, and will never accept them
                tries_max = 1
            self._tries += 1
            if self._tries >= tries_max or isinstance(failure, DatagramTooLongError):
                try:
                    if self._resolve_suspect_event(batch, failure, is_report=is_report):
                        return
                except OSError as error:  # a full disk: the event stays in the spool
                    failure = error
            else:
                should_log = tries_max == _FAILURES_MAX
        self._back_off(failure, should_log=should_log)

    def _is_refusal(self, failure: OSError) -> bool:
        """Return whether the failure has a status known to mean that an event, not the collector, is at
        fault.
        """
        return isinstance(failure, DeliveryError) and failure.status in self._refusal_statuses

    def _may_be_caused_by_event(self, failure: OSError) -> bool:
        """Return whether an event may have caused this failure of a RELP or HTTP collector, except Loki."""
        if not self.sink.is_acknowledged or self._is_loki:
            return False
        return isinstance(failure, DeliveryError) and failure.status not in self._retryable_statuses

    def _resolve_suspect_event(self, batch: Batch, failure: OSError, *, is_report: bool) -> bool:
        """Test whether the single event in `batch` is at fault, by alternating it with control events.

        Returns True if shipping has advanced: the event was accepted after all, or was moved to the
        dead-letter file. Returns False if the collector is at fault. Raises OSError if the spool or that file
        cannot be used. `is_report` says that the event is itself about shipping; its refusal is then not
        logged.
        """
        if isinstance(failure, DatagramTooLongError):
            rounds = 0  # certain without asking the collector
        elif is_report or (isinstance(failure, DeliveryError) and failure.status in REFUSAL_STATUSES):
            rounds = 1
        else:
            rounds = _CONFIRMATIONS
        for turn in range(rounds):
            if not self._accepts_another(batch.start.after(batch.lines)):
                return False
            again = self._try_send(batch)
            if turn and again is not None:  # round robin may send every other request to a broken collector
                again = self._try_send(batch)
            if again is None:
                self._on_accepted(batch)
                return True
            if not (self._is_refusal(again) or self._may_be_caused_by_event(again)):
                return False
            failure = again
        line = batch.events[0]
        path = self._refused_path
        self._thread.call(partial(self._spool.store_refused, path, line))
        self._refused += 1
        if isinstance(failure, DeliveryError):
            self._refusal_statuses.add(failure.status)
        if not is_report:
            head = parse_event_header(line)
            reason = describe_error(failure)
            self._emit(daemon_events.EventRefused(self._name, reason, head.ts, head.event, str(path)))
        self._on_success()  # the collector accepts other events
        self._advance_to(batch.start.after(batch.lines))
        return True

    def _accepts_another(self, after: SpoolPosition) -> bool:
        """Send a control event from beyond `after`, or else an earlier one; return whether it was accepted.

        Many consecutive events may be refused, so each attempt looks about twice as far ahead. Loki gets the
        earlier event first, because it drops duplicates; after a long outage, however, that event is too old
        for Loki.
        """
        if self._is_loki and self._last_accepted is not None:
            failure = self._try_send(self._last_accepted)
            if failure is None or not self._is_refusal(failure):
                return failure is None
            self._last_accepted = None
        tried = None
        while True:
            near = 2**self._lookahead_level - 1
            skip = self._rng.randint(near, 2 * near)
            batch = self._thread.call(partial(self._read_later_event, after, skip))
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

    # The next three methods run in the worker thread.

    def _read_batch(self, at: SpoolPosition, size: int) -> Batch:
        """Read up to `size` lines from `at` as a batch, stopping before any event that was sent early.

        If the very next event was sent early, return its line alone, with nothing to send.
        """
        start, lines = self._spool.read(at, size, self._settings.batch_max_bytes)
        self._sent_early = {number for number in self._sent_early if number >= start.line}
        until = min({*self._sent_early, start.line + len(lines)}) - start.line
        if until == 0:
            return Batch(start, lines[:1])
        return self._make_batch(start, lines[:until])

    def _read_later_event(self, after: SpoolPosition, skip: int) -> Batch | None:
        """Return a batch of the sink's first event from `skip` lines beyond `after`, or else of its last.

        Events that were already sent early are passed over. Returns None if that leaves no event.
        """
        last = None
        while True:
            start, lines = self._spool.read(after, _LOOKAHEAD_LINES, self._settings.batch_max_bytes)
            if not lines:
                return None if last is None or last.start.line in self._sent_early else last
            for index in range(skip, len(lines)):
                if start.line + index not in self._sent_early and is_wanted(lines[index], self._level):
                    return self._make_batch(start.after(lines[:index]), [lines[index]], is_early=True)
            for index in reversed(range(len(lines))):
                if is_wanted(lines[index], self._level):
                    last = self._make_batch(start.after(lines[:index]), [lines[index]], is_early=True)
                    break
            skip = max(0, skip - len(lines))
            after = start.after(lines)

    def _make_batch(self, start: SpoolPosition, lines: Sequence[bytes], *, is_early: bool = False) -> Batch:
        """Select this sink's events from `lines`, and encode them."""
        events = select_lines(lines, self._level)
        return Batch(start, lines, events, self._encode(events, is_early=is_early) if events else ())

    # The remaining methods run in the shipping greenlet.

    def _advance_to(self, position: SpoolPosition) -> None:
        """Move and save the sink's position. A failure to save is logged; shipping continues."""
        self.position = position
        self._progress_at = time.monotonic()
        self._tries = 0
        self._lookahead_level = max(0, self._lookahead_level - 2)
        offset = SinkOffset(self._name, *position, dropped=self._dropped, refused=self._refused)
        try:
            with HangWatch(self._report_unsaved):
                self._thread.call(lambda: save_offset(self._offset_path, offset))
            self._save_error = ""
            self._offset_failures.clear()
        except OSError as error:  # a full disk: after a crash, some events are sent again
            self._report_unsaved(error)
        self.saved_position = position

    def _report_unsaved(self, error: OSError) -> None:
        self._save_error = describe_error(error)
        self._offset_failures.report(daemon_events.OffsetUnsaved(self._name, self._save_error))

    def _on_success(self) -> None:
        """Reset the back-off, and log ShippingResumed if a failure was logged."""
        self._failures = 0
        if self._failure_reason is not None:
            self._failure_reason = None
            self._emit(daemon_events.ShippingResumed(self._name))

    def _back_off(self, failure: OSError, *, should_log: bool = True) -> None:
        """Count a failure and sleep before the retry, at least as long as the collector's Retry-After.

        A failure is reported only if its reason has changed, because the log itself is shipped.
        """
        self._failures += 1
        self._retries += 1
        _release_frames(failure)
        reason = explain_failure(failure, self.sink)
        if should_log and reason != self._failure_reason:
            self._failure_reason = reason
            self._emit(daemon_events.ShippingFailed(self._name, reason))
        after_s = failure.retry_after_s if isinstance(failure, DeliveryError) else 0.0
        wait_s = backoff_s(self._settings.retry_base_s, self._failures - 1, self._settings.retry_max_s)
        wait_s = max(full_jitter(wait_s, self._rng), after_s)
        if not self._may_skip_delay:
            gevent.sleep(wait_s)
        elif self._closing.wait(wait_s) and should_log:  # tries that single out a rejected event do not count
            self._may_skip_delay = False


def _release_frames(error: BaseException | None) -> None:
    """Drop the tracebacks of a handled error and its causes, so that the batch in their frames is freed.

    An error that is stored in a local variable forms a reference cycle with its frames. On a quiet node,
    the garbage collector runs so rarely that dozens of retries would each leave a batch in memory.
    """
    while error is not None and error.__traceback__ is not None:
        traceback.clear_frames(error.__traceback__)
        error.__traceback__ = None
        _release_frames(error.__cause__)
        error = error.__context__
