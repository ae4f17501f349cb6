"""The lock that gives a host to one rolling deploy. Each session is a process, as it is on a host."""

import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from gossip.ops.deploy import DeployError, bootstrap
from gossip.ops.deploy.roll_connection import NodeConnection, RollOwner

SERVE = """
import runpy, sys
serve = runpy.run_path(sys.argv[1])["serve_requests"]
serve.__globals__["LOCK_LEASE_S"] = int(sys.argv[2])
serve(sys.stdin.buffer)
"""


class Session:
    def __init__(self, control_socket: Path, lease_s: int) -> None:
        self._socket = str(control_socket)
        command = [sys.executable, "-I", "-c", SERVE, bootstrap.__file__, str(lease_s)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def request(self, **message: object) -> dict[str, Any]:
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write(json.dumps(message) + "\n")
        self.process.stdin.flush()
        return dict(json.loads(self.process.stdout.readline().removeprefix(bootstrap.REPLY_PREFIX)))

    def lock(self, name: str) -> dict[str, Any]:
        return self.request(lock=self._socket, owner={"id": name, "name": name, "pid": 0})


@pytest.fixture
def connect(tmp_path: Path) -> Iterator[Callable[..., Session]]:
    (tmp_path / "node.sock").touch()
    sessions: list[Session] = []

    def connect(lease_s: int = 600) -> Session:
        sessions.append(Session(tmp_path / "node.sock", lease_s))
        return sessions[-1]

    yield connect
    for session in sessions:
        session.process.communicate()


def test_a_roll_joins_its_lost_session_and_releases_the_lock_for_both(
    connect: Callable[..., Session],
) -> None:
    lost, new, other = connect(), connect(), connect()
    assert lost.lock("ada") == new.lock("ada") == {}
    assert other.lock("bob") == {"holder": "ada", "pid": 0}
    new.request(unlock=True)
    assert other.lock("bob") == {}
    assert new.lock("ada") == {"holder": "bob", "pid": 0}


def test_the_lock_of_a_silent_roll_expires(connect: Callable[..., Session]) -> None:
    silent = connect(lease_s=1)
    assert silent.lock("ada") == {}
    assert silent.process.wait() == -signal.SIGALRM
    assert connect().lock("bob") == {}


def test_the_lock_file_is_not_followed_to_another_file(
    connect: Callable[..., Session], tmp_path: Path
) -> None:
    (tmp_path / "other").write_text("kept")
    (tmp_path / "node.sock.roll").symlink_to("other")
    assert connect().lock("ada")["problem"].startswith("cannot lock ")
    assert (tmp_path / "other").read_text() == "kept"


def test_the_lock_names_no_command_of_an_earlier_boot() -> None:
    before, after = (Mock(facts=Mock(boot_id=boot)) for boot in "ab")
    before.request.return_value = after.request.return_value = {"socket": "s"}
    node = NodeConnection(Mock(connect=Mock(side_effect=[before, after])), "a", "10.0.0.1:5001", "a")
    node.lock(RollOwner("id", "ada"))
    node.record_command(812)
    before.request.side_effect = DeployError("the host has rebooted")
    node.regain_lock()
    after.request.assert_any_call(lock="s", owner={"id": "id", "name": "ada", "pid": 0})
