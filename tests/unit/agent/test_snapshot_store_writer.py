"""When `SnapshotWriter` saves, tested with a fake store that records, fails or hangs on demand."""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import gevent
import pytest
from gevent import Greenlet

from gossip.agent import snapshot_store
from gossip.agent.snapshot_store import SnapshotWriter
from tests.support.daemons import RecordingLog
from tests.support.peers import WAIT_TIMEOUT_S, until

FULL = OSError(errno.ENOSPC, "No space left on device")
NEVER = 3600.0


class FakeStore:
    """Record saved snapshots by number. Each save waits for `gate`."""

    path = Path("/somewhere/127.0.0.1_5001.json")

    def __init__(self) -> None:
        self.saved: list[int] = []
        self.begun = 0
        self.inside = 0
        self.most_inside = 0
        self.closed_after: list[int] = []
        self.error: Exception | None = None
        self.gate = threading.Event()
        self.gate.set()

    def save(self, snapshot: int) -> None:
        self.begun += 1
        self.inside += 1
        self.most_inside = max(self.most_inside, self.inside)
        try:
            assert self.gate.wait(WAIT_TIMEOUT_S)
            if self.error is not None:
                raise self.error
            self.saved.append(snapshot)
        finally:
            self.inside -= 1

    def close(self) -> None:
        self.closed_after.append(len(self.saved))


class WriterFixture:
    """A `SnapshotWriter` with its fake store and log. Its snapshots are numbered 1, 2, 3 …"""

    def __init__(self) -> None:
        self.store = FakeStore()
        self.log = RecordingLog()
        self.crashes: list[Greenlet] = []
        self.taken = 0
        calls: Any = (self._take, self.log, self.crashes.append)
        self.keeper = SnapshotWriter(self.store, *calls)  # type: ignore[arg-type]

    def _take(self) -> Any:
        self.taken += 1
        return self.taken

    def ask(self) -> None:
        self.keeper.schedule_save()

    def told(self) -> list[tuple[str, object]]:
        return [(name, fields.get("reason")) for name, fields in self.log.rendered]


@pytest.fixture
def kept() -> Iterator[WriterFixture]:
    one = WriterFixture()
    yield one
    one.store.gate.set()
    one.store.error = None
    one.keeper.close(WAIT_TIMEOUT_S)


Times = Callable[[float, float], None]


@pytest.fixture
def times(monkeypatch: pytest.MonkeyPatch) -> Times:
    """Set the delay before a save, and the delay before a retry."""

    def set_times(after_s: float, retry_s: float) -> None:
        monkeypatch.setattr(snapshot_store, "_SAVE_DELAY_S", after_s)
        monkeypatch.setattr(snapshot_store, "_RETRY_S", retry_s)

    return set_times


FAILED = ("snapshot_failed", FULL.strerror)
RECOVERED = ("snapshot_recovered", None)


# How often.


def test_many_changes_at_once_are_one_save_and_so_are_those_before_the_close(
    kept: WriterFixture, times: Times
) -> None:
    times(0.05, NEVER)
    for _ in range(100):
        kept.ask()
    until(lambda: kept.store.saved == [1], "the first save")
    times(NEVER, NEVER)
    for _ in range(100):
        kept.ask()
    gevent.sleep(0.05)
    assert (kept.store.saved, kept.taken) == ([1], 1)
    kept.keeper.close(WAIT_TIMEOUT_S)
    assert kept.store.saved == [1, 2]


def test_continuous_changes_are_debounced_and_the_last_one_is_saved(
    kept: WriterFixture, times: Times
) -> None:
    every_s = 0.1
    times(every_s, NEVER)
    began = time.monotonic()
    while time.monotonic() < began + 10 * every_s:
        kept.ask()
        gevent.sleep(0.003)
    assert 2 <= len(kept.store.saved) <= 1 + (time.monotonic() - began) / every_s
    before = kept.store.begun
    kept.ask()
    until(lambda: kept.store.begun > before and not kept.store.inside, "the last save")
    assert kept.store.saved == list(range(1, kept.taken + 1))


def test_default_delays() -> None:
    assert (snapshot_store._SAVE_DELAY_S, snapshot_store._RETRY_S) == (1.0, 5.0)


# A disk that fails.


def test_failing_disk_is_logged_once_and_retried_and_recovery_is_logged(
    kept: WriterFixture, times: Times
) -> None:
    times(0.001, 0.01)
    kept.store.error = FULL
    kept.ask()
    until(lambda: kept.store.begun >= 4, "the third retry")
    assert kept.told() == [FAILED]
    assert kept.log.named("snapshot_failed")[0]["path"] == str(kept.store.path)
    kept.store.error = None
    until(lambda: kept.store.saved, "the recovery")
    until(lambda: kept.told() == [FAILED, RECOVERED], "the news of it")
    begun = kept.store.begun
    gevent.sleep(0.05)
    assert kept.store.begun == begun

    kept.store.error = FULL
    kept.ask()
    until(lambda: kept.told() == [FAILED, RECOVERED, FAILED], "the second failure")


def test_changes_while_the_disk_fails_do_not_make_more_retries(kept: WriterFixture, times: Times) -> None:
    times(0.001, NEVER)
    kept.store.error = FULL
    for _ in range(50):
        kept.ask()
        gevent.sleep(0.001)
    until(lambda: kept.told() == [FAILED])
    assert kept.store.begun == 1


def test_a_bug_in_a_save_is_reported_and_the_next_change_is_saved(kept: WriterFixture, times: Times) -> None:
    times(0.001, NEVER)
    kept.store.error = TypeError("a bug")
    kept.ask()
    until(lambda: kept.crashes, "the report")
    kept.store.error = None
    kept.ask()
    until(lambda: kept.store.saved, "the next save")


def test_explicit_save_skips_the_delay_and_returns_the_error(kept: WriterFixture, times: Times) -> None:
    times(NEVER, NEVER)
    assert kept.keeper.save() == ""
    assert kept.store.saved == [1]
    kept.store.error = FULL
    why = f"{kept.store.path}: {FULL.strerror}"
    assert (kept.keeper.save(), kept.keeper.last_error) == (why, why)
    kept.store.error = None
    assert (kept.keeper.save(), kept.keeper.last_error) == ("", "")


def test_explicit_saves_during_a_save_share_the_next_one(kept: WriterFixture, times: Times) -> None:
    times(0.001, NEVER)
    kept.store.gate.clear()
    kept.ask()
    until(lambda: kept.store.inside, "the slow save")
    users = [gevent.spawn(kept.keeper.save) for _ in range(9)]
    gevent.sleep(0.02)
    assert not any(user.ready() for user in users)
    kept.store.gate.set()
    gevent.joinall(users, timeout=WAIT_TIMEOUT_S)
    assert ([user.value for user in users], kept.store.saved) == ([""] * 9, [1, 2])


# A disk that is slow.


def test_a_slow_save_holds_up_neither_the_hub_nor_more_than_one_thread(
    kept: WriterFixture, times: Times
) -> None:
    times(0.001, NEVER)
    kept.store.gate.clear()
    kept.ask()
    until(lambda: kept.store.inside, "the slow save")
    for _ in range(50):
        kept.ask()
        gevent.sleep(0.002)  # a blocked hub would never return from this, because the gate is closed
    assert (kept.store.begun, kept.taken, kept.store.saved) == (1, 1, [])
    assert gevent.get_hub().threadpool.apply(int) == 0  # such as a name lookup
    kept.store.gate.set()
    until(lambda: kept.store.saved == [1, 2], "the one save of all those changes")
    assert kept.store.most_inside == 1


# Closing.


def test_close_saves_once_more_and_releases_the_lock(kept: WriterFixture) -> None:
    kept.ask()
    kept.keeper.close(WAIT_TIMEOUT_S)
    kept.keeper.close(WAIT_TIMEOUT_S)
    kept.ask()
    kept.ask()
    gevent.sleep(0.02)
    assert kept.store.saved == [1]
    assert kept.store.closed_after == [1]


@pytest.mark.parametrize("error", [None, FULL])
def test_a_close_while_a_save_runs_saves_after_it_and_nothing_comes_later(
    kept: WriterFixture, times: Times, error: OSError | None
) -> None:
    times(0.001, 0.001)
    kept.store.gate.clear()
    kept.store.error = error
    kept.ask()
    until(lambda: kept.store.inside, "the slow save")
    kept.ask()
    closing = gevent.spawn(kept.keeper.close, WAIT_TIMEOUT_S)
    gevent.sleep(0.02)
    assert kept.store.closed_after == []
    kept.store.gate.set()
    closing.get(timeout=WAIT_TIMEOUT_S)
    gevent.sleep(0.02)
    assert kept.store.saved == ([] if error else [1, 2])
    assert (kept.store.begun, len(kept.store.closed_after)) == (2, 1)
    assert kept.told() == ([FAILED] if error else [])


def test_a_close_does_not_wait_for_a_disk_that_hangs_and_keeps_the_lock(kept: WriterFixture) -> None:
    kept.store.gate.clear()
    kept.keeper.close(0.1)
    assert kept.told() == [("snapshot_failed", "not within 0.1 s")]
    assert kept.store.closed_after == []
    kept.store.gate.set()
    until(lambda: kept.store.saved == [1], "the write, which comes about after all")


def test_abandon_releases_the_lock_without_saving(kept: WriterFixture) -> None:
    kept.keeper.abandon()
    kept.keeper.close(WAIT_TIMEOUT_S)
    kept.ask()
    assert (kept.store.saved, kept.store.closed_after) == ([], [0])
