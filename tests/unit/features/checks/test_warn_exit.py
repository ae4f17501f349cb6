"""Only a check's `warn_exit` makes an exit status a warning, which is reported as an advisory check."""

import gevent
import pytest
from gevent.queue import Queue
from msgspec.structs import replace

from gossip.common.config.checks import find_plugin_hints, parse_check
from gossip.common.config.loader import load_settings
from gossip.core.settings import HealthSettings, resolve_checks
from gossip.features.checks.checker import HealthChecker
from gossip.features.checks.runner import run_check
from gossip.server.api import CheckRemark
from tests.support.config_helpers import error_of
from tests.support.core.harness import NodeHarness
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S

DISK = "DISK WARNING - free space: / 71301MiB (68% inode=95%);| /=34178334720B;0;270552530944;0;270552530944"
CHECK = {"run": "exec:disk", "warn_exit": 1}
OFTEN = HealthSettings(every_s=0.001, startup_s=0.0)


@pytest.mark.parametrize("output", [DISK, "WARNING - cannot connect", "memory WARN: 81%", "CRITICAL", ""])
@pytest.mark.parametrize(("status", "warn_exit"), [(1, 0), (1, 1), (2, 1), (1, 75), (75, 75), (0, 1)])
def test_the_output_decides_nothing(tmp_path, output, status, warn_exit):
    (tmp_path / "check_disk").write_text(f"echo '{output}'; exit {status}\n")
    remarks = []
    check = parse_check(f"exec:sh {tmp_path}/check_disk")
    reason = run_check(check, DEADLINE_S, remarks.append, warn_exit=warn_exit)
    assert (reason is None) == (status in (0, warn_exit))
    text = output.partition("|")[0] or f"exit status {status}"
    assert remarks == ([CheckRemark("warning", text)] if status == warn_exit else [])


def test_a_signal_with_the_number_of_warn_exit_fails():
    check = parse_check("exec:sh -c 'kill -9 $$'")
    assert run_check(check, DEADLINE_S, warn_exit=9) == "ended by signal 9"


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        ("exec:/usr/lib/nagios/plugins/check_disk -w 10%", 1),
        ("exec:sudo -n timeout 5 '/usr/lib64/nagios/plugins/check_disk'", 1),
        ("exec:sh -c '/usr/lib/nagios/plugins/check_disk -p $DATA'", 1),
        ("exec:/usr/lib/nagios/plugins/check_http -u '/health?a=1&b=2'", 1),
        ("exec:sh -c '/usr/lib/nagios/plugins/check_tcp -p 80 || exit 1'", 0),
        ("exec:sh -c '/usr/lib/nagios/plugins/check_http -H web | grep -q OK'", 0),
        ("exec:sh -c 'pgrep -x shopd && /usr/lib/nagios/plugins/check_load'", 0),
        ("exec:sh -c '/usr/lib/nagios/plugins/check_load\npgrep -x shopd'", 0),
        ("exec:/usr/local/bin/check_disk", 0),
        ("exec:/opt/mynagios/plugins/check_disk", 0),
        ("exec:probe --config=/etc/nagios/plugins/probe.cfg", 0),
        ("exec:test -d /usr/lib/nagios/plugins/", 0),
        ("http://127.0.0.1/nagios/plugins/health", 0),
        ({"run": "exec:/usr/lib/nagios/plugins/check_tcp", "warn_exit": 0}, 0),
        ({"run": "exec:/usr/lib/nagios/plugins/check_tcp", "sets_tags": {"writes": "6379"}}, 0),
    ],
)
def test_the_default_follows_the_programs_directory(check, expected):
    assert resolve_checks({"disk": check}, OFTEN)["disk"].warn_exit == expected


@pytest.mark.parametrize(
    ("value", "has_hint"),
    [
        ("exec:/opt/check_disk -p secret", True),
        ("exec:timeout 5 check_disk", True),
        ("exec:/usr/lib/nagios/plugins/check_disk", False),
        ("exec:/opt/healthcheck_db", False),
        ("http://127.0.0.1/check_health", False),
        ('{run="exec:/opt/check_disk", warn_exit=0}', False),
        ('{run="exec:/opt/check_disk", affects=[]}', False),
        ('{run="exec:/opt/check_primary", sets_tags={writes=1}}', False),
    ],
)
def test_a_program_named_like_a_plugin_gets_a_hint(value, has_hint):
    hints = [*find_plugin_hints(load_settings(sets=[f"checks.disk={value}"]))]
    assert len(hints) == has_hint
    assert all("warn_exit = 1" in each and "secret" not in each for each in hints)


def test_only_a_program_has_an_exit_status():
    assert "only an exec: check" in error_of(sets=['checks.web={run="tcp://127.0.0.1:80", warn_exit=1}'])


@pytest.fixture
def scripted(monkeypatch):
    """A checker, and a function that gives its check exit statuses and returns what is reported then."""
    statuses = Queue()
    reported = {}

    def run(spec, timeout_s, on_remark, warn_exit):
        status = statuses.get()
        if status == warn_exit != 0:
            on_remark(CheckRemark("warning", "15% free"))
        return None if status in (0, warn_exit) else "full"

    def exit_with(*results):
        for status in results:
            statuses.put(status)
            wait_until(statuses.empty, "the check to run")
        return {name: reason for name, reason in reported.items() if reason}

    monkeypatch.setattr("gossip.features.checks.checker.run_check", run)
    checker = HealthChecker(reported.__setitem__, print)
    yield checker, exit_with
    checker.close()


def test_a_warning_has_the_thresholds_of_its_check(scripted):
    checker, exit_with = scripted
    checker.configure({"disk": CHECK | {"successes": 2}}, OFTEN)
    assert exit_with(0, 1, 0, 1) == {}
    assert exit_with(1) == {"disk:warning": "15% free"}
    assert exit_with(0, 1, 0) == {"disk:warning": "15% free"}
    assert exit_with(0) == {}


def test_a_warning_is_no_recovery_of_itself_and_no_failure_of_its_check(scripted):
    checker, exit_with = scripted
    checker.configure({"disk": CHECK}, OFTEN)
    assert exit_with(1, 1, 2, 2) == {"disk:warning": "15% free", "disk": "full"}
    assert exit_with(1) == {"disk:warning": "15% free"}


@pytest.mark.parametrize("checks", [{}, {"disk": "exec:disk"}])
def test_a_reload_that_removes_warn_exit_ends_the_warning(scripted, checks):
    checker, exit_with = scripted
    checker.configure({"disk": CHECK}, OFTEN)
    assert exit_with(1, 1)
    checker.configure(checks, OFTEN)
    assert exit_with() == {}


def test_a_first_warning_is_confirmed_before_a_long_interval_is_over(scripted, monkeypatch):
    monkeypatch.setattr("gossip.features.checks.checker._RETRY_MAX_S", 0.001)
    checker, exit_with = scripted
    checker.configure({"disk": CHECK | {"every_s": 3600}}, OFTEN)
    assert exit_with(1, 1) == {"disk:warning": "15% free"}
    on_demand = gevent.spawn(checker.run_all)
    assert exit_with(0) == {}
    assert on_demand.get() == {"disk": None}


def test_a_warning_stays_advisory_after_a_restart():
    world = NodeHarness()
    world.settings = replace(world.settings, checks={"disk": CHECK})
    world.node.apply_settings(world.settings, world.now)
    world.node.set_health_check_result("disk:warning", "15% free", world.now)
    for node in (world.node, world.new_node(saved=world.node.snapshot(world.now))):
        assert node.local_record.health_failure.is_advisory
