"""When `SnapshotWriter` saves, tested with a fake store that records, fails or hangs on demand."""

import errno
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import gevent
import pytest

from gossip.common.util import disk
from gossip.server import snapshot_store
from gossip.server.snapshot_store import SnapshotWriter
from tests.support.crashes import CRASHES
from tests.support.daemons import RecordingLog
from tests.support.peers import WAIT_TIMEOUT_S
from tests.support.polling import wait_until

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

    def save(self, snapshot: int, on_progress: Callable[[], None]) -> None:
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
        self.taken = 0
        calls: Any = (self._take, self.log)
        self.writer = SnapshotWriter(self.store, *calls)

    def _take(self) -> Any:
        self.taken += 1
        return self.taken

    def ask(self) -> None:
        self.writer.schedule_save()

    def logged(self) -> list[tuple[str, object]]:
        return [(name, fields.get("reason")) for name, fields in self.log.rendered]


@pytest.fixture
def rig() -> Iterator[WriterFixture]:
    one = WriterFixture()
    yield one
    one.store.gate.set()
    one.store.error = None
    one.writer.close(WAIT_TIMEOUT_S)


type Times = Callable[[float, float], None]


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
    rig: WriterFixture, times: Times
) -> None:
    times(0.05, NEVER)
    for _ in range(100):
        rig.ask()
    wait_until(lambda: rig.store.saved == [1], "the first save")
    times(NEVER, NEVER)
    for _ in range(100):
        rig.ask()
    gevent.sleep(0.05)
    assert (rig.store.saved, rig.taken) == ([1], 1)
    rig.writer.close(WAIT_TIMEOUT_S)
    assert rig.store.saved == [1, 2]


def test_continuous_changes_are_debounced_and_the_last_one_is_saved(rig: WriterFixture, times: Times) -> None:
    every_s = 0.1
    times(every_s, NEVER)
    began = time.monotonic()
    while time.monotonic() < began + 10 * every_s:
        rig.ask()
        gevent.sleep(0.003)
    assert 2 <= len(rig.store.saved) <= 1 + (time.monotonic() - began) / every_s
    before = rig.store.begun
    rig.ask()
    wait_until(lambda: rig.store.begun > before and not rig.store.inside, "the last save")
    assert rig.store.saved == list(range(1, rig.taken + 1))


def test_default_delays() -> None:
    assert (snapshot_store._SAVE_DELAY_S, snapshot_store._RETRY_S) == (1.0, 5.0)


# A disk that fails.


def test_failing_disk_is_logged_once_and_retried_and_recovery_is_logged(
    rig: WriterFixture, times: Times
) -> None:
    times(0.001, 0.01)
    rig.store.error = FULL
    rig.ask()
    wait_until(lambda: rig.store.begun >= 4, "the third retry")
    assert rig.logged() == [FAILED]
    assert rig.log.named("snapshot_failed")[0]["path"] == str(rig.store.path)
    rig.store.error = None
    wait_until(lambda: rig.store.saved, "the recovery")
    wait_until(lambda: rig.logged() == [FAILED, RECOVERED], "the news of it")
    begun = rig.store.begun
    gevent.sleep(0.05)
    assert rig.store.begun == begun

    rig.store.error = FULL
    rig.ask()
    wait_until(lambda: rig.logged() == [FAILED, RECOVERED, FAILED], "the second failure")
    rig.store.error = OSError(errno.EROFS, "Read-only file system")
    wait_until(lambda: rig.logged()[3:] == [("snapshot_failed", "Read-only file system")], "the new reason")


def test_changes_while_the_disk_fails_do_not_make_more_retries(rig: WriterFixture, times: Times) -> None:
    times(0.001, NEVER)
    rig.store.error = FULL
    for _ in range(50):
        rig.ask()
        gevent.sleep(0.001)
    wait_until(lambda: rig.logged() == [FAILED])
    assert rig.store.begun == 1


def test_a_bug_in_a_save_is_reported_and_the_next_change_is_saved(rig: WriterFixture, times: Times) -> None:
    times(0.001, NEVER)
    rig.store.error = TypeError("a bug")
    rig.ask()
    wait_until(lambda: len(CRASHES) == 2, "the reports of the thread and of the greenlet")
    CRASHES.clear()
    rig.store.error = None
    rig.ask()
    wait_until(lambda: rig.store.saved, "the next save")


def test_explicit_save_skips_the_delay_and_returns_the_error(rig: WriterFixture, times: Times) -> None:
    times(NEVER, NEVER)
    assert rig.writer.save() == ""
    assert rig.store.saved == [1]
    rig.store.error = FULL
    why = f"{rig.store.path}: {FULL.strerror}"
    assert (rig.writer.save(), rig.writer.last_error) == (why, why)
    rig.store.error = None
    assert (rig.writer.save(), rig.writer.last_error) == ("", "")


def test_explicit_saves_during_a_save_share_the_next_one(rig: WriterFixture, times: Times) -> None:
    times(0.001, NEVER)
    rig.store.gate.clear()
    rig.ask()
    wait_until(lambda: rig.store.inside, "the slow save")
    users = [gevent.spawn(rig.writer.save) for _ in range(9)]
    gevent.sleep(0.02)
    assert not any(user.ready() for user in users)
    rig.store.gate.set()
    gevent.joinall(users, timeout=WAIT_TIMEOUT_S)
    assert ([user.value for user in users], rig.store.saved) == ([""] * 9, [1, 2])


# A disk that is slow.


def test_a_slow_save_holds_up_neither_the_hub_nor_more_than_one_thread(
    rig: WriterFixture, times: Times
) -> None:
    times(0.001, NEVER)
    rig.store.gate.clear()
    rig.ask()
    wait_until(lambda: rig.store.inside, "the slow save")
    for _ in range(50):
        rig.ask()
        gevent.sleep(0.002)  # a blocked hub would never return from this, because the gate is closed
    assert (rig.store.begun, rig.taken, rig.store.saved) == (1, 1, [])
    assert gevent.get_hub().threadpool.apply(int) == 0  # such as a name lookup
    rig.store.gate.set()
    wait_until(lambda: rig.store.saved == [1, 2], "the one save of all those changes")
    assert rig.store.most_inside == 1


def test_an_unfinished_save_is_no_success_but_no_failure_either(rig: WriterFixture) -> None:
    rig.store.gate.clear()
    assert rig.writer.save(0.01).endswith("still waiting for the disk after 0.01 s")
    assert (rig.writer.try_save(0.01), rig.writer.last_error, rig.logged()) == ("", "", [])


def test_a_hung_save_fails_until_it_ends_but_skips_no_hook(
    rig: WriterFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "HUNG_S", 0.01)
    rig.store.gate.clear()
    rig.writer.save(0)
    wait_until(rig.logged, "the failure")
    assert rig.logged() == [("snapshot_failed", disk.HUNG)]
    assert rig.writer.try_save(0) == ""
    monkeypatch.undo()
    rig.store.gate.set()
    assert rig.writer.save(WAIT_TIMEOUT_S) == ""
    assert rig.logged()[-1][0] != "snapshot_failed"


def test_stuck_name_lookups_do_not_delay_a_save(rig: WriterFixture) -> None:
    pool = gevent.get_hub().threadpool
    answered = threading.Event()
    try:
        for _ in range(pool.maxsize):
            pool.spawn(answered.wait)
        assert rig.writer.save(WAIT_TIMEOUT_S) == ""
        assert rig.store.saved == [1]
    finally:
        answered.set()


# Closing.


def test_close_saves_once_more_and_releases_the_lock(rig: WriterFixture) -> None:
    rig.ask()
    rig.writer.close(WAIT_TIMEOUT_S)
    rig.writer.close(WAIT_TIMEOUT_S)
    rig.ask()
    rig.ask()
    gevent.sleep(0.02)
    assert rig.store.saved == [1]
    assert rig.store.closed_after == [1]


@pytest.mark.parametrize("error", [None, FULL])
def test_a_close_while_a_save_runs_saves_after_it_and_nothing_comes_later(
    rig: WriterFixture, times: Times, error: OSError | None
) -> None:
    times(0.001, 0.001)
    rig.store.gate.clear()
    rig.store.error = error
    rig.ask()
    wait_until(lambda: rig.store.inside, "the slow save")
    rig.ask()
    closing = gevent.spawn(rig.writer.close, WAIT_TIMEOUT_S)
    gevent.sleep(0.02)
    assert rig.store.closed_after == []
    rig.store.gate.set()
    closing.get(timeout=WAIT_TIMEOUT_S)
    gevent.sleep(0.02)
    assert rig.store.saved == ([] if error else [1, 2])
    assert (rig.store.begun, len(rig.store.closed_after)) == (2, 1)
    assert rig.logged() == ([FAILED] if error else [])


def test_a_close_does_not_wait_for_a_disk_that_hangs_and_keeps_the_lock(rig: WriterFixture) -> None:
    rig.store.gate.clear()
    rig.writer.close(0.1)
    assert rig.logged() == [("snapshot_failed", "timed out after 0.1 s")]
    assert rig.store.closed_after == []
    rig.store.gate.set()
    wait_until(lambda: rig.store.saved == [1], "the write, which comes about after all")


def test_abandon_releases_the_lock_without_saving(rig: WriterFixture) -> None:
    rig.writer.abandon()
    rig.writer.close(WAIT_TIMEOUT_S)
    rig.ask()
    assert (rig.store.saved, rig.store.closed_after) == ([], [0])
