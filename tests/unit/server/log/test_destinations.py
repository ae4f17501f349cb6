"""Log files rotate by size and age, and reopen on request, without losing or splitting a line."""

import json
import os
import resource
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from gossip.core.events import SettingChanged
from gossip.core.settings import LogSettings
from gossip.features.shell.local import PromptLogSink
from gossip.server.log.log_file import LogFile
from gossip.server.log.logger import EventLog
from gossip.server.log.router import LogOpenError, open_log_router
from gossip.server.log.writer import LogWriter
from tests.support.log.collectors import event_numbers, with_sinks
from tests.support.polling import wait_until

LINE = b'{"ts":"2026-11-23T00:00:00.000000Z","event":"setting_changed","value":%4d}\n'
BORN = 1_795_392_000.0  # the ts of LINE
SIZE = len(LINE % 0)


def never() -> bool:
    return False


def lines(start: int, stop: int) -> list[bytes]:
    return [LINE % number for number in range(start, stop)]


class Clock:
    """Replaces the clock of log files until the end of the test."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = BORN
        monkeypatch.setattr("gossip.server.log.log_file.time", self)

    def time(self) -> float:
        return self.now


def test_rotates_by_size_and_keeps_the_configured_number_of_files(tmp_path: Path) -> None:
    path = tmp_path / "log"
    file = LogFile(str(path), LogSettings(rotate_max_bytes=4096, rotate_keep=2))
    per_file = 4096 // SIZE
    assert file.put(lines(0, 5 * per_file), never)[0] == 5 * per_file
    file.close()
    assert sorted(one.name for one in tmp_path.glob("log*")) == ["log", "log.1", "log.2"]
    found = [event_numbers((tmp_path / name).read_bytes().splitlines()) for name in ("log.2", "log.1", "log")]
    assert [len(part) for part in found] == [per_file] * 3
    assert [number for part in found for number in part] == list(range(2 * per_file, 5 * per_file))


def test_a_line_above_the_size_limit_gets_its_own_file(tmp_path: Path) -> None:
    file = LogFile(str(tmp_path / "log"), LogSettings(rotate_max_bytes=4096))
    file.put([b"a\n", b"x" * 9000 + b"\n", b"b\n"], never)
    file.close()
    sizes = [(tmp_path / name).stat().st_size for name in ("log.2", "log.1", "log")]
    assert sizes == [2, 9001, 2]


def test_rotates_by_age_across_restarts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock, settings = Clock(monkeypatch), LogSettings(rotate_max_age_s=100)
    path = tmp_path / "log"
    first = LogFile(str(path), settings)
    first.put(lines(0, 2), never)
    first.close()
    clock.now += 99
    second = LogFile(str(path), settings)
    second.put(lines(2, 3), never)
    assert not (tmp_path / "log.1").exists()
    clock.now += 1
    second.put(lines(3, 4), never)
    second.close()
    assert event_numbers((tmp_path / "log.1").read_bytes().splitlines()) == [0, 1, 2]
    assert event_numbers(path.read_bytes().splitlines()) == [3]


def test_setting_the_clock_back_does_not_postpone_rotation_for_years(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock(monkeypatch)
    file = LogFile(str(tmp_path / "log"), LogSettings(rotate_max_age_s=100))
    file.put(lines(0, 1), never)
    for passed in (-1e9, 99):
        clock.now += passed
        file.put(lines(1, 2), never)
        assert not (tmp_path / "log.1").exists()
    clock.now += 1
    file.put(lines(2, 3), never)
    file.close()
    assert (tmp_path / "log.1").exists()


def test_without_an_age_limit_rotates_by_size_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock(monkeypatch)
    file = LogFile(str(tmp_path / "log"), LogSettings())
    file.put(lines(0, 1), never)
    clock.now += 1e9
    file.put(lines(1, 2), never)
    file.close()
    assert not (tmp_path / "log.1").exists()


@pytest.mark.parametrize("is_sink", [True, False])
def test_reopens_after_external_rotation(tmp_path: Path, is_sink: bool) -> None:
    path = tmp_path / "log"
    settings = with_sinks(f"file:{path}") if is_sink else with_sinks(file=str(path))
    outlet = open_log_router(settings, no_shell=True, at_terminal=False, above_prompt=None)
    assert outlet is not None
    log = EventLog(outlet, "info").bind("n")
    log.emit(SettingChanged("number", "", 0))
    wait_until(lambda: event_numbers(path.read_bytes().splitlines()) == [0])
    moved = path.rename(tmp_path / "moved")
    log.emit(SettingChanged("number", "", 1))
    wait_until(lambda: path.exists() and event_numbers(path.read_bytes().splitlines()) == [1])
    outlet.reopen()
    log.emit(SettingChanged("number", "", 2))
    outlet.close(5)
    assert event_numbers(moved.read_bytes().splitlines()) == [0]
    assert event_numbers(path.read_bytes().splitlines()) == [1, 2]


@pytest.mark.parametrize("removed", ["a/b/log", "a/b", "a"])
def test_a_deleted_file_or_directory_is_created_again(tmp_path: Path, removed: str) -> None:
    path = tmp_path / "a" / "b" / "log"
    path.parent.mkdir(0o700, parents=True)
    file = LogFile(path)
    (os.remove if removed.endswith("log") else shutil.rmtree)(tmp_path / removed)
    assert file.put(lines(0, 1), never) == (1, None)
    file.close()
    assert path.read_bytes() == LINE % 0
    assert path.parent.stat().st_mode & 0o777 == 0o700


def test_a_moved_file_serves_until_its_successor_can_be_opened(tmp_path: Path) -> None:
    path = tmp_path / "log"
    file = LogFile(path)
    moved = path.rename(tmp_path / "moved")
    path.mkdir()
    assert file.put(lines(0, 1), never) == (1, None)
    path.rmdir()
    assert file.put(lines(1, 2), never) == (1, None)
    file.close()
    assert (moved.read_bytes(), path.read_bytes()) == (LINE % 0, LINE % 1)


def test_a_failed_rename_or_open_only_drops_events(tmp_path: Path) -> None:
    folder = tmp_path / "gone"
    folder.mkdir()
    file = LogFile(str(folder / "log"), LogSettings(rotate_max_bytes=4096))
    writer = LogWriter(file, 1000)
    for line in lines(0, 10):
        writer.write(line)
    wait_until(lambda: len(event_numbers((folder / "log").read_bytes().splitlines())) == 10)
    (folder / "log").unlink()
    folder.rmdir()
    folder.touch()  # in the way of a new directory
    writer.write(LINE % 10)
    writer.close(5)
    assert writer.dropped == 1 and writer.greenlet.successful()


def test_a_file_that_may_not_be_moved_grows_and_no_event_is_lost(tmp_path: Path) -> None:
    path = tmp_path / "log"
    in_the_way = tmp_path / ".log.rotated" / "x"  # a file cannot replace a directory
    in_the_way.parent.mkdir()
    in_the_way.touch()
    file = LogFile(str(path), LogSettings(rotate_max_bytes=4096, rotate_keep=1))
    assert [file.put(lines(start, start + 100), never)[0] for start in (0, 100)] == [100, 100]
    assert event_numbers(path.read_bytes().splitlines()) == list(range(200))
    in_the_way.unlink()
    in_the_way.parent.rmdir()
    file.put(lines(200, 201), never)
    file.close()
    assert event_numbers((tmp_path / "log.1").read_bytes().splitlines()) == list(range(200))
    assert event_numbers(path.read_bytes().splitlines()) == [200]


def test_an_unopenable_path_is_a_one_line_error(tmp_path: Path) -> None:
    for path in (tmp_path, tmp_path / "no" / "log"):
        with pytest.raises(LogOpenError, match=f'log.sinks: "file:{path}": cannot be opened'):
            open_log_router(with_sinks(f"file:{path}"), no_shell=True, at_terminal=False, above_prompt=None)


def test_a_local_sink_and_the_log_file_each_get_every_line(tmp_path: Path) -> None:
    a, b = tmp_path / "a", tmp_path / "b"
    settings = with_sinks(f"file:{a}", file=str(b))
    outlet = open_log_router(settings, no_shell=True, at_terminal=False, above_prompt=None)
    assert outlet is not None
    EventLog(outlet, "info").bind("n").emit(SettingChanged("number", "", 7))
    outlet.close(5)
    assert a.read_bytes() == b.read_bytes() and json.loads(a.read_bytes())["value"] == 7
    assert outlet.shipper_views() == [] and outlet.dropped == 0


def test_a_pipe_is_written_to_and_never_rotated(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    file = LogFile(str(path), LogSettings(rotate_max_bytes=4096))
    assert file.put(lines(0, 100), never)[0] == 100
    assert os.read(reader, 100 * SIZE) == b"".join(lines(0, 100))
    file.close()
    os.close(reader)
    assert list(tmp_path.iterdir()) == [path]


@contextmanager
def no_descriptor_free() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_rotations_that_run_out_of_descriptors_lose_no_event_and_no_old_file(tmp_path: Path) -> None:
    path = tmp_path / "log"
    for number in (1, 2):
        (tmp_path / f"log.{number}").write_text(f"{number}\n")
    file = LogFile(str(path), LogSettings(rotate_max_bytes=4096, rotate_keep=3))
    file.put(lines(0, 4096 // SIZE), never)
    with no_descriptor_free():
        for line in lines(90, 95):
            assert file.put([line], never) == (1, None)
    file.put(lines(100, 101), never)
    file.close()
    kept = {name: (tmp_path / name).read_bytes() for name in ("log", "log.1", "log.2", "log.3")}
    assert kept == {
        "log": LINE % 100,
        "log.1": b"".join(lines(0, 4096 // SIZE) + lines(90, 95)),
        "log.2": b"1\n",
        "log.3": b"2\n",
    }


def test_a_failed_reopen_is_retried(tmp_path: Path) -> None:
    path = tmp_path / "log"
    file = LogFile(str(path), LogSettings())
    path.rename(tmp_path / "moved")
    file.reopen()
    with no_descriptor_free():
        assert file.put(lines(0, 1), never)[1] is not None
    file.put(lines(1, 2), never)
    file.close()
    assert path.read_bytes() == LINE % 1 and not (tmp_path / "moved").read_bytes()


def test_a_symlink_stays_and_its_target_rotates(tmp_path: Path) -> None:
    path, there = tmp_path / "log", tmp_path / "disk" / "log"
    there.parent.mkdir()
    path.symlink_to(there)
    file = LogFile(str(path), LogSettings(rotate_max_bytes=4096))
    file.put(lines(0, 100), never)
    file.close()
    assert path.is_symlink() and sorted(each.name for each in tmp_path.iterdir()) == ["disk", "log"]
    assert (tmp_path / "disk" / "log.1").exists()


def test_a_file_whose_first_line_is_damaged_is_written_to(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_bytes(b'{"ts":"\xff\xfe"}\n')
    file = LogFile(str(path), LogSettings())
    assert file.put(lines(0, 1), never)[0] == 1
    file.close()


def test_a_terminal_destination_is_written_above_the_prompt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    above = PromptLogSink()
    shown: list[str] = []
    above.attach(shown.append)
    with (tmp_path / "terminal").open("w") as terminal:
        monkeypatch.setattr("sys.stdout", terminal)
        settings = with_sinks(f"file:{terminal.name}", f"file:{tmp_path / 'log'}")
        outlet = open_log_router(settings, no_shell=False, at_terminal=True, above_prompt=above)
    assert outlet is not None
    outlet.write(LINE % 0)
    outlet.close(5.0)
    assert shown == [(LINE % 0).decode().rstrip()]
    assert ((tmp_path / "log").read_bytes(), (tmp_path / "terminal").read_bytes()) == (LINE % 0, b"")
