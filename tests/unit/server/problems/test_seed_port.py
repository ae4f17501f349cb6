"""The remedy for a seed that may have been given without its port."""

import pytest

from gossip.common.config.loader import load_settings
from gossip.server.problems.own_problems import describe_failed_seed


@pytest.mark.parametrize(
    ("given", "reason", "has_hint"),
    [
        ("10.0.0.1", "refused", True),
        ("seed.example.org", "timeout", True),
        ("10.0.0.1:7946", "refused", False),
        ("10.0.0.1", "cluster_mismatch", False),
    ],
)
def test_silence_at_the_default_port_points_to_the_port(given: str, reason: str, has_hint: bool) -> None:
    (seed,) = load_settings(sets=[f"node.join={given}"]).node.join
    assert ("without a port" in describe_failed_seed(seed, reason, None).remedy) is has_hint
