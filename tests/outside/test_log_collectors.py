"""The samples in config/collectors/ with the real programs: every event arrives once, as it was written."""

import json
import os
import pwd
import shutil
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from tests.outside.programs import CACHE_DIR, conda, vendor
from tests.support.log.collectors import (
    SAMPLES,
    ShippingLogFactory,
    as_lines,
    sample_events,
    send_all,
    shipping_logs,
)
from tests.support.polling import wait_until
from tests.support.processes import HOST, free_ports

EVENTS = {event["id"]: event for event in sample_events()}
# Elasticsearch can't have a tag or check `app` beside `app.a` until somebody chooses another type for them.
TAGGED = {
    name: {"type": "flat_object"} for name in ("tags", "previous_tags", "failing", "starting", "affects")
}


@pytest.fixture
def ship() -> Iterator[ShippingLogFactory]:
    with shipping_logs() as start:
        yield start


class Search:
    """A running OpenSearch."""

    def __init__(self, port: int) -> None:
        self.port = port

    def ask(self, method: str, path: str, body: bytes | None = None) -> Any:
        headers = {"Content-Type": "application/x-ndjson" if "_bulk" in path else "application/json"}
        url = f"http://{HOST}:{self.port}/{path}"
        with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method)) as answer:
            return json.load(answer)

    def install(self, **types: Mapping[str, str]) -> None:
        """Install the shipped index template, and start with no data."""
        template = json.loads((SAMPLES / "elasticsearch.json").read_text("utf-8"))
        template["template"]["mappings"]["properties"] |= types
        self.ask("PUT", "_index_template/gossipd", json.dumps(template).encode())
        self.ask("DELETE", "gossipd*")

    def refused(self, events: list[dict[str, Any]]) -> list[str]:
        """Index events, and return the errors for those that are rejected."""
        bulk = b"".join(b'{"index":{}}\n' + line for line in as_lines(events))
        done = self.ask("POST", "gossipd/_bulk?refresh=true", bulk)
        return [item["index"]["error"]["reason"] for item in done["items"] if "error" in item["index"]]

    def found(self, **query: Any) -> int:
        """Count the events with these values."""
        terms = [{"term": {name: value}} for name, value in query.items()]
        self.ask("POST", "gossipd*/_refresh")
        body = json.dumps({"query": {"bool": {"filter": terms}}}).encode()
        return int(self.ask("POST", "gossipd*/_count", body)["count"])


@pytest.fixture(scope="module")
def search() -> Iterator[Search]:
    """Run OpenSearch as an ordinary user, because it refuses to run as root."""
    opensearch = conda("opensearch", "opensearch")
    home = CACHE_DIR / "opensearch" / "libexec" / "opensearch"
    (home / "plugins").mkdir(exist_ok=True)
    port, other = free_ports(2)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        config = Path(folder, "config")
        shutil.copytree(home / "config", config)
        (config / "opensearch.yml").write_text(
            f"path.data: {folder}/data\npath.logs: {folder}/logs\nnetwork.host: {HOST}\n"
            f"http.port: {port}\ntransport.port: {other}\ndiscovery.type: single-node\n"
        )
        options = (config / "jvm.options").read_text().splitlines()
        (config / "jvm.options").write_text("\n".join(line for line in options if "gc.log" not in line))
        user = None
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody").pw_uid
            for path in (Path(folder), *Path(folder).rglob("*")):
                os.chown(path, user, -1)
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": folder,
            "OPENSEARCH_TMPDIR": folder,
            "OPENSEARCH_JAVA_HOME": str(CACHE_DIR / "opensearch" / "lib" / "jvm"),
            "OPENSEARCH_PATH_CONF": str(config),
            "OPENSEARCH_JAVA_OPTS": "-Xms512m -Xmx512m",
        }
        with Path(folder, "out").open("wb") as out:
            running = subprocess.Popen(
                [opensearch], cwd=folder, env=environment, user=user, stdout=out, stderr=out
            )
        one = Search(port)

        def is_ready() -> bool:
            with suppress(OSError):
                return bool(one.ask("GET", "_cluster/health")["status"] != "red")
            return False

        try:
            wait_until(is_ready, lambda: Path(folder, "out").read_text()[-3000:], 400)  # on a busy host
            yield one
        finally:
            running.terminate()
            running.wait(60)


@pytest.mark.long
def test_each_event_fits_the_types_for_elasticsearch(search: Search) -> None:
    search.install()
    events = [event for event in EVENTS.values() if "app." not in json.dumps(event)]
    assert search.refused(events) == []
    assert search.found() == len(events)
    assert search.found(event="member_described", **{"tags.app": "web"}) == 2
    assert search.found(event="setting_changed", value=1) == 1


@pytest.mark.long
def test_tags_with_dots_need_the_type_that_logging_md_names(search: Search) -> None:
    search.install()
    assert "app" in search.refused(list(EVENTS.values()))[0]
    search.install(**TAGGED)
    assert search.refused(list(EVENTS.values())) == []
    tag = "app.kubernetes.io/name"
    tagged = [event for event in EVENTS.values() if (event.get("tags") or {}).get(tag) == "web-1"]
    assert search.found(**{f"tags.{tag}": "web-1"}) == len(tagged) >= 2


@pytest.mark.long
def test_events_sent_through_vector_fit_the_types(search: Search) -> None:
    """Vector's `timestamp` is the time of an event, and gossipd's becomes `state_set`."""
    search.install(**TAGGED)
    events = [
        {**event, "timestamp": event["ts"]}
        | ({"state_set": event["timestamp"]} if "timestamp" in event else {})
        for event in EVENTS.values()
    ]
    assert search.refused(events) == []


class FluentBit:
    """A real Fluent Bit with the shipped configuration, optionally with another output."""

    def __init__(self, folder: Path, output: str = "") -> None:
        (self.port,) = free_ports(1)
        self.out = folder / "log" / "events.jsonl"  # the sample must create its directories
        sample = (SAMPLES / "fluent-bit.conf").read_text("utf-8")
        for ours, own in {
            "/var/lib/fluent-bit": folder / "lib",
            "/var/log/gossipd": self.out.parent,
            "9880": self.port,
        }.items():
            assert ours in sample
            sample = sample.replace(ours, str(own))
        if output:
            sample = sample[: sample.index("[OUTPUT]")] + output
        shutil.copy(SAMPLES / "fluent-bit-parsers.conf", folder)
        (folder / "fluent-bit.conf").write_text(sample, "utf-8")
        self.url = f"http://{HOST}:{self.port}/gossipd#type=application/json"
        self._running = subprocess.Popen(
            [vendor("fluent-bit"), "-q", "-c", "fluent-bit.conf"], cwd=folder, stdout=subprocess.DEVNULL
        )

    def written(self) -> int:
        """Return how many events are in its file by now."""
        return self.out.read_bytes().count(b"\n") if self.out.exists() else 0

    def stop(self) -> None:
        self._running.terminate()
        self._running.wait(60)


def test_fluent_bit_writes_each_event_as_it_was(ship: ShippingLogFactory, tmp_path: Path) -> None:
    collector = FluentBit(tmp_path)
    try:
        send_all(ship(tmp_path / "spool", collector.url), EVENTS.values())
        wait_until(lambda: collector.written() == len(EVENTS), "all written")
    finally:
        collector.stop()
    written = [json.loads(line) for line in collector.out.read_text("utf-8").splitlines()]
    assert {event["id"]: event for event in written} == EVENTS


@pytest.mark.long
def test_fluent_bit_brings_each_event_to_elasticsearch(
    ship: ShippingLogFactory, tmp_path: Path, search: Search
) -> None:
    search.install(**TAGGED)
    options = {"name": "opensearch", "match": "*", "host": HOST, "port": search.port, "index": "gossipd"}
    options |= {"id_key": "id", "suppress_type_name": "on"}
    collector = FluentBit(
        tmp_path, "[OUTPUT]\n" + "".join(f"    {key} {value}\n" for key, value in options.items())
    )
    try:
        send_all(ship(tmp_path / "spool", collector.url), EVENTS.values())
        wait_until(lambda: search.found() == len(EVENTS), lambda: f"{search.found()} of {len(EVENTS)}")
    finally:
        collector.stop()
    assert search.found(**{"@timestamp": "2026-12-17T09:00:07.000Z||/s"}) == 1


def test_fluentd_writes_each_event_as_it_was(ship: ShippingLogFactory, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    sample = (SAMPLES / "fluentd.conf").read_text("utf-8")
    (tmp_path / "fluentd.conf").write_text(sample.replace("/var/", f"{tmp_path}/").replace("9880", str(port)))

    def read_written() -> bytes:
        return b"".join(path.read_bytes() for path in tmp_path.glob("log/gossipd/events.*.log"))

    running = subprocess.Popen([vendor("fluentd"), "-qq", "--no-supervisor", "-c", tmp_path / "fluentd.conf"])
    try:
        send_all(ship(tmp_path / "spool", f"http://{HOST}:{port}/gossipd"), EVENTS.values())
        wait_until(lambda: read_written().count(b"\n") == len(EVENTS), "all written")
    finally:
        running.terminate()
        running.wait(60)
    assert {event["id"]: event for event in map(json.loads, read_written().splitlines())} == EVENTS
    assert [*tmp_path.glob("log/gossipd/*")] == [tmp_path / "log/gossipd/events.20261217.log"]


@pytest.fixture
def victoria_logs(tmp_path: Path) -> Iterator[int]:
    """Run VictoriaLogs with a retention of more than a week; yield its port."""
    (port,) = free_ports(1)
    options = [f"-storageDataPath={tmp_path}/data", f"-httpListenAddr={HOST}:{port}", "-retentionPeriod=100y"]
    running = subprocess.Popen([vendor("victoria-logs"), *options], stderr=subprocess.DEVNULL)
    yield port
    running.terminate()
    running.wait(60)


@pytest.mark.parametrize(
    "url",
    [
        "http://{}/insert/jsonline?_stream_fields=node&_time_field=ts&_msg_field=event",
        "loki+http://{}/insert/loki/api/v1/push?label=job:gossipd&label=host:web1",
    ],
)
def test_victoria_logs_finds_each_event_in_either_format(
    url: str, ship: ShippingLogFactory, tmp_path: Path, victoria_logs: int
) -> None:
    where = f"{HOST}:{victoria_logs}"
    send_all(ship(tmp_path / "spool", url.format(where)), EVENTS.values())
    found: dict[str, dict[str, str]] = {}

    def has_all() -> bool:
        query = f"http://{where}/select/logsql/query?query=*&limit=10000"
        with urllib.request.urlopen(query) as answer:
            found.update({event["id"]: event for event in map(json.loads, answer)})
        return len(found) == len(EVENTS)

    wait_until(has_all, lambda: f"{len(found)} of {len(EVENTS)}")
    for number, event in EVENTS.items():
        assert datetime.fromisoformat(found[number]["_time"]) == datetime.fromisoformat(event["ts"])
        assert found[number]["level"] == event["level"]
        assert event["event"] in (found[number]["_msg"], found[number].get("event"))
