"""Runs one load against one node, in processes that share it, and returns what it found."""

from __future__ import annotations

import pickle
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from time import monotonic

import gevent
from gevent import subprocess
from gevent.event import Event

from gossip.client.subprocesses import GOSSIPD_SCRIPT
from gossip.core.wire.address import Address
from gossip.load.clients import CLIENT_KINDS, PULLING_CLIENTS, LoadContext, pull_legacy_table
from gossip.load.report import LoadOptions, LoadSummary, ServerUsage
from gossip.load.tally import BadReply, Tally, error_reason
from gossip.load.target import TargetError
from gossip.load.worker import WorkerJob
from gossip.net.tls.errors import TlsReason
from gossip.util.progress import ProgressLine, format_progress_bar

_PAINT_EVERY_S = 0.2
_INTERRUPT_GRACE_S = 0.7  # after Ctrl-C


def run_load(options: LoadOptions, target: Address, pid: int | None, interrupted: Event) -> LoadSummary:
    """Run one load, and return what it found; raise TargetError if nobody answers."""
    tallies = [_preflight(options, target, interrupted)]
    if not interrupted.is_set():
        jobs = _split_into_jobs(options, target, pid)
        tallies, line = [Tally() for _ in jobs], ProgressLine()
        painter = gevent.spawn(_draw_progress, line, options, tallies) if line.is_terminal else None
        try:
            _run_workers(jobs, tallies, interrupted)
        finally:
            gevent.killall([painter] if painter else [])
            line.draw("")
    usage, server = max(tallies, key=lambda tally: tally.elapsed_s).usage, None
    if pid is not None and usage is not None:  # as the process saw it that was at it for longest
        before, after = usage
        used, waited = after.cpu_s - before.cpu_s, after.wait_s - before.wait_s
        server = ServerUsage(pid, used, waited, after.rss_bytes, after.rss_bytes - before.rss_bytes)
    return LoadSummary(str(target), options, tallies, server, interrupted.is_set())


def _preflight(options: LoadOptions, target: Address, interrupted: Event) -> Tally:
    """Make one pull that isn't counted; raise TargetError if nobody answers.

    A bad table is no error here: the load itself will report it. If the user has enough of waiting, this pull
    is an error in what it returns.
    """
    load = LoadContext(target, options.timeout_s, Random(), options.credentials)

    def pull() -> OSError | BadReply | None:
        try:
            pull_legacy_table(load)
        except (OSError, BadReply) as error:
            return error if isinstance(error, OSError) or str(error) == TlsReason.REQUIRED else None
        return None

    reaper, first = gevent.spawn(load.enforce_timeouts), gevent.spawn(pull)
    gevent.wait([first, interrupted], count=1)
    gevent.killall([reaper, first])
    tally = Tally()
    if isinstance(first.value, gevent.GreenletExit):
        tally.errors["honest", "unanswered"] += 1
    elif first.value is not None:
        raise TargetError(f"{target} doesn't answer ({error_reason(first.value)})")
    return tally


def _split_into_jobs(options: LoadOptions, target: Address, pid: int | None) -> list[WorkerJob]:
    """Share the clients and the pulls among the processes. Each has a client that pulls, if there is one."""
    clients = [kind for kind in CLIENT_KINDS for _ in range(options.clients.get(kind, 0))]
    pulling = sum(kind in PULLING_CLIENTS for kind in clients)
    count = min(options.processes, pulling or len(clients), options.pulls or len(clients))
    jobs = []
    for place in range(count):
        pulls = None if options.pulls is None else len(range(place, options.pulls, count))
        own = replace(options, clients=Counter(clients[place::count]), pulls=pulls)
        jobs.append(WorkerJob(own, target, (place, count), pid))
    return jobs


def _run_workers(jobs: Sequence[WorkerJob], tallies: list[Tally], interrupted: Event) -> None:
    """Do each job in a process of its own, with `work`; keep what it told last."""
    processes = [
        subprocess.Popen(
            [sys.executable, "-c", f"from {__name__} import work; work()"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=GOSSIPD_SCRIPT.parent,
            start_new_session=True,  # so that Ctrl-C reaches only this process, which ends them
        )
        for _ in jobs
    ]

    def read(place: int) -> None:
        while True:
            try:
                tallies[place] = pickle.load(processes[place].stdout)
            except EOFError:
                return

    for process, job in zip(processes, jobs, strict=True):
        process.stdin.write(pickle.dumps(job))
        process.stdin.flush()
    readers = [gevent.spawn(read, place) for place in range(len(jobs))]
    try:
        done = gevent.spawn(gevent.joinall, readers, raise_error=True)
        gevent.wait([done, interrupted], count=1)
        for process in processes:
            process.stdin.close()
        done.join(_INTERRUPT_GRACE_S if interrupted.is_set() else None)
        if not interrupted.is_set() and any(process.wait() for process in processes):
            raise RuntimeError("a process of this load has crashed; its error is above")
    finally:
        gevent.killall(readers)
        for process in processes:
            process.kill()
            process.wait()
            process.stdout.close()


def _draw_progress(line: ProgressLine, options: LoadOptions, tallies: Sequence[Tally]) -> None:
    """Draw a progress bar with the number of pulls, their rate and the failures."""
    began = monotonic() + options.warmup_s
    while True:
        elapsed_s = max(0.0, monotonic() - began)
        pulls, failed = sum(each.pulls for each in tallies), sum(each.errors.total() for each in tallies)
        share = (pulls + failed) / (options.pulls or 1)
        if options.duration_s is not None:
            share = elapsed_s / options.duration_s
        speed = pulls / elapsed_s if elapsed_s else 0.0
        line.draw(format_progress_bar(share, f"{pulls:,} pulls, {speed:,.0f}/s, {failed:,} failed"))
        gevent.sleep(_PAINT_EVERY_S)
