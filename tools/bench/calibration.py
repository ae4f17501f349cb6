"""Compare the readings of `load` with a known truth: `python -m tools.bench.calibration`.

The truth is the delay, capacity or fault of `known_server.py`. Locust reads the same servers as a second
opinion: it runs the same clients, but has its own scheduling and statistics.
"""

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from statistics import fmean, quantiles
from typing import Any, NamedTuple

from gossip.client.subprocesses import GOSSIPD_SCRIPT, gossipd_command, last_line
from gossip.common.util.terminal import print_lines
from gossip.lab.load.target import HOST, free_ports
from tools.bench.known_server import CAPACITY, DELAYS_S, PAUSE_S, SLOW_CAPACITY, SLOW_S, USUAL_S
from tools.bench.rows import (
    BenchRow,
    Formatter,
    alternate,
    format_misses,
    format_ms,
    format_table,
    row_with_baseline,
)
from tools.bench.servers import BenchError, run_helper_process

_LOCUSTFILE = GOSSIPD_SCRIPT.parent / "gossip" / "lab" / "load" / "locustfile.py"
_ROUNDS = 3
_RATE = 200
_FEW_CLIENTS = 20  # the rate keeps about five busy
_MANY_CLIENTS = 10_000
_format_rate = "{:,.0f} per second".format

# The server's timer fires up to a millisecond late, and connecting takes time too. Both add to 20 ms.
_TOLERANCE = 0.1
# The last steps of a ramp are 11 % apart.
_RAMP_TOLERANCE = 0.11

# A server, a tool and its options, and the right exit status. The pausing server's p95 is 3/4 of a pause.
_VERDICTS = (
    ("slow", "load", "--rate 200 --clients 4 --duration-s 3 --expect rate>20", 1),
    ("slow", "load", "--clients 200 --duration-s 1 --timeout-s 3", 1),
    ("slow", "locust", "--users 200 --spawn-rate 200 --run-time 1 --timeout-s 3", 1),
    ("pausing", "load", f"--clients 4 --duration-s 5 --expect p95<{PAUSE_S / 2}s", 3),
    ("pausing", "load", f"--clients 4 --duration-s 5 --expect p95<{PAUSE_S}s", 0),
    ("tail", "load", "--clients 2 --duration-s 5 --expect p90<150ms", 0),
    ("tail", "locust", "--users 2 --spawn-rate 2 --run-time 3", 0),
)


class _Reading(NamedTuple):
    p50_s: float
    p99_s: float
    pulls_per_s: float


_TRUTH = _Reading(USUAL_S, SLOW_S, _FEW_CLIENTS / fmean(DELAYS_S))  # a closed loop's rate, by Little's law


def measure(for_s: int = 5, many_clients: int = _MANY_CLIENTS, rounds: int = _ROUNDS) -> list[BenchRow]:
    """Read the latency in an open and a closed loop, each for `for_s`. Raise BenchError without Locust."""
    if find_spec("locust") is None:
        raise BenchError("the calibration needs Locust; `make bench` installs it")
    with _run_known_server("delay") as address:
        with_few, with_many, closed_loop, locust = alternate(
            rounds,
            lambda: _read_with_load(address, for_s, f"--rate={_RATE}", f"--clients={_FEW_CLIENTS}"),
            lambda: _read_with_load(address, for_s, f"--rate={_RATE}", f"--clients={many_clients}"),
            lambda: _read_with_load(address, for_s, f"--clients={_FEW_CLIENTS}"),
            lambda: _read_with_locust(address, for_s),
        )
    rows = []
    for clients, readings in ((_FEW_CLIENTS, with_few), (many_clients, with_many)):
        rows += _compare_latencies(f"`load --rate {_RATE}` with {clients:,} clients", readings)
    for tool, readings in (("`load`", closed_loop), ("Locust", locust)):
        label = f"{tool} in a closed loop of {_FEW_CLIENTS} clients"
        rows += _compare_latencies(label, readings)
        rates = [each.pulls_per_s for each in readings]
        rows.append(_compare(f"rate read by {label}", rates, _TRUTH.pulls_per_s, _format_rate))
    return rows


def measure_ramp(step_s: float | None = None, behaviour: str = "capacity", rounds: int = _ROUNDS) -> BenchRow:
    """Compare the result of a ramp with the server's capacity."""
    steps = [f"--duration-s={step_s}"] if step_s else []
    with _run_known_server(behaviour) as address:
        found = [_run_load(address, "--ramp", *steps)["kept_up_with"] for _ in range(rounds)]
    return _compare(
        f"{behaviour} server read by `load --ramp`", found, CAPACITY, _format_rate, _RAMP_TOLERANCE
    )


def measure_faulty_servers(rounds: int = _ROUNDS) -> list[BenchRow]:
    """Compare rates and exit statuses with the truth, for servers that mislead a load tester."""
    rows = [measure_ramp(behaviour="capacity-and-tail", rounds=rounds)]
    for behaviour, truth in (("tail", 100.0), ("slow", SLOW_CAPACITY)):
        with _run_known_server(behaviour) as address:
            found = [_run_load(address, "--rate=100", "--duration-s=3")["pulls_per_s"] for _ in range(rounds)]
        rows.append(_compare(f"{behaviour} server read by `load --rate 100`", found, truth, _format_rate))
    for behaviour, tool, options, right in _VERDICTS:
        statuses = [_read_exit_status(behaviour, tool, options) for _ in range(rounds)]
        label = f"{behaviour} server judged by `{tool} {options}`"
        measured = f"status {', '.join(map(str, statuses))}"
        # One ratio for all rounds, because a median would forgive a wrong status now and then.
        share_right = statuses.count(right) / rounds
        rows.append(BenchRow(label, measured, f"{right} in truth", (share_right,), 0, "±"))
    return rows


def measure_all() -> list[BenchRow]:
    return [*measure(), measure_ramp(), *measure_faulty_servers()]


def _read_exit_status(behaviour: str, tool: str, options: str) -> int:
    """Run `load` or Locust against a new server, which has no backlog from an earlier round."""
    with _run_known_server(behaviour) as address:
        command = gossipd_command("load", address) if tool == "load" else _locust_command(address)
        return subprocess.run([*command, *options.split()], capture_output=True, check=False).returncode


def _compare_latencies(label: str, readings: Sequence[_Reading]) -> list[BenchRow]:
    return [
        _compare(f"p50 read by {label}", [each.p50_s for each in readings], _TRUTH.p50_s, format_ms),
        _compare(f"p99 read by {label}", [each.p99_s for each in readings], _TRUTH.p99_s, format_ms),
    ]


def _compare(
    label: str, found: Sequence[float], truth: float, formatter: Formatter, tolerance: float = _TOLERANCE
) -> BenchRow:
    return row_with_baseline(label, found, [truth] * len(found), formatter, "in truth", tolerance, sign="±")


@contextmanager
def _run_known_server(behaviour: str) -> Iterator[str]:
    (port,) = free_ports(1)
    with run_helper_process(sys.executable, "-m", "tools.bench.known_server", behaviour, str(port)):
        yield f"{HOST}:{port}"


def _read_with_load(address: str, for_s: int, *options: str) -> _Reading:
    report = _run_load(address, f"--duration-s={for_s}", "--warmup-s=0.5", *options)
    latency_ms = report["latency_ms"]
    return _Reading(latency_ms["p50"] / 1000, latency_ms["p99"] / 1000, report["pulls_per_s"])


def _locust_command(address: str) -> list[str]:
    return [sys.executable, "-m", "locust", f"--locustfile={_LOCUSTFILE}", f"--host={address}", "--headless"]


def _read_with_locust(address: str, for_s: int) -> _Reading:
    command = _locust_command(address)
    command += [f"--users={_FEW_CLIENTS}", f"--spawn-rate={_FEW_CLIENTS}", f"--run-time={for_s}"]
    (stats,) = _run_for_json(*command, "--only-summary", "--json")
    times_s = Counter({float(ms) / 1000: count for ms, count in stats["response_times"].items()})
    percentiles = quantiles(times_s.elements(), n=100)
    elapsed_s = stats["last_request_timestamp"] - stats["start_time"]
    pulls = stats["num_requests"] - _FEW_CLIENTS  # that time begins only when the first pulls end
    return _Reading(percentiles[49], percentiles[98], pulls / elapsed_s)


def _run_load(address: str, *options: str) -> Any:
    return _run_for_json(*gossipd_command("load", address, "--json", *options))


def _run_for_json(*command: str) -> Any:
    """Run a command and parse its standard output. Raise BenchError if it prints no report."""
    done = subprocess.run(command, capture_output=True, check=False)
    if not done.stdout:
        raise BenchError(last_line(done.stderr))
    return json.loads(done.stdout)


def main() -> None:
    rows = measure_all()
    print_lines([format_table(rows), "", format_misses(rows)])


if __name__ == "__main__":
    main()
