"""The alerts about announced problems, in simulated clusters."""

import re

import pytest

from gossip.core.text import escape_for_chat
from gossip.core.wire.health_tags import FailingCheck
from gossip.core.wire.problem_names import UNCONFIRMED, name_problem
from gossip.features.alerts.claims import incident_fingerprint
from tests.support.alerts.simulated_cluster import AlertingCluster

SHOP = name_problem("service_unhealthy", "shop")
COLLECTOR = name_problem("log_sink", "the collector")
CA = name_problem("certificate_expiring", "CN=Root,O=Example")
UNSAVED = name_problem("unsaved")


def announce(site, number, *names, since_s=20, why="broken"):
    problems = tuple(FailingCheck(name, int(site.instant().wall - since_s), why, ()) for name in names)
    site.do(number, "set_problems", problems)


def list_subjects(site):
    return [re.split(r" \(|\. ", text)[0] for text in site.chat()]


@pytest.mark.parametrize("size", [1, 2, 4])
def test_each_problem_gets_its_own_alert_and_recovery(monkeypatch, size):
    site = AlertingCluster(monkeypatch, size)
    for names in ([SHOP], [SHOP, UNSAVED], [UNSAVED], []):
        announce(site, 1, *names)
        site.wait(40)
    assert list_subjects(site) == [
        "m1: service shop has no healthy instance",
        "m1: gossipd cannot save its state",
        "m1: service shop no longer lacks a healthy instance",
        "m1: gossipd can save its state again",
    ]
    assert re.search(r"\(broken\)\. It began at \d\d:\d\d UTC\. Fix: .* `gossipd services`", site.chat()[0])


def test_another_host_sends_the_reminder_and_shows_the_problem(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    announce(site, 2, SHOP)
    site.wait(330)
    assert [text.startswith("Unresolved after 5 minutes: m2: service shop") for text in site.chat()] == [
        False,
        True,
    ]
    assert site.status(3) == "m2: service shop has no healthy instance (broken)."
    assert site.page(3).startswith("m2: service shop has no healthy instance")


def test_a_problem_that_many_nodes_announce_over_minutes_gets_one_alert(monkeypatch):
    site = AlertingCluster(monkeypatch, 12)
    for number in range(1, 13):
        announce(site, number, COLLECTOR, since_s=600)
        site.wait(15)
    assert list_subjects(site) == ["m1: the collector is not accepting log events"]
    for number in range(1, 13):
        announce(site, number)
        site.wait(2)
    site.wait(100)
    _, recovery = site.chat()
    assert "m10 and 2 more: the collector no longer refuses" in recovery


@pytest.mark.parametrize("size", [1, 2, 12])
def test_one_ca_gets_one_alert_however_late_each_node_announces_it(monkeypatch, size):
    site = AlertingCluster(monkeypatch, size)
    for number in range(1, size + 1):
        announce(site, number, CA, since_s=0)
        site.wait(90)
    site.stop(size)
    site.revive(size)
    announce(site, size, CA, since_s=90, why=UNCONFIRMED)
    announce(site, size, CA, since_s=90)
    site.wait(60)
    for number in range(1, size + 1):
        announce(site, number)
    site.wait(100)
    failure, recovery = (text for text in site.chat() if not text.startswith("Unresolved"))
    assert failure.startswith("m1: the certificate of the CA Root is about to expire") and "tls.ca" in failure
    assert "the certificate of the CA Root is no longer about to expire" in recovery


@pytest.mark.parametrize("filler", [0, 270])
def test_a_long_path_in_a_reason_gives_way_to_the_cause(monkeypatch, filler):
    site = AlertingCluster(monkeypatch, 2)
    site.do(2, "set_tags", {"filler": "x" * filler} if filler else {})
    cause = "cannot be read (No such file or directory)"
    announce(site, 2, COLLECTOR, why=f"/etc/ssl/certs/example-corporation/logging/collector-ca.pem: {cause}")
    site.wait(20)
    (text,) = site.chat()
    assert escape_for_chat(cause, 80) in text


def test_the_same_problem_is_news_if_it_begins_later_on_another_node(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    announce(site, 1, UNSAVED)
    site.wait(120)
    announce(site, 2, UNSAVED)
    site.wait(20)
    assert list_subjects(site) == [
        "m1: gossipd cannot save its state",
        "m1, m2: gossipd cannot save its state",
    ]


@pytest.mark.parametrize("size", [2, 5])
def test_a_problem_that_outlasts_the_reported_one_gets_its_own_alert(monkeypatch, size):
    site = AlertingCluster(monkeypatch, size)
    for number in (1, 2):
        announce(site, number, UNSAVED, since_s=60)
        site.wait(20)
    for number in (1, 2):
        announce(site, number)
        site.wait(120)
    assert list_subjects(site) == [
        f"m{number}: gossipd {what}"
        for number in (1, 2)
        for what in ("cannot save its state", "can save its state again")
    ]


def test_the_open_alert_of_a_stopped_host_covers_no_later_problem(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    announce(site, 3, UNSAVED)
    site.wait(20)
    site.stop(3)
    for number, names in ((1, [UNSAVED]), (2, [UNSAVED]), (1, [])):
        announce(site, number, *names)
        site.wait(20)
    site.wait(100)
    assert list_subjects(site)[2:] == [
        "m1: gossipd can save its state again",
        "m2: gossipd cannot save its state",
    ]


def test_repeated_claims_leave_out_a_merged_problem(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    for number in (1, 2):
        announce(site, number, UNSAVED)
        site.wait(20)
    repeated = set()
    for node in site.nodes.values():
        (outbox,) = node.notifier._all_outboxes
        later = node.now._replace(mono=node.now.mono + 60)
        for claim in outbox.scheduler.claims_to_repeat(later, [site.address(9)]):
            repeated.update(claim.fingerprints)
    assert repeated == {incident_fingerprint(site.address(1), UNSAVED)}


def test_one_alert_gives_a_remedy_once(monkeypatch):
    site = AlertingCluster(monkeypatch, 2)
    announce(site, 1, UNSAVED, *(name_problem("service_unhealthy", name) for name in "abc"))
    site.wait(20)
    (text,) = site.chat()
    assert (text.count("It began"), text.count("Fix:")) == (4, 2)


def test_a_node_that_has_lost_all_its_peers_sends_the_alert(monkeypatch):
    site = AlertingCluster(monkeypatch, 4)
    site.kill(2, 3, 4)
    site.wait(60)
    announce(site, 1, SHOP)
    site.wait(30)
    assert list_subjects(site)[1:] == ["m1: service shop has no healthy instance"]


def test_a_drained_host_causes_no_alert_until_its_drain_ends(monkeypatch):
    site = AlertingCluster(monkeypatch, 2)
    site.do(2, "drain", "work")
    announce(site, 2, UNSAVED)
    site.wait(60)
    assert not site.chat()
    site.do(2, "drain", None)
    site.wait(20)
    assert list_subjects(site) == ["m2: gossipd cannot save its state"]


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("lasts", [True, False])
def test_a_problem_from_before_a_power_on_alerts_only_once_it_is_confirmed(monkeypatch, size, lasts):
    site = AlertingCluster(monkeypatch, size)
    announce(site, size, SHOP, since_s=3600, why=UNCONFIRMED)
    site.wait(170)
    assert not site.chat()
    announce(site, size, *[SHOP] * lasts, since_s=3770)
    site.wait(60)
    assert list_subjects(site) == [f"m{size}: service shop has no healthy instance"] * lasts


@pytest.mark.parametrize("lasts", [True, False])
@pytest.mark.parametrize("wait_s", [45, 700])
def test_a_restart_keeps_an_unreported_problem_silent_until_it_is_confirmed(monkeypatch, lasts, wait_s):
    site = AlertingCluster(monkeypatch, 2)
    site.do(2, "drain", "work")
    announce(site, 2, COLLECTOR)
    site.wait(60)
    announce(site, 2, COLLECTOR, why=UNCONFIRMED)
    site.do(2, "drain", None)
    site.wait(wait_s)
    assert not site.chat()
    announce(site, 2, *[COLLECTOR] * lasts)
    site.wait(60)
    assert list_subjects(site) == ["m2: the collector is not accepting log events"] * lasts


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_a_reported_problem_gets_one_recovery_alert_after_a_restart(monkeypatch, is_confirmed):
    site = AlertingCluster(monkeypatch, 3)
    announce(site, 2, SHOP)
    site.wait(30)
    site.stop(2)
    site.revive(2)
    announce(site, 2, SHOP, why=UNCONFIRMED)
    site.wait(180)
    if is_confirmed:
        announce(site, 2, SHOP)
        site.wait(30)
    assert list_subjects(site) == ["m2: service shop has no healthy instance"]
    announce(site, 2)
    site.wait(40)
    assert list_subjects(site)[1:] == ["m2: service shop no longer lacks a healthy instance"]


def test_a_rolling_restart_during_a_shared_problem_causes_one_reminder(monkeypatch):
    site = AlertingCluster(monkeypatch, 5)
    for number in range(1, 6):
        announce(site, number, COLLECTOR, since_s=600)
    site.wait(40)
    for number in range(1, 6):
        site.stop(number)
        site.revive(number)
        announce(site, number, COLLECTOR, since_s=700, why=UNCONFIRMED)
        site.wait(20)
    site.wait(500)
    for number in range(1, 6):
        announce(site, number, COLLECTOR, since_s=1200)
        site.wait(30)
    site.wait(400)
    assert [text.startswith("Unresolved") for text in site.chat()] == [False, True]


def test_a_problem_that_a_restart_has_repaired_gets_no_reminder(monkeypatch):
    site = AlertingCluster(monkeypatch, 3)
    announce(site, 1, COLLECTOR)
    site.wait(290)
    site.stop(1)
    site.revive(1)
    announce(site, 1, COLLECTOR, why=UNCONFIRMED)
    site.wait(45)
    announce(site, 1)
    site.wait(60)
    assert list_subjects(site) == [
        "m1: the collector is not accepting log events",
        "m1: the collector no longer refuses log events",
    ]


@pytest.mark.parametrize("lasts", [True, False])
def test_a_merged_problem_gets_its_own_alert_only_once_it_is_confirmed(monkeypatch, lasts):
    site = AlertingCluster(monkeypatch, 3)
    for number in (1, 2):
        announce(site, number, COLLECTOR, since_s=600)
        site.wait(40)
    site.stop(2)
    site.revive(2)
    announce(site, 2, COLLECTOR, since_s=640, why=UNCONFIRMED)
    announce(site, 1)
    site.wait(200)
    announce(site, 2, *[COLLECTOR] * lasts, since_s=840)
    site.wait(60)
    assert list_subjects(site)[2:] == ["m2: the collector is not accepting log events"] * lasts


def test_a_problem_that_a_real_check_displaces_has_not_recovered(monkeypatch):
    site = AlertingCluster(monkeypatch, 2)
    site.do(2, "set_tags", {"filler": "x" * 300})
    announce(site, 2, SHOP)
    site.wait(20)
    site.fail(2, web="y" * 80)
    site.wait(100)
    assert not site.nodes[site.address(1)].explain(site.address(2)).row.problems
    site.fail(2, web=None)
    site.wait(60)
    assert ["shop" in text for text in site.chat()] == [True, False, False]
    announce(site, 2)
    site.wait(40)
    assert list_subjects(site)[3:] == ["m2: service shop no longer lacks a healthy instance"]


def test_a_subject_cannot_become_a_mention_or_a_link(monkeypatch):
    site = AlertingCluster(monkeypatch, 2)
    announce(site, 2, name_problem("log_sink", "@all https://example.org {0}"))
    site.wait(20)
    (text,) = site.chat()
    assert "{0} is not accepting" in text and not re.search(r"@all|://|example\.org", text)
