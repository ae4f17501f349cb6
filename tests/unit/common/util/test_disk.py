"""The limit on calls to a file system."""

import os
import subprocess
import threading
from pathlib import Path

import gevent
import pytest

from gossip.common.util import disk
from gossip.common.util.disk import DiskHungError, call_disk, limit_disk_waits
from gossip.common.util.text_file import UnreadableError, awaiting_pipes, read_text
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


def test_a_slow_pipe_is_awaited_only_on_request_and_a_hung_file_never(tmp_path, monkeypatch):
    monkeypatch.setattr(disk, "HUNG_S", 0.01)
    for name in ("awaited", "limited"):
        os.mkfifo(tmp_path / name)
    script = "exec 3>awaited; sleep 0.5; echo secret >&3"
    with limit_disk_waits(), subprocess.Popen(["sh", "-c", script], cwd=tmp_path), awaiting_pipes():
        assert read_text(tmp_path / "awaited", 100) == "secret\n"
        answered = threading.Event()
        with monkeypatch.context() as patch, pytest.raises(UnreadableError, match=disk.HUNG):
            patch.setattr(os.path, "isfile", lambda _: answered.wait())
            read_text(tmp_path / "on a hung disk", 100)
        answered.set()
    with limit_disk_waits(), pytest.raises(UnreadableError, match=disk.HUNG):
        read_text(tmp_path / "limited", 100)
    (tmp_path / "limited").write_text("")
    wait_until(lambda: not disk._running, "the end of the calls")
