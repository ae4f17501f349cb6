"""A child process that does not end neither blocks a command for ever nor counts as a success."""

import subprocess
from unittest.mock import Mock

import pytest

from gossip.ops.deploy import DeployError, job_runner, ssh


@pytest.fixture
def stuck_child(monkeypatch):
    """Let any program be one that outlives `kill`, and exits with status 0 after a minute."""
    with subprocess.Popen(["sleep", "60"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        monkeypatch.setattr(child, "kill", Mock())
        monkeypatch.setattr(subprocess, "Popen", Mock(return_value=child))
        yield child
        child.terminate()


@pytest.mark.parametrize("kill_error", [None, PermissionError])
def test_an_aborted_session_fails_although_its_process_lives_on(stuck_child, monkeypatch, kill_error):
    monkeypatch.setattr(ssh, "_KILL_WAIT_S", 0.01, raising=False)
    stuck_child.kill.side_effect = kill_error
    session = ssh.BootstrapSession("", Mock())
    session.abort()
    with pytest.raises(DeployError, match="cannot be killed"):
        session.run_program([], "", Mock())
    assert stuck_child.poll() is None


def test_a_hung_sudo_has_not_succeeded(stuck_child, monkeypatch):
    monkeypatch.setattr(job_runner, "SUDO_WAIT_S", 0.01, raising=False)
    assert not job_runner.run_sudo("true")
