"""Benchmarks of logging: writing, deduplicating and filtering an event, counting it for /metrics, shipping
it.

Run as `python -m tools.bench.events TCP_PORT HTTP_PORT`, this module is the log collector for those tests.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from time import process_time
from typing import Any

import gevent
from gevent import socket
from gevent.event import Event
from gevent.pywsgi import WSGIServer
from gevent.server import StreamServer

from gossip.common.config.loader import load_settings
from gossip.core import events as ev
from gossip.core.settings import LogSettings
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import RejectReason
from gossip.core.wire.reply import ReplyEnd
from gossip.features.http.metrics import EventMetrics
from gossip.lab.load.target import HOST, free_ports
from gossip.server.daemon import Daemon
from gossip.server.log.logger import EventLog, NodeLog, create_event_log
from gossip.server.log.router import open_log_router
from tools.bench.rows import (
    BenchRow,
    for_manual,
    format_core_share,
    format_us,
    row_with_baseline,
    row_with_limit,
)
from tools.bench.servers import BenchError, run_helper_process, run_in_new_process

_ROUNDS = 15
_WRITTEN_PER_ROUND = 2_000
_FILTERED_PER_ROUND = 50_000
_WRITTEN_MAX_S = 20e-6
_FILTERED_MAX_S = 0.3e-6
_COUNTED_SHARE = 0.25  # counting an event may cost this share of logging it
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
    """Measure the CPU time per event of the log and of the metrics counters, without any I/O."""
    logs = create_event_log(_NullOutput(), LogSettings())
    log = logs.bind("127.0.0.1:5001").emit
    written = _time_rounds(log, _FINISHED, _WRITTEN_PER_ROUND)
    repeated = _time_rounds(log, _FAILED, _WRITTEN_PER_ROUND)
    filtered = _time_rounds(log, _RESTAMPED, _FILTERED_PER_ROUND)
    logs.close()
    count = EventMetrics(lambda: 1_700_000_003.5).handle_event
    log_all = EventLog(_NullOutput(), "debug").bind("bench").emit
    counted, logged = (
        [
            spent / len(_SAMPLE_EVENTS)
            for spent in _time_rounds(lambda take: [*map(take, _SAMPLE_EVENTS)], take, _WRITTEN_PER_ROUND)
        ]
        for take in (count, log_all)
    )
    label = "CPU time to count an event for /metrics"
    return [
        row_with_limit("CPU time to log an event", written, _WRITTEN_MAX_S, format_us),
        row_with_baseline(
            "CPU time to suppress a repeated event", repeated, written, format_us, "to log an event"
        ),
        row_with_limit("CPU time to skip an event below the log level", filtered, _FILTERED_MAX_S, format_us),
        row_with_baseline(label, counted, logged, format_us, "to log it", _COUNTED_SHARE),
    ]


def _time_rounds(function: Callable[[Any], object], argument: object, number: int) -> list[float]:
    """Call `function(argument)` `number` times per round, and return each round's CPU seconds per call."""
    spent = []
    for _ in range(_ROUNDS):
        began = process_time()
        for _ in range(number):
            function(argument)
        spent.append((process_time() - began) / number)
    return spent


# A node that logs 1,000 events a second, and ships them to a collector on this host.

_RATE = 1000
_DURATION_S = 10.0
_SHIPPED_MAX = 0.1  # of a core
_STEP_S = 0.01
_DRAIN_TIMEOUT_S = 30.0  # a TCP sink confirms its last events after 8 s
_POLL_S = 0.05


def measure_shipping(directory: Path) -> list[BenchRow]:
    """Measure a node's CPU share while it logs to a file, to syslog over TCP, and over HTTP."""
    label = f"CPU of a node that logs {_RATE:,} events per second"
    with run_collector() as (tcp, http):
        nowhere = measure_cpu_share()
        into_file = measure_cpu_share(f"log.file={directory / 'events.jsonl'}")
        rows = [
            row_with_baseline(f"{label} to a file", [into_file], [nowhere], format_core_share, "with no log")
        ]
        for sink in (f"syslog+tcp://{HOST}:{tcp}", f"http://{HOST}:{http}/in"):
            kind = sink.partition(":")[0]
            shipped = [measure_cpu_share(f"log.sinks={sink}", f"log.spool_dir={directory / kind}")]
            row = row_with_limit(f"{label} to a collector ({kind})", shipped, _SHIPPED_MAX, format_core_share)
            rows.append(for_manual(row) if kind == "http" else row)
    return rows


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
    logged = _log_events(log, for_s)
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


def _log_events(log: NodeLog, for_s: float) -> int:
    """Emit `_RATE` events per second for `for_s` seconds, and return how many were emitted."""
    began = time.monotonic()
    logged = 0
    while (passed_s := time.monotonic() - began) < for_s:
        due = int(passed_s * _RATE)
        for _ in range(due - logged):
            log.emit(_FINISHED)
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
