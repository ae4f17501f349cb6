"""Time everything that users call, at the usual size and at ten times that: `python -m tools.bench.scale`.

One part of the size grows at a time. Nothing may then cost more than ten times as much, or hold the node's
event loop for 100 ms. A cost is the CPU time of the node and, for a program, of that program. Each request
follows a change, so that no stored answer helps. A pause is the node's CPU time between two DNS answers.
"""

import argparse
import resource
import socket
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise
from time import sleep
from typing import NamedTuple

import dns.message

from gossip.common.util import terminal
from gossip.lab.load.target import HOST, synthetic_members
from gossip.lab.load.usage import read_cpu_s
from tools.bench.rows import BenchRow, format_misses, format_ms, format_table, row_with_baseline
from tools.bench.scale_node import NAME, ScaleNode, Size, await_members, make_history, start_node

_FACTOR = 10
_GROWTH_MAX = 12.0  # linear work gives `_FACTOR`; the margin is for sorting and noise
_PAUSE_MAX_S = 0.1  # absolute, as are the timeouts of DNS clients and peers
_PAUSE_FLOOR_S = 0.025  # a cheaper request is not repeated for its pause, which cannot exceed its cost
_ROUNDS = 3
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


def measure(parts: Iterable[str] = Size._fields, usual: Size | None = None) -> list[BenchRow]:
    """Return the rows of the worst growth and the longest pauses, and every row that misses its target."""
    usual = usual or Size()
    baseline = _measure_node(usual)
    growths = []
    pauses = []
    for part in parts:
        count = getattr(usual, part)
        large = f"{part} = {_FACTOR * count:,}"
        for activity, cost in _measure_node(usual._replace(**{part: _FACTOR * count})).items():
            label = f"CPU time for {activity}, {large}"
            before = [baseline[activity].cpu_s]
            growths.append(
                row_with_baseline(label, [cost.cpu_s], before, format_ms, f"with {count:,}", _GROWTH_MAX)
            )
            label = f"pause during {activity}, {large}"
            pauses.append(row_with_baseline(label, [cost.pause_s], [_PAUSE_MAX_S], format_ms, "allowed", 1))
    return [*_list_worst(growths), *_list_worst(pauses)]


def _list_worst(rows: Iterable[BenchRow]) -> list[BenchRow]:
    ranked = sorted(rows, key=lambda row: row.ratio, reverse=True)
    return [row for rank, row in enumerate(ranked) if rank < _ROWS_SHOWN or not row.is_met]


def _measure_node(size: Size) -> dict[str, Cost]:
    """Return the cost of each activity, by its label. Of several rounds, the least disturbed one counts."""
    terminal.print_note(f"bench: {size} ...")
    with start_node(size) as (node, fleet_pid):
        joining = _measure_pause(node, partial(await_members, node))
        # A small cluster is mostly found before the first DNS answer, so count from the process's start.
        costs = {"the start and the join": joining._replace(cpu_s=read_cpu_s(node.pid))}
        costs["a mass departure"] = _measure_pause(node, partial(make_history, node, fleet_pid))
        actions = _list_actions(node)
        rounds = [
            {label: _measure_action(node, action) for label, action in actions.items()}
            for _ in range(_ROUNDS)
        ]
        for label in actions:
            cpu_s = min(each[label].cpu_s for each in rounds)
            costs[label] = Cost(cpu_s, min(each[label].pause_s for each in rounds))
        costs[f"`{_LAST_LINE}`"] = _measure_pause(node, partial(node.run_line, _LAST_LINE))
    return costs


def _list_actions(node: ScaleNode) -> dict[str, Callable[[], object]]:
    """Return a function for each activity that can be repeated, by its label."""
    entries = synthetic_members(node.size.members + node.size.history, 0)
    names = {
        "node": f"{HOST}:{node.port}",
        "member": entries[0].address,
        "departed": entries[-1].address,
        "socket": node.control,
        "file": node.settings_file,
    }
    actions: dict[str, Callable[[], object]] = {"the second after a change": partial(sleep, _SETTLE_S)}
    for texts, label, call in (
        (LINES, "`{}`", node.run_line),
        (_PROGRAMS, "`gossipd {}`", node.run_program),
        (_PATHS, "{}", node.fetch),
        (_QUESTIONS, "DNS {}", node.resolve),
    ):
        actions |= {label.format(text): partial(call, text.format(**names)) for text in texts}
    for request in _CONTROL_REQUESTS:
        actions[f"the request `{' '.join(request.values())}`"] = partial(node.request, **request)
    return actions


def _measure_action(node: ScaleNode, action: Callable[[], object]) -> Cost:
    """Run `action` alone for its cost and, if that is high, again among DNS queries for its pause."""
    node.change()
    node_began_s = _read_settled_cpu_s(node)
    programs_began_s = _read_programs_cpu_s()
    action()
    node_s = _read_settled_cpu_s(node) - node_began_s
    cpu_s = node_s + _read_programs_cpu_s() - programs_began_s
    if node_s < _PAUSE_FLOOR_S:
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
    terminal.print_lines([format_table(rows), "", format_misses(rows).partition(":")[0]])


if __name__ == "__main__":
    main()
