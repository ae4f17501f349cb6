"""The startup banner."""

from __future__ import annotations

import pytest

from gossip.agent.banner import describe_exposure
from gossip.config.loader import load_settings


@pytest.mark.parametrize(
    ("sets", "expected"),
    [
        ([], "other machines can't reach it"),
        (["http.listen=:5101"], "other machines can't reach it"),
        (["node.listen=10.0.0.5:5001"], "other machines can reach its gossip"),
        (
            ["node.listen=0.0.0.0:5001", "node.advertise=10.0.0.5:5001", "http.listen=:5101"],
            "other machines can reach its gossip, but not its pages",
        ),
        (
            ["http.listen=0.0.0.0:5101", "dns.listen=[::1]:5353"],
            "other machines can reach its pages, but not its gossip or DNS",
        ),
    ],
)
def test_banner_describes_what_other_hosts_can_reach(sets: list[str], expected: str) -> None:
    assert describe_exposure(load_settings(sets=sets)) == expected
