"""When a run is saved and when it counts, with real programs."""

import gevent
import pytest

from gossip.core import events as ev
from gossip.core.wire.address import Address
from gossip.server.log.daemon_events import HookStateDamaged
from tests.support.hooked_node import OTHER, OWN, WEB, HookedNode
from tests.support.polling import wait_until

HOOK = "user,member-join,member-failed,member-unhealthy,member-healthy=true"


@pytest.fixture
def node(tmp_path):
    made = HookedNode(tmp_path)
    made.data_dir = "data"
    yield made
    made.hooks.close()


def list_runs(node):
    """Return the hook's events since the last call. A user event marks the end of its queue."""
    gevent.sleep(0)
    node.send(OWN, "end")
    wait_until(lambda: node.told and node.told[-1].on == "user:end", "the queue")
    runs = [(each.on, getattr(each, "reason", "")) for each in node.told[:-1]]
    node.told.clear()
    return runs


def crash(node):
    node.hooks.close()
    node.run(HOOK)


def test_a_crash_after_a_run_loses_no_recovery(node):
    healthy = node.members[OWN]
    node.run(HOOK)
    node.set_health(OWN, "down")
    assert list_runs(node) == [("member-unhealthy", "")]
    node.members[OWN] = healthy
    crash(node)
    assert list_runs(node) == [("member-healthy", "")]


def test_a_run_that_crashes_its_node_is_repeated_only_twice(node):
    node.run(HOOK)
    node.set_health(OWN, "down")
    counts = []
    for _ in range(5):
        counts.append(len(list_runs(node)))
        crash(node)
    assert counts == [1, 1, 1, 0, 0]


def test_with_a_full_disk_only_new_events_run(node):
    node.run(HOOK)
    node.save()
    node.save_error = "No space left on device"
    node.set_health(OWN, "down")
    assert list_runs(node) == [("member-unhealthy", "")]
    crash(node)
    assert list_runs(node) == [("member-unhealthy", "not_saved")]
    node.set_health(OWN)
    assert list_runs(node) == [("member-healthy", "")]


def test_a_stop_logs_its_runs_and_only_queued_member_events_are_made_up_for(node):
    hook = node.script("[ -e started ] || { touch started; sleep 60; }")
    node.run(hook)
    node.join(WEB)
    node.join(OTHER)
    node.send(OWN, "deploy")
    wait_until((node.folder / "started").exists, "the first run")
    node.hooks.finish()
    node.save()
    node.hooks.close()
    assert [(type(each), each.member) for each in node.told] == [
        (ev.HookFailed, WEB),
        (ev.HookSkipped, OTHER),
        (ev.HookSkipped, OWN),
    ]
    node.told.clear()
    node.run(hook)
    node.publish(WEB)
    node.publish(OTHER)
    assert node.wait(1)[0].member == OTHER
    assert list_runs(node) == [("member-join", "")]


@pytest.mark.parametrize("damage", [(b'"own"', b'"other"'), (b'"10.0.0.2:5001"', b'"nowhere"')])
def test_unreadable_state_gives_one_warning(node, damage):
    node.set(WEB)
    node.run(HOOK)
    node.save()
    node.saves[-1] = node.saves[-1].replace(*damage)
    crash(node)
    assert isinstance(node.told.pop(), HookStateDamaged)
    node.join(OTHER)
    assert list_runs(node) == [("member-join", "")]


def test_a_wave_of_joins_needs_few_saves(node):
    node.run(HOOK)
    for port in range(1, 301):
        node.join(Address("10.0.0.9", port))
    assert len(list_runs(node)) == 300
    assert len(node.saves) == 1 and node.scheduled_saves < 50


def test_user_events_and_a_node_without_data_save_nothing(node):
    node.run(HOOK)
    assert list_runs(node) == []
    node.data_dir = ""
    crash(node)
    node.join(WEB)
    assert (list_runs(node), node.saves) == ([("member-join", "")], [])


def test_with_a_full_disk_a_new_death_runs_although_its_hosts_join_was_queued(node):
    node.run(HOOK)
    node.join(WEB)
    assert list_runs(node) == [("member-join", "")]
    node.save_error = "No space left on device"
    crash(node)
    node.lose(WEB)
    assert list_runs(node) == [("member-failed", "")]


def test_a_recovery_waits_for_the_first_results_of_the_checks(node):
    healthy = node.members[OWN]
    node.run(HOOK)
    node.set_health(OWN, "down")
    list_runs(node)
    node.members[OWN] = healthy
    node.is_health_presumed = True
    crash(node)
    assert list_runs(node) == []
    node.is_health_presumed = False
    assert node.wait(1)[0].on == "member-healthy"
