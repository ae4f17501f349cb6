"""The load generator's pure parts: what it refuses, how clients are shared out, what it reports."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.load.clients import CLIENT_KINDS
from gossip.load.options import distribute_clients, parse_mix, parse_options
from gossip.load.report import LoadSummary, ServerUsage, format_summary, summary_to_json
from gossip.load.tally import Tally
from tests.support.config_helpers import refused_in_one_line

MIX = "honest=85,ask=4,pull=1,never_read=2,slow=2,rubbish=4,flood=2"

# What it refuses.


@pytest.mark.parametrize(
    ("args", "said"),
    [
        (["192.0.2.1:5001"], "--allow-remote"),
        (["[2001:db8::1]:5001"], "--allow-remote"),
        (["example.org:5001"], "TARGET 'example.org:5001'"),
        ([], "TARGET"),
        (["127.0.0.1:5001", "--spawn"], "--spawn"),
        (["127.0.0.1:5001", "--members", "5"], "--spawn"),
        (["127.0.0.1:5001", "--clients", "0"], "--clients"),
        (["127.0.0.1:5001", "--rate", "nan"], "--rate"),
        (["127.0.0.1:5001", "--warmup-s", "-1"], "--warmup-s"),
        (["127.0.0.1:5001", "--expect", "p98<1ms"], "as in p99<20ms"),
        (["127.0.0.1:5001", "--expect", "p99<1"], "expected us or µs or ms or s after 1"),
        (["127.0.0.1:5001", "--processes", "0"], "--processes"),
        (["127.0.0.1:5001", "--pulls", "5", "--duration-s", "5"], "--pulls"),
        (["127.0.0.1:5001", "--mix", "honset=1"], "honset"),
        (["127.0.0.1:5001", "--mix", "honest=-1"], "weight"),
        (["127.0.0.1:5001", "--mix", "flood=1"], "nobody pulls"),
        (["127.0.0.1:5001", "--mix", MIX, "--clients", "6"], "too few"),
    ],
)
def test_refused_in_one_line(args: list[str], said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert said in refused_in_one_line(parse_options, args, capsys)


def test_loopback_needs_no_permission() -> None:
    for target in ("127.0.0.1:5001", "127.200.0.1:5001", "[::1]:5001"):
        assert str(parse_options([target]).target) == target


# Its pure parts.

MIXES = st.dictionaries(st.sampled_from(list(CLIENT_KINDS)), st.integers(1, 1000), min_size=1)


@given(MIXES, st.integers(len(CLIENT_KINDS), 5000))
def test_clients_are_shared_out_by_weight(mix: dict[str, int], clients: int) -> None:
    assert parse_mix(",".join(f"{kind}={weight}" for kind, weight in mix.items())) == mix
    given_ = distribute_clients(mix, clients)
    assert sum(given_.values()) == clients
    for kind, weight in mix.items():
        assert given_[kind] >= 1
        assert abs(given_[kind] - clients * weight / sum(mix.values())) <= len(mix)


def summary(
    *args: str, failed: int = 0, is_node_busy: bool = False, processes: int = 1, **tally: float
) -> LoadSummary:
    """Return that of a load of 2 s in which a pull took 1 ms, one 2 ms, and so on to 100 ms."""
    parts = [Tally(**{"elapsed_s": 2.0, "cpu_s": 1.0, **tally}) for _ in range(processes)]  # type: ignore[arg-type]
    for value in range(1000, 101_000, 1000):
        parts[value // 1000 % processes].latency_us["honest"].record(value)
    parts[0].connections["honest"] = 100
    if failed:
        parts[0].errors["honest", "reset"] = failed
    server = ServerUsage(123, 0.01, 1.9 * is_node_busy, 50 * 2**20, 2**20)
    return LoadSummary("x", parse_options(["127.0.0.1:5001", *args]), parts, server, False)


def test_the_summary_tells_quantiles_and_the_cost_to_the_server() -> None:
    told = summary_to_json(summary())
    times = {"p50": 50.015, "p90": 90.047, "p99": 99.007, "p99_9": 100.0, "max": 100.0, "mean": 50.5}
    assert told["latency_ms"] == times
    assert told["pulls_per_s"] == 50
    cost = {"cpu_us_per_pull": 100.0, "cpu_share": 0.005, "rss_bytes": 50 * 2**20, "rss_growth_bytes": 2**20}
    assert told["server"] == {"pid": 123} | cost
    json.dumps(told)
    assert any("CPU 100 µs a pull" in line for line in format_summary(summary()))


@pytest.mark.parametrize(
    ("made", "said"),
    [
        (summary(cpu_s=1.8), "The clients were the bottleneck: they used 90% of a core"),
        (summary(cpu_s=0.2, wait_s=1.6, processes=2), "The clients were the bottleneck: they spent 80%"),
        (summary(generator_late=2), "The clients fell behind"),
    ],
)
def test_clients_that_were_the_bottleneck_say_so_first(made: LoadSummary, said: str) -> None:
    assert made.was_bottleneck
    assert format_summary(made)[0].startswith(said)
    for well in (summary(), summary(cpu_s=1.8, is_node_busy=True)):
        assert (well.was_bottleneck, well.notes) == (False, [])


def test_a_closed_loop_says_what_it_can_not_show() -> None:
    assert "The node answered nobody for 2.0 s" in summary(quiet_s=2.0).notes[0]
    assert "with --rate 25 they do" in summary(quiet_s=2.0).notes[0]
    assert summary("--rate", "50", quiet_s=2.0).notes == []


@pytest.mark.parametrize(
    ("limit", "status", "found"),
    [
        ("p99 < 100ms", 0, "yes, it was 99.01ms"),
        ("p99.9<0.1s", 3, "NO, it was 0.1s"),
        ("mean<=50500us", 0, "yes, it was 5.05e+04us"),
        ("rate>=50", 0, "yes, it was 50"),
        ("rate>50/s", 3, "NO, it was 50/s"),
        ("cpu<0.1ms", 3, "NO, it was 0.1ms"),
        ("failed<5%", 0, "yes, it was 3.846%"),
        ("failed<4", 3, "NO, it was 4"),
    ],
)
def test_a_limit_has_an_exit_status_of_its_own(limit: str, status: int, found: str) -> None:
    made = summary("--expect", limit, failed=4 if "failed" in limit else 0)
    assert made.exit_status == status
    assert format_summary(made)[0] == f"expected {limit}: {found}"
    assert summary_to_json(made)["expected"][0]["is_met"] == (status == 0)  # type: ignore[index]


def test_a_load_without_answers_reaches_nothing() -> None:
    nothing = LoadSummary(
        "x", parse_options(["127.0.0.1:5001", "--expect", "p99<1s"]), [Tally()], None, False
    )
    assert nothing.exit_status == 3


def test_only_a_failed_pull_makes_the_exit_status() -> None:
    assert (summary().exit_status, summary(failed=3).exit_status) == (0, 1)
    assert any("honest reset 3" in line for line in format_summary(summary(failed=3)))
