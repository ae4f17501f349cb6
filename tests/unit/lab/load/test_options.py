"""The load tester's argument validation, distribution of clients, and report."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.common.addressing.own_address import list_interface_ips
from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.wire.address import Address
from gossip.lab.load.clients import CLIENT_KINDS
from gossip.lab.load.options import distribute_clients, parse_mix, parse_options
from gossip.lab.load.report import format_summary, summary_to_json
from gossip.lab.load.summary import LoadSummary, ServerUsage
from gossip.lab.load.tally import Tally
from gossip.server.net import resolver
from tests.support.config_helpers import refused_in_one_line
from tests.support.peers import FakePeer, sends

MIX = "honest=85,ask=4,pull=1,never_read=2,slow=2,rubbish=4,flood=2"

# Invalid arguments.


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (["192.0.2.1:5001"], "--allow-remote"),
        (["[2001:db8::1]:5001"], "--allow-remote"),
        (["127.0.0.01:5001"], "TARGET '127.0.0.01:5001'"),
        (["127.0.0.1:5001", "--set", "node.state=1"], "--spawn"),
        (["--spawn", "--config", "/dev/null"], "--config needs a TARGET"),
        ([], "TARGET"),
        (["127.0.0.1:5001", "--spawn"], "--spawn"),
        (["127.0.0.1:5001", "--members", "5"], "--spawn"),
        (["127.0.0.1:5001", "--clients", "0"], "--clients"),
        (["127.0.0.1:5001", "--rate", "nan"], "--rate"),
        (["127.0.0.1:5001", "--warmup-s", "-1"], "--warmup-s"),
        (["127.0.0.1:5001", "--expect", "p999<1ms"], "as in p99<20ms"),
        (["127.0.0.1:5001", "--expect", "p99<1"], "expected us or µs or ms or s after 1"),
        (["127.0.0.1:5001", "--processes", "0"], "--processes"),
        (["127.0.0.1:5001", "--pulls", "5", "--duration-s", "5"], "--pulls"),
        (["127.0.0.1:5001", "--mix", "honset=1"], "honset"),
        (["127.0.0.1:5001", "--mix", "honest=-1"], "weight"),
        (["127.0.0.1:5001", "--mix", "flood=1"], "no client in --mix"),
        (["127.0.0.1:5001", "--mix", MIX, "--clients", "6"], "too few"),
    ],
)
def test_refused_in_one_line(args: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert message in refused_in_one_line(parse_options, args, capsys)


def test_loopback_needs_no_permission() -> None:
    for target in ("127.0.0.1:5001", "127.200.0.1:5001", "[::1]:5001"):
        assert str(parse_options([target]).target) == target


def test_no_address_of_this_host_needs_permission() -> None:
    for _, ip in list_interface_ips():
        assert parse_options([str(Address(ip, 5001))]).target == Address(ip, 5001)


@pytest.mark.parametrize(
    ("args", "limits"),
    [
        ("", (100_000, 30.0)),
        ("--pulls 100000", (100_000, None)),
        ("--duration-s 60", (None, 60.0)),
        ("--rate 10", (100_000, None)),
        ("--ramp", (100_000, None)),
        ("--against HEAD", (100_000, None)),
    ],
)
def test_only_a_closed_loop_without_a_limit_ends_after_30_s(args, limits) -> None:
    options = parse_options(["--spawn", *args.split()])
    assert (options.pulls, options.duration_s) == limits


def resolve_names_to(monkeypatch, *ips):
    monkeypatch.setattr(resolver, "lookup_host", lambda _, port: [((ip, port),) for ip in ips])


def test_the_guard_applies_to_the_resolved_address(monkeypatch, capsys):
    resolve_names_to(monkeypatch, "192.0.2.1")
    assert "192.0.2.1:5001 is not on this host" in refused_in_one_line(parse_options, ["seed.test"], capsys)
    assert str(parse_options(["seed.test", "--allow-remote"]).target) == "192.0.2.1:5001"
    resolve_names_to(monkeypatch, "192.0.2.1", "127.0.0.1")
    assert str(parse_options(["seed.test:7"]).target) == "127.0.0.1:7"


def test_a_host_name_leads_to_the_address_that_listens(monkeypatch):
    with FakePeer(sends(b"")) as node:
        resolve_names_to(monkeypatch, "127.0.0.2", node.address.host, "127.0.0.3")
        assert parse_options([f"seed.test:{node.address.port}"]).target == node.address


# TLS.


@pytest.fixture
def secret(tmp_path):
    (tmp_path / "secret").write_text(format_secrets([generate_secret()]))
    return tmp_path / "secret"


@pytest.mark.parametrize(
    ("args", "clients"), [((), 20), (("--clients", "300"), 300), (("--rate", "5"), 1000), (("--ramp",), 1000)]
)
def test_a_closed_loop_with_tls_has_too_few_clients_to_be_shed(args, clients, secret):
    assert parse_options(["--spawn", "--secret", str(secret), *args]).total_clients == clients
    assert parse_options(["--spawn"]).total_clients == 1000


def test_the_clients_of_a_spawned_node_that_prefers_tls_use_it(secret):
    result = summary("--secret", str(secret))
    assert "transport    TLS" in format_summary(result)
    assert summary_to_json(summary())["transport"] == "plaintext"
    assert parse_options(["--spawn", f"--set=tls.secret={secret}", "--set=tls.mode=prefer"]).tls is not None


@pytest.mark.parametrize(
    "other",
    [
        '[node]\ncluster = "${NO_SUCH_VARIABLE:?required}"',
        '[notify]\nurls = ["${NO_SUCH_VARIABLE}"]',
        '[log]\nsinks = ["http://127.0.0.1:8099/in"]',
    ],
    ids=["variable", "receiver", "spool"],
)
def test_only_the_tls_section_of_a_nodes_settings_is_read(other, secret, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("SECRET", str(secret))
    (tmp_path / "a.toml").write_text(f'{other}\n[tls]\nsecret = "${{SECRET}}"\n')
    args = ["127.0.0.1:5001", "-c", str(tmp_path)]
    assert parse_options(args).tls is not None
    for text, message in (('[tls]\nmode = "sometimes"', "b.toml: tls.mode"), ("[tls", "b.toml: ")):
        (tmp_path / "b.toml").write_text(text)
        assert message in refused_in_one_line(parse_options, args, capsys)


# Client distribution and the report.

MIXES = st.dictionaries(st.sampled_from(list(CLIENT_KINDS)), st.integers(1, 1000), min_size=1)


@given(MIXES, st.integers(len(CLIENT_KINDS), 5000))
def test_clients_are_distributed_by_weight(mix: dict[str, int], clients: int) -> None:
    assert parse_mix(",".join(f"{kind}={weight}" for kind, weight in mix.items())) == mix
    given_ = distribute_clients(mix, clients)
    assert sum(given_.values()) == clients
    for kind, weight in mix.items():
        assert given_[kind] >= 1
        assert abs(given_[kind] - clients * weight / sum(mix.values())) <= len(mix)


def summary(
    *args: str, failed: int = 0, is_node_busy: bool = False, processes: int = 1, **tally: float
) -> LoadSummary:
    """Return the summary of a 2 s load test with 100 pulls that took 1 ms, 2 ms, ... 100 ms."""
    parts = [Tally(**{"elapsed_s": 2.0, "cpu_s": 1.0, **tally}) for _ in range(processes)]
    for value in range(1000, 101_000, 1000):
        parts[value // 1000 % processes].latency_us["honest"].record(value)
    parts[0].connections["honest"] = 100
    if failed:
        parts[0].errors["honest", "reset"] = failed
    server = ServerUsage(123, 0.01, 1.9 * is_node_busy, 50 * 2**20, 2**20)
    return LoadSummary("x", parse_options(["127.0.0.1:5001", *args]), parts, server, False)


def test_the_summary_reports_quantiles_and_server_cost() -> None:
    report = summary_to_json(summary())
    times = {"p50": 50.015, "p90": 90.047, "p99": 99.007, "p99_9": 100.0, "max": 100.0, "mean": 50.5}
    assert report["latency_ms"] == times | {"p95": 95.039}
    assert report["pulls_per_s"] == 50
    cost = {"cpu_us_per_pull": 100.0, "cpu_share": 0.005, "rss_bytes": 50 * 2**20, "rss_growth_bytes": 2**20}
    assert report["server"] == {"pid": 123} | cost
    json.dumps(report)
    assert any("CPU 100 µs per pull" in line for line in format_summary(summary()))


@pytest.mark.parametrize(
    ("result", "message"),
    [
        (summary(cpu_s=1.8), "The clients were the bottleneck: they used 90% of a core"),
        (summary(cpu_s=0.2, wait_s=1.6, processes=2), "The clients were the bottleneck: they spent 80%"),
        (summary(generator_late=2), "The clients fell behind"),
    ],
)
def test_a_generator_bottleneck_is_reported_first(result: LoadSummary, message: str) -> None:
    assert result.was_bottleneck
    assert format_summary(result)[0].startswith(message)
    for unhindered in (summary(), summary(cpu_s=1.8, is_node_busy=True)):
        assert not unhindered.was_bottleneck
        assert "clients" not in str(summary_to_json(unhindered)["notes"])


@pytest.mark.parametrize(
    ("limit", "status", "found"),
    [
        ("p99 < 100ms", 0, "yes, it was 99.01ms"),
        ("p95<96ms", 0, "yes, it was 95.04ms"),
        ("p99.99<100ms", 3, "NO, it was 100ms"),
        ("p100<=100ms", 0, "yes, it was 100ms"),
        ("p99.9<0.1s", 3, "NO, it was 0.1s"),
        ("mean<=50500us", 0, "yes, it was 50,500us"),
        ("rate>=50", 0, "yes, it was 50"),
        ("rate>50/s", 3, "NO, it was 50/s"),
        ("cpu<0.1ms", 3, "NO, it was 0.1ms"),
        ("failed<5%", 0, "yes, it was 3.846%"),
        ("failed<4", 3, "NO, it was 4"),
    ],
)
def test_a_missed_limit_gives_exit_status_3(limit: str, status: int, found: str) -> None:
    result = summary("--expect", limit, failed=4 if "failed" in limit else 0)
    assert result.exit_status == status
    assert format_summary(result)[0] == f"expected {limit}: {found}"
    assert summary_to_json(result)["expected"][0]["is_met"] == (status == 0)


def test_a_load_without_replies_misses_its_limit() -> None:
    nothing = LoadSummary(
        "x", parse_options(["127.0.0.1:5001", "--expect", "p99<1s"]), [Tally()], None, False
    )
    assert nothing.exit_status == 3


def test_failed_pulls_give_exit_status_1() -> None:
    assert (summary().exit_status, summary(failed=3).exit_status) == (0, 1)
    assert any("honest reset 3" in line for line in format_summary(summary(failed=3)))
