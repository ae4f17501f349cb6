"""The startup banner."""

import pytest

from gossip.common.config.loader import load_settings
from gossip.process.banner import describe_exposure


@pytest.mark.parametrize(
    ("sets", "expected"),
    [
        ([], "not reachable from other hosts"),
        (["http.listen=:5101"], "not reachable from other hosts"),
        (["node.listen=10.0.0.5:5001"], "reachable from other hosts: gossip"),
        (
            ["node.listen=0.0.0.0:5001", "node.advertise=10.0.0.5:5001", "http.listen=:5101"],
            "reachable from other hosts: gossip, but not HTTP",
        ),
        (
            ["http.listen=0.0.0.0:5101", "dns.listen=[::1]:5353"],
            "reachable from other hosts: HTTP, but not gossip or DNS",
        ),
    ],
)
def test_banner_describes_what_other_hosts_can_reach(sets: list[str], expected: str) -> None:
    assert describe_exposure(load_settings(sets=sets)) == expected
