"""When a real daemon announces its problems. The test moves the announcer's clock."""

import time
from contextlib import ExitStack

import pytest

from gossip.core.fallback_events import FallbackListed
from gossip.core.views import fallback as fallback_views
from gossip.core.wire.problem_names import UNCONFIRMED
from gossip.features.alerts import announcer
from gossip.features.alerts.announcer import ProblemAnnouncer
from gossip.process.wiring import open_checks, open_problem_announcer
from gossip.server.feature_set import Feature
from gossip.server.problems import own_problems
from gossip.server.problems.cluster_state import report_services
from gossip.server.snapshot_store import SnapshotStore
from tests.support.application import Application
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import DEADLINE_S, wait_until
from tests.support.services import configure, get, serving_http

pytestmark = ON_LOOPBACK
EMPTY = "service_unhealthy:shop"
DAY_S = 86_400


class Site:
    """A balancer's node that defines the service `shop`, and its announcer."""

    def __init__(self, start, directory):
        self._start = start
        self._directory = directory
        self.now = 0.0
        (self._address,) = free_addresses(1)

    def start_balancer(self):
        self.lb = self._start(self._address, data_dir=str(self._directory))
        configure(
            self.lb, "services.shop.port_tag=http", "suspicion.first_answer_s=60", "suspicion.refused_s=0.1"
        )
        self.problems = []
        self.lb.daemon.register(Feature(problems=lambda: self.problems))
        self.announcer = ProblemAnnouncer(self.lb.daemon)
        self.announcer.close()  # the test polls

    def start_web(self, name="web", port=80):
        web = self._start(*free_addresses(1), self._address, name=name, tags={"http": str(port)})
        self.wait_for(name, "healthy")
        wait_until(lambda: web.daemon.stats().streams, "a stream")
        return web

    def wait_for(self, name, health):
        def read():
            return {each.name: each.health for each in report_services(self.lb.daemon)[0].instances}

        wait_until(lambda: read().get(name) == health, lambda: str(read()))

    def after(self, seconds):
        """Return the announced problems after these seconds, in which nothing changes."""
        self.announcer.poll()
        for _ in range(seconds):
            self.now += 1
            self.announcer.poll()
        own = self.lb.daemon.member(self._address)
        return [each.name.removeprefix("gossipd:") for each in own.problems or ()]


@pytest.fixture
def site(start, tmp_path, monkeypatch):
    made = Site(start, tmp_path)
    monkeypatch.setattr(announcer, "monotonic", lambda: made.now)
    made.start_balancer()
    return made


def test_a_service_gets_three_minutes_at_first_and_then_twenty_seconds(site):
    assert (site.after(179), site.after(1)) == ([], [EMPTY])
    web = site.start_web()
    assert site.after(0) == []
    for seconds, announced in ((19, []), (19, []), (20, [EMPTY])):
        web.daemon.set_check_result("shop", "HTTP 500")
        site.wait_for("web", "unhealthy")
        assert site.after(seconds) == announced
        web.daemon.set_check_result("shop", None)
        site.wait_for("web", "healthy")
        assert site.after(1) == []


@pytest.mark.parametrize(("end", "health"), [("shut_down", None), ("vanish", "dead")])
def test_a_drained_service_is_silent_even_while_its_hosts_are_off(site, end, health):
    web = site.start_web()
    site.after(1)
    web.daemon.drain("")
    site.wait_for("web", "drained")
    assert site.after(200) == []
    getattr(web, end)()
    site.wait_for("web", health)
    assert site.after(200) == []
    site.lb.daemon.retire(web.address)
    assert site.after(20) == [EMPTY]


def test_no_problem_of_a_service_ends_before_it_has_a_healthy_instance(site):
    web = site.start_web()
    site.problems = [own_problems.describe_broken_fallback("shop", "tcp://{address}", "refused")]
    assert site.after(20) == ["fallback_broken:shop"]
    web.daemon.set_check_result("shop", "HTTP 500")
    site.wait_for("web", "unhealthy")
    site.problems = []
    assert sorted(site.after(20)) == ["fallback_broken:shop", EMPTY]
    web.daemon.drain("repair")
    site.wait_for("web", "drained")
    assert sorted(site.after(100)) == ["fallback_broken:shop", EMPTY]
    web.daemon.set_check_result("shop", None)
    web.daemon.drain(None)
    site.wait_for("web", "healthy")
    assert (site.after(1), site.after(10)) == (["fallback_broken:shop"], [])


def test_a_disk_that_is_full_from_the_start_is_announced_at_once(site, monkeypatch):
    def fail(*_):
        raise OSError("full")

    site.lb.shut_down()
    monkeypatch.setattr(SnapshotStore, "save", fail)
    site.start_balancer()
    assert site.lb.daemon.save(DEADLINE_S)
    assert site.after(0) == ["unsaved"]


def test_a_drain_does_not_excuse_the_loss_of_another_host(site, monkeypatch):
    monkeypatch.setattr("gossip.core.views.selection.DEPARTED_S", 0.0)
    drained, lost = site.start_web("drained"), site.start_web("lost")
    site.after(1)
    drained.daemon.drain("")
    lost.shut_down()
    site.wait_for("drained", "drained")
    site.wait_for("lost", None)
    assert site.after(20) == [EMPTY]


def test_each_host_that_left_may_use_the_fallback_check_for_a_minute(site, monkeypatch):
    monkeypatch.setattr(fallback_views, "DEPARTED_S", 0.0)
    configure(site.lb, "services.shop.fallback_check=tcp://{address}")
    open_checks(site.lb.daemon, site.lb.daemon.config.current)
    with ExitStack() as stack:
        stack.callback(site.lb.daemon.features.close)
        crashed, first, second = (
            site.start_web(name, stack.enter_context(Application()).server_port) for name in ("c", "a", "b")
        )
        for count, (end, seconds) in enumerate(
            [(crashed.vanish, 100), (first.shut_down, 50), (second.shut_down, 5)]
        ):
            end()
            wait_until(lambda count=count: len(site.lb.log.of_type(FallbackListed)) > count)
            assert site.after(seconds) == []
        site.lb.daemon.retire(first.address)
        assert (site.after(54), site.after(1)) == ([], ["service_fallback:shop"])
        for host in (crashed, second):
            site.lb.daemon.retire(host.address)
        assert sorted(site.after(20)) == ["service_fallback:shop", EMPTY]


@pytest.mark.parametrize(
    ("problem", "seconds", "name"),
    [
        (own_problems.describe_broken_fallback("shop", "tcp://{address}", "x"), 20, "fallback_broken:shop"),
        (next(own_problems.describe_faults("full", {}, {})), 60, "unsaved"),
        (own_problems.describe_internal_error(None, "crashed"), 60, "internal_error"),
        (next(own_problems.describe_faults("", {"tcp://log": "refused"}, {})), 600, "log_sink:tcp://log"),
        (own_problems.describe_refused_reload("token = hunter2"), 600, "reload_refused"),
    ],
)
def test_a_problem_must_last(site, problem, seconds, name):
    site.start_web()
    for lasts_s, announced in ((seconds - 1, []), (seconds, [name])):
        site.problems = [problem]
        assert site.after(lasts_s) == announced
        assert b"hunter2" not in site.lb.daemon.driver.node.local_record.line
        site.problems = []
        assert site.after(1) == []


def test_a_single_loss_of_events_is_announced_and_other_warnings_are_not(site):
    site.start_web()
    site.problems = [
        own_problems.describe_log_loss("tcp://log", "full", ""),
        own_problems.describe_adversary("x"),
    ]
    assert site.after(60) == []
    del site.problems[0]
    assert (site.after(539), site.after(1), site.after(60)) == ([], ["log_loss:tcp://log"], [])


@pytest.mark.parametrize(
    ("days", "days_left", "is_due"), [(90, 13.5, False), (90, 12.5, True), (48, 4.5, False), (48, 3.5, True)]
)
def test_a_certificate_is_late_as_in_the_prometheus_rule(site, days, days_left, is_due):
    class Certificate:
        def certificate_expiry(self):
            return time.time() + days_left * DAY_S

        def certificate_start(self):
            return self.certificate_expiry() - days * DAY_S

        def certificate_problem(self):
            return None

    site.lb.daemon.tls = Certificate()
    assert site.after(0) == ["certificate_expiring"] * is_due


@pytest.mark.parametrize("is_found_again", [True, False])
def test_a_restart_is_no_recovery(site, is_found_again):
    configure(site.lb, "services.shop=")
    site.problems = problems = [*own_problems.describe_faults("", {"tcp://log": "refused"}, {})]
    announced = site.after(600)
    site.lb.shut_down()
    site.start_balancer()
    assert site.after(44) == announced == ["log_sink:tcp://log"]
    site.problems = problems * is_found_again
    assert site.after(2) == announced * is_found_again


def test_a_restored_problem_is_unconfirmed_until_it_has_lasted_again(site):
    assert site.after(180) == [EMPTY]
    (before,) = site.lb.daemon.check_state.problems
    site.lb.shut_down()
    site.start_balancer()
    for seconds, why in ((179, UNCONFIRMED), (1, before.why)):
        site.after(seconds)
        (problem,) = site.lb.daemon.member(site.lb.address).problems
        assert (problem.why, problem.since) == (why, before.since)


def test_a_healthy_instance_ends_a_restored_problem_at_once(site):
    assert site.after(180) == [EMPTY]
    site.lb.shut_down()
    site.start_balancer()
    assert site.after(1) == [EMPTY]
    site.start_web()
    assert site.after(0) == []


@pytest.mark.parametrize("fails_again", [True, False])
def test_a_sink_that_a_reload_has_replaced_gets_time_to_fail_again(site, fails_again):
    configure(site.lb, "services.shop=")
    site.problems = problems = [*own_problems.describe_faults("", {"tcp://log": "timeout"}, {})]
    announced = site.after(600)
    site.problems = []
    site.announcer.handle_new_sinks()
    assert site.after(44) == announced == ["log_sink:tcp://log"]
    site.problems = problems * fails_again
    assert site.after(2) == announced * fails_again


def test_the_setting_ends_an_announcement_which_changes_no_answer(site):
    site.start_web()
    site.lb.daemon.set_tags({"http": "81"})
    paths = ("/v1/health/service/shop", "/v1/health/state/any", "/sd?service=shop")
    with serving_http(site.lb) as port:
        wait_until(lambda: get(port, paths[0]).status == 200)

        def ask():
            return [
                (reply.body, reply.headers.get("X-Consul-Index")) for reply in (get(port, p) for p in paths)
            ]

        before = ask()
        site.problems = [own_problems.describe_internal_error(None, "crashed")]
        assert site.after(60) == ["internal_error"]
        assert ask() == before
    configure(site.lb, "notify.problems=true")
    open_problem_announcer(site.lb.daemon, site.lb.daemon.config.current)
    assert site.lb.daemon.member(site.lb.address).problems
    configure(site.lb, "notify.problems=false")
    assert not site.lb.daemon.member(site.lb.address).problems


def test_a_round_notices_a_problem_and_an_empty_service(site, monkeypatch):
    monkeypatch.setattr(announcer, "monotonic", lambda: 1000 * time.monotonic())
    monkeypatch.setattr(announcer, "_POLL_S", 1e9)
    web = site.start_web()
    configure(site.lb, "notify.problems=true")
    open_problem_announcer(site.lb.daemon, site.lb.daemon.config.current)

    def wait_for(*names):
        wait_until(lambda: [each.name for each in site.lb.daemon.check_state.problems] == [*names])

    site.problems = [own_problems.describe_internal_error(None, "crashed")]
    wait_for("gossipd:internal_error")
    site.problems = []
    wait_for()
    web.daemon.set_check_result("shop", "HTTP 500")
    wait_for(f"gossipd:{EMPTY}")
    site.lb.daemon.features.close()


@pytest.mark.parametrize(("is_restart", "announced"), [(True, []), (False, [EMPTY])])
def test_a_service_that_fails_open_to_starting_hosts_is_announced_only_later(site, is_restart, announced):
    web = site.start_web()
    assert site.after(1) == []
    web.daemon.set_starting_checks({"app": "HTTP 404"}, is_restart=is_restart)
    site.wait_for("web", "starting")
    assert site.after(50) == announced
    web.daemon.set_check_result("app", "HTTP 404")
    site.wait_for("web", "unhealthy")
    assert site.after(21) == [EMPTY]


def test_a_drained_host_that_stands_in_for_a_starting_one_is_no_problem(site):
    web = site.start_web()
    site.start_web("spare", 81).daemon.drain("")
    assert site.after(1) == []
    web.daemon.set_starting_checks({"app": "HTTP 404"}, is_restart=True)
    site.wait_for("web", "starting")
    site.wait_for("spare", "drained")
    assert site.after(50) == []
