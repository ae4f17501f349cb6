"""The locustfile with a target that sometimes fails, and with invalid arguments."""

import csv
import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from gossip.common.config.secret_file import format_secrets, generate_secret
from tests.e2e.lab.load.test_load import TABLE, TableServer, certificate_options
from tests.support.peers import FakePeer
from tests.support.plugins.missing_packages import require_module
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, ROOT, HeadlessNode, free_ports

require_module("locust")

# Runs Locust with short reporting intervals, so that its files are up to date.
QUICK = """
from locust import main, runners, stats
runners.WORKER_REPORT_INTERVAL = stats.CSV_STATS_INTERVAL_SEC = 0.2
stats.CSV_STATS_FLUSH_INTERVAL_SEC = 0
main.main()
"""
HEADLESS = ("--headless", "--only-summary", "--json", "--spawn-rate", "100")


@contextmanager
def locust(home: Path, *args: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run Locust in the project's root, where it finds the locustfile through pyproject.toml."""
    with (home / "out").open("wb") as out, (home / "err").open("wb") as err:
        command = [sys.executable, "-c", QUICK, *args]
        process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=out, stderr=err)
        try:
            yield process
        finally:
            process.kill()
            process.wait()


def measure(
    home: Path, target: str, callers: Callable[[], float], *args: str
) -> tuple[int, list[dict[str, Any]]]:
    """Load a node until `callers()` exceeds 500. Return Locust's exit status and statistics."""
    with locust(home, *HEADLESS, "--host", target, *args) as process:
        err = home / "err"
        wait_until(lambda: callers() > 500 and "All users spawned" in err.read_text(), err.read_text)
        process.terminate()
        return process.wait(DEADLINE_S), json.loads((home / "out").read_text())


def test_a_failed_pull_has_a_reason_and_no_latency(tmp_path: Path) -> None:
    with closing(TableServer(lambda nth: TABLE[:40] if nth % 10 == 0 else TABLE)) as node:
        args = ("--users", "5", "--csv", str(tmp_path / "run"))
        status, (results,) = measure(tmp_path, node.address, lambda: node.callers, *args)
    assert status == 1
    with (tmp_path / "run_stats.csv").open() as file:
        row = next(csv.DictReader(file))
    times = [float(row[column]) for column in row if column.endswith("%")]
    assert any(each % 1 > 0 for each in times), "whole milliseconds are too coarse"
    assert results["num_requests"] > results["num_failures"] == results["num_none_requests"] > 0
    assert "pull honest: truncated" in (tmp_path / "err").read_text()


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (("--host", "192.0.2.1:5001"), "and confirm that with --allow-remote"),
        (("--host", "127.0.0.1:5001", "--mix", "nice=1"), "gossipd: --mix: expected one of honest, ask"),
    ],
)
def test_invalid_arguments_exit_before_any_connection(
    tmp_path: Path, args: tuple[str, ...], message: str
) -> None:
    with locust(tmp_path, *HEADLESS, *args) as process:
        assert process.wait(DEADLINE_S) == 2
    assert message in (tmp_path / "err").read_text().splitlines()[-1]


def test_locusts_tables_agree_with_its_csv_to_a_fraction_of_a_millisecond() -> None:
    program = """
from locust import stats
from locust.env import Environment
from gossip.lab.load.locust_precision import keep_fractions_of_milliseconds
import csv, sys
keep_fractions_of_milliseconds()
environment = Environment()
for number in range(1, 901):
    environment.stats.log_request("pull", "honest", number / 1000, 1)
print(*stats.get_stats_summary(environment.stats), sep="\\n", end="\\f")
print(*stats.get_percentile_stats_summary(environment.stats)[1:], sep="\\n", end="\\f")
stats.StatsCSV(environment, stats.PERCENTILES_TO_REPORT).requests_csv(csv.writer(sys.stdout))
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, f"update gossip/lab/load/locust_precision.py for this Locust\n{done.stderr}"
    requests, percentiles, rows = done.stdout.split("\f")
    in_csv = next(csv.DictReader(rows.splitlines()))
    shares = {column: value for column, value in in_csv.items() if column.endswith("%")}
    assert (shares["50%"], shares["100%"]) == ("0.451", "0.9")
    assert read_first_row(percentiles) == {"Type": "pull", "Name": "honest", **shares, "#reqs": "900"}
    row = read_first_row(requests)
    for short, long in {"Avg": "Average", "Min": "Min", "Max": "Max", "Med": "Median"}.items():
        assert float(row[short]) == pytest.approx(float(in_csv[f"{long} Response Time"]), rel=0.005)
    assert row["#reqs"] == in_csv["Request Count"]


@pytest.mark.parametrize("ms", [0.0012345, 10_051.234, 123_456.7])
def test_every_figure_fits_its_column(ms: float) -> None:
    program = f"""
from locust import stats
from gossip.lab.load.locust_precision import keep_fractions_of_milliseconds
keep_fractions_of_milliseconds()
results = stats.RequestStats()
results.log_request("pull", "honest", {ms}, 1)
for head, _, row, *_ in stats.get_stats_summary(results), stats.get_percentile_stats_summary(results)[1:]:
    assert len(head) == len(row), (head, row)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


@pytest.fixture(params=["local", "distributed"])
def mode(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[str, ...]]:
    """The arguments for a single process, or for the master of a worker that is already running."""
    if request.param == "local":
        yield ()
        return
    port = str(free_ports(1)[0])
    with locust(tmp_path_factory.mktemp("worker"), "--worker", "--master-host", HOST, "--master-port", port):
        yield ("--master", "--master-bind-host", HOST, "--master-bind-port", port)


def test_a_pull_that_hangs_at_the_end_fails_the_test(tmp_path: Path, mode: tuple[str, ...]) -> None:
    with FakePeer(lambda _, peer: peer.hold()) as node:
        args = ("--host", str(node.address), "--run-time", "2", "--timeout-s", "4")
        with locust(tmp_path, *HEADLESS, *mode, *args) as process:
            assert process.wait(DEADLINE_S) == 1
    assert "pull honest: timeout" in (tmp_path / "err").read_text()


def test_a_test_without_an_answered_pull_fails(tmp_path: Path) -> None:
    with FakePeer(lambda _, peer: peer.hold()) as node:
        args = ("--host", str(node.address), "--run-time", "1", "--timeout-s", "600", "--stop-timeout", "1")
        with locust(tmp_path, *HEADLESS, *args) as process:
            assert process.wait(DEADLINE_S) == 1
    assert "No pull was answered" in (tmp_path / "err").read_text()


def test_a_test_that_ends_before_its_run_time_does_not_pass(tmp_path: Path, mode: tuple[str, ...]) -> None:
    with closing(TableServer(lambda nth: TABLE)) as node:
        status, _ = measure(tmp_path, node.address, lambda: node.callers, *mode, "--run-time", "1h")
    assert status == 130


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "stopped"])
def test_a_lost_worker_fails_the_test(tmp_path: Path, tmp_path_factory, ending: signal.Signals) -> None:
    port = str(free_ports(1)[0])
    worker = ("--worker", "--master-host", HOST, "--master-port", port)
    master = ("--master", "--master-bind-host", HOST, "--master-bind-port", port, "--expect-workers", "2")
    err = tmp_path / "err"
    with (
        closing(TableServer(lambda nth: TABLE)) as node,
        locust(tmp_path_factory.mktemp("kept"), *worker),
        locust(tmp_path_factory.mktemp("lost"), *worker) as lost,
        locust(tmp_path, *HEADLESS, *master, "--host", node.address, "--users", "2") as process,
    ):
        wait_until(lambda: node.callers > 100 and "All users spawned" in err.read_text(), err.read_text)
        lost.send_signal(ending)
        lost.wait(DEADLINE_S)
        if ending == signal.SIGTERM:
            wait_until(lambda: ") quit." in err.read_text(), err.read_text)
        process.terminate()
        assert process.wait(DEADLINE_S) == 1
    assert "a worker was lost" in err.read_text()


def test_a_test_that_reaches_its_run_time_passes(tmp_path: Path, mode: tuple[str, ...]) -> None:
    with (
        closing(TableServer(lambda nth: TABLE)) as node,
        locust(tmp_path, *HEADLESS, *mode, "--host", node.address, "--run-time", "3") as process,
    ):
        assert process.wait(DEADLINE_S) == 0


@pytest.mark.parametrize(("earlier_pulls", "is_backdated"), [(100, True), (0, False)])
def test_a_reply_after_the_end_has_a_latency_and_lowers_the_rate_unless_it_is_a_straggler(
    earlier_pulls: int, is_backdated: bool
) -> None:
    program = f"""
from types import SimpleNamespace
from locust import events
from locust.env import Environment
from gossip.lab.load import locustfile
environment = Environment(events=events)
environment.create_local_runner().user_greenlets.spawn(lambda: None)
locustfile.CLIENT_KINDS["honest"] = lambda load: None
client = locustfile.CLIENTS["honest"](environment)
client._load = SimpleNamespace(checkers=dict(honest=SimpleNamespace(last_valid=b"table")))
for _ in range({earlier_pulls}):
    client.act()
locustfile.time = iter([1.0, 9.0]).__next__  # the end of the test, and the last reply
events.test_stopping.fire(environment=environment)
client.act()
total = environment.stats.total
print(sum(total.response_times.values()), total.last_request_timestamp)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert done.stdout.split() == [str(earlier_pulls + 1), "1.0" if is_backdated else "9.0"], done.stderr


def test_a_worker_waits_for_pending_pulls_but_not_after_it_has_stopped() -> None:
    program = """
from locust import events
from locust.argument_parser import get_parser
from locust.env import Environment
from gossip.lab.load import locustfile
options = get_parser().parse_args(["--worker"])
options.stop_timeout = 0  # Locust's main() converts the text
environment = Environment(events=events, parsed_options=options)
environment.create_local_runner()
for event in (events.test_start, events.test_stopping, events.test_stop):
    event.fire(environment=environment)
    print(environment.stop_timeout > 0)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert done.stdout.split() == ["True", "True", "False"], done.stderr


def read_first_row(table: str) -> dict[str, str]:
    """Return the cells of the first row in one of Locust's tables, by their headings."""
    head, _, row, *_ = table.replace("# ", "#").replace("|", " ").splitlines()
    return dict(zip(head.split(), row.split(), strict=True))


@pytest.mark.parametrize("has_secret", [True, False], ids=["secret", "certificates"])
def test_a_secured_node_is_reached(spawn, tmp_path, has_secret):
    (tmp_path / "secret").write_text(format_secrets([generate_secret()]))
    options = ["--secret", str(tmp_path / "secret")] if has_secret else certificate_options(tmp_path / "tls")
    node = spawn(HeadlessNode, free_ports(1)[0], *options)
    node.wait_event("listener_started")
    rows = tmp_path / "run_stats.csv"
    with locust(tmp_path, *HEADLESS, "--host", node.address, "--csv", str(tmp_path / "run"), *options) as run:
        wait_until(lambda: rows.exists() and "honest" in rows.read_text(), (tmp_path / "err").read_text)
        run.terminate()
        run.wait(DEADLINE_S)
    (results,) = json.loads((tmp_path / "out").read_text())
    assert results["num_requests"] > results["num_failures"]


def test_an_http_server_is_named(tmp_path):
    with closing(TableServer(lambda nth: b"HTTP/1.1 400 Bad Request\r\n\r\n")) as server:
        status, _ = measure(tmp_path, server.address, lambda: 100 * server.callers)
    assert status == 1 and "speaks HTTP" in (tmp_path / "err").read_text()
