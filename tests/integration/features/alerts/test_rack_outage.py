"""A rack's outage keeps its name if one of its hosts has failed shortly before, in a simulated cluster."""

import pytest

from tests.support.alerts.simulated_cluster import AlertingCluster


@pytest.mark.parametrize("pause_s", [10, 60, 200])
def test_the_third_change_of_one_host_does_not_hide_its_rack(monkeypatch, pause_s):
    site = AlertingCluster(monkeypatch, 4)
    site.add(5, rack="z")
    site.add(6, rack="z")
    site.wait(30)
    site.kill(5)
    site.wait(30)
    site.revive(5)
    site.wait(pause_s)
    site.kill(5, 6)
    site.wait(30)
    for text in (site.chat()[-1], site.status(), site.page()):
        assert "Rack z has been unresponsive" in text and "flapping" not in text
    assert sum("Rack z is unresponsive" in line for line in site.history()) == 1


@pytest.mark.parametrize(("deaths", "down_s"), [(1, 8), (1, 30), (2, 8)])
def test_a_rack_is_back_once_although_one_of_its_hosts_is_held_down(monkeypatch, deaths, down_s):
    site = AlertingCluster(monkeypatch, 4)
    site.add(5, rack="z")
    site.add(6, rack="z")
    site.wait(30)
    for _ in range(deaths):
        site.kill(5)
        site.wait(down_s)
        site.revive(5)
        site.wait(10)
    site.kill(5, 6)
    site.wait(40)
    site.revive(5, 6)
    site.wait(400)
    assert any("Rack z has been unresponsive" in text for text in site.chat())
    assert sum(text.count("Rack z is back") for text in site.chat()) == 1


def test_a_rack_is_not_back_while_its_flapping_host_is_down(monkeypatch):
    site = AlertingCluster(monkeypatch, 4)
    site.add(5, rack="z")
    site.add(6, rack="z")
    site.wait(30)
    site.kill(5)
    site.wait(30)
    site.revive(5)
    site.wait(10)
    site.kill(5, 6)
    site.wait(40)
    site.revive(6)
    site.wait(200)
    assert " is back after " in site.chat()[-1] and "Rack z" not in site.chat()[-1]
