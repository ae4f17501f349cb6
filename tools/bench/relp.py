"""Benchmarks of the RELP sink, against a real rsyslog with the shipped configuration."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp
from time import monotonic
from typing import NamedTuple

import gevent
from gevent import socket

from gossip.common.config.loader import load_settings
from gossip.common.util import terminal
from gossip.core.events import SettingChanged
from gossip.lab.load.target import HOST, free_ports
from gossip.server.log.logger import create_event_log
from gossip.server.log.router import open_log_router
from tools.bench import events
from tools.bench.rows import BenchRow, alternate, format_core_share, row_with_baseline
from tools.bench.servers import BenchError, run_in_new_process
from tools.launcher import launch

_SAMPLE = Path(__file__).parents[2] / "config" / "collectors" / "rsyslog.conf"
_CPU_RATIO_MAX = 2.0  # RELP answers each event, and HTTP each batch
_DRAIN_RATIO_MIN = 0.5  # a RELP sink waits for its answers, while a TCP sink keeps sending
_TIMEOUT_S = 120.0
_POLL_S = 0.02


class _Rsyslog(NamedTuple):
    """How to start rsyslog, its ports, and the file that it writes."""

    command: tuple[str, ...]
    relp_port: int
    tcp_port: int
    output: Path


class _Rates(NamedTuple):
    """Events per second, up to two moments. They differ for a TCP sink, which confirms 4 to 8 s later."""

    until_written: float  # by rsyslog
    until_drained: float  # until the node has no backlog


def measure(directory: Path, backlog: int = 100_000, rounds: int = 3, for_s: float = 0.0) -> list[BenchRow]:
    """Compare RELP's CPU share with HTTP's, and its speed for a backlog with that of syslog over TCP."""
    rsyslog = _configure_rsyslog(directory)
    if rsyslog is None:
        terminal.print_note("bench: skipping RELP, because rsyslogd or its module imrelp is missing")
        return []
    with _run_rsyslog(rsyslog):
        return [
            _compare_cpu(rsyslog, directory, rounds, for_s),
            *_compare_backlogs(rsyslog, directory, rounds, backlog),
        ]


def _compare_cpu(rsyslog: _Rsyslog, directory: Path, rounds: int, for_s: float) -> BenchRow:
    def measure_share(url: str) -> float:
        spool = mkdtemp(dir=directory)
        return events.measure_cpu_share(f"log.sinks={url}", f"log.spool_dir={spool}", for_s=for_s)

    with events.run_collector() as (_, http_port):
        relp, http = alternate(
            rounds,
            lambda: measure_share(f"relp://{HOST}:{rsyslog.relp_port}"),
            lambda: measure_share(f"http://{HOST}:{http_port}/in"),
        )
    label = "CPU of a node that logs 1,000 events per second to rsyslog (relp)"
    return row_with_baseline(label, relp, http, format_core_share, "over http", _CPU_RATIO_MAX)


def _compare_backlogs(rsyslog: _Rsyslog, directory: Path, rounds: int, count: int) -> list[BenchRow]:
    def drain(url: str) -> _Rates:
        return run_in_new_process(_drain_backlog, url, mkdtemp(dir=directory), count, rsyslog.output)

    relp, tcp = alternate(
        rounds,
        lambda: drain(f"relp://{HOST}:{rsyslog.relp_port}"),
        lambda: drain(f"syslog+tcp://{HOST}:{rsyslog.tcp_port}"),
    )
    label = f"Speed of a backlog of {count:,} events over relp"
    format_rate = "{:,.0f} events/s".format
    return [
        row_with_baseline(
            f"{label}, until it has drained",
            [each.until_drained for each in relp],
            [each.until_drained for each in tcp],
            format_rate,
            "over syslog+tcp",
            _DRAIN_RATIO_MIN,
            ">=",
        ),
        # No target, because rsyslog is the limit: a RELP message costs it two to three times the CPU.
        row_with_baseline(
            f"{label}, until rsyslog has written it",
            [each.until_written for each in relp],
            [each.until_written for each in tcp],
            format_rate,
            "over syslog+tcp",
        ),
    ]


def _configure_rsyslog(directory: Path) -> _Rsyslog | None:
    """Write the sample with its RELP input turned on. Return None if this host cannot run it."""
    program = shutil.which("rsyslogd") or shutil.which("rsyslogd", path="/usr/sbin:/sbin")
    if program is None:
        return None
    relp_port, tcp_port = free_ports(2)
    text = _SAMPLE.read_text("utf-8").replace('config.enabled="off"', 'config.enabled="on"', 2)
    text = text.replace('"2514"', f'"{relp_port}"').replace('"6514"', f'"{tcp_port}"')
    config = directory / "rsyslog.conf"
    config.write_text(text.replace("/var/log/gossipd", f"{directory}/rsyslog"), "utf-8")
    command = (program, "-n", "-i", "NONE", "-f", str(config))
    if subprocess.run([*command, "-N1"], capture_output=True, check=False).returncode:
        return None
    return _Rsyslog(command, relp_port, tcp_port, directory / "rsyslog" / "events.jsonl")


@contextmanager
def _run_rsyslog(rsyslog: _Rsyslog) -> Iterator[None]:
    """Run rsyslog during the block, which starts once it listens."""
    process = launch(rsyslog.command, stderr=subprocess.DEVNULL)
    try:
        _wait_until(lambda: _is_listening(rsyslog.relp_port) and _is_listening(rsyslog.tcp_port), "start")
        yield
    finally:
        process.kill()
        process.wait()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return bool(probe.connect_ex((HOST, port)) == 0)


def _drain_backlog(url: str, spool: str, count: int, output: Path) -> _Rates:
    """Spool `count` events, then start the shipper and time it."""
    sets = [f"log.sinks={url}", f"log.spool_dir={spool}", f"log.buffer_max_events={count}"]
    sets.append("log.batch_wait_s=0.01")  # or a second's wait for the last batch would hide the difference
    settings = load_settings(sets=sets)
    router = open_log_router(settings, no_shell=False, at_terminal=True, above_prompt=None)
    assert router is not None
    log = create_event_log(router, settings.log).bind(settings.node.listen)
    for number in range(count):
        log.emit(SettingChanged("number", "", number))
    _wait_until(lambda: router.shipper_views()[0].lag_events == count, "get a backlog")
    size = output.stat().st_size + router.shipper_views()[0].lag_bytes
    began = monotonic()
    router.start_shipping(log.emit)
    _wait_until(lambda: output.stat().st_size >= size, "write the backlog")
    written_s = monotonic() - began
    _wait_until(lambda: not router.shipper_views()[0].lag_events, "confirm the backlog")
    drained_s = monotonic() - began
    router.close(0.0)
    return _Rates(count / written_s, count / drained_s)


def _wait_until(is_done: Callable[[], bool], action: str) -> None:
    deadline = monotonic() + _TIMEOUT_S
    while not is_done():
        if monotonic() > deadline:
            raise BenchError(f"rsyslog did not {action} within {_TIMEOUT_S:g} s")
        gevent.sleep(_POLL_S)
