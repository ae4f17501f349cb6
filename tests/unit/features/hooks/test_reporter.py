"""What hooks receive after their node restarts. The core is real, and the test decides which runs start."""

import json

import msgspec
import pytest

from gossip.common.config.hooks import HEALTH_EVENTS, parse_hook
from gossip.core import events as ev
from gossip.core.membership.witnesses import Witnesses
from gossip.features.hooks.reporter import HookReporter
from gossip.features.hooks.state import SavedReports
from tests.support.core.harness import A, B, C, NodeHarness

ALL = f"*,{','.join(HEALTH_EVENTS)}"


class Observer:
    """A node with the members `web` at A and `db` at B. A hook's key is its filter."""

    def __init__(self, *hooks):
        self.world = NodeHarness(streams={"dialled": 0})
        self.hooks = hooks or [ALL]
        self.start(None)
        self.answer(A)
        self.answer(B, "db")
        self.run()

    def start(self, saved):
        world = self.world
        world.node.follow_hosts(world.now)
        views = world.node.views
        self.reporter = HookReporter(
            {events: parse_hook(f"{events}=x") for events in self.hooks},
            world.node.local_record.address,
            find_host=lambda host: views.find(host, world.now),
            hosts=[*views.members(world.now), *views.tombstones(world.now)],
            saved=saved,
        )
        self.queued = self.reporter.compare_own_health()
        self.poll(is_complete=False)

    def restart(self, is_final=False, **settings):
        world = self.world
        saved = json.loads(msgspec.json.encode(self.reporter.save(self.queued, is_final=is_final)))
        builder = NodeHarness(**settings) if settings else world
        world.node = builder.new_node(saved=world.node.snapshot(world.now))
        self.start(msgspec.convert(saved, SavedReports))

    def take(self, events):
        self.queued += [report for event in events for report in self.reporter.handle_event(event)]

    def answer(self, address, name="web", **fields):
        self.world.mono += 0.01
        record = self.world.record(address, age_s=0, name=name, **fields)
        self.take(self.world.connect_and_reply(address, record).events)

    def lose(self, address):
        self.take(self.world.lose(address).events)

    def poll(self, after_s=0, is_complete=True):
        self.world.mono += after_s
        self.queued += self.reporter.poll(self.world.mono, is_list_complete=is_complete)

    def settle(self):
        self.answer(B, "db")
        self.poll()

    def run(self, hook=None):
        """Start the queued runs of one hook or all, and describe them."""
        runs = [each for each in self.queued if hook in (None, each.hook)]
        self.queued = [each for each in self.queued if each not in runs]
        return [f"{each.event[7:]} {each.member.name} {each.reason}".strip() for each in runs]


def test_a_restart_without_a_change_reports_nothing():
    node = Observer()
    node.lose(A)
    assert node.run() == ["failed web refused"]
    for _ in range(3):
        node.restart()
        node.settle()
        assert node.run() == []


@pytest.mark.parametrize("restarts", [1, 3])
def test_a_queued_death_is_reported_once_the_list_is_complete(restarts):
    node = Observer()
    node.lose(A)
    for _ in range(restarts):
        node.restart()
    node.answer(B, "db")
    node.poll(60, is_complete=False)
    assert node.run() == []
    node.poll()
    assert node.run() == ["failed web refused"]


def test_a_lone_node_reports_its_queued_deaths_in_order():
    node = Observer()
    node.lose(B)
    node.lose(A)
    node.restart()
    node.poll(1, is_complete=False)
    assert node.run() == []
    node.poll(6, is_complete=False)
    assert node.run() == ["failed db refused", "failed web refused"]


@pytest.mark.parametrize(("is_graceful", "expected"), [(True, []), (False, ["join web"])])
def test_a_host_that_has_returned_meanwhile_is_not_reported_as_dead(is_graceful, expected):
    node = Observer()
    node.lose(A)
    node.restart(is_graceful)
    node.answer(A)
    node.settle()
    assert node.run() == expected


def test_a_queued_update_is_reported_when_the_member_answers():
    node = Observer()
    node.answer(A, "renamed")
    node.restart()
    node.settle()
    assert node.run() == []
    node.answer(A, "renamed")
    assert node.run() == ["update renamed"]


def test_only_the_hook_that_was_behind_runs():
    node = Observer(ALL, "member-failed")
    node.lose(A)
    node.run(ALL)
    node.hooks = ["*", "member-failed", ALL]
    node.restart()
    node.settle()
    assert [each.hook for each in node.queued] == ["member-failed"]


def test_the_deferred_join_of_a_flapping_host_survives_but_not_for_a_new_hook():
    node = Observer()
    for _ in range(2):
        node.lose(A)
        node.answer(A)
    assert node.run()[-1] == "failed web refused"
    node.hooks = [ALL, "*"]
    node.restart()
    node.answer(A)
    assert (node.run(ALL), node.run()) == (["join web"], [])


def test_a_restart_during_a_partition_reports_only_the_real_deaths():
    node = Observer()
    node.take([ev.PartitionDetected(3)])
    node.lose(A)
    node.lose(B)
    for _ in range(2):
        node.restart()
        node.poll(600)
        assert node.run() == []
    node.settle()
    assert node.run() == ["failed web refused"]


def test_a_missing_host_stays_silent_although_its_join_was_queued():
    node = Observer()
    node.answer(B, "db", started_at=1)
    node.answer(C, "job")
    node.restart()
    node.answer(B, "db", started_at=1)
    node.lose(C)
    node.poll()
    assert node.world.node.views.find(C, node.world.now).unconfirmed
    assert node.run() == []


def test_the_queued_runs_of_a_forgotten_host_survive():
    node = Observer()
    node.lose(A)
    node.world.mono += 10**7
    node.take(node.world.node.membership.expire(node.world.now))
    node.restart()
    node.settle()
    assert node.run() == ["failed web refused", "reap web"]
    assert [*node.reporter.save(()).hosts] == [str(B)]


def test_a_member_that_new_settings_exclude_leaves():
    node = Observer()
    node.restart(gossip={"allow": (f"{B.host}/32",)})
    node.poll(10)
    assert node.run() == ["leave web not_allowed"]


def test_a_late_death_is_followed_by_the_join_of_the_replacement_in_another_hook():
    node = Observer("member-failed", "member-join")
    node.lose(A)
    node.answer(C)
    node.run("member-join")
    node.restart()
    node.answer(C)
    node.settle()
    death, join = node.queued
    assert (death.member.address, join.member.address, join.after) == (str(A), str(C), [death])


def test_a_change_of_the_nodes_own_health_across_a_restart_is_reported():
    node = Observer()
    world = node.world
    node.take(world.node.set_health_check_result("web", "refused", world.now).events)
    assert [each.event for each in node.queued] == ["member-unhealthy"]
    node.run()
    world.node.set_health_check_result("web", None, world.now)
    node.restart()
    assert [each.event for each in node.queued] == ["member-healthy"]


@pytest.mark.parametrize("order", ["lose, move", "move, lose", "move, reuse", "reuse, move"])
def test_the_former_address_of_a_host_that_has_moved_meanwhile_leaves(order):
    node = Observer()
    node.answer(B, "db", started_at=1)
    node.restart()
    node.answer(B, "db", started_at=1)
    steps = {
        "lose": lambda: node.lose(A),
        "move": lambda: node.answer(C),
        "reuse": lambda: node.answer(A, "new", life=1),
    }
    for step in order.split(", "):
        steps[step]()
    assert [run for run in node.run() if "web" in run] == ["join web", "leave web replaced", "join web"]


@pytest.fixture
def missing():
    """Return an observer on which `web` is missing."""
    node = Observer()
    node.answer(B, "db", started_at=1)
    node.restart()
    node.answer(B, "db", started_at=1)
    node.lose(A)
    return node


def test_a_new_hook_gets_the_death_of_a_host_that_was_missing(missing):
    missing.hooks = [ALL, "*"]
    missing.restart()
    missing.take(missing.world.node.membership.handle_peer_suspicion(A, B, missing.world.now))
    assert missing.run(ALL) == missing.run("*") == ["failed web refused"]


def confirm_retirement(node):
    """Let `db`, which is a witness, answer a pull without listing `web`."""
    world = node.world
    witnesses = Witnesses(world.node.membership.hosts)
    node.take(witnesses.settle(B, world.node.membership.hosts.list_unexplained(), set(), world.now))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_host_that_was_retired_meanwhile_leaves_once(missing, restarts):
    assert missing.run() == []
    confirm_retirement(missing)
    if restarts:
        missing.restart()
        missing.settle()
    assert [run for run in missing.run() if "web" in run] == ["leave web retired"]
    missing.restart()
    missing.settle()
    assert [run for run in missing.run() if "web" in run] == []


def test_a_crash_that_passed_for_a_retirement_is_still_reported(missing):
    confirm_retirement(missing)
    missing.take(missing.world.node.membership.handle_peer_suspicion(A, B, missing.world.now))
    assert missing.run() == ["leave web retired", "failed web refused"]


def test_the_exclusion_of_a_missing_host_is_silent(missing):
    missing.restart(gossip={"allow": (f"{B.host}/32",)})
    missing.poll(10)
    assert missing.run() == []
