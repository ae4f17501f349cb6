"""Which edits of a command make it another program."""

import os
import shlex

import pytest

from gossip.common.util.same_program import is_same_program


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("sms", "mail", "a.conf"):
        (tmp_path / name).write_text("text\n")
    (tmp_path / "old.lock").touch()
    (tmp_path / "bin").mkdir()
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    for name in ("deploy", "bin/up", "bin/down"):
        (tmp_path / name).write_text("#!/bin/sh\n")
        (tmp_path / name).chmod(0o755)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("sh sms --to 123", "sh sms --to 456"),
        ("env T=old ./sms", "env T=new ./sms"),
        ("timeout 10 curl http://a/x.php", "timeout 20 curl http://b/x.php"),
        ("flock old.lock ./sms", "flock new.lock ./sms"),
        ("sh -c 'cat >a.log'", "sh -c 'cat >b.log'"),
        ("sh sms", "sh ./sms"),
        ("./sms", "./sms --config a.conf"),
        ("./sms --spool /", "./sms --spool ."),
        ("./deploy a.conf", "./deploy mail"),
        ("./deploy -c a.conf", "./deploy -c mail"),
        ("./sms test", "./sms prod"),
        ("sh sms --config a.conf", "sh sms --config mail"),
        ("timeout 60 up a.conf", "timeout 60 up mail"),
        ("sh v1/sms", "sh ./sms"),
        ("./sms old", f"./sms {'x' * 5000}"),
    ],
)
def test_new_arguments_leave_the_program_the_same(before, after):
    assert is_same_program(shlex.split(before), shlex.split(after))
    assert is_same_program(shlex.split(after), shlex.split(before))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("./sms", "./mail"),
        ("sh sms", "sh mail"),
        ("any-launcher --user app old.lock sms 1", "any-launcher --user app old.lock mail 1"),
        ("timeout 60 up", "timeout 60 down"),
        ("env /bin/sh sms", "env /bin/sh mail"),
        ("sh deleted.sh", "sh mail"),
        ("bash --login sms", "bash --login mail"),
    ],
)
def test_another_file_is_another_program(before, after):
    assert not is_same_program(shlex.split(before), shlex.split(after))
    assert not is_same_program(shlex.split(after), shlex.split(before))
