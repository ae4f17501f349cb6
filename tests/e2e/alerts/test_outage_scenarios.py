"""On hosts of their own, nodes tell people of an outage once, and of its cause."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.alerts.outage_scenarios import OUTAGES, OutageScenario, ScenarioOutcome, run_scenario
from tests.support.hosts.network import create_network, find_skip_reason

_QUICK = ("rack", "speaker")  # `python -m tests.support.alerts.outage_table` has all of them, again and again


def _tell(outage: OutageScenario) -> ScenarioOutcome:
    with create_network() as lan:
        return run_scenario(lan, outage, stop_early=True)


def test_people_read_one_message_with_the_cause() -> None:
    if reason := find_skip_reason():
        pytest.skip(reason)
    chosen = [outage for outage in OUTAGES if outage.name in _QUICK]
    with ThreadPoolExecutor(len(chosen)) as pool:
        for outage, result in zip(chosen, pool.map(_tell, chosen), strict=True):
            assert (result.messages, result.right) == (1, 1), (outage.name, result.texts)
