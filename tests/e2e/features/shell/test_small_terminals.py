"""Every view of the shell in terminals of three sizes, attached to a cluster with a dead member."""

import re
from contextlib import closing

import pytest

from gossip.server.commands.registry import REGISTRY
from tests.support.processes import GOSSIPD, HeadlessNode, free_ports, settings, starting
from tests.support.terminal.emulator import Terminal

CTRL_C, CTRL_G, CTRL_R, TAB, DOWN = "\x03", "\x07", "\x12", "\t", "\x1b[B"


@pytest.fixture(scope="module")
def control_socket(tmp_path_factory):
    home = tmp_path_factory.mktemp("cluster")
    own, other = free_ports(2)
    with starting(home) as spawn:
        node = spawn(HeadlessNode, own, "--name", "lb-1", *settings(control__socket=home / "s"))
        node.wait_event("control_opened")
        peer = spawn(HeadlessNode, other, "--name", "web-1", "--join", node.address)
        node.wait_event("member_described")
        peer.kill()
        node.wait_event("member_blacklisted")
        yield str(home / "s")


@pytest.fixture(params=[(40, 5), (60, 12), (80, 24)], ids=str)
def size(request):
    return request.param


@pytest.fixture
def screen(control_socket, tmp_path, size):
    columns, rows = size
    command = [*GOSSIPD, "attach", control_socket]
    with closing(Terminal(tmp_path, command, rows=rows, columns=columns, PAGER="cat")) as opened:
        _wait_at_prompt(opened)
        yield opened
        assert b"too small" not in opened.raw


def _wait_at_prompt(screen):
    screen.wait(lambda: screen.prompt() == "" and "1 dead" in screen.row(-1))


def _show(screen, keys, *patterns):
    """Type keys, and wait until the screen matches all patterns at once."""
    screen.type(keys)
    screen.wait(lambda: all(re.search(each, "\n".join(screen.lines()), re.MULTILINE) for each in patterns))


def _run(screen, command):
    """Run a command, and return the lines that it has written."""
    start = len(screen.raw)
    screen.type(f"{command}\r")
    screen.wait(lambda: b"\x1b[?2004h" in screen.raw[start:])  # the next prompt enables bracketed paste
    _wait_at_prompt(screen)
    written = screen.raw[start:].partition(b"\x1b[?2004l")[2].partition(b"\x1b[?2004h")[0].decode()
    return re.sub(r"\x1b\[[\d;?]*[a-zA-Z]|\r", "", written).splitlines()


def test_menus_leave_the_prompt_and_the_toolbar_visible(screen):
    _run(screen, "state")
    _show(screen, "s", "^lb-1> s", "^ +status ", r"^ +(stop |\.\.\. and \d+ more)", "1 dead")
    _show(screen, CTRL_C + TAB, "^ +members ", "1 dead")
    _show(screen, TAB, "^lb-1> members", "^ +list members", "1 dead")
    _show(screen, CTRL_C + CTRL_R, "^search>", "^ +state", "1 dead")
    _show(screen, DOWN, "^search> state")
    _show(screen, CTRL_G + "event deploy\\\r--t", r"^\.\.\.> --t", "^ +--tag ", "1 dead")
    _show(screen, CTRL_C + f"event deploy {'x' * 70} --t", "^ +--tag ", "1 dead")


@pytest.mark.parametrize(
    ("keys", "entry"), [("disa", "disagree "), ("set log.level " + TAB, "error"), (CTRL_R, "state")]
)
def test_a_menu_takes_only_the_rows_that_it_fills(screen, size, keys, entry):
    for _ in range(size[1] // 2):
        _run(screen, "state")
    _show(screen, keys, f"^ .*{entry}", "1 dead")
    screen.wait(lambda: screen.row(-2).startswith(" "))
    assert any("--> 0" in line for line in screen.lines()[:-1])


def test_output_fits_and_descriptions_stay_out_of_the_column_of_commands(screen, size):
    for command in (
        "help more",
        "help members",
        "members",
        "status",
        "explain web-1",
        "blacklist",
        "history",
    ):
        lines = _run(screen, command)
        assert lines
        assert [line for line in lines if len(line) > size[0] and "gossipd.py" not in line] == []
    listing = "\n".join(_run(screen, "help")).partition("see also")[0]
    names = re.findall(r"(?m)^  (?:\[un])?(\w+)", listing)
    assert "members" in names
    assert set(names) <= REGISTRY.keys()


def test_watch_shows_the_dead_member_and_how_to_leave(screen):
    _show(screen, "watch\r", "1 dead", "web-1 .*dead", "lb-1 .*own", r"\? keys  q quit")
    _show(screen, "?", "^keys", "q close")
    _show(screen, "q\r", "^explain", "dead", "q close")
    _show(screen, f"q/{'x' * 90}end", "end_$")
    screen.type(CTRL_C)
    _wait_at_prompt(screen)


def test_questions_and_traces_are_readable(screen):
    _show(screen, "stop\r", r"^Make lb-1 stop\? \[y/N]")
    _show(screen, "n\r", "^cancelled")
    _show(screen, "trace web-1\r", "Ctrl-C")
    _show(screen, CTRL_C, "^no longer tracing", "1 dead")


def test_a_dead_member_is_not_called_blacklisted(screen):
    assert "failed: refused" in _run(screen, "join web-1")[-1]
    assert "dead" in " ".join(_run(screen, "explain web-1"))
    assert b"blacklisted" not in screen.raw
