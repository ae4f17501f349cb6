"""Give each seed one of the setups that people deploy. Plain nodes prove little about those with a secret."""

from random import Random

from msgspec.structs import replace

from gossip.lab.sim.scenario import Scenario

SETUPS = ("plain", "named", "secret", "production", "passes")


def apply_setup(scenario: Scenario, setup: str) -> Scenario:
    """Return the scenario in a setup. Production is a secret and a cluster name, and passes add bindings.

    Each restart draws for itself whether the node has kept a data directory.
    """
    settings = scenario.settings
    is_production = setup in ("production", "passes")
    node = replace(settings.node, cluster="orders" if is_production or setup == "named" else "")
    tls = replace(settings.tls, mode="require" if is_production or setup == "secret" else "off")
    return replace(scenario, has_passes=setup == "passes", settings=replace(settings, node=node, tls=tls))


def draw_setup(seed: int) -> str:
    """Return a seed's setup. The draw has its own generator, so it affects no other draw."""
    return Random(f"{seed} setup").choice(SETUPS)
