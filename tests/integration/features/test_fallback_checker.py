"""Fallback checks on real daemons: when they run, what removes an instance, and what a restart keeps."""

import json
from contextlib import ExitStack
from math import inf
from types import SimpleNamespace

import gevent
import pytest

from gossip.common.util.child_process import SpawnResourceError
from gossip.core.fallback_events import FallbackAbandoned, FallbackFailed
from gossip.features.checks import fallback, runner
from gossip.process.wiring import open_checks
from gossip.server import snapshot_store
from gossip.server.commands.registry import run_command
from gossip.server.problems.cluster_state import report_services
from gossip.server.problems.listing import read_problems
from tests.support.application import Application
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until
from tests.support.services import configure, get, serving_http

pytestmark = ON_LOOPBACK
SHOP = "services.shop={port_tag=['http', 'http2'], fallback_check='http://{address}/health'}"


class Site:
    """A balancer's node with a data directory, and a web host."""

    def __init__(self, start, directory, stack):
        self._start = start
        self._directory = directory
        self.stack = stack
        self.addresses = free_addresses(2)
        self.app = stack.enter_context(Application())
        self.start_balancer()
        self.start_web()

    def start_balancer(self, name="lb"):
        self.lb = self._start(self.addresses[0], name=name, data_dir=str(self._directory))
        configure(self.lb, SHOP, "suspicion.first_answer_s=60", "suspicion.refused_s=0.1")
        open_checks(self.lb.daemon, self.lb.daemon.config.current)
        self.stack.callback(self.lb.daemon.features.close)

    def restart_balancer(self, name="lb"):
        self.lb.shut_down()
        self.lb.daemon.features.close()
        self.start_balancer(name)

    def abandon_web(self, monkeypatch):
        """Let the web host's check fail until it is given up, and then let a stranger answer."""
        with monkeypatch.context() as patch:
            patch.setattr(fallback, "_ABANDON_S", 0.2)
            self.crash_web()
            self.app.status = 404
            wait_until(lambda: self.lb.log.of_type(FallbackAbandoned))
        self.app.status = 200

    def start_web(self):
        self.web = self._start(
            *reversed(self.addresses), name="web", tags={"http": str(self.app.server_port)}
        )
        wait_until(lambda: len(self.lb.states()) == 2 and not self.lb.daemon.readiness.why_not_discoverable())

    def crash_web(self):
        self.web.vanish()
        self.wait_for("listed")

    def count_listed(self):
        return report_services(self.lb.daemon)[0].listed

    def list_events(self):
        names = (event.log_name for event in self.lb.log.events)
        return [name.removeprefix("fallback_") for name in names if name.startswith("fallback_")]

    def wait_for(self, event):
        wait_until(lambda: self.list_events()[-1:] == [event], lambda: f"{event} after {self.list_events()}")

    def assert_no_requests(self):
        """Fail if a check runs while the node completes ten rounds, which is many intervals."""
        self._wait_for_rounds(2)  # the last request may still be under way
        requests = len(self.app.paths)
        self._wait_for_rounds(10)
        assert len(self.app.paths) == requests

    def _wait_for_rounds(self, count):
        last_round = self.lb.daemon.status().round + count
        wait_until(lambda: self.lb.daemon.status().round >= last_round)


@pytest.fixture
def site(start, tmp_path, monkeypatch):
    for name, value in {"_INTERVAL_S": 0.02, "_TIMEOUT_S": 60, "_RETRY_MARGIN_S": 60}.items():
        monkeypatch.setattr(fallback, name, value)
    with ExitStack() as stack:
        yield Site(start, tmp_path, stack)


def test_checks_run_only_while_the_node_is_gone(site):
    site.assert_no_requests()
    site.crash_web()
    with serving_http(site.lb) as port:
        assert 'gossipd_service_fallback_instances{service="shop"} 1.0' in get(port, "/metrics").body
    site.start_web()
    site.wait_for("ended")
    site.assert_no_requests()
    assert (site.list_events(), {*site.app.paths}) == (["listed", "ended"], {"/health"})


def test_one_bad_answer_is_forgiven_but_a_hang_is_not(site, monkeypatch):
    site.crash_web()
    site.app.script = [500, 200, 500]
    site.app.wait_for_requests(5)
    assert site.list_events() == ["listed"]
    site.app.script = [200]  # for a request that has begun with the long timeout
    site.app.status = None
    monkeypatch.setattr(fallback, "_TIMEOUT_S", 0.1)
    site.wait_for("ended")
    assert site.count_listed() == 0
    assert [each.reason for each in site.lb.log.of_type(FallbackFailed)] == ["no answer within 0.1 s"]
    monkeypatch.setattr(fallback, "_TIMEOUT_S", 60)
    site.app.status = 200
    site.wait_for("listed")
    assert site.count_listed() == 1


@pytest.mark.parametrize("usual_s", [0.0, 0.9, 1.6, 2.4])
def test_one_slow_answer_is_forgiven_and_a_hang_takes_at_most_five_seconds(site, monkeypatch, usual_s):
    clock = SimpleNamespace(now=0.0, passed_at=0.0)
    durations_s = [usual_s, 3.0, usual_s, usual_s]

    def answer(check, timeout_s, is_half_open):
        needs_s = durations_s.pop(0) if durations_s else inf
        clock.now += min(needs_s, timeout_s)
        if needs_s > timeout_s:
            return str(clock.now - clock.passed_at)
        clock.passed_at = clock.now
        return None

    def sleep(for_s):
        clock.now += for_s
        gevent.sleep(0.01)

    monkeypatch.undo()
    monkeypatch.setattr(runner, "run_check", answer)
    monkeypatch.setattr(fallback, "monotonic", lambda: clock.now)
    monkeypatch.setattr(fallback, "gevent", SimpleNamespace(**vars(gevent) | {"sleep": sleep}))
    site.web.vanish()
    wait_until(lambda: not durations_s and site.lb.log.of_type(FallbackAbandoned))
    (failure,) = site.lb.log.of_type(FallbackFailed)
    assert round(float(failure.reason), 3) <= 5


def test_an_old_tombstone_does_not_outlast_the_drain_of_a_new_node_at_its_endpoint(site, start):
    site.crash_web()
    new = start(*free_addresses(1), site.lb.address, tags={"http": str(site.app.server_port)})
    site.wait_for("ended")
    new.daemon.drain("")
    wait_until(lambda: site.lb.daemon.member(new.address).drained is not None)
    new.vanish()
    wait_until(lambda: new.address in site.lb.blacklisted())
    site.assert_no_requests()
    assert site.count_listed() == 0


@pytest.mark.parametrize(("name", "is_stranger"), [("web", False), ("stage", True)])
def test_a_host_of_another_cluster_is_told_from_a_mistyped_cluster_name(site, start, name, is_stranger):
    site.crash_web()
    start(site.web.address, name=name, cluster="other")
    wait_until(lambda: site.lb.blacklisted()[site.web.address] == "cluster_mismatch")
    if is_stranger:
        site.wait_for("ended")
        site.restart_balancer()
        site.assert_no_requests()
    else:
        site.app.wait_for_requests(5)
    assert site.count_listed() == (not is_stranger)


def test_a_changed_setting_applies_without_a_gap(site):
    site.crash_web()
    configure(site.lb, "services.shop.fallback_check=http://{address}/ready")
    wait_until(lambda: "/ready" in site.app.paths)
    assert site.list_events() == ["listed"]
    configure(site.lb, "services.shop.fallback_check=")
    site.wait_for("ended")
    assert not any(view.fallback for view in site.lb.daemon.blacklist())
    configure(site.lb, "services.shop.fallback_check=tcp://{address}")
    site.wait_for("listed")


def test_a_restarted_node_awaits_its_first_results(site):
    site.crash_web()
    site.app.may_answer.clear()
    site.restart_balancer()
    assert "first fallback checks of 1 host" in site.lb.daemon.readiness.why_incomplete()
    site.app.may_answer.set()
    wait_until(lambda: site.lb.daemon.readiness.why_incomplete() is None)
    assert site.count_listed() == 1


@pytest.mark.parametrize("is_url_corrected", [False, True])
def test_an_abandoned_host_stays_out_across_a_reload_and_a_restart(site, monkeypatch, is_url_corrected):
    site.abandon_web(monkeypatch)
    configure(site.lb, "services.shop.consul_tags=new")
    site.assert_no_requests()
    site.restart_balancer()
    site.assert_no_requests()
    assert site.count_listed() == 0
    if is_url_corrected:
        configure(site.lb, "services.shop.fallback_check=http://{address}/ready")
        site.wait_for("listed")
    else:
        site.start_web()
        site.crash_web()
    assert site.count_listed() == 1


@pytest.mark.parametrize("name", ["lb", "clone"])
def test_an_abandoned_host_stays_out_after_a_move_and_in_a_clone(site, monkeypatch, name):
    site.abandon_web(monkeypatch)
    site.addresses[0] = site.addresses[0]._replace(host="127.0.0.2")
    site.restart_balancer(name)
    site.assert_no_requests()
    assert site.count_listed() == 0
    assert bool(site.lb.daemon.check_state.abandoned) == (name == "lb")


def test_an_abandoned_host_stays_out_after_a_crash(site, monkeypatch, tmp_path):
    monkeypatch.setattr(snapshot_store, "_SAVE_DELAY_S", 3600)
    site.abandon_web(monkeypatch)
    saved = f'"abandoned":{{"{site.web.address}"'
    wait_until(lambda: any(saved in path.read_text() for path in tmp_path.glob("*.json")))
    site.lb.vanish()
    site.restart_balancer()
    site.assert_no_requests()
    assert site.count_listed() == 0


def test_a_host_is_not_abandoned_while_one_of_its_instances_passes(site, monkeypatch):
    monkeypatch.setattr(fallback, "_ABANDON_S", 0.05)
    second = site.stack.enter_context(Application())
    site.web.daemon.set_tags({"http2": str(second.server_port)})
    wait_until(lambda: site.count_listed() == 2)
    site.crash_web()
    second.status = 500
    second.wait_for_requests(10)
    assert site.count_listed() == 1
    second.status = 200
    wait_until(lambda: site.count_listed() == 2)


def test_a_local_shortage_keeps_the_last_result_for_a_while(site, monkeypatch):
    attempts = []

    def run_out(*arguments, **_):
        attempts.append(arguments)
        raise SpawnResourceError("descriptors")

    site.crash_web()
    monkeypatch.setattr(runner, "run_check", run_out)
    wait_until(lambda: len(attempts) > 3)
    assert site.count_listed() == 1
    monkeypatch.setattr(fallback, "STALE_RESULT_S", 0.0)
    site.wait_for("ended")


def test_a_check_on_another_port_decides_about_the_instance(site):
    manager = site.stack.enter_context(Application())
    configure(site.lb, f"services.shop.fallback_check=http://{{host}}:{manager.server_port}/primary")
    site.crash_web()
    assert [each.port for each in report_services(site.lb.daemon)[0].instances] == [site.app.server_port]
    manager.status = 503
    site.wait_for("ended")
    assert (site.count_listed(), {*manager.paths}) == (0, {"/primary"})
    assert site.lb.log.of_type(FallbackFailed)[0].reason.startswith(f"port {manager.server_port}: ")


def test_commands_say_that_a_check_was_given_up_until_the_node_returns(site, monkeypatch):
    def count_mentions():
        commands = ("status", "services", "explain web")
        texts = [run_command(site.lb.daemon, each).lines for each in commands]
        return sum("given up" in str(each) for each in (*texts, read_problems(site.lb.daemon)))

    site.crash_web()
    assert "still gets traffic for shop" in str(run_command(site.lb.daemon, "explain web").lines)
    site.app.status = 500
    site.wait_for("ended")
    assert site.lb.daemon.find_host(site.web.address).fallback_failed == {"shop": "failing"}
    assert count_mentions() == 0
    monkeypatch.setattr(fallback, "_ABANDON_S", 0.0)
    site.wait_for("abandoned")
    assert count_mentions() == 4
    site.restart_balancer()
    assert count_mentions() == 4
    site.start_web()
    assert count_mentions() == 0


@pytest.mark.parametrize("selector", ["w*", "http=*"])
def test_only_its_exact_name_retires_a_host_in_service(site, selector):
    site.crash_web()
    result = run_command(site.lb.daemon, f"retire {selector}")
    assert "skipped web, which a fallback check keeps in service" in result.lines[0]
    assert (result.ok, site.count_listed()) == (False, 1)
    assert run_command(site.lb.daemon, f"retire {selector} web").ok
    assert site.count_listed() == 0


@pytest.mark.parametrize(("status", "listed"), [(200, 1), (500, 0)])
def test_a_pattern_runs_the_check_of_a_host_that_has_just_left(site, status, listed):
    site.web.shut_down()
    wait_until(lambda: site.web.address in site.lb.blacklisted())
    site.app.status = status
    assert run_command(site.lb.daemon, "retire w*").ok == (not listed)
    assert site.count_listed() == listed


def test_the_failing_check_of_another_service_lets_no_pattern_retire_a_host(site):
    exporter = site.stack.enter_context(Application())
    exporter.status = 500
    check = f"http://{{host}}:{exporter.server_port}/"
    configure(site.lb, f"services.exporter={{port_tag='http', fallback_check='{check}'}}")
    site.web.shut_down()
    site.wait_for("failed")
    assert not run_command(site.lb.daemon, "retire w*").ok


@pytest.mark.parametrize("has_node", [True, False])
def test_a_narrower_allow_list_names_what_it_removes(site, has_node):
    site.web.vanish()
    site.addresses[1] = site.addresses[1]._replace(host="127.0.0.2")
    site.app = site.stack.enter_context(Application(host="127.0.0.2"))
    site.wait_for("listed")
    site.start_web()
    site.wait_for("ended")
    if not has_node:
        site.crash_web()
    assert site.lb.daemon.config.change("gossip.allow=127.0.0.0/8").warnings == ()
    (warning,) = json.loads(run_command(site.lb.daemon, "set --json gossip.allow 127.0.0.1/32").lines[0])[
        "warnings"
    ]
    assert "removed web from this node's members, which leaves no instance of shop" in warning


def test_the_removal_of_a_check_names_the_hosts_that_depend_on_it(site):
    site.crash_web()
    (warning,) = site.lb.daemon.config.change("services.shop.fallback_check=").warnings
    assert "only this check kept web in service" in warning


def test_the_checks_of_a_lost_host_are_half_open(site, monkeypatch):
    """MySQL and MariaDB ban a host that keeps connecting without a login."""
    site.crash_web()
    runs = []
    monkeypatch.setattr(runner, "run_check", lambda check, timeout_s, is_half_open: runs.append(is_half_open))
    wait_until(lambda: runs.count(True) > 1)
