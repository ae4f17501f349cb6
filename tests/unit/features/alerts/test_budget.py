"""The nested alert budgets of checks, hosts and the cluster."""

from math import inf

import pytest
from msgspec import convert, to_builtins

from gossip.core.wire.address import Address
from gossip.features.alerts import budget as budget_module
from gossip.features.alerts.budget import AlertBudget, BudgetCharge
from gossip.features.alerts.incidents import Incident
from gossip.features.alerts.notifier import _SavedState

OWN, NOISY, OTHER = (Address(f"10.0.0.{number}", 5001) for number in (1, 2, 3))
DAY_S = 86_400


def allowed_at(budget, member, check, now):
    return budget.allowed_at(Incident(member, check, False, now, now, now))


def fail_all_day(budget, choose_checks):
    """Send an alert about NOISY whenever the budget allows one, and return their number."""
    sent = 0
    for now in range(0, DAY_S, 60):
        for check in choose_checks(sent):
            if allowed_at(budget, NOISY, check, now) <= now:
                budget.charge(BudgetCharge(NOISY, True, OWN, sent, now, check))
                sent += 1
                break
    return sent


@pytest.mark.parametrize("flapping", ["a", "abcd"])
def test_flapping_checks_do_not_delay_another_check(flapping):
    budget = AlertBudget()
    fail_all_day(budget, lambda _: flapping)
    assert allowed_at(budget, NOISY, "a", DAY_S) > -inf
    assert allowed_at(budget, NOISY, "shop", DAY_S) == -inf


@pytest.mark.parametrize("names", [1, 4, 5, 6, 9, 1000])
def test_a_member_that_invents_checks_is_bounded_and_delays_no_other_host(names):
    budget = AlertBudget()
    sent = fail_all_day(budget, lambda sent: [str((sent + each) % names) for each in range(min(names, 9))])
    assert sent < 100
    assert allowed_at(budget, OTHER, "shop", DAY_S) == -inf


def test_one_alert_about_many_checks_counts_once_against_the_host():
    budget = AlertBudget()
    for number in range(30):
        budget.charge(BudgetCharge(NOISY, True, OWN, 1, 0.0, str(number)))
    assert allowed_at(budget, NOISY, "shop", 1.0) == -inf


def test_charges_are_saved_in_the_form_that_older_versions_read():
    charge = BudgetCharge(NOISY, True, OWN, 1, 5.0, "shop")
    state = _SavedState()
    state.put_charges("0a1b2c", [charge])
    saved = to_builtins(state)
    assert [len(each) for each in saved["spent"]["0a1b2c"]] == [5]
    assert convert(saved, _SavedState).pop_charges("0a1b2c") == [charge]
    del saved["checks"]
    assert convert(saved, _SavedState).pop_charges("0a1b2c") == [charge._replace(check="")]


def test_the_subjects_of_a_mass_failure_are_counted_once_for_all_incidents(monkeypatch):
    hosts = [Address(f"10.0.1.{number}", 5001) for number in range(1, 201)]
    budget = AlertBudget()
    for host in hosts:
        budget.charge(BudgetCharge(host, False, OWN, 1, 0.0))
    counted = []
    count_shares = budget_module._count_shares

    def count(alerts, share):
        counted.extend(len(alert.subjects) for alert in alerts)
        return count_shares(alerts, share)

    monkeypatch.setattr(budget_module, "_count_shares", count)
    assert {allowed_at(budget, host, "", 10.0) for host in hosts} == {-inf}
    assert sum(counted) == 2 * len(hosts)
    for alert_id in range(2, 22):
        budget.charge(BudgetCharge(hosts[alert_id], False, OWN, alert_id, 1.0))
    assert allowed_at(budget, OTHER, "", 10.0) > 10.0
