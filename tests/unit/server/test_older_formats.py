"""What older releases left out of a snapshot is derived from the rest."""

import pytest
from msgspec.structs import replace

from gossip.core.host import HostIdentity
from gossip.core.snapshot import CheckState
from gossip.core.views.models import HistoryEntry
from gossip.core.wire.health_tags import FailingCheck, HealthFailure
from gossip.server.older_formats import upgrade_snapshot
from tests.support.core.harness import OWN, A, B, C, NodeHarness


@pytest.mark.parametrize("has_check", [True, False])
def test_a_members_health_comes_from_its_signed_line(has_check):
    world = NodeHarness()
    other = NodeHarness(own=A)
    other.node.set_problems((FailingCheck("gossipd:unsaved", 9, "full", ()),), other.now)
    if has_check:
        other.node.set_health_check_result("web", "HTTP 503", other.now)
    world.connect_and_reply(A, other.node.local_record)
    snapshot = world.node.snapshot(world.now)
    (member,) = snapshot.members
    reduced = member.record._replace(health_failure=HealthFailure(9, ""))
    assert upgrade_snapshot(replace(snapshot, members=(replace(member, record=reduced),)), "") == snapshot


def test_a_health_field_that_the_writer_ignored_is_read():
    world = NodeHarness()
    other = NodeHarness(own=A)
    other.node.set_tags({"a": "x" * 248, "b": "y" * 248}, other.now)
    other.node.drain("kernel", other.now)
    world.connect_and_reply(A, other.node.local_record)
    snapshot = world.node.snapshot(world.now)
    (member,) = snapshot.members
    reduced = replace(member, record=member.record._replace(health_failure=None))
    (upgraded,) = upgrade_snapshot(replace(snapshot, members=(reduced,)), "").members
    assert upgraded.record.health_failure.drained == "kernel"


@pytest.mark.parametrize(
    ("began_after_s", "further", "saved", "is_awaited"),
    [
        (10, "web-9", None, True),
        (10, "web-9", frozenset(), False),
        (3600, "web-9", None, False),
        (-3600, "web-9", None, False),
        (-3600, "web-1", None, True),
    ],
)
def test_a_fallback_problem_awaits_the_host_that_caused_it(began_after_s, further, saved, is_awaited):
    world = NodeHarness()
    world.connect_and_reply(A, world.record(A, name="web-1"))
    world.connect_and_reply(A, world.record(A, age_s=0, name="web-1", leaving=True))
    snapshot = world.node.snapshot(world.now)
    since = int(snapshot.tombstones[0].since) + began_after_s
    name = "gossipd:service_fallback:shop"
    problems = (FailingCheck(name, since, "", ()), FailingCheck(f"{name} on {further}", since, "", ()))
    older = replace(snapshot, check_state=CheckState(problems=problems, awaited=saved))
    assert ((name, A) in upgrade_snapshot(older, "").check_state.awaited) == is_awaited


def test_the_failing_checks_in_the_history_come_from_their_summary():
    world = NodeHarness()
    history = (HistoryEntry(1.0, "ill", A, "db-1", "pg fails: timeout"),)
    (entry,) = upgrade_snapshot(replace(world.node.snapshot(world.now), history=history), "").history
    assert entry.failing == {"pg": "timeout"}


@pytest.mark.parametrize(
    ("peer_name", "own_name", "absent"), [("db-1", "lb", 0), ("db-2", "db-1", 0), ("db-2", "lb", 1)]
)
def test_a_host_that_left_is_expected_back_unless_its_name_is_in_use(peer_name, own_name, absent):
    world = NodeHarness()
    world.connect_and_reply(A, world.record(A, name="db-1"))
    world.connect_and_reply(C, world.record(C, name=peer_name))
    world.connect_and_reply(A, world.record(A, age_s=0, name="db-1", leaving=True))
    assert len([*world.node.views.iter_absent(world.now)]) == 1
    older = replace(world.node.snapshot(world.now), forgotten=None)
    world.node = world.new_node(saved=upgrade_snapshot(older, own_name))
    assert len([*world.node.views.iter_absent(world.now)]) == absent


def test_a_host_that_only_the_history_names_counts_as_forgotten():
    world = NodeHarness()
    world.connect_and_reply(A, world.record(A, name="db-1"))
    names = {OWN: "lb", A: "db-1", B: "db-2"}
    history = tuple(HistoryEntry(1.0, "joined", address, name) for address, name in names.items())
    older = replace(world.node.snapshot(world.now), forgotten=None, history=history)
    assert upgrade_snapshot(older, "lb").forgotten == (HostIdentity(B, "db-2", b""),)
