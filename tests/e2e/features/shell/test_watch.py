"""`watch` in a real terminal, in a node's own shell and in an attached one."""

import re
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import gevent.event
import pytest

from gossip.common.control import sockets
from gossip.core.settings import ShellSettings
from gossip.core.views.models import NodeStatus
from gossip.features.shell import remote
from gossip.features.shell.local import LocalShell
from gossip.features.shell.prompt import Prompt
from gossip.server.commands import overview
from tests.support.control_socket import control_sockets
from tests.support.fake_node import FakeNodeApi
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, QUICK, Node, Spawn, free_ports
from tests.support.terminal.emulator import Terminal
from tests.support.terminal.prompt_terminal import HOST_SCRIPT

ENTER, ESCAPE, DOWN, END, CTRL_C, CTRL_D = "\r", "\x1b", "\x1b[B", "\x1b[F", "\x03", "\x04"
OPENED, LEFT = b"\x1b[?1049h", b"\x1b[?1049l"  # the alternate screen


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Callable[..., Terminal]]:
    """Open terminals of 80 by 24 that close with the test."""
    opened: list[Terminal] = []

    def open_one(*command: str) -> Terminal:
        opened.append(Terminal(tmp_path, command, rows=24, columns=80))
        opened[-1].wait(lambda: opened[-1].prompt() == "")
        return opened[-1]

    yield open_one
    for one in opened:
        one.close()


def _shows(screen: Terminal, row: int, pattern: str) -> None:
    screen.wait(lambda: re.search(pattern, screen.row(row)) is not None)


def _watch(screen: Terminal) -> None:
    screen.type("watch\r")
    _shows(screen, -1, "^s sort .* q quit$")


def _is_restored(screen: Terminal) -> bool:
    return screen.raw.count(OPENED) == screen.raw.count(LEFT) > 0


def test_in_the_nodes_own_shell(spawn: Spawn, terminal: Callable[..., Terminal]) -> None:
    first, second = free_ports(2)
    node, peer = f"127.0.0.1:{first}", f"127.0.0.1:{second}"
    screen = terminal(*GOSSIPD, "--listen", node, *QUICK)
    other = spawn(Node, second, "--join", node, state=4)
    screen.wait_line(f"..:..:.. {peer} has joined with state 4")
    _watch(screen)
    _shows(screen, 0, f"^{node} --> 0  2 members  round ")
    _shows(screen, 3, f"^>{node} +0 .* own$")
    _shows(screen, 4, rf"^ {peer} +4 +\d+s +\d+s +(<1|\d+)ms +0 +healthy$")
    # A change is followed.
    other.type(b"7\n")
    _shows(screen, 1, f"^{peer} --> 7, .s ago: all 2 known to have it")
    _shows(screen, 17, rf"^\d\d:\d\d:\d\d {peer} --> 7$")
    # Another size, and back.
    screen.resize(12, 50)
    _shows(screen, 11, "^s sort ")
    screen.resize(24, 80)
    _shows(screen, 23, "^s sort ")
    # Keys: the filter, the selection, a member's report.
    screen.type("/=7")
    _shows(screen, -1, "^/=7_$")
    _shows(screen, 3, f"^>{peer} ")
    screen.type(ESCAPE)
    _shows(screen, 16, r"^1 to 2 of 2 \| by health$")
    screen.type(END + "ss")
    _shows(screen, 16, "by state$")
    screen.type(ENTER)
    _shows(screen, 0, f"^explain {peer}$")
    _shows(screen, 1, f"^{peer} has been healthy for ")
    screen.type(ESCAPE)
    _shows(screen, -1, "^s sort ")
    screen.type("?")
    _shows(screen, 1, "^arrows, ")
    screen.type("qb")
    _shows(screen, 3, "^no member has died or left$")
    assert not _is_restored(screen)
    screen.type("q")
    screen.wait(lambda: screen.prompt() == "")
    assert _is_restored(screen)
    behind = screen.raw.rpartition(LEFT)[2].decode()
    assert f"{peer} --> 7" in behind  # what was read there can be read again
    # The prompt is as before; the node's end ends the view.
    screen.type("state\r")
    screen.wait(lambda: f"{node} --> 0" in screen.raw.rpartition(LEFT)[2].decode())
    screen.wait(lambda: screen.prompt() == "")
    _watch(screen)
    screen.child.send_signal(signal.SIGTERM)
    assert screen.wait_exit() == 0
    assert _is_restored(screen)
    assert screen.modes() == screen.modes_before


def test_in_an_attached_shell(spawn: Spawn, terminal: Callable[..., Terminal]) -> None:
    node = spawn(Node, free_ports(1)[0], state=3)
    node.wait_event("control_opened")
    screen = terminal(*GOSSIPD, "attach", node.address)
    for leave in (CTRL_C, CTRL_D, ESCAPE):
        _watch(screen)
        _shows(screen, 3, f"^>{node.address} +3 .* own$")
        screen.type(leave)
        screen.wait(lambda: screen.prompt() == "")
        assert _is_restored(screen)
    screen.type("watch\r?q/half" + CTRL_C + "state 5\r")  # what is typed ahead goes where it belongs
    screen.wait_line(f"{node.address} --> 5")
    _watch(screen)
    _shows(screen, 3, f"^>{node.address} +5 ")
    screen.type(ENTER)
    _shows(screen, 0, f"^explain {node.address}$")
    assert node.stop() == 0
    screen.type("q")
    _shows(screen, 0, "  NO RESPONSE for ")
    screen.type("q")
    screen.wait(lambda: screen.prompt() == "")
    screen.type(CTRL_D)
    assert screen.wait_exit() == 3
    assert _is_restored(screen)
    assert screen.modes() == screen.modes_before
    assert f"gossipd: lost the connection to {node.address}" in screen.raw.rpartition(LEFT)[2].decode()


def test_a_bug_ends_only_the_view_and_restores_the_terminal(
    tmp_path: Path, terminal: Callable[..., Terminal]
) -> None:
    host = str(HOST_SCRIPT)
    screen = terminal(sys.executable, host, str(tmp_path / "history"))
    screen.type("break-watch\rwatch\r")
    screen.wait_line("ZeroDivisionError.*")
    screen.type("state 5\r")
    screen.wait_line("127.0.0.1:5001 --> 5")
    screen.type("quit\r")
    assert screen.wait_exit() == 0
    assert _is_restored(screen)
    assert screen.modes() == screen.modes_before
    assert "ZeroDivisionError" in screen.raw.rpartition(LEFT)[2].decode()


def test_dumb_terminal_and_unknown_view_are_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    prompt = Prompt(LocalShell(FakeNodeApi()), ShellSettings(history="", keys="emacs"))
    assert prompt._open_view("dance\x1b 3") == [r"this gossipd can't show dance\x1b; the node may be newer"]
    monkeypatch.setenv("TERM", "dumb")
    assert prompt._open_view("watch") == ["watch needs a terminal that can move its cursor, but TERM is dumb"]


class _SlowNode(FakeNodeApi):
    """A fake node whose `status` blocks until the test releases it."""

    def __init__(self) -> None:
        super().__init__()
        self.may_answer = gevent.event.Event()
        self.asked = 0

    def status(self) -> NodeStatus:
        if hasattr(self, "is_served"):
            self.asked += 1
            self.may_answer.wait()
        return super().status()


def test_unresponsive_node_does_not_block_the_shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sockets, "CONNECT_S", 0.01)  # does not limit how long a response may take
    fake_node = _SlowNode()
    with control_sockets(Path("c.sock")) as serve:
        served = serve(fake_node)
        shell = served.connect_shell()
        assert shell.fetch_overview() == overview.build_overview(fake_node)
        fake_node.is_served = True
        monkeypatch.setattr(remote, "_OVERVIEW_TIMEOUT_S", 0.05)
        assert shell.fetch_overview() is None
        fake_node.may_answer.set()
        monkeypatch.setattr(remote, "_OVERVIEW_TIMEOUT_S", 10.0)
        late = shell.fetch_overview()
        assert fake_node.asked == 1  # not again, or a node that always takes long would never be seen
        assert late == overview.build_overview(fake_node)
        served.server.close()
        assert shell.fetch_overview() is None
        shell.close()


def test_toolbar_reports_an_unresponsive_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(remote, "_TOOLBAR_EVERY_S", 0.01)
    monkeypatch.setattr(remote, "_UNRESPONSIVE_AFTER_S", 0.05)
    fake_node = _SlowNode()
    with control_sockets(Path("c.sock")) as serve:
        shell = serve(fake_node).connect_shell()
        wait_until(lambda: " | 2 members" in shell.toolbar())
        fake_node.is_served = True
        wait_until(lambda: " | no response since " in shell.toolbar())
        fake_node.may_answer.set()
        wait_until(lambda: " | 2 members" in shell.toolbar())
        shell.close()
