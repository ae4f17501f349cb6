"""A write that is slow is told from one that hangs."""

import gevent
import pytest

from gossip.common.util import disk
from gossip.server.log.hang_watch import HangWatch
from tests.support.polling import wait_until


def test_only_a_write_without_progress_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk, "HUNG_S", 0.05)
    errors: list[OSError] = []
    with HangWatch(errors.append) as watch:
        for _ in range(30):
            gevent.sleep(0.005)
            watch.note_progress()
        assert not errors
        wait_until(lambda: errors, "the hang")
