"""The search among hosts finds no violation in the real code, and does find those that are planted."""

import pytest

from gossip.core.dissemination.completeness import Awaited, Completeness
from gossip.core.dissemination.requests import RequestScheduler
from gossip.core.membership import succession
from gossip.core.membership.hosts import Hosts
from gossip.core.membership.lifecycle import Membership
from gossip.core.merge import RecordMerger
from gossip.core.peers import Member, Tenure, Tombstone
from gossip.core.states import Evidence
from gossip.core.views.history import History
from gossip.features.alerts.incidents import IncidentTracker
from gossip.features.hooks.reporter import HookReporter
from tools.search import command as search
from tools.search import hosts as search_hosts
from tools.search.host_checks import Process

STEPS = range(1, 29)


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
