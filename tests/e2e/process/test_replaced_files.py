"""A node whose files an upgrade has replaced has already loaded what is needed before its restart."""

import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.control.client import ControlClient
from gossip.common.control.sockets import connect
from tests.support.polling import wait_until
from tests.support.processes import HeadlessNode, ImportLoggingNode, Spawn, copy_program, free_ports

type Upgraded = tuple[HeadlessNode, ControlClient]
WITH_FEATURES = """
node.data_dir = "data"
log.sinks = ["file:events.log"]
services.web.tags.role = "web"
"""
RESTART_HINT = "if its files were replaced, restart this node"


@pytest.fixture
def upgraded(request: pytest.FixtureRequest, spawn: Spawn, tmp_path: Path) -> Iterator[Upgraded]:
    """A running node that can import no more of its modules, with `request.param` in node.toml."""
    copy_program(tmp_path / "clone")
    (tmp_path / "node.toml").write_text(getattr(request, "param", ""))

    class ClonedNode(HeadlessNode):
        program = (sys.executable, str(tmp_path / "clone" / "gossipd.py"))

    socket = tmp_path / "s"
    options = ("--config", str(tmp_path / "node.toml"), "--set", f"control.socket={socket}")
    node = spawn(ClonedNode, free_ports(1)[0], *options)
    wait_until(socket.exists)
    with closing(ControlClient(connect(socket))) as client:
        assert client.request(do="run", line="status")["ok"]
        shutil.rmtree(tmp_path / "clone" / "gossip")
        yield node, client


@pytest.mark.parametrize("upgraded", ["", WITH_FEATURES], ids=["plain", "features"], indirect=True)
def test_what_precedes_a_restart_still_works(upgraded: Upgraded, spawn: Spawn) -> None:
    node, client = upgraded
    peer = spawn(HeadlessNode, free_ports(1)[0], "--join", node.address)
    wait_until(lambda: peer.address in str(client.request(do="run", line="members --json")["lines"]))
    node.popen.send_signal(signal.SIGUSR1)
    for line in (
        *("status", "status --json", "members", "checks", "tags role=web"),
        *("set --changed --json", f"pull {peer.address} --all --json", "reload", "drain new disk", "undrain"),
    ):
        outcome = client.request(do="run", line=line)
        assert outcome["ok"], outcome
    assert client.request(do="look")["is"] == "picture"
    assert client.request(do="check_disk")["ok"]
    assert not client.request(do="check_files")["verdict"].get("errors")
    assert client.request(do="run", line="stop")["ok"]
    assert node.popen.wait() == 0


@pytest.mark.parametrize(
    "setting",
    [
        'checks.disk = "exec:true"',
        'hooks.run = ["true"]',
        'notify.urls = ["exec:true"]',
        'services.web.tags.role = "web"',
        'gossip.allow = ["127.0.0.0/8"]',
    ],
)
def test_a_reload_that_needs_more_code_changes_nothing(
    upgraded: Upgraded, tmp_path: Path, setting: str
) -> None:
    node, client = upgraded
    (tmp_path / "node.toml").write_text(f'tags.zone = "b"\n{setting}')
    outcome = client.request(do="run", line="reload")
    assert not outcome["ok"] and RESTART_HINT in " ".join(outcome["lines"]), outcome
    assert "zone" not in str(client.request(do="run", line="set --changed --json")["lines"])
    assert client.request(do="run", line="stop")["ok"]
    assert node.popen.wait() == 0


def test_the_rest_asks_for_a_restart(upgraded: Upgraded, tmp_path: Path) -> None:
    node, client = upgraded
    (tmp_path / "node.toml").write_text('log.sinks = ["file:events.log"]')
    for line in (f"explain {node.address}", "history", "disagree", "adversary on", "reload"):
        outcome = client.request(do="run", line=line)
        assert not outcome["ok"] and RESTART_HINT in " ".join(outcome["lines"]), outcome
    assert client.request(do="complete", text="dra")["offers"] == []
    node.popen.send_signal(signal.SIGHUP)
    wait_until(lambda: node.stdout.count('"reload_refused"') == 2)
    assert client.request(do="run", line="stop")["ok"]
    assert node.popen.wait() == 0


def test_a_reload_with_a_changed_secret_imports_no_library(spawn, tmp_path):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(format_secrets([generate_secret()]))
    node = spawn(ImportLoggingNode, free_ports(1)[0], "--secret", str(secret))
    node.wait_event("control_opened")
    before = len(node.imported())
    secret.write_text(f"{secret.read_text()}\n# edited\n")
    node.popen.send_signal(signal.SIGHUP)
    node.wait_event("user_command", outcome="ok")
    assert not [name for name in node.imported()[before:] if name.startswith("gevent.")]
