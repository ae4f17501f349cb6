"""Switching attacks on and off, and when a node refuses to."""

from typing import Any

import pytest

from gossip.common.config.loader import ConfigError, load_settings
from gossip.core import events as ev
from gossip.core.adversarial_node import AdversarialNode
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.adversary.controller import find_unmet_requirement, list_strategies
from gossip.core.effects import ListenOnAliases
from gossip.core.events import RequestPurpose
from gossip.core.settings import AdversarySettings
from tests.support.core.harness import OWN, A, NodeHarness, make_settings, requests_by_peer


class AdversaryHarness(NodeHarness):
    node_type = AdversarialNode


def test_an_honest_node_replies_with_its_table_in_one_piece() -> None:
    world = AdversaryHarness()
    world.admit(A)
    assert world.node.reply_to("10.0.0.9", b"", world.now) is world.node.table.legacy.render()


def test_a_node_lies_until_it_is_switched_off() -> None:
    world = AdversaryHarness()
    assert world.node.adversary.set_strategy("garbage").events == [ev.AdversarySet("garbage")]
    assert list(world.node.reply_to("10.0.0.9", b"", world.now)) == [b"Gossiping something adversarial:)\n"]
    assert world.node.adversary.set_strategy("garbage").events == []
    assert world.node.views.status().strategy == "garbage"
    assert world.node.adversary.set_strategy(None).events == [ev.AdversarySet(None)]
    assert world.node.reply_to("10.0.0.9", b"", world.now) == world.node.table.legacy.render()


def test_the_settings_may_start_a_node_as_an_adversary() -> None:
    world = AdversaryHarness(adversary={"on": True, "strategy": "frame"})
    assert world.node.views.status().strategy == "frame"
    (order,) = (e for e in world.node.handle_start(world.now).effects if isinstance(e, ListenOnAliases))
    assert order.addresses == tuple(OWN._replace(port=port) for port in range(5002, 5006))


def test_aliases_use_the_next_free_ports_and_end_with_the_attack() -> None:
    high = OWN._replace(port=65_533)
    world = AdversaryHarness(own=high)
    world.admit(high._replace(port=65_534), high._replace(port=1024))
    (order,) = world.node.adversary.set_strategy("frame").effects
    assert order == ListenOnAliases(tuple(high._replace(port=port) for port in (65_535, 1025, 1026, 1027)))
    assert len(world.node.adversary.set_strategy("sybil_listening").effects[0].addresses) == 32
    assert world.node.adversary.set_strategy("forge").effects == [ListenOnAliases(())]
    assert world.node.adversary.set_strategy("stale").effects == []


def test_an_attacker_still_pulls_and_merges_honestly() -> None:
    world = AdversaryHarness()
    world.node.adversary.set_strategy("garbage")
    (record,) = world.admit(A)
    assert world.node.table.record_of(A) == record
    assert [call.purpose for call in requests_by_peer(world.tick()).values()] == [RequestPurpose.ROUND]


def test_an_unknown_strategy_raises() -> None:
    with pytest.raises(ValueError, match="no such strategy"):
        AdversaryHarness().node.adversary.set_strategy("kindness")


# Refusals.

OUTSIDE = ("node.listen=10.0.0.7:5001", "adversary.on=true")
WILDCARD = ("node.listen=0.0.0.0:5001", "node.advertise=10.0.0.7:5001", "adversary.on=true")
PERMIT = "or adversary.allow_remote = true"


@pytest.mark.parametrize("name", sorted(STRATEGIES.keys() - {"garbage"}))
def test_only_garbage_runs_beyond_loopback_without_permission(name: str) -> None:
    sets = [*OUTSIDE, f"adversary.strategy={name}"]
    with pytest.raises(ConfigError) as refused:
        load_settings(sets=sets)
    needs = f"expected a node.listen on loopback for {name}, not 10.0.0.7:5001, {PERMIT}"
    assert str(refused.value) == f"--set adversary.strategy={name}: {needs}"
    assert load_settings(sets=[*sets, "adversary.allow_remote=true"]).adversary.on
    assert load_settings(sets=[*OUTSIDE, "adversary.strategy=garbage"]).adversary.on


@pytest.mark.parametrize(
    ("sets", "blamed", "needs"),
    [
        (WILDCARD, "adversary.on=true", "a node.listen on loopback for forge, not 0.0.0.0:5001"),
        (
            ("node.listen=[::]:5001", "adversary.on=true", "node.advertise=[::1]:5001"),
            "node.advertise=[::1]:5001",
            "a node.listen on loopback for forge, not [::]:5001",
        ),
        (
            ("adversary.on=true", "node.advertise=10.0.0.7:5001"),
            "node.advertise=10.0.0.7:5001",
            "a node.advertise on loopback for forge, not 10.0.0.7:5001",
        ),
        (
            ("adversary.on=true", "adversary.strategy=reflect", "adversary.victim=10.0.0.9:53"),
            "adversary.victim=10.0.0.9:53",
            "an adversary.victim on loopback, not 10.0.0.9:53",
        ),
    ],
)
def test_the_refusal_blames_what_was_given_last(sets: tuple[str, ...], blamed: str, needs: str) -> None:
    with pytest.raises(ConfigError) as refused:
        load_settings(sets=["adversary.strategy=forge", *sets])
    assert str(refused.value) == f"--set {blamed}: expected {needs}, {PERMIT}"


@pytest.mark.parametrize("listen", ["127.0.0.1:5001", "127.8.8.8:5001", "[::1]:5001"])
def test_on_loopback_every_attack_may_run(listen: str) -> None:
    for name in STRATEGIES:
        sets = [f"node.listen={listen}", "adversary.on=true", f"adversary.strategy={name}"]
        assert load_settings(sets=sets).adversary.strategy == name


def test_a_remote_victim_blocks_only_reflect() -> None:
    adversary: dict[str, Any] = {"victim": "10.0.0.9:53"}
    refused = [
        name for name in STRATEGIES if find_unmet_requirement(make_settings(adversary=adversary), name)
    ]
    assert refused == ["reflect"]
    adversary["allow_remote"] = True
    assert find_unmet_requirement(make_settings(adversary=adversary), "reflect") is None


def test_the_configured_attack_comes_first_in_the_list() -> None:
    summaries = list_strategies(AdversarySettings(strategy="frame"))
    assert list(summaries) == ["frame", *(name for name in STRATEGIES if name != "frame")]
    assert summaries["garbage"] == STRATEGIES["garbage"].summary
