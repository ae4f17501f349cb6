"""When a real daemon announces its problems. The test moves the announcer's clock."""

import time
from contextlib import ExitStack
from datetime import timedelta
from typing import get_args
from unittest.mock import Mock

import pytest
from msgspec import Raw
from msgspec.structs import replace

from gossip.common.presentation.problem_text import describe_problem
from gossip.core.fallback_events import FallbackListed
from gossip.core.views import fallback as fallback_views
from gossip.core.wire.problem_names import UNCONFIRMED, AnnouncedKind, ProblemName
from gossip.features.alerts import announcer, own_troubles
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
from tests.support.tls import NOW, TlsParty, issue, write_chain, write_tls_files

pytestmark = ON_LOOPBACK
EMPTY = "service_unhealthy:shop"
FALLBACK = "service_fallback:shop"


class Site:
    """A balancer's node that defines the service `shop`, and its announcer."""

    def __init__(self, start, directory):
        self._start = start
        self._directory = directory
        self.now = 0.0
        (self._address,) = free_addresses(1)

    def start_balancer(self, *more):
        self.lb = self._start(self._address, data_dir=str(self._directory))
        configure(
            self.lb,
            "services.shop.port_tag=http",
            "suspicion.first_answer_s=60",
            "suspicion.refused_s=0.1",
            *more,
        )
        self.problems = []
        self.lb.daemon.register(Feature(problems=lambda: self.problems))
        self.announcer = ProblemAnnouncer(self.lb.daemon)
        self.announcer.close()  # the test polls

    def start_web(self, name="web", port=80, health="healthy"):
        web = self._start(*free_addresses(1), self._address, name=name, tags={"http": str(port)})
        self.wait_for(name, health)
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


def test_a_blocked_host_does_not_end_the_silence_of_a_drained_service(site):
    web, blocked = site.start_web("web"), site.start_web("blocked")
    site.after(1)
    site.lb.daemon.block(blocked.address)
    web.daemon.drain("")
    site.wait_for("web", "drained")
    assert site.after(200) == []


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


class CheckedSite:
    """A `Site` whose service has a fallback check, and a host that stays healthy."""

    def __init__(self, site, stack):
        self.site = site
        self._stack = stack
        self._applications = {}
        configure(site.lb, self._CHECK)
        self._open_checks()
        self.start_web("steady")

    _CHECK = "services.shop.fallback_check=http://{address}/"

    def _open_checks(self):
        open_checks(self.site.lb.daemon, self.site.lb.daemon.config.current)
        self._stack.callback(self.site.lb.daemon.features.close)

    def restart_balancer(self):
        self.site.lb.shut_down()
        self.site.lb.daemon.features.close()
        self.site.start_balancer(self._CHECK)
        self._open_checks()
        self.site.wait_for("steady", "healthy")

    def start_web(self, name):
        self._applications[name] = self._stack.enter_context(Application())
        return self.site.start_web(name, self._applications[name].server_port)

    def set_application(self, name, *, works):
        """Change the application of a host whose node has left, and wait for the check's result."""
        self._applications[name].status = 200 if works else 500
        self.site.wait_for(name, "left" if works else None)

    def stop_node(self, name):
        """Start a host, and stop only its node."""
        web = self.start_web(name)
        web.shut_down()
        self.set_application(name, works=True)
        return web


@pytest.fixture
def checked(site, monkeypatch):
    for module in ("fallback", "selection"):
        monkeypatch.setattr(f"gossip.core.views.{module}.DEPARTED_S", 0.0)
    with ExitStack() as stack:
        yield CheckedSite(site, stack)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("end", ["return", "retire", "remove the check"])
def test_the_failure_of_a_host_without_a_node_is_no_recovery(site, checked, restarts, end):
    web = checked.stop_node("web")
    assert site.after(60) == [FALLBACK]
    checked.set_application("web", works=False)
    assert site.after(100) == [FALLBACK]
    if restarts:
        checked.restart_balancer()
        assert site.after(100) == [FALLBACK]
    if end == "return":
        site.start_web("web")
    elif end == "retire":
        site.lb.daemon.retire(web.address)
    else:
        configure(site.lb, "services.shop.fallback_check=")
    assert site.after(1) == []


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("fails", [False, True])
def test_a_further_host_is_news_once_the_first_has_failed(site, checked, restarts, fails):
    first = checked.stop_node("a")
    assert site.after(60) == [FALLBACK]
    checked.set_application("a", works=False)
    rebooting = checked.stop_node("rebooting")
    assert site.after(59) == [FALLBACK]
    checked.set_application("rebooting", works=False)
    assert site.after(10) == [FALLBACK]
    site.lb.daemon.retire(rebooting.address)
    checked.stop_node("b")
    both = [FALLBACK, f"{FALLBACK} on b"]
    assert (site.after(59), sorted(site.after(1))) == ([FALLBACK], both)
    checked.set_application("b", works=not fails)
    if restarts:
        checked.restart_balancer()
        checked.set_application("b", works=not fails)
    assert sorted(site.after(100)) == both
    if not fails:
        assert UNCONFIRMED not in {each.why for each in site.lb.daemon.check_state.problems}
    site.lb.daemon.retire(first.address)
    assert sorted(site.after(1)) == both
    site.start_web("b")
    assert site.after(1) == []


def test_a_host_that_the_service_no_longer_selects_keeps_no_problem_open(site, checked):
    checked.stop_node("blue")
    assert site.after(60) == [FALLBACK]
    green = site.start_web("green")
    green.daemon.set_tags({"colour": "green"})
    configure(site.lb, 'services.shop.tags={colour="green"}')
    site.wait_for("blue", None)
    site.wait_for("green", "healthy")
    assert site.after(1) == []


def test_a_host_that_an_alert_has_covered_is_no_news_after_a_restart(site, checked):
    checked.stop_node("a")
    assert site.after(60) == [FALLBACK]
    checked.stop_node("b")
    assert site.after(100) == [FALLBACK]
    checked.set_application("a", works=False)
    assert site.after(100) == [FALLBACK]
    checked.restart_balancer()
    checked.set_application("b", works=True)
    assert site.after(100) == [FALLBACK]


def test_a_host_that_shuts_down_or_was_drained_keeps_no_problem_open(site, checked):
    web = checked.stop_node("web")
    assert site.after(60) == [FALLBACK]
    checked.stop_node("halting")
    site.after(59)
    checked.set_application("halting", works=False)
    drained = checked.start_web("drained")
    drained.daemon.drain("")
    site.wait_for("drained", "drained")
    drained.shut_down()
    assert site.after(100) == [FALLBACK]
    site.lb.daemon.retire(web.address)
    assert site.after(1) == []


def test_a_host_that_shut_down_at_the_same_time_keeps_no_problem_open_after_a_restart(site, checked):
    web = checked.stop_node("web")
    checked.stop_node("halting")
    checked.set_application("halting", works=False)
    assert site.after(60) == [FALLBACK]
    checked.restart_balancer()
    site.lb.daemon.retire(web.address)
    assert site.after(100) == []


def test_a_restart_awaits_each_of_the_hosts_that_left_together(site, checked):
    first = checked.stop_node("a")
    second = checked.stop_node("b")
    assert site.after(60) == [FALLBACK]
    for name in "ab":
        checked.set_application(name, works=False)
    checked.restart_balancer()
    assert site.after(100) == [FALLBACK]
    site.lb.daemon.retire(first.address)
    assert site.after(100) == [FALLBACK]
    site.lb.daemon.retire(second.address)
    assert site.after(1) == []


def test_a_problem_that_was_saved_without_its_hosts_lasts_while_the_check_lists_one(site, checked):
    checked.stop_node("web")
    assert site.after(60) == [FALLBACK]
    site.lb.daemon.set_check_state(replace(site.lb.daemon.check_state, awaited=frozenset()))
    checked.restart_balancer()
    checked.set_application("web", works=True)
    assert site.after(100) == [FALLBACK]
    checked.set_application("web", works=False)
    assert site.after(100) == [FALLBACK]


def test_the_words_for_a_host_without_a_node_allow_for_its_failure():
    text = describe_problem(ProblemName("service_fallback", "shop"))
    assert "or has lost them" in text.trouble
    assert "`gossipd retire NAME`" in text.remedy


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


def test_a_failing_receiver_is_announced_at_once(site, monkeypatch):
    site.start_web()
    unserved = {"gossipd:receiver:exec:sms id 1f2e3d": "exit status 1"}
    with monkeypatch.context() as patch:
        notifier = Mock(
            unserved_receivers=lambda: unserved, failing_receivers=dict, snapshot=lambda: Raw(b"{}")
        )
        patch.setattr(site.lb.daemon, "notifier", notifier)
        assert site.after(1) == ["receiver:exec:sms id 1f2e3d"]
        unserved.clear()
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
def test_a_certificate_is_late_as_in_the_prometheus_rule(site, tmp_path, days, days_left, is_due):
    end = NOW + timedelta(days_left)
    site.lb.daemon.tls = TlsParty(
        write_tls_files(tmp_path, not_before=end - timedelta(days), not_after=end)
    ).tls
    assert site.after(0) == ["certificate_expiring"] * is_due


def test_each_late_certificate_is_a_problem_of_its_own(site, tmp_path):
    def load(root_days, issuer_days, own_days):
        root = issue(
            "CN=example.com Certification Authority,O=Example Corporation,C=US", days=(-3000, root_days)
        )
        issuer = issue("CN=Issuer", root, days=(-300, issuer_days))
        own = issue("CN=lb", issuer, days=(-90, own_days), is_ca=False)
        site.lb.daemon.tls = TlsParty(write_chain(tmp_path, [own, issuer], [root])).tls
        return [name.removeprefix("certificate_expiring") for name in site.after(0)]

    root = ":example.com Certification Authority"
    assert load(99, 99, 99) == []
    assert load(5, 99, 99) == [root]
    assert sorted(load(5, 5, 5)) == ["", ":Issuer", root]
    assert load(99, 5, 99) == [":Issuer"]
    assert load(99, 99, 99) == []


@pytest.mark.parametrize("kind", get_args(AnnouncedKind))
def test_every_announced_kind_has_a_delay_and_a_text(kind):
    assert own_troubles._AFTER_S[kind] >= 0
    for subject in ("", "x"):
        assert all(describe_problem(ProblemName(kind, subject)))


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
    open_problem_announcer(site.lb.daemon, site.lb.daemon.config.current)
    assert site.lb.daemon.member(site.lb.address).problems
    configure(site.lb, "notify.problems=false")
    assert not site.lb.daemon.member(site.lb.address).problems


def test_a_round_notices_a_problem_and_an_empty_service(site, monkeypatch):
    monkeypatch.setattr(announcer, "monotonic", lambda: 1000 * time.monotonic())
    monkeypatch.setattr(announcer, "_POLL_S", 1e9)
    web = site.start_web()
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


@pytest.mark.parametrize("is_restart", [True, False])
def test_a_service_whose_only_host_is_starting_is_announced_once_the_start_fails(site, is_restart):
    web = site.start_web()
    assert site.after(1) == []
    web.daemon.set_starting_checks({"app": "HTTP 404"}, is_restart=is_restart)
    site.wait_for("web", "starting")
    assert site.after(60) == []
    web.daemon.set_check_result("app", "HTTP 404")
    site.wait_for("web", "unhealthy")
    assert site.after(21) == [EMPTY]


def test_a_host_that_starts_again_and_again_does_not_hide_an_empty_service(site):
    web = site.start_web()
    assert site.after(1) == []
    for _ in range(3):
        web.daemon.set_check_result("app", None)  # a restart forgets the result; the announcer does not look
        web.daemon.set_starting_checks({"app": "HTTP 404"}, is_restart=False)
        site.wait_for("web", "starting")
        assert site.after(49) == []
        web.daemon.set_check_result("app", "HTTP 404")
        site.wait_for("web", "unhealthy")
        assert site.after(10) == []
    assert site.after(3) == [EMPTY]


def test_a_service_is_announced_while_discovery_still_lists_a_host(site):
    configure(site.lb, "services.shop.fail_open=true")
    web = site.start_web()
    assert site.after(1) == []
    web.daemon.set_check_result("app", "HTTP 500")
    site.wait_for("web", "unhealthy")
    assert report_services(site.lb.daemon)[0].listed == 1
    assert site.after(20) == [EMPTY]


def test_a_starting_host_beside_a_drained_one_is_no_problem(site):
    web = site.start_web()
    site.start_web("spare", 81).daemon.drain("")
    assert site.after(1) == []
    web.daemon.set_starting_checks({"app": "HTTP 404"}, is_restart=True)
    site.wait_for("web", "starting")
    site.wait_for("spare", "drained")
    assert site.after(50) == []


def test_hosts_that_compete_are_named_after_twenty_seconds_even_at_first(site):
    configure(site.lb, "services.shop.single=true")
    site.start_web("db-1")
    second = site.start_web("db-2", health="contested")
    assert (site.after(19), site.after(1)) == ([], [EMPTY])
    assert "db-1 and db-2 compete" in site.lb.daemon.member(site.lb.address).problems[0].why
    second.daemon.drain("")
    site.wait_for("db-1", "healthy")
    assert site.after(0) == []
