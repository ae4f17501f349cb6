"""The search among hosts finds no violation in the real code, and does find those that are planted."""

import pytest

from gossip.core.membership import succession
from gossip.core.membership.lifecycle import Membership
from gossip.core.peers import Member, Tenure
from gossip.core.views.completeness import Awaited, Completeness
from gossip.features.alerts.incidents import IncidentTracker
from tools.search import command as search
from tools.search import hosts as search_hosts

STEPS = range(1, 26)


def admit_as_newest(membership, member, *_):
    membership.admissions += 1
    member.tenure = Tenure(membership.admissions, membership.admissions)


def first_finding():
    findings = ((seed, search_hosts.play_steps(seed, STEPS)) for seed in range(1, 41))
    return next((seed, found) for seed, found in findings if found is not None)


@pytest.mark.parametrize("seed", [18, 92])  # in 92, a node restarts twice in quick succession
def test_the_search_finds_no_violation(seed):
    assert search_hosts.search_hosts(seed) == []


@pytest.mark.parametrize(
    ("flaw", "violation"),
    [
        ((IncidentTracker, "follow_hosts", lambda *_: None), "incident"),
        ((Membership, "is_other_host", lambda *_: False), "incident|not listed as dead|flapping"),
        ((Membership, "restore_member", lambda self, *member: self.table.add(*member)), "discovery returns"),
        ((search_hosts, "find_copy_evidence", lambda *_: []), "the key of another host"),
        ((Member, "is_saved_process", True), "has no open incident"),
        ((succession, "may_succeed", lambda *_: False), "runs, but has an open incident"),
        ((Membership, "_begin_tenure", admit_as_newest), "closed the incident|has no open incident"),
        ((Completeness, "find_awaited", lambda *_: Awaited.MEMBERS), "still waiting"),
    ],
)
def test_a_planted_flaw_is_found_and_can_be_replayed(monkeypatch, capsys, flaw, violation):
    monkeypatch.setattr(*flaw)
    seed, found = first_finding()
    assert any(words in found.violation for words in violation.split("|"))
    assert search.main(search_hosts.describe_finding(seed, found).rpartition("tools.search ")[2].split()) == 1
    assert found.violation in capsys.readouterr().out
