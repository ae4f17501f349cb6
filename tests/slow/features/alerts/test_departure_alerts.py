"""Alerts about hosts that stop gracefully and stay away, in a simulated cluster."""

import re

import pytest

from tests.support.alerts.simulated_cluster import AlertingCluster

EVERYWHERE = dict.fromkeys(range(1, 5), 60.0)
LEFT = "m2 left the cluster at HH:MM UTC and has not returned. Still healthy: web 3/4."


@pytest.fixture
def site(monkeypatch):
    return AlertingCluster(monkeypatch, 4, left_after_s=EVERYWHERE)


def alerts(site):
    return [re.sub(r"\d\d:\d\d UTC", "HH:MM UTC", text) for text in site.chat()]


def absent(site):
    return [view.name for view in site.nodes[site.address(1)].absent()]


def retire(site):
    for number in (1, 3, 4):
        site.do(number, "retire", site.address(2))


@pytest.mark.parametrize("setting", [EVERYWHERE, {1: 60}, {3: 60}, {4: 60}, {1: 60, 3: 90, 4: 120}])
def test_one_alert_and_one_all_clear_whichever_nodes_have_the_setting(monkeypatch, setting):
    site = AlertingCluster(monkeypatch, 4, left_after_s=setting)
    site.stop(2)
    site.wait(58)
    assert (alerts(site), absent(site)) == ([], ["m2"])
    site.wait(100)
    assert alerts(site) == [LEFT]
    site.revive(2)
    site.wait(90)
    assert (alerts(site), absent(site)) == ([LEFT, "m2 is back after 2 minutes."], [])


def test_a_deadline_of_zero_turns_the_alert_off(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    site.stop(2)
    site.wait(120)
    assert (alerts(site), absent(site)) == ([], ["m2"])


def test_repeated_reboots_cause_no_alert(site):
    for _ in range(4):
        site.stop(2)
        site.wait(50)
        site.revive(2)
        site.wait(10)
    site.wait(70)
    assert alerts(site) == []


@pytest.mark.parametrize("how", ["drained", "retired", "replaced", "blocked"])
def test_a_host_that_is_not_expected_back_causes_no_alert(site, how):
    if how == "drained":
        site.do(2, "drain", "")
    site.wait(5)
    site.stop(2)
    site.wait(20)
    if how == "retired":
        retire(site)
    if how == "replaced":
        site.add(102, name="m2")
    for number in (1, 3, 4) if how == "blocked" else ():
        site.do(number, "block", site.address(2))
    site.wait(100)
    assert (alerts(site), absent(site)) == ([], [])


@pytest.mark.parametrize("is_drained", [False, True])
def test_a_host_whose_replacement_ran_beside_it_is_absent_unless_drained(site, is_drained):
    site.add(102, name="m2")
    if is_drained:
        site.do(2, "drain", "")
    site.wait(5)
    site.stop(2)
    site.wait(120)
    assert (len(alerts(site)), absent(site)) == ((0, []) if is_drained else (1, ["m2"]))


def test_a_replacement_ends_the_alert_and_its_death_does_not_revive_it(site):
    site.stop(2)
    site.wait(90)
    site.add(102, name="m2")
    site.wait(60)
    assert alerts(site)[1:] == ["m2 (10.0.0.102:5001) is back after 1 minute."]
    site.kill(102)
    site.wait(90)
    assert len(alerts(site)) == 3 and "has been dead" in alerts(site)[2] and absent(site) == []


@pytest.mark.parametrize("is_retired", [False, True])
def test_the_reminder_is_sent_unless_the_host_was_retired(site, is_retired):
    site.stop(2)
    site.wait(90)
    if is_retired:
        retire(site)
    site.wait(330)
    assert [text[:10] for text in alerts(site)] == ["m2 left th", "Unresolved"][: 2 - is_retired]


@pytest.mark.parametrize("restarted", [1, 3, 4])
@pytest.mark.parametrize("after_s", [50, 90])
def test_a_sender_that_restarts_repeats_no_alert(site, restarted, after_s):
    site.stop(2)
    site.wait(after_s)
    site.stop(restarted)
    site.wait(30)
    site.revive(restarted)
    site.wait(230)
    assert [text[:7] for text in alerts(site)] == ["m2 left"]


def test_a_cluster_that_was_shut_down_has_time_to_boot(site):
    site.stop(2, 3, 4, 1)
    site.wait(600)
    site.revive(1)
    site.wait(100)
    site.revive(2, 3, 4)
    site.wait(150)
    assert alerts(site) == []


def test_hosts_that_leave_together_share_an_alert_without_a_dead_one(monkeypatch):
    site = AlertingCluster(monkeypatch, 6, left_after_s=dict.fromkeys(range(1, 7), 60.0))
    site.stop(2, 5)
    site.kill(3)
    site.wait(100)
    assert alerts(site)[1:] == [
        "2 of 6 hosts left the cluster at HH:MM UTC and have not returned: m2, m5. Still healthy: web 3/6."
    ]
