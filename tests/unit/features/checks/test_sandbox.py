"""Hints about systemd's sandbox. tests/outside/test_health.py tries the real one and its overrides."""

from pathlib import Path

import pytest

from gossip.features.checks.sandbox import Sandbox, explain_failure, read_sandbox

STATUS = "Name:\tpython\nCapBnd:\t0000000000000000\nNoNewPrivs:\t1\nSeccomp:\t2\n"
MOUNTS = """\
1 0 8:1 / / ro,relatime - ext4 /dev/sda1 rw
2 1 0:5 / /dev ro,nosuid - tmpfs tmpfs rw
3 1 0:6 /systemd/inaccessible/dir /home ro - tmpfs tmpfs rw
4 1 8:1 /tmp/systemd-private-1-gossipd.service-a/tmp /tmp rw - ext4 /dev/sda1 rw
"""
STRICT = Sandbox(True, True, True, True, ["/home", "/tmp", "/dev"])


def test_the_sandbox_is_read_from_proc_but_only_under_systemd(tmp_path: Path) -> None:
    assert read_sandbox({"INVOCATION_ID": "1"}, tmp_path) == Sandbox()
    (tmp_path / "status").write_text(STATUS)
    (tmp_path / "mountinfo").write_text(MOUNTS)
    assert read_sandbox({"INVOCATION_ID": "1"}, tmp_path) == STRICT
    assert read_sandbox({}, tmp_path) == Sandbox()


@pytest.mark.parametrize(
    ("command", "output", "directive"),
    [
        ("ping -c1 db", "ping: socket: Operation not permitted", "AmbientCapabilities="),
        ("check_ping -H db", "CRITICAL - Could not interpret output from ping", "AmbientCapabilities="),
        ("sudo smartctl", 'sudo: The "no new privileges" flag is set', "NoNewPrivileges="),
        ("touch /srv/x", "touch: cannot touch '/srv/x': Read-only file system", "ReadWritePaths="),
        ("test -e /home/nobody-here/up", "", "ProtectHome="),
        ("mysqladmin status", "Can't connect through socket '/tmp/no-such.sock' (2)", "PrivateTmp="),
        ("test -b /dev/no-such-disk", "", "PrivateDevices="),
        ("chronyc", "adjtimex: Operation not permitted", "SystemCallFilter="),
        ("ping -c1 db", "1 packets transmitted, 0 received", ""),
        ("curl -o /dev/null http://db/tmp/x", "Connection refused", ""),
    ],
)
def test_only_a_failure_that_the_sandbox_explains_gets_a_hint(
    command: str, output: str, directive: str
) -> None:
    hint = explain_failure(command.split(), output, STRICT)
    assert directive in hint and ("systemd sandbox" in hint) == bool(directive)
    assert explain_failure(command.split(), output, Sandbox()) == ""
