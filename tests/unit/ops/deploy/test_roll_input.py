"""Which commands take their script from standard input, and what other commands get there."""

import os
import shlex
import sys

import pytest

from gossip.ops.deploy.job_runner import open_one_space
from gossip.ops.deploy.roll_input import is_bare_interpreter


@pytest.mark.parametrize(
    "line",
    [
        "bash",
        "sudo sh -s",
        "python3 -",
        "/bin/bash -euo pipefail",
        "sudo -Hu deploy bash -s -- v2",
        "V=2 timeout 60 /usr/bin/env python3.11 -u - v2",
    ],
)
def test_an_interpreter_without_a_script(line):
    assert is_bare_interpreter([line]) and is_bare_interpreter(shlex.split(line))
    assert is_bare_interpreter([f"cd /srv && {line}"])


@pytest.mark.parametrize(
    "line",
    [
        "bash deploy.sh -s",
        "sh -ec 'true'",
        "python3 -m shop",
        "node -v",
        "bash --version",
        "sudo apt-get install bash",
        "sudo -u node whoami",
        "curl example.com | sh",
        "sh -s </srv/deploy.sh",
        "python3 - <<END\npass\nEND",
        "echo 'a; sh'",
    ],
)
def test_any_other_command(line):
    assert not is_bare_interpreter([line])


@pytest.mark.skipif(sys.platform != "linux", reason="only there is /dev/stdin reopened")
def test_any_user_may_open_the_commands_input():
    with open(open_one_space()) as file:
        assert os.fstat(file.fileno()).st_mode & 0o004
