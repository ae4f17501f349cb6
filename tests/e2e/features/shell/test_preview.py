"""The menu that opens as you type, in a real terminal."""

import re
import signal
from contextlib import closing

import pytest

from tests.support import launch
from tests.support.processes import GOSSIPD, HeadlessNode, free_ports, settings
from tests.support.terminal.emulator import Terminal
from tests.support.terminal.prompt_terminal import PromptTerminal

CTRL_U, BACKSPACE, UP = "\x15", "\x7f", "\x1b[A"


@pytest.fixture
def terminal(tmp_path):
    (tmp_path / "history").write_text("\n# then\n+status\n")
    with closing(PromptTerminal(tmp_path / "history")) as opened:
        yield opened


def _entries(terminal: Terminal) -> set[str]:
    return set(re.findall(r"(?m)^  +(\S+)", "\n".join(terminal.lines())))


def _type(terminal: Terminal, keys: str, *entries: str) -> None:
    terminal.type(keys)
    terminal.wait(lambda: _entries(terminal) == set(entries))


def test_the_menu_opens_at_the_first_letter_and_follows_the_word(terminal):
    terminal.type("m")
    terminal.wait_line(" +members +list members, including those that died or left")
    _type(terminal, BACKSPACE)
    _type(terminal, "sto", "stop")
    _type(terminal, BACKSPACE, "state", "status", "stop")
    _type(terminal, "a", "state", "status")
    _type(terminal, "te ")
    terminal.type(CTRL_U + "set l")
    terminal.wait_line(r" +\.\.\. and \d+ more")
    _type(terminal, BACKSPACE + "p.inter", "gossip.interval_s")
    _type(terminal, "\r")
    _type(terminal, "event deploy \\\r--t", "--tag")


@pytest.mark.parametrize(
    "keys", [UP, "\x1b[200~s\x1b[201~", "drain s", "event deploy a", "ask df -t", "event x -- --t", "? # s"]
)
def test_recalled_pasted_and_free_text_opens_no_menu(terminal, keys):
    terminal.type(keys)
    terminal.wait(lambda: bool(terminal.prompt()))
    terminal.emit(signal.SIGUSR2)  # these notices take longer than a menu would, in the same event loop
    terminal.wait_line(".*news 39")
    assert not [line for line in terminal.seen if line.startswith("  ")]


def _attach(spawn, tmp_path, rows=24, **changed):
    node = spawn(HeadlessNode, free_ports(1)[0], *settings(control__socket=tmp_path / "s", **changed))
    node.wait_event("control_opened")
    return node, Terminal(tmp_path / "home", [*GOSSIPD, "attach", str(tmp_path / "s")], rows=rows)


def test_typing_goes_on_while_the_node_is_frozen_and_the_menu_catches_up(spawn, tmp_path):
    node, screen = _attach(spawn, tmp_path, rows=5)
    with closing(screen):
        screen.wait(lambda: screen.prompt() == "")
        node.popen.send_signal(signal.SIGSTOP)
        try:
            for count in range(1, 100):
                screen.type("m")
                screen.wait(lambda count=count: screen.prompt() == "m" * count)
            screen.type(CTRL_U + "sto")
            screen.wait(lambda: screen.prompt() == "sto")
        finally:
            node.popen.send_signal(signal.SIGCONT)
        screen.wait(lambda: _entries(screen) == {"stop"})


def test_the_nodes_setting_leaves_the_menu_to_tab(spawn, tmp_path):
    node, screen = _attach(spawn, tmp_path, shell__complete_while_typing="false")
    with closing(screen):
        screen.wait(lambda: screen.prompt() == "")
        screen.type("sta")
        screen.wait(lambda: screen.prompt() == "sta")
        launch.run([*GOSSIPD, "state", "7", "--socket", str(tmp_path / "s")])
        screen.wait_line(rf" .*{node.port}.* --> 7.*")  # the toolbar's answer comes after any for a menu
        assert not [line for line in screen.seen if line.startswith("  ")]
        screen.type("\t")
        screen.wait_line("  .*status .*")
