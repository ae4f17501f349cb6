"""A shortcut for tests that drive a simulated world themselves."""

from random import Random

from gossip.core.settings import Settings
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.roster import Roster
from gossip.lab.sim.scenario import Scenario
from gossip.lab.sim.world import SimulatedWorld


def start_cluster(world: SimulatedWorld, settings: Settings, nodes: int) -> list[SimNode]:
    """Start `nodes` honest nodes that already know each other, and return them."""
    return Roster(world, Scenario(nodes=nodes, settings=settings), Random(nodes)).start()
