"""LogWriter keeps lines whole and in order, and never blocks, whatever the reader does."""

import errno
import fcntl
import json
import os
import resource
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import gevent
import pytest

from gossip.server.log.daemon_events import SnapshotDamaged
from gossip.server.log.destinations import DescriptorDestination, Destination
from gossip.server.log.log_file import LogFile
from gossip.server.log.logger import EventLog
from gossip.server.log.router import LogOpenError, LogRouter, open_log_router
from gossip.server.log.worker_thread import WorkerThread
from gossip.server.log.writer import LogWriter
from tests.support.log.collectors import with_sinks
from tests.support.peers import WAIT_TIMEOUT_S
from tests.support.polling import wait_until

ROOT = Path(__file__).parents[4]


def open_log_file(file: str) -> LogRouter | None:
    return open_log_router(with_sinks(file=file), no_shell=False, at_terminal=True, above_prompt=None)


def code_that_opens(file: str, *, no_shell: bool = True, at_terminal: bool = False) -> str:
    """Return the first lines of a program, which open this `log.file` as `writer`."""
    return (
        "from gossip.core.settings import LogSettings, Settings\n"
        "from gossip.server.log.router import open_log_router\n"
        f"settings = Settings(log=LogSettings({file=}))\n"
        f"writer = open_log_router(settings, {no_shell=}, {at_terminal=}, above_prompt=None)\n"
    )


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """A pipe that holds 4,096 bytes; the test's writer closes the second end."""
    read_fd, write_fd = os.pipe()
    fcntl.fcntl(write_fd, fcntl.F_SETPIPE_SZ, 4096)
    yield read_fd, write_fd
    os.close(read_fd)


class Reader(threading.Thread):
    """Reads a descriptor to its end, a little at a time."""

    def __init__(self, fd: int, step: int = 997) -> None:
        super().__init__(daemon=True)
        self.fd, self.step, self.data = fd, step, b""
        self.start()

    def run(self) -> None:
        parts = []
        while part := os.read(self.fd, self.step):
            parts.append(part)
        self.data = b"".join(parts)

    def lines(self) -> list[dict[str, object]]:
        """Wait for the end and return the lines; fail when one is torn."""
        self.join(WAIT_TIMEOUT_S)
        assert not self.is_alive() and (not self.data or self.data.endswith(b"\n"))
        return [json.loads(line) for line in self.data.splitlines()]


def counted(number: int, padding: int = 0) -> SnapshotDamaged:
    """Return a numbered event of the given length that is never suppressed as a repeat."""
    return SnapshotDamaged(str(number), "x" * padding, "")


def never() -> bool:
    return False


def test_ten_thousand_events_reach_a_slow_reader_in_order(pipe: tuple[int, int]) -> None:
    writer = LogWriter(pipe[1], 10_000)
    log = EventLog(writer, "debug").bind("n")
    for number in range(10_000):
        log.emit(counted(number, number % 300))
    reader = Reader(pipe[0])
    writer.close(WAIT_TIMEOUT_S)
    assert [int(str(line["path"])) for line in reader.lines()] == list(range(10_000))
    assert writer.dropped == 0


def test_a_stalled_reader_drops_events_but_never_blocks(pipe: tuple[int, int]) -> None:
    writer = LogWriter(pipe[1], 100)
    log = EventLog(writer, "debug").bind("n")
    for number in range(1000):
        log.emit(counted(number, 100))
        gevent.sleep(0)  # the writer gets its turns, and is stuck after 4,096 bytes
    lost = writer.close(0.2)
    assert lost == writer.dropped > 800
    log.emit(counted(1000))  # too late: dropped, without an error

    reader = Reader(pipe[0])  # the process lives on, and somebody reads after all
    writer.greenlet.join(WAIT_TIMEOUT_S)
    numbers = [int(str(line["path"])) for line in reader.lines() if "path" in line]
    assert numbers == sorted(numbers)
    assert 1000 <= lost + len(numbers) < 1020, "the write that was stuck may still succeed"


def test_a_stop_counts_only_the_unwritten_part_of_a_batch(pipe: tuple[int, int]) -> None:
    destination = DescriptorDestination(pipe[1])
    writer = LogWriter(destination, 1000)
    for number in range(500):
        writer.write(b'{"number":"%050d"}\n' % number)
    wait_until(lambda: destination.written, "a full pipe")
    assert writer.close(0) == 500 - 4096 // 64
    reader = Reader(pipe[0])
    writer.greenlet.join(WAIT_TIMEOUT_S)
    assert reader.lines()


def test_drops_are_reported_once_there_is_room(pipe: tuple[int, int]) -> None:
    writer = LogWriter(pipe[1], 50)
    log = EventLog(writer, "debug").bind("n")
    for number in range(80):
        log.emit(counted(number))
    threadpool = gevent.get_hub().threadpool
    received: list[dict[str, object]] = []
    with os.fdopen(os.dup(pipe[0]), "rb") as stream:
        while not received or received[-1]["event"] != "events_dropped":
            received.append(json.loads(threadpool.apply(stream.readline)))
        log.emit(counted(80))
        writer.close(WAIT_TIMEOUT_S)
        received += map(json.loads, stream)
    assert [line.get("path") for line in received] == [*map(str, range(50)), None, "80"]
    assert received[50]["count"] == writer.dropped == 30


def test_a_drop_report_names_no_node_if_there_are_several(pipe: tuple[int, int]) -> None:
    writer = LogWriter(pipe[1], 1)
    logs = EventLog(writer, "debug")
    for node in ("a", "b"):
        logs.bind(node).emit(counted(0))
    reader = Reader(pipe[0])
    writer.close(WAIT_TIMEOUT_S)
    started, report = reader.lines()
    assert (started["node"], report["event"], "node" in report) == ("a", "events_dropped", False)
    assert str(report["id"]).startswith("*/")


def test_a_closed_pipe_is_reported_and_only_drops_events() -> None:
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    writer = LogWriter(write_fd, 100)
    failures = []
    writer.watch_failures(failures.append)
    writer.write(b"1\n")
    writer.write(b"2\n")
    writer.close(WAIT_TIMEOUT_S)
    assert writer.greenlet.successful() and writer.dropped == 2
    assert [type(failure) for failure in failures] == [BrokenPipeError]
    with pytest.raises(OSError):
        os.fstat(write_fd)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_named_pipe_recovers_with_its_reader_although_no_event_follows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_replaced: bool
) -> None:
    monkeypatch.setattr("gossip.server.log.writer._RETRY_S", 0.01)
    path = tmp_path / "pipe"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    writer = LogWriter(LogFile(path), 100)
    failures = []
    writer.watch_failures(failures.append)
    os.close(reader)
    if is_replaced:
        path.unlink()
    EventLog(writer, "debug").bind("n").emit(counted(0))
    wait_until(lambda: failures, "the failure")
    if is_replaced:
        os.mkfifo(path)  # fails if the writer has created a regular file
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    wait_until(lambda: failures[-1] is None, "the recovery")
    writer.close(WAIT_TIMEOUT_S)
    event = json.loads(os.read(reader, 4096))
    os.close(reader)
    assert (event["path"], writer.dropped) == ("0", 0)


def test_an_event_of_several_lines_counts_once(pipe: tuple[int, int]) -> None:
    destination = DescriptorDestination(pipe[1])
    assert destination.put([b"a\n b\n", b"c\n"], never) == (2, None)
    destination.close()
    assert os.read(pipe[0], 100) == b"a\n b\nc\n"


def test_a_stop_on_a_full_disk_counts_the_waiting_events() -> None:
    writer = LogWriter(os.open("/dev/full", os.O_WRONLY), 100)
    log = EventLog(writer, "debug").bind("n")
    for _ in range(3):
        log.emit(counted(0))
    assert writer.close(WAIT_TIMEOUT_S) == writer.dropped == 3 and writer.greenlet.successful()


@pytest.mark.parametrize("make_room", [None, os.unlink, lambda path: os.truncate(path, 0)])
def test_a_line_that_a_full_disk_cut_is_whole_later(
    tmp_path: Path, make_room: Callable[[Path], None] | None
) -> None:
    path = tmp_path / "log"
    to = LogFile(path)
    lines = [b"%062d\n" % number for number in range(100)]
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (5000, limits[1]))
    try:
        taken, error = to.put(lines, never)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert error is not None and error.errno == errno.EFBIG
    assert (taken, path.stat().st_size) == (79, 5000), "the next one lacks 40 bytes"
    if make_room:
        make_room(path)
    assert to.put(lines[79:], never) == (21, None)
    to.close()
    assert path.read_bytes() == b"".join(lines[79:] if make_room else lines)


def _written(file: str, events: int, limit: int, stdout: int | None = None) -> None:
    """Log to a file, or to standard output, in a process whose files may not grow beyond a limit."""
    code = (
        f"{code_that_opens(file)}"
        "writer.render_dropped = lambda count: b'dropped\\n'\n"
        "import resource, signal; signal.signal(signal.SIGXFSZ, signal.SIG_IGN)\n"
        f"resource.setrlimit(resource.RLIMIT_FSIZE, ({limit}, resource.RLIM_INFINITY))\n"
        f"for number in range({events}): writer.write(b'%062d\\n' % number)\n"
        "writer.close(60)"
    )
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True, stdout=stdout, timeout=60)


@pytest.mark.parametrize("is_stdout", [False, True])
def test_a_partial_line_of_an_earlier_process_corrupts_no_event(tmp_path: Path, is_stdout: bool) -> None:
    path = tmp_path / "log"
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND  # as the shell has it for >>
    fd = os.open(path, flags)
    try:
        for events, limit in ((10, 100), (1, 100), (2, 1000)):  # the disk is still full at the first restart
            _written("-" if is_stdout else str(path), events, limit, fd)
    finally:
        os.close(fd)
    lines = path.read_text().splitlines()
    assert lines == [f"{0:062}", "0" * 37, f"{0:062}", f"{1:062}"]


def test_a_partial_line_in_a_reopened_file_corrupts_no_event(tmp_path: Path) -> None:
    path = tmp_path / "log"
    writer = LogWriter(LogFile(path), 100)
    path.unlink()
    path.write_text("half")
    writer.reopen()
    writer.write(b"whole\n")
    writer.close(WAIT_TIMEOUT_S)
    assert path.read_text() == "half\nwhole\n"


def test_a_file_with_whole_lines_is_appended_to_as_it_is(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_text("whole\n")
    _written(str(path), 1, 1000)
    assert path.read_text() == f"whole\n{0:062}\n"


def test_a_non_blocking_descriptor_is_waited_for(pipe: tuple[int, int]) -> None:
    os.set_blocking(pipe[1], False)
    writer = LogWriter(pipe[1], 1000)
    for number in range(1000):
        writer.write(b'{"number":%d}\n' % number)
    reader = Reader(pipe[0])
    writer.close(WAIT_TIMEOUT_S)
    assert [line["number"] for line in reader.lines()] == list(range(1000))


STALLED = f"""
import gevent
from gossip.server.log.logger import EventLog
from gossip.server.log.daemon_events import NodeStopped
{code_that_opens("")}
log = EventLog(writer, "info").bind("n")
for number in range(10_000):
    log.emit(NodeStopped(number, 0))
    if number % 100 == 0:
        gevent.sleep(0)
writer.close(0.2)
"""


def test_a_stalled_reader_does_not_hold_up_the_end_of_the_process() -> None:
    command = [sys.executable, "-c", STALLED]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=ROOT) as child:
        assert child.wait(60) == 0
        output, errors = child.communicate()
    assert output.endswith(b"\n")
    numbers = [json.loads(line)["round"] for line in output.splitlines()]
    assert numbers == list(range(len(numbers))) and len(numbers) < 10_000
    assert errors == b"gossipd: events lost for stdout: %d\n" % (10_000 - len(numbers))


@pytest.mark.parametrize(("path", "fd"), [("/dev/stdout", 1), ("/dev/stderr", 2)])
def test_the_path_of_a_standard_stream_reaches_the_journals_socket(
    path: str, fd: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    journal, stream = socket.socketpair()
    with journal, stream:
        status = os.fstat(stream.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino}")
        original = os.dup(fd)
        os.dup2(stream.fileno(), fd)
        try:
            writer = open_log_file(path)
        finally:
            os.dup2(original, fd)
            os.close(original)
        writer.write(b'{"level":"warning"}\n')
        writer.close(WAIT_TIMEOUT_S)
        assert journal.recv(100) == b'<4>{"level":"warning"}\n'


def test_destinations(tmp_path: Path) -> None:
    assert not open_log_file("").has_destination
    with pytest.raises(LogOpenError, match=r'log\.file = ".*/no/log": cannot be opened'):
        open_log_file(str(tmp_path / "no" / "log"))
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(LogOpenError, match="the named pipe has no reader"):
        open_log_file(str(tmp_path / "fifo"))


@pytest.mark.parametrize(
    ("file", "no_shell", "at_terminal", "stream"),
    [("", True, True, "stdout"), ("", False, False, "stderr"), ("-", False, True, "stdout")],
)
def test_the_standard_streams(file: str, no_shell: bool, at_terminal: bool, stream: str) -> None:
    code = code_that_opens(file, no_shell=no_shell, at_terminal=at_terminal)
    code += "writer.write(b'{}\\n'); writer.close(60)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, cwd=ROOT, check=True)
    assert {"stdout": done.stdout, "stderr": done.stderr} == {"stdout": b"", "stderr": b""} | {
        stream: b"{}\n"
    }


def test_greenlets_run_while_a_call_blocks_and_the_next_ones_wait_for_it() -> None:
    thread, go_on, done = WorkerThread(), threading.Event(), list[str]()

    def block() -> str:
        assert go_on.wait(WAIT_TIMEOUT_S)
        done.append("blocked")
        return "first"

    first = gevent.spawn(thread.call, block)
    gevent.sleep(0)
    second = gevent.spawn(thread.call, lambda: done.append("second"))
    gevent.sleep(0.01)
    assert not first.ready() and done == []
    go_on.set()
    assert first.get(timeout=WAIT_TIMEOUT_S) == "first"
    second.get(timeout=WAIT_TIMEOUT_S)
    assert done == ["blocked", "second"]
    thread.stop()


def test_an_error_comes_back_to_the_caller_and_the_thread_goes_on() -> None:
    thread = WorkerThread()
    with pytest.raises(ZeroDivisionError):
        thread.call(lambda: 1 // 0)
    assert thread.call(lambda: 1) == 1
    thread.stop()


def test_a_killed_caller_does_not_disturb_the_thread() -> None:
    thread, go_on = WorkerThread(), threading.Event()
    caller = gevent.spawn(thread.call, lambda: go_on.wait(WAIT_TIMEOUT_S))
    gevent.sleep(0)
    caller.kill()
    go_on.set()
    assert thread.call(lambda: 2) == 2
    thread.stop()


def test_the_thread_ends_after_the_last_call() -> None:
    thread, ran = WorkerThread(), list[int]()
    caller = gevent.spawn(thread.call, lambda: ran.append(threading.get_ident()))
    gevent.sleep(0)
    thread.stop()
    caller.get(timeout=WAIT_TIMEOUT_S)
    assert ran != [threading.get_ident()]
    wait_until(lambda: ran[0] not in sys._current_frames())


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO, errno.EDQUOT])
def test_events_wait_for_a_failing_disk_and_only_the_overflow_is_dropped(
    code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossip.server.log.writer._RETRY_S", 0.01)
    failure = OSError(code, os.strerror(code))
    failures = [failure] * 3
    stored: list[bytes] = []

    class Disk(Destination):
        def put(self, lines: Sequence[bytes], stopped: Callable[[], bool]) -> tuple[int, OSError | None]:
            if failures:
                return 0, failures.pop()
            stored.extend(lines)
            return len(lines), None

    changes = []

    def write_more(change: OSError | None) -> None:
        changes.append(change)
        for number in range(1, 10) if change else ():
            writer.write(b"%d\n" % number)

    writer = LogWriter(Disk(), 3)
    writer.render_dropped = lambda count: b"dropped %d\n" % count
    writer.watch_failures(write_more)
    writer.write(b"0\n")
    wait_until(lambda: len(stored) == 4, "the recovery")
    assert writer.close(WAIT_TIMEOUT_S) == 0
    assert stored == [b"0\n", b"1\n", b"2\n", b"dropped 7\n"]
    assert changes == [failure, None]
    assert writer.dropped == writer.dropped_while_failing == 7
