"""`disagree` beside a liar, with real nodes, plain and as deployed in production."""

import json
from pathlib import Path

import pytest

from tests.support.processes import Spawn, settings
from tests.support.setups import SETUPS, DeployedNode, Deployment, wait_for_all

FLAW_BY_ATTACK = {
    "truncate": "incomplete",
    "drip": "incomplete",
    "endless": "incomplete",
    "mute": "empty",
    "replay": "empty",
}


@pytest.mark.parametrize("setup", SETUPS)
def test_a_liars_table_declares_nobody_dead(setup: str, tmp_path: Path, spawn: Spawn) -> None:
    patient = settings(gossip__interval_s=3600, pull__pull_timeout_s=60)  # no round pulls from the liar
    observer, *_, liar = Deployment(setup, tmp_path, spawn).start_cluster(*patient)
    # Without rounds, the seed may wait for a table for longer than `call disagree` waits for the seed.
    wait_for_all([observer], DeployedNode.has_complete_list)
    wait_for_all([observer], lambda node: node.ask("disagree") == ["All 5 other members agree with n1."])
    for attack, flaw in FLAW_BY_ATTACK.items():
        liar.run("adversary", attack)
        survey = json.loads(observer.run("disagree", "--json")[0])
        assert survey["ignored"] == [{"address": liar.address, "reason": flaw}], attack
        assert not survey["differences"], attack
    for attack in ("forge", "garbage"):  # these earn strikes, so the liar may be distrusted or banned by now
        liar.run("adversary", attack)
        survey = json.loads(observer.run("disagree", "--json")[0])
        assert {each["address"] for each in survey["differences"]} <= {liar.address}, attack
        assert "dead" not in "".join(observer.run("disagree")), attack
