"""Nodes in separate network namespaces send one alert per outage, and it names the cause."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.alerts.outage_scenarios import OUTAGES, OutageScenario, ScenarioOutcome, run_scenario
from tests.support.hosts.network import create_network, find_skip_reason

_QUICK = ("rack", "speaker")  # `python -m tests.support.alerts.outage_table` runs all scenarios


def _run_in_network(outage: OutageScenario) -> ScenarioOutcome:
    with create_network() as lan:
        return run_scenario(lan, outage, stop_early=True)


def test_an_outage_causes_one_alert_that_names_the_cause() -> None:
    if reason := find_skip_reason():
        pytest.skip(reason)
    chosen = [outage for outage in OUTAGES if outage.name in _QUICK]
    with ThreadPoolExecutor(len(chosen)) as pool:
        for outage, result in zip(chosen, pool.map(_run_in_network, chosen), strict=True):
            assert (result.messages, result.right) == (1, 1), (outage.name, result.texts)
