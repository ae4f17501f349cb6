"""Open `log.file` and all `log.sinks`, and fan each log line out to them without blocking."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import gevent

from gossip.common.config.loader import advertised_address
from gossip.common.config.sinks import Sink, list_sinks, sink_display_names
from gossip.core.settings import LogSettings, Settings
from gossip.core.text import describe_error, printable
from gossip.server.log.daemon_events import ShippingFailed, ShippingResumed
from gossip.server.log.destinations import LogFile
from gossip.server.log.local_format import LineFormat, choose_line_format
from gossip.server.log.sink_levels import VERBOSE_MARK, is_wanted
from gossip.server.log.writer import LineSink, LogOpenError, LogWriter

if TYPE_CHECKING:
    from gossip.server.log.ship.shipper import Emit, Shipper, ShipperView
    from gossip.server.log.ship.spool import Spool

CLOSE_S: Final = 1.0  # how long a process that stops waits for its log
CONFIRM_LAST_S: Final = 4.0  # and then for TCP sinks; enough for the default of their option `confirm_s`
_LINGER_S: Final = 0.02  # batches writes to the spool; `kill -9` loses at most this much of the log


class _Route(NamedTuple):
    """A destination, and the `Sink.level` of each sink that it serves. The spool serves several."""

    destination: LineSink
    levels: Collection[str] = ("",)
    keeps_marks: bool = False


class LogRouter:
    """A LineSink that copies each line to the destinations that want it. Owns writers, spool and shippers."""

    def __init__(
        self, routes: Sequence[_Route], spool: Spool | None = None, shippers: Sequence[Shipper] = ()
    ) -> None:
        self.render_dropped: Callable[[int], bytes] | None = None
        self._routes = routes
        self._spool = spool
        self._shippers = shippers
        self._writers = [each.destination for each in routes if isinstance(each.destination, LogWriter)]
        for writer in self._writers:
            writer.render_dropped = self._render_drop_report

    @property
    def dropped(self) -> int:
        """The number of lines dropped since the start, summed over all destinations."""
        return sum(writer.dropped for writer in self._writers)

    def write(self, line: bytes) -> None:
        for destination, levels, keeps_marks in self._routes:
            for level in levels:
                if is_wanted(line, level):
                    destination.write(line if keeps_marks else line.removeprefix(VERBOSE_MARK))
                    break

    def start_shipping(self, emit: Emit) -> None:
        """Start the shippers. `emit` logs delivery problems."""

        def log_status(name: str, failure: OSError | None) -> None:
            emit(ShippingFailed(name, describe_error(failure)) if failure else ShippingResumed(name))

        for writer in self._writers:
            writer.watch_failures(partial(log_status, writer.name))
        for shipper in self._shippers:
            shipper.start(emit)

    def reopen(self) -> None:
        """Reopen all log files after external rotation."""
        for writer in self._writers:
            writer.reopen()

    def shipper_views(self) -> Sequence[ShipperView]:
        """Return the current progress of each remote sink."""
        return [shipper.view() for shipper in self._shippers]

    def close(self, timeout_s: float, confirm_s: float = 0.0) -> None:
        """Write and ship pending lines for up to `timeout_s`, then stop. The next start ships the rest.

        A TCP sink that has sent everything gets up to `confirm_s` more for the confirmation.
        """
        deadline = time.monotonic() + timeout_s
        gevent.joinall([gevent.spawn(writer.close, timeout_s) for writer in self._writers], raise_error=True)
        for shipper in self._shippers:
            shipper.finish(deadline + confirm_s)
        greenlets = [shipper.greenlet for shipper in self._shippers if shipper.greenlet is not None]
        gevent.joinall(greenlets, timeout=max(0.0, deadline - time.monotonic()))
        gevent.joinall([each.greenlet for each in self._shippers if each.is_confirming], timeout=confirm_s)
        for shipper in self._shippers:
            shipper.close()
        if self._spool is not None:
            self._spool.release()

    def _render_drop_report(self, count: int) -> bytes:
        assert self.render_dropped is not None, "the log that writes to it sets this"
        return self.render_dropped(count)


class _ReformattingSink:
    """A LineSink that applies a LineFormat and passes the line on."""

    def __init__(self, sink: LineSink, line_format: LineFormat) -> None:
        self.render_dropped: Callable[[int], bytes] | None = None  # unused: `write` accepts every line
        self._sink = sink
        self._line_format = line_format

    def write(self, line: bytes) -> None:
        for part in self._line_format(line).splitlines(keepends=True):
            self._sink.write(part)


def open_log_router(
    settings: Settings,
    *,
    no_shell: bool,
    at_terminal: bool,
    above_prompt: LineSink | None,
    rotates_log_file: bool = False,
) -> LogRouter | None:
    """Open the destinations in `log.file` and `log.sinks`. Raises LogOpenError.

    Without any, the log goes to standard output if there is no shell, and to standard error if commands are
    piped in. A shell at a terminal has no default log, so the result is None.

    `above_prompt`, if given, replaces the destinations that would write over the shell's prompt.
    `rotates_log_file` applies the limits of `file:` sinks to `log.file` too. Shipping starts only with
    `LogRouter.start_shipping`.
    """
    log = settings.log
    sinks = list_sinks(log)
    if not sinks and (no_shell or not at_terminal):
        sinks = [("log.file", Sink("stdout" if no_shell else "stderr"))]
    routes: list[_Route] = []
    if above_prompt is not None:
        prompt_sink = _ReformattingSink(above_prompt, choose_line_format(log.format))
        routes.append(_Route(prompt_sink, find_terminal_levels(log) or {""}))
    for key, sink in sinks:
        if sink.is_local and not (above_prompt is not None and _is_on_terminal(sink)):
            writer = _open_local_sink(key, sink, log, rotates=rotates_log_file or key == "log.sinks")
            routes.append(_Route(writer, {sink.level}))
    remote = [sink for _, sink in sinks if not sink.is_local]
    if not remote:
        return LogRouter(routes) if routes else None
    from gossip.server.log.ship.spool import Spool, adopt_former_spools, remove_stale_offsets
    from gossip.server.log.ship.stream_shipper import create_shipper

    directory = spool_directory(settings)
    if not log.spool_dir:
        adopt_former_spools(directory, advertised_address(settings), log.spool_max_bytes, remote)
    # A node that has just been stopped may still hold the spool, while it waits for a confirmation.
    lock_wait_s = CLOSE_S + CONFIRM_LAST_S if any(sink.is_confirmed_stream for sink in remote) else 0.0
    spool = Spool(directory, log.spool_max_bytes, lock_wait_s)
    shippers = [
        create_shipper(name, sink, spool, log)
        for name, sink in zip(sink_display_names(remote), remote, strict=True)
    ]
    # Only now, because a new Shipper may have renamed its sink's offset file.
    remove_stale_offsets(spool.directory, [sink.key for sink in remote])
    spool.readers = lambda: [shipper.saved_position for shipper in shippers]

    def wake_shippers() -> None:
        for shipper in shippers:
            shipper.on_spool_grown()

    spool_writer = LogWriter(
        spool, log.buffer_max_events, linger_s=_LINGER_S, on_written=wake_shippers, name=f"file:{directory}"
    )
    routes.append(_Route(spool_writer, {sink.level for sink in remote}, keeps_marks=True))
    return LogRouter(routes, spool, shippers)


def _open_local_sink(key: str, sink: Sink, log: LogSettings, *, rotates: bool) -> LogWriter:
    """Open a file or a standard stream that the setting `key` names. Raises LogOpenError."""
    fd = sink.stream_fd
    # Programs read a `file:` sink while a person reads the console format elsewhere.
    log_format = "json" if key == "log.sinks" and sink.kind == "file" else log.format
    line_format = choose_line_format(log_format, fd)
    try:
        destination = LogFile(sink.target, log if rotates else None) if fd is None else os.dup(fd)
        return LogWriter(destination, log.buffer_max_events, name=sink.name, line_format=line_format)
    except (OSError, RuntimeError) as error:  # RuntimeError: there is no such ~user
        where = f'{key} = "{log.file}"' if key == "log.file" else f'{key}: "{sink.name}"'
        raise LogOpenError(f"{printable(where)}: cannot be opened ({describe_error(error)})") from None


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
        return os.path.samefile(os.path.expanduser(sink.target), sys.stdout.fileno())
    except (OSError, ValueError):  # no such file yet
        return False
