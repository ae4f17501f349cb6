"""Simulated clusters meet the protocol's targets for dissemination, failure detection and idle traffic."""

from collections import Counter
from itertools import islice, pairwise

import pytest
from msgspec.structs import replace

from gossip.core.events import Event, MemberBlacklisted, StateChanged, UserEventReceived
from gossip.core.settings import Settings
from gossip.core.wire.address import Address
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.world import SimulatedWorld
from tests.support.simulated_nodes import start_cluster
from tools import figures


def test_updates_reach_all_nodes_quickly() -> None:
    spread, line = figures.measure_dissemination(60, 20, seed=11)  # `make figures` uses 1,000 nodes
    assert spread.p99 <= 0.05, line


def test_updates_route_around_mute_nodes() -> None:
    spread, line = figures.measure_dissemination(40, 20, seed=12, mute=0.3)
    assert spread.p99 <= 0.1, line


@pytest.mark.parametrize(("silent", "bound"), [(False, 3.0), (True, 12.0)])
def test_all_nodes_detect_a_death_quickly(silent: bool, bound: float) -> None:
    spread, line = figures.measure_failure_detection(30, 3, seed=13, silent=silent)
    assert spread.max <= bound, line


def test_lost_connections_and_pauses_cause_no_false_positives() -> None:
    rate, line = figures.measure_false_positives(12, 0.1, seed=14)
    assert rate < 0.01, line


def test_nodes_that_start_together_know_each_other_soon() -> None:
    took_s, line = figures.measure_join_time(20, seed=15)
    assert took_s <= 5, line


def test_an_idle_cluster_has_little_traffic() -> None:
    read, line = figures.measure_idle_traffic(40, seed=16)
    assert read <= 500, line


def test_the_figures_count_their_missed_targets(capsys, monkeypatch):
    monkeypatch.setattr("tools.event_costs._DETECTION_S", 1)
    assert figures.main(["--only", "events", "--nodes", "20"]) == 0
    *lines, summary = capsys.readouterr().out.splitlines()
    assert ["a tenth is lost" in line for line in lines] == [line.endswith("MISSED") for line in lines]
    assert summary == "1 of 5 targets missed"


def test_a_host_that_sheds_most_of_its_peers_is_back_in_proportional_time():
    for is_met, line in islice(figures.check_events(200, seed=1), 3):  # the join and the restarts
        assert is_met, line


def test_a_star_of_joins_becomes_a_whole_cluster() -> None:
    world, settings = SimulatedWorld(5), Settings()
    hub = Address("10.0.0.1", 5001)
    world.add_node(settings, hub)
    for number in range(2, 31):
        node = replace(settings.node, join=(str(hub),))
        world.add_node(replace(settings, node=node), Address(f"10.0.0.{number}", 5001))
    world.run_until(8 * settings.gossip.interval_s)
    assert {sim_node.node.views.status().members for sim_node in world.nodes.values()} == {30}


def test_a_member_that_leaves_is_known_to_have_left_at_once() -> None:
    world = SimulatedWorld(6)
    nodes = start_cluster(world, Settings(), 30)
    leaver, informed_at = nodes[3], dict[Address, float]()

    def note(sim_node: SimNode, event: Event, at: float) -> None:
        if isinstance(event, MemberBlacklisted) and event.member == leaver.address:
            informed_at.setdefault(sim_node.address, at)

    world.observe(note)
    world.run_until(30.0)
    world.apply_output(leaver, leaver.node.handle_stop(world.read_clock(leaver)))
    world.run_until(30.2)
    assert len(informed_at) == 29


def test_an_event_reaches_every_live_member_once_while_others_restart_or_pass_nothing_on() -> None:
    world = SimulatedWorld(7)
    nodes = start_cluster(world, Settings(), 24)
    runs = Counter[tuple[str, Address]]()

    def note(sim_node: SimNode, event: Event, _: float) -> None:
        assert isinstance(event, UserEventReceived)
        runs[event.text, sim_node.address] += 1

    world.observe(note, UserEventReceived)
    for mute in nodes[::3]:
        world.apply_output(mute, mute.node.adversary.set_strategy("mute"))
    due = set[tuple[str, Address]]()
    restarting = nodes[1::3]
    for number, (back, away) in enumerate(pairwise(restarting)):
        world.kill(away.address)
        world.restart(
            back.address, keep_snapshot=False
        )  # it may learn of a node that is down and sends the next event
        world.run_until(world.now + 1.0)
        world.apply_output(back, back.node.send_event("n", str(number), {}, world.read_clock(back)))
        due |= {
            (str(number), sim_node.address) for sim_node in nodes if sim_node not in restarting[number + 1 :]
        }
    world.run_until(world.now + 30.0)
    assert due <= runs.keys()
    assert set(runs.values()) == {1}


def test_a_change_is_accepted_only_from_the_members_signed_record() -> None:
    world = SimulatedWorld(14)
    nodes = start_cluster(world, Settings(), 20)
    sources: list[str] = []

    def note(sim_node: SimNode, event: Event, at: float) -> None:
        if isinstance(event, StateChanged):
            sources.append(event.source)

    world.observe(note)
    world.run_until(9.0)
    world.apply_output(nodes[0], nodes[0].node.set_state(9, world.read_clock(nodes[0])))
    world.run_until(60.0)
    assert len(sources) == 19
    assert all(source == "first-hand" or source.startswith("signed, ") for source in sources)
