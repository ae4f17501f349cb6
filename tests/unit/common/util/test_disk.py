"""The limit on calls to a file system."""

from __future__ import annotations

import threading
from pathlib import Path

import gevent
import pytest

from gossip.common.util import disk
from gossip.common.util.disk import DiskHungError, call_disk, limit_disk_waits
from tests.support.polling import DEADLINE_S, wait_until


def test_a_slow_call_succeeds_while_other_greenlets_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk, "HUNG_S", DEADLINE_S)
    answered = threading.Event()
    gevent.spawn(answered.set)
    with limit_disk_waits():
        assert call_disk("slow", answered.wait)


def test_an_error_reaches_the_caller(tmp_path: Path) -> None:
    with limit_disk_waits(), pytest.raises(IsADirectoryError):
        call_disk(tmp_path, tmp_path.read_bytes)


def test_a_hung_path_takes_one_thread_and_recovers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk, "HUNG_S", 0.01)
    answered = threading.Event()
    calls: list[bool] = []
    with limit_disk_waits():
        for _ in range(3):
            with pytest.raises(DiskHungError):
                call_disk("hung", lambda: calls.append(answered.wait()))
        monkeypatch.undo()
        answered.set()
        wait_until(lambda: not disk._running, "the end of the call")
        assert call_disk("hung", lambda: calls) == [True]
