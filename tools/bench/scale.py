"""Time everything that users call, at the usual size and at ten times that: `python -m tools.bench.scale`.

One part of the size grows at a time. Nothing may then cost more than ten times as much, or hold the node's
event loop for much longer than a fixed piece of work takes. A cost is the CPU time of the node and, for a
program, of that program. Each request follows a change, so that no stored answer helps. A pause is the node's
CPU time between two DNS answers. Each round starts a new node of each size, because a node joins only once.
"""

import argparse
import json
import resource
import socket
import timeit
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise
from operator import itemgetter
from statistics import fmean, median
from time import process_time, sleep
from typing import NamedTuple

import dns.message

from gossip.common.util import terminal
from gossip.lab.load.target import HOST, synthetic_members
from gossip.lab.load.usage import read_cpu_s
from tools.bench.rows import (
    BenchRow,
    Verdict,
    alternate,
    format_misses,
    format_ms,
    format_table,
    row_with_baseline,
)
from tools.bench.scale_node import NAME, ScaleNode, Size, await_members, make_history, start_node

_FACTOR = 10
_GROWTH_MAX = 12.0  # linear work gives `_FACTOR`; the margin is for sorting and noise
# The aim is 100 ms on a 2 GHz Xeon, which this allows if the reference work takes 33 ms there. It is the
# largest whole number that fails each of the six pauses that took 101 to 150 ms on such a host.
_PAUSE_RATIO_MAX = 3.0
_PAUSE_FLOOR_SHARE = 0.5  # of the limit; a cheaper request is not repeated, as its cost bounds its pause
_REFERENCE_RECORDS = 10_000
_REFERENCE_REPEATS = 9
_ROUNDS = 3
_PASSES = 2  # over the requests to one node; the first also pays for the node's imports
_ROWS_SHOWN = 5
_TIMEOUT_S = 120.0
_QUERY_GAP_S = 0.004  # keeps the answers below the rate limit of UDP
_TICK_S = 0.01
_SETTLE_S = 1.2  # a node updates its alerts a second after a change
_PING = dns.message.make_query(f"{NAME}.node.gossip", "A").to_wire()

# A command that changes the node is followed by the one that undoes the change.
LINES = (
    *(
        f"{line}{option}"
        for line in (
            *("members", "members app=s1", "members --gone", "status", "services", "checks", "table", "?"),
            *("explain {member}", "explain {departed}", "explain {node}", "history", "history --all"),
            *("pull {member}", "disagree", "blacklist", "trace {member}", "set", "tags", "help"),
            "status --on *",
        )
        for option in ("", " --json")
    ),
    *("!", "watch", "join {member}", "+{member}", "state 3", "4", "drain", "undrain", "reload"),
    *("set log.level warning", "set log.level info", "event deploy", "ask --timeout 0.1 load"),
    *("adversary on", "adversary off", "Y", "N", "block 127.99.0.1:7000", "unblock 127.99.0.1:7000"),
)
_LAST_LINE = "retire app=*"  # once only, because it ends the history
_CONTROL_REQUESTS: tuple[Mapping[str, str], ...] = (
    {"do": "look"},
    {"do": "complete", "text": "explain host-"},
    {"do": "complete", "text": "set "},
)
_PROGRAMS = (
    "members --socket {socket}",
    "doctor --socket {socket}",
    "inventory --socket {socket}",
    "follow --socket {socket} --once --template nginx --service s1 --output -",
    "follow --socket {socket} --once --template hosts --output -",
    "roll --socket {socket} --dry-run app=s1 -- true",
    "--check-config --config {file}",
)
_PATHS = (
    *("/", "/metrics", "/healthz", "/readyz", "/members", "/sd?port_tag=http", "/sd?service=s0"),
    *("/page/machines", "/page/events", "/page/disagree"),
    *(f"/page/{page}?node={{node}}&of={{member}}" for page in ("story", "table")),
    *(f"/v1/catalog/{path}" for path in ("services", "service/s0", "nodes", "datacenters")),
    *("/v1/health/service/s0?passing", "/v1/health/state/any", "/v1/agent/self", "/v1/status/leader"),
)
_QUESTIONS = (
    *("A s0.service.gossip", "SRV s0.service.gossip", "A v.t0.gossip", "SRV _http._tcp.v.t0.gossip"),
    *(f"A {NAME}.node.gossip", "A 127-100-0-1-7000.addr.gossip"),
)


class Cost(NamedTuple):
    """The CPU time of an activity, and the longest that it held the node's event loop."""

    cpu_s: float
    pause_s: float


type _Actions = dict[str, Callable[[], object]]


class _NodeRun(NamedTuple):
    """The cost of each activity of one node by its label, and the CPU time of the reference work."""

    costs: Mapping[str, Cost]
    reference_s: float


def measure(
    parts: Sequence[str] = Size._fields, usual: Size | None = None, rounds: int = _ROUNDS
) -> list[BenchRow]:
    """Return the rows of the worst growth and the longest pauses, and all that may miss their target."""
    usual = usual or Size()
    sizes = [usual._replace(**{part: _FACTOR * getattr(usual, part)}) for part in parts]
    usual_runs, *large_runs = alternate(rounds, *(partial(_measure_node, size) for size in (usual, *sizes)))
    growths = []
    pauses = []
    for part, runs in zip(parts, large_runs, strict=True):
        count = getattr(usual, part)
        large = f"{part} = {_FACTOR * count:,}"
        for activity in runs[0].costs:
            growth = row_with_baseline(
                label=f"CPU time for {activity}, {large}",
                samples=[run.costs[activity].cpu_s for run in runs],
                baseline=[run.costs[activity].cpu_s for run in usual_runs],
                formatter=format_ms,
                baseline_name=f"with {count:,}",
                target=_GROWTH_MAX,
            )
            growths.append(growth)
            pause = row_with_baseline(
                label=f"pause during {activity}, {large}",
                samples=[run.costs[activity].pause_s for run in runs],
                baseline=[run.reference_s for run in runs],
                formatter=format_ms,
                baseline_name="for the reference work",
                target=_PAUSE_RATIO_MAX,
            )
            pauses.append(pause)
    return [*_list_worst(growths), *_list_worst(pauses)]


def _list_worst(rows: Iterable[BenchRow]) -> list[BenchRow]:
    ranked = sorted(rows, key=lambda row: row.ratio, reverse=True)
    return [row for rank, row in enumerate(ranked) if rank < _ROWS_SHOWN or row.verdict is not Verdict.MET]


def measure_reference_s() -> float:
    """Return the CPU seconds of the work with which pauses are compared.

    Like a node, it builds, sorts and encodes many small objects. It uses no code of gossipd, or a slower
    gossipd would raise its own limit. `timeit` turns off the garbage collector, whose cost would depend on
    what else this process holds. Any change to the work changes the meaning of `_PAUSE_RATIO_MAX`.
    """

    def work() -> None:
        rows = [
            {"name": f"host-{number}", "address": f"10.0.{number >> 8}.{number & 255}", "state": number % 10}
            for number in range(_REFERENCE_RECORDS)
        ]
        rows.sort(key=itemgetter("name"))
        json.loads(json.dumps(rows))

    return median(timeit.repeat(work, timer=process_time, repeat=_REFERENCE_REPEATS, number=1))


def _measure_node(size: Size) -> _NodeRun:
    """Start a node and measure each activity. Of several passes, the least disturbed one counts."""
    terminal.print_note(f"bench: {size} ...")
    reference_before_s = measure_reference_s()
    floor_s = _PAUSE_FLOOR_SHARE * _PAUSE_RATIO_MAX * reference_before_s
    with start_node(size) as (node, fleet_pid):
        joining = _measure_pause(node, partial(await_members, node))
        # A small cluster is mostly found before the first DNS answer, so count from the process's start.
        costs = {"the start and the join": joining._replace(cpu_s=read_cpu_s(node.pid))}
        costs["a mass departure"] = _measure_pause(node, partial(make_history, node, fleet_pid))
        requests, slow = _list_actions(node)
        passes = [
            {label: _measure_action(node, action, floor_s) for label, action in requests.items()}
            for _ in range(_PASSES)
        ]
        for label in requests:
            cpu_s = min(each[label].cpu_s for each in passes)
            costs[label] = Cost(cpu_s, min(each[label].pause_s for each in passes))
        costs |= {label: _measure_action(node, action, floor_s) for label, action in slow.items()}
        costs[f"`{_LAST_LINE}`"] = _measure_pause(node, partial(node.run_line, _LAST_LINE))
    return _NodeRun(costs, fmean([reference_before_s, measure_reference_s()]))


def _list_actions(node: ScaleNode) -> tuple[_Actions, _Actions]:
    """Return a function for each activity that can be repeated, by its label.

    The requests come first, and then the activities that are too slow for more than one pass.
    """
    entries = synthetic_members(node.size.members + node.size.history, 0)
    names = {
        "node": f"{HOST}:{node.port}",
        "member": entries[0].address,
        "departed": entries[-1].address,
        "socket": node.control,
        "file": node.settings_file,
    }

    def bind(texts: Iterable[str], label: str, call: Callable[[str], object]) -> _Actions:
        return {label.format(text): partial(call, text.format(**names)) for text in texts}

    requests = bind(LINES, "`{}`", node.run_line)
    requests |= bind(_PATHS, "{}", node.fetch)
    requests |= bind(_QUESTIONS, "DNS {}", node.resolve)
    for request in _CONTROL_REQUESTS:
        requests[f"the request `{' '.join(request.values())}`"] = partial(node.request, **request)
    slow = bind(_PROGRAMS, "`gossipd {}`", node.run_program)
    slow["the second after a change"] = partial(sleep, _SETTLE_S)
    return requests, slow


def _measure_action(node: ScaleNode, action: Callable[[], object], floor_s: float) -> Cost:
    """Run `action` alone for its cost and, from `floor_s` up, again among DNS queries for its pause."""
    node.change()
    node_began_s = _read_settled_cpu_s(node)
    programs_began_s = _read_programs_cpu_s()
    action()
    node_s = _read_settled_cpu_s(node) - node_began_s
    cpu_s = node_s + _read_programs_cpu_s() - programs_began_s
    if node_s < floor_s:
        return Cost(cpu_s, node_s)
    node.change()
    return Cost(cpu_s, _measure_pause(node, action).pause_s)


def _read_settled_cpu_s(node: ScaleNode) -> float:
    """Let the node fall asleep, and return its CPU time. The clock of a running process lags by a tick."""
    sleep(_TICK_S)
    return read_cpu_s(node.pid)


def _read_programs_cpu_s() -> float:
    """Return the CPU time of the child processes that have ended, with that of their own children."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _measure_pause(node: ScaleNode, action: Callable[[], object]) -> Cost:
    """Send DNS queries while `action` runs. The cost includes that of the answers."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock, ThreadPoolExecutor(1) as pool:
        sock.settimeout(_TIMEOUT_S)
        sock.connect((HOST, node.dns_port))

        def await_answer() -> float:
            sleep(_QUERY_GAP_S)
            sock.send(_PING)
            sock.recv(512)
            return read_cpu_s(node.pid)

        readings = [await_answer()]  # earlier work must have ended
        result = pool.submit(action)
        while not result.done():
            readings.append(await_answer())
        readings.append(await_answer())
        result.result()
    return Cost(readings[-1] - readings[0], max(after - before for before, after in pairwise(readings)))


def main() -> None:
    """Print the results and the missed targets."""
    parser = argparse.ArgumentParser(prog="python -m tools.bench.scale", description=__doc__)
    parser.add_argument("--only", action="append", choices=Size._fields, help="grow only this part")
    rows = measure(parser.parse_args().only or Size._fields)
    terminal.print_lines([format_table(rows), "", format_misses(rows)])


if __name__ == "__main__":
    main()
