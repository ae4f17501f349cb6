"""The search among seeds finds no split in the real code, and does find one that is planted."""

import pytest

from gossip.core.dissemination.join import JoinSchedule
from tools.search import command as search
from tools.search import seeds


@pytest.mark.parametrize("seed", range(1, 21))
def test_hosts_with_the_same_seeds_become_one_cluster(seed):
    assert seeds.search_seeds(seed) == []


def test_a_split_is_found_and_its_command_repeats_it(monkeypatch, capsys):
    def pull_only_while_alone(schedule, addresses, mono):
        return [] if schedule._membership.table else addresses

    monkeypatch.setattr(JoinSchedule, "addresses_to_pull", pull_only_while_alone)
    report = next(text for seed in range(1, 21) for text in seeds.search_seeds(seed))
    assert "does not list" in report
    assert search.main(report.rpartition("tools.search ")[2].split()) == 1
    assert report in capsys.readouterr().out
