"""The attack search's step in which a member runs an attack that every honest node must catch."""

from random import Random

from gossip.core.adversary.attacks import STRATEGIES
from gossip.core.wire.address import Address
from gossip.lab.sim.invariants import InvariantViolation
from gossip.lab.sim.node import SimNode
from tools.search.invariants import ObservedWorld

CAUGHT_WITHIN_S = 30.0  # plus a round, in which the attacker first gossips its lies
LYING_S = 60.0  # after that time, and so beyond the first retries of the attacker
_CAUGHT = [name for name, attack in STRATEGIES.items() if attack.is_caught]


def run_open_attack(world: ObservedWorld, liar: SimNode, liars: set[Address], rng: Random) -> float:
    """Let `liar` attack, and return the virtual time at which it stops.

    Once its time is up, no honest node that has run since the start of the attack may list it again.
    """
    strategy = rng.choice(_CAUGHT)
    observers = [(each, each.generation) for each in world.live_nodes(exclude=liars)]
    checks_from = world.now + liar.settings.gossip.interval_s + CAUGHT_WITHIN_S
    ends_at = checks_from + LYING_S

    def switch(to: str | None) -> None:
        world.apply_output(liar, liar.node.set_strategy(to, world.read_clock(liar)))

    def check() -> None:
        for observer, generation in observers:
            if observer.generation == generation and liar.address in observer.node.table:
                raise InvariantViolation(f"{observer.address} lists {liar.address}, which runs {strategy}")

    switch(strategy)
    for second in range(int(LYING_S)):
        world.call_at(checks_from + second, check)
    world.call_at(ends_at, lambda: switch(None))
    return ends_at
