"""The spool returns complete lines in order, however the writing process ended, and is bounded in size."""

import errno
import os
import resource
import shutil
from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossip.server.log.daemon_events import SpoolDamaged
from gossip.server.log.router import LogOpenError
from gossip.server.log.ship.spool import (
    SinkOffset,
    Spool,
    SpoolPosition,
    load_offset,
    remove_stale_offsets,
    save_offset,
    segment_name,
)
from tests.support.log.spool import BEGIN, LINE, MIB, never, numbered_lines, read_all


@pytest.fixture
def spool(tmp_path: Path) -> Iterator[Spool]:
    one = Spool(tmp_path, MIB)
    yield one
    one.close()
    one.release()


def reopen(spool: Spool) -> Spool:
    """Reopen the spool's directory, as the next process would."""
    spool.close()
    spool.release()
    return Spool(spool.directory, MIB)


def test_what_was_written_is_read_in_order(spool: Spool) -> None:
    assert spool.put(numbered_lines(0, 3000), never) == (3000, None)
    assert spool.end == SpoolPosition(3000 * 63, 3000)
    assert spool.put(numbered_lines(3000, 3010), never) == (10, None)
    assert len(spool.segment_starts) == 2  # the first was complete
    assert read_all(spool) == list(range(3010))
    assert read_all(spool, SpoolPosition(63 * 2999, 2999)) == list(range(2999, 3010))


def test_files_of_other_names_are_left_alone(spool: Spool) -> None:
    spool.put(numbered_lines(0, 10), never)
    for name in ("events-1-2.jsonl", "notes"):
        (spool.directory / name).write_text("x")
    spool = reopen(spool)
    assert read_all(spool) == list(range(10))
    assert (spool.directory / "notes").exists()
    spool.close()
    spool.release()


def test_only_this_user_can_read_it(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        spool = Spool(tmp_path / "data" / "spool", MIB)
        spool.put(numbered_lines(0, 1), never)
        spool.close()
        spool.release()
    finally:
        os.umask(before)
    assert all(path.stat().st_mode & 0o077 == 0 for path in (tmp_path / "data").rglob("*"))
    assert (tmp_path / "data").stat().st_mode & 0o077 == 0


def test_a_line_longer_than_a_read_comes_whole_and_alone(spool: Spool) -> None:
    spool.put([b"x" * 5000 + b"\n", b"y\n"], never)
    assert spool.read(BEGIN, 1, 1000) == (SpoolPosition(0, 0), [b"x" * 5000 + b"\n"])
    assert spool.read(SpoolPosition(5001, 1), 10, 1000) == (SpoolPosition(5001, 1), [b"y\n"])


@given(cut=st.integers(0, 10 * 63))
@settings(max_examples=25)
def test_after_a_crash_at_any_byte_the_spool_resumes_after_the_last_complete_line(
    cut: int, tmp_path_factory: pytest.TempPathFactory
) -> None:
    spool = Spool(tmp_path_factory.mktemp("spool"), MIB)
    spool.put(numbered_lines(0, 10), never)
    os.truncate(spool.directory / segment_name(spool.segment_starts[-1]), cut)
    spool = reopen(spool)
    whole = cut // 63
    assert spool.end == SpoolPosition(63 * whole, whole)
    spool.put(numbered_lines(whole, 20), never)
    assert read_all(spool) == list(range(20))
    spool.close()
    spool.release()


def test_a_partial_line_from_a_full_disk_is_overwritten_and_never_read(spool: Spool) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (5000, limits[1]))
    try:
        cut, still = spool.put(numbered_lines(0, 100), never), spool.put(numbered_lines(100, 101), never)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert [(taken, error and error.errno) for taken, error in (cut, still)] == [
        (79, errno.EFBIG),
        (0, errno.EFBIG),
    ]
    assert spool.end == SpoolPosition(79 * 63, 79) and read_all(spool) == list(range(79))
    assert spool.put([b"7\n"], never) == (1, None)  # shorter than the half line
    spool = reopen(spool)
    assert spool.put(numbered_lines(100, 110), never) == (10, None)
    assert read_all(spool) == [*range(79), 7, *range(100, 110)]
    spool.close()
    spool.release()


def test_segments_that_all_readers_have_passed_are_deleted(spool: Spool) -> None:
    spool.readers = lambda: [SpoolPosition(400_000, 6349), SpoolPosition(130_000, 2063)]
    for start in range(0, 6000, 1000):
        spool.put(numbered_lines(start, start + 1000), never)
    names = {path.name for path in spool.directory.glob("events-*")}
    assert names == {segment_name(base) for base in spool.segment_starts}
    assert [base.byte for base in spool.segment_starts] == [126_000, 252_000]


def test_a_full_disk_frees_segments_that_all_readers_have_read(spool: Spool) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (5000, limits[1]))
    try:
        taken, _ = spool.put(numbered_lines(0, 100), never)
        spool.readers = lambda: [spool.end]
        then = spool.put(numbered_lines(79, 100), never)  # as a new file it has room again
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert (taken, then, spool.end) == (79, (21, None), SpoolPosition(100 * 63, 100))
    assert (
        spool.segment_starts == (SpoolPosition(79 * 63, 79),)
        and len(list(spool.directory.glob("events-*"))) == 1
    )
    assert read_all(spool, spool.segment_starts[0]) == list(range(79, 100))


def test_a_full_spool_drops_the_oldest_segments_only(spool: Spool) -> None:
    for start in range(0, 30_000, 500):
        spool.put(numbered_lines(start, start + 500), never)
    held = sum(path.stat().st_size for path in spool.directory.glob("events-*"))
    assert MIB - 2 * 65_536 < held <= MIB + 500 * 63
    begins, (first,) = spool.read(SpoolPosition(0, 0), 1, 1000)
    assert begins == spool.segment_starts[0] and int(first) == begins.line > 0
    assert read_all(spool, begins) == list(range(begins.line, 30_000))


def test_new_lines_never_reuse_shipped_positions(spool: Spool) -> None:
    spool.put(numbered_lines(0, 10), never)
    save_offset(
        spool.directory / "a.offset", SinkOffset("a", 50 * 63, 50)
    )  # a power cut took the lines after 10
    spool = reopen(spool)
    assert spool.end == SpoolPosition(50 * 63, 50)
    spool.put(numbered_lines(50, 60), never)
    assert read_all(spool, SpoolPosition(50 * 63, 50)) == list(range(50, 60))
    assert read_all(spool) == [*range(10), *range(50, 60)]
    spool.close()
    spool.release()


def test_a_removed_segment_is_skipped(spool: Spool) -> None:
    spool.put(numbered_lines(0, 2000), never)
    spool.put(numbered_lines(2000, 2010), never)
    (spool.directory / segment_name(spool.segment_starts[0])).unlink()
    assert spool.read(SpoolPosition(0, 0), 1, 100) == (spool.segment_starts[1], [LINE % 2000])


@pytest.mark.parametrize(
    "damaged",
    [b'{"sink":"\xff"}', b'{"sink":"a","byte":1%018d,"line":0}' % 0],  # no segment can have that name
)
def test_a_damaged_offset_does_not_prevent_the_start(damaged: bytes, spool: Spool) -> None:
    spool.put(numbered_lines(0, 10), never)
    (spool.directory / "a.offset").write_bytes(damaged)
    second = reopen(spool)
    second.put(numbered_lines(10, 20), never)
    third = reopen(second)
    assert read_all(third) == list(range(20))
    third.close()
    third.release()


def test_a_spool_of_a_newer_format_is_not_opened(tmp_path: Path) -> None:
    (tmp_path / "a.offset").write_bytes(b'{"sink":"a","version":2}')
    with pytest.raises(LogOpenError, match="has format version 2, but this release reads only 1"):
        Spool(tmp_path, 1 << 20)
    assert [path.name for path in tmp_path.iterdir()] == ["a.offset"]


def test_a_key_that_a_later_release_adds_to_an_offset_is_skipped(tmp_path: Path) -> None:
    (tmp_path / "a.offset").write_bytes(b'{"sink":"a","byte":7,"line":1,"retried":2}')
    assert load_offset(tmp_path / "a.offset") == SinkOffset("a", 7, 1)


def test_a_damaged_offset_is_none(tmp_path: Path) -> None:
    path = tmp_path / "a.offset"
    assert load_offset(path) is None
    path.write_bytes(b'{"sink":"a","byte":1')
    assert load_offset(path) is None
    save_offset(path, SinkOffset("a", 7, 1, 2, 3))
    assert load_offset(path) == SinkOffset("a", 7, 1, dropped=2, refused=3)
    remove_stale_offsets(tmp_path, ["b"])
    assert not path.exists()


def test_a_directory_is_locked_by_one_process(spool: Spool) -> None:
    with pytest.raises(LogOpenError, match="another process ships from it; stop that process"):
        Spool(spool.directory, MIB)


def test_a_start_may_wait_for_a_process_that_is_stopping(spool: Spool) -> None:
    gevent.spawn(spool.release)
    successor = Spool(spool.directory, MIB, lock_wait_s=60)
    assert successor.put(numbered_lines(0, 1), never) == (1, None)
    successor.close()
    successor.release()


def test_an_unusable_directory_is_a_one_line_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(LogOpenError, match=r"cannot be used .* is not a directory"):
        Spool(tmp_path / "file", MIB)
    with pytest.raises(LogOpenError, match="cannot be used"):
        Spool("~nobody-of-this-name/x", MIB)


def test_an_unreadable_directory_is_unlocked_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: Path) -> list[str]:
        raise PermissionError(errno.EACCES, "Permission denied")

    with monkeypatch.context() as patched, pytest.raises(LogOpenError, match=r"used \(Permission denied\)"):
        patched.setattr(os, "listdir", refuse)
        Spool(tmp_path, MIB)
    Spool(tmp_path, MIB).release()


def spoil(path: Path) -> None:
    """Replace a file with a directory."""
    path.unlink()
    path.mkdir()


def test_an_unusable_last_segment_is_quarantined(spool: Spool) -> None:
    spool.put(numbered_lines(0, 2000), never)
    spool.put(numbered_lines(2000, 2010), never)
    save_offset(spool.directory / "a.offset", SinkOffset("a", 63 * 2005, 2005))
    path = spool.directory / segment_name(spool.segment_starts[-1])
    spoil(path)
    second = reopen(spool)
    assert [*second.damaged] == [
        SpoolDamaged(str(path), str(path.with_suffix(".damaged-1")), "Is a directory")
    ]
    second.put(numbered_lines(3000, 3010), never)
    assert read_all(second) == [*range(2000), *range(3000, 3010)]
    assert second.end.line == 2015, "no number is given twice"
    third = reopen(second)
    assert read_all(third) == [*range(2000), *range(3000, 3010)]
    third.close()
    third.release()


def test_removing_the_current_segment_loses_no_later_line(spool: Spool) -> None:
    spool.put(numbered_lines(0, 10), never)
    spoil(spool.directory / segment_name(spool.segment_starts[-1]))
    assert read_all(spool) == []
    spool.put(numbered_lines(10, 20), never)
    (spool.directory / segment_name(spool.segment_starts[-1])).unlink()
    spool.put(numbered_lines(20, 30), never)
    assert read_all(spool) == [*range(20, 30)]


def test_a_read_that_fails_for_another_reason_is_no_damage(spool: Spool) -> None:
    spool.put(numbered_lines(0, 10), never)
    with pytest.raises(OSError, match="open files"):
        spool.quarantine(spool.directory / segment_name(BEGIN), OSError(errno.EMFILE, "Too many open files"))
    assert read_all(spool) == [*range(10)]


def test_an_offset_that_cannot_be_saved_is_removed(tmp_path: Path) -> None:
    path, limits = tmp_path / "a.offset", resource.getrlimit(resource.RLIMIT_FSIZE)
    save_offset(path, SinkOffset("a", 7, 1))
    size = path.stat().st_size
    save_offset(path, SinkOffset("a", 10**18 - 1, 10**15 - 1, 10**9, 10**9))
    assert path.stat().st_size == size, "it needs no more room than the first one"
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, limits[1]))
    try:
        with pytest.raises(OSError, match="No space left"):
            save_offset(path, SinkOffset("a", 8, 2))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not path.exists()


def test_a_removed_directory_is_created_and_locked_again(spool: Spool) -> None:
    spool.put(numbered_lines(0, 2), never)
    shutil.rmtree(spool.directory)
    assert spool.put(numbered_lines(2, 4), never) == (2, None)
    assert read_all(spool) == [2, 3]
    with pytest.raises(LogOpenError, match="another process"):
        Spool(spool.directory, MIB)


def test_writes_fail_while_a_file_or_another_process_has_the_directorys_place(spool: Spool) -> None:
    spool.put(numbered_lines(0, 1), never)
    shutil.rmtree(spool.directory)
    spool.directory.touch()
    assert "not a directory" in str(spool.put(numbered_lines(1, 2), never)[1])
    assert read_all(spool) == []
    spool.directory.unlink()
    other = Spool(spool.directory, MIB)
    assert "another process" in str(spool.put(numbered_lines(2, 3), never)[1])
    other.close()
    other.release()
    assert spool.put(numbered_lines(3, 4), never) == (1, None)
    assert read_all(spool) == [3]


def test_only_a_real_offset_file_is_removed_as_stale(tmp_path: Path) -> None:
    save_offset(tmp_path / "former.offset", SinkOffset("tcp://former:1", 0, 0))
    (tmp_path / "syslog.offset").write_text("1234\n5678\n")  # as logtail writes it
    remove_stale_offsets(tmp_path, [])
    assert [path.name for path in tmp_path.iterdir()] == ["syslog.offset"]
