"""The alerts that a receiver gets when nodes restart around a death."""

import pytest

from tests.support.alerts.simulated_cluster import AlertingCluster


def statuses(site, at=1):
    return [
        ("missing" if row.unconfirmed else row.status) for row in site.nodes[site.address(at)].blacklist()
    ]


@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_host_that_does_not_boot_after_a_power_cut_is_reported_once(monkeypatch, size):
    site = AlertingCluster(monkeypatch, size)
    site.kill(*range(1, size + 1))
    site.wait(60)
    site.revive(*range(1, size))
    site.wait(240)
    (alert,) = site.chat()
    assert f"m{size}" in alert


def test_a_peer_that_booted_earlier_without_data_is_not_presumed_to_have_reported(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    site.kill(1, 2, 3)
    site.add(2)
    site.wait(60)
    site.revive(1)
    site.wait(240)
    (alert,) = site.chat()
    assert "m3" in alert


@pytest.mark.parametrize("is_address_reused", [False, True])
@pytest.mark.parametrize("is_retired", [False, True])
def test_a_node_that_was_off_asks_a_witness(monkeypatch, is_retired, is_address_reused):
    site = AlertingCluster(monkeypatch, 3)
    site.stop(1)
    site.kill(3)
    site.wait(60)
    if is_retired:
        site.do(2, "retire", site.address(3))
    if is_address_reused:
        site.add(3, name="other")
    site.wait(20)
    site.revive(1)
    site.wait(210)
    assert statuses(site) == ["missing" if is_retired else "dead"]
    assert len(site.chat()) == 1


@pytest.mark.parametrize("peer_stops", [False, True])
def test_a_death_just_after_a_senders_restart_is_reported_once(monkeypatch, peer_stops):
    site = AlertingCluster(monkeypatch, 3)
    site.stop(1)
    site.revive(1)
    site.wait(12)
    site.kill(3, silent=False)
    site.wait(9)
    assert not site.chat()
    if peer_stops:
        site.stop(2)
    site.wait(210)
    (alert,) = site.chat()
    assert "m3" in alert


@pytest.mark.parametrize("size", [3, 14])
def test_restarts_of_a_namesake_and_of_the_sender_close_no_alert(monkeypatch, size):
    site = AlertingCluster(monkeypatch, size, **{f"m{number}": "ubuntu" for number in range(2, size + 1)})
    site.kill(2)
    site.wait(40)
    for number in (3, 1, 3):
        site.stop(number)
        site.revive(number)
        site.wait(40)
    assert (statuses(site), len(site.chat())) == (["dead"], 1)


def test_a_running_namesake_does_not_stand_in_for_a_host_that_left(monkeypatch):
    site = AlertingCluster(monkeypatch, 3, left_after_s={1: 30}, m2="ubuntu", m3="ubuntu")
    site.stop(2)
    site.wait(60)
    assert len(site.chat()) == 1


def test_a_node_that_was_off_recognises_a_replacement(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    site.stop(1)
    site.kill(3)
    site.add(4, name="m3")
    site.wait(60)
    site.revive(1)
    site.wait(240)
    assert (statuses(site), site.chat()) == (["left"], [])
