"""Run the soak test: `python -m tools.soak.runner`, or `make soak`.

The test alternates load phases, in which every kind of client hits all nodes at once, with idle phases, in
which resource use is sampled. Throughout, the nodes take turns changing their state. The test fails if

- a pull fails, a node exits, or a log contains an error,
- memory or file descriptors grow (see verdict.py),
- the tables have not converged at the end, or a node does not stop gracefully.

Exit status: 0 passed, 1 failed or interrupted, 2 invalid arguments.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, cycle
from pathlib import Path
from random import Random
from statistics import median
from time import monotonic
from typing import NamedTuple

import gevent
from gevent.event import Event

from gossip.client.subprocesses import gossipd_command, last_line, wait_or_kill
from gossip.common.usage.arguments import CommandLineParser, bounded_int
from gossip.common.util.terminal import print_error, print_lines, print_note
from gossip.core.settings import PullSettings
from gossip.core.wire.address import Address
from gossip.core.wire.legacy_table import decode_reply
from gossip.core.wire.reply import RequestFailure
from gossip.lab.load.command import catch_stop_signals
from gossip.lab.load.options import positive_seconds
from gossip.lab.load.replies import DECODE_RULES
from gossip.lab.load.target import HOST, TargetError, free_ports
from gossip.lab.load.usage import read_usage
from gossip.server.net.client import send_request
from tools.launcher import launch, node_command
from tools.soak.verdict import ResourceLevel, SoakNodeReport, SoakVerdict

# The load on each node. Misbehaving clients come on top of the rate.
_CLIENTS = 40
_RATE = 200
_MIX = "honest=11,ask=10,pull=10,never_read=3,slow=3,rubbish=2,flood=1"
_LOADS_MIN = 3  # growth cannot be judged from fewer load phases
# The shortest and longest duration of each phase.
_LOAD_PHASE_S = (1.0, 20.0)
_IDLE_PHASE_S = (1.0, 4.0)
_PHASE_SHARE = 0.08  # within those bounds, a phase lasts this share of the whole test
_LOAD_EXTRA_S = 60.0  # time to start and stop on a busy host, and for the last pulls
_INTERVAL_S = 0.5
_TICK_S = 0.1
_CHANGE_EVERY_S = 2 * _INTERVAL_S
_START_TIMEOUT_S = 60.0
_CONVERGE_TIMEOUT_S = 60 * _INTERVAL_S
_STOP_TIMEOUT_S = 15.0
_PULL_TIMEOUT_S = 30.0  # a soak looks for lost pulls, and a busy host only delays them


class SoakOptions(NamedTuple):
    """The command line of the soak test."""

    duration_s: float
    nodes: int
    as_json: bool

    def phase_s(self, least: float, most: float) -> float:
        """Return the duration of one phase: a fixed share of the test, clamped to `least` and `most`."""
        return min(max(self.duration_s * _PHASE_SHARE, least), most)


def parse_options(argv: Sequence[str]) -> SoakOptions:
    """Parse the arguments. If they are invalid, print one line and exit with status 2."""
    parser = CommandLineParser(prog="soak", description="Load a cluster of real nodes for a long time.")
    add = parser.add_argument
    add("--duration-s", type=positive_seconds, default=600.0, metavar="S", help="the duration (default 600)")
    add(
        "--nodes",
        type=bounded_int(2, 50),
        default=5,
        metavar="N",
        help="the number of nodes, 2 to 50 (default 5)",
    )
    add("--json", action="store_true", help="print the figures as one JSON object")
    args = parser.parse_args(argv)
    return SoakOptions(args.duration_s, args.nodes, args.json)


class SoakNode:
    """A node's process, started on construction. Its shell reads a pipe, through which its state is set."""

    def __init__(self, directory: Path, port: int, state: int, join: str) -> None:
        self.address = f"{HOST}:{port}"
        self.state = state
        self.report = SoakNodeReport(self.address)
        self._port = port
        self._log = directory / f"{port}.jsonl"
        self._stderr = directory / f"{port}.stderr"
        options = ["--state", str(state), "--log-file", str(self._log)]
        options += ["--set", f"gossip.interval_s={_INTERVAL_S}", "--set", f"node.data_dir={directory}"]
        command = node_command(self.address, join, options=options, shell=True)
        self.process = launch(
            command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=self._stderr
        )
        assert self.process.stdin is not None
        self._shell = self.process.stdin

    def is_up(self) -> bool:
        """Return whether the node is running. If it is not, record its exit status in the report."""
        self.report.ended_early = self.process.poll()
        return self.report.ended_early is None

    def set_state(self, digit: int) -> None:
        """Type a new state into the node's shell, without waiting for it to take effect."""
        self.state = digit
        with suppress(OSError):  # the node has exited, which is_up() reports
            self._shell.write(b"%d\n" % digit)

    def sample_resources(self) -> ResourceLevel | None:
        """Return the node's RSS and number of open file descriptors, or None if it has exited."""
        usage = read_usage(self.process.pid)
        with suppress(OSError):
            if usage is not None:
                return ResourceLevel(usage.rss_bytes, len(os.listdir(f"/proc/{self.process.pid}/fd")))
        return None

    def find_table_error(self, wanted: Mapping[str, int]) -> str | None:
        """Pull the node's table and compare it with `wanted`, the state by address.

        Return None if they match, otherwise a description of the difference or of the failure.
        """
        if not self.is_up():
            return last_line(self._stderr.read_bytes()) or "the node has exited"
        pulled = send_request(Address(HOST, self._port), b"", b"", PullSettings(), _PULL_TIMEOUT_S, None)
        if isinstance(pulled, RequestFailure):
            return f"cannot pull its table ({pulled.reason})"
        decoded = decode_reply(pulled, frozenset(), DECODE_RULES, len(pulled.data))
        return describe_difference({str(entry.address): entry.state for entry in decoded.entries}, wanted)

    def stop(self) -> None:
        """Wait for the node to exit after the caller's SIGTERM, then count its log's events in the report.

        An unreadable log line counts as an error.
        """
        self.report.exit_status = wait_or_kill(self.process, _STOP_TIMEOUT_S)
        with self._log.open("ab+") as log:  # creates the file if the node exited before logging
            log.seek(0)
            for line in log:
                try:
                    event = json.loads(line)
                    self.report.events[event["level"], event["event"]] += int(event.get("repeated", 1))
                except ValueError, KeyError, TypeError:
                    self.report.events["error", "unreadable_line"] += 1

    def kill(self) -> None:
        """Kill the node if it is still running, and close its input."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        with suppress(OSError):
            self._shell.close()


def describe_difference(table: Mapping[str, int], wanted: Mapping[str, int]) -> str | None:
    """Describe how `table` differs from `wanted` (both map address to state); None if they are equal."""
    problems = [f"lacks {address}" for address in sorted(wanted.keys() - table.keys())]
    problems += [
        f"lists {address}, which isn't one of these nodes" for address in sorted(table.keys() - wanted)
    ]
    problems += [
        f"has state {table[address]} for {address}, which was set to {state}"
        for address, state in sorted(wanted.items())
        if table.get(address, state) != state
    ]
    return f"its table {'; '.join(problems)}" if problems else None


class Soak:
    """Drives the phases of a soak test on nodes that have already been started."""

    def __init__(self, options: SoakOptions, nodes: Sequence[SoakNode], interrupted: Event) -> None:
        self._options = options
        self._nodes = nodes
        self._interrupted = interrupted
        self._rng = Random()
        self._next_to_change = cycle(nodes)
        self._change_due = 0.0
        self._loads = 0
        self._changes = 0

    def run(self) -> SoakVerdict:
        """Alternate load and idle phases until time is up, a node exits or the user interrupts.

        Then stop the nodes and return the verdict. Raise TargetError if the cluster does not converge at the
        start.
        """
        for node, error in self._wait_for_convergence(_START_TIMEOUT_S, self._interrupted.is_set).items():
            raise TargetError(f"the cluster did not converge: {node.address}: {error}")
        reports = [node.report for node in self._nodes]
        began = monotonic()
        self._run_idle_phase()
        while not self._is_over() and (
            self._loads < _LOADS_MIN or monotonic() < began + self._options.duration_s
        ):
            self._run_loads()
            self._run_idle_phase()
            print_note(
                f"{monotonic() - began:4.0f} s: {sum(report.pulls for report in reports):,} pulls answered, "
                f"{sum(report.lost.total() for report in reports):,} failed; {self._changes} state changes"
            )
        if self._are_up():
            for node, error in self._wait_for_convergence(_CONVERGE_TIMEOUT_S).items():
                node.report.table_error = error
        elapsed_s = monotonic() - began
        for node in self._nodes:
            node.process.terminate()
        for node in self._nodes:
            node.stop()
        return SoakVerdict(reports, self._loads, self._changes, elapsed_s, self._interrupted.is_set())

    def _is_over(self) -> bool:
        """Return whether the test must end early, because a node has exited or the user interrupted."""
        return not self._are_up() or self._interrupted.is_set()

    def _are_up(self) -> bool:
        """Return whether all nodes are running."""
        are_up = [node.is_up() for node in self._nodes]  # no short circuit: each call records an exit status
        return all(are_up)

    def _wait_for_convergence(
        self, within_s: float, is_over: Callable[[], bool] = lambda: False
    ) -> dict[SoakNode, str]:
        """Wait until every node lists all nodes with their latest states, and return an empty dict.

        On timeout, if a node exits or if `is_over`, return the error of each node whose table is wrong.
        """
        deadline = monotonic() + within_s
        wanted = {node.address: node.state for node in self._nodes}
        while errors := {
            node: error for node in self._nodes if (error := node.find_table_error(wanted)) is not None
        }:
            if monotonic() > deadline or is_over() or not self._are_up():
                return errors
            gevent.sleep(_TICK_S)
        return {}

    def _ticks(self, for_s: float) -> Iterator[float]:
        """Yield the time at each tick, for `for_s` or until the test is over. Change states meanwhile."""
        ends = monotonic() + for_s
        while not self._is_over() and (now := monotonic()) < ends:
            if now >= self._change_due:
                node = next(self._next_to_change)
                node.set_state((node.state + self._rng.randint(1, 9)) % 10)
                self._changes += 1
                self._change_due = now + _CHANGE_EVERY_S
            yield now
            self._interrupted.wait(_TICK_S)

    def _run_idle_phase(self) -> None:
        """Run an idle phase, and record each node's median resource use during its second half."""
        idle_s = self._options.phase_s(*_IDLE_PHASE_S)
        settled = monotonic() + idle_s / 2
        samples: dict[SoakNode, list[ResourceLevel]] = {node: [] for node in self._nodes}
        for now in chain(self._ticks(idle_s), [settled]):  # a busy host may miss every later tick
            if now < settled:
                continue
            for node, levels in samples.items():
                if (level := node.sample_resources()) is not None:
                    levels.append(level)
        for node, levels in samples.items():
            if levels:
                node.report.levels.append(ResourceLevel(*map(median, zip(*levels, strict=True))))

    def _run_loads(self) -> None:
        """Run a load phase: one `gossipd.py load` per node, in parallel. Add the results to the reports."""
        burst_s = self._options.phase_s(*_LOAD_PHASE_S)
        loads: dict[SoakNode, subprocess.Popen[bytes]] = {}
        try:
            for node in self._nodes:
                loads[node] = _start_load(node, burst_s)
            for _ in self._ticks(burst_s + _LOAD_EXTRA_S):
                if all(load.poll() is not None for load in loads.values()):
                    break
            for load in loads.values():
                if load.poll() is None:  # SIGINT yields a partial report; a load that hangs is killed
                    load.send_signal(signal.SIGINT if self._is_over() else signal.SIGKILL)
            self._loads += 1
            for node, load in loads.items():
                problem = _collect_load_report(node.report, load)
                if problem and not self._is_over():  # a load interrupted while starting has no report
                    node.report.problems.append(problem)
        finally:
            for load in loads.values():
                if load.poll() is None:
                    load.kill()
                    load.wait()


def _start_load(node: SoakNode, burst_s: float) -> subprocess.Popen[bytes]:
    """Start `gossipd.py load` with the mixed clients against a node. Ctrl-C does not reach it.

    The load is a number of pulls, because a duration would end the last pulls before their timeout.
    """
    arguments = ["--mix", _MIX, "--clients", str(_CLIENTS), "--rate", str(_RATE)]
    arguments += ["--processes", "1"]  # enough for this rate, and each node has a load of its own
    arguments += ["--pulls", str(round(_RATE * burst_s)), "--timeout-s", str(_PULL_TIMEOUT_S)]
    command = gossipd_command("load", node.address, *arguments, "--json")
    return launch(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def _collect_load_report(report: SoakNodeReport, load: subprocess.Popen[bytes]) -> str | None:
    """Wait for a load process and add its JSON output to `report`. Return None, or why that failed."""
    try:
        out, err = load.communicate(timeout=_LOAD_EXTRA_S)
    except subprocess.TimeoutExpired:
        return "the load test timed out"
    try:
        report.add_load_report(json.loads(out))
    except ValueError:
        return last_line(err) or f"the load test exited with status {load.returncode}"
    return None


def main(argv: Sequence[str]) -> int:
    """Run the soak test and return the exit status. The nodes' logs are kept if there are failures."""
    options = parse_options(argv)
    if read_usage(os.getpid()) is None:
        return _fail("the soak test reads memory from /proc; run it on Linux")
    interrupted = Event()
    handlers = catch_stop_signals(interrupted)
    directory = Path(tempfile.mkdtemp(prefix="gossipd-soak-"))
    nodes: list[SoakNode] = []
    try:
        for number, port in enumerate(free_ports(options.nodes)):
            nodes.append(SoakNode(directory, port, state=number % 10, join=nodes[0].address if nodes else ""))
        print_note("nodes: " + ", ".join(f"{node.address} (pid {node.process.pid})" for node in nodes))
        verdict = Soak(options, nodes, interrupted).run()
    except TargetError as error:
        shutil.rmtree(directory)
        return _fail("interrupted before the first load test" if interrupted.is_set() else str(error))
    finally:
        for node in nodes:
            node.kill()
        for handler in handlers:
            handler.cancel()
    if verdict.failures:
        print_note(f"logs: {directory}")
    else:
        shutil.rmtree(directory)
    print_lines([json.dumps(verdict.as_json())] if options.as_json else verdict.as_lines())
    return 0 if verdict.has_passed else 1


def _fail(line: str) -> int:
    """Print an error and return exit status 1."""
    print_error(line)
    return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
