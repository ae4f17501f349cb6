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

from gossip.client.subprocesses import GOSSIPD
from gossip.core.wire.address import Address
from gossip.load.clients import KINDS, PULLING, Load, honest
from gossip.load.report import Options, Server, Summary
from gossip.load.tally import BadTable, Tally, reason_of
from gossip.load.target import TargetError
from gossip.load.worker import Job
from gossip.net.tls.errors import TlsReason
from gossip.util.progress import ProgressLine, bar

_PAINT_EVERY_S = 0.2
_END_S = 0.7  # after Ctrl-C


def measure(options: Options, target: Address, pid: int | None, interrupted: Event) -> Summary:
    """Run one load, and return what it found; raise TargetError if nobody answers."""
    tallies = [_try_once(options, target, interrupted)]
    if not interrupted.is_set():
        jobs = _jobs(options, target, pid)
        tallies, line = [Tally() for _ in jobs], ProgressLine()
        painter = gevent.spawn(_paint, line, options, tallies) if line.is_watched else None
        try:
            _run(jobs, tallies, interrupted)
        finally:
            gevent.killall([painter] if painter else [])
            line.draw("")
    usage, server = max(tallies, key=lambda tally: tally.elapsed_s).usage, None
    if pid is not None and usage is not None:  # as the process saw it that was at it for longest
        before, after = usage
        used, waited = after.cpu_s - before.cpu_s, after.wait_s - before.wait_s
        server = Server(pid, used, waited, after.rss_bytes, after.rss_bytes - before.rss_bytes)
    return Summary(str(target), options, tallies, server, interrupted.is_set())


def _try_once(options: Options, target: Address, interrupted: Event) -> Tally:
    """Make one pull that isn't counted; raise TargetError if nobody answers.

    A bad table is no error here: the load itself will report it. If the user has enough of waiting, this pull
    is an error in what it returns.
    """
    load = Load(target, options.timeout_s, Random(), options.shown)

    def pull() -> OSError | BadTable | None:
        try:
            honest(load)
        except (OSError, BadTable) as error:
            return error if isinstance(error, OSError) or str(error) == TlsReason.REQUIRED else None
        return None

    reaper, first = gevent.spawn(load.reap), gevent.spawn(pull)
    gevent.wait([first, interrupted], count=1)
    gevent.killall([reaper, first])
    tally = Tally()
    if isinstance(first.value, gevent.GreenletExit):
        tally.errors["honest", "unanswered"] += 1
    elif first.value is not None:
        raise TargetError(f"{target} doesn't answer ({reason_of(first.value)})")
    return tally


def _jobs(options: Options, target: Address, pid: int | None) -> list[Job]:
    """Share the clients and the pulls among the processes. Each has a client that pulls, if there is one."""
    clients = [kind for kind in KINDS for _ in range(options.clients.get(kind, 0))]
    pulling = sum(kind in PULLING for kind in clients)
    count = min(options.processes, pulling or len(clients), options.pulls or len(clients))
    jobs = []
    for place in range(count):
        pulls = None if options.pulls is None else len(range(place, options.pulls, count))
        own = replace(options, clients=Counter(clients[place::count]), pulls=pulls)
        jobs.append(Job(own, target, (place, count), pid))
    return jobs


def _run(jobs: Sequence[Job], tallies: list[Tally], interrupted: Event) -> None:
    """Do each job in a process of its own, with `work`; keep what it told last."""
    processes = [
        subprocess.Popen(
            [sys.executable, "-c", f"from {__name__} import work; work()"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=GOSSIPD.parent,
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
        done.join(_END_S if interrupted.is_set() else None)
        if not interrupted.is_set() and any(process.wait() for process in processes):
            raise RuntimeError("a process of this load has crashed; its error is above")
    finally:
        gevent.killall(readers)
        for process in processes:
            process.kill()
            process.wait()
            process.stdout.close()


def _paint(line: ProgressLine, options: Options, tallies: Sequence[Tally]) -> None:
    """Draw a progress bar with the number of pulls, their rate and the failures."""
    began = monotonic() + options.warmup_s
    while True:
        elapsed_s = max(0.0, monotonic() - began)
        pulls, failed = sum(each.pulls for each in tallies), sum(each.errors.total() for each in tallies)
        share = (pulls + failed) / (options.pulls or 1)
        if options.duration_s is not None:
            share = elapsed_s / options.duration_s
        speed = pulls / elapsed_s if elapsed_s else 0.0
        line.draw(bar(share, f"{pulls:,} pulls, {speed:,.0f}/s, {failed:,} failed"))
        gevent.sleep(_PAINT_EVERY_S)
