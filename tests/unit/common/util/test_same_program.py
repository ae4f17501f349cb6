"""Which edits of a command make it another program."""

import shlex

import pytest

from gossip.common.util.same_program import is_same_program


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("sh sms.sh --to 123", "sh sms.sh --to 456"),
        ("env T=old ./sms", "env T=new ./sms"),
        ("flock old.lock ./sms.sh", "flock new.lock ./sms.sh"),
        ("sh -c 'cat >a.log'", "sh -c 'cat >b.log'"),
        ("sh v1/sms.sh", "sh v2/sms.sh"),
        ("./sms -c old.yml", "./sms -c new.yml"),
        ("./sms test", "./sms prod"),
        ("python3 sms.py --config old.yml", "python3 sms.py --config new.yml"),
        ("timeout 60 sms.sh a.log", "timeout 60 sms.sh b.log"),
    ],
)
def test_new_arguments_leave_the_program_the_same(before, after):
    assert is_same_program(shlex.split(before), shlex.split(after))


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("./sms", "./mail"),
        ("sh sms.sh", "sh mail.sh"),
        ("bash --login sms.sh", "bash --login mail.sh"),
        ("flock lock.pid sms.sh", "flock lock.pid mail.sh"),
        ("timeout 60 /sbin/up", "timeout 60 /sbin/down"),
    ],
)
def test_another_script_is_another_program(before, after):
    assert not is_same_program(shlex.split(before), shlex.split(after))
