"""`disagree` beside a liar, with real nodes, plain and as deployed in production."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.processes import Spawn, settings
from tests.support.setups import SETUPS, Deployment

FLAW_BY_ATTACK = {
    "garbage": "invalid",
    "truncate": "incomplete",
    "drip": "incomplete",
    "endless": "incomplete",
    "mute": "empty",
    "replay": "empty",
    "forge": "contradictory",
}


@pytest.mark.parametrize("setup", SETUPS)
def test_a_liars_table_declares_nobody_dead(setup: str, tmp_path: Path, spawn: Spawn) -> None:
    """The nodes run no rounds, so that none of them blacklists the liar before the survey."""
    patient = settings(gossip__interval_s=3600, pull__pull_timeout_s=60)
    observer, *_, liar = Deployment(setup, tmp_path, spawn).start_cluster(*patient)
    assert observer.run("disagree") == ["All 5 other members agree with n1."]
    for attack, flaw in FLAW_BY_ATTACK.items():
        liar.run("adversary", attack)
        survey = json.loads(observer.run("disagree", "--json")[0])
        assert survey["ignored"] == [{"address": liar.address, "reason": flaw}], attack
        assert not survey["differences"], attack
    liar.run("adversary", "garbage")
    assert observer.run("disagree") == [
        "The 4 members with a usable table agree with n1.",
        "n6 sent an invalid table, and is not counted.",
    ]
