"""The heartbeat of docs/ALERTS.md on real nodes. Only the scheme and host of its URL are replaced."""

import json
import shutil
import time

import pytest

from tests.e2e.features.checks.test_starting import row_of
from tests.support.application import Application
from tests.support.doc_samples import sample
from tests.support.polling import wait_until
from tests.support.processes import HOST, LONG_TIMEOUTS, Node, free_ports, settings

pytestmark = pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
KEY = "YOUR-KEY"
STATED_INTERVAL_S = 60  # "every minute"
FREQUENT = settings(checks__heartbeat__every_s=0.5)


@pytest.fixture
def switch():
    """A stand-in for a dead man's switch, which records the pings."""
    with Application() as application:
        yield application


@pytest.fixture
def start_node(spawn, tmp_path, monkeypatch):
    """Return a function that starts a named node whose settings file is the recipe."""
    monkeypatch.setenv("no_proxy", HOST)

    def start(name, switch, *options):
        recipe = sample("toml", "ALERTS.md")
        config = tmp_path / f"{name}.toml"
        config.write_text(recipe.replace("https://switch.example.org", f"http://{HOST}:{switch.server_port}"))
        return spawn(Node, *free_ports(1), "--name", name, "--config", str(config), *LONG_TIMEOUTS, *options)

    return start


def test_pings_arrive_at_the_stated_interval(start_node, switch):
    start_node("lb-1", switch)
    wait_until(lambda: switch.paths, "the first ping")
    first_at = time.monotonic()
    wait_until(lambda: len(switch.paths) > 1, "the second ping")
    assert time.monotonic() - first_at == pytest.approx(STATED_INTERVAL_S, abs=15)
    assert switch.paths == [f"/ping/{KEY}"] * 2


def test_pings_stop_with_the_node(start_node, switch):
    with Application() as clock:  # pings of a second node show that several intervals have passed
        node = start_node("lb-1", switch, *FREQUENT)
        start_node("lb-2", clock, *FREQUENT)
        switch.wait_for_requests(3)
        assert node.stop() == 0
        clock.wait_for_requests(2)  # the switch meanwhile reads any ping that was under way
        pings = len(switch.paths)
        clock.wait_for_requests(5)
    assert len(switch.paths) == pings


def test_an_outage_of_the_switch_is_reported_without_the_key_and_the_host_stays_healthy(
    start_node, switch, spawn, tmp_path
):
    alerts = tmp_path / "alerts"
    receiver = json.dumps([f"exec:sh -c 'printenv GOSSIPD_JSON >>{alerts}'"])
    peer = spawn(Node, *free_ports(1), *settings(notify__urls=receiver), *LONG_TIMEOUTS)
    node = start_node("lb.example.org", switch, "--join", peer.address, *FREQUENT)
    peer.wait_event("member_added")
    switch.wait_for_requests(1)

    switch.status = 503
    peer.wait_event("people_told")
    alert = json.loads(alerts.read_text())
    (failure,) = alert["machines"]
    assert (failure["name"], failure["service"]) == ("lb.example.org", "heartbeat")
    assert "example" in alert["text"] and "lb.example.org" not in alert["text"]  # look-alikes of the dots
    for observer in (node, peer):
        row = row_of(observer, "lb.example.org")
        assert row["failing"] and row["usable"]
    for shown in (alerts.read_text(), peer.log(), node.log(), *peer.ask("members --json")):
        assert KEY not in shown

    switch.status = 200
    wait_until(lambda: not row_of(peer, "lb.example.org")["failing"], "the pings to succeed again")


def test_pings_go_through_the_proxy(spawn, tmp_path):
    config = tmp_path / "node.toml"
    config.write_text(sample("toml", "ALERTS.md"))
    with Application() as proxy:
        proxy.status = 403
        prefix = ("env", "no_proxy=", "NO_PROXY=", f"https_proxy=http://{HOST}:{proxy.server_port}")
        spawn(Node, *free_ports(1), "--config", str(config), prefix=prefix)
        wait_until(lambda: proxy.paths, "the first ping")
    assert proxy.paths[0] == "switch.example.org:443"
