"""Alerts say what a failing check affects, and count the remaining capacity of just those services."""

import pytest

from tests.support.alerts.simulated_cluster import AlertingCluster


@pytest.fixture
def site(monkeypatch):
    made = AlertingCluster(monkeypatch, 1)
    for number in (2, 3):
        made.add(number, role="db", redis="6379", postgres="5432")
        made.set_checks(number, cache=["redis"], pg=["role=db"], disk=[])
    made.wait(30)
    return made


def endings(site):
    return [text.partition(" UTC: ")[2] for text in site.chat()]


@pytest.mark.parametrize(
    ("check", "ending"),
    [
        ("cache", "broken; affects only redis. Still healthy: redis 1/2."),
        ("pg", "broken; affects only role=db. Still healthy: db 1/2."),
        ("disk", "broken; takes no host out of service."),
        ("other", "broken. Still healthy: db 1/2."),
    ],
)
def test_an_alert_names_the_affected_services(site, check, ending):
    site.fail(2, **{check: "broken"})
    site.wait(20)
    assert endings(site) == [ending]
    site.fail(2, **{check: None})
    site.wait(40)
    assert site.chat()[1].startswith(f"Health check {check} is passing again on m2")


@pytest.mark.parametrize(
    ("earlier", "capacity"),
    [
        ("cache", "Still healthy: db 1/2."),
        ("disk", "Still healthy: db 1/2."),
        ("pg", "No db host is known to be healthy."),
    ],
)
def test_a_surviving_host_counts_unless_its_failure_affects_the_role(site, earlier, capacity):
    site.fail(2, **{earlier: "broken"})
    site.wait(20)
    site.kill(3)
    site.wait(30)
    assert endings(site)[1].endswith(capacity)


def test_a_flapping_check_keeps_its_scope_while_it_passes(site):
    for _ in range(3):
        site.fail(2, disk="full")
        site.wait(1)
        site.fail(2, disk=None)
        site.wait(1)
    site.wait(15)
    assert "flapping" in site.chat()[0] and endings(site) == ["takes no host out of service."]
