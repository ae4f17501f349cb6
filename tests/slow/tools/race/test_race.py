"""The comparison benchmark: result tables, and short runs with real nodes."""

import os
import re
import signal
import subprocess
import sys
from argparse import ArgumentParser
from math import inf
from pathlib import Path
from random import Random
from shutil import which

import pytest

from tests.support.processes import ROOT
from tools import doc_tables
from tools.launcher import BASELINE_VERSION, write_credentials
from tools.observations import Observation
from tools.race import runner
from tools.race import table as race_table
from tools.race.runner import (
    measure_liar,
    measure_lifecycle,
    measure_mass_failure,
    measure_mass_start,
    measure_shell_memory,
)
from tools.race.systems import (
    DEAD_EVENTS,
    SUSPECT_EVENTS,
    RaceError,
    SystemUnderTest,
    alive_to_all_since,
    gossipd_system,
    kinship_system,
    observed_by_all_at,
    serf_system,
)
from tools.race.table import RaceResult, format_manual_tables, format_report, format_summary, publish

_RELATIVE = f"relative to release {BASELINE_VERSION}"
A, B, C = "127.0.0.1:21001", "127.0.0.1:21002", "127.0.0.1:21003"
LIFECYCLE = {
    "joined": [0.25],
    "changed": [0.01, 0.02, 0.5],
    "killed": [2.5],
    "cpu": [0.0012],
    "wake_ups": [2.5],
    "rss_mib": [45],
    "disk_mb": [3.3],
    "mistakes": [0],
}


def system(name: str, target: int | None = None) -> SystemUnderTest:
    return SystemUnderTest(name, lambda *_: (), limit_index=target)


def test_an_event_is_known_to_all_when_the_last_observer_logs_it() -> None:
    observations = [
        Observation(1.0, B, "state_changed", A, 7),
        Observation(5.0, B, "state_changed", A, 8),
        Observation(6.0, C, "state_changed", A, 7),
        Observation(6.5, B, "member_blacklisted", A, None),
        Observation(7.0, C, "member_suspected", A, None),
    ]
    assert observed_by_all_at(observations, [B, C], ["state_changed"]) == 6.0
    assert observed_by_all_at(observations, [B, C], ["state_changed"], since=2.0, state=7) == inf
    assert observed_by_all_at(observations, [B], ["state_changed"], since=2.0, state=8) == 5.0
    assert observed_by_all_at(observations, [B, C], SUSPECT_EVENTS) == 7.0
    assert observed_by_all_at(observations, [B, C], DEAD_EVENTS) == inf


def test_a_member_is_alive_to_all_since_the_last_observer_saw_it_join() -> None:
    observations = [
        Observation(1.0, B, "member_added", A, 0),
        Observation(2.0, C, "member_added", A, 0),
        Observation(3.0, B, "member_blacklisted", A, None),
    ]
    assert alive_to_all_since(observations, [C]) == 2.0
    assert alive_to_all_since(observations, [B, C]) == inf
    observations += [Observation(4.0, B, "member_forgiven", A, 0), Observation(5.0, B, "state_changed", A, 1)]
    assert alive_to_all_since(observations, [B, C]) == 4.0


def made_up_results():
    mass_start = {"crowd_joined": [43.2], "crowd_cpu": [161], "crowd_failed": [0.2], "recovered": [2.0]}
    late = {"changed": [], "killed": [3.0, inf, inf], "mistakes": [3]}
    late |= {"crowd_joined": [inf], "crowd_cpu": [12], "crowd_mistakes": [7], "recovered": [inf]}
    return [
        RaceResult(system("gossipd", 0)._replace(baseline="old"), 20, LIFECYCLE | mass_start),
        RaceResult(system("old")._replace(is_published=False), 20, {"cpu": [0.0006]}),
        RaceResult(system("gossipd with a secret", 1), 20, LIFECYCLE),
        RaceResult(system("kinship 0.4.0"), 20, LIFECYCLE | late),
    ]


def test_the_terminal_shows_medians_worst_values_and_missed_targets() -> None:
    rows = format_report(made_up_results(), 200).split("\n")
    for row in (
        "|  | gossipd, 20 nodes | old, 20 nodes | gossipd with a secret, 20 nodes | kinship 0.4.0, 20 nodes "
        "| target |",
        "| a change reaches all nodes | 0.02 s (0.5 s) | - | 0.02 s (0.5 s) | - |  |",
        "| `kill -9`: declared dead by all nodes | 2.5 s | - | 2.5 s | timed out (timed out) |  |",
        "| idle CPU, share of a core | 0.12% | 0.06% | 0.12% | 0.12% |  |",
        "| idle memory (RSS) | 45 MiB | - | 45 MiB | 45 MiB |  |",
        "| live nodes wrongly declared dead | 0 | - | 0 | 3 | at most 0 |",
        "| mass start of 200 nodes | gossipd | kinship 0.4.0 | target |",
        "| failed requests | 20.0% MISSED | - | at most 10.0% |",
        "| convergence after 20 s of CPU starvation | 2 s | timed out | at most 30 s |",
        "| CPU time of the mass start, relative to plaintext | 1.0 | - | 0.1 | with TLS at most 4.0 |",
    ):
        assert row in rows


def test_the_manual_shows_neither_targets_nor_earlier_releases(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "_measure", lambda *_: made_up_results())
    page = tmp_path / "page.md"
    page.write_text("<!-- race -->\n<!-- end of race -->\n")
    assert runner.main(["--write", str(page)]) == 0
    assert page.read_text().splitlines()[1:-1] == [
        doc_tables.describe_host(),
        "",
        "|  | gossipd, 20 nodes | gossipd with a secret, 20 nodes | kinship 0.4.0, 20 nodes |",
        "| --- | --- | --- | --- |",
        "| the cluster forms, from the first start | 0.25 s | 0.25 s | 0.25 s |",
        "| a change reaches all nodes | 0.02 s (0.5 s) | 0.02 s (0.5 s) | - |",
        "| `kill -9`: declared dead by all nodes | 2.5 s | 2.5 s | timed out (timed out) |",
        "| idle CPU, share of a core | 0.12% | 0.12% | 0.12% |",
        "| idle wake-ups per second | 2.5 | 2.5 | 2.5 |",
        "| idle memory (RSS) | 45 MiB | 45 MiB | 45 MiB |",
        "| disk, with all packages | 3.3 MB | 3.3 MB | 3.3 MB |",
        "| live nodes wrongly declared dead | 0 | 0 | 3 |",
        "",
        "Two figures are the median and, in parentheses, the worst of several trials. "
        "A single figure was measured once.",
        "",
        "| mass start of 200 nodes | gossipd | kinship 0.4.0 |",
        "| --- | --- | --- |",
        "| convergence after the last start | 43 s | timed out |",
        "| CPU time of all nodes together | 161 s | 12 s |",
        "| failed requests | 20.0% | - |",
        "| live nodes wrongly declared dead | - | 7 |",
        "| convergence after 20 s of CPU starvation | 2 s | timed out |",
    ]


def test_ratios_need_the_other_column_in_the_same_run() -> None:
    ours = system("gossipd with a secret", 1)._replace(baseline="old")
    stuck = RaceResult(ours, 20, {"cpu": [0.003], "killed": [2.0], "crowd_joined": [inf], "crowd_cpu": [500]})
    others = [
        RaceResult(system("old"), 20, {"cpu": [0.002], "killed": [2.5]}),
        RaceResult(system("gossipd", 0), 20, {"crowd_cpu": [100]}),
    ]
    rows = format_report([stuck, *others], 200).split("\n")
    assert f"| idle CPU, {_RELATIVE} | 1.50 MISSED | - | at most 1.30 |" in rows
    assert f"| detection of `kill -9`, {_RELATIVE} | 0.80 | - | at most 1.10 |" in rows
    assert (
        "| CPU time of the mass start, relative to plaintext | 5.0 MISSED | 1.0 | with TLS at most 4.0 |"
        in rows
    )
    assert "| convergence after the last start | timed out MISSED | - |  |" in rows
    assert "relative" not in format_report([stuck], 200)


def test_the_cpu_time_of_finished_children_counts() -> None:
    subprocess.run([sys.executable, "-c", "import time\nwhile time.process_time() < 0.1: pass"], check=True)
    times = os.times()
    expected_s = times.children_user + times.children_system
    assert runner._read_children_cpu_s(os.getpid()) == pytest.approx(expected_s)


def test_memory_is_compared_with_the_baseline_and_with_plaintext() -> None:
    results = [
        RaceResult(system("gossipd", 0)._replace(baseline="old"), 20, {"rss_mib": [44]}),
        RaceResult(system("old"), 20, {"rss_mib": [40]}),
        RaceResult(system("gossipd with a secret", 1), 20, {"rss_mib": [47.5]}),
    ]
    rows = format_report(results, 0).split("\n")
    assert f"| idle memory, {_RELATIVE} | 1.10 MISSED | - | at most 1.05 |" in rows
    assert "| idle memory, in addition to plaintext | - | 3.5 MiB MISSED | with TLS at most 3.0 MiB |" in rows


def test_forming_a_cluster_has_a_target_with_and_without_a_secret():
    results = [
        RaceResult(system("gossipd", 0)._replace(baseline="old"), 20, {"joined": [4.2, 7.2, 7.4]}),
        RaceResult(system("old"), 20, {"joined": [4.0]}),
        RaceResult(system("secured", 1)._replace(baseline="old secured"), 20, {"joined": [7.0, 7.7, 19]}),
        RaceResult(system("old secured"), 20, {"joined": [6.0, 7.0, 9.0]}),
    ]
    assert f"{_RELATIVE} | 1.80 MISSED | 1.10 | at most 1.30 |" in format_report(results, 0)


def test_the_time_to_form_a_cluster_includes_the_start_of_every_node(monkeypatch):
    class SlowStarters:
        """Nodes that take two seconds each to listen, and list each other at once."""

        now = 100.0

        def start(self, address, seed):
            self.now += 2

        def all_listen_at(self):
            return self.now

        converged_since = total_cpu_s = all_listen_at

        def wait(self, find):
            return find()

    cluster = SlowStarters()
    monkeypatch.setattr(runner, "time", lambda: cluster.now)
    assert runner._form_cluster(cluster, [A, B, C])[0] == 6


def test_detection_is_compared_with_the_baseline(monkeypatch, capsys):
    def measure(racer, *_):
        assert Path(next(part for part in racer.command(A, B, Path()) if part.endswith(".py"))).is_file()
        return (
            {"killed": [2.0], "stopped": [5.0]}
            if BASELINE_VERSION in racer.name
            else {"killed": [2.1], "stopped": [6.0]}
        )

    monkeypatch.setattr(runner, "measure_lifecycle", measure)
    assert runner.main(["--only-detection", "--modes", "plaintext"]) == 0
    rows = capsys.readouterr().out.splitlines()
    assert f"|  | gossipd, 20 nodes | gossipd {BASELINE_VERSION}, 20 nodes | target |" in rows
    assert f"| detection of `kill -9`, {_RELATIVE} | 1.05 | at most 1.10 |" in rows
    assert f"| detection of a frozen process, {_RELATIVE} | 1.20 MISSED | at most 1.10 |" in rows


@pytest.mark.parametrize("name", ["gossipd", "Serf"])
def test_the_lifecycle_is_measured_with_three_real_nodes(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    if name == "Serf" and which("serf") is None:
        pytest.skip("there is no Serf here")
    monkeypatch.setattr(runner, "_SETTLE_S", 0.0)
    racer = serf_system() if name == "Serf" else gossipd_system()
    assert racer is not None and racer.name.startswith(name) and racer.disk_bytes > 1_000_000
    lifecycle = measure_lifecycle(racer, 3, changes=1, deaths=1, rest_s=3.0, rng=Random(1))
    times = [time for name in ("changed", "killed", "stopped") for time in lifecycle[name]]
    assert len(lifecycle["joined"]) == len(lifecycle["start_cpu"]) == 3
    assert min(lifecycle["joined"]) > 0 and max(lifecycle["joined"]) < inf
    assert len(times) == 3 and min(times) > 0 and max(times) < inf
    assert len(lifecycle["suspected"]) == racer.logs_suspicions
    assert lifecycle["suspected"] <= lifecycle["killed"]
    assert min(*lifecycle["rss_mib"], *lifecycle["disk_mb"]) > 1
    assert min(*lifecycle["start_cpu"], *lifecycle["wake_ups"]) > 0


def test_a_mass_failure_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "_SETTLE_S", 0.0)
    dead_s, mistakes = measure_mass_failure(gossipd_system(), 4, signal.SIGKILL, rest_s=0.0, rng=Random(1))
    assert 0 < dead_s < inf and mistakes == 0


def test_a_liar_is_measured(monkeypatch):
    monkeypatch.setattr(runner, "_SETTLE_S", 0.0)
    assert 0 < measure_liar(gossipd_system(), 3, Random(1)) < inf


def test_mass_failures_are_the_median_of_three_trials(monkeypatch: pytest.MonkeyPatch) -> None:
    trials = {signal.SIGKILL: [(2, 1), (3, 0), (7, 0)], signal.SIGSTOP: [(8, 0), (9, 2), (16, 1)]}
    monkeypatch.setattr(runner, "measure_lifecycle", lambda *_: LIFECYCLE)
    monkeypatch.setattr(runner, "measure_mass_failure", lambda _system, _size, kind, *_: trials[kind].pop())
    result = runner._run_all_scenarios(system("Serf"), 20, runner._parse_arguments(["--start", "0"]))
    rows = format_manual_tables([result], 0).splitlines()
    assert "| half of the nodes killed at once: all declared dead | 3 s (7 s) |" in rows
    assert "| half of the nodes frozen at once: all declared dead | 9 s (16 s) |" in rows
    assert "| live nodes wrongly declared dead | 4 |" in rows
    assert "| a change reaches all nodes | 0.02 s |" in race_table.format_summary([result])


def test_a_mass_start_is_measured(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name, value in (("_MASS_START_S", 1.0), ("_OVERLOAD_S", 1.0), ("_SETTLE_S", 0.0)):
        monkeypatch.setattr(runner, name, value)
    logs = tmp_path / "logs"
    logs.mkdir()
    mass_start = measure_mass_start(gossipd_system("passes", write_credentials(tmp_path)["passes"]), 3, logs)
    assert ['"event":"member_added"' in path.read_text() for path in logs.glob("*.log")] == [True] * 3
    assert 0 <= mass_start["crowd_failed"][0] < 1
    assert (
        0 < mass_start["crowd_joined"][0] < inf
        and mass_start["crowd_cpu"][0] > 0.1
        and mass_start["recovered"][0] < inf
    )


def test_missing_kinship_is_an_error_and_missing_serf_is_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(RaceError, match="`make race` installs it"):
        kinship_system(tmp_path / "python")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert serf_system() is None


@pytest.mark.parametrize(
    ("dpkg_query", "name"),
    [
        ('[ "$1" = --search ] && echo "serf: $2" || printf 0.9.4~ds1-1+b13', "Serf 0.9.4"),
        ("exit 1", "Serf 0.8.2"),
        (None, "Serf 0.8.2"),
    ],
    ids=["packaged", "in no package", "not Debian"],
)
def test_serf_has_its_package_version_or_else_its_own(tmp_path, monkeypatch, dpkg_query, name):
    for program, script in {"serf": "echo v0.8.2-dev", "dpkg-query": dpkg_query}.items():
        if script:
            (tmp_path / program).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / program).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert serf_system().name == name


def test_a_node_that_exits_aborts_the_benchmark_with_its_error() -> None:
    broken = SystemUnderTest("broken", lambda *_: ("sh", "-c", "echo no luck >&2; exit 1"))
    with pytest.raises(RaceError, match=r"broken at .* ended: no luck"):
        measure_lifecycle(broken, 2, changes=0, deaths=0, rest_s=0.0, rng=Random(1))


def test_the_performance_page_has_the_tables_markers() -> None:
    parser = ArgumentParser()
    doc_tables.add_write_option(parser, "race")
    page = ROOT / "docs" / "PERFORMANCE.md"
    assert parser.parse_args(["--write", str(page)]).write == page


def test_the_memory_of_a_node_with_a_shell_is_measured(monkeypatch):
    monkeypatch.setattr(runner, "_SETTLE_S", 0.1)
    assert measure_shell_memory(gossipd_system().shell_command) > 20 * 2**20


def expected_summary(report):
    """Return the summary that agrees with the first table in a report, cell by cell."""
    first = re.search(r"(^\|.*\n?)+", report, re.MULTILINE)[0]
    head, _, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in first.splitlines())
    size = head[1].rpartition(", ")[2]
    columns = [index for index, title in enumerate(head) if title.endswith(f", {size}")]
    columns = [index for index in columns if not re.search(r"gossipd \d", head[index])]
    shown = {race_table._LIFECYCLE_ROWS[key].label for key in race_table._SUMMARY_KEYS}
    titles = (size, *(head[index].removesuffix(f", {size}") for index in columns))
    lines = [
        (row[0], *(row[index].partition(" (")[0].strip("*") for index in columns))
        for row in rows
        if row[0] in shown
    ]
    return "\n".join(doc_tables.markdown_table(titles, lines))


def test_writing_the_performance_page_updates_the_readme(tmp_path, monkeypatch):
    page, readme, other = (tmp_path / name for name in ("PERFORMANCE.md", "README.md", "notes.md"))
    empty = "<!-- race -->\n<!-- end of race -->\n"
    for path in (page, readme, other):
        path.write_text(empty)
    monkeypatch.setattr(race_table, "PERFORMANCE_PAGE", page.resolve())
    monkeypatch.setattr(race_table, "README", readme)
    measurements = {"changed": [0.01, 0.02, 0.5], "stopped": [6.3], "rss_mib": [44], "wake_ups": [2.5]}
    ours, rival = system("gossipd", 0), system("Serf 0.8")
    results = [
        RaceResult(ours, 20, measurements),
        RaceResult(rival, 20, {"rss_mib": [14]}),
        RaceResult(system("gossipd with passes"), 20, {"crowd_joined": [300]}),
        RaceResult(ours, 100, measurements),
    ]
    report, summary = format_manual_tables(results, 0), format_summary(results)
    assert summary == expected_summary(report)

    publish(other, report, summary)
    assert readme.read_text() == empty

    publish(page, report, summary)
    assert report in page.read_text()
    assert readme.read_text().splitlines()[1:-1] == [
        "| 20 nodes | gossipd | Serf 0.8 |",
        "| --- | --- | --- |",
        "| a change reaches all nodes | 0.02 s | - |",
        "| frozen process: declared dead by all nodes | 6.3 s | - |",
        "| idle memory (RSS) | 44 MiB | 14 MiB |",
    ]


def test_the_readme_summarises_the_published_run_which_includes_serf():
    def table_in(path):
        return path.read_text().partition("<!-- race -->")[2].partition("<!-- end of race -->")[0].strip()

    summary = table_in(race_table.README)
    assert summary == expected_summary(table_in(race_table.PERFORMANCE_PAGE))
    assert "| Serf " in summary.splitlines()[0]
