"""The search among hosts finds no violation in the real code, and does find those that are planted."""

from random import Random

import pytest

from gossip.core.dissemination.completeness import Awaited, Completeness
from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.membership import succession
from gossip.core.membership.hosts import Hosts
from gossip.core.membership.lifecycle import Membership
from gossip.core.membership.witnesses import Witnesses
from gossip.core.merge import RecordMerger
from gossip.core.peers import Member, Tenure, Tombstone
from gossip.core.states import Evidence
from gossip.core.views import selection
from gossip.core.views.history import History
from gossip.core.views.node_views import NodeViews
from gossip.features.alerts.incidents import IncidentTracker
from gossip.features.hooks.reporter import HookReporter
from gossip.lab.sim.invariants import InvariantViolation
from tools.search import command as search
from tools.search import hosts as search_hosts
from tools.search.host_checks import Process

STEPS = range(1, 29)
THREE_HOSTS = 30  # a seed whose hosts all have a data directory


def admit_as_newest(hosts, member, _):
    hosts._admissions += 1
    member.tenure = Tenure(hosts._admissions, hosts._admissions)
    return []


def revive_at_hello(merger, client, now, handle=RecordMerger.handle_inbound_contact):
    lost = merger._membership.tombstones.get(client)
    if lost is not None and lost.is_lost:
        return merger._membership.revive(lost.record, Evidence.HELLO, now)
    return handle(merger, client, now)


def never_stop_the_clock(completeness, answered, missing, now, _, update=Completeness.update):
    update(completeness, answered, missing, now)


def first_finding(first_seed):
    findings = ((seed, search_hosts.play_steps(seed, STEPS)) for seed in range(first_seed, 61))
    return next((seed, found) for seed, found in findings if found is not None)


@pytest.mark.parametrize("seed", [5, 20, 1003])
def test_the_search_finds_no_violation(seed):
    assert search_hosts.search_hosts(seed) == []


def test_a_seed_that_crashes_before_its_first_answer_is_no_violation():
    assert search_hosts.play_steps(436265840, (25, 27)) is None
    at_an_old_address = (1, 3, 4, 6, 8, 9, 14, *range(16, 25), 26, 27, 28)
    assert search_hosts.play_steps(809983777, at_an_old_address) is None


def test_a_displaced_hosts_leave_that_only_one_neighbour_knows_may_be_missed():
    assert search_hosts.play_steps(809983777, (1, *range(4, 11), 12, 14, *range(22, 27))) is None


def test_a_drained_node_without_peers_may_list_a_dead_host_but_not_itself(monkeypatch):
    assert search_hosts.play_steps(898963425, (1, 2)) is None
    monkeypatch.setattr(selection, "_find_impairments", lambda view: ())
    assert "wrong hosts: ['host-0']" in search_hosts.play_steps(898963425, (1, 2)).violation


def test_a_witness_that_started_after_a_crash_may_hide_it(monkeypatch):
    assert search_hosts.play_steps(1314, STEPS) is None
    monkeypatch.setattr(Process, "_is_misled_by_newcomer", lambda *_: False)
    assert "host-7 has crashed, but has no open incident" in search_hosts.play_steps(1314, STEPS).violation


def restart_after_an_unnoticed_crash(witness):
    """Leave the observer one witness. The victim's address is reused, so no other reply reveals the crash."""
    fleet = search_hosts._Fleet(THREE_HOSTS)
    observer, peer, victim = fleet._running.values()
    fleet.run_for(5)
    if witness != "veteran":
        fleet._stop(peer, Random(0), "leave")
        fleet.run_for(5)
    fleet._stop(victim, Random(0), "power")
    if witness == "restarted":  # after the crash, but it has saved the victim
        fleet._start(peer.host, peer.address, peer.disk)
    elif witness == "newcomer":
        fleet._start(fleet._add_host(Random(0)), peer.address, None)
    fleet._world.run_until(fleet._world.now + 0.6)
    fleet._stop(observer, Random(0), "leave")
    fleet.run_for(15)
    fleet._start(fleet._add_host(Random(0)), victim.address, None)
    fleet.run_for(10)
    fleet._start(observer.host, observer.address, observer.disk)
    fleet.run_for(fleet.quiet_s)


def report_all_deaths(witnesses, _, hosts, __, now):
    return [event for host in hosts for event in witnesses._hosts.report_death(host, now)]


def ignore_the_reply(witnesses, peer, hosts, _, now, settle=Witnesses.settle):
    return settle(witnesses, peer, hosts, set(), now)


@pytest.mark.parametrize(
    ("witness", "flaws"),
    [
        ("veteran", [(Witnesses, "settle", ignore_the_reply)]),
        ("restarted", [(Witnesses, "settle", ignore_the_reply)]),
        ("newcomer", [(Hosts, "list_unexplained", lambda _: [])]),  # no witness is asked
        (  # the observer declares the death, but opens no incident
            "newcomer",
            [
                (Witnesses, "settle", report_all_deaths),
                (IncidentTracker, "record_failure", lambda *_, **__: None),
            ],
        ),
    ],
)
def test_a_crash_that_a_planted_flaw_hides_is_not_excused(monkeypatch, witness, flaws):
    restart_after_an_unnoticed_crash(witness)
    for flaw in flaws:
        monkeypatch.setattr(*flaw)
    with pytest.raises(InvariantViolation, match=r"host-2.* has crashed, but has no open incident on host-0"):
        restart_after_an_unnoticed_crash(witness)


def move_to_the_address_of_a_host_that_left(fleet):
    """The only neighbour has the leave record. It has restarted, so it is no witness."""
    peer, observer, leaver = fleet._running.values()
    for process in (observer, leaver, peer):
        fleet.run_for(5)
        fleet._stop(process, Random(0), "leave")
    fleet._start(peer.host, peer.address, peer.disk)
    fleet.run_for(5)
    fleet._start(observer.host, leaver.address, observer.disk)
    fleet.run_for(fleet.quiet_s)


def strand_a_node_at_the_address_of_a_dead_host(fleet):
    """The remaining peer must find the node by a retry, so the search must not run `join`."""
    seed, _, victim = fleet._running.values()
    fleet.run_for(5)
    fleet._stop(victim, Random(0), "crash")
    fleet.run_for(10)
    fleet._start(victim.host, victim.address, None)
    fleet._stop(seed, Random(0), "crash")
    fleet.run_for(fleet.quiet_s)


def leave_beside_a_failed_join(fleet):
    """The failed join leaves a tombstone of no host, as in seed 132138. The other one is still checked."""
    observer, _, leaver = fleet._running.values()
    fleet.run_for(5)
    nobody = fleet._draw_free_address(Random(0))
    fleet._world.apply_output(observer.sim_node, observer.node.connect(nobody, observer.now))
    fleet._stop(leaver, Random(0), "leave")
    fleet.run_for(fleet.quiet_s)
    assert {row.entry.address for row in observer.node.views.tombstones(observer.now)} == {
        nobody,
        leaver.address,
    }


@pytest.mark.parametrize(
    ("play", "method", "violation"),
    [
        (move_to_the_address_of_a_host_that_left, (Hosts, "latest_leave_records"), "not a death: the death"),
        (strand_a_node_at_the_address_of_a_dead_host, (Membership, "queue_due_retries"), "answers without"),
        (leave_beside_a_failed_join, (NodeViews, "iter_absent"), "is not absent on host-0"),
        (leave_beside_a_failed_join, (History, "_handle_change"), "the history on host-0"),
    ],
)
def test_a_planted_flaw_is_found_beside_an_excused_case(monkeypatch, play, method, violation):
    play(search_hosts._Fleet(THREE_HOSTS))
    monkeypatch.setattr(*method, lambda *_: [])
    with pytest.raises(InvariantViolation, match=violation):
        play(search_hosts._Fleet(THREE_HOSTS))


@pytest.mark.parametrize(
    ("flaw", "violation", "first_seed"),  # earlier seeds would only take time
    [
        ((IncidentTracker, "displace", lambda *_: None), "incident", 1),
        ((Hosts, "is_other_host", lambda *_: False), "incident|not listed as dead|flapping", 1),
        ((Membership, "restore_member", lambda self, *member: self.table.add(*member)), "goes back", 2),
        ((search_hosts, "find_copy_evidence", lambda *_: []), "the key of another host", 2),
        ((Member, "is_saved_process", True), "has no open incident", 30),
        ((succession, "may_succeed", lambda *_: False), "runs, but has an open incident", 4),
        ((Hosts, "begin_tenure", admit_as_newest), "closed the incident|has no open incident", 1),
        ((Completeness, "find_awaited", lambda *_: Awaited.MEMBERS), "still waiting", 1),
        ((Completeness, "update", never_stop_the_clock), "answers without", 8),
        ((RecordMerger, "handle_inbound_contact", revive_at_hello), "goes back", 1),
        ((Tombstone, "leave_record", None), "a leave is not a death", 1),
        ((RequestScheduler, "hold_leave_record", lambda *_: None), "a leave is not a death", 3),
        ((Hosts, "extend_tenure", lambda *_: None), "incident|not absent", 1),
        ((HookReporter, "_restore", lambda *_: None), "a hook on", 1),
        ((Process, "_save_now", lambda *_: None), "a hook on", 1),
        ((History, "_displace", lambda *_: None), "the history on", 1),
    ],
)
def test_a_planted_flaw_is_found_and_can_be_replayed(monkeypatch, capsys, flaw, violation, first_seed):
    monkeypatch.setattr(*flaw)
    seed, found = first_finding(first_seed)
    assert any(words in found.violation for words in violation.split("|"))
    assert search.main(search_hosts.describe_finding(seed, found).rpartition("tools.search ")[2].split()) == 1
    assert found.violation in capsys.readouterr().out
