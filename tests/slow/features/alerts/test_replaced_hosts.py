"""Alerts, history and problems follow a host, not its address; and a snapshot alone causes no alert."""

import pytest

from gossip.core.host import DisplacedHost
from tests.support.alerts.simulated_cluster import AlertingCluster


@pytest.fixture
def site(monkeypatch):
    return AlertingCluster(monkeypatch, 4, left_after_s={1: 60.0, 2: 60.0})


def openings(site):
    return [" ".join(text.split()[:3]) for text in site.chat()]


# Before the verdict, before the alert, and after it. From 9 to 12 s, the alert is sent while only some nodes
# know the new host, and may come twice (`features/alerts/recorder.py`).
@pytest.mark.parametrize("after_s", [0.5, 8, 13, 30])
def test_a_new_host_at_the_address_neither_prevents_nor_closes_the_alert(site, after_s):
    site.kill(4)
    site.wait(after_s)
    site.add(4, name="other")
    site.wait(90)
    assert openings(site) == ["m4 has been"]
    assert site.status().startswith("m4 has been dead")
    assert [line.split()[:3] for line in site.history()[-2:]] == [["m4", "is", "dead:"], ["other", "joined"]]
    site.add(9, name="m4")
    site.wait(60)
    assert openings(site) == ["m4 has been", "m4 (10.0.0.9:5001) is"] and "is back" in site.chat()[1]


@pytest.mark.parametrize("after_s", [9.5, 10, 10.5, 11])
def test_an_alert_that_is_due_while_the_new_host_joins_is_not_lost(site, after_s):
    site.kill(4)
    site.wait(after_s)
    site.add(4, name="other")
    site.wait(90)
    assert openings(site) in (["m4 has been"], ["m4 has been"] * 2)


def test_each_host_at_an_address_has_its_own_alerts(site):
    site.kill(4)
    site.wait(25)
    site.add(4, name="other")
    site.wait(15)
    site.kill(4)
    site.wait(40)
    site.revive(4)
    site.wait(60)
    assert "other" in site.chat()[1]
    assert [text.split(" after")[0] for text in site.chat()[2:]] == ["other is back"]


def test_the_alert_stays_open_across_a_restart_of_all_senders(site):
    site.kill(4)
    site.wait(30)
    site.add(4, name="other")
    site.wait(20)
    site.stop(1, 2, 3)
    site.revive(1, 2, 3)
    site.wait(300)
    assert not any("back" in text for text in site.chat())
    assert site.chat()[-1].startswith("Unresolved") and "m4" in site.chat()[-1]


@pytest.mark.parametrize("is_displaced_first", [False, True])
def test_a_retired_host_gets_no_recovery_alert_from_its_successor(site, is_displaced_first):
    site.kill(4)
    site.wait(30)
    host = site.address(4)
    if is_displaced_first:
        site.add(4, name="other")
        site.wait(20)
        host = DisplacedHost(host, "m4")
    for number in (1, 2, 3):
        site.do(number, "retire", host)
    if not is_displaced_first:
        site.add(4, name="other")
    site.wait(330)
    assert openings(site) == ["m4 has been"]
    assert [each.kind for each in site.nodes[site.address(1)].history.entries_for(site.address(4))] == [
        "joined"
    ]


def test_a_host_that_left_is_overdue_although_its_address_is_in_use(site):
    site.stop(4)
    site.add(4, name="other")
    site.wait(150)
    assert openings(site) == ["m4 left the"]


def test_hosts_that_were_retired_while_a_node_was_off_cause_no_alert(site):
    site.stop(1)
    site.stop(3, 4)
    for number in (3, 4):
        site.do(2, "retire", site.address(number))
    site.wait(5)
    site.revive(1)
    site.wait(400)
    assert site.chat() == []
    node = site.nodes[site.address(1)]
    assert [row.unconfirmed for row in node.blacklist()] == [True, True]
    assert node.status().tombstones == {}


def test_a_host_that_does_not_boot_after_a_power_failure_is_reported_once(site):
    site.kill(1, 2, 3, 4)
    for number in (1, 2, 3):
        site.wait(40)
        site.revive(number)
    site.wait(280)
    assert openings(site) == ["m4 has been"]
