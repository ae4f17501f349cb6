"""On hosts of their own, nodes tell people of an outage once, and of its cause."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.alerts.outage_scenarios import OUTAGES, Outage, Outcome, tell
from tests.support.hosts.network import network, why_not

_QUICK = ("rack", "speaker")  # `python -m tests.support.alerts.outage_table` has all of them, again and again


def _tell(outage: Outage) -> Outcome:
    with network() as lan:
        return tell(lan, outage, is_hasty=True)


def test_people_read_one_message_with_the_cause() -> None:
    if reason := why_not():
        pytest.skip(reason)
    chosen = [outage for outage in OUTAGES if outage.name in _QUICK]
    with ThreadPoolExecutor(len(chosen)) as pool:
        for outage, result in zip(chosen, pool.map(_tell, chosen), strict=True):
            assert (result.messages, result.right) == (1, 1), (outage.name, result.texts)
