"""The alert about a host that does not return, with the default deadline, in simulated clusters."""

import pytest
from msgspec.structs import replace

from gossip.common.config.loader import load_settings
from tests.support.alerts.simulated_cluster import AlertingCluster

DEADLINE_S = load_settings("/dev/null", ["notify.urls=exec:true"]).notify.left_after_s


def start_site(monkeypatch, *assignments):
    """Return two nodes, of which the first has these settings."""
    site = AlertingCluster(monkeypatch, 2, left_after_s={1: DEADLINE_S})
    given = load_settings("/dev/null", assignments)
    actor = site.world.nodes[site.address(1)]
    actor.settings = replace(actor.settings, blacklist=given.blacklist, notify=given.notify)
    site.do(1, "apply_settings", actor.settings)
    return site


def list_former(site):
    return [view.name for view in site.nodes[site.address(1)].blacklist()]


@pytest.mark.parametrize(("forget_after_s", "former"), [(60, []), (600, []), (86_400, ["m2"])])
def test_a_host_is_reported_after_ten_minutes_and_only_then_forgotten(monkeypatch, forget_after_s, former):
    site = start_site(monkeypatch, "notify.urls=exec:true", f"blacklist.forget_after_s={forget_after_s}")
    site.stop(2)
    site.wait(595)
    assert site.chat() == []
    site.wait(30)
    (alert,) = site.chat()
    assert "m2 left the cluster" in alert
    site.wait(300)
    assert list_former(site) == former


@pytest.mark.parametrize("more", [[], ["notify.urls=exec:true", "notify.left_after_s=0"]])
def test_a_node_that_sends_no_such_alert_forgets_the_host_in_time(monkeypatch, more):
    site = start_site(monkeypatch, "blacklist.forget_after_s=60", *more)
    site.stop(2)
    site.wait(70)
    assert list_former(site) == []


def test_an_awaited_host_does_not_keep_a_younger_tombstone_from_expiring(monkeypatch):
    site = start_site(monkeypatch, "notify.urls=exec:true", "blacklist.forget_after_s=60")
    site.add(3)
    site.wait(10)
    site.stop(2)
    site.kill(3)
    site.wait(100)
    assert list_former(site) == ["m2"]


def test_the_first_start_with_a_deadline_does_not_report_a_host_that_left_long_before(monkeypatch):
    site = AlertingCluster(monkeypatch, 2)
    site.stop(2)
    site.wait(700)
    site.stop(1)
    site.left_after_s[site.address(1)] = DEADLINE_S
    site.revive(1)
    site.wait(700)
    assert (site.chat(), list_former(site)) == ([], ["m2"])
