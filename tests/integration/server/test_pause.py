"""A long pause of the process is logged once."""

import pytest

from gossip.server.log.daemon_events import ProcessPaused
from tests.support.daemons import StartDaemon
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until

pytestmark = ON_LOOPBACK


def test_only_a_long_gap_between_two_timers_is_a_pause(
    start: StartDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    uptimes = iter([100.0, 101.0, 104.0, 164.5])
    monkeypatch.setattr("gossip.server.driver.driver._read_uptime", lambda: next(uptimes, 165.5))
    node = start(*free_addresses(1))
    wait_until(lambda: node.daemon.status().round > 5, "the node runs no rounds")
    assert node.log.of_type(ProcessPaused) == [ProcessPaused(60.5)]
