"""What every consumer lists while checks are starting after a restart of gossipd alone."""

import pytest

from gossip.common.presentation.member_text import describe_remaining_traffic
from gossip.core.views.selection import Policy
from gossip.core.wire.health_tags import FailingCheck, build_health_failure, parse_health_tags
from gossip.core.wire.record import add_metadata
from gossip.ops.deploy.roll_plan import find_exposure, read_members
from tests.integration.features.test_fallback_answers import ONE, TWO, Site
from tests.integration.server.test_directory import OWN, act
from tests.support.rows import decode_view


def fail_at_start(site, host, *, is_restart=True):
    act(site.world, host, "set_starting_checks", {"app": "HTTP 404"}, is_restart=is_restart)


@pytest.mark.parametrize(
    ("is_restart", "fail_open", "listed"),
    [(True, "true", "12"), (False, "true", ""), (True, "false", ""), (True, "unsure", "")],
)
def test_a_mistyped_check_is_rolled_out_and_corrected(is_restart, fail_open, listed):
    site = Site(f"services.shop.fail_open={fail_open}")
    fail_at_start(site, ONE, is_restart=is_restart)
    assert site.watch(2) == ["2"]
    fail_at_start(site, TWO, is_restart=is_restart)
    assert site.watch(2) == [listed]
    assert site.show()[1].endswith("starting: waiting for app")
    act(site.world, ONE, "set_starting_checks", {})
    assert site.watch(2) == ["1"]


@pytest.mark.parametrize("is_restarting_again", [False, True])
def test_failing_open_prefers_a_starting_host_to_a_drained_one(is_restarting_again):
    site = Site("services.shop.fallback_check=", "health.fail_open=true")
    act(site.world, TWO, "drain", "")
    fail_at_start(site, ONE)
    if is_restarting_again:
        site.world.stop(ONE)
    assert site.watch(2) == ["1"]


def test_an_unhealthy_host_does_not_get_all_the_traffic_of_a_starting_one():
    site = Site("health.fail_open=true")
    act(site.world, TWO, "set_health_check_result", "app", "refuses connections")
    fail_at_start(site, ONE)
    assert site.watch(2) == ["12"]


def test_starting_hosts_do_not_make_a_drain_safe():
    site = Site("tags.role=web", "tags.http=80", "tags.redis=6379")
    fail_at_start(site, ONE)
    fail_at_start(site, TWO)
    site.world.run_until(41)
    hosts = read_members(decode_view(site.view))
    assert "can take over" in find_exposure(hosts.values(), [hosts[str(OWN)]], Policy(fail_open=True))
    starting = [hosts[str(ONE)], hosts[str(TWO)]]
    assert find_exposure(starting, starting, Policy()) == ""  # so a roll can repair them
    act(site.world, OWN, "drain", "")
    assert describe_remaining_traffic(site.members()).endswith("service discovery returns no host")


@pytest.mark.parametrize("drain", [None, FailingCheck("", 5, "gossipd roll")])
def test_the_mark_displaces_neither_a_scope_nor_the_reason_of_a_drain(drain):
    def announce(size, is_restart):
        checks = [FailingCheck(name, 5, "HTTP 404", ("http",)) for name in ("shop", "admin")]
        health = build_health_failure([], drain, checks, is_restart=is_restart)
        tags = add_metadata({"x": "x" * size}, "", started_at=5, health_failure=health, receivers="")
        return parse_health_tags(tags)

    for size in range(200, 485):
        marked, plain = announce(size, True), announce(size, False)
        assert ({*marked.scopes.values()}, marked.drained) == ({*plain.scopes.values()}, plain.drained)
        assert marked.is_restart or size > 360


def test_the_drain_of_the_only_host_warns_while_it_is_starting():
    site = Site("tags.role=db")
    fail_at_start(site, OWN)
    act(site.world, OWN, "drain", "")
    assert describe_remaining_traffic(site.members()).startswith("no other host can serve role=db")


def test_a_replica_is_not_drained_while_the_only_other_host_is_starting():
    site = Site()
    act(site.world, ONE, "set_health_check_result", "cache", "is a replica")
    fail_at_start(site, TWO)
    site.world.run_until(41)
    hosts = read_members(decode_view(site.view))
    assert "over role=web" in find_exposure([hosts[str(ONE)], hosts[str(TWO)]], [hosts[str(ONE)]], Policy())
