"""The result of a `follow:` check, from the reports that the node receives."""

import os
from types import SimpleNamespace

import pytest

from gossip.common.config.loader import ConfigError, load_settings
from gossip.core.settings import HealthSettings, resolve_checks
from gossip.features.checks import checker, follow_reports
from gossip.features.checks.checker import HealthChecker
from gossip.features.checks.follow_reports import FollowReports
from tests.support.polling import wait_until

FILE = "/etc/nginx/upstream.conf"


@pytest.fixture
def clock(monkeypatch):
    made = SimpleNamespace(now=0.0)
    for module in (checker, follow_reports):
        monkeypatch.setattr(module, "monotonic", lambda: made.now)
    return made


def test_the_latest_report_counts_until_it_is_overdue(clock):
    reports = FollowReports()
    reports.watch([FILE])
    reports.accept(["/another.conf"], "", None)
    assert "no follow has reported" in reports.find_failure(FILE)
    reports.accept(["/link.conf", FILE], "--exec exited with status 1", None)
    assert reports.find_failure(FILE) == "follow: --exec exited with status 1"
    reports.accept([FILE], "", None)
    reports.watch([FILE, "/another.conf"])
    clock.now += 19
    assert reports.find_failure(FILE) is None
    clock.now += 1
    assert "has stopped reporting" in reports.find_failure(FILE)


def test_a_read_only_client_must_own_the_file_or_its_directory(tmp_path):
    path = str(tmp_path / "out")
    reports = FollowReports()
    reports.watch([path])
    reports.accept([path], "", 54_321)
    assert reports.find_failure(path) == "follow runs as user 54321, who must own the file or its directory"
    reports.accept([path], "", os.geteuid())
    reports.accept([path], "a false alarm", 54_321)
    assert reports.find_failure(path) is None


def test_follow_gets_time_to_start(clock, monkeypatch):
    runs = []
    monkeypatch.setattr(FollowReports, "find_failure", lambda *_: runs.append(1) or "no report")
    results = {}
    checks = HealthChecker(results.__setitem__, print)
    checks.configure({"upstream": {"run": f"follow:{FILE}", "every_s": 0.01}}, HealthSettings())
    try:
        clock.now += 44
        wait_until(lambda: len(runs) > 8)
        assert results == {}
        clock.now += 1
        wait_until(lambda: results == {"upstream": "no report"})
    finally:
        checks.close()


def load_check(value):
    settings = load_settings(options={"checks.upstream": ("--set", value)})
    return resolve_checks(settings.checks, settings.health)["upstream"]


@pytest.mark.parametrize(
    "value", [f"follow:{FILE}", f"FOLLOW:{FILE}", {"run": f"follow:{FILE}", "affects": []}]
)
def test_the_check_is_advisory(value):
    assert load_check(value).affects == ()


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ("follow:", "absolute path"),
        ("follow:upstream.conf", "absolute path"),
        ({"run": f"follow:{FILE}", "affects": ["http"]}, "always advisory"),
    ],
)
def test_a_check_that_cannot_work_is_refused(value, error):
    with pytest.raises(ConfigError, match=error):
        load_check(value)
