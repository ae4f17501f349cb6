"""A long pause of the process is logged once."""

from contextlib import closing

from gossip.process.pause_watch import PauseWatch
from gossip.server.log.daemon_events import ProcessPaused


def test_only_a_long_gap_between_two_ticks_is_a_pause():
    times = [100.0, 101.0, 104.0, 164.5, 165.5]
    events = []
    with closing(PauseWatch(events.append, lambda: times.pop(0))) as watch:
        while times:
            watch.tick()
    assert events == [ProcessPaused(60.5)]
