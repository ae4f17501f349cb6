"""The shell in a real terminal: a pty with a terminal emulator."""

import os
import re
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from gossip.features.shell.history import open_history
from tests.support.terminal import emulator
from tests.support.terminal.prompt_terminal import HOST_SCRIPT, PromptTerminal

CTRL_C, CTRL_D, UP = "\x03", "\x04", "\x1b[A"
TIME = r"\d\d:\d\d:\d\d "


@pytest.fixture
def history(tmp_path: Path) -> Path:
    return tmp_path / "new" / "history"


@pytest.fixture
def terminal(history: Path) -> Iterator[PromptTerminal]:
    opened = PromptTerminal(history)
    yield opened
    opened.close()


def test_tab_completes_a_command_and_an_address(terminal: PromptTerminal) -> None:
    terminal.type("jo\t")
    terminal.wait_prompt("join ADDRESS")
    terminal.type("128\t")
    terminal.wait_prompt("join 128.84.213.13:5678")
    terminal.type(CTRL_C)
    terminal.wait_prompt("")
    terminal.type("adversary re\t\ry\r")
    terminal.wait_line("adversarial gossip on: replay")
    terminal.wait_line(r" 127.0.0.1:5001 --> 3 \| 2 members \| .* \| ADVERSARIAL: replay")


def test_history_is_kept_over_a_restart(terminal: PromptTerminal, history: Path) -> None:
    terminal.type("state 5\r")
    terminal.wait_line("127.0.0.1:5001 --> 5")
    terminal.wait_prompt("")
    terminal.type(UP)
    terminal.wait_prompt("state 5")
    terminal.type(CTRL_C + CTRL_D)
    assert terminal.wait_last_line() == "ended, stopped: True"
    assert history.stat().st_mode & 0o777 == 0o600
    again = PromptTerminal(history)
    try:
        again.type(UP)
        again.wait_prompt("state 5")
        again.type("\r")
        again.wait_line("127.0.0.1:5001 --> 5")
    finally:
        again.close()


def test_dangerous_commands_need_confirmation_and_are_not_saved_to_history(
    terminal: PromptTerminal, history: Path
) -> None:
    terminal.type(f"stop\r\rY\rn\rq\r{CTRL_D}")  # Enter alone is no
    terminal.wait(lambda: terminal.lines().count("cancelled") == 3)
    asked = [line for line in terminal.lines() if line.startswith("Make 127.0.0.1:5001 ")]
    ends = ["stop? [y/N]", "lie to all other members? [y/N] n", "stop? [y/N]"]
    assert [line.removeprefix("Make 127.0.0.1:5001 ") for line in asked] == ends
    terminal.type("state 5\rstop\ry\r")
    assert terminal.wait_last_line() == "ended, stopped: True"
    assert "\n+state 5\n" in history.read_text()
    with history.open("a") as file:
        file.write("\n# written by an older version\n+stop\n")
    opened, _ = open_history(str(history), lambda line: None)
    assert list(opened.load_history_strings()) == ["state 5"]


def test_notices_do_not_disturb_the_line_being_typed(terminal: PromptTerminal) -> None:
    terminal.emit(signal.SIGUSR2)
    typed = "the quick brown fox jumps over the lazy dog 0123456789"
    for end in range(1, len(typed) + 1):
        terminal.type(typed[end - 1])
        terminal.wait_prompt(typed[:end].rstrip())
    terminal.wait_line(f"{TIME}news 39")
    terminal.wait_prompt(typed)
    shown = [line for line in terminal.lines() if not line.startswith(" ")]
    assert all(re.match(TIME, line) for line in shown[1:-1])  # notices carry their time
    assert [line[9:] for line in shown[1:-1]] == [f"news {number}" for number in range(40)]
    assert shown[-1] == f"127.0.0.1:5001> {typed}"


@pytest.mark.parametrize("end", [CTRL_D, "quit\r"])
def test_ctrl_c_clears_the_line_and_ctrl_d_or_quit_ends(terminal: PromptTerminal, end: str) -> None:
    terminal.type("rubbish")
    terminal.wait_prompt("rubbish")
    terminal.type(CTRL_C)
    terminal.wait_prompt("")
    terminal.type("half")
    terminal.wait_prompt("half")
    terminal.emit(signal.SIGINT)
    terminal.wait_prompt("")
    terminal.type(end)
    assert terminal.wait_last_line() == "ended, stopped: True"


def test_a_result_goes_to_a_program_a_file_or_a_pager(tmp_path: Path) -> None:
    opened = PromptTerminal(tmp_path / "history", PAGER="""sh -c 'sed "s/^/paged $LESSSECURE: /"'""")
    try:
        opened.type("members | grep -c 127\r")
        opened.wait_line("1")
        opened.type(f"?|cat >> {tmp_path / 'a'}\rmembers 128.84.213.13 --json > '{tmp_path / 'b c'}'\r")
        opened.type("members > /no/such\r")
        opened.wait_line(r"/no/such: can't be written \(No such file or directory\)")
        assert (tmp_path / "a").read_text() == "127.0.0.1:5001 --> 3\n128.84.213.13:5678 --> 1\n"
        assert (tmp_path / "b c").read_text().startswith('[{"address":"128.84.213.13:5678"')
        opened.type("set\rstate 5\r")  # longer than the screen, but the pager would get what follows
        opened.wait_line("127.0.0.1:5001 --> 5")
        assert not any("paged" in line for line in opened.seen)
        opened.wait_prompt("")
        opened.type("set\r")
        opened.wait_line(r"paged 1: log\.retry_max_s +.*")
    finally:
        opened.close()


@pytest.mark.parametrize("pager", [" ", "less 'R", "sh -c 'exit 2'"])
def test_long_output_is_printed_if_the_pager_is_unusable(tmp_path, pager):
    opened = PromptTerminal(tmp_path / "history", PAGER=pager)
    try:
        opened.type("set\r")
        opened.wait_line(r"log\.retry_max_s +.*")
        opened.wait_prompt("")
    finally:
        opened.close()


def test_a_failed_command_says_so_if_its_output_goes_to_a_file(terminal, tmp_path):
    terminal.type(f"pull 127.0.0.1:9 --json > {tmp_path}/out\r")
    terminal.wait_line("the command failed; its output says why")
    assert '"failure"' in (tmp_path / "out").read_text()


def test_tab_completes_a_file_name_after_a_redirection(terminal, tmp_path):
    (tmp_path / "my list").touch()
    terminal.type(f"state --json >{tmp_path}/my\t\rstate 5\r")
    terminal.wait_line("127.0.0.1:5001 --> 5")
    assert '"state":3' in (tmp_path / "my list").read_text()


def test_the_node_outlives_a_prompt_that_breaks_down(terminal):
    terminal.type("break-prompt\r")
    terminal.wait_line("gossipd: the shell has ended, but the node keeps running; Ctrl-C stops it")
    terminal.emit(signal.SIGTERM)
    assert terminal.wait_last_line() == "ended, stopped: False"


def test_input_after_quit_reaches_the_login_shell(tmp_path: Path) -> None:
    """On a slow connection, that input arrives together with the line that ends the prompt."""
    there = f'{sys.executable} {HOST_SCRIPT} {tmp_path / "history"}; read -r next; echo "next: $next"'
    opened = emulator.Terminal(tmp_path, ["sh", "-c", there])
    try:
        opened.wait(lambda: opened.prompt() == "")
        opened.type(f"half{CTRL_C}{CTRL_D}date -u\n")
        opened.wait_line("next: date -u")
    finally:
        opened.close()


def test_toolbar_survives_a_notice_on_a_slow_connection(terminal: PromptTerminal) -> None:
    """The terminal's cursor position report has not arrived yet."""

    def is_low() -> bool:
        return terminal.row(-2) == "127.0.0.1:5001>" and terminal.row(-1).startswith(" 127.0.0.1:5001 --> ")

    terminal.type("help\r" * 3)
    terminal.wait(lambda: terminal.raw.count(b"help COMMAND explains one") == 3 and is_low())
    late = terminal.hold_cursor_reports()
    terminal.emit(signal.SIGUSR1)
    terminal.wait_line(TIME + re.escape("128.84.213.43:9876 --> 7"))
    terminal.wait(is_low)
    assert late


def test_clear_clears_the_screen(terminal: PromptTerminal) -> None:
    terminal.type("state 5\r")
    terminal.wait_line("127.0.0.1:5001 --> 5")
    terminal.type("clear\r")
    terminal.wait(lambda: terminal.lines()[:1] == ["127.0.0.1:5001>"])
    terminal.wait_prompt("")


def test_other_greenlets_run_while_the_prompt_is_open(terminal: PromptTerminal) -> None:
    terminal.type("tick\rhalf")
    terminal.wait_line(TIME + re.escape("128.84.213.43:9876 --> 7"))  # after 30 turns
    terminal.wait_prompt("half")


@pytest.mark.parametrize("command", ["block-me", "block-deaf"])
def test_blocking_command_shows_notices_and_ends_on_ctrl_c(terminal: PromptTerminal, command: str) -> None:
    terminal.type(f"{command}\r")
    terminal.wait_line("waiting")
    terminal.emit(signal.SIGUSR1)
    terminal.wait_line(TIME + re.escape("128.84.213.43:9876 --> 7"))
    terminal.wait_line(TIME + "still waiting; press Ctrl-C to stop waiting")
    terminal.type(CTRL_C)
    terminal.wait_line(r"(\^C)?interrupted")
    terminal.wait_prompt("")
    terminal.type("7\r")
    terminal.wait_line("127.0.0.1:5001 --> 7")


@pytest.mark.parametrize("command", ["", "block-me\r"])
def test_another_greenlet_closes_the_prompt(terminal: PromptTerminal, command: str) -> None:
    terminal.type(command)
    if command:
        terminal.wait_line("waiting")
    terminal.emit(signal.SIGTERM)
    assert terminal.wait_last_line() == "ended, stopped: False"


@pytest.mark.parametrize("around", [("", "", "\r"), ("\x1b[200~", "\x1b[201~", "\n")])
def test_a_paste_runs_its_lines_in_order(terminal: PromptTerminal, around: tuple[str, str, str]) -> None:
    begin, end, newline = around
    terminal.type(begin + newline.join(["state 4", "!", "state 5", "half"]) + end)
    terminal.wait_prompt("half")
    shown = [line for line in terminal.lines() if not line.startswith(" ")]
    assert shown[1:] == [
        "127.0.0.1:5001> state 4",
        "127.0.0.1:5001 --> 4",
        "127.0.0.1:5001> !",
        "127.0.0.1:5001,1630281124,4",
        "128.84.213.13:5678,1630281124,1",
        "127.0.0.1:5001> state 5",
        "127.0.0.1:5001 --> 5",
        "127.0.0.1:5001> half",
    ]


def test_ctrl_c_drops_the_rest_of_a_long_paste(terminal: PromptTerminal) -> None:
    terminal.type("\x1b[200~" + "state 5\n" * 5000 + "\x1b[201~")
    terminal.wait_line("127.0.0.1:5001 --> 5")

    def is_through() -> bool:
        terminal.type(CTRL_C + "state 6\r")
        return b"127.0.0.1:5001 --> 6" in terminal.raw

    terminal.wait(is_through)
    assert terminal.raw.count(b"127.0.0.1:5001 --> 5") < 4000
    assert b"Traceback" not in terminal.raw


@pytest.mark.parametrize("make", [os.mkfifo, os.mkdir])
def test_a_history_that_is_no_regular_file_does_not_hang_the_prompt(
    tmp_path: Path, make: Callable[[Path], None]
) -> None:
    make(tmp_path / "history")
    history, problem = open_history(str(tmp_path / "history"), lambda line: None)
    assert problem.startswith("can't save the history: ")
    assert list(history.load_history_strings()) == []


def test_no_history_directory_is_created_without_a_home(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    _, problem = open_history("~nobody.here/history", lambda line: None)
    assert problem == "can't save the history: ~nobody.here/history: this user has no home directory"
    assert not list(tmp_path.iterdir())


def test_unusable_history_file_gives_a_warning(tmp_path: Path) -> None:
    opened = PromptTerminal(tmp_path)  # a directory
    try:
        assert opened.lines()[1].startswith("can't save the history: [Errno 21] Is a directory")
        opened.type("6\r")
        opened.wait_line("127.0.0.1:5001 --> 6")
    finally:
        opened.close()


def test_dumb_terminal_shows_commands_and_notices_without_splitting_lines(tmp_path: Path) -> None:
    opened = PromptTerminal(tmp_path / "history", TERM="dumb")
    try:
        opened.type("state 77\x7f")
        opened.wait_prompt("state 7")
        opened.emit(signal.SIGUSR1)
        opened.type("\r")
        opened.wait_line("127.0.0.1:5001 --> 7")
        opened.wait_line(TIME + re.escape("128.84.213.43:9876 --> 7"))
        opened.type(CTRL_C + CTRL_D)
        assert opened.wait_last_line() == "ended, stopped: True"
    finally:
        opened.close()


def test_invalid_utf_8_is_not_run(terminal: PromptTerminal) -> None:
    terminal.send("tags city=München\r".encode("latin-1"))
    terminal.wait_line("not run: the input is not valid UTF-8; set the terminal's encoding to UTF-8")
    terminal.type("tags\r")
    terminal.wait_line("this node has no tags; .*")


def test_ctrl_z_does_not_suspend_a_local_node(terminal: PromptTerminal) -> None:
    terminal.type("\x1a")
    terminal.wait_line(f"{TIME}Ctrl-Z would suspend this node; it works only in an attached shell")


def test_keys_typed_while_a_command_runs_are_shown_once(terminal: PromptTerminal) -> None:
    terminal.type("block-me\r")
    terminal.wait_line("waiting")
    terminal.type("half")
    terminal.emit(signal.SIGUSR1)  # a notice that follows the keys
    terminal.wait_line(TIME + re.escape("128.84.213.43:9876 --> 7"))
    assert not any("half" in line for line in terminal.lines())
    terminal.emit(signal.SIGINT)
    terminal.wait_prompt("half")
    assert sum("half" in line for line in terminal.lines()) == 1


def test_notices_about_the_join_target_are_suppressed(terminal: PromptTerminal) -> None:
    terminal.type("+128.84.213.43:9876\r")
    terminal.wait_line(re.escape("128.84.213.43:9876 failed: refused"))
    terminal.wait_prompt("")
    assert not any(line.startswith("128.84.213.43:9876 -->") for line in terminal.lines())
    terminal.emit(signal.SIGUSR1)
    terminal.wait_line(TIME + re.escape("128.84.213.43:9876 --> 7"))
