"""Health checks as tables: their settings, thresholds and scopes, and where a scope is shown."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import to_builtins
from msgspec.structs import replace

from gossip.client.members import FailingCheck, member_from_row
from gossip.common.config.lint import find_setting_warnings
from gossip.common.config.loader import load_config, load_settings
from gossip.common.control.rows import MemberRow
from gossip.common.presentation.member_text import describe_condition
from gossip.core import events as ev
from gossip.core.settings import CheckSettings, HealthSettings, resolve_checks
from gossip.core.views.selection import Policy, Query, select
from gossip.core.wire.health_tags import OTHER_CHECKS
from gossip.core.wire.record import MAX_TAGS_BYTES, parse_record
from gossip.features.checks.boot import BootMarker
from gossip.features.checks.checker import HealthChecker
from gossip.features.http.metrics import collect_out_of_service
from gossip.server.commands.as_text import format_health
from gossip.server.problems.cluster_state import ClusterState
from gossip.server.problems.listing import find_host_problems
from tests.support.config_helpers import error_of
from tests.support.core.harness import A, NodeHarness, events_of_type
from tests.support.polling import wait_until

REDIS = "tcp://127.0.0.1:6379"
OFTEN = HealthSettings(every_s=0.001, startup_s=0.0)


@pytest.mark.parametrize(
    ("text", "sets"),
    [
        (
            f'[checks.cache]\nrun = "{REDIS}"\naffects = ["${{UNSET:-redis}}", "role = cache"]\nfailures = 3',
            [],
        ),
        (
            f'[checks]\ncache = "{REDIS}"',
            ["checks.cache.affects=redis,role=cache", "checks.cache.failures=3"],
        ),
        ("checks.cache.failures = 3", [f'checks.cache={{run="{REDIS}", affects=["redis", "role=cache"]}}']),
    ],
)
def test_the_keys_of_a_table_may_come_from_several_sources(tmp_path, text, sets):
    (tmp_path / "a.toml").write_text(text)
    settings = load_settings(str(tmp_path / "a.toml"), [*sets, "health.every_s=4"])
    expected = CheckSettings(REDIS, 4.0, 5.0, ("redis", "role=cache"), failures=3)
    assert resolve_checks(settings.checks, settings.health) == {"cache": expected}


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (".every_s=2", "expected the key run"),
        ("={}", "expected the key run"),
        (".run=", "run: expected http://"),
        (".failures=0", "failures: expected a whole number from 1 to 100"),
        (".affects=role=", "expected a port tag such as redis"),
        ('={run="exec:true", afects=[]}', 'unknown key "afects"; expected one of run, '),
    ],
)
def test_an_invalid_table_is_refused(value, problem):
    assert problem in error_of(sets=[f"checks.cache{value}"])


def test_a_later_key_does_not_reveal_a_secret_variable(tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_TOKEN", "abc")
    (tmp_path / "a.toml").write_text('checks.shop = "http://a/${SHOP_TOKEN}"')
    loaded = load_config(str(tmp_path / "a.toml"), ["checks.shop.failures=3"])
    assert loaded.origins["checks.shop"].template == {"run": "http://a/${SHOP_TOKEN}", "failures": 3}


def test_a_scope_that_matches_no_tag_causes_a_warning():
    sets = [
        "tags.redis=6379",
        "tags.role=web",
        f"checks.a={REDIS}",
        "checks.a.affects=redis,role=web,role=db,htpp",
    ]
    other_value, other_name = find_setting_warnings(load_settings(sets=sets))
    assert other_value.startswith('checks.a.affects: "role=db" is not in [tags], so this item has no effect')
    assert other_name.startswith(
        'checks.a.affects: "htpp" is not in [tags], so a failure takes the whole host'
    )


@pytest.mark.parametrize(
    ("keys", "results", "statuses"),  # + passes, - fails
    [
        ({}, "+-+--+", "++++-+"),
        ({"failures": 1}, "+-+", "+-+"),
        ({"failures": 3, "successes": 2}, "+--+---+-++", "++++++----+"),
    ],
)
def test_only_consecutive_results_change_the_status(monkeypatch, keys, results, statuses):
    reported = {}
    seen = []

    def run_check(*_, **options):
        seen.append("-" if reported.get("web") else "+")
        return "broken" if results[len(seen) - 1 : len(seen)] == "-" else None

    monkeypatch.setattr("gossip.features.checks.checker.run_check", run_check)
    checker = HealthChecker(reported.__setitem__, print)
    checker.configure({"web": {"run": REDIS, **keys}}, OFTEN)
    wait_until(lambda: len(seen) > len(results), "all results")
    checker.close()
    assert "".join(seen[1 : len(results) + 1]) == statuses


def test_an_advisory_check_is_never_starting():
    reports = []
    checker = HealthChecker(print, print, reports.append)
    slow = {"run": "exec:sleep 600", "timeout_s": 600}
    checker.start({"disk": slow | {"affects": ()}, "web": slow}, OFTEN, BootMarker("", A))
    checker.configure(dict.fromkeys(["disk", "web"], slow | {"affects": ()}), OFTEN)
    checker.close()
    assert reports == [{"web": ""}, {}]


def set_scopes(world, **scopes):
    checks = {name: {"run": REDIS, "affects": affects} for name, affects in scopes.items()}
    return world.node.apply_settings(replace(world.settings, checks=checks), world.now)


def failing_world(tags=None, **scopes):
    world = NodeHarness(tags=tags or {})
    set_scopes(world, **scopes)
    for name in scopes:
        world.node.set_health_check_result(name, "full", world.now)
    return world


@pytest.mark.parametrize(
    ("affects", "is_kept"),
    [
        (("HTTP", "role=web"), True),
        (("role=api", "role=web"), True),
        (("http", "role=cache"), True),
        ((), True),
        (("htpp",), False),
        (("role=wbe",), False),
        (("http", "rdis"), False),
    ],
)
def test_a_scope_with_an_item_that_matches_no_tag_is_the_whole_host(affects, is_kept):
    world = failing_world({"role": "web", "http": "80"}, shop=affects)
    (check,) = world.node.local_record.health_failure.failing
    assert check.affects == (affects if is_kept else None)


def test_a_scope_follows_the_tags_at_run_time():
    world = failing_world({"http": "80"}, shop=("http",), cache=("redis",))
    assert world.node.local_record.health_failure.scopes == {"shop": ("http",)}
    world.node.set_tags({"redis": "6379", "http": ""}, world.now)
    assert world.node.local_record.health_failure.scopes == {"shop": ("http",), "cache": ("redis",)}


def test_a_reload_announces_a_new_scope_but_removing_a_check_does_not_widen_it():
    world = failing_world(disk=None)
    (event,) = events_of_type(set_scopes(world, disk=()), ev.MemberUnhealthy)
    assert event.affects == {"disk": ()}
    set_scopes(world)
    assert world.node.local_record.health_failure.is_advisory


@given(
    room=st.integers(30, 200),
    scopes=st.dictionaries(
        st.sampled_from(["cache", "disk", "shop"]),
        st.none() | st.lists(st.sampled_from(["redis", "80", "role=a,b;c", "x" * 90]), max_size=2).map(tuple),
        min_size=1,
    ),
)
def test_a_full_record_may_widen_a_scope_but_never_narrows_it(room, scopes):
    world = failing_world({"a": "x" * (MAX_TAGS_BYTES - room)}, **scopes)
    line = world.node.local_record.line
    seen = parse_record(line).health_failure
    if any(affects != () for affects in scopes.values()):
        assert b"gossipd.ill=" in line  # all that older versions need
        named = {check.name for check in seen.failing}
        assert seen.more_failing or OTHER_CHECKS in named or named == scopes.keys()
    for check in seen.failing if seen else ():
        if check.name == OTHER_CHECKS:
            unnamed = scopes.keys() - {each.name for each in seen.failing}
            assert {*check.affects} == {item for name in unnamed for item in scopes[name]}
        else:
            assert check.affects in (None, scopes[check.name])


@pytest.mark.parametrize("count", [5, 12, 16, 24])
@pytest.mark.parametrize("starting", [0, 2, 100])
def test_failing_services_spare_the_others_unless_a_warning_said_so(count, starting):
    names = [f"service{number}" for number in range(count)]
    tags = {"postgres": "5432"} | dict.fromkeys(names, "8000")
    world = failing_world(tags, **{name: (name,) for name in names})
    for name in names[:starting]:
        world.node.set_health_check_result(name, None, world.now)
    world.node.set_starting_checks(dict.fromkeys(names[:starting], "refused"), world.now)
    own = world.node.views.members(world.now)[0]
    is_warned = any("512 bytes" in each for each in find_setting_warnings(world.node._settings.current))
    assert is_warned == (count > 12)
    assert is_warned or select([own], Query((), ("postgres",)), Policy(fail_open=False))
    assert not any(select([own], Query((), (name,)), Policy(fail_open=False)) for name in names)


@pytest.mark.parametrize(
    ("affects", "wording", "finding", "label"),
    [
        (
            ("redis", "role=db"),
            "affects only redis and role=db",
            "service for redis and role=db:",
            "redis,role=db",
        ),
        ((), "takes no host out of service", "this takes no host out of service:", "nothing"),
    ],
)
def test_every_view_shows_what_a_failure_affects(affects, wording, finding, label):
    world = failing_world({"redis": "6379", "role": "db"}, disk=affects)
    (own,) = world.node.views.members(world.now)
    assert format_health(own).startswith(f"disk fails: full; {wording}, since ")
    assert describe_condition(own).note == f"disk fails: full; {wording}"
    assert finding in f"{find_host_problems(ClusterState([own], (), (), world.now.wall))[0].message}:"
    member = member_from_row(MemberRow(to_builtins(own)))
    assert member.failing == (FailingCheck("disk", "full", affects),)
    assert bool(member.ill) == bool(affects) != own.usable
    _, out_of_service, checks = collect_out_of_service(world.node.views.out_of_service(world.now))
    assert len(out_of_service.samples) == bool(affects)
    assert [sample.labels["affects"] for sample in checks.samples] == [label]
