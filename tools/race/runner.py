"""Compare gossipd with other membership programs: `python -m tools.race.runner [--write FILE]`.

The others are kinship, a library in Python and Rust, and Serf, if it is installed. gossipd is also compared
with its baseline, an earlier release. All run as real processes on loopback with default settings. Timings
come from the logs, so observing costs little.
With `--write`, tables for users replace the text between `<!-- race -->` and `<!-- end of race -->` in FILE.
If FILE is docs/PERFORMANCE.md, the summary in README.md is rewritten from the same run.
"""

import argparse
import os
import pty
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from io import RawIOBase
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from select import select
from statistics import fmean
from time import monotonic, sleep, time

from gossip.client.subprocesses import last_line
from gossip.common.util import terminal
from gossip.lab.load.target import HOST, free_ports
from gossip.lab.load.usage import ProcessUsage, read_usage
from tools import doc_tables
from tools.launcher import BASELINE_VERSION, launch, unpack_baseline, write_credentials
from tools.observations import LISTENING_EVENT, STATE_EVENT, Observation
from tools.race.systems import (
    DEAD_EVENTS,
    KINSHIP_PYTHON,
    MODES,
    SUSPECT_EVENTS,
    RaceError,
    SystemUnderTest,
    alive_to_all_since,
    baseline_system,
    gossipd_system,
    kinship_system,
    observed_by_all_at,
    run_by_socket,
    serf_system,
)
from tools.race.table import (
    Measurements,
    RaceResult,
    format_manual_tables,
    format_report,
    format_summary,
    publish,
)

_WAIT_S = 90.0
_POLL_S = 0.05  # also the timing error for logs without exact timestamps
_SETTLE_S = 10.0
_STARTS = 3  # with a secret, one cluster may take three times as long to form as the next
_MASS_FAILURES = 3  # of each kind; the time for frozen nodes varies widely
_MASS_START_S = 50.0
_MASS_START_POLL_S = 0.5
_MASS_START_TIMEOUT_S = 1200.0
# During overload, each node runs in one of _PARTS turns.
_OVERLOAD_S = 20.0
_PARTS = 10
_TURN_S = 0.2
# Lets this process keep starting nodes on a saturated host.
_LOW_PRIORITY = ("nice", "-n", "5")


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, print its table and return the exit status."""
    args = _parse_arguments(argv)
    began = monotonic()
    try:
        with tempfile.TemporaryDirectory(prefix="gossipd-race-") as directory:
            results = list(_measure(args, Path(directory)))
    except (RaceError, OSError, subprocess.CalledProcessError) as error:
        terminal.print_note(f"race: {error}")
        return 1
    terminal.print_lines(
        [doc_tables.describe_run(monotonic() - began), "", format_report(results, args.start)]
    )
    if args.write is not None:
        text = f"{doc_tables.describe_host()}\n\n{format_manual_tables(results, args.start)}"
        publish(args.write, text, format_summary(results))
    return 0


def _parse_arguments(argv: Sequence[str]) -> argparse.Namespace:
    """Parse and validate the command line, or exit with status 2."""
    parser = argparse.ArgumentParser(prog="python -m tools.race.runner", description=__doc__)
    add = parser.add_argument
    sizes = "the sizes of gossipd's clusters; all others have the first (default 20 100)"
    add("--nodes", type=int, nargs="+", default=[20, 100], metavar="N", help=sizes)
    add("--changes", type=int, default=10, metavar="N", help="changes of state (default 10)")
    add("--deaths", type=int, default=3, metavar="N", help="failures of each kind (default 3)")
    add("--rest-s", type=float, default=20.0, metavar="S", help="idle time (default 20)")
    start = "how many nodes start within 50 s; they need 50 MiB each, and several minutes for each system"
    add("--start", type=int, default=200, metavar="N", help=f"{start}; 0 leaves that out (default 200)")
    add("--keep-logs", type=Path, metavar="DIR", help="copy each mass start's logs to a new directory in DIR")
    only = parser.add_mutually_exclusive_group().add_argument
    only("--only-mass-start", action="store_true", help="measure only the mass start, and only of gossipd")
    detection = f"compare only with gossipd {BASELINE_VERSION}, in the first size, without a mass start"
    only("--only-detection", action="store_true", help=detection)
    modes = f"how gossipd's nodes authenticate: {', '.join(MODES)} (default all); CPU ratios need plaintext"
    add("--modes", nargs="+", choices=MODES, default=[*MODES], metavar="MODE", help=modes)
    doc_tables.add_write_option(parser, "race")
    args = parser.parse_args(argv)
    if min(args.nodes) < 2 * args.deaths + 2:
        parser.error(f"--nodes is at least {2 * args.deaths + 2}, because two must survive all --deaths")
    if args.start and args.start < 2:
        parser.error("--start is 0 or at least 2")
    if args.only_detection and set(args.modes) == {"passes"}:
        parser.error("--only-detection needs another mode; passes are measured only in the mass start")
    if not args.start and (args.only_mass_start or set(args.modes) == {"passes"}):
        parser.error("--start 0 leaves nothing to measure; passes are measured only in the mass start")
    args.modes = [mode for mode in MODES if mode in args.modes]
    if args.write is not None and (args.only_mass_start or args.only_detection or args.modes != [*MODES]):
        parser.error("--write needs a whole run: leave out --only-mass-start, --only-detection and --modes")
    return args


def _measure(args: argparse.Namespace, directory: Path) -> Iterator[RaceResult]:
    """Yield the results that the command line asks for. `directory` is for temporary files."""
    if args.only_mass_start:
        return _measure_mass_starts(args, directory)
    if args.only_detection:
        return _measure_detection(args, directory)
    return _measure_systems(args, directory)


def _measure_detection(args: argparse.Namespace, directory: Path) -> Iterator[RaceResult]:
    """Yield the lifecycle of gossipd and of its baseline, which includes failure detection."""
    options = write_credentials(directory)
    program = unpack_baseline(directory)
    size = args.nodes[0]
    for mode in args.modes:
        if mode != "passes":
            for system in gossipd_system(mode, options[mode]), baseline_system(program, mode, options[mode]):
                yield RaceResult(system, size, _run_lifecycle(system, size, args))


def _measure_mass_starts(args: argparse.Namespace, directory: Path) -> Iterator[RaceResult]:
    """Yield gossipd's mass start in each of the chosen modes. Credentials are written to `directory`."""
    options = write_credentials(directory)
    for mode in args.modes:
        system = gossipd_system(mode, options[mode])
        yield RaceResult(system, args.start, _run_mass_start(system, args))


def _measure_systems(args: argparse.Namespace, directory: Path) -> Iterator[RaceResult]:
    """Yield the results of each system and cluster size in turn. `directory` is for temporary files."""
    options = write_credentials(directory)
    program = unpack_baseline(directory)
    first, *others = args.nodes
    serf = serf_system()
    rivals = [kinship_system(KINSHIP_PYTHON), *([serf] if serf else [])]
    if serf is None:
        terminal.print_note("race: `serf` is not installed, so it has no column")
    for mode in args.modes:
        system = gossipd_system(mode, options[mode])
        if mode != "passes":
            # The versions run back to back, because the host's speed varies.
            baseline = baseline_system(program, mode, options[mode])
            released = RaceResult(baseline, first, _run_lifecycle(baseline, first, args))
            yield _run_all_scenarios(system, first, args)
            yield released
        elif args.start:
            yield RaceResult(system, first, _run_mass_start(system, args))
    for system in rivals:
        yield _run_all_scenarios(system, first, args)
    for size in others:
        system = gossipd_system(args.modes[0], options[args.modes[0]])
        yield RaceResult(system, size, _run_lifecycle(system, size, args))


def _run_all_scenarios(system: SystemUnderTest, size: int, args: argparse.Namespace) -> RaceResult:
    """Measure a system's lifecycle, mass failures and liars with `size` nodes, its shell and mass start."""
    measurements = dict(_run_lifecycle(system, size, args))
    for key, signum in (("half_killed", signal.SIGKILL), ("half_stopped", signal.SIGSTOP)):
        terminal.print_note(f"race: {system.name}, {signum.name} to half of {size} nodes ...")
        trials = [
            measure_mass_failure(system, size, signum, args.rest_s, Random()) for _ in range(_MASS_FAILURES)
        ]
        measurements[key] = [dead_s for dead_s, _ in trials]
        measurements["mistakes"] = [sum(measurements["mistakes"]) + sum(mistakes for _, mistakes in trials)]
    if system.can_lie:
        terminal.print_note(f"race: {system.name}, a liar among {size} nodes ...")
        measurements["lied"] = [measure_liar(system, size, Random()) for _ in range(args.deaths)]
    if system.shell_command is not None:
        measurements["shell_rss_mib"] = [measure_shell_memory(system.shell_command) / 2**20]
    if args.start:
        measurements |= _run_mass_start(system, args)
    return RaceResult(system, size, measurements)


def _run_lifecycle(system: SystemUnderTest, size: int, args: argparse.Namespace) -> Measurements:
    """Print a progress note, and run `measure_lifecycle` as the command line says."""
    terminal.print_note(f"race: {system.name}, {size} nodes ...")
    return measure_lifecycle(system, size, args.changes, args.deaths, args.rest_s, Random())


def _run_mass_start(system: SystemUnderTest, args: argparse.Namespace) -> Measurements:
    """Print a progress note, and run `measure_mass_start` as the command line says."""
    terminal.print_note(f"race: {system.name}, {args.start} nodes start within {_MASS_START_S:.0f} s ...")
    logs = None
    if args.keep_logs is not None:
        args.keep_logs.mkdir(parents=True, exist_ok=True)
        logs = Path(tempfile.mkdtemp(prefix="mass-start-", dir=args.keep_logs))
        terminal.print_note(f"race: its logs go to {logs}")
    return measure_mass_start(system, args.start, logs)


# The scenarios.


def measure_lifecycle(
    system: SystemUnderTest, size: int, changes: int, deaths: int, rest_s: float, rng: Random
) -> Measurements:
    """Start a cluster and measure its convergence, idle cost, update latency and failure detection.

    The start is repeated with fresh clusters. The last one gets `changes` state changes, then `deaths` nodes
    are killed and as many frozen. The result's keys are those of the rows in `tools.race.table`.
    """
    starts = []
    for _ in range(_STARTS - 1):
        with temporary_cluster(system, size) as (cluster, addresses):
            starts.append(_form_cluster(cluster, addresses))
    with temporary_cluster(system, size) as (cluster, addresses):
        starts.append(_form_cluster(cluster, addresses))
        sleep(_SETTLE_S)
        cpu, wake_ups, rss_bytes = _measure_idle(cluster, rest_s)
        changes_s = [_time_state_change(cluster, nth, rng) for nth in range(changes)]
        killed = [_time_failure_detection(cluster, signal.SIGKILL, rng) for _ in range(deaths)]
        stopped = [_time_failure_detection(cluster, signal.SIGSTOP, rng) for _ in range(deaths)]
        return {
            "joined": [joined_s for joined_s, _ in starts],
            "changed": changes_s,
            "suspected": [suspected_s for suspected_s, _ in killed if system.logs_suspicions],
            "killed": [dead_s for _, dead_s in killed],
            "stopped": [dead_s for _, dead_s in stopped],
            "cpu": [cpu],
            "wake_ups": [wake_ups],
            "rss_mib": [rss_bytes / 2**20],
            "start_cpu": [cpu_s for _, cpu_s in starts],
            "disk_mb": [system.disk_bytes / 1e6] if system.disk_bytes else [],
            "mistakes": [cluster.count_false_positives()],
        }


def measure_mass_failure(
    system: SystemUnderTest, size: int, signum: signal.Signals, rest_s: float, rng: Random
) -> tuple[float, int]:
    """Start a cluster, let it settle, and send `signum` to half of its nodes at once.

    Return the seconds until all others have declared all of those nodes dead, and the number of false deaths.
    """
    with temporary_cluster(system, size) as (cluster, addresses):
        _form_cluster(cluster, addresses)
        sleep(_SETTLE_S + rest_s)
        _, dead_s = _time_failure_detection(cluster, signum, rng, victims=size // 2)
        return dead_s, cluster.count_false_positives()


def measure_liar(system: SystemUnderTest, size: int, rng: Random) -> float:
    """Start a cluster, let it settle, and make a random node lie.

    Return the seconds until all others have blacklisted that node. Infinity means a timeout.
    """
    with temporary_cluster(system, size) as (cluster, addresses):
        _form_cluster(cluster, addresses)
        sleep(_SETTLE_S * (1 + rng.random()))  # so that the lie begins at any point between two pulls
        liar = rng.choice(addresses)
        others = cluster.nodes.keys() - {liar}
        observations = cluster.observations[liar]
        since = time()
        cluster.start_lying(liar)
        return cluster.wait(lambda: observed_by_all_at(observations, others, DEAD_EVENTS, since)) - since


def measure_shell_memory(command: Callable[[str, Path], Sequence[str]]) -> int:
    """Return the RSS in bytes of a single idle node whose interactive shell is open on a pseudo-terminal."""
    address = f"{HOST}:{free_ports(1)[0]}"
    controller, tty_fd = pty.openpty()
    with (
        open(controller, "rb", buffering=0) as screen_output,
        open(tty_fd, "r+b", buffering=0) as tty,
        tempfile.TemporaryDirectory(prefix="gossipd-race-") as directory,
        launch(
            command(address, Path(directory, "control.sock")),
            stdin=tty,
            stdout=tty,
            stderr=tty,
            env={**os.environ, "TERM": "xterm", "HOME": directory},
        ) as node,
    ):
        try:
            _wait_for_prompt(screen_output, f"{address}>".encode())
            _discard_output(screen_output, _SETTLE_S)
            usage = read_usage(node.pid)
        finally:
            node.kill()
    if usage is None:
        raise RaceError("the node with a shell ended before its memory was measured")
    return usage.rss_bytes


def _wait_for_prompt(output: RawIOBase, prompt: bytes) -> None:
    """Read the terminal until `prompt` appears. Raise RaceError on timeout."""
    printed = b""
    deadline = monotonic() + _WAIT_S
    while prompt not in printed:
        if not select([output], [], [], max(0.0, deadline - monotonic()))[0]:
            raise RaceError(f"the shell showed no prompt within {_WAIT_S:.0f} s: {last_line(printed)}")
        printed += output.read(4096) or b""


def _discard_output(output: RawIOBase, duration_s: float) -> None:
    """Keep reading for a while, because a node blocks when its terminal is full."""
    deadline = monotonic() + duration_s
    while (left_s := deadline - monotonic()) > 0:
        if select([output], [], [], left_s)[0]:
            output.read(4096)


def measure_mass_start(system: SystemUnderTest, size: int, keep_logs_in: Path | None = None) -> Measurements:
    """Start `size` nodes within 50 seconds, which saturates the host, and measure convergence and CPU time.

    Then starve all nodes of CPU for a while, and measure how long they take to converge again. The logs
    of both phases are copied to the directory `keep_logs_in`, even if the run fails.
    """
    with temporary_cluster(system, size, keep_logs_in) as (cluster, addresses):
        began = monotonic()
        for nth, address in enumerate(addresses):
            sleep(max(0.0, began + nth * _MASS_START_S / size - monotonic()))
            cluster.start(address, addresses[0], wrapper=_LOW_PRIORITY, options=system.mass_start_options)
        started = time()
        joined_s = cluster.wait(cluster.converged_since, _MASS_START_TIMEOUT_S, _MASS_START_POLL_S) - started
        cpu_s = cluster.total_cpu_s()
        mistakes = cluster.count_false_positives()
        requests = cluster.answered_requests + cluster.failed_requests
        failed = [cluster.failed_requests / requests] if requests else []
        ended = _simulate_overload(cluster)
        sleep(_SETTLE_S)  # a starved node may be declared dead only now
        recovered_s = cluster.wait(cluster.converged_since, every_s=_MASS_START_POLL_S) - ended
        return {
            "crowd_joined": [max(0.0, joined_s)],
            "crowd_cpu": [cpu_s],
            "crowd_failed": failed,
            "recovered": [max(0.0, recovered_s)],
            "crowd_mistakes": [mistakes],
        }


def _simulate_overload(cluster: RaceCluster) -> float:
    """Let each node run only a tenth of the time for a while. Return the Unix time when that ended."""
    nodes = [*cluster.nodes.values()]
    began = monotonic()

    def signal_all(some: Sequence[subprocess.Popen[bytes]], number: signal.Signals) -> None:
        for node in some:
            node.send_signal(number)

    signal_all(nodes, signal.SIGSTOP)
    for turn in count():
        if monotonic() - began > _OVERLOAD_S:
            break
        part = nodes[turn % _PARTS :: _PARTS]
        signal_all(part, signal.SIGCONT)
        sleep(_TURN_S)
        signal_all(part, signal.SIGSTOP)
    signal_all(nodes, signal.SIGCONT)
    return time()


def _form_cluster(cluster: RaceCluster, addresses: Sequence[str]) -> tuple[float, float]:
    """Start the seed node, then all others at once, and wait until they converge.

    Return the seconds from the seed's start until then, and the CPU seconds that the seed took to start.
    """
    seed, *others = addresses
    cpu_s = 0.0
    began = time()
    for started in ([seed], others):
        for address in started:
            cluster.start(address, seed)
        if cluster.wait(cluster.all_listen_at) == inf:
            raise RaceError(f"not all nodes listened within {_WAIT_S:.0f} s")
        cpu_s = cpu_s or cluster.total_cpu_s()
    return cluster.wait(cluster.converged_since) - began, cpu_s


def _measure_idle(cluster: RaceCluster, rest_s: float) -> tuple[float, float, float]:
    """Return an idle node's mean share of a core, wake-ups per second, and RSS in bytes."""

    def usage() -> tuple[float, float, float]:
        used = cluster.usages()
        woken = fmean(_count_wake_ups(node.pid) for node in cluster.nodes.values())
        return fmean(each.cpu_s for each in used), woken, fmean(each.rss_bytes for each in used)

    began = monotonic()
    cpu_s, woken, _ = usage()
    sleep(rest_s)
    after_s, woken_after, rss_bytes = usage()
    took_s = monotonic() - began
    return (after_s - cpu_s) / took_s, (woken_after - woken) / took_s, rss_bytes


def _read_children_cpu_s(pid: int) -> float:
    """Return the CPU time of the children that a process has waited for, or 0 if the process has gone."""
    with suppress(OSError):
        fields = Path(f"/proc/{pid}/stat").read_text("utf-8").rpartition(")")[2].split()
        user, system = fields[13:15]  # cutime and cstime in proc(5)
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    return 0.0


def _count_wake_ups(pid: int) -> int:
    """Return the voluntary context switches of all threads of a process."""
    woken = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # the thread has just exited
            status = (thread / "status").read_text("utf-8")
            woken += int(status.partition("\nvoluntary_ctxt_switches:")[2].split()[0])
    return woken


def _time_state_change(cluster: RaceCluster, nth: int, rng: Random) -> float:
    """Make the `nth` state change, and return the seconds until all other nodes have logged it."""
    sleep(rng.random())  # so that no system's rounds are in step with the changes
    nodes = list(cluster.nodes)
    address = nodes[nth % len(nodes)]
    state = 1 + nth // len(nodes) % 9
    since = time()
    cluster.set_state(address, state)
    others = cluster.nodes.keys() - {address}
    observations = cluster.observations[address]
    return cluster.wait(lambda: observed_by_all_at(observations, others, [STATE_EVENT], since, state)) - since


def _time_failure_detection(
    cluster: RaceCluster, signum: signal.Signals, rng: Random, victims: int = 1
) -> tuple[float, float]:
    """Send `signum` to random nodes; return the seconds until all others suspect them, and declare them dead.

    The victims are then killed and removed from the cluster. Infinity means a timeout.
    """
    sleep(1 + rng.random())
    chosen = {address: cluster.nodes.pop(address) for address in rng.sample(list(cluster.nodes), victims)}
    since = time()

    def last_observed_at(events: Collection[str]) -> float:
        return max(
            observed_by_all_at(cluster.observations[address], cluster.nodes, events, since)
            for address in chosen
        )

    try:
        for victim in chosen.values():
            victim.send_signal(signum)
        dead_at = cluster.wait(lambda: last_observed_at(DEAD_EVENTS))
    finally:
        for victim in chosen.values():
            victim.kill()
            victim.wait()
    return last_observed_at(SUSPECT_EVENTS) - since, dead_at - since


class RaceCluster:
    """The running nodes of one system, and the observations parsed from their logs so far."""

    def __init__(self, system: SystemUnderTest, directory: Path) -> None:
        self._system = system
        self._directory = directory
        self._read_to: dict[str, int] = defaultdict(int)
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.observations: dict[str, list[Observation]] = defaultdict(list)  # by observed member
        # Only gossipd logs its requests.
        self.answered_requests = 0
        self.failed_requests = 0

    def start(
        self, address: str, seed: str, wrapper: Sequence[str] = (), options: Sequence[str] = ()
    ) -> None:
        """Start a node that joins `seed`. `wrapper` is a command prefix, such as `nice`."""
        command = (*wrapper, *self._system.command(address, seed, self._file(address, "sock")), *options)
        self.nodes[address] = launch(
            command, stdout=self._file(address, "log"), stderr=self._file(address, "err")
        )

    def wait(self, find: Callable[[], float], within_s: float = _WAIT_S, every_s: float = _POLL_S) -> float:
        """Read the logs until `find` returns a finite time, and return it; infinity after `within_s`."""
        deadline = monotonic() + within_s
        while True:
            self._read_logs()
            found = find()
            if found < inf or monotonic() >= deadline:
                return found
            sleep(every_s)

    def _read_logs(self) -> None:
        """Parse the new lines of every log into `observations`. Raise RaceError if a node has exited."""
        for address, node in self.nodes.items():
            if node.poll() is not None:
                reason = last_line(self._file(address, "err").read_bytes())
                raise RaceError(f"{self._system.name} at {address} ended: {reason}")
            path = self._file(address, "log")
            if path.stat().st_size > self._read_to[address]:
                with path.open("rb") as log:
                    log.seek(self._read_to[address])
                    complete_lines = log.read().rpartition(b"\n")[0]  # the last line may be unfinished
                if complete_lines:
                    self._read_to[address] += len(complete_lines) + 1
                    self.answered_requests += complete_lines.count(b'"event":"pull_finished"')
                    self.failed_requests += complete_lines.count(b'"event":"pull_failed"')
                    for observation in self._system.parse_log(address, complete_lines.split(b"\n"), time()):
                        self.observations[observation.member].append(observation)

    def all_listen_at(self) -> float:
        """Return when the last node began to listen, or infinity if one has not yet."""
        return max(
            observed_by_all_at(self.observations[each], [each], [LISTENING_EVENT]) for each in self.nodes
        )

    def converged_since(self) -> float:
        """Return since when every node has seen every other as alive, or infinity if that is not so now."""
        nodes = self.nodes.keys()
        return max(alive_to_all_since(self.observations[each], nodes - {each}) for each in nodes)

    def count_false_positives(self) -> int:
        """Return how often a node that is still running was declared dead."""
        return sum(
            observation.event in DEAD_EVENTS
            for address in self.nodes
            for observation in self.observations[address]
        )

    def set_state(self, address: str, state: int) -> None:
        self._system.set_state(address, self._file(address, "sock"), state)

    def start_lying(self, address: str) -> None:
        run_by_socket(self._file(address, "sock"), "Y")

    def usages(self) -> list[ProcessUsage]:
        """Return the resource usage of each running node."""
        return [usage for node in self.nodes.values() if (usage := read_usage(node.pid))]

    def total_cpu_s(self) -> float:
        """Return the CPU time of the running nodes, and of their finished children, such as the issuer."""
        children_s = sum(_read_children_cpu_s(node.pid) for node in self.nodes.values())
        return children_s + sum(used.cpu_s for used in self.usages())

    def _file(self, address: str, kind: str) -> Path:
        """Return the path of a node's file with the extension `kind`."""
        return self._directory / f"{address.replace(':', '_')}.{kind}"


@contextmanager
def temporary_cluster(
    system: SystemUnderTest, size: int, keep_logs_in: Path | None = None
) -> Iterator[tuple[RaceCluster, list[str]]]:
    """Yield an empty cluster and `size` free addresses for its nodes.

    When the block ends, kill all nodes, and copy their output to the directory `keep_logs_in`, if given.
    """
    with tempfile.TemporaryDirectory(prefix="gossipd-race-") as directory:
        cluster = RaceCluster(system, Path(directory))
        try:
            yield cluster, [f"{HOST}:{port}" for port in free_ports(size)]
        finally:
            for node in cluster.nodes.values():
                node.kill()
            for node in cluster.nodes.values():
                node.wait()
            if keep_logs_in is not None:
                for path in (*Path(directory).glob("*.log"), *Path(directory).glob("*.err")):
                    shutil.copy(path, keep_logs_in)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
