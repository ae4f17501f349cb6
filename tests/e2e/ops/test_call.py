"""Test `gossipd call` and `attach` as real processes: exit statuses, output, and terminal behaviour."""

import json
import os
import re
import shlex
import signal
import socket
import stat
import subprocess
import sys
import termios
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import cycle
from pathlib import Path
from queue import Queue
from threading import Thread
from typing import Any

import pytest

from gossip.cli.main import main
from gossip.common.control.client import ControlClient
from gossip.common.control.sockets import SocketError
from gossip.common.usage.command_names import PROMPT_COMMANDS
from gossip.ops import attach
from gossip.ops import call as call_command
from gossip.server.commands.registry import REGISTRY
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import (
    DEADLINE_S,
    GOSSIPD,
    LONG_TIMEOUTS,
    RUNTIME,
    HeadlessNode,
    Node,
    Peer,
    Process,
    Spawn,
    environment,
    free_ports,
    settings,
)
from tests.support.terminal.emulator import Terminal

CTRL_C, CTRL_D = "\x03", "\x04"
type Ended = tuple[int, str, str]


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Callable[..., Terminal]]:
    """Open terminals that close with the test."""
    opened: list[Terminal] = []

    def open_one(*args: str, **size: int) -> Terminal:
        opened.append(Terminal(tmp_path, [*GOSSIPD, *args], **size))
        return opened[-1]

    yield open_one
    for one in opened:
        one.close()


def _socket(node: Node) -> Path:
    return Path(RUNTIME.name) / "gossipd" / f"{node.address.replace(':', '_')}.sock"


def _ready(node: HeadlessNode) -> HeadlessNode:
    wait_until(_socket(node).exists, lambda: f"{_socket(node)}; {node.log()}")
    return node


def _call(home: Path, *args: str, **extra: Any) -> Ended:
    return _ended(home, "call", *args, **extra)


def _ended(home: Path, *args: str, **extra: Any) -> Ended:
    ended = launch.run([*GOSSIPD, *args], env=environment(home), **extra)
    return ended.returncode, ended.stdout, ended.stderr


# `call`.


def test_call_runs_commands_on_a_running_node(spawn: Spawn, tmp_path: Path) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], state=3))
    at = ("--socket", node.address)
    assert stat.S_IMODE(_socket(node).stat().st_mode) == 0o600
    assert _call(tmp_path, "state", "7", *at) == (0, f"{node.address} --> 7\n", "")
    status, out, err = _call(tmp_path, "--json", *at, "members", "--state", "7")
    assert (status, err) == (0, "")
    assert [(row["address"], row["state"]) for row in json.loads(out)] == [(node.address, 7)]
    refused = "10.9.9.9:1 is not on the blacklist\n"
    assert _call(tmp_path, "unblock 10.9.9.9:1", *at) == (1, "", refused)
    unreachable = f"127.0.0.1:{free_ports(1)[0]}"
    status, out, err = _call(tmp_path, "join", unreachable, "--json", *at)
    assert (status, json.loads(out)["failure"], err) == (1, "refused", "")
    assert _call(tmp_path, "unblock", unreachable, *at) == (0, f"{unreachable} is off the blacklist\n", "")
    empty = _call(tmp_path, "set", "adversary.victim", "", *at)  # such as a script's variable without a value
    assert (empty[0], empty[1], "expected ip:port" in empty[2]) == (2, "", True)
    assert _call(tmp_path, "tags", "rack=a  b", *at)[:2] == (0, "rack='a  b'\n")
    text = ("event", "note", "disk --full", "--tag", "rack=a  b")
    assert _call(tmp_path, *text, *at) == (0, "sent note to members with rack=a  b\n", "")
    status, out, err = _call(tmp_path, "members", "--staet", "7", *at)
    assert (status, out, err) == (2, "", "members has no option --staet; did you mean --state?\n")
    status, out, err = _call(tmp_path, "watch", *at)
    assert (status, out) == (1, "")
    assert re.fullmatch(r"watch needs a terminal; use \S+ \S+gossipd.py attach\n", err)
    # The end of the call says that the node is down; SIGKILL leaves a socket that the next one replaces.
    assert _call(tmp_path, "stop", *at) == (0, f"{node.address} is shutting down\n", "")
    assert node.wait_exit() == 0
    assert not _socket(node).exists()
    status, out, err = _call(tmp_path, "members", "--socket", str(_socket(node)))
    assert (status, out, err) == (3, "", f"gossipd: {_socket(node)}: no node is listening there\n")
    again = _ready(spawn(HeadlessNode, node.port))
    again.kill()
    assert _call(tmp_path, "members", *at)[0] == 3
    third = spawn(HeadlessNode, node.port, state=5)
    third.wait_event("listener_started")
    wait_until(lambda: _call(tmp_path, "state", *at) == (0, f"{node.address} --> 5\n", ""), third.log)


@pytest.mark.parametrize("line", ["members --help", "help adversary", "call help", "call state -h"])
def test_help_needs_no_node(tmp_path: Path, line: str) -> None:
    nowhere = ("--socket", str(tmp_path / "none"))
    status, out, err = _ended(tmp_path, *line.split(), *nowhere)
    assert (status, err) == (0, "") and "  show " in out
    assert _call(tmp_path, "help", "nonsense", *nowhere) == (
        2,
        "",
        "no such command: nonsense; help lists all commands\n",
    )


def test_read_only_commands_work_without_the_call_subcommand(spawn: Spawn, tmp_path: Path) -> None:
    name = "it-alone"  # others may run nodes here, too
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], "--name", name, "--tag", "role=db", state=3))
    places = cycle((name, node.address, str(_socket(node)), str(node.port)))
    for where, (line, shown) in zip(
        places,
        {
            "? --socket {}": f"{node.address} --> 3\n",
            "members --state 4 --socket {}": "no member matches\n",
            "members --socket {} # a comment, as zsh has it": None,
            "state --socket {}": f"{node.address} --> 3\n",
            "tags --json --socket {}": '{"tags":{"role":"db"}}\n',
            "set log.level --socket {}": None,
            "help history --socket {}": None,
        }.items(),
        strict=False,
    ):
        words = line.format(where).split()
        ended = _ended(tmp_path, *words)
        assert ended == _call(tmp_path, *words[: words.index("#") if "#" in words else None])
        assert (ended[0], ended[2]) == (0, "") and shown in (None, ended[1])
    assert _call(tmp_path, name, "state", "5") == (0, f"{node.address} --> 5\n", "")
    assert _call(tmp_path, node.address, "?") == (0, f"{node.address} --> 5\n", "")
    assert _call(tmp_path, name, "6") == (0, f"{node.address} --> 6\n", "")
    slip = "no such command: sate; did you mean state? (help lists all commands)\n"
    assert _call(tmp_path, name, "sate", "5") == (2, "", slip)
    assert "is named sate" not in _call(tmp_path, "sate", "5")[2]
    status, _, err = _ended(tmp_path, "--listen", node.address)
    assert status == 1
    shell = rf"open its shell with `.+ attach {name}`"
    assert re.search(
        f"the port is in use; stop your node {name}, {shell}, or choose another with --listen", err
    )


@pytest.mark.parametrize("name", sorted({*REGISTRY} - {*PROMPT_COMMANDS, "help"}))
def test_every_command_works_directly_and_its_help_says_how_to_select_a_node(name, tmp_path, capsys):
    nowhere = ["--socket", str(tmp_path / "none")]
    assert main([name, "--help", *nowhere]) == 0
    assert "--socket NODE selects the node" in capsys.readouterr().out
    assert main([*nowhere, name, "5002", "5003"]) == main([name, "5002", "x", *nowhere]) == 3
    assert capsys.readouterr().err.count("no node is listening there") == 2


def test_a_node_is_changed_and_stopped_without_call(spawn, tmp_path):
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], "--name", "leaver"))
    status, out, err = _ended(tmp_path, "tags", "a=b | c", "--socket", "leaver")
    assert (status, out) == (0, "a='b | c'\n") and "until the next restart" in err
    assert _ended(tmp_path, "--socket=leaver", "reload")[0] == 0
    for where in ("leaver", node.address, str(node.port)):
        ended = launch.run([*GOSSIPD, "call", where], "state 7\n", env=environment(tmp_path))
        assert (ended.returncode, ended.stdout) == (0, f"{node.address} --> 7\n")
    assert _ended(tmp_path, "leave", "leaver")[2].endswith("a node of this host, use --socket leaver\n")
    assert _call(tmp_path, "web-99")[2].endswith("no running node of yours is named web-99 either\n")
    assert _ended(tmp_path, "leave", "--socket", "leaver") == (0, f"{node.address} is shutting down\n", "")
    assert node.wait_exit() == 0


@pytest.mark.parametrize(
    ("args", "error"),
    [
        ([], "expected a command, such as members; got nothing"),
        (["--json"], "expected a command, such as members; got --json"),
        (["--bogus", "members"], "expected a command, such as members; got --bogus members"),
        (["members", "--socket"], "argument --socket: expected one argument"),
    ],
)
def test_wrong_usage_is_one_line(
    args: list[str], error: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", None)
    with pytest.raises(SystemExit) as ended:
        call_command.run_call(args)
    assert ended.value.code == 2
    assert capsys.readouterr().err == f"gossipd: {error}; see --help\n"


@pytest.mark.parametrize(
    ("line", "is_ok", "kinds", "goes_to_stdout"),
    [
        ("[::1]:5001 is this node; it can't block itself", False, {}, False),
        ("127.0.0.1:5002 failed: refused", False, {}, False),
        ('{"failure":"refused"}', False, {"0": "data"}, True),
        ("[]", True, {"0": "data"}, True),
    ],
)
def test_only_data_and_results_go_to_standard_output(
    line: str, is_ok: bool, kinds: dict[str, str], goes_to_stdout: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    call_command._print_result({"lines": [line], "ok": is_ok, "kinds": kinds})
    shown = capsys.readouterr()
    assert (shown.out, shown.err) == ((f"{line}\n", "") if goes_to_stdout else ("", f"{line}\n"))


def test_attach_without_a_terminal_suggests_call(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        attach.run_attach([])
    assert ended.value.code == 2
    assert (
        "attach needs a terminal; without one, use `python gossipd.py call COMMAND`"
        in capsys.readouterr().err
    )


def test_call_imports_few_modules(spawn: Spawn, tmp_path: Path) -> None:
    """Scripts run `call` every few seconds, so its start-up time matters."""
    node = _ready(spawn(HeadlessNode, free_ports(1)[0]))
    python = [sys.executable, "-S", "-v"]  # -S: without any package
    command = [*python, *GOSSIPD[1:], "call", "state", "--socket", node.address]
    ended = subprocess.run(command, capture_output=True, text=True, env=environment(tmp_path))
    assert (ended.returncode, ended.stdout) == (0, f"{node.address} --> 0\n"), ended.stderr
    ours = set(re.findall(r"^import 'gossip\.(\S+)'", ended.stderr, re.MULTILINE))
    expected_by_package = {
        "cli": ("interrupts", "main", "node"),
        "common": (),
        "ops": ("call",),
        "common.config": ("errors", "suggestions"),
        "common.control": ("client", "credentials", "progress", "sockets", "targets"),
        "core": ("redaction", "sink_schemes", "text", "wire", "wire.address"),
        "common.usage": ("arguments", "command_names", "subcommands"),
        "common.util": (
            "folding",
            "journal",
            "lifeline",
            "program",
            "python_settings",
            "running_node",
            "standard_ssl",
            "terminal",
            "typos",
        ),
        "version": (),
    }
    modules = {f"{package}.{name}" for package, names in expected_by_package.items() for name in names}
    assert ours == {*expected_by_package, *modules}


def test_ctrl_c_ends_the_wait_for_an_answer(spawn: Spawn, silent: Peer, tmp_path: Path) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0]))
    command = [*GOSSIPD, "call", "join", str(silent.address), "--socket", node.address]
    pipes: Any = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=environment(tmp_path), **pipes) as asking:
        wait_until(lambda: silent.connection_count > 0, "a call")
        asking.send_signal(signal.SIGINT)
        assert asking.communicate() == ("", "gossipd: interrupted\n")
    assert asking.returncode == 130


def _progress_pattern(target: str) -> str:
    return re.escape(f"waiting for {target} to respond; press Ctrl-C to stop waiting")


def test_a_failing_check_leaves_the_members_table_readable(spawn, terminal, tmp_path):
    reason = "DISK CRITICAL - free space: /var 412 MiB (3% inode=81%)"
    (tmp_path / "disk").write_text(f"echo '{reason}'; exit 2")
    quick = settings(checks__disk="exec:sh disk", health__every_s=1, health__startup_s=1, tags__role="db")
    healthy = _ready(
        spawn(HeadlessNode, free_ports(1)[0], "--name", "lb-1", "--tag", "role=lb", *LONG_TIMEOUTS)
    )
    spawn(HeadlessNode, free_ports(1)[0], "--name", "db-1", "--join", healthy.address, *quick, *LONG_TIMEOUTS)
    members = ["members", "--socket", healthy.address]
    wait_until(lambda: "disk fails" in launch.run([*GOSSIPD, *members]).stdout, "the failure")
    assert len(launch.run([*GOSSIPD, *members]).stdout.splitlines()) == 3

    shell = terminal("attach", healthy.address, columns=80)
    shell.wait(lambda: shell.prompt() == "")
    shell.type("members\r")
    for screen in (shell, terminal(*members, columns=80)):
        screen.wait_line(f"lb-1  {healthy.address}  0      healthy  role=lb")
        screen.wait_line("name  address          state  health   tags")
        assert reason in " ".join(" ".join(screen.lines()).split())


def test_slow_command_prints_a_progress_note_at_a_terminal(
    spawn: Spawn, terminal: Callable[..., Terminal], silent: Peer, tmp_path: Path
) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], *settings(pull__pull_timeout_s=3)))
    call = terminal("call", "join", silent.address, "--socket", node.address)
    call.wait_line(_progress_pattern(silent.address))
    call.wait_exit()
    # A join shares any open request to its address, and a retry of the first peer may be about to time out.
    with closing(Peer(silent=True)) as second:
        shell = terminal("attach", node.address)
        shell.wait(lambda: shell.prompt() == "")
        shell.type(f"+{second.address} # at a prompt\r")
        shell.wait_line(f"..:..:.. {_progress_pattern(second.address)}")
    with socket.socket(socket.AF_UNIX) as hangs:
        hangs.bind(str(tmp_path / "s"))
        hangs.listen()
        waits = terminal("attach", str(tmp_path / "s"))
        waits.wait_line(_progress_pattern(f"{tmp_path}/s"))


def test_blocked_trace_output_does_not_stall_the_node() -> None:
    ours, theirs = socket.socketpair()
    theirs.settimeout(DEADLINE_S)
    theirs.sendall(b'{"is":"hello","node":"n","version":1}\n')
    shown: Queue[Sequence[str]] = Queue(2)
    with closing(theirs), closing(ControlClient(ours)) as node:
        reader = Thread(target=call_command._queue_trace_lines, args=(node, shown))
        reader.start()
        theirs.sendall(b'{"is":"trace","line":"x","lost":0}\n' * 50_000)  # more than the socket holds
        theirs.shutdown(socket.SHUT_WR)
        assert [shown.get(timeout=DEADLINE_S), shown.get(timeout=DEADLINE_S)] == [["x"], ["x"]]
        while shown.get(timeout=DEADLINE_S):
            pass
        reader.join(DEADLINE_S)
        assert not reader.is_alive()


def test_truncated_message_counts_as_a_disconnect() -> None:
    ours, theirs = socket.socketpair()
    theirs.sendall(b'{"is":"hello","node":"n","version":1}\n[]\nodd\n{"is"')
    with closing(theirs), closing(ControlClient(ours, response_timeout_s=0.1)) as node:
        with pytest.raises(TimeoutError):
            node.read(0.1)
        with pytest.raises(SocketError, match=r"lost the connection to .*n$"):
            node.request(do="look")
        theirs.sendall(b':"picture"}\n')
        assert node.read() == {"is": "picture"}


def test_closed_standard_output_is_not_an_error(spawn: Spawn, tmp_path: Path) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0]))
    read, write = os.pipe()
    os.close(read)
    command = [*GOSSIPD, "call", "help", "--socket", node.address]
    ended = launch.run(command, stdout=write, env=environment(tmp_path))
    os.close(write)
    assert (ended.returncode, ended.stderr) == (0, "")


# The setting.


def test_configured_socket_path_is_used_or_refused(spawn: Spawn, tmp_path: Path) -> None:
    first, second = free_ports(2)
    chosen = Path(RUNTIME.name) / "own.sock"
    node = spawn(HeadlessNode, first, *settings(control__socket=chosen))
    wait_until(chosen.exists, node.log)
    assert _call(tmp_path, "state", "--socket", str(chosen))[0] == 0
    assert not _socket(node).exists()
    other = spawn(HeadlessNode, second, *settings(control__socket=chosen))
    assert other.wait_exit() == 1
    expected = f"gossipd: control.socket: {chosen}: another process is listening there; choose another path\n"
    assert other.stderr == expected
    assert other.events("node_stopped", exit_status=1)
    without = spawn(Node, second, "--set", "control.socket=")
    assert without.ask("state") == [f"{without.address} --> 0"]  # its shell opens last
    assert not _socket(without).exists()


def test_unusable_default_socket_directory_is_only_a_warning(spawn: Spawn, tmp_path: Path) -> None:
    port = free_ports(1)[0]
    (tmp_path / "gossipd").mkdir(mode=0o700)
    (tmp_path / "gossipd" / f"127.0.0.1_{port}.sock").touch()  # no socket
    script = f'GOSSIPD_SOCKET_DIR={tmp_path}/gossipd exec "$@"'
    node = spawn(HeadlessNode, port, prefix=("sh", "-c", script, "sh"))
    (event,) = node.wait_event("control_unavailable")
    assert event["level"] == "warning"
    assert node.stop() == 0
    assert "warning: This node has no control socket" in node.stderr


def test_script_allows_comments_and_stops_at_the_failed_line(spawn: Spawn, tmp_path: Path) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], "--name", "web 7"))
    lines = "# for the night\nstate 4  # digits\n\nnonsense\r\ntags note='a # b'\n"
    for where in (node.address, "web 7", str(node.port)):
        ended = launch.run([*GOSSIPD, "call", "--socket", where], lines, env=environment(tmp_path))
        assert ended.returncode == 2
        assert ended.stdout == f"{node.address} --> 4\n"
        assert ended.stderr.endswith(
            "; help lists all commands\ngossipd: line 4 failed\ngossipd: not run: line 5\n"
        )
    assert _call(tmp_path, "--socket", node.address)[2].startswith("gossipd: expected a command")


def test_script_joins_continued_lines_and_does_not_run_an_unfinished_one(spawn, tmp_path):
    node = _ready(spawn(HeadlessNode, free_ports(1)[0]))
    lines = "state \\\n  4\nevent deploy \\\n"
    ended = launch.run([*GOSSIPD, "call", "--socket", node.address], lines, env=environment(tmp_path))
    assert (ended.returncode, ended.stdout) == (2, f"{node.address} --> 4\n")
    assert "line 3 failed: the command ends with a backslash" in ended.stderr
    lines = "state 5 # note \\\n  --json\nstate\n"
    ended = launch.run([*GOSSIPD, "call", "--socket", node.address], lines, env=environment(tmp_path))
    assert (ended.returncode, ended.stdout) == (2, "")
    assert "line 1 failed: the command seems to go on" in ended.stderr


def test_a_failed_script_does_not_wait_for_the_rest_of_its_input(spawn: Spawn) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0]))
    call = spawn(Process, "call", "--socket", node.address)
    call.type(b"unblock 10.9.9.9:1\n" + b"leave\n" * 20)
    assert call.wait_exit() == 1
    assert call.stderr.endswith("line 10, line 11 and the rest\n")
    call = spawn(Process, "call", "--socket", node.address)
    call.type(b"state\ndrian\n")
    assert (call.wait_exit(), call.stdout) == (2, f"{node.address} --> 0\n")


# `attach`.


def test_attached_shell_behaves_like_the_local_shell(
    spawn: Spawn, terminal: Callable[..., Terminal], silent: Peer
) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], *settings(pull__pull_timeout_s=1), state=3))
    shell, other = terminal("attach", node.address), terminal("attach", "--socket", str(_socket(node)))
    for one in (shell, other):
        one.wait(lambda one=one: one.prompt() == "")
        one.wait_line(rf" {node.address} --> 3 \| 1 member")
    assert shell.seen[0] == f"attached to {node.address}; Ctrl-D detaches, stop shuts the node down"
    shell.type("mem\t --so\tag\t")
    shell.wait(lambda: shell.prompt() == "members --sort age [NAME|KEY=VALUE ...]")
    shell.type(CTRL_C)
    shell.wait(lambda: shell.prompt() == "")
    # A change in one shell appears as a notice in the other.
    peer = f"127.0.0.1:{free_ports(1)[0]}"
    shell.type(f"join {peer}\r")
    shell.wait_line(re.escape(f"{peer} failed: refused"))
    other.wait_line(rf".* {re.escape(peer)} can't be joined: connection refused; next retry in \d+s")
    assert not any(f" {peer} can't be joined" in line for line in shell.seen)
    shell.type(f"unblock {peer[:3]}\t\r")
    shell.wait_line(re.escape(f"{peer} is off the blacklist"))
    shell.type("4\r")
    shell.wait_line(re.escape(f"{node.address} --> 4"))
    shell.wait_line("the new state is visible to all members; type 3 to undo")
    shell.wait_line(rf" {node.address} --> 4 \| 1 member")
    # Ctrl-C ends the wait for a command, not the shell; the node sees the command through.
    shell.type(f"join {silent.address}\r")
    wait_until(lambda: silent.connection_count > 0, "a call")
    shell.type(CTRL_C)
    shell.wait_line(r"(\^C)?interrupted")
    other.wait_line(".*" + re.escape(f" {silent.address} can't be joined: no response") + ".*")
    shell.type("quit\r")
    assert shell.wait_exit() == 0
    assert shell.seen.count(f"{node.address} keeps running; use stop to shut it down") == 1
    third = terminal("attach", node.address)
    third.wait(lambda: third.prompt() == "")
    third.type("half" + CTRL_C + CTRL_D)
    assert third.wait_exit() == 0
    # The node goes away, comes back, and goes away for good.
    assert node.stop() == 0
    other.wait_line(f".* lost the connection to {node.address}; waiting to reconnect .Ctrl-D exits.")
    other.type("state\r")
    other.wait_line(f"no response: {node.address} is disconnected")
    node = _ready(spawn(HeadlessNode, node.port, state=5))
    other.wait_line(f".* {node.address} is back")
    other.type("state\r")
    other.wait_line(f"{node.address} --> 5")
    assert node.stop() == 0
    other.wait_line(f" {re.escape(node.address)} \\| disconnected since ..:..")
    other.type("quit\r")
    assert other.wait_exit() == 3
    assert other.modes() == other.modes_before


@pytest.mark.parametrize("before", [[], ["call"]])
def test_watch_subcommand_opens_and_returns_to_the_login_shell(
    spawn: Spawn, terminal: Callable[..., Terminal], before: list[str]
) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], "--name", "watched"))
    view = terminal(*before, "watch", "watched", "--socket", node.address)
    view.wait_line(r".* by health \| filter watched")
    view.wait_line(rf">watched +{node.address} .*")
    view.type("q")
    assert view.wait_exit() == 0
    assert view.modes() == view.modes_before


def test_attached_shell_follows_a_renamed_node(spawn: Spawn, terminal: Callable[..., Terminal]) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0], *settings(node__name="old")))
    shell = terminal("attach", "old")
    shell.wait(lambda: shell.prompt() == "")
    assert node.stop() == 0
    node = _ready(spawn(HeadlessNode, node.port, *settings(node__name="new")))
    shell.wait_line(".* old is back")
    shell.type("state\r")
    shell.wait_line("new> state")


def test_ctrl_z_suspends_an_attached_shell_and_fg_resumes_it(spawn: Spawn, tmp_path: Path) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0]))
    login = Terminal(tmp_path, ["bash", "--norc", "--noprofile", "-i"])
    try:
        login.type(f"{shlex.join(GOSSIPD)} attach {node.address}\r")
        login.wait(lambda: login.prompt() == "")
        login.type("half\x1a")
        login.wait_line(r"\[1\]\+  Stopped .*")
        login.type("echo $((6*7)); fg\r")
        login.wait_line("42")
        login.wait(lambda: login.prompt() == "half")
        login.type(f"\x15trace {node.address}\r")
        login.wait_line("tracing .*")
        login.type("\x1a")
        login.wait(lambda: sum("Stopped" in line for line in login.lines()) == 2)
        login.type("fg\r")
        login.wait(
            lambda: not login.is_child_in_foreground()
        )  # Ctrl-C would throw away what bash hasn't read yet
        login.wait(lambda: not login.modes()[3] & termios.ECHO)  # or the next keys would be shown twice
        login.type("\x03")
        login.wait_line("no longer tracing .*")
    finally:
        login.close()


def test_stop_in_an_attached_shell_stops_the_node(spawn: Spawn, terminal: Callable[..., Terminal]) -> None:
    node = _ready(spawn(HeadlessNode, free_ports(1)[0]))
    shell = terminal("attach", node.address)
    shell.wait(lambda: shell.prompt() == "")
    shell.type("stop\ry\r")  # it asks first
    shell.wait_line(re.escape(f"{node.address} is shutting down"))
    assert shell.wait_exit() == 0
    assert node.wait_exit() == 0


def test_attach_fails_if_no_node_is_running(terminal: Callable[..., Terminal]) -> None:
    nowhere = terminal("attach", "/no/such.sock")
    assert nowhere.wait_exit() == 3
    nowhere.wait_line(r"gossipd: /no/such\.sock: no node is listening there")


def test_a_node_starts_and_is_reached_in_a_deleted_directory(spawn: Spawn, tmp_path: Path) -> None:
    in_deleted = ("sh", "-c", 'mkdir release && cd release && rmdir ../release && exec "$@"', "sh")
    node = spawn(HeadlessNode, free_ports(1)[0], prefix=in_deleted)
    node.wait_event("control_opened")
    call = spawn(Process, "state", "--socket", node.address, prefix=in_deleted)
    assert (call.wait_exit(), call.stdout) == (0, f"{node.address} --> 0\n")
