"""The bundled Prometheus and Grafana files, checked with promtool and against the metrics of a node."""

import json
import re
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from gossip.features.http.metrics import EventMetrics, build_registry
from gossip.server.api import Problem
from tests.support.doc_samples import prometheus_samples
from tests.support.fake_node import PEER, FakeNodeApi, tombstone_view
from tests.support.metrics import FakeShipping, make_state_metrics
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, ROOT, HeadlessNode, free_ports, settings, starting

FOLDER = ROOT / "config" / "collectors"
RULES, RULES_TEST = FOLDER / "gossipd.rules.yml", FOLDER / "gossipd.rules.test.yml"
DASHBOARD = json.loads((FOLDER / "grafana-dashboard.json").read_text())
METRIC = re.compile(r"\b(?:gossipd|process)_[a-z_]+\b(?!\")")

needs_promtool = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="promtool is missing; on Debian: apt-get install prometheus"
)
needs_prometheus = pytest.mark.skipif(
    shutil.which("prometheus") is None, reason="prometheus is missing; on Debian: apt-get install prometheus"
)


def exposed() -> set[str]:
    """Return the names that a node's samples have; a label's values make no difference."""
    node = FakeNodeApi()
    node.blocked.append(tombstone_view(PEER, "left", 60.0, 7.5, status="left"))
    problem = Problem("unsaved", "error", "", "state is not saved", "", "free disk space")
    state = replace(make_state_metrics(node, FakeShipping()), problems=lambda: [problem])
    text = generate_latest(build_registry(EventMetrics(), state)).decode()
    return {sample.name for family in text_string_to_metric_families(text) for sample in family.samples}


def panels() -> list[dict[str, Any]]:
    return [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]


def queries() -> list[str]:
    return [target["expr"] for panel in panels() for target in panel["targets"]]


def rule_lines(key: str) -> list[str]:
    return re.findall(rf"^ +(?:- )?{key}: (.*)$", RULES.read_text(), re.MULTILINE)


# The files.


def test_rules_and_dashboard_use_only_what_a_node_exposes() -> None:
    names = exposed()
    for where, text in (("rules", RULES.read_text()), ("dashboard", "\n".join(queries()))):
        used = set(METRIC.findall(text)) - {"gossipd_rules", "gossipd_test"}
        assert used and used <= names, (where, used - names)


def test_all_samples_use_the_job_name_of_the_rules() -> None:
    text = "".join(path.read_text() for path in (*FOLDER.glob("*.yml"), *(ROOT / "docs").rglob("*.md")))
    (of_an_application,) = prometheus_samples("Scraping a service through the catalog")
    text = text.replace(of_an_application, "")
    assert set(re.findall(r"""job(?:_name: |=")(\w+)""", text)) == {"gossipd"}


def test_every_alert_is_tested_and_says_what_to_do() -> None:
    alerts, tested = rule_lines("alert"), RULES_TEST.read_text()
    assert alerts and len(alerts) == len(set(alerts))
    for alert in alerts:
        assert re.search(rf"alertname: {alert}\b", tested), f"{alert}: not in {RULES_TEST.name}"
    for key in ("expr", "severity", "summary", "description"):
        found = re.findall(rf"\b{key}: *\S", RULES.read_text())
        assert len(found) == len(alerts), key


def test_the_dashboard_can_be_imported_anywhere() -> None:
    source, node = DASHBOARD["templating"]["list"]
    assert (source["name"], source["type"], source["query"]) == ("datasource", "datasource", "prometheus")
    assert (node["name"], node["type"]) == ("instance", "query")
    assert "id" not in DASHBOARD
    ids = [panel["id"] for panel in DASHBOARD["panels"]]
    assert len(ids) == len(set(ids))
    taken: set[tuple[int, int]] = set()
    for panel in panels():
        assert panel["title"] and panel["description"].endswith(".")
        assert panel["datasource"]["uid"] == "${datasource}"
        assert all('instance=~"$instance"' in target["expr"] for target in panel["targets"])
        at = panel["gridPos"]
        cells = {(at["x"] + dx, at["y"] + dy) for dx in range(at["w"]) for dy in range(at["h"])}
        assert not cells & taken and at["x"] + at["w"] <= 24
        taken |= cells


def test_every_metric_has_help_and_the_manual_names_no_unknown_metric() -> None:
    registry = build_registry(EventMetrics(), make_state_metrics(FakeNodeApi(), FakeShipping()))
    families = list(text_string_to_metric_families(generate_latest(registry).decode()))
    assert [family.name for family in families if len(family.documentation.split()) < 3] == []
    names = {f"{family.name}_total" if family.type == "counter" else family.name for family in families}
    shown = set(re.findall(r"`(gossipd_\w+)", (ROOT / "docs" / "METRICS.md").read_text()))
    assert shown and shown <= names


# Fields that log collectors set themselves. They reject or alter an event that has one.
THEIRS = {
    *("@timestamp", "@version", "@metadata", "_id", "_index", "_msg", "_source", "_stream", "_tags", "_time"),
    *(
        "date",
        "headers",
        "host",
        "http",
        "log",
        "message",
        "source_type",
        "tags",
        "time",
        "timestamp",
        "type",
    ),
    *("url", "user_agent"),
}


def test_no_new_event_field_collides_with_log_collector_fields() -> None:
    """The samples for Logstash and Vector deal with those three."""
    schema = json.loads((ROOT / "config" / "events.schema.json").read_text())["$defs"]
    ours = {name for event in schema.values() for name in event.get("properties", {})}
    assert ours & THEIRS == {"host", "tags", "timestamp"}
    logstash = (FOLDER / "logstash.conf").read_text()
    targets = re.findall(r'^ +\w+_target_field => "(.*)"', logstash, re.MULTILINE)
    assert len(targets) == 2 and all(target.startswith("[@metadata]") for target in targets)


@needs_promtool
@pytest.mark.parametrize(
    "args",
    [
        ("check", "config", "prometheus.yml"),
        ("check", "rules", RULES.name),
        ("test", "rules", RULES_TEST.name),
    ],
    ids=" ".join,
)
def test_promtool_finds_nothing_wrong(args: tuple[str, ...]) -> None:
    done = subprocess.run(["promtool", *args], cwd=FOLDER, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "SUCCESS" in done.stdout


@needs_promtool
def test_promtool_finds_nothing_wrong_with_what_a_node_exposes() -> None:
    text = generate_latest(build_registry(EventMetrics(), make_state_metrics(FakeNodeApi(), FakeShipping())))
    done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


# A real Prometheus.


class Prometheus:
    """A client for the HTTP API of a running Prometheus."""

    def __init__(self, port: int) -> None:
        self._url = f"http://{HOST}:{port}"

    def get(self, path: str, **fields: str) -> Any:
        """Return the data of an answer, or None while there is none."""
        try:
            with urllib.request.urlopen(
                f"{self._url}{path}?{urllib.parse.urlencode(fields)}", timeout=DEADLINE_S
            ) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            if error.code == 503:  # still starting
                return None
            raise AssertionError(f"{fields}: {error.read().decode()}") from None
        except urllib.error.URLError, ConnectionError:
            return None

    def value(self, query: str) -> float | None:
        """Return the single value of a query, or None."""
        data = self.get("/api/v1/query", query=query)
        return float(data["result"][0]["value"][1]) if data and data["result"] else None

    def rules(self) -> list[dict[str, Any]]:
        (group,) = self.get("/api/v1/rules")["groups"]
        return list(group["rules"])

    def members(self) -> set[tuple[str, ...]]:
        """Return the name, role and address of each target discovered through a node."""
        targets = (self.get("/api/v1/targets", state="active") or {}).get("activeTargets", [])
        found = [target["labels"] for target in targets if target["scrapePool"] == "members"]
        return {tuple(labels.get(key, "") for key in ("name", "role", "instance")) for labels in found}


@contextmanager
def prometheus(folder: Path, *targets: int) -> Iterator[Prometheus]:
    """Run Prometheus with the bundled files, but with these targets and short intervals.

    The first target provides service discovery, configured as in docs/METRICS.md.
    """
    shipped = (FOLDER / "prometheus.yml").read_text()
    listed = "".join(f"          - {HOST}:{port}\n" for port in targets)
    config = re.sub(r"( +- 127\.0\.0\.1:5101\n)", listed, shipped.replace("15s", "500ms"))
    config = config.replace("//127.0.0.1:5101", f"//{HOST}:{targets[0]}")
    config = config.replace("port_tag=metrics", "port_tag=none")  # the `metrics` tags here lead nowhere
    assert config.count("500ms") == 3 and listed in config
    members = prometheus_samples("Targets")[0].partition("scrape_configs:\n")[2].replace("15s", "500ms")
    members = members.replace("job_name: gossipd", "job_name: members")  # beside the bundled job
    assert "127.0.0.1:5101" in members and "500ms" in members
    config += members.replace("127.0.0.1:5101", f"{HOST}:{targets[0]}")
    (folder / "prometheus.yml").write_text(config)
    shutil.copy(RULES, folder)
    port = free_ports(1)[0]
    args = [f"--config.file={folder / 'prometheus.yml'}", f"--storage.tsdb.path={folder / 'data'}"]
    with (folder / "prometheus.log").open("wb") as log:
        process = subprocess.Popen(
            ["prometheus", *args, f"--web.listen-address={HOST}:{port}"], stdout=log, stderr=log
        )
    try:
        yield Prometheus(port)
    finally:
        process.terminate()
        process.wait(60)


@needs_prometheus
def test_a_real_prometheus_scrapes_two_nodes_answers_every_query_and_keeps_the_dead(tmp_path: Path) -> None:
    first, second, one, other, here, there = free_ports(6)
    with starting(tmp_path) as start, prometheus(tmp_path, one, other) as server:
        own = settings(http__listen=f":{one}", tags__metrics=here, tags__role="db", suspicion__refused_s=0)
        start(HeadlessNode, first, "--set", "node.name=a", *own)
        own = settings(http__listen=f":{other}", tags__metrics=there)
        peer = start(HeadlessNode, second, "--set", "node.name=b", "--join", f"{HOST}:{first}", *own)
        log = tmp_path / "prometheus.log"
        wait_until(
            lambda: server.value('sum(gossipd_members{status="ok"})') == 4,
            lambda: f"both nodes with two members each: {log.read_text()[-2000:]}",
        )
        for both in (  # each is waited for, as a busy node is sometimes scraped too late
            'gossipd_members{status="ok"} == 2',
            'up{job="gossipd"} == 1',
            "gossipd_ready == 1",
            "process_resident_memory_bytes > 1e6",
        ):
            wait_until(lambda: server.value(f"count({both})") == 2, f"both nodes with {both}")  # noqa: B023
        wait_until(lambda: (server.value("min(gossipd_rounds_total)") or 0) > 2, "rounds")

        for query in queries():
            plain = query.replace("$instance", ".*").replace("$__rate_interval", "1m")
            assert "$" not in plain
            assert server.get("/api/v1/query", query=plain) is not None
        wait_until(lambda: {rule["health"] for rule in server.rules()} == {"ok"}, "every rule evaluated")
        assert [rule["name"] for rule in server.rules()] == rule_lines("alert")
        assert [rule["name"] for rule in server.rules() if rule["state"] == "firing"] == []

        left = ("a", "db", f"{HOST}:{here}")
        wait_until(lambda: server.members() == {left, ("b", "", f"{HOST}:{there}")}, "both as targets")
        peer.kill()
        wait_until(lambda: server.value('sum(gossipd_members{status="dead"})') == 1, "the death")
        with urllib.request.urlopen(f"http://{HOST}:{one}/sd?port_tag=metrics") as response:
            assert [group["labels"]["__meta_gossipd_status"] for group in json.load(response)] == [
                "ok",
                "dead",
            ]
