"""Run one load test: split it among worker processes, collect their tallies, and return the summary.

Uncounted requests first look for what would make the results misleading. A node with TLS waits for a client's
first bytes before it answers or refuses a silent client. A short test may end sooner, so a slow legacy pull
is compared with a request that the node need not wait for.
"""

import os
import pickle
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random
from time import monotonic
from typing import Final, NamedTuple

import gevent
from gevent import Greenlet, subprocess
from gevent.event import Event

from gossip.client.subprocesses import GOSSIPD_SCRIPT
from gossip.common.util.progress import ProgressLine
from gossip.core.wire.address import Address
from gossip.core.wire.messages import ASK
from gossip.lab.load.clients import CLIENT_KINDS, HTTP_PROBLEM, PULLING_CLIENTS, LoadContext, speaks_http
from gossip.lab.load.progress import format_progress
from gossip.lab.load.replies import ReplyChecker
from gossip.lab.load.summary import Baseline, LoadOptions, LoadSummary, ServerUsage
from gossip.lab.load.tally import UNANSWERED, BadReply, RequestError, Tally
from gossip.lab.load.target import TargetError
from gossip.lab.load.usage import read_listen_overflows, read_usage
from gossip.lab.load.worker import WorkerJob
from gossip.server.net.tls.errors import TlsReason

_PAINT_EVERY_S = 0.2
_INTERRUPT_GRACE_S = 0.7  # how long to wait for the workers' final tallies after Ctrl-C
_WAIT_S: Final = 1.0  # for each request, in a test that is shorter than the timeout
_HELLO_WAIT_MIN_S: Final = 0.05  # a shorter wait cannot be told from the delays of a busy host
_HELLO_WAIT_FACTOR: Final = 4


def run_load(options: LoadOptions, target: Address, pid: int | None, interrupted: Event) -> LoadSummary:
    """Run a load test against `target` until it completes or `interrupted` is set, and summarise it.

    `pid` is the target's process, if known, for CPU and memory statistics. Raise TargetError if the target
    is unreachable.
    """
    load = LoadContext(target, options.timeout_s, Random(), options.tls)
    baseline = run_preflight(options, load, interrupted)
    if load.transport is None:  # the clients may only have preferred TLS
        options = replace(options, tls=None)
    overflows = read_listen_overflows()
    tallies = [Tally()]
    lost_workers: list[int] = []
    if interrupted.is_set() and baseline.pull_s is None:  # the preflight pull stands in for the test
        tallies[0].count_start("honest")
        tallies[0].count_error("honest", UNANSWERED)
    if not interrupted.is_set():
        jobs = _split_into_jobs(options, target, pid)
        tallies = [Tally() for _ in jobs]
        line = ProgressLine()
        painter = gevent.spawn(_draw_progress, line, options, tallies) if line.is_terminal else None
        try:
            lost_workers = _run_workers(jobs, tallies, interrupted)
        finally:
            if painter:
                painter.kill()
            line.draw("")
    usage = max(tallies, key=lambda tally: tally.elapsed_s).usage  # as seen by the longest-running worker
    server = None
    if pid is not None and usage is not None:
        before, after = usage
        server = ServerUsage(
            pid=pid,
            cpu_s=after.cpu_s - before.cpu_s,
            wait_s=after.wait_s - before.wait_s,
            rss_bytes=after.rss_bytes,
            rss_growth_bytes=after.rss_bytes - before.rss_bytes,
        )
    return LoadSummary(
        target=str(target),
        options=_keep_reached_limit(options, tallies),
        worker_tallies=tallies,
        server=server,
        interrupted=interrupted.is_set(),
        baseline=baseline,
        listen_overflows=0 if server is None else read_listen_overflows() - overflows,
        has_node_exited=server is not None and read_usage(pid) is None,
        lost_workers=lost_workers,
    )


def _keep_reached_limit(options: LoadOptions, tallies: Sequence[Tally]) -> LoadOptions:
    """Return the options with only the limit that ended the test, because the two are judged differently."""
    if options.pulls is None or options.duration_s is None:
        return options
    started = sum(tally.connections[kind] for tally in tallies for kind in PULLING_CLIENTS)
    if started < options.pulls and max(tally.elapsed_s for tally in tallies) >= options.duration_s:
        return replace(options, pulls=None)
    return replace(options, duration_s=None)


def _split_into_jobs(options: LoadOptions, target: Address, pid: int | None) -> list[WorkerJob]:
    """Divide the clients and pulls among the workers. If any client pulls, every worker gets one."""
    clients = [kind for kind in CLIENT_KINDS for _ in range(options.clients.get(kind, 0))]
    pulling = sum(kind in PULLING_CLIENTS for kind in clients)
    count = min(options.processes, pulling or len(clients), options.pulls or len(clients))
    jobs = []
    for index in range(count):
        pulls = None if options.pulls is None else len(range(index, options.pulls, count))
        job_options = replace(options, clients=Counter(clients[index::count]), pulls=pulls)
        jobs.append(WorkerJob(job_options, target, (index, count), pid))
    return jobs


def _run_workers(jobs: Sequence[WorkerJob], tallies: list[Tally], interrupted: Event) -> list[int]:
    """Run each job in a subprocess, storing its latest tally at the same index of `tallies`.

    Wait until all workers have finished, or shortly after an interrupt. Return the exit statuses of those
    that failed. Raise TargetError if a worker cannot start.
    """
    processes: list[subprocess.Popen] = []
    readers: list[Greenlet] = []

    def read(index: int) -> int:
        """Store each tally that worker `index` writes, and return the worker's exit status."""
        while True:
            try:
                latest = pickle.load(processes[index].stdout)
            except EOFError, pickle.UnpicklingError:  # a killed worker may leave half a tally
                return int(processes[index].wait())
            latest.seconds = tallies[index].seconds | latest.seconds  # a worker forgets past seconds
            tallies[index] = latest

    try:
        barrier = _start_workers(len(jobs), processes)
        for index, process in enumerate(processes):
            with suppress(BrokenPipeError):  # the reader reports a dead worker
                process.stdin.write(pickle.dumps(jobs[index]._replace(barrier=barrier)))
                process.stdin.flush()
            readers.append(gevent.spawn(read, index))
        done = gevent.spawn(gevent.joinall, readers, raise_error=True)
        gevent.wait([done, interrupted], count=1)
        for process in processes:
            with suppress(BrokenPipeError):
                process.stdin.close()
        done.join(_INTERRUPT_GRACE_S)
        return [reader.get() for reader in readers if reader.ready() and reader.get()]
    finally:
        gevent.killall(readers)
        for process in processes:
            process.kill()
            process.wait()
            process.stdout.close()


def _start_workers(count: int, processes: list[subprocess.Popen]) -> tuple[int, int]:
    """Append `count` workers to `processes`, and return the ends of a pipe that only they have open."""
    try:
        barrier = os.pipe()
        with open(barrier[0], "rb"), open(barrier[1], "wb"):  # closes this process's copies
            for _ in range(count):
                process = subprocess.Popen(
                    [sys.executable, "-c", "from gossip.lab.load.worker import run_worker; run_worker()"],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    pass_fds=barrier,
                    cwd=GOSSIPD_SCRIPT.parent,
                    start_new_session=True,  # Ctrl-C reaches only this process, which stops the workers
                )
                processes.append(process)
    except OSError as error:
        raise TargetError(f"cannot start a client process ({error.strerror}); lower --processes") from None
    return barrier


def _draw_progress(line: ProgressLine, options: LoadOptions, tallies: Sequence[Tally]) -> None:
    """Redraw the progress line until killed."""
    began = monotonic()
    while True:
        line.draw(format_progress(options, tallies, monotonic() - began, line.columns))
        gevent.sleep(_PAINT_EVERY_S)


class _Attempt(NamedTuple):
    """How long a request took, and the reason for its failure, if that makes a load test pointless."""

    duration_s: float
    error: str = ""
    is_node: bool = False  # only a node would have answered like this
    detail: str | None = None


def run_preflight(options: LoadOptions, load: LoadContext, interrupted: Event) -> Baseline:
    """Measure the node without load. Raise TargetError if it is unreachable, or refuses these clients.

    An invalid reply or overload is left for the load test to report. So is a slow reply, if waiting for the
    timeout would take longer than the test.
    """
    target = load.target
    is_short = options.duration_s is not None and options.duration_s < options.timeout_s
    has_pulls = any(kind in PULLING_CLIENTS for kind in options.clients)

    def wait_for(request: Greenlet, timeout_s: float | None) -> _Attempt | None:
        gevent.wait([request, interrupted], timeout_s, count=1)
        return request.get() if request.ready() else None

    requests = [gevent.spawn(_attempt, load, b"")]
    try:
        silent = wait_for(requests[0], _WAIT_S)
        has_hung = silent is None or silent.error == "timeout"
        silent_s = _WAIT_S if silent is None else silent.duration_s
        was_slow = has_pulls and silent_s >= _HELLO_WAIT_MIN_S
        waits_for_hello = False
        if options.tls is None and (has_hung or was_slow):
            requests.append(gevent.spawn(_attempt, load, ASK))
            if asked := wait_for(requests[1], _WAIT_S):
                if asked.error == TlsReason.REQUIRED:
                    raise _explain(target, asked)
                waits_for_hello = asked.is_node and silent_s > _HELLO_WAIT_FACTOR * asked.duration_s
        if not any(each.ready() and each.get().is_node for each in requests):
            http = gevent.spawn(speaks_http, target, options.timeout_s)
            requests.append(http)
            gevent.wait([http, interrupted], _WAIT_S if is_short else None, count=1)
            if http.value:
                raise TargetError(f"{target} {HTTP_PROBLEM}")
        silent = wait_for(requests[0], 0 if is_short and has_pulls else None)
    finally:
        gevent.killall(requests)
    if silent is None:
        return Baseline(None, waits_for_hello)
    if silent.error and not (waits_for_hello and silent.error == "timeout"):  # the report explains that
        raise _explain(target, silent)
    return Baseline(silent.duration_s, waits_for_hello)


def _attempt(load: LoadContext, request: bytes) -> _Attempt:
    """Send one request line, or b"" for the legacy table."""
    began = monotonic()
    try:
        reply = load.exchange(request)
    except BadReply:
        reply = b""
    except RequestError as error:
        reason = "" if error.failure.is_shed else error.failure.reason
        is_node = error.failure.is_shed or reason == TlsReason.REQUIRED
        return _Attempt(monotonic() - began, reason, is_node, error.failure.detail)
    return _Attempt(monotonic() - began, is_node=ReplyChecker().find_problem(reply) is None)


def _explain(target: Address, attempt: _Attempt) -> TargetError:
    """Return the error for a target that cannot be tested, with the remedy if the reason shows one."""
    remedies: dict[str, str] = {
        TlsReason.REQUIRED: "it requires TLS, so give its cluster's secret with --secret FILE, "
        "or tls.mode, tls.cert, tls.key and tls.ca with --set or --config",
        TlsReason.OTHER_SECRET: "give its cluster's secret with --secret FILE",
        TlsReason.PLAIN_PEER: "it has no TLS, so omit --secret and [tls], and unset GOSSIPD_SECRET_FILE",
    }
    remedy = remedies.get(attempt.error, attempt.detail)
    return TargetError(f"{target} doesn't answer ({attempt.error})" + (f": {remedy}" if remedy else ""))
