"""Open `log.file` and all `log.sinks`, and fan each log line out to them without blocking.

A start and a reload take the same three steps:

1. `prepare` opens the destinations that are new. Only this step can fail.
2. `switch` replaces the routes at once, so that no line is lost or repeated. A refused reload omits it.
3. `settle` closes the destinations without a route, and starts the new shippers.
"""

import os
import stat
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import gevent
from gevent.lock import BoundedSemaphore

from gossip.common.config.loader import advertised_address
from gossip.common.config.sinks import Sink, list_sinks
from gossip.common.util.disk import call_disk
from gossip.common.util.terminal import print_error
from gossip.core.settings import LogSettings, Settings
from gossip.core.text import describe_error, printable
from gossip.server.log.daemon_events import ShippingFailed, ShippingResumed
from gossip.server.log.local_format import LineFormat, choose_line_format
from gossip.server.log.loss_record import save_losses, take_losses
from gossip.server.log.sink_levels import VERBOSE_MARK, is_wanted
from gossip.server.log.writer import LineSink, LogOpenError, LogWriter

if TYPE_CHECKING:
    from gossip.server.log.log_file import LogFile
    from gossip.server.log.ship.collectors import Collectors
    from gossip.server.log.ship.shipper import Emit, Shipper, ShipperView

CLOSE_S: Final = 1.0  # how long a process that stops waits for its log
CONFIRM_LAST_S: Final = 4.0  # and then for TCP sinks; enough for the default of their option `confirm_s`


class _Route(NamedTuple):
    """How to write to a destination, and the `Sink.level` of each of its sinks. The spool has several."""

    write: Callable[[bytes], None]
    levels: Collection[str] = ("",)
    keeps_marks: bool = False


class _LocalOutput(NamedTuple):
    """What identifies the writer of a file or stream. `sink` has no options, because only routes use them."""

    sink: Sink
    format: Literal["json", "console"]


class LogRouter:
    """A LineSink that copies each line to the destinations that want it. Owns writers, spool and shippers.

    `default` gets the log if the settings name no destination. See `open_log_router` for the other arguments.
    """

    def __init__(self, default: Sink | None, above_prompt: LineSink | None) -> None:
        self.render_dropped: Callable[[int], bytes] | None = None
        self.may_rotate_shared = True  # false while this process may be a second copy of a running node
        self._default = default
        self._above_prompt = above_prompt
        self._routes: Sequence[_Route] = ()
        self._remote: Sequence[Sink] = ()
        self._prepared: tuple[Sequence[_Route], Sequence[Sink]] = (), ()  # the next values of these two
        self._local: dict[_LocalOutput, LogWriter] = {}
        self._collectors: Collectors | None = None
        self._closed_collectors: Collectors | None = None
        self._dropped_by_closed = 0
        self._loss_record: Path | None = None
        self._emit: Emit | None = None
        self._lock = BoundedSemaphore()  # a stop can come during a reload

    @property
    def has_destination(self) -> bool:
        return bool(self._routes)

    @property
    def dropped(self) -> int:
        """The number of lines dropped since the start, summed over all destinations."""
        return self._dropped_by_closed + sum(writer.dropped for writer in self._writers)

    @property
    def dropped_as_slow(self) -> int:
        """The number of lines that the open destinations have dropped although no write had failed."""
        return sum(writer.dropped - writer.dropped_while_failing for writer in self._writers)

    @property
    def dropped_while_failing(self) -> int:
        """The number of lines that the open destinations have dropped while their writes failed."""
        return sum(writer.dropped_while_failing for writer in self._writers)

    @property
    def _writers(self) -> list[LogWriter]:
        writers = [*self._local.values()]
        if self._collectors is not None:
            writers.append(self._collectors.writer)
        return writers

    @property
    def _shippers(self) -> Sequence[Shipper]:
        return () if self._collectors is None else self._collectors.shippers

    def write(self, line: bytes) -> None:
        for write, levels, keeps_marks in self._routes:
            for level in levels:
                if is_wanted(line, level):
                    write(line if keeps_marks else line.removeprefix(VERBOSE_MARK))
                    break

    @contextmanager
    def recording(self) -> Iterator[Sequence[bytes]]:
        """Yield a list that gets a copy of each line written within the block, which must not yield."""
        lines: list[bytes] = []
        routes = self._routes
        self._routes = [*routes, _Route(lines.append, {"debug"}, keeps_marks=True)]
        try:
            yield lines
        finally:
            self._routes = routes

    def _list_sinks(self, log: LogSettings) -> list[tuple[str, Sink]]:
        sinks = list_sinks(log)
        if not sinks and self._default is not None:
            return [("log.file", self._default)]
        return sinks

    def open_remaining(self, log: LogSettings, skip: Callable[[str], bool]) -> None:
        """After a failed start, route to the streams and files that can be opened, except paths to `skip`."""
        for key, sink in self._list_sinks(log):
            if sink.is_local and not (sink.kind == "file" and skip(sink.target)):
                with suppress(LogOpenError, ValueError):  # ValueError: a NUL in the path
                    writer = self._open_local(key, sink, log)
                    self._routes = [*self._routes, _Route(writer.write, {sink.level})]

    def prepare(self, settings: Settings, lock_wait_s: float = 0.0) -> None:
        """Open the destinations in `settings` that are not open yet. Raises LogOpenError.

        If another process holds the spool, wait at least `lock_wait_s` for it.
        """
        log = settings.log
        sinks = self._list_sinks(log)
        routes = []
        if self._above_prompt is not None and (levels := find_terminal_levels(log)):
            write = partial(_write_reformatted, self._above_prompt, choose_line_format(log.format))
            routes.append(_Route(write, levels))
        for key, sink in sinks:
            if sink.is_local and not (self._above_prompt is not None and _is_on_terminal(sink)):
                routes.append(_Route(self._open_local(key, sink, log).write, {sink.level}))
        remote = [sink for _, sink in sinks if not sink.is_local]
        if remote:
            collectors = self._open_collectors(settings, remote, lock_wait_s)
            collectors.prepare(remote)
            routes.append(_Route(collectors.writer.write, {each.level for each in remote}, keeps_marks=True))
        self._prepared = routes, remote

    def switch(self) -> None:
        """Send all further lines to the prepared destinations. Never blocks."""
        self._routes, self._remote = self._prepared

    def settle(self) -> list[str]:
        """Close the unused destinations, and return their display names. May block for a few seconds."""
        self._prepared = self._routes, self._remote
        with self._lock:
            in_use = [route.write for route in self._routes]
            unused = [writer for writer in self._writers if writer.write not in in_use]
            for writer in unused:
                writer.watch_failures(lambda _: None)
            _print_losses(_close_writers(unused, CLOSE_S))
            names = [writer.name for writer in unused]
            if self._collectors is not None:
                names += self._collectors.settle(self._remote, CLOSE_S)
                if not self._remote:
                    self._collectors.close(time.monotonic())
                    self._closed_collectors = self._collectors
                    self._collectors = None
            self._local = {output: each for output, each in self._local.items() if each.write in in_use}
            self._dropped_by_closed += sum(writer.dropped for writer in unused)
            self._start_shippers()
        return names

    def _open_local(self, key: str, sink: Sink, log: LogSettings) -> LogWriter:
        """Return the writer of a file or a stream that the setting `key` names. Raises LogOpenError."""
        # Programs read a `file:` sink while a person reads the console format elsewhere.
        log_format = "json" if key == "log.sinks" and sink.kind == "file" else log.format
        output = _LocalOutput(Sink(sink.kind, target=sink.target), log_format)
        if output not in self._local:
            line_format = choose_line_format(log_format, sink.stream_fd)
            try:
                destination, is_on_disk = call_disk(
                    sink.target, partial(_open_destination, sink, log, lambda: self.may_rotate_shared)
                )
                writer = LogWriter(
                    destination,
                    log.buffer_max_events,
                    name=sink.name,
                    line_format=line_format,
                    is_on_disk=is_on_disk,
                )
            except (OSError, RuntimeError) as error:  # RuntimeError: there is no such ~user
                where = f'{key} = "{log.file}"' if key == "log.file" else f'{key}: "{sink.name}"'
                raise LogOpenError(
                    f"{printable(where)}: cannot be opened ({describe_error(error)})"
                ) from None
            self._watch(writer)
            self._local[output] = writer
        return self._local[output]

    def _open_collectors(self, settings: Settings, sinks: Sequence[Sink], lock_wait_s: float) -> Collectors:
        """Open the spool, unless it is open. Raises LogOpenError."""
        if self._collectors is None:
            from gossip.server.log.ship.collectors import Collectors

            # A node that has just been stopped may still hold the spool, while it waits for a confirmation.
            if any(each.is_confirmed_stream for each in sinks):
                lock_wait_s = max(lock_wait_s, CLOSE_S + CONFIRM_LAST_S)
            self._collectors = Collectors(spool_directory(settings), settings, sinks, lock_wait_s)
            if self._closed_collectors is not None:
                self._collectors.keep_backlogs(self._closed_collectors)
            self._watch(self._collectors.writer)
        return self._collectors

    def _watch(self, writer: LogWriter) -> None:
        """Let a writer report its dropped lines and, once shipping has started, its failures."""

        def log_status(emit: Emit, failure: OSError | None) -> None:
            name = writer.name
            emit(ShippingFailed(name, describe_error(failure)) if failure else ShippingResumed(name))

        writer.render_dropped = self._render_drop_report
        if self._emit is not None:
            writer.watch_failures(partial(log_status, self._emit))

    def start_shipping(self, emit: Emit, loss_record: Path | None = None) -> None:
        """Discard the backlogs of former sinks, and start the shippers. `emit` logs delivery problems.

        The losses in the file `loss_record` are reported to their sinks, and `close` saves its own there.
        """
        self._emit = emit
        self._loss_record = loss_record
        if self._collectors is not None:
            self._collectors.forget_former_sinks()
        for writer in self._writers:
            self._watch(writer)
        self._start_shippers()
        losses = take_losses(loss_record) if loss_record else {}
        for writer in self._writers:
            writer.report_earlier_drops(losses.get(_name_in_losses(writer), 0))
        for shipper in self._shippers:
            if losses:  # even for 0, because the latest report with the total may be among the lost lines
                shipper.report_drops(losses.get(shipper.view().name, 0))

    def _start_shippers(self) -> None:
        for shipper in self._shippers:
            if self._emit is not None and shipper.greenlet is None:
                shipper.start(self._emit)

    def reopen(self) -> None:
        """Reopen all log files after external rotation."""
        for writer in self._writers:
            writer.reopen()

    def shipper_views(self) -> Sequence[ShipperView]:
        """Return the current progress of each remote sink."""
        return [shipper.view() for shipper in self._shippers]

    def close(self, timeout_s: float, confirm_s: float = 0.0, ship_by: float | None = None) -> None:
        """Write and ship pending lines for up to `timeout_s`, then stop. The next start ships the rest.

        A TCP sink that has sent everything gets up to `confirm_s` more for the confirmation. A RELP or HTTP
        sink that makes progress with a backlog may continue until the monotonic time `ship_by`.

        Losses that can no longer be logged are printed on standard error, and saved for the next start.
        """
        with self._lock:
            deadline = time.monotonic() + timeout_s
            logged = self._count_spool_drops()
            losses = _close_writers(self._writers, timeout_s)
            if self._collectors is not None:
                self._collectors.close(deadline, confirm_s, ship_by)
            losses += self._count_spool_drops() - logged
            _print_losses(losses)
            if losses and self._loss_record:
                gevent.spawn(_save_losses, self._loss_record, losses).join(CLOSE_S)  # the disk may hang

    def _count_spool_drops(self) -> Counter[str]:
        return Counter({view.name: view.dropped for view in self.shipper_views()})

    def _render_drop_report(self, count: int) -> bytes:
        assert self.render_dropped is not None, "the log that writes to it sets this"
        return self.render_dropped(count)


def _open_destination(
    sink: Sink, limits: LogSettings, may_rotate_shared: Callable[[], bool]
) -> tuple[LogFile | int, bool]:
    """Return a local sink's file or descriptor, and whether that is a regular file. Raises OSError."""
    if (fd := sink.stream_fd) is not None:
        return os.dup(fd), stat.S_ISREG(os.fstat(fd).st_mode)
    from gossip.server.log.log_file import LogFile

    file = LogFile(sink.target, limits, may_rotate_shared=may_rotate_shared)
    return file, file.is_regular


def _close_writers(writers: Sequence[LogWriter], timeout_s: float) -> Counter[str]:
    """Close the writers concurrently. Return, by name, how many lines they have lost without a report."""
    closing = [gevent.spawn(writer.close, timeout_s) for writer in writers]
    losses = Counter[str]()
    for writer, greenlet in zip(writers, closing, strict=True):
        if lost := greenlet.get():
            losses[_name_in_losses(writer)] += lost
    return losses


def _name_in_losses(writer: LogWriter) -> str:
    """Return a name that lasts until the next start. A spool's directory changes with the node's address."""
    return "the spool" if writer.name.endswith(".spool") else writer.name


def _print_losses(losses: Mapping[str, int]) -> None:
    for name, count in losses.items():
        print_error(f"events lost for {printable(name)}: {count}", "warning")


def _save_losses(path: Path, losses: Mapping[str, int]) -> None:
    with suppress(OSError):
        call_disk(path, partial(save_losses, path, losses))


def _write_reformatted(sink: LineSink, line_format: LineFormat, line: bytes) -> None:
    """Apply a LineFormat, and pass each line of the result on."""
    for part in line_format(line).splitlines(keepends=True):
        sink.write(part)


def open_log_router(
    settings: Settings,
    *,
    no_shell: bool,
    at_terminal: bool,
    above_prompt: LineSink | None,
    lock_wait_s: float = 0.0,
) -> LogRouter:
    """Open the destinations in `log.file` and `log.sinks`. Raises LogOpenError.

    Without any, the log goes to standard output if there is no shell, and to standard error if commands are
    piped in. A shell at a terminal has no default log.

    `above_prompt`, if given, replaces the destinations that would write over the shell's prompt. Shipping
    starts only with `LogRouter.start_shipping`.
    """
    default = None
    if no_shell or not at_terminal:
        default = Sink("stdout" if no_shell else "stderr")
    router = LogRouter(default, above_prompt)
    try:
        router.prepare(settings, lock_wait_s)
        router.switch()
    finally:
        router.settle()
    return router


def spool_directory(settings: Settings) -> Path:
    """Return the spool's directory: `log.spool_dir`, or else this node's directory in `node.data_dir`."""
    if settings.log.spool_dir:
        return Path(settings.log.spool_dir)
    return Path(settings.node.data_dir, f"{advertised_address(settings).file_name}.spool")


def find_terminal_levels(log: LogSettings) -> set[str]:
    """Return the `Sink.level` of each destination that writes to the same terminal as standard output."""
    return {sink.level for _, sink in list_sinks(log) if sink.is_local and _is_on_terminal(sink)}


def _is_on_terminal(sink: Sink) -> bool:
    """Return whether a local sink writes to the terminal, given that standard output is one."""
    if sink.kind == "stdout":
        return True
    if sink.kind == "stderr":
        return sys.stderr is not None and sys.stderr.isatty()
    try:
        path = os.path.expanduser(sink.target)
        return call_disk(path, partial(os.path.samefile, path, sys.stdout.fileno()))
    except OSError, ValueError:  # no such file yet
        return False
