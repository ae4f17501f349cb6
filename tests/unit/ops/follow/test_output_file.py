"""`follow` writes where its path leads now, and keeps who may read and write the file."""

import errno
import os
import re
import struct
import time

import pytest

from gossip.ops.follow.output_file import Permissions, read_permissions, write_file
from gossip.ops.follow.templates import Template
from gossip.ops.follow.validation import RejectedError, Validator
from tests.support.follow_bench import THREE, TWO, Bench, look
from tests.support.rows import decode_view

ACCESS_ACL = "system.posix_acl_access"
DEFAULT_ACL = "system.posix_acl_default"
# user::rw-, user:1234:rw-, group::---, mask::rw-, other::---
ENTRIES = [(0x01, 6, -1), (0x02, 6, 1234), (0x04, 0, -1), (0x10, 6, -1), (0x20, 0, -1)]
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in ENTRIES)


def point(link, target):
    link.unlink(missing_ok=True)
    link.symlink_to(target)


@pytest.fixture
def current(tmp_path):
    """A link to the first of the releases `1` and `2`."""
    for release in "12":
        (tmp_path / release).mkdir()
    point(tmp_path / "current", "1")
    return tmp_path / "current"


@pytest.mark.parametrize("options", [(), ("--validate", "true")])
def test_a_new_release_gets_the_file_and_the_old_one_stays_as_it_is(tmp_path, current, options):
    bench = Bench(tmp_path, "--output", f"{current}/out", *options)
    bench.show(look(TWO))
    point(current, "2")
    bench.show(look(TWO), look(THREE))
    assert [(tmp_path / release / "out").read_text() for release in "12"] == ["5001,5002", "5001,5003"]
    assert bench.count() == 3
    assert {*bench.reports[-1]["paths"]} == {f"{current}/out", f"{tmp_path}/2/out"}


def test_a_link_that_moves_during_the_validation_is_followed_before_the_command(tmp_path, current):
    options = ["--validate", f"ln -sfn 2 {current}", "--exec", f"cp {current}/out {tmp_path}/out"]
    assert Bench(tmp_path, "--output", f"{current}/out", *options).show(look(TWO)) == ["5001,5002"]


def test_a_command_that_is_owed_moves_with_the_link(tmp_path, current):
    bench = Bench(tmp_path, "--output", f"{current}/out", "--exec", "false")
    bench.show(look(TWO))
    (tmp_path / "2" / "out").write_text("5001,5002")
    point(current, "2")
    bench.show(look(TWO))
    assert os.listdir(tmp_path / "1") == ["out"]
    assert (current / ".out.pending").read_text() == "# --exec exited with status 1\n"


def test_a_link_in_the_place_of_the_file_stays_and_must_lead_to_a_file(tmp_path):
    bench = Bench(tmp_path)
    bench.show(look(TWO))
    point(bench.path, "other")
    assert bench.show(look(THREE)) == ["5001,5003"] and bench.path.is_symlink()
    (tmp_path / "directory").mkdir()
    point(bench.path, "directory")
    bench.show(look(TWO))
    assert bench.reports[-1]["problem"].startswith("is not a regular file")


def test_the_template_of_a_new_release_is_used_although_it_has_the_same_time(tmp_path, current):
    for release in "12":
        (tmp_path / release / "t.j2").write_text(release)
        os.utime(tmp_path / release / "t.j2", (1, 1))
    template = Template(f"{current}/t.j2", {})
    view = decode_view(look()["picture"])
    assert template.render(view, [], "") == "1"
    point(current, "2")
    assert template.render(view, [], "") == "2"


@pytest.fixture
def path(tmp_path):
    """A file with an ACL and a further extended attribute."""
    path = tmp_path / "out"
    path.write_text("before")
    try:
        os.setxattr(path, ACCESS_ACL, ACL)
        os.setxattr(path, "user.origin", b"ansible")
    except AttributeError:
        pytest.skip("only Linux has extended attributes")
    except OSError:
        pytest.skip("the kernel cannot store extended attributes in this file system")
    return path


@pytest.mark.parametrize("has_acl", [True, False])
@pytest.mark.parametrize("has_default_acl", [True, False])
def test_a_file_neither_loses_nor_inherits_an_acl(path, has_acl, has_default_acl):
    if not has_acl:
        os.removexattr(path, ACCESS_ACL)
    if has_default_acl:
        os.setxattr(path.parent, DEFAULT_ACL, ACL)
    before = read_permissions(path)
    inode = path.stat().st_ino
    write_file(path, b"after")
    assert read_permissions(path) == before and (ACCESS_ACL in before.attributes) is has_acl
    assert path.read_text() == "after" and path.stat().st_ino != inode


@pytest.mark.parametrize(("call", "error"), [("chown", errno.EINVAL), ("setxattr", errno.EPERM)])
def test_a_file_whose_permissions_cannot_be_copied_is_written_in_place(path, monkeypatch, call, error):
    def refuse(fd, *_):
        assert os.stat(fd).st_mode & 0o077 == 0
        raise OSError(error, "refused")

    before = read_permissions(path)
    monkeypatch.setattr(os, call, refuse)
    write_file(path, b"after")
    assert (path.read_text(), read_permissions(path)) == ("after", before)
    assert os.listdir(path.parent) == ["out"]


def test_an_unproven_file_keeps_its_permissions_when_it_is_tested_for_being_at_fault(tmp_path):
    path = tmp_path / "out"
    for previous in (None, b"first"):
        with pytest.raises(RejectedError, match="stays"):
            Validator(["false"], path).write(b"first", previous)
        if previous is None:
            path.chmod(0o604)
    assert path.stat().st_mode & 0o777 == 0o604


@pytest.mark.parametrize("options", [(), ("--validate", "true")])
def test_a_new_releases_file_gets_the_permissions_of_the_deleted_old_one(tmp_path, current, options):
    old = tmp_path / "1" / "out"
    old.touch()
    old.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(old, 0, 33)
    permissions = read_permissions(old)
    bench = Bench(tmp_path, "--output", f"{current}/out", *options)
    bench.show(look(TWO))
    point(current, "2")
    old.unlink()
    bench.show(look(TWO))
    assert read_permissions(tmp_path / "2" / "out") == permissions


def test_a_retry_waits_for_the_new_releases_file(tmp_path, current, monkeypatch):
    command = f"sh -c 'cat {current}/out >>{tmp_path}/seen 2>&1; false'"
    bench = Bench(tmp_path, "--output", f"{current}/out", "--exec", command)
    bench.show(look(TWO))
    point(current, "2")
    monkeypatch.setattr("gossip.ops.follow.exec_command.monotonic", lambda: time.monotonic() + 3600)
    bench.show(look(THREE))
    assert set(re.split("(?=5001)", (tmp_path / "seen").read_text())) == {"", "5001,5002", "5001,5003"}


@pytest.fixture
def foreign_gid(monkeypatch):
    """A group that this user cannot assign, as without root."""
    gid = 54321

    def chown(fd, uid, new_gid):
        if new_gid == gid:
            raise OSError(errno.EPERM, "refused")

    monkeypatch.setattr(os, "chown", chown)
    return gid


@pytest.mark.parametrize(("before", "after"), [(0o640, 0o600), (0o664, 0o644), (0o644, 0o644)])
def test_the_default_group_does_not_get_the_rights_of_a_lost_one(tmp_path, foreign_gid, capfd, before, after):
    path = tmp_path / "out"
    write_file(path, b"new", Permissions(os.geteuid(), foreign_gid, before, {}))
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("new", after)
    assert ("without its former group" in capfd.readouterr().err) is (before != after)


def test_a_new_file_that_loses_its_owner_is_reported(tmp_path, monkeypatch, capfd):
    def chown(fd, uid, gid):
        if uid not in (-1, os.geteuid()):
            raise PermissionError

    monkeypatch.setattr(os, "chown", chown)
    write_file(tmp_path / "out", b"new", Permissions(os.geteuid() + 1, os.getegid(), 0o660, {}))
    assert "without its former owner" in capfd.readouterr().err


def test_the_users_in_an_acl_keep_their_rights_when_the_group_is_lost(path, foreign_gid):
    readable_by_group = ACL.replace(struct.pack("<HHi", 0x04, 0, -1), struct.pack("<HHi", 0x04, 4, -1))
    os.setxattr(path, ACCESS_ACL, readable_by_group)
    permissions = read_permissions(path)._replace(gid=foreign_gid)
    path.unlink()
    write_file(path, b"new", permissions)
    assert os.getxattr(path, ACCESS_ACL) == ACL
