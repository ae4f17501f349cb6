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
