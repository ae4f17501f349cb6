"""The gauges for health checks, and for the members that are out of service."""

from collections.abc import Iterable

import pytest
from prometheus_client.core import Metric

from gossip.core.views import node_views
from gossip.features.http.metrics import collect_local_checks, collect_out_of_service
from tests.support.core.harness import A, NodeHarness


def series(families: Iterable[Metric], name: str, label: str) -> dict[str, float]:
    samples = (sample for family in families for sample in family.samples if sample.name == name)
    return {sample.labels[label]: sample.value for sample in samples}


def test_each_local_check_has_a_gauge_even_if_the_record_is_full() -> None:
    world = NodeHarness()
    failing = [f"a-check-with-a-long-name-{number}" for number in range(40)]
    for name in failing:
        world.node.set_health_check_result(name, "HTTP 503", world.now)
    world.node.set_starting_checks({"slow": ""}, world.now)
    local = collect_local_checks([*failing, "slow", "db"], world.node.health_failure, {})
    assert series(local, "gossipd_check_passing", "check") == dict.fromkeys([*failing, "slow"], 0) | {"db": 1}
    members = collect_out_of_service(world.node.views.out_of_service(world.now))
    other, *named = series(members, "gossipd_member_check_failing", "check")
    assert other == "(other)" and len(named) == 5 and set(named) < set(failing)


@pytest.mark.parametrize("reason", ["unhealthy", "starting", "drained"])
def test_only_an_unhealthy_member_has_failing_checks(reason: str) -> None:
    world = NodeHarness()
    other = NodeHarness(own=A)
    other.node.set_starting_checks({"web": "HTTP 503"}, other.now)
    if reason != "starting":
        other.node.set_health_check_result("web", "HTTP 503", other.now)
    if reason == "drained":
        other.node.drain("", other.now)
    world.connect_and_reply(A, other.node.local_record)
    found = list(collect_out_of_service(world.node.views.out_of_service(world.now)))
    nobody = {"unhealthy": 0, "starting": 0, "drained": 0}
    assert series(found, "gossipd_members_out_of_service", "reason") == nobody | {reason: 1}
    assert series(found, "gossipd_member_out_of_service", "address") == {str(A): 1}
    assert series(found, "gossipd_member_check_failing", "check") == (
        {"web": 1} if reason == "unhealthy" else {}
    )


def test_the_cap_keeps_unhealthy_members_and_the_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_views, "MAX_OUT_OF_SERVICE_IN_METRICS", 1)
    world = NodeHarness()
    world.node.drain("", world.now)
    other = NodeHarness(own=A)
    other.node.set_health_check_result("web", "HTTP 503", other.now)
    world.connect_and_reply(A, other.node.local_record)
    found = list(collect_out_of_service(world.node.views.out_of_service(world.now)))
    assert series(found, "gossipd_member_out_of_service", "reason") == {"unhealthy": 1}
    assert series(found, "gossipd_members_out_of_service", "reason")["drained"] == 1
