"""Rotation keeps a file's permissions, and nodes that share the file lose no events."""

import errno
import fcntl
import os
import shutil
import struct
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from gossip.core.settings import LogSettings
from gossip.server.log.log_file import LogFile
from tests.unit.server.log.test_destinations import Clock, never

SMALL = LogSettings(rotate_max_bytes=4096)
FULL = b"x" * 4095 + b"\n"
EVENT = b'{"event":"node_stopped"}\n'
STRANGER = 4242  # a user and a group


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Return a log file that the next line rotates."""
    full = tmp_path / "log"
    full.write_bytes(FULL)
    return full


def append_line(path: Path) -> None:
    with closing(LogFile(path, SMALL)) as file:
        assert file.put([b"new\n"], never) == (1, None)


def rotate(path: Path) -> os.stat_result:
    append_line(path)
    assert path.read_bytes() == b"new\n"
    return path.stat()


def read_files(directory: Path) -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in directory.iterdir() if each.name != ".log.rotated"}


@pytest.mark.root
@pytest.mark.parametrize("mode", [0o600, 0o640, 0o666])
@pytest.mark.parametrize("name", ["log", "link"])
def test_mode_owner_and_group_are_kept(path: Path, mode: int, name: str) -> None:
    path.with_name("link").symlink_to(path)
    path.chmod(mode)
    if os.geteuid() == 0:
        os.chown(path, STRANGER, STRANGER)
    old = path.stat()
    new = rotate(path.with_name(name))
    assert (new.st_mode, new.st_uid, new.st_gid) == (old.st_mode, old.st_uid, old.st_gid)


@pytest.mark.root
def test_a_group_that_the_node_cannot_assign_keeps_its_access_and_no_other_gains_any(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if os.geteuid() != 0 or sys.platform != "linux":
        pytest.skip("needs root")
    path.chmod(0o640)
    os.chown(path, 0, STRANGER)
    monkeypatch.setattr(os, "fchown", Mock(side_effect=PermissionError))
    # (tag, rights, id) for user::rw-, group::---, group:STRANGER:r--, mask::r-- and other::---
    entries = [(1, 6, -1), (4, 0, -1), (8, 4, STRANGER), (16, 4, -1), (32, 0, -1)]
    for _ in range(2):
        path.write_bytes(FULL)
        assert rotate(path).st_mode & 0o777 == 0o640
        assert [*struct.iter_unpack("<HHi", os.getxattr(path, "system.posix_acl_access")[4:])] == entries


def test_a_log_of_the_nodes_own_group_is_rotated_without_fchown(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fchown", fchown := Mock())
    rotate(path)
    fchown.assert_not_called()


@pytest.mark.parametrize(("umask", "mode"), [(0, 0o640), (0o022, 0o640), (0o077, 0o600)])
def test_a_new_log_has_at_most_mode_0640_and_an_existing_one_keeps_its_mode(
    path: Path, umask: int, mode: int
) -> None:
    path.chmod(0o604)
    previous = os.umask(umask)
    try:
        append_line(path)
        append_line(path.with_name("new"))
    finally:
        os.umask(previous)
    modes = {each.name: each.stat().st_mode & 0o777 for each in path.parent.iterdir()}
    assert modes == {"new": mode, "log": 0o604, "log.1": 0o604, ".log.rotated": 0o600}


def fill_and_rotate(path: Path, number: int) -> None:
    """Make the line `number` the newest archive, in a process of its own that keeps two."""
    path.write_bytes(b"%d\n" % number + FULL)
    with closing(LogFile(path, LogSettings(rotate_max_bytes=4096, rotate_keep=2))) as file:
        file.put([b"new\n"], never)


def read_archives(path: Path) -> list[bytes]:
    """Return the first line of each archive, newest first."""
    archives = sorted(path.parent.glob("log.*"), key=lambda each: int(each.suffix[1:]))
    return [each.read_bytes().split()[0] for each in archives]


def test_rotation_deletes_only_its_own_archives_and_keeps_the_order(path: Path) -> None:
    for month in (1, 2, 3):
        path.with_name(f"log.{month}").write_text(f"month-{month}\n")
    for number in range(5):
        fill_and_rotate(path, number)
    assert read_archives(path) == [b"4", b"3", b"month-1", b"month-2", b"month-3"]


@pytest.mark.parametrize("rest", [b"", b"\n"], ids=["truncate", "echo"])
@pytest.mark.parametrize("pattern", ["log.1", "log.*"])
@pytest.mark.parametrize("keeps_inode", [True, False])
def test_emptied_archives_neither_start_a_second_series_nor_pile_up(
    path: Path, rest: bytes, pattern: str, keeps_inode: bool
) -> None:
    fill_and_rotate(path, 0)
    fill_and_rotate(path, 1)
    for archive in list(path.parent.glob(pattern)):
        if not keeps_inode:
            archive.rename(path.with_name(f"moved-{archive.name}"))
        archive.write_bytes(rest)
    fill_and_rotate(path, 2)
    fill_and_rotate(path, 3)
    assert read_first_words(path) == {"log.1": b"3", "log.2": b"2"}


def test_an_empty_archive_of_logrotate_keeps_its_number(path: Path) -> None:
    fill_and_rotate(path, 0)
    path.with_name("log.1").rename(path.with_name("log.2"))
    path.with_name("log.1").touch()
    fill_and_rotate(path, 1)
    assert sorted(each.name for each in path.parent.glob("log.*")) == ["log.1", "log.2", "log.gossipd.1"]


def test_a_compressed_archive_of_logrotate_shows_that_it_would_overwrite_the_first_number(path: Path) -> None:
    path.with_name("log.1.gz").write_bytes(b"older")
    for number in range(3):
        fill_and_rotate(path, number)
    assert read_first_words(path) == {"log.1.gz": b"older", "log.gossipd.1": b"2", "log.gossipd.2": b"1"}


def read_first_words(path: Path) -> dict[str, bytes]:
    return {each.name: each.read_bytes().split()[0] for each in path.parent.glob("log.*")}


@pytest.mark.parametrize("make_archive", [os.rename, shutil.copy])
def test_once_logrotate_has_run_its_archives_keep_their_numbers(path: Path, make_archive) -> None:
    fill_and_rotate(path, 0)
    os.rename(f"{path}.1", f"{path}.2")
    make_archive(path, f"{path}.1")
    for number in range(1, 5):
        fill_and_rotate(path, number)
    assert read_first_words(path) == {"log.1": b"new", "log.gossipd.1": b"4", "log.gossipd.2": b"3"}


def test_a_file_that_reuses_the_inode_of_an_own_archive_stays(path: Path) -> None:
    fill_and_rotate(path, 0)
    path.with_name("log.1").write_text("notes\n")
    for number in range(1, 4):
        fill_and_rotate(path, number)
    assert sorted(read_first_words(path).values()) == [b"2", b"3", b"notes"]


def test_archives_expire_after_a_move_to_another_disk(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    for number in range(2):
        fill_and_rotate(tmp_path / "old/log", number)
    shutil.copytree(tmp_path / "old", tmp_path / "new", copy_function=shutil.copy)
    for number in range(2, 4):
        fill_and_rotate(tmp_path / "new/log", number)
    assert read_archives(tmp_path / "new/log") == [b"3", b"2"]


@pytest.mark.parametrize(
    ("number", "start", "size", "is_adopted"),
    [(2, EVENT, 99_000, True), (3, EVENT, 99_000, False), (2, EVENT, 90_000, False), (2, b"", 99_000, False)],
)
def test_without_a_ledger_only_archives_that_were_cut_at_the_size_limit_expire(
    path: Path, number: int, start: bytes, size: int, is_adopted: bool
) -> None:
    old = start.ljust(size, b"x")
    path.with_name("log.1").write_bytes(EVENT.ljust(99_999, b"x"))
    path.with_name(f"log.{number}").write_bytes(old)
    path.write_bytes(25 * FULL)
    with closing(LogFile(path, LogSettings(rotate_max_bytes=100_000, rotate_keep=2))) as file:
        file.put([b"new\n"], never)
    assert (old not in read_files(path.parent).values()) == is_adopted


def test_archives_that_were_made_during_a_rollback_expire(path):
    fill_and_rotate(path, 1)
    for number in (1, 2):
        path.with_name(f"log.{number}").write_bytes(EVENT.ljust(4000, b"x"))
    fill_and_rotate(path, 2)
    assert len(read_archives(path)) == 2


def test_a_log_that_cannot_be_renamed_syncs_once_and_leaves_logrotates_copy_alone(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replace = os.replace

    def replace_unless_mounted(source: Path, target: Path) -> None:
        if source == path:
            raise OSError(errno.EBUSY, "a bind mount")
        replace(source, target)

    monkeypatch.setattr(os, "replace", replace_unless_mounted)
    monkeypatch.setattr(os, "fsync", fsync := Mock())
    with closing(LogFile(path, LogSettings(rotate_max_bytes=4096, rotate_keep=1))) as file:
        for _ in range(3):
            file.put([b"new\n"], never)
        assert fsync.call_count == 1
        shutil.copy(path, f"{path}.1")
        path.write_bytes(b"later\n" + FULL)
        file.put([b"new\n"], never)
    assert read_files(path.parent)["log.1"] == FULL + 3 * b"new\n"


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_an_acl_is_kept(path: Path) -> None:
    # (tag, rights, id) for user::rw-, user:STRANGER:r--, group::---, mask::r-- and other::---
    entries = [(1, 6, -1), (2, 4, STRANGER), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(path, "system.posix_acl_access", acl)
    rotate(path)
    assert os.getxattr(path, "system.posix_acl_access") == acl


@pytest.mark.parametrize(("is_created", "mode"), [(False, 0o660), (True, 0o600)])
def test_logrotate_decides_the_mode_only_if_it_creates_the_file(
    path: Path, is_created: bool, mode: int
) -> None:
    path.chmod(0o660)
    with closing(LogFile(path)) as file:
        path.rename(path.with_name("moved"))
        if is_created:
            path.touch(0o600)
        file.reopen()
        file.put([b"new\n"], never)
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"new\n", mode)


def test_a_truncated_file_is_as_old_as_its_new_first_line(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock(monkeypatch)
    with closing(LogFile(path, LogSettings(rotate_max_age_s=100))) as file:
        clock.now += 100
        os.truncate(path, 0)
        file.put([b"a\n"], never)
        file.put([b"b\n"], never)
    assert read_files(path.parent) == {"log": b"a\nb\n"}


@pytest.mark.parametrize(
    ("module", "step"), [(fcntl, "flock"), (os, "replace"), (os, "open"), (os, "fchmod")]
)
def test_a_second_node_may_write_before_any_step_of_a_rotation(
    path: Path, monkeypatch: pytest.MonkeyPatch, module: object, step: str
) -> None:
    path.chmod(0o660)
    path.with_name("log.1").write_bytes(b"old\n")
    original = getattr(module, step)

    def interrupt(*arguments: object) -> object:
        monkeypatch.setattr(module, step, original)
        assert not path.exists() or path.stat().st_mode & 0o777 == 0o660
        second.put([b"second\n"], never)
        return original(*arguments)

    with closing(LogFile(path, SMALL)) as first, closing(LogFile(path, SMALL)) as second:
        monkeypatch.setattr(module, step, interrupt)
        first.put([b"first\n"], never)
    files = read_files(path.parent)
    assert files.keys() == {"log", "log.1", "log.2"}
    assert files["log.2"] + files["log.1"] + files["log"] == b"old\n" + FULL + b"second\nfirst\n"
    assert path.stat().st_mode & 0o777 == 0o660


def test_a_file_system_without_locks_modes_or_links_rotates(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fcntl, "flock", Mock(side_effect=OSError(errno.ENOLCK, "no locks")))
    monkeypatch.setattr(os, "fchmod", Mock(side_effect=PermissionError))
    monkeypatch.setattr(os, "link", Mock(side_effect=PermissionError))
    append_line(path)
    assert read_files(path.parent) == {"log": b"new\n", "log.1": FULL}


def test_a_link_to_an_inherited_descriptor_is_not_rotated(path: Path) -> None:
    link = path.with_name("link")
    with path.open("ab") as inherited:
        link.symlink_to(f"/dev/fd/{inherited.fileno()}")
        append_line(link)
        link.unlink()
    assert read_files(path.parent) == {"log": FULL + b"new\n"}
