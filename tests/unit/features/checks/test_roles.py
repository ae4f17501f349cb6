"""Role checks: their settings, when they set and withdraw their tags, and the node's record."""

import gevent
import pytest
from gevent.queue import Queue
from msgspec.structs import replace

from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import load_settings
from gossip.common.util.child_process import SpawnResourceError
from gossip.core import events as ev
from gossip.core.settings import HealthSettings
from gossip.core.wire.binding import Binding
from gossip.features.checks import roles
from gossip.features.checks.boot import BootMarker
from gossip.features.checks.checker import HealthChecker
from gossip.server.tls_setup import find_binding_conflict
from tests.support.config_helpers import error_of
from tests.support.core.harness import A, NodeHarness, events_of_type
from tests.support.polling import wait_until

WRITES = {"writes": "5432"}
PRIMARY = {"run": "exec:is-primary", "sets_tags": WRITES}
SETTING = 'checks.primary={run="exec:is-primary", sets_tags={writes=5432}}'
GAINED = ev.RoleChanged("primary", "gained", WRITES, "the check passed")
OFTEN = HealthSettings(every_s=0.001)
RARELY = HealthSettings(every_s=3600)


@pytest.mark.parametrize(
    "sets", [[SETTING], ["checks.primary=exec:is-primary", "checks.primary.sets_tags=writes=5432"]]
)
def test_the_tags_are_a_table_or_pairs(sets):
    assert load_settings(sets=sets).checks == {"primary": PRIMARY}


@pytest.mark.parametrize(
    ("other", "problem"),
    [
        ("tags.writes=5432", "expected the tag writes in sets_tags alone"),
        ("checks.primary.affects=writes", "expected no affects or warn_exit"),
        ("checks.primary.warn_exit=1", "expected no affects or warn_exit"),
        ("checks.primary.run=follow:/etc/upstream.conf", "expected no sets_tags"),
        ("checks.primary.sets_tags=writes=", "expected a value for each tag"),
        ("checks.primary.sets_tags=writes", "expected a table such as { writes = 5432 }"),
        ("checks.primary.sets_tags=note=" + "x" * 600, "bytes for all tags"),
    ],
)
def test_a_contradiction_is_refused(other, problem):
    assert problem in error_of(sets=[SETTING, other])


@pytest.mark.parametrize("bound", [WRITES, {"writes": "1"}, {"writes": ""}, {"Writes": "5432"}])
def test_a_certificate_cannot_bind_the_tag(bound):
    settings = load_settings(sets=[SETTING])
    assert "writes" in find_binding_conflict(settings, Binding("", bound))
    assert find_binding_conflict(settings, Binding("db-1", {"role": "db"})) is None


class Database:
    """A checker whose role checks get their results from `answer`, and the tags that it reports."""

    def __init__(self):
        self.results = Queue()
        self.reports = []
        self.events = []
        self.checker = HealthChecker(
            lambda *report: self.reports.append(report),
            print,
            self.reports.append,
            on_role_tags=self.reports.append,
            on_role_change=self.events.append,
        )

    def run_check(self, spec, timeout_s):
        result = self.results.get()
        if result == "!":
            raise SpawnResourceError("processes")
        return None if result == "+" else "in recovery"

    def answer(self, results):
        """Let runs pass (+), fail (-) or not start (!). Return after which of them the node had the tags."""
        held = ""
        for result in results:
            self.results.put(result)
            wait_until(self.results.empty, "the check to run")
            held += "+" if self.reports[-1] == WRITES else "-"
        return held


@pytest.fixture
def database(monkeypatch):
    database = Database()
    monkeypatch.setattr(roles, "run_check", database.run_check)
    monkeypatch.setattr(roles, "_CONFIRM_S", 0.001)
    monkeypatch.setattr(roles, "_MIN_INTERVAL_S", 0.001)
    yield database
    database.checker.close()


@pytest.mark.parametrize(
    ("keys", "results", "held"),
    [
        ({}, "+-+--+", "++++-+"),
        ({}, "--+", "--+"),
        ({}, "+!!!--", "+++++-"),
        ({"failures": 1}, "+-+", "+-+"),
        ({"failures": 3, "successes": 2}, "+--+---+-++", "++++++----+"),
    ],
)
def test_the_first_result_decides_and_later_only_consecutive_ones(database, keys, results, held):
    database.checker.configure({"primary": PRIMARY | keys}, OFTEN)
    assert database.answer(results) == held
    assert all(report in ({}, WRITES) for report in database.reports)  # never a health report


def test_each_change_is_one_event_and_a_loss_is_a_warning(database):
    database.checker.configure({"primary": PRIMARY}, OFTEN)
    database.answer("--")
    assert not database.events
    database.answer("++-+---")
    assert database.events == [GAINED, ev.RoleChanged("primary", "lost", WRITES, "in recovery")]
    assert [*map(ev.get_log_level, database.events)] == ["info", "warning"]


def test_a_failure_is_confirmed_without_waiting_for_the_interval(database):
    database.checker.configure({"primary": PRIMARY}, RARELY)
    assert database.answer("+") == "+"
    on_demand = gevent.spawn(database.checker.run_all)
    assert database.answer("--") == "+-"
    assert on_demand.get() == {"primary": None}  # or `roll` would stop at a replica


@pytest.mark.parametrize("failure", "-!")
def test_a_contested_role_is_checked_at_once_and_one_failure_ends_it(database, failure):
    database.checker.configure({"primary": PRIMARY}, RARELY)
    assert database.answer("+") == "+"
    for result, held in (("+", "+"), (failure, "-"), ("+", "+")):
        database.checker.role_checks.contest({"writes"})
        assert database.answer(result) == held


def test_another_tag_or_an_earlier_contest_does_not_make_one_failure_enough(database):
    database.checker.configure({"primary": PRIMARY}, OFTEN)
    database.checker.role_checks.contest({"writes"})
    assert database.answer("+") == "+"
    database.checker.role_checks.contest({"version"})
    assert database.answer("+-+-") == "++++"


def test_the_start_waits_for_the_first_result_and_reports_nothing_before(database, monkeypatch):
    monkeypatch.setattr("gossip.features.checks.checker._FIRST_ROLES_S", 3600)
    start = gevent.spawn(database.checker.start, {"primary": PRIMARY}, RARELY, BootMarker("", A))
    wait_until(lambda: database.checker.roles, "the check")
    assert not database.reports and not start.ready()
    database.results.put("+")
    start.get()
    assert database.reports == [{}, WRITES]  # no check is starting
    assert database.events == [GAINED]


def test_a_check_that_hangs_does_not_hold_up_the_start(database, monkeypatch):
    monkeypatch.setattr("gossip.features.checks.checker._FIRST_ROLES_S", 0.001)
    database.checker.start({"primary": PRIMARY}, RARELY, BootMarker("", A))
    assert str(database.checker.roles["primary"]) == "does not set writes=5432 yet"
    assert database.answer("+") == "+"


@pytest.mark.parametrize(
    ("checks", "tags"),
    [
        ({"primary": PRIMARY | {"run": "exec:other"}}, WRITES),
        ({"primary": PRIMARY | {"sets_tags": {"reads": "5432"}}}, {}),
        ({}, {}),
    ],
)
def test_a_reload_keeps_a_role_only_with_the_same_tags(database, checks, tags):
    database.checker.configure({"primary": PRIMARY}, RARELY)
    database.answer("+")
    database.checker.configure(checks, RARELY)
    assert database.reports[-1] == tags
    losses = [(each.change, each.tags, "reload" in each.reason) for each in database.events[1:]]
    assert losses == ([] if tags else [("lost", WRITES, True)])


def test_a_health_check_that_becomes_a_role_check_stops_failing(database):
    database.checker.configure({"primary": {"run": "exec:false", "failures": 1}}, RARELY)
    wait_until(lambda: ("primary", "exit status 1") in database.reports, "the failure")
    database.checker.configure({"primary": PRIMARY}, RARELY)
    assert database.reports[-1] == ("primary", None)


def test_of_two_values_for_a_tag_the_first_check_by_name_counts(database):
    checks = {name: PRIMARY | {"sets_tags": {"db": name}} for name in ("replica", "primary")}
    database.checker.configure(checks, RARELY)
    database.answer("++")
    assert database.reports[-1] == {"db": "primary"}


def apply_checks(world, **checks):
    world.settings = replace(world.settings, checks=checks)
    world.node.apply_settings(world.settings, world.now)


def test_the_tags_are_announced_but_not_saved():
    world = NodeHarness(tags={"role": "db"})
    apply_checks(world, primary=PRIMARY)
    (event,) = events_of_type(world.node.set_role_tags(WRITES, world.now), ev.MemberDescribed)
    assert event.tags == world.node.local_record.tags == {"role": "db"} | WRITES
    assert world.new_node(saved=world.node.snapshot(world.now)).local_record.tags == {"role": "db"}
    apply_checks(world)
    assert world.node.local_record.tags == {"role": "db"}


def test_the_command_tags_cannot_change_them_or_take_their_room():
    world = NodeHarness()
    world.node.set_tags(WRITES, world.now)
    apply_checks(world, primary=PRIMARY | {"sets_tags": WRITES | {"note": "x" * 300}})
    assert world.node.local_record.tags == {}
    for value in ("5432", ""):
        with pytest.raises(ValueError, match="only a check can change the tag writes"):
            world.node.set_tags({"writes": value}, world.now)
    with pytest.raises(ValueError, match="bytes for all tags"):
        world.node.set_tags({"other": "x" * 300}, world.now)


def test_a_replica_that_failed_the_check_as_a_health_check_restarts_healthy():
    world = NodeHarness()
    apply_checks(world, primary="exec:is-primary")
    world.node.set_health_check_result("primary", "in recovery", world.now)
    world.settings = replace(world.settings, checks={"primary": PRIMARY})
    assert world.new_node(saved=world.node.snapshot(world.now)).local_record.health_failure is None


def test_a_health_check_may_affect_a_tag_that_the_node_lacks_for_now():
    lag = {"run": "exec:lag", "affects": ("writes",)}
    settings = load_settings(sets=[SETTING, 'checks.lag={run="exec:lag", affects=["writes"]}'])
    assert not [*find_setting_warnings(settings)]
    world = NodeHarness()
    apply_checks(world, primary=PRIMARY, lag=lag)
    world.node.set_health_check_result("lag", "behind", world.now)
    assert world.node.local_record.health_failure.scopes == {"lag": ("writes",)}
