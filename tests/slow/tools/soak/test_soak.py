"""The soak test: short runs with real nodes that pass, fail or are interrupted, and the verdict's rules."""

import json
import os
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.config_helpers import refused_in_one_line
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, ROOT, environment
from tools.soak.runner import describe_difference, parse_options
from tools.soak.verdict import ResourceLevel, SoakNodeReport, SoakVerdict

MIB = 2**20
SHORT = ("--duration-s", "1", "--nodes", "2")  # still runs the minimum of three load phases


class Running:
    """A running soak test, with its temporary directory under `home`."""

    def __init__(self, home: Path, *args: str) -> None:
        self.home = home
        self._err = home / "err"
        with (home / "out").open("wb") as out, self._err.open("wb") as err:
            self.popen = subprocess.Popen(
                [sys.executable, "-m", "tools.soak.runner", *args],
                cwd=ROOT,
                env={**environment(home), "TMPDIR": str(home)},
                stdout=out,
                stderr=err,
            )

    @property
    def err(self) -> str:
        return self._err.read_text()

    @property
    def out(self) -> str:
        return (self.home / "out").read_text()

    @property
    def pids(self) -> list[int]:
        return [int(pid) for pid in re.findall(r"\(pid (\d+)\)", self.err)]

    def wait_loads(self) -> None:
        wait_until(lambda: "pulls answered" in self.err or self.popen.poll() is not None, self._output)
        assert self.popen.poll() is None, self._output()

    def wait_exit(self) -> int:
        return self.popen.wait(DEADLINE_S)

    def left(self) -> list[int]:
        """Return the pids of the nodes that are still running."""
        return [pid for pid in self.pids if os.path.exists(f"/proc/{pid}")]

    def directories(self) -> list[Path]:
        return list(self.home.glob("gossipd-soak-*"))

    def _output(self) -> str:
        return self.out + self.err


@contextmanager
def soaking(home: Path, *args: str) -> Iterator[Running]:
    soak = Running(home, *args)
    try:
        yield soak
    finally:
        if soak.popen.poll() is None:
            soak.popen.terminate()  # it ends its nodes
            soak.wait_exit()


# With real nodes.


def test_two_nodes_pass_a_short_soak(tmp_path: Path) -> None:
    with soaking(tmp_path, *SHORT, "--json") as soak:
        status = soak.wait_exit()
    output = json.loads(soak.out)
    assert output["failures"] == []
    assert (status, output["passed"], output["interrupted"]) == (0, True, False)
    assert len(soak.pids) == len(output["nodes"]) == 2
    assert output["loads"] >= 3
    assert output["changes"] >= 3  # each node changed under load, and all know the last state of each
    for node in output["nodes"]:
        assert node["pulls"] >= 300
        assert (node["lost"], node["exit_status"]) == ({}, 0)
        assert node["descriptors"]["last"] <= node["descriptors"]["most"]
        assert 10 * MIB < node["rss_bytes"]["first"] < 500 * MIB
        assert node["cpu_us_per_pull"] > 0
        assert node["warnings"]["caller_refused"]  # the clients that send rubbish were there
    assert soak.left() == []
    assert soak.directories() == []


def test_a_node_that_dies_fails_the_soak_and_the_others_are_ended(tmp_path: Path) -> None:
    with soaking(tmp_path, *SHORT) as soak:
        soak.wait_loads()
        os.kill(soak.pids[1], signal.SIGKILL)
        assert soak.wait_exit() == 1
    lines = soak.out.splitlines()
    address = re.findall(r"(\S+) \(pid", soak.err)[1]
    assert f"FAIL: {address}: the node exited unexpectedly with status -9" in lines
    assert not [line for line in lines if line.startswith("PASS")]
    assert soak.left() == []
    logs = [path.name for directory in soak.directories() for path in directory.glob("*.jsonl")]
    assert len(logs) == 2  # kept, to find out why


def test_an_interrupt_stops_all_nodes_and_prints_partial_results(tmp_path: Path) -> None:
    with soaking(tmp_path, *SHORT) as soak:
        soak.wait_loads()
        soak.popen.send_signal(signal.SIGINT)
        assert soak.wait_exit() == 1
    assert "FAIL" not in soak.out
    assert soak.out.splitlines()[-1].startswith("INTERRUPTED")
    assert "Traceback" not in soak.err
    assert soak.left() == []
    assert soak.directories() == []


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (["--duration-s", "0"], "--duration-s"),
        (["--duration-s", "nan"], "--duration-s"),
        (["--nodes", "1"], "--nodes"),
        (["--nodes", "51"], "--nodes"),
        (["127.0.0.1:5001"], "127.0.0.1:5001"),
    ],
)
def test_refused_in_one_line(args: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert message in refused_in_one_line(parse_options, args, capsys)


# The verdict.


def levels(rss_mib: Sequence[float], descriptors: Sequence[float] = ()) -> list[ResourceLevel]:
    """Return the levels for these values. The number of descriptors is constant by default."""
    return [
        ResourceLevel(rss * MIB, count)
        for rss, count in zip(rss_mib, descriptors or [8.0] * len(rss_mib), strict=True)
    ]


def events(**others: int) -> Counter[tuple[str, str]]:
    errors = {("error", name): count for name, count in others.items()}
    return Counter({("info", "listener_started"): 1, ("warning", "pull_failed"): 4, **errors})


HEALTHY = SoakNodeReport(
    address="127.0.0.1:5001",
    pulls=300,
    p99_ms=5.0,
    connections=450,
    cpu_us=45_000.0,
    levels=levels([30, 36, 36, 36.2]),
    events=events(),
    exit_status=0,
)


def verdict(report: SoakNodeReport, *, interrupted: bool = False) -> SoakVerdict:
    return SoakVerdict([report], 3, 12, 20.0, interrupted)


def test_a_healthy_node_passes() -> None:
    assert [*HEALTHY.failures()] == []
    assert verdict(HEALTHY).has_passed
    assert verdict(HEALTHY).as_lines()[-1] == "PASS: 3 load tests on 1 nodes, 12 state changes, 20 s"


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            {"pulls": 390, "lost": Counter({"honest timeout": 2, "ask reset": 1})},
            "3 pulls failed (ask reset 1, honest timeout 2), 390 were answered",
        ),
        ({"problems": ["no answer"]}, "a load test gave no result: no answer"),
        ({"pulls": 0}, "the node answered no pull"),
        ({"events": events(greenlet_crashed=2)}, "greenlet_crashed in the log: 2"),
        ({"events": events(hub_error=1)}, "hub_error in the log: 1"),
        ({"events": Counter({("info", "listener_started"): 2})}, "the log has 2 starts, not one"),
        ({"events": Counter()}, "the log has 0 starts, not one"),
        ({"ended_early": -11, "exit_status": -11}, "the node exited unexpectedly with status -11"),
        ({"ended_early": 0}, "the node exited unexpectedly with status 0"),
        ({"exit_status": 1}, "after SIGTERM, the node exited with status 1"),
        ({"exit_status": None}, "the node ignored SIGTERM and was killed"),
        ({"table_error": "its table lacks it"}, "its table lacks it"),
        (
            {"levels": levels([30, 36, 36, 44])},
            "idle RSS grew from 36.0 to 44.0 MiB; the limit is 43.6",
        ),
        (
            {"levels": levels([30, 36, 36, 36], [8, 9, 9, 17])},
            "idle descriptors grew from 8 to 17; the limit is 16",
        ),
    ],
)
def test_each_fault_gives_one_failure_line(change: dict[str, object], message: str) -> None:
    report = replace(HEALTHY, **change)
    assert [*report.failures()] == [message]
    assert not verdict(report).has_passed
    assert verdict(report).as_lines()[-1] == f"FAIL: 127.0.0.1:5001: {message}"
    json.dumps(verdict(report).as_json())


@pytest.mark.parametrize(
    ("rss_mib", "is_too_much"),
    [
        ([30, 36, 36, 36, 36, 36, 36, 36], False),
        ([30, 60, 36, 36, 36, 36, 36, 36], False),  # the first load is the warm-up
        ([30, 36, 36, 36, 36, 36, 36, 43.5], False),  # within a tenth and 4 MiB
        ([30, 33, 34, 35, 36, 37, 38, 39], False),  # caches that fill
        ([30, 36, 36, 36, 36, 36, 90, 36, 36, 36], False),  # one outlier
        ([30, 36, 36, 36, 36, 36, 36, 36, 36, 90], True),  # at the end, with one other
        ([30, 36, 38, 40, 42, 44, 46, 48, 50, 52, 54], True),  # little by little
        ([30, 36, 36, 36, 36, 60, 60, 60, 60, 60], True),  # in one step
    ],
)
def test_growth_of_memory(rss_mib: list[float], is_too_much: bool) -> None:
    growth = SoakNodeReport("x", levels=levels(rss_mib)).rss
    assert growth is not None
    assert growth.exceeds_limit == is_too_much


@pytest.mark.parametrize(
    ("descriptors", "is_too_much"),
    [
        ([8, 8, 8, 8], False),
        ([8, 200, 8, 8], False),  # closed again by the end
        ([8, 16, 16, 16], False),
        ([8, 40, 40, 40], True),  # leaked by the first load
        ([8, 10, 12, 14, 16, 18, 20], True),
    ],
)
def test_growth_of_descriptors(descriptors: list[float], is_too_much: bool) -> None:
    growth = SoakNodeReport("x", levels=levels([36] * len(descriptors), descriptors)).descriptors
    assert growth is not None
    assert growth.exceeds_limit == is_too_much


def test_too_few_idle_phases_do_not_pass() -> None:
    short = replace(HEALTHY, levels=HEALTHY.levels[:3])
    assert short.rss is None
    assert verdict(short).failures == ["127.0.0.1:5001: cannot judge growth from only 3 idle periods"]
    assert verdict(short, interrupted=True).failures == []
    assert not verdict(short, interrupted=True).has_passed


def test_only_errors_of_pulling_clients_count_as_lost() -> None:
    output = {
        "pulls": 7,
        "errors": {"honest": {"truncated": 2}, "ask": {"reset": 1}, "flood": {"refused": 9}},
        "latency_ms": {"p50": 1.0, "p99": 4.5},
        "connections": {"honest": 8, "ask": 2, "flood": 30},
        "server": {"cpu_us_per_pull": 50.0},
    }
    report = SoakNodeReport("x")
    report.add_load_report(output)
    lost = {"honest truncated": 2, "ask reset": 1}
    assert report == SoakNodeReport("x", 7, Counter(lost), p99_ms=4.5, connections=40, cpu_us=2000.0)
    report.add_load_report({**output, "server": None})
    assert (report.pulls, report.cpu_us) == (14, 2000.0)


def test_table_differences_are_described() -> None:
    assert describe_difference({"a": 1, "b": 2}, {"b": 2, "a": 1}) is None
    message = describe_difference({"a": 1, "x": 2}, {"a": 3, "b": 2})
    assert message == (
        "its table lacks b; lists x, which isn't one of these nodes; has state 1 for a, which was set to 3"
    )
