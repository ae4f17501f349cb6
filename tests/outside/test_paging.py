"""The manual's recipes for Alertmanager and PagerDuty, with a real Prometheus and Alertmanager."""

import json
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.outside.programs import debian
from tests.support.doc_samples import prometheus_samples
from tests.support.polling import wait_until
from tests.support.processes import HOST, ROOT, HeadlessNode, Spawn, free_ports, settings

KEY = "0123456789abcdef" * 2
EVENTS: list[dict[str, Any]] = []


def is_valid_event(body: bytes) -> bool:
    """Apply the documented rules of PagerDuty's Events API v2."""
    try:
        event = json.loads(body)
        if len(body) > 512_000 or event["routing_key"] != KEY or len(event.get("dedup_key", "")) > 255:
            return False
        if event["event_action"] != "trigger":
            return event["event_action"] in ("acknowledge", "resolve") and bool(event["dedup_key"])
        payload = event["payload"]
        is_described = 0 < len(payload["summary"]) <= 1024 and bool(payload["source"])
        return is_described and payload["severity"] in ("critical", "error", "warning", "info")
    except ValueError, KeyError, TypeError:
        return False


class PagerDuty(BaseHTTPRequestHandler):
    """A stand-in that appends valid events to `EVENTS`, and refuses the others."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        is_valid = self.path == "/v2/enqueue" and is_valid_event(body)
        if is_valid:
            EVENTS.append(json.loads(body))
        self.send_response(202 if is_valid else 400)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def pagerduty() -> Iterator[str]:
    EVENTS.clear()
    with ThreadingHTTPServer((HOST, 0), PagerDuty) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{HOST}:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize("change", [{"severity": "page"}, {"summary": "x" * 1025}, {"source": ""}])
def test_the_stand_in_refuses_invalid_events(change: dict[str, str]) -> None:
    payload = {"summary": "x", "source": "web-1", "severity": "info"}
    event = {"routing_key": KEY, "event_action": "trigger"}
    assert is_valid_event(json.dumps(event | {"payload": payload}).encode())
    assert not is_valid_event(json.dumps(event | {"payload": payload | change}).encode())


def write_configuration(directory: Path, pagerduty: str, metrics: int, alertmanager: int) -> None:
    """Write the samples with local addresses and shorter intervals."""
    alerting, routing = prometheus_samples("Alertmanager and PagerDuty")
    routing = routing.replace("https://events.pagerduty.com", pagerduty)
    assert f"url: {pagerduty}/" in routing
    routing = routing.replace("/etc/prometheus", str(directory))
    (directory / "alertmanager.yml").write_text(re.sub(r": \d+s\b", ": 1s", routing))
    (directory / "pagerduty.key").write_text(f"{KEY}\n")
    samples = ROOT / "config" / "collectors"
    shutil.copy(samples / "gossipd.rules.yml", directory)
    scraping = (samples / "prometheus.yml").read_text().replace("15s", "1s").replace(":5101", f":{metrics}")
    (directory / "prometheus.yml").write_text(scraping + alerting.replace(":9093", f":{alertmanager}"))


@pytest.mark.long
def test_a_failing_check_triggers_and_resolves_a_page(spawn: Spawn, pagerduty: str, tmp_path: Path) -> None:
    port, metrics, prometheus, alertmanager = free_ports(4)
    write_configuration(tmp_path, pagerduty, metrics, alertmanager)
    commands = [
        [debian("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=series"],
        [debian("prometheus-alertmanager"), "--config.file=alertmanager.yml", "--storage.path=silences"],
    ]
    commands[0].append(f"--web.listen-address={HOST}:{prometheus}")
    commands[1] += [f"--web.listen-address={HOST}:{alertmanager}", "--cluster.listen-address="]
    repaired = tmp_path / "repaired"
    check = settings(checks__shop=f"exec:test -e {repaired}", health__every_s=1, health__startup_s=0)
    spawn(HeadlessNode, port, "--name", "web-1", *check, *settings(http__listen=f"{HOST}:{metrics}"))
    log = tmp_path / "servers.log"

    def keys(action: str) -> set[str]:
        pages = [each for each in EVENTS if each["event_action"] == action]
        summary = "Health check shop is failing on web-1"
        return {each["dedup_key"] for each in pages if each["payload"]["summary"] == summary}

    with ExitStack() as stack:
        out = stack.enter_context(log.open("wb"))
        for command in commands:
            server = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, stdout=out, stderr=out))
            stack.callback(server.kill)
        wait_until(lambda: keys("trigger"), lambda: f"{EVENTS} {log.read_text()[-3000:]}", 180)
        assert not keys("resolve")
        repaired.touch()
        wait_until(lambda: keys("resolve"), lambda: f"{EVENTS} {log.read_text()[-3000:]}", 180)
    assert keys("trigger") == keys("resolve") and len(keys("trigger")) == 1
