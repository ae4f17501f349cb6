"""An operator's uses of one small cluster: commands, monitoring, discovery, alerts, and a load test."""

import json
import urllib.request
from pathlib import Path
from typing import NamedTuple

import dns.message
import dns.query
import pytest

from tests.support import launch
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.processes import (
    GOSSIPD,
    HOST,
    LONG_TIMEOUTS,
    HeadlessNode,
    environment,
    free_ports,
    settings,
    starting,
)


class Site(NamedTuple):
    """The node `ops` serves HTTP and DNS, and appends alerts to the file `alerts`. It watches `web-1`."""

    home: Path
    ops: HeadlessNode
    http_port: int
    dns_port: int

    def run(self, *arguments):
        done = launch.run([*GOSSIPD, *arguments], env=environment(self.home))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def get(self, path, accept="*/*"):
        request = urllib.request.Request(f"http://{HOST}:{self.http_port}{path}", headers={"Accept": accept})
        with urllib.request.urlopen(request, timeout=DEADLINE_S) as response:
            return response.read().decode()

    def find_web_ports(self):
        question = dns.message.make_query("_http._tcp.web.role.gossip", "SRV")
        reply = dns.query.tcp(question, HOST, DEADLINE_S, self.dns_port)
        return {record.port for records in reply.answer for record in records}

    def start_web(self, spawn, name, port, *arguments):
        identity = ("--name", name, "--tag", "role=web", "--tag", f"http={port}", "--join", self.ops.address)
        node = spawn(HeadlessNode, free_ports(1)[0], *identity, *arguments, *LONG_TIMEOUTS)
        self.ops.wait_event("member_added", member=node.address)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    home = tmp_path_factory.mktemp("site")
    port, http_port, dns_port = free_ports(3)
    (home / "alerts").touch()
    services = settings(
        http__listen=f"{HOST}:{http_port}",
        dns__listen=f"{HOST}:{dns_port}",
        notify__urls=f"exec:tee -a {home}/alerts",
    )
    with starting(home) as spawn:
        ops = spawn(HeadlessNode, port, "--name", "ops", *services, *LONG_TIMEOUTS)
        site = Site(home, ops, http_port, dns_port)
        site.start_web(spawn, "web-1", 8081)
        yield site


def test_a_command_lists_the_members(site):
    rows = json.loads(site.run("call", "--socket", "ops", "members", "--json"))
    assert {"ops", "web-1"} <= {row["name"] for row in rows}


def test_http_serves_metrics_and_the_web_ui(site):
    assert "\ngossipd_members" in site.get("/metrics")
    assert "<title>" in site.get("/", accept="text/html")


def test_a_failing_check_removes_a_host_from_dns_and_causes_an_alert(site, spawn, tmp_path):
    (tmp_path / "up").touch()
    check = settings(checks__web=f"exec:test -e {tmp_path}/up", health__every_s=1, health__startup_s=0)
    site.start_web(spawn, "web-2", 8082, *check)
    wait_until(lambda: site.find_web_ports() == {8081, 8082}, "both hosts in DNS")
    (tmp_path / "up").unlink()
    wait_until(lambda: site.find_web_ports() == {8081}, "only the healthy host in DNS")
    wait_until(lambda: "web-2" in (site.home / "alerts").read_text(), "the alert")


def test_a_load_test_measures_a_node(site):
    report = site.run("load", site.ops.address, "--clients=4", "--pulls=200", "--processes=1", "--json")
    assert json.loads(report)["pulls"] == 200
