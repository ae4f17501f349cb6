"""Smoke tests of each benchmark, and tests of the result tables."""

import json
import os
import shutil
from itertools import count
from pathlib import Path

import pytest

from gossip.common.usage.command_names import PROMPT_COMMANDS
from gossip.lab.load.target import HOST
from gossip.server.commands.registry import REGISTRY, command_in_line
from tests.support.log.collectors import HAS_RELP
from tests.support.processes import ROOT
from tools import doc_tables
from tools.bench import calibration, discovery, events, fleet, idle, library, listener, relp, scale, tls
from tools.bench.__main__ import main
from tools.bench.rows import (
    BenchRow,
    Verdict,
    alternate,
    find_spread,
    for_manual,
    format_misses,
    format_ms,
    format_table,
    row_with_baseline,
    row_without_target,
)
from tools.bench.scale_node import Size
from tools.bench.servers import (
    BenchError,
    compile_program,
    cpu_s_per_request,
    fetch_table,
    measure_latencies_s,
    run_baseline_server,
    run_node,
)

needs_compiler = pytest.mark.skipif(
    shutil.which("cc") is None, reason="found no C compiler; on Debian: apt-get install gcc"
)


def test_subject_and_baseline_take_turns() -> None:
    clock = count()
    assert alternate(3, lambda: next(clock), lambda: -next(clock)) == [[0, 2, 4], [-1, -3, -5]]


@pytest.mark.parametrize(
    ("rounds", "ranks"), [(1, (1, 1)), (3, (1, 3)), (8, (1, 8)), (9, (2, 8)), (21, (6, 16)), (40, (14, 27))]
)
def test_the_spread_is_the_sign_tests_interval_for_the_median(rounds, ranks) -> None:
    assert find_spread(range(rounds, 0, -1)) == ranks


@pytest.mark.parametrize(
    ("ratios", "sign", "target", "verdict"),
    [
        ((1.2, 1.3, 1.4), "<=", 1.4, Verdict.MET),
        ((1.4, 1.2, 9.0), "<=", 1.4, Verdict.MET_WITHIN_SPREAD),
        ((1.4, 1.5, 9.0), "<=", 1.4, Verdict.MISSED_WITHIN_SPREAD),
        ((1.5, 1.6, 9.0), "<=", 1.4, Verdict.MISSED),
        ((0.5, *[1.5] * 30), "<=", 1.4, Verdict.MISSED),
        ((3.0, 3.1, 3.2), ">=", 3.0, Verdict.MET),
        ((2.9, 3.1, 3.2), ">=", 3.0, Verdict.MET_WITHIN_SPREAD),
        ((2.8, 2.9, 3.2), ">=", 3.0, Verdict.MISSED_WITHIN_SPREAD),
        ((2.7, 2.8, 2.9), ">=", 3.0, Verdict.MISSED),
        ((0.95, 1.0, 1.05), "±", 0.1, Verdict.MET),
        ((1.0, 1.0, 1.24), "±", 0.1, Verdict.MET_WITHIN_SPREAD),
        ((0.8, 0.85, 1.2), "±", 0.1, Verdict.MISSED_WITHIN_SPREAD),
        ((0.8, 0.85, 0.88), "±", 0.1, Verdict.MISSED),
        ((1.15,), "±", 0.1, Verdict.MISSED),
        ((2.9,), "<=", None, None),
    ],
)
def test_the_median_meets_a_target_and_the_spread_says_how_clearly(ratios, sign, target, verdict) -> None:
    assert BenchRow("what", "3 µs", "2 µs", ratios, target, sign).verdict is verdict


def test_a_result_has_its_spread_with_or_without_a_baseline() -> None:
    samples = [0.004, 0.002, 0.003]
    alone = row_without_target("a", samples, format_ms)
    compared = row_with_baseline("a", samples, [0.002, 0.002, 0.001], format_ms, "in truth", 0.1, "±")
    assert alone.cells[1:] == ("3.00 ms (2.00 to 4.00)", "", "", "", "")
    assert compared.cells[1:5] == (alone.measured, "2.00 ms in truth", "2 (1 to 3)", "within 10%")


def test_the_terminal_shows_each_row_with_its_spread_and_verdict() -> None:
    rows = [
        BenchRow("a", "3 µs", "2 µs in C", (1.4, 1.2, 9.0), 1.3),
        BenchRow("b", "1", "2", (0.5,)),
        BenchRow("c", "3", "4", (0.75,), 0.5, ">="),
    ]
    assert format_table(rows).split("\n")[2:] == [
        "| a | 3 µs | 2 µs in C | 1.4 (1.2 to 9) | at most 1.3 times as much | missed, within the spread |",
        "| b | 1 | 2 | 0.5 |  |  |",
        "| c | 3 | 4 | 0.75 | at least 0.5 times as much | met |",
    ]


def test_the_manual_gets_the_chosen_results_without_their_targets(tmp_path, monkeypatch, capsys):
    rows = [
        for_manual(BenchRow("far below its limit", "1.00 ms", "4.00 ms in C", (0.25,), 1.2)),
        for_manual(BenchRow("above its limit", "5 µs", "4 µs in C", (1.25,), 1.2)),
        BenchRow("not chosen", "5 µs", "4 µs in C", (1.25,)),
    ]
    monkeypatch.setattr("tools.bench.__main__._measure_all", lambda: rows)
    page = tmp_path / "page.md"
    page.write_text("<!-- bench -->\n<!-- end of bench -->\n")
    assert main(["--write", str(page)]) == 0
    assert page.read_text().splitlines()[1:-1] == [
        doc_tables.describe_host(),
        "",
        "| measurement | result (spread) |",
        "| --- | --- |",
        "| far below its limit | 1.00 ms |",
        "| above its limit | 5 µs |",
    ]
    misses = f"Missed 1 of 2 targets by more than the spread:\n\n{format_table(rows[1:2])}"
    assert capsys.readouterr().out.endswith(f"{format_table(rows)}\n\n{misses}\n")


def test_a_run_without_a_miss_is_reported_in_one_line() -> None:
    assert format_misses([BenchRow("a", "3 µs", "2 µs", (1.5,), 2.0)] * 2) == "All 2 targets were met."


def test_clear_misses_are_listed_apart_from_those_that_may_be_noise() -> None:
    series = [(3, 3, 3), (1, 3, 3), (1, 1, 3), (1, 1, 1)]
    missed, nearly, barely, _ = rows = [BenchRow("a", "3 µs", "2 µs", ratios, 2.0) for ratios in series]
    assert format_misses(rows).split("\n\n") == [
        "Met 1 of 4 targets by less than the spread:",
        format_table([barely]),
        "Missed 1 of 4 targets by less than the spread:",
        format_table([nearly]),
        "Missed 1 of 4 targets by more than the spread:",
        format_table([missed]),
    ]


def test_one_wrong_exit_status_is_a_clear_miss(monkeypatch) -> None:
    statuses = iter([1, 0, 1])
    monkeypatch.setattr(calibration, "_VERDICTS", [("slow", "load", "", 1)])
    monkeypatch.setattr(calibration, "_read_exit_status", lambda *_: next(statuses))
    monkeypatch.setattr(calibration, "_run_load", lambda *_: {"kept_up_with": 500, "pulls_per_s": 100})
    row = calibration.measure_faulty_servers()[-1]
    assert (row.measured, row.verdict) == ("status 1, 0, 1", Verdict.MISSED)


@needs_compiler
def test_serving_is_judged_beside_a_bare_stream_server(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(listener, "_ROUNDS", 1)
    monkeypatch.setattr(listener, "_CASES", [(3, 8, 4)])
    bare, in_c = listener.measure(compile_program("minimal", tmp_path), tmp_path)
    assert "StreamServer" in bare.baseline and bare.ratio > 0
    assert (bare.target, in_c.target) == (1.3, None)


@needs_compiler
def test_node_and_c_server_send_the_same_bytes_and_use_cpu(tmp_path: Path) -> None:
    table = tmp_path / "table"
    with run_node(20) as ours:
        table.write_bytes(fetch_table(ours))
        with run_baseline_server([str(compile_program("minimal", tmp_path))], table) as c_server:
            assert fetch_table(c_server) == fetch_table(ours)
            for server in (ours, c_server):
                size = len(fetch_table(server))
                assert cpu_s_per_request(server, size, 64, 16) > 0
                times = measure_latencies_s(server, size, 10)
                assert len(times) == 10
                assert times == sorted(times)
            with pytest.raises(BenchError, match="of 3 bytes"):
                measure_latencies_s(ours, 3, 1)


@needs_compiler
def test_load_is_measured_beside_a_client_in_c(tmp_path: Path) -> None:
    row = listener.measure_load_generator(compile_program("client", tmp_path), rounds=1, for_s=0.1)
    assert row.ratio > 0 and not row.measured.startswith("0 ")


def test_load_and_locust_never_read_the_known_server_as_faster_than_it_is() -> None:
    """A busy host can only make the readings slower."""
    rows = calibration.measure(for_s=4, many_clients=100, rounds=1)
    assert sum("Locust" in row.label for row in rows) == 3
    assert all(row.ratio > 0.9 for row in rows if row.label.startswith("p50"))
    ours, locusts = (row.ratio for row in rows if row.label.startswith("rate"))
    assert 0 < ours < 1.1
    assert locusts < 1.17  # on a busy host, its run may be too short to meet one of the slow replies


def test_a_ramp_finds_no_more_than_the_known_capacity() -> None:
    assert calibration.measure_ramp(step_s=0.5, rounds=1).ratio < 1.11


def test_cpu_and_memory_are_measured_in_a_synthetic_fleet(monkeypatch, tmp_path) -> None:
    monkeypatch.setattr(fleet, "_SETTLE_S", 0)
    monkeypatch.setattr(fleet, "_MEMBERS", 50)
    cpu, memory, busy = fleet.measure(tmp_path, for_s=1.5, pairs=1)  # an idle node wakes once a second
    assert busy.ratio > 0 and cpu.measured.endswith("% of a core")
    assert 5 < float(memory.measured.removesuffix(" MiB")) < 100


def test_idle_nodes_are_measured_beside_the_released_version(tmp_path: Path) -> None:
    rows = idle.measure(tmp_path, nodes=2, for_s=1.2)  # an idle node wakes once a second
    assert [row.target for row in rows] == [1.15, 1.15, 1.05]
    assert all(row.ratio > 0 for row in rows)


def test_the_library_is_measured_beside_kinship(tmp_path: Path) -> None:
    with pytest.raises(BenchError, match="`make bench` installs it"):
        library.measure(tmp_path / "python")
    kinship = tmp_path / "kinship"
    timings = {"version": "0.4.0", "start": [0.001], "owner": 0.002}
    kinship.write_text(f"#!/bin/sh\necho '{json.dumps(timings)}'\n")
    kinship.chmod(0o755)
    start, *rows = library.measure(kinship, rounds=1)
    assert start.measured.endswith(" ms") and start.cells[2:] == ("", "", "", "")
    assert all(row.ratio > 0 for row in rows)
    assert [row.baseline for row in rows if "kinship" in row.baseline] == [
        "1.00 ms with kinship 0.4.0",
        "2000.0 µs with kinship 0.4.0",
    ]


def test_cpu_affinity_is_restored_afterwards() -> None:
    before = os.sched_getaffinity(0)
    with run_node(3):
        assert len(os.sched_getaffinity(0)) == 1
    assert os.sched_getaffinity(0) == before


def test_a_missing_compiler_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda name: None)
    with pytest.raises(BenchError, match="apt-get install gcc"):
        compile_program("minimal", tmp_path)


def test_a_file_without_markers_is_refused_before_anything_runs(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "notes.md"
    file.write_text("nothing\n")
    with pytest.raises(SystemExit):
        main(["--write", str(file)])
    assert "<!-- bench -->" in capsys.readouterr().err


def test_the_table_replaces_only_the_text_between_the_markers(tmp_path: Path) -> None:
    file = tmp_path / "x.md"
    file.write_text("a\n<!-- x -->\n<!-- end of x -->\nb\n")
    for table in ("one", "two"):
        doc_tables.write_table(file, "x", table)
    assert file.read_text() == "a\n<!-- x -->\ntwo\n<!-- end of x -->\nb\n"


def test_logging_costs_are_measured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(events, "_ROUNDS", 2)
    written, counted, filtered, metrics = events.measure()
    assert 1 > counted.ratio > 0 < written.ratio
    assert filtered.ratio > 0 and metrics.ratio > 0


def test_each_way_of_logging_is_measured_in_every_round(tmp_path: Path, monkeypatch) -> None:
    shares = iter([0.1, 0.15, 0.3, 0.2, 0.3, 0.5])
    monkeypatch.setattr(events, "measure_cpu_share", lambda *_, for_s: next(shares))
    _, over_tcp, over_http = events.measure_shipping(tmp_path, rounds=2, for_s=0.1)
    assert (over_tcp.ratios, over_http.ratios) == (pytest.approx((1.5, 1.5)), pytest.approx((3, 2.5)))


def test_shipping_is_measured_once_all_was_shipped(tmp_path: Path) -> None:
    with events.run_collector() as (port, _):
        share = events.measure_cpu_share(
            f"log.sinks=tcp://{HOST}:{port}?confirm_s=0.05", f"log.spool_dir={tmp_path}", for_s=0.3
        )
    assert 0 < share < 2


@pytest.mark.skipif(
    not HAS_RELP, reason="rsyslogd has no RELP module; on Debian: apt-get install rsyslog-relp"
)
def test_relp_is_measured_against_rsyslog(tmp_path: Path) -> None:
    cpu, drained, written = relp.measure(tmp_path, backlog=2000, rounds=1, for_s=0.3)
    assert cpu.ratio > 0 < written.ratio < drained.ratio


def test_the_documented_table_can_be_written() -> None:
    text = (ROOT / "docs" / "PERFORMANCE.md").read_text()
    assert text.index("<!-- bench -->") < text.index("<!-- end of bench -->")


def test_discovery_is_measured():
    rows = discovery.measure(instances=3, rounds=1)
    assert len(rows) == (10 if shutil.which("consul") else 8) and all(row.ratio > 0 for row in rows)


def test_event_loop_stalls_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fleet, "_READ_MEMBERS", 50)
    monkeypatch.setattr(fleet, "_READ_REPEATS", 1)
    rows = fleet.measure_stalls()
    assert len(rows) == 7 and all(row.ratio > 0 for row in rows)


def test_each_request_is_measured_at_ten_times_the_size(monkeypatch) -> None:
    monkeypatch.setattr(scale, "_PASSES", 1)
    rows = scale.measure(["checks"], Size(members=10, checks=1, services=2, history=2), rounds=1)
    assert all(row.ratio > 0 and row.label.endswith("checks = 10") for row in rows)
    assert {row.label.split()[0] for row in rows} == {"CPU", "pause"}


@pytest.mark.parametrize(("pause", "verdict"), [(2.9, Verdict.MET), (3.1, Verdict.MISSED)])
def test_a_pause_has_the_same_verdict_at_any_speed_of_the_host(pause, verdict, monkeypatch) -> None:
    references_s = iter([0.008, 0.008, 0.03, 0.03, 0.1, 0.1])

    def measure_node(_size):
        reference_s = next(references_s)
        return scale._NodeRun({"a join": scale.Cost(reference_s, pause * reference_s)}, reference_s)

    monkeypatch.setattr(scale, "_measure_node", measure_node)
    growth, paused = scale.measure(["members"])
    assert growth.ratios == (1, 1, 1)
    assert (paused.ratios, paused.verdict) == (pytest.approx([pause] * 3), verdict)


def test_no_command_is_left_out_at_ten_times_the_size() -> None:
    measured = {command_in_line(line).handler for line in scale.LINES}
    others = {spec.name for spec in REGISTRY.values() if spec.handler not in measured}
    assert others <= {"retire", "stop", "leave", *PROMPT_COMMANDS, *"0123456789"}  # `retire` runs last


def test_tls_cost_is_measured_at_both_ends(tmp_path: Path) -> None:
    (row,) = tls.measure(tmp_path, rounds=1, calls=3)
    assert "bare `ssl`" in row.baseline and row.ratio > 0
