"""Give some seeds long rounds, to find deadlines that wait for a round."""

from random import Random

from gossip.core.settings import GossipSettings

USUAL_INTERVAL_S = GossipSettings().interval_s
_LONG_INTERVALS_S = (10.0, 30.0, 60.0)
_LONG_SHARE = 0.2


def draw_interval_s(seed: int, usual_s: float = USUAL_INTERVAL_S) -> float:
    """Return a seed's `gossip.interval_s`. The draw has its own generator, so it affects no other draw."""
    rng = Random(f"{seed} rounds")
    return rng.choice(_LONG_INTERVALS_S) if rng.random() < _LONG_SHARE else usual_s
