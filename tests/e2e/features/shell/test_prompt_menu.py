"""The prompt's menu, its search, its colours and its trace, in a real terminal."""

import re
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.terminal.prompt_terminal import PromptTerminal

CTRL_C, CTRL_G, CTRL_Q, CTRL_R, CTRL_S = "\x03", "\x07", "\x11", "\x12", "\x13"
ESC, TAB, UP = "\x1b", "\t", "\x1b[A"
SGR = re.compile(rb"\x1b\[([0-9;]*)m")


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[PromptTerminal]:
    history = tmp_path / "history"
    history.write_text(
        "".join(f"\n# then\n+{line}\n" for line in ("state 5", "members --sort age", "state 7"))
    )
    opened = PromptTerminal(history)
    yield opened
    opened.close()


def _search_line(terminal: PromptTerminal, text: str) -> None:
    terminal.wait(lambda: any(line == f"search> {text}".rstrip() for line in terminal.lines()))


def test_ctrl_r_finds_a_line_by_a_few_letters_in_order(terminal: PromptTerminal) -> None:
    terminal.type("s" + CTRL_R)
    _search_line(terminal, "s")
    terminal.type("e5")
    _search_line(terminal, "se5")
    terminal.wait(lambda: [line.strip() for line in terminal.lines()[2:-1]] == ["state 5"])
    terminal.type("\r")  # takes it, and runs nothing yet
    terminal.wait_prompt("state 5")
    assert "127.0.0.1:5001 --> 5" not in terminal.lines()
    terminal.type("\r")
    terminal.wait_line("127.0.0.1:5001 --> 5")


def test_ctrl_s_searches_too_and_ctrl_q_changes_nothing(terminal: PromptTerminal) -> None:
    """In other programs, these keys are flow control."""
    terminal.type(CTRL_S)
    _search_line(terminal, "")
    terminal.type("se5")
    _search_line(terminal, "se5")
    terminal.type(CTRL_G + CTRL_Q + CTRL_C)
    terminal.type(CTRL_Q + "state\r")
    terminal.wait_line(r"127.0.0.1:5001 --> \d")


def test_cancelled_search_restores_the_typed_text(terminal: PromptTerminal) -> None:
    terminal.type("jo")
    for leave in (ESC, CTRL_G, CTRL_C):
        terminal.type(CTRL_R)
        terminal.wait(lambda: "no such line> jo" in terminal.lines())
        terminal.type("xyz" + "\x7f" * 5 + "msa")
        terminal.wait(lambda: any(line.strip() == "members --sort age" for line in terminal.lines()))
        terminal.type(leave)
        terminal.wait(lambda: not any("members --sort age" in line for line in terminal.lines()))
        terminal.wait_prompt("jo")


def test_tab_shows_a_menu_in_columns_with_descriptions(terminal: PromptTerminal) -> None:
    terminal.type("mem" + UP)  # what began as what is typed
    terminal.wait_prompt("members --sort age [NAME|KEY=VALUE ...]")
    terminal.type(CTRL_C + TAB)
    terminal.wait(lambda: any(len(line.split()) > 2 and "members" in line for line in terminal.lines()))
    terminal.type(TAB)  # the first one, with its meaning
    terminal.wait_line(r" +list members, including those that died or left")
    terminal.type(CTRL_C)
    terminal.wait_prompt("")
    terminal.type("explain" + TAB)  # a whole word: what comes next
    terminal.wait(lambda: any("128.84.213.13:5678  member, state 1" in line for line in terminal.lines()))
    assert any("127.0.0.1:5009      dead: refused, 1m05s ago" in line for line in terminal.lines())
    terminal.type(CTRL_C + "quit" + TAB)
    terminal.wait_prompt("quit")
    terminal.type(CTRL_C + "xyzzy\r")
    terminal.wait_line("no such command: xyzzy; help lists all commands")
    assert _colours(terminal)


@pytest.mark.parametrize("environment", [{"NO_COLOR": "1"}, {"TERM": "dumb"}])
def test_no_colour_is_sent_if_colours_are_disabled(tmp_path: Path, environment: dict[str, str]) -> None:
    opened = PromptTerminal(tmp_path / "history", **environment)
    try:
        opened.type("xyzzy\rmembers\r")
        opened.wait_line(r"no such command: xyzzy; help lists all commands")
        opened.wait_line(r"128\.84\.213\.13:5678 .*")
        opened.wait_prompt("")
        if "TERM" not in environment:  # where there is a menu
            opened.type("explain " + TAB)
            opened.wait(lambda: any("128.84.213.13:5678  member" in line for line in opened.lines()))
        assert not _colours(opened)
    finally:
        opened.close()


def _colours(terminal: PromptTerminal) -> set[bytes]:
    """Return the colours that were sent: all but the attributes bold, dim, underlined and reverse."""
    codes = {code for sent in SGR.findall(terminal.raw) for code in sent.split(b";")}
    return codes - {b"", b"0", b"1", b"2", b"4", b"7"}


def test_a_trace_goes_on_until_ctrl_c(terminal: PromptTerminal) -> None:
    terminal.type("trace 128.84.213.43:9876\r")
    terminal.wait_line("tracing 128.84.213.43:9876; press Ctrl-C to stop")
    terminal.emit(signal.SIGUSR1)
    received = r"\d\d:\d\d:\d\d  state changed       previously 1, state 7, timestamp 1630281124, first-hand"
    terminal.wait_line(received)
    terminal.type(CTRL_C)
    terminal.wait_line("no longer tracing 128.84.213.43:9876")
    terminal.wait_prompt("")
    assert "128.84.213.43:9876 --> 7" not in terminal.lines()  # the trace already showed it
    terminal.type("4\r")
    terminal.wait_line("127.0.0.1:5001 --> 4")


def test_expected_arguments_are_shown_until_the_line_is_entered(terminal: PromptTerminal) -> None:
    terminal.type("state ")
    terminal.wait_prompt("state 7")  # from the history
    terminal.type(CTRL_C + "set ")
    terminal.wait_prompt("set [KEY] [VALUE]")
    terminal.type("p.inter" + TAB)
    terminal.wait_prompt("set gossip.interval_s [VALUE]")
    terminal.type("\r")
    terminal.wait_prompt("")
    assert "127.0.0.1:5001> set gossip.interval_s" in terminal.lines()


def test_a_refused_command_is_recalled_but_not_suggested_even_in_a_later_shell(terminal, tmp_path):
    terminal.type("state 77\r")
    terminal.wait_line(".* one digit.*")
    terminal.type("state 5\rstate 55\r")
    terminal.wait_line(".* one digit.* not 55")  # until then, `state 5` on the screen may be typed text
    terminal.type("state ")
    terminal.wait_prompt("state 5")
    terminal.type(UP)
    terminal.wait_prompt("state 55")
    terminal.type("\x15quit\r")
    terminal.wait_last_line()
    with closing(PromptTerminal(tmp_path / "history")) as later:
        later.type("state ")
        later.wait_prompt("state 5")


def test_a_join_that_failed_is_still_suggested(terminal):
    terminal.type("join 128.84.213.43:9876\r")
    terminal.wait_line(".* failed: refused")
    terminal.type("join ")
    terminal.wait_prompt("join 128.84.213.43:9876")


def test_enter_inserts_a_highlighted_completion_and_otherwise_runs_the_line(terminal: PromptTerminal) -> None:
    terminal.type("state " + TAB + TAB + "\r --json")
    terminal.wait_prompt("state 0 --json")
    terminal.type(CTRL_C + "state " + TAB + "\r")
    terminal.wait_line("127.0.0.1:5001 --> 3")


def test_a_pasted_command_runs_and_a_stray_selection_needs_two_dashes(terminal: PromptTerminal) -> None:
    terminal.type("gossipd tags role=web\rgossipd event deploy role=web\r")
    terminal.wait_line("not run: role=web looks like a selection.*")
    assert "sent deploy to all members" not in terminal.lines()
    terminal.type("event deploy -- role=web\r")
    terminal.wait_line("sent deploy to all members")


@pytest.mark.parametrize(
    ("keys", "line"),
    [
        ("e5\x1b[B\x7f\x7f", "state"),
        ("e5\t\x01", "state 5"),  # Ctrl-A only moves the cursor
        (f"e5{CTRL_R}\x01\x1b[3~", "tate 5"),
        ("state 5\t\x7f\x7f", "state"),  # choosing this line does not change the text
    ],
)
def test_enter_keeps_the_edit_of_a_line_chosen_with_ctrl_r(terminal, keys, line):
    terminal.type(CTRL_R)
    _search_line(terminal, "")
    terminal.type(keys + "\r\rxyzzy\r")
    terminal.wait_line("no such command: xyzzy.*")
    assert terminal.lines()[1] == f"127.0.0.1:5001> {line}"


@pytest.mark.parametrize("form", ["{}", "\x1b[200~{}\x1b[201~"], ids=["typed", "pasted"])
def test_a_continued_command_runs_and_is_saved_as_one(terminal, tmp_path, form):
    terminal.type(form.format("gossipd state \\\r   4\rset notify.urls \\\r  hunter2\rquit\r"))
    terminal.wait_last_line()
    assert "127.0.0.1:5001 --> 4" in terminal.lines()
    assert re.findall(r"\+(.*)", (tmp_path / "history").read_text())[3:] == ["gossipd state 4"]


@pytest.mark.parametrize("form", ["{}", "\x1b[200~{}\x1b[201~"], ids=["typed", "pasted"])
def test_a_backslash_after_a_word_or_before_a_comment_continues(terminal, tmp_path, form):
    terminal.type(form.format("gossipd event deploy v42\\\r--tag a=b \\ # note\r  --tag c=d\rquit\r"))
    terminal.wait_last_line()
    saved = re.findall(r"\+(.*)", (tmp_path / "history").read_text())
    assert saved[3:] == ["gossipd event deploy v42 --tag a=b --tag c=d"]


@pytest.mark.parametrize(
    "start", ["drain \\\r# old \\", f"gossipd drain {'x' * 9000} \\"], ids=["comment", "too long"]
)
def test_the_rest_of_a_refused_command_does_not_run(terminal, start):
    terminal.type(f"\x1b[200~{start}\r7\rstate\r\x1b[201~")
    terminal.wait_line("127.0.0.1:5001 --> 3")
    assert b"--> 7" not in terminal.raw
    assert b"drained" not in terminal.raw


def test_tab_knows_the_earlier_lines_of_a_command(terminal):
    terminal.type("members \\\r  --so" + TAB)
    terminal.wait_line(r"\.\.\.>   --sort .*")


@pytest.mark.parametrize("term", ["xterm", "dumb"])
def test_a_command_that_is_not_continued_does_not_run(tmp_path, term):
    with closing(PromptTerminal(tmp_path / "history", TERM=term)) as terminal:
        for key in "\r", "\x04", CTRL_C:
            terminal.type("event deploy \\\r")
            terminal.wait(lambda: _open_prompt(terminal) == "...>")
            terminal.type(key)
            terminal.wait(lambda: _open_prompt(terminal) == "127.0.0.1:5001>")
        assert sum(line.startswith("not run: ") for line in terminal.lines()) == 2
        assert b"sent deploy" not in terminal.raw


def _open_prompt(terminal: PromptTerminal) -> str:
    return re.findall(r"(?m)^\S+>", "\n".join(terminal.lines()))[-1]
