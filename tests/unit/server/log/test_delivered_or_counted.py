"""Every event is delivered to a sink, or counted in a report that this sink receives.

Each seed draws a history of bursts, restarts, and faults of the sink and of the disk. Then the faults end,
and what the sink has received must account for everything. UDP promises nothing, so it is left out.
"""

import errno
import fcntl
import json
import os
from contextlib import ExitStack, suppress
from random import Random

import gevent
import pytest

from gossip.core.events import SettingChanged
from gossip.server.log.logger import EventLog
from gossip.server.log.router import open_log_router
from tests.support.log.collectors import with_sinks
from tests.support.log.tcp_collector import Collector, RelpCollector
from tests.support.log.web_collector import Reply, WebCollector
from tests.support.polling import DEADLINE_S, wait_until

BUFFER_EVENTS = 100
PADDING = "x" * 1000
SPOOL_BYTES = 128 * 1024  # so that a burst can overflow it


class Disk:
    """Once `free_bytes` are used up, fails each write to a regular file in `directory`, in mid-line."""

    def __init__(self, directory, monkeypatch):
        self.free_bytes = None
        self._directory = str(directory)
        monkeypatch.setattr(os, "write", self._limit(os.write))
        monkeypatch.setattr(os, "pwrite", self._limit(os.pwrite))

    def _limit(self, write):
        def limited(fd, data, *offset):
            free_bytes = self.free_bytes
            path = os.path.realpath(f"/dev/fd/{fd}")
            if free_bytes is None or not (path.startswith(self._directory) and path.endswith(".jsonl")):
                return write(fd, data, *offset)
            if not free_bytes:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            self._use(min(free_bytes, len(data)))
            return write(fd, data[:free_bytes], *offset)

        return limited

    def _use(self, size):
        self.free_bytes = self.free_bytes and max(0, self.free_bytes - size)


class FileSink:
    """Its only fault is the full disk."""

    def __init__(self, directory, _):
        self._path = directory / "events.jsonl"
        self.url = f"file:{self._path}"

    def set_failing(self, is_failing):
        pass

    def read_lines(self):
        return self._path.read_bytes().splitlines()

    def close(self):
        pass


class PipeSink:
    """A named pipe whose reader stalls."""

    def __init__(self, directory, _):
        os.mkfifo(directory / "pipe")
        self.url = f"file:{directory}/pipe"
        self._fd = os.open(directory / "pipe", os.O_RDONLY | os.O_NONBLOCK)
        fcntl.fcntl(self._fd, fcntl.F_SETPIPE_SZ, 4096)
        self._data = bytearray()
        self._is_stalled = False
        self._reader = gevent.spawn(self._read)

    def _read(self):
        while True:
            with suppress(BlockingIOError):
                self._data += b"" if self._is_stalled else os.read(self._fd, 4096)
            gevent.sleep(0.001)

    def set_failing(self, is_failing):
        self._is_stalled = is_failing

    def read_lines(self):
        return bytes(self._data).splitlines()

    def close(self):
        self._reader.kill()
        os.close(self._fd)


class HttpSink:
    """Fails with errors, and with answers that only look like a success."""

    scheme = "http"
    REFUSALS = (Reply(503), Reply(429), Reply(200, b"<html>Welcome"), Reply(206, b"blocked"))

    def __init__(self, _, rng):
        self._rng = rng
        self._refusal = None
        self._lines = []
        self._collector = WebCollector(self._answer)
        self.url = f"{self.scheme}://{self._collector.address}/"

    def _answer(self, request):
        if self._refusal:
            return self._refusal
        self._lines += self.unpack(request.body)
        return Reply(204)

    def unpack(self, body):
        return body.splitlines()

    def set_failing(self, is_failing):
        self._refusal = self._rng.choice(self.REFUSALS) if is_failing else None

    def read_lines(self):
        return self._lines

    def close(self):
        self._collector.server.stop(0)


class LokiSink(HttpSink):
    scheme = "loki+http"

    def unpack(self, body):
        return [line.encode() for stream in json.loads(body)["streams"] for _, line in stream["values"]]


class OtlpSink(HttpSink):
    scheme = "otlp+http"

    def unpack(self, body):
        scopes = [scope for each in json.loads(body)["resourceLogs"] for scope in each["scopeLogs"]]
        return [record["body"]["stringValue"].encode() for scope in scopes for record in scope["logRecords"]]


class TcpSink:
    """Fails by closing each new connection without reading."""

    scheme = "tcp"

    def __init__(self, *_):
        self._collector = RelpCollector() if self.scheme == "relp" else Collector()
        self._serve = self._collector.handle
        self.url = self._collector.address if self.scheme == "relp" else self._collector.url(self.scheme)

    def set_failing(self, is_failing):
        self._collector.handle = (lambda sock: None) if is_failing else self._serve

    def read_lines(self):
        return [line[line.find(b"{") :] for line in self._collector.lines]

    def close(self):
        self._collector.server.stop(0)


class SyslogSink(TcpSink):
    scheme = "syslog+tcp"


class RelpSink(TcpSink):
    scheme = "relp"

    def set_failing(self, is_failing):
        self._collector.answer = (lambda frame: b"rubbish\n") if is_failing else self._collector.acknowledge


class Node:
    """A log with one sink, which numbers its events across restarts."""

    def __init__(self, directory, url, close_s):
        self._close_s = close_s
        self._directory = directory
        self._settings = with_sinks(
            url, spool_dir=f"{directory}/spool", spool_max_bytes=SPOOL_BYTES, buffer_max_events=BUFFER_EVENTS
        )
        self.emitted = 0
        self.start()

    def start(self):
        self.router = open_log_router(self._settings, no_shell=True, at_terminal=False, above_prompt=None)
        logs = EventLog(self.router, "error")
        logs.set_levels("error", ["own=info"])
        self._log = logs.bind("n")
        self.router.start_shipping(self._log.emit, self._directory / "dropped")

    def stop(self):
        self.router.close(self._close_s)
        if self.router._collectors is not None:  # in a real node, the exit would end the spool's thread
            self.router._collectors.writer.greenlet.join(DEADLINE_S)

    def emit(self, count):
        for _ in range(count):
            self._log.emit(SettingChanged("number", PADDING, self.emitted))
            self.emitted += 1

    def settle(self):
        """Wait until each line is written, or the writer has failed or stalled."""
        for writer in self.router._writers:
            writer.wait_until_written(0.1)


def read_account(sink):
    """Return the numbers of the events that a sink has, and how many its reports count as lost."""
    events = {}
    for line in sink.read_lines():
        with suppress(ValueError):  # a stop or a closed connection has cut it off
            event = json.loads(line)
            events[event["id"]] = event
    numbers = {each["value"] for each in events.values() if each["event"] == "setting_changed"}
    unwritten = sum(each["count"] for each in events.values() if each["event"] == "events_dropped")
    return numbers, unwritten + max((each.get("dropped_total", 0) for each in events.values()), default=0)


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs Linux")
@pytest.mark.parametrize("seed", [1, 4, 12, 15])
@pytest.mark.parametrize(
    "kind", [FileSink, PipeSink, HttpSink, LokiSink, OtlpSink, TcpSink, SyslogSink, RelpSink]
)
def test_every_event_is_delivered_or_counted(kind, seed, tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr("gossip.server.log.writer._RETRY_S", 0.01)
    rng = Random(f"{kind.__name__} {seed}")
    disk = Disk(tmp_path, monkeypatch)
    with ExitStack() as opened:
        sink = kind(tmp_path, rng)
        opened.callback(sink.close)
        node = Node(tmp_path, sink.url, DEADLINE_S if kind is FileSink else 0.1)
        opened.callback(node.stop)
        for step in rng.choices(["burst", "sink", "disk", "restart"], [8, 2, 2, 1], k=30):
            if step == "burst":
                node.emit(rng.choice([1, 20, 90, 150]))
                node.settle()
            elif step == "sink":
                sink.set_failing(rng.random() < 0.7)
            elif step == "disk":
                disk.free_bytes = rng.choice([None, None, 0, rng.randrange(30_000)])
            else:
                node.stop()
                node.start()
        disk.free_bytes = None
        sink.set_failing(False)

        def count_unaccounted():
            numbers, counted = read_account(sink)
            return node.emitted - len(numbers) - counted

        wait_until(lambda: count_unaccounted() <= 0, lambda: f"{count_unaccounted()} events are unaccounted")
        if kind is FileSink:  # for the others, what was in flight at a stop may be counted and still arrive
            assert count_unaccounted() == 0
