"""Benchmarks of logging: writing, deduplicating and filtering an event, counting it for /metrics, shipping
it.

Run as `python -m tools.bench.events TCP_PORT HTTP_PORT`, this module is the log collector for those tests.
"""

import logging
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import mean
from time import process_time
from typing import Any, BinaryIO

import gevent
import msgspec
import structlog
from gevent import socket
from gevent.event import Event
from gevent.pywsgi import WSGIServer
from gevent.server import StreamServer
from structlog.typing import FilteringBoundLogger

from gossip.common.config.loader import load_settings
from gossip.core import events as ev
from gossip.core.settings import LogSettings
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import RejectReason
from gossip.core.wire.reply import ReplyEnd
from gossip.features.http.metrics import EventMetrics
from gossip.lab.load.target import HOST, free_ports
from gossip.server.daemon import Daemon
from gossip.server.log.logger import EventLog, create_event_log
from gossip.server.log.router import open_log_router
from tools.bench.rows import (
    BenchRow,
    alternate,
    for_manual,
    format_core_share,
    format_us,
    row_with_baseline,
)
from tools.bench.servers import BenchError, run_helper_process, run_in_new_process

_ROUNDS = 31
_EVENTS_PER_ROUND = 1_000
_SKIPPED_PER_ROUND = 20_000
_WRITTEN_RATIO = 1.3  # on top of structlog's work, a node converts the fields, numbers the line and queues it
# Every event is counted, also where the log is turned down to save CPU time. The budget is a quarter of what
# rendering cost in 0.10.0, which was about 1.2 times today's cost.
_COUNTED_SHARE = 0.3
_NODE = "127.0.0.1:5001"
_PEER = Address("10.0.0.2", 7000)
_FINISHED = ev.PullFinished(
    _PEER, ev.RequestPurpose.ROUND, 1.031, 56_000, 1000, 1, {RejectReason.FUTURE: 1}, ReplyEnd.CLOSED
)
_FAILED = ev.PullFailed(_PEER, ev.RequestPurpose.PROBE, 0.321, 0, "refused", 1)
_RESTAMPED = ev.EntryRefreshed(_PEER, 1, 1_700_000_000, "pull")
_SAMPLE_EVENTS: tuple[ev.Event, ...] = (
    _FINISHED,
    _FAILED,
    ev.StateChanged(_PEER, 1, 2, 1_700_000_000, "first-hand"),
    ev.HintReceived(_PEER, str(_PEER), 1_700_000_000, 2),
)


class _NullOutput:
    """A log output that discards everything."""

    render_dropped: Callable[[int], bytes] | None = None

    def write(self, line: bytes) -> None:
        pass


def measure() -> list[BenchRow]:
    """Measure the CPU time per event of the log and of the metrics counters."""
    return [_measure_writing(), *_measure_omitting(), _measure_counting()]


def _create_bare_logger(file: BinaryIO) -> FilteringBoundLogger:
    """Return structlog at its fastest, with the node's JSON encoder and the keys that begin each line."""
    encode = msgspec.json.Encoder().encode
    logger: FilteringBoundLogger = structlog.wrap_logger(
        structlog.BytesLogger(file),
        [
            structlog.processors.TimeStamper("iso", key="ts"),
            structlog.processors.add_log_level,
            structlog.processors.JSONRenderer(lambda event_dict, **_: encode(event_dict)),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
    )
    return logger.bind(node=_NODE, id=f"{_NODE}/1a283508c92efaa/100")


def _prepare_bare_event(file: BinaryIO) -> Callable[[], object]:
    """Return a function that has bare structlog write the fields of `_FINISHED`, converted in advance."""
    return partial(_create_bare_logger(file).info, _FINISHED.log_name, **ev.to_json_fields(_FINISHED))


def _measure_writing() -> BenchRow:
    """Compare bursts of events on their whole way into a file, including the writer's thread."""
    written = []
    bare = []
    with tempfile.TemporaryDirectory() as directory, Path(directory, "bare").open("ab") as file:
        settings = load_settings(sets=[f"log.sinks=file:{directory}/events"])
        for _ in range(_ROUNDS):
            router = open_log_router(settings, no_shell=True, at_terminal=False, above_prompt=None)
            assert router is not None
            log = create_event_log(router, settings.log).bind(_NODE)
            emit_s = _time_calls(partial(log.emit, _FINISHED))
            drain_s = _time_calls(partial(router.close, _DRAIN_TIMEOUT_S), 1)
            if router.dropped:
                raise BenchError(f"the log in {directory} dropped {router.dropped} events")
            written.append(emit_s + drain_s / _EVENTS_PER_ROUND)
            bare.append(_time_calls(_prepare_bare_event(file)))
    label = "CPU time to log an event to a file, in a burst"
    return row_with_baseline(label, written, bare, format_us, "with bare structlog", _WRITTEN_RATIO)


def _measure_omitting() -> list[BenchRow]:
    """Compare the events that produce no line with one that does."""
    logs = create_event_log(_NullOutput(), LogSettings())
    emit = logs.bind(_NODE).emit
    rendered, repeated, skipped = alternate(
        _ROUNDS,
        lambda: _time_calls(partial(emit, _FINISHED)),
        lambda: _time_calls(partial(emit, _FAILED)),
        lambda: _time_calls(partial(emit, _RESTAMPED), _SKIPPED_PER_ROUND),
    )
    logs.close()
    baseline = "to render an event"
    return [
        row_with_baseline("CPU time to suppress a repeated event", repeated, rendered, format_us, baseline),
        # No target: one dictionary lookup costs little more than the loop that measures it.
        row_with_baseline(
            "CPU time to skip an event below the log level", skipped, rendered, format_us, baseline
        ),
    ]


def _measure_counting() -> BenchRow:
    count = EventMetrics(lambda: 1_700_000_003.5).handle_event
    emit = EventLog(_NullOutput(), "debug").bind(_NODE).emit
    counted, rendered = alternate(
        _ROUNDS,
        lambda: mean(_time_calls(partial(count, event)) for event in _SAMPLE_EVENTS),
        lambda: mean(_time_calls(partial(emit, event)) for event in _SAMPLE_EVENTS),
    )
    label = "CPU time to count an event for /metrics"
    return row_with_baseline(label, counted, rendered, format_us, "to render it", _COUNTED_SHARE)


def _time_calls(function: Callable[[], object], number: int = _EVENTS_PER_ROUND) -> float:
    """Call `function` `number` times, and return the CPU seconds of all threads per call."""
    began = process_time()
    for _ in range(number):
        function()
    return (process_time() - began) / number


# A node that logs 1,000 events a second, and ships them to a collector on this host.

_RATE = 1000
_DURATION_S = 10.0
_SHIPPED_RATIO = 2.0  # a shipped event is written twice: to the spool, and to the collector
_STEP_S = 0.01
_DRAIN_TIMEOUT_S = 30.0  # a TCP sink confirms its last events after 8 s
_POLL_S = 0.05


def measure_shipping(directory: Path, rounds: int = 3, for_s: float = _DURATION_S) -> list[BenchRow]:
    """Measure a node's CPU share while it logs to a file, to syslog over TCP, and over HTTP."""

    def make_directory() -> Path:
        """Return an empty directory, so that no round finds the files of an earlier one."""
        return Path(tempfile.mkdtemp(dir=directory))

    def measure_sink(url: str) -> float:
        return measure_cpu_share(f"log.sinks={url}", f"log.spool_dir={make_directory()}", for_s=for_s)

    with run_collector() as (tcp_port, http_port):
        bare, into_file, over_tcp, over_http = alternate(
            rounds,
            lambda: run_in_new_process(_run_bare_logger, for_s, make_directory() / "bare.jsonl"),
            lambda: measure_cpu_share(f"log.file={make_directory() / 'events.jsonl'}", for_s=for_s),
            lambda: measure_sink(f"syslog+tcp://{HOST}:{tcp_port}"),
            lambda: measure_sink(f"http://{HOST}:{http_port}/in"),
        )
    label = f"CPU of a node that logs {_RATE:,} events per second"

    def compare_sink(kind: str, shipped: Sequence[float]) -> BenchRow:
        name = f"{label} to a collector ({kind})"
        return row_with_baseline(name, shipped, into_file, format_core_share, "to a file", _SHIPPED_RATIO)

    return [
        # No target: the node wakes a thread for every few events, so that a stalled disk cannot stop gossip.
        # Bare structlog blocks instead, and runs no node.
        row_with_baseline(f"{label} to a file", into_file, bare, format_core_share, "for bare structlog"),
        compare_sink("syslog+tcp", over_tcp),
        for_manual(compare_sink("http", over_http)),
    ]


def measure_cpu_share(*sets: str, for_s: float = 0.0) -> float:
    """Return the share of a core that a logging node uses, given extra `--set` values.

    Raise BenchError unless every event was shipped.
    """
    for_s = for_s or _DURATION_S
    settings = (f"node.listen={HOST}:{free_ports(1)[0]}", "control.socket=", *sets)
    logged, used_s, sent = run_in_new_process(_run_logging_node, for_s, settings)
    if not 0 < logged <= sent:
        raise BenchError(f"{sets}: shipped {sent} of {logged} events")
    return used_s / for_s


def _run_logging_node(for_s: float, sets: Sequence[str]) -> tuple[int, float, int]:
    """Run a node in this process that logs events for `for_s` seconds, then wait for its sinks to drain.

    Return the number of events logged, the CPU seconds of all threads, and the number of events shipped.
    """
    settings = load_settings(sets=sets)
    router = open_log_router(settings, no_shell=False, at_terminal=True, above_prompt=None)
    log = create_event_log(router, settings.log).bind(settings.node.listen)
    daemon = Daemon(settings, log)
    daemon.start()
    if router is not None:
        router.start_shipping(log.emit)
    before_s = process_time()
    logged = _log_events(partial(log.emit, _FINISHED), for_s)
    used_s = process_time() - before_s
    until = time.monotonic() + _DRAIN_TIMEOUT_S
    while True:
        sent = min((view.sent for view in router.shipper_views()), default=logged) if router else logged
        if sent >= logged or time.monotonic() > until:
            break
        gevent.sleep(_POLL_S)
    daemon.shut_down()
    if router is not None:
        router.close(1.0)
    return logged, used_s, sent


def _run_bare_logger(for_s: float, path: Path) -> float:
    """Return the share of a core that bare structlog uses to log at the same rate as the node."""
    with path.open("ab") as file:
        return _time_calls(partial(_log_events, _prepare_bare_event(file), for_s), 1) / for_s


def _log_events(emit: Callable[[], object], for_s: float) -> int:
    """Emit `_RATE` events per second for `for_s` seconds, and return how many were emitted."""
    began = time.monotonic()
    logged = 0
    while (passed_s := time.monotonic() - began) < for_s:
        due = int(passed_s * _RATE)
        for _ in range(due - logged):
            emit()
        logged = max(logged, due)
        gevent.sleep(_STEP_S)
    return logged


@contextmanager
def run_collector() -> Iterator[tuple[int, int]]:
    """Run a log collector that discards everything, and yield its TCP port and HTTP port."""
    tcp, http = free_ports(2)
    with run_helper_process(sys.executable, "-m", __name__, str(tcp), str(http)):
        yield tcp, http


def _serve_collector(tcp: int, http: int) -> None:
    """Accept and discard data on both ports forever. Print a line once listening."""

    def read(sock: socket.socket, _: object) -> None:
        while sock.recv(65_536):
            pass

    def take(
        environ: dict[str, Any], start: Callable[[str, list[tuple[str, str]]], object]
    ) -> Iterable[bytes]:
        environ["wsgi.input"].read()
        start("204 No Content", [])
        return []

    StreamServer((HOST, tcp), read).start()
    WSGIServer((HOST, http), take, log=None).start()
    print("listening", flush=True)
    Event().wait()


if __name__ == "__main__":
    _serve_collector(*map(int, sys.argv[1:]))
