"""When a receiver counts as failing, and who is alerted about it, in simulated clusters."""

import pytest

from tests.integration.features.alerts.test_problem_alerts import announce
from tests.support.alerts.simulated_cluster import AlertingCluster

CHAT = "https://hooks.example.org/chat"
PAGER = "https://hooks.example.org/secret-pager"


@pytest.fixture
def site(monkeypatch):
    cluster = AlertingCluster(monkeypatch, 3)
    for number in (1, 2, 3):
        cluster.set_receivers(number, CHAT, PAGER)
    cluster.wait(10)
    return cluster


def list_problems(site):
    return [name for node in site.nodes.values() for name in node.notifier.unserved_receivers()]


def test_only_the_other_receiver_gets_the_alert(site):
    site.refusing.add(PAGER)
    site.fail(2, shop="HTTP 500")
    site.wait(60)
    (problem,) = set(list_problems(site))
    assert problem.startswith("gossipd:receiver:https://hooks.example.org") and "secret" not in problem
    announce(site, 1, problem)
    site.wait(20)
    assert site.received == {CHAT: ["lost", "lost"]}
    assert "is not getting alerts" in site.chat()[-1]

    site.refusing.clear()
    site.wait(40)
    assert list_problems(site) == []  # also on the nodes that have not tried again
    announce(site, 1)
    site.wait(100)
    assert site.received == {CHAT: ["lost", "lost", "back"], PAGER: ["lost"]}
    assert sum("the receiver" in text for text in site.chat()) == 2


def test_a_short_outage_is_no_problem_even_if_nothing_tests_the_receiver_again(site):
    site.refusing.add(PAGER)
    site.fail(2, shop="HTTP 500")
    site.wait(15)
    assert site.received == {CHAT: ["lost"]}
    assert list_problems(site) == []
    site.refusing.clear()
    site.stop(2)  # ends the incident before a retry
    site.wait(100)
    assert list_problems(site) == []


@pytest.mark.parametrize("sender", [1, 2, 3])
def test_a_receiver_that_one_sender_reaches_is_no_problem(site, sender):
    site.offline = site.nodes.keys() - {site.address(sender)}
    site.fail(2, shop="HTTP 500")
    site.wait(30)
    assert site.received == {CHAT: ["lost"], PAGER: ["lost"]}
    assert list_problems(site) == []


@pytest.mark.parametrize(("responds", "problems"), [(False, 0), (True, 1)])
def test_a_partitioned_node_blames_only_a_receiver_that_responds(site, responds, problems):
    site.cut(1)
    site.offline.add(site.address(1))
    if responds:
        site.refusing.add(PAGER)
    site.wait(90)
    assert len(site.nodes[site.address(1)].notifier.unserved_receivers()) == problems


def test_a_missing_response_counts_only_the_second_time(site):
    for number in (2, 3):
        site.set_receivers(number, CHAT)
    site.mute.add(PAGER)
    site.fail(2, shop="HTTP 500")
    site.wait(20)
    assert list_problems(site) == []
    site.wait(40)
    assert len(list_problems(site)) == 1


def test_a_reload_ends_the_problem_only_if_no_alert_is_waiting(site):
    notifier = site.nodes[site.address(1)].notifier
    site.refusing.add(PAGER)
    site.fail(2, shop="HTTP 500")
    site.wait(60)
    notifier.clear_failures()
    assert notifier.unserved_receivers()
    site.stop(2)
    site.wait(5)
    notifier.clear_failures()
    assert not notifier.unserved_receivers()


def test_a_corrected_url_ends_the_problem(site):
    site.refusing.add(PAGER)
    site.fail(2, shop="HTTP 500")
    site.wait(60)
    assert list_problems(site)
    for number in (1, 2, 3):
        site.set_receivers(number, CHAT, f"{PAGER}-2")
    assert list_problems(site) == []
