"""The search among hosts finds no violation in the real code, and does find those that are planted."""

import pytest

from gossip.core.membership.lifecycle import Membership
from gossip.features.alerts.incidents import IncidentTracker
from tools.search import command as search
from tools.search import hosts as search_hosts

STEPS = range(1, 26)


def first_finding():
    findings = ((seed, search_hosts.play_steps(seed, STEPS)) for seed in range(1, 9))
    return next((seed, found) for seed, found in findings if found is not None)


@pytest.mark.parametrize("seed", [18, 19])  # these retire a host whose address is then reused
def test_the_search_finds_no_violation(seed):
    assert search_hosts.search_hosts(seed) == []


@pytest.mark.parametrize(
    ("flaw", "violation"),
    [
        ((IncidentTracker, "follow_hosts", lambda *_: None), "incident"),
        ((Membership, "is_other_host", lambda *_: False), "incident|not listed as dead|flapping"),
        ((Membership, "restore_member", lambda self, *member: self.table.add(*member)), "discovery returns"),
        ((search_hosts, "find_copy_evidence", lambda *_: []), "the key of another host"),
    ],
)
def test_a_planted_flaw_is_found_and_can_be_replayed(monkeypatch, capsys, flaw, violation):
    monkeypatch.setattr(*flaw)
    seed, found = first_finding()
    assert any(words in found.violation for words in violation.split("|"))
    assert search.main(search_hosts.describe_finding(seed, found).rpartition("tools.search ")[2].split()) == 1
    assert found.violation in capsys.readouterr().out
