"""The soak: a long, mixed load on a cluster of real nodes, to find leaks and crashes.

`python -m tools.soak.runner` (`make soak`) loads all nodes at once with every kind of client, lets them
rest, and starts again. Meanwhile the nodes change their states in turn. The soak fails if

- a pull fails, a node ends, or a log has an error,
- memory or descriptors grow (soak_judge.py explains how it decides that),
- the tables are wrong at the end, or a node doesn't stop in order.

Exit status: 0 passed, 1 failed or interrupted, 2 wrong arguments.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from random import Random
from statistics import median
from time import monotonic
from typing import NamedTuple

import gevent
from gevent import subprocess
from gevent.event import Event

from gossip.client.subprocesses import gossipd_command, last_line, wait_or_kill
from gossip.config.arguments import CommandLineParser, bounded_int
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import decode_reply
from gossip.core.wire.reply import RequestFailure
from gossip.load.options import positive_number
from gossip.load.replies import DECODE_RULES
from gossip.load.target import HOST, TargetError, free_ports, process_group
from gossip.load.usage import read_usage
from gossip.net.client import send_request
from gossip.util.terminal import print_error, print_lines, print_note
from tools.soak.verdict import ResourceLevel, SoakNodeReport, SoakVerdict

_CLIENTS, _RATE = 40, 200  # per node; misbehaving clients come on top of the rate
_MIX = "honest=11,ask=10,pull=10,never_read=3,slow=3,rubbish=2,flood=1"
_LOADS_MIN = 3  # fewer can't show growth
_BURST_S, _REST_S = (1.0, 20.0), (1.0, 4.0)  # at least, at most; in between, this share of the whole
_SHARE = 0.08
_LOAD_EXTRA_S = 60.0  # time to start and stop on a busy machine, and for the last pulls
_INTERVAL_S = 0.5
_TICK_S, _CHANGE_EVERY_S = 0.1, 2 * _INTERVAL_S
_UP_S, _AGREED_S, _STOP_S, _CALL_S = 60.0, 60 * _INTERVAL_S, 15.0, 5.0


class SoakOptions(NamedTuple):
    duration_s: float
    nodes: int
    as_json: bool

    def phase_s(self, least: float, most: float) -> float:
        return min(max(self.duration_s * _SHARE, least), most)


def parse_options(argv: Sequence[str]) -> SoakOptions:
    """Read the arguments. A mistake prints one line and ends the process with status 2."""
    parser = CommandLineParser(prog="soak", description="Load a cluster of real nodes for a long time.")
    add = parser.add_argument
    add("--duration-s", type=positive_number, default=600.0, metavar="S", help="how long (default 600)")
    add("--nodes", type=bounded_int(2, 50), default=5, metavar="N", help="how many, 2 to 50 (default 5)")
    add("--json", action="store_true", help="print the figures as one JSON object")
    args = parser.parse_args(argv)
    return SoakOptions(args.duration_s, args.nodes, args.json)


class SoakNode:
    """One node as a process. Its shell reads a pipe, so that the soak can change its state."""

    def __init__(self, folder: Path, port: int, state: int, join: str) -> None:
        self.address, self.state = f"{HOST}:{port}", state
        self.report = SoakNodeReport(self.address)
        self._port = port
        self._log, self._stderr = folder / f"{port}.jsonl", folder / f"{port}.stderr"
        arguments = ["--listen", self.address, "--state", str(state), "--log-file", str(self._log)]
        for setting in (f"gossip.interval_s={_INTERVAL_S}", f"node.data_dir={folder}", "control.socket="):
            arguments += ["--set", setting]
        with self._stderr.open("wb") as stderr:
            self.process = subprocess.Popen(
                gossipd_command(*arguments, *(("--join", join) if join else ())),
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                process_group=process_group().pid,  # Ctrl-C is for the soak, which stops all in order
            )

    def is_up(self) -> bool:
        """Return whether it still runs. If not, its story tells the exit status."""
        self.report.ended_early = self.process.poll()
        return self.report.ended_early is None

    def set_state(self, digit: int) -> None:
        self.state = digit
        with suppress(OSError):  # it has ended, which is_up() reports
            self.process.stdin.write(b"%d\n" % digit)

    def sample_resources(self) -> ResourceLevel | None:
        usage = read_usage(self.process.pid)
        with suppress(OSError):
            if usage is not None:
                return ResourceLevel(usage.rss_bytes, len(os.listdir(f"/proc/{self.process.pid}/fd")))
        return None

    def find_table_error(self, wanted: Mapping[str, int]) -> str | None:
        """Pull its table, and say how that differs from the wanted one."""
        if not self.is_up():
            return last_line(self._stderr.read_bytes()) or "it has ended"
        pulled = send_request(Address(HOST, self._port), b"", b"", PullSettings(), _CALL_S, None)
        if isinstance(pulled, RequestFailure):
            return f"can't pull its table ({pulled.reason})"
        decoded = decode_reply(pulled, frozenset(), DECODE_RULES, len(pulled.data))
        return describe_difference({str(entry.address): entry.state for entry in decoded.entries}, wanted)

    def stop(self) -> None:
        """Wait for its end after SIGTERM, and read its log. A line that can't be read counts as an error."""
        self.report.exit_status = wait_or_kill(self.process, _STOP_S)
        with self._log.open("ab+") as log:  # there is none if it ended at once
            log.seek(0)
            for line in log:
                try:
                    event = json.loads(line)
                    self.report.events[event["level"], event["event"]] += int(event.get("repeated", 1))
                except (ValueError, KeyError, TypeError):
                    self.report.events["error", "unreadable_line"] += 1

    def kill(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        with suppress(OSError):
            self.process.stdin.close()


def describe_difference(table: Mapping[str, int], wanted: Mapping[str, int]) -> str | None:
    """Say how a table differs from the wanted one, or return None."""
    said = [f"lacks {address}" for address in sorted(wanted.keys() - table.keys())]
    said += [f"lists {address}, which isn't one of these nodes" for address in sorted(table.keys() - wanted)]
    said += [
        f"has state {table[address]} for {address}, which was set to {state}"
        for address, state in sorted(wanted.items())
        if table.get(address, state) != state
    ]
    return f"its table {'; '.join(said)}" if said else None


class Soak:
    def __init__(self, plan: SoakOptions, nodes: Sequence[SoakNode], interrupted: Event) -> None:
        self._options = plan
        self._nodes = nodes
        self._interrupted = interrupted
        self._rng = Random()
        self._next_to_change = cycle(nodes)
        self._change_due = 0.0
        self._loads = self._changes = 0

    def run(self) -> SoakVerdict:
        """Alternate loads and rests until the time is up, a node ends or the user interrupts."""
        for node, wrong in self._wait_for_convergence(_UP_S, self._interrupted.is_set).items():
            raise TargetError(f"the cluster did not come up: {node.address}: {wrong}")
        stories, began = [node.report for node in self._nodes], monotonic()
        self._rest()
        while not self._is_over() and (
            self._loads < _LOADS_MIN or monotonic() < began + self._options.duration_s
        ):
            self._run_loads()
            self._rest()
            print_note(
                f"{monotonic() - began:4.0f} s: {sum(story.pulls for story in stories):,} pulls answered, "
                f"{sum(story.lost.total() for story in stories):,} failed; {self._changes} changes of state"
            )
        for node, wrong in self._wait_for_convergence(_AGREED_S).items() if self._are_up() else ():
            node.report.table_error = wrong
        elapsed_s = monotonic() - began
        for node in self._nodes:
            node.process.terminate()
        for node in self._nodes:
            node.stop()
        return SoakVerdict(stories, self._loads, self._changes, elapsed_s, self._interrupted.is_set())

    def _is_over(self) -> bool:
        return not self._are_up() or self._interrupted.is_set()

    def _are_up(self) -> bool:
        are_up = [node.is_up() for node in self._nodes]  # a list, so that every node is asked
        return all(are_up)

    def _wait_for_convergence(
        self, within_s: float, is_over: Callable[[], bool] = lambda: False
    ) -> dict[SoakNode, str]:
        """Wait until every node lists all others with their latest states; return what is wrong."""
        deadline, wanted = monotonic() + within_s, {node.address: node.state for node in self._nodes}
        while wrong := {
            node: said for node in self._nodes if (said := node.find_table_error(wanted)) is not None
        }:
            if monotonic() > deadline or is_over() or not self._are_up():
                return wrong
            gevent.sleep(_TICK_S)
        return {}

    def _ticks(self, for_s: float) -> Iterator[float]:
        """Yield the time at every tick and keep changing states, for `for_s` or until the soak is over."""
        ends = monotonic() + for_s
        while not self._is_over() and (now := monotonic()) < ends:
            if now >= self._change_due:
                node = next(self._next_to_change)
                node.set_state((node.state + self._rng.randint(1, 9)) % 10)
                self._changes += 1
                self._change_due = now + _CHANGE_EVERY_S
            yield now
            self._interrupted.wait(_TICK_S)

    def _rest(self) -> None:
        """Let the nodes rest, and note the medians of their memory and descriptors in the second half."""
        rest_s = self._options.phase_s(*_REST_S)
        settled = monotonic() + rest_s / 2
        samples: dict[SoakNode, list[ResourceLevel]] = {node: [] for node in self._nodes}
        for now in self._ticks(rest_s):
            for node, levels in samples.items() if now >= settled else ():
                if (level := node.sample_resources()) is not None:
                    levels.append(level)
        for node, levels in samples.items():
            if levels:
                node.report.levels.append(ResourceLevel(*map(median, zip(*levels, strict=True))))

    def _run_loads(self) -> None:
        burst_s = self._options.phase_s(*_BURST_S)
        loads: dict[SoakNode, subprocess.Popen] = {}
        try:
            for node in self._nodes:
                loads[node] = _start_load(node, burst_s)
            for _ in self._ticks(burst_s + _LOAD_EXTRA_S):
                if all(load.poll() is not None for load in loads.values()):
                    break
            for load in loads.values():
                if load.poll() is None:  # interrupted, it gives the figures so far; if it hangs, kill it
                    load.send_signal(signal.SIGINT if self._is_over() else signal.SIGKILL)
            self._loads += 1
            for node, load in loads.items():
                problem = _collect_load_report(node.report, load)
                if problem and not self._is_over():  # one that was interrupted at its start has no figures
                    node.report.problems.append(problem)
        finally:
            for load in loads.values():
                if load.poll() is None:
                    load.kill()
                    load.wait()


def _start_load(node: SoakNode, burst_s: float) -> subprocess.Popen:
    """Start a mixed load against a node; Ctrl-C doesn't reach it."""
    arguments = ["--mix", _MIX, "--clients", str(_CLIENTS), "--rate", str(_RATE)]
    return subprocess.Popen(
        gossipd_command("load", node.address, *arguments, "--duration-s", str(burst_s), "--json"),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        process_group=process_group().pid,
    )


def _collect_load_report(story: SoakNodeReport, load: subprocess.Popen) -> str | None:
    """Wait until a load ends, and add its figures; return why there are none."""
    try:
        out, err = load.communicate(timeout=_LOAD_EXTRA_S)
    except subprocess.TimeoutExpired:
        return "it didn't end in time"
    try:
        story.add_load_report(json.loads(out))
    except ValueError:
        return last_line(err) or f"it ended with status {load.returncode}"
    return None


def main(argv: Sequence[str]) -> int:
    plan = parse_options(argv)
    if read_usage(os.getpid()) is None:
        return _fail("a soak reads memory from /proc, which this system doesn't have: run it on Linux")
    interrupted = Event()
    ending = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = [gevent.signal_handler(number, interrupted.set) for number in ending]
    folder, nodes = Path(tempfile.mkdtemp(prefix="gossipd-soak-")), list[SoakNode]()
    try:
        for number, port in enumerate(free_ports(plan.nodes)):
            nodes.append(SoakNode(folder, port, number % 10, nodes[0].address if nodes else ""))
        print_note("nodes: " + ", ".join(f"{node.address} (pid {node.process.pid})" for node in nodes))
        verdict = Soak(plan, nodes, interrupted).run()
    except TargetError as error:
        shutil.rmtree(folder)
        return _fail("interrupted before the first load" if interrupted.is_set() else str(error))
    finally:
        for node in nodes:
            node.kill()
        for handler in handlers:
            handler.cancel()
    if verdict.failures:
        print_note(f"logs: {folder}")
    else:
        shutil.rmtree(folder)
    print_lines([json.dumps(verdict.as_json())] if plan.as_json else verdict.as_lines())
    return 0 if verdict.has_passed else 1


def _fail(line: str) -> int:
    print_error(line)
    return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
