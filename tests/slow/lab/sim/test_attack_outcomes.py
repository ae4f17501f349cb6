"""What attacks achieve in the simulator: no false entries with `verify`, and many with `hearsay`."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.effects import Output, SendLines, SendRequest
from gossip.core.events import Event, RequestPurpose
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from gossip.core.wire.record import sign_record
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.results import RunResult, summarize_values
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import ClockJump, Newcomers, Scenario, Stop
from gossip.lab.sim.simulation import run_scenario
from gossip.lab.sim.world import SimulatedWorld
from tests.support.simulated_nodes import start_cluster

POISONS_HEARSAY = {"forge", "freeze", "future"}
# The liar signs nothing, so peers cannot tell whether it or an honest relay lied (PROTOCOL.md).
FRAMES = {"frame"}


def dial_all(world: SimulatedWorld, liar: SimNode, others: list[SimNode]) -> None:
    """Have a liar open a stream to each node that it has none with."""
    peers = [each.address for each in others if not liar.node._streams.has_peer(each.address)]
    out = Output()
    for peer in peers:
        liar.node._broadcaster.dial(peer, out, world.read_clock(liar))
    world.apply_output(liar, out)


def forge_record(world: SimulatedWorld, liar: SimNode, subject: Address) -> bytes:
    """Return a record for another node, signed with a key of the liar."""
    time_ms = int(1000 * world.read_clock(liar).wall)
    return sign_record(subject, time_ms, 9, "", {}, "", b"x" * 32, world.signatures).line


def broadcast(world: SimulatedWorld, liar: SimNode, line: bytes) -> None:
    """Have a liar send a line on all its streams."""
    world.apply_output(liar, Output([SendLines(number, line + b"\n") for number in liar.node._streams]))


def attacked(name: str, **plan: object) -> RunResult:
    small = Scenario(nodes=8, liars=0.3, attack=name, rounds=6, news=4, news_every_rounds=1.2)
    return run_scenario(replace(small, **plan))


@pytest.mark.parametrize("name", STRATEGIES)
def test_in_verify_mode_no_attack_is_accepted_or_harms_an_honest_node(name: str) -> None:
    """The simulator raises a violation if a node accepts an entry that its owner never announced."""
    found = attacked(name)
    assert found.violation is None
    assert not any(found.poisoned)
    assert (found.wrong, found.unknown) == (0, 0)
    assert not found.strikes or name in FRAMES
    assert found.caught > 0.5 or name != "counterfeit"


@pytest.mark.parametrize("name", sorted(POISONS_HEARSAY))
def test_in_hearsay_forgers_are_believed(name: str) -> None:
    settings = Settings()
    settings = replace(settings, gossip=replace(settings.gossip, trust="hearsay"))
    assert any(attacked(name, settings=settings).poisoned)


@pytest.mark.parametrize("keep", [True, False])
def test_old_records_do_not_return_after_a_clock_correction_or_restart(keep: bool) -> None:
    ahead, right = (ClockJump(at_round=at, count=10, jump_s=by) for at, by in ((0.5, 50.0), (2.5, -50.0)))
    restarts = Stop(at_round=4, count=4, every_rounds=0.5, for_rounds=0.5, keep=keep)
    found = attacked("replay", faults=(ahead, right, restarts), news=12, news_every_rounds=0.6, nodes=12)
    assert found.violation is None
    assert found.converged is not None


def test_a_member_that_keeps_changing_its_key_is_probed_with_back_off() -> None:
    calm, found = attacked("mute", liars=0.1, rounds=40), attacked("new_keys", liars=0.1, rounds=40)
    more = (found.connections - calm.connections) / 10
    assert more <= 12, "calls of a node in 40 rounds; without a brake one in each"


def test_one_slanderer_costs_its_victim_few_probes() -> None:
    world = SimulatedWorld(3)
    nodes = start_cluster(world, Settings(), 30)
    asked: list[Address] = []
    world.run_until(10.0)

    def count(sim_node: SimNode, call: SendRequest) -> None:
        if call.purpose is RequestPurpose.PROBE and call.peer == nodes[0].address:
            asked.append(sim_node.address)

    world.on_request.append(count)
    world.apply_output(nodes[9], nodes[9].node.adversary.set_strategy("slander"))
    world.run_until(40.0)
    assert 0 < len(asked) <= 20
    assert max(Counter(asked).values()) <= 2, "the same slander is heeded ever more rarely"


def test_a_liar_cannot_make_many_nodes_probe_a_candidate_at_once() -> None:
    """The candidate may be a Pygossip node, which more than five concurrent clients stop for good."""
    world = SimulatedWorld(1)
    *others, liar = start_cluster(world, Settings(), 30)
    world.run_until(10.0)
    dial_all(world, liar, others)
    world.run_until(11.0)
    outsider = Address("203.0.113.9", 5001)
    broadcast(world, liar, forge_record(world, liar, outsider))
    world.run_until(12.0)
    assert world.pulls_outside.get(outsider, 0) <= 5


def test_a_liar_cannot_hide_for_long_that_a_member_is_back() -> None:
    """It names the dead member all the time, under a key of its own."""
    world = SimulatedWorld(1)
    plan = Scenario(nodes=8, faults=(Stop(count=0, keep=True),))  # with data directories
    victim, *others, liar = Roster(world, plan, Random(1)).start()
    world.run_until(10.0)
    world.kill(victim.address)
    for second in range(12, 60):
        world.run_until(second)
        dial_all(world, liar, others)
        broadcast(world, liar, forge_record(world, liar, victim.address))
    assert not any(each.node.table.entry_of(victim.address) for each in others)
    world.restart(victim.address, keep_snapshot=True)
    world.run_until(71.0)
    assert all(each.node.table.entry_of(victim.address) for each in others)


def test_an_eclipsed_node_still_receives_updates() -> None:
    found = attacked("surround", nodes=30, news=20, news_every_rounds=0.3)
    spread = summarize_values(found.news)
    assert spread is not None
    assert 3 * spread.p50 < 0.05


def test_a_lie_about_loopback_addresses_causes_no_request() -> None:
    """Otherwise a liar could make every host connect to its own local services."""
    world, settings = SimulatedWorld(5), Settings()
    nodes = start_cluster(world, settings, 4)
    called: list[Address] = []
    world.on_request.append(lambda _, call: called.append(call.peer))
    received: list[Event] = []
    world.observe(lambda _, event, __: received.append(event), ev.CandidateDiscovered)
    world.run_until(3.0)
    liar = nodes[0]
    settings = replace(liar.settings, adversary=replace(liar.settings.adversary, victim="127.0.0.1:22"))
    world.apply_output(liar, liar.node.apply_settings(settings, world.read_clock(liar)))
    world.apply_output(liar, liar.node.adversary.set_strategy("reflect"))
    world.run_until(20.0)
    assert not received
    assert not [peer for peer in called if peer.is_loopback]


def test_nodes_that_join_later_do_not_raise_the_share_of_caught_liars():
    scenario = Scenario(nodes=5, liars=0.2, rounds=15, faults=(Newcomers(count=3),))
    assert run_scenario(scenario).caught == 1.0
