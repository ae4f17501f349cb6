"""The demo cluster and single nodes in a real terminal: a pty with a terminal emulator."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import termios
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from random import Random
from unittest.mock import Mock

import gevent
import pytest
from gevent.event import Event as Flag

from gossip.common.config.loader import load_settings
from gossip.core.events import Event, MemberBlacklisted, OwnStateSet, StrikeGiven
from gossip.core.wire.address import Address
from gossip.lab.demo import command as demo_module
from gossip.lab.demo.command import _choose_free_ports, change_states_forever
from gossip.lab.demo.lie_monitor import LieMonitor
from gossip.server.net.server import open_listening_socket
from tests.support.daemons import StartDaemon
from tests.support.peers import free_addresses
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, HOST, QUICK, Peer, answers, copy_program, free_ports
from tests.support.terminal.emulator import Terminal

CTRL_C, CTRL_D = "\x03", "\x04"
AT = "[0-9:]{8} "  # the timestamp of a notification
type Open = Callable[..., Terminal]


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Open]:
    """Open terminals that close with the test."""
    opened: list[Terminal] = []

    def open_one(*command: str) -> Terminal:
        opened.append(Terminal(tmp_path, command))
        return opened[-1]

    yield open_one
    for one in opened:
        one.close()


class Demo:
    """A demo of five nodes."""

    def __init__(self, open_one: Open, *args: str) -> None:
        self.ports = free_ports(5)
        self.addresses = [f"{HOST}:{port}" for port in self.ports]
        self.terminal = open_one(
            *GOSSIPD, "demo", "--nodes", "5", "--listen", self.addresses[0], *QUICK, *args
        )
        self.terminal.wait(lambda: self.terminal.prompt() == "")


def _toolbar(address: str, *, state: int = 1, members: int = 5, mode: str = "") -> str:
    start = rf" {address} --> {state} \| {members} members( \| \d+ \w+)*"
    return rf"{start}{mode}"


@pytest.mark.portable
def test_a_demo_shows_a_cluster_that_gossips(terminal: Open) -> None:
    demo = Demo(terminal, "--change-every-s", "0.5")
    own, *others = demo.addresses
    shell = demo.terminal
    assert shell.raw.index(b"starting node 5 of 5") < shell.raw.index(b"web UI:")
    see, kill, *rest = [line for line in shell.seen if not re.search("-->|^starting", line)]
    assert re.fullmatch(rf"web UI:  http://{HOST}:\d+/\?machines#\S+", see)
    assert kill == "kill a host in the web UI or here:  kill web-1"
    assert rest[:2] == [
        f"5 nodes on {own} to {demo.ports[-1]}; every 0.5 s a random node changes state",
        "first node's shell: try members, services, checks or help; Ctrl-D stops the demo",
    ]
    assert rest[2] == f"ring view (gossip and attacks):  {see[9:].replace('?machines', '')}"
    assert re.fullmatch(r"from another terminal:  python3? \S*gossipd\.py members", rest[3])
    shell.wait_line(_toolbar(own))
    shell.type("members\r")
    for name, address in zip(("web-1", "web-2", "db-1", "db-2"), others, strict=True):
        shell.wait_line(rf"{name}  +{address}  \d  +healthy +http=\d+ rack=[bc] role=\w+")
    shell.wait_line(rf"lb-1  +{own}  1  +healthy +http=\d+ rack=a role=lb")

    _wait_for_notifications(shell, others)

    shell.type("7\r")
    shell.wait_line(f"{own} --> 7")
    shell.wait_line(_toolbar(own, state=7))
    shell.type("Y\ry\r")  # it asks first
    shell.wait_line("adversarial gossip on: garbage")
    shell.wait_line(_toolbar(own, state=7, mode=r" \| ADVERSARIAL.*garbage.*"))


def _wait_for_notifications(shell: Terminal, others: Sequence[str]) -> None:
    """Wait for three more notifications, and check that a half-typed line stays intact."""
    notification = re.compile(rf"[0-9:]{{8}} \S+ \(({'|'.join(map(re.escape, others))})\) --> [0-9]")

    def count() -> int:
        return sum(bool(notification.fullmatch(line)) for line in shell.lines())

    shell.type("half a line")
    shell.wait(lambda: shell.prompt() == "half a line")
    before = count()
    shell.wait(lambda: count() >= before + 3 and shell.prompt() == "half a line")
    assert notification.fullmatch(
        next(above for above, line in pairwise(shell.lines()) if "> half a line" in line)
    )
    shell.type(CTRL_C)
    shell.wait(lambda: shell.prompt() == "")


def test_a_demo_has_a_service_with_real_checks(terminal: Open) -> None:
    shell = Demo(terminal).terminal
    shell.wait_line(_toolbar(r"\S+"))
    shell.type("services\r")
    shell.wait_line(r"shop.*2 of 2.*")
    shell.type("fail lb-1\rchecks\r")
    shell.wait_line(r"app +fails: .*503.*")
    shell.type("repair lb-1\rchecks\r")
    shell.wait_line(r"app +ok")


def test_a_retired_host_can_be_revived(terminal: Open) -> None:
    demo = Demo(terminal)
    shell = demo.terminal
    shell.wait_line(_toolbar(demo.addresses[0]))
    shell.type("kill web-1\r")
    shell.wait_line(_toolbar(demo.addresses[0], members=4))
    shell.type("retire web-1\rrevive web-1\r")
    shell.wait_line("web-1 restarted")
    assert "accept_from" not in "".join(shell.seen)


def test_the_default_file_affects_only_the_daemon(terminal: Open, tmp_path: Path) -> None:
    copy_program(tmp_path)
    program = ("sh", "-c", 'cd "$0" && exec "$@"', str(tmp_path), sys.executable, "gossipd.py")
    first, http, second, demo = (f"{HOST}:{port}" for port in free_ports(4))
    (tmp_path / "secret").write_bytes(subprocess.check_output([*program, "secret"]))
    (tmp_path / "config/gossipd.toml").write_text(
        f'node = {{ name = "db-7", cluster = "c", listen = "{first}", data_dir = "data" }}\n'
        f'http.listen = "{http}"\ntls.secret = "secret"'
    )
    shell = terminal(*program)
    shell.wait_line("settings from config/gossipd.toml")
    shell.wait_line("help lists the commands.*")
    options = f"--listen {second} --join {first} -c /dev/null --set node.cluster=c --secret secret"
    assert options.replace(" ", "") in "".join(shell.seen).replace(" ", "")  # the line may wrap
    terminal(*program, *options.split())
    shell.wait_line(AT + f"{second} has joined with state 0")

    other = terminal(*program, "demo", "--nodes", "1", "--listen", demo)
    other.wait(lambda: other.prompt() == "")
    other.type("members\r")
    other.wait_line(rf"lb-1 +{demo} .*")
    script = "import gossip\nwith gossip.Cluster() as cluster: assert cluster.me.name != 'db-7'"
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=True)
    subprocess.run([*program, "load", "--spawn", "--clients", "2", "--pulls", "10"], check=True)


def test_a_demo_takes_the_next_free_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    first = Address("127.0.0.1", free_ports(5)[0])
    defaults = load_settings(sets=[f"node.listen={first}"])  # the user's own node may need the real default
    monkeypatch.setattr("gossip.lab.demo.command.Settings", lambda: defaults)
    with contextlib.ExitStack() as stack:
        stack.enter_context(open_listening_socket(first.host, first.port + 1, 1))
        chosen = dict(_choose_free_ports(defaults, 3))
        found = Address.parse(chosen["node.listen"])
        assert found.host == first.host and found.port > first.port + 1
        for port in range(found.port, found.port + 3):
            open_listening_socket(found.host, port, 1).close()
        load_settings(sets=[f"{name}={value}" for name, value in chosen.items()])  # what `doctor` reads
    assert not _choose_free_ports(load_settings(sets=["node.listen=127.0.0.1:7001", "http.listen=:7101"]), 3)


def test_a_demo_catches_its_liar(terminal: Open) -> None:
    demo = Demo(terminal, "--liars", "1", "--attack", "garbage", "--change-every-s", "0")
    own, liar, shell = demo.addresses[0], demo.addresses[-1], demo.terminal
    assert f"liars (attacking once the cluster has formed): {liar}" in shell.seen
    shell.wait_line(AT + rf"{liar} has joined with state \d")
    for strike in (1, 2, 3):
        shell.wait_line(AT + rf"{liar} misbehaved: rejected_lines \(strike {strike}\)")
    shell.wait_line(AT + rf"{liar} is blacklisted: misbehaving; next retry in \d+s")
    shell.type("blacklist\r")
    shell.wait_line(rf"{liar}  misbehaving  \d+s +\d+s +\d+")
    shell.wait_line(_toolbar(own, members=4))


def test_the_monitor_reports_false_entries_and_caught_liars(terminal: Open) -> None:
    demo = Demo(terminal, "--liars", "2", "--change-every-s", "0")  # forge is how they lie by default
    shell, liars = demo.terminal, demo.addresses[-2:]
    assert f"liars (attacking once the cluster has formed): {', '.join(liars)}" in shell.seen
    assert "attack: forge: forge states just newer than the real ones" in shell.seen
    one, two = (rf"{liar} by [123] of 3" for liar in liars)
    shell.wait_line(AT + rf"({'|'.join(liars)}) has a false entry for this node, state \d; refuted")
    shell.wait_line(AT + rf"cluster: 6 of 6 member states are correct; caught lying: {one}, {two}")
    shell.type("cut b\r")
    shell.wait_line("this demo has no racks")


def test_an_absent_node_is_not_reported_as_lying() -> None:
    watchers: list[Callable[[Event], None]] = []
    here, away = (
        Mock(address=address, watch=watchers.append, members=list, status=Mock())
        for address in free_addresses(2)
    )
    monitor = LieMonitor([here], [away], hearsay=True)
    watchers[0](MemberBlacklisted(away.address, "refused", 1.0))
    assert monitor.format_summary().endswith("caught lying: nobody")
    watchers[0](StrikeGiven(away.address, "rejected_lines", 1))
    assert monitor.format_summary().endswith(f"caught lying: {away.address} by 1 of 1")


def test_a_demo_of_hearsay_shows_the_lies_that_are_believed(terminal: Open) -> None:
    hearsay = ("--set", "gossip.trust=hearsay", "--change-every-s", "0")
    demo = Demo(terminal, "--liars", "1", "--attack", "freeze", *hearsay)
    *_, liar = demo.addresses
    shell = demo.terminal
    shell.wait_line(AT + rf"\S+ --> \d, reported by {liar}")
    honest = "|".join(demo.addresses[:-1])
    false = rf"({honest}) believes ({honest}) --> \d"
    shell.wait_line(
        AT + rf"cluster: \d+ of 12 member states are correct \(false: {false}\); caught lying: .*"
    )


class ManualTimeoutEvent(Flag):
    """An event whose wait times out only when the test says so."""

    is_late = Flag()
    waits: list[float]

    def wait(self, timeout: float | None = None) -> bool:
        assert timeout is not None
        self.waits.append(timeout)
        gevent.wait([self, self.is_late], count=1)
        self.is_late.clear()
        return self.is_set()


def test_random_changes_pause_after_a_change_by_the_user(
    start: StartDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, other = (start(address) for address in free_addresses(2))
    changes: list[tuple[int, int]] = []

    def note(event: Event) -> None:
        if isinstance(event, OwnStateSet):
            changes.append((event.previous, event.state))

    other.daemon.watch(note)
    with monkeypatch.context() as patched:
        patched.setattr(ManualTimeoutEvent, "waits", [], raising=False)
        patched.setattr(demo_module, "Flag", ManualTimeoutEvent)
        changing = gevent.spawn(change_states_forever, reader.daemon, [other.daemon], 5.0, Random(1))
        wait_until(lambda: len(ManualTimeoutEvent.waits) == 1, "the first wait")
        reader.daemon.set_state(7)
        wait_until(lambda: len(ManualTimeoutEvent.waits) == 2, "another one, as long as the first")
        assert (ManualTimeoutEvent.waits, changes) == ([5.0, 5.0], [])
        ManualTimeoutEvent.is_late.set()
        wait_until(lambda: len(changes) == 1, "the first change")
        gevent.kill(changing)

    hasty = gevent.spawn(change_states_forever, reader.daemon, [other.daemon], 0.001, Random(1))
    wait_until(lambda: len(changes) > 100, "a hundred changes")
    gevent.kill(hasty)
    assert all(before != after for before, after in changes)


def test_ctrl_c_clears_and_ctrl_d_ends_the_demo(terminal: Open) -> None:
    shell = Demo(terminal).terminal
    shell.type("rubbish")
    shell.wait(lambda: shell.prompt() == "rubbish")
    shell.type(CTRL_C)
    shell.wait(lambda: shell.prompt() == "")
    shell.type(CTRL_D)
    assert shell.wait_exit() == 0


def test_sigterm_at_the_prompt_leaves_the_terminal_as_it_was(terminal: Open) -> None:
    shell = Demo(terminal).terminal
    shell.type("half")
    shell.wait(lambda: shell.prompt() == "half")
    assert shell.modes()[3] & (termios.ECHO | termios.ICANON) == 0, "the prompt reads single keys"
    os.kill(shell.child.pid, signal.SIGTERM)
    assert shell.wait_exit() == 0
    assert shell.modes() == shell.modes_before
    assert shell.modes()[3] & termios.ECHO
    assert "Traceback" not in "".join(shell.seen)


@pytest.mark.portable
def test_a_first_node_tells_how_to_join_a_second_and_that_works(terminal: Open) -> None:
    first_port, second_port = free_ports(2)
    first, second = f"{HOST}:{first_port}", f"{HOST}:{second_port}"
    shell = terminal(*GOSSIPD, "--listen", first, *QUICK)
    shell.wait_line(f"gossipd listens on {first}, state 0")
    shell.wait_line("join a second node:")
    printed = shell.wait_line(r"  (\S.*)")[1]  # a line of its own, which 80 columns hold
    shell.wait_line("help lists the commands; Ctrl-D stops the node")
    python, *args = command = shlex.split(printed)
    assert args == [*GOSSIPD[1:], "--listen", second, "--join", first]
    assert shutil.which(python)

    other = terminal(*command)
    other.wait_line(f"joining {first}")
    other.wait_line(_toolbar(second, state=0, members=2))
    shell.wait_line(AT + f"{second} has joined with state 0")
    shell.type("members\r")
    shell.wait_line(rf"{second}  0 +healthy")
    other.type("8\r")
    shell.wait_line(AT + f"{second} --> 8")
    shell.wait_line(_toolbar(first, state=0, members=2))


def test_the_command_for_a_second_node_names_the_cluster(terminal: Open) -> None:
    first, second = (f"{HOST}:{port}" for port in free_ports(2))
    shell = terminal(*GOSSIPD, "--listen", first, "--set", "node.cluster=prod", *QUICK)
    shell.wait(lambda: shell.prompt() == "")
    assert re.search(rf"--join {first} --set node.cluster=prod", "".join(shell.seen))

    other = terminal(*GOSSIPD, "--listen", second, "--join", first, *QUICK)
    other.wait_line(
        AT + rf"{first} is in cluster prod, but this node is in an unnamed cluster; node\.cluster must match"
    )


def test_a_node_that_cannot_join_reports_the_reason_and_its_recovery(terminal: Open) -> None:
    first, second = (f"{HOST}:{port}" for port in free_ports(2))
    shell = terminal(*GOSSIPD, "--listen", first, "--join", second, "--join", "nobody.invalid:1", *QUICK)
    shell.wait_line(AT + rf"can't join {second}: refused; trying again")
    shell.wait_line(AT + r"can't join nobody\.invalid:1: .+")
    terminal(*GOSSIPD, "--listen", second, *QUICK)
    shell.wait_line(AT + rf"{second} is responding now")
    assert sum(f"can't join {second}" in line for line in shell.seen) == 1


def test_ctrl_c_while_it_stops_ends_without_a_traceback(terminal: Open) -> None:
    with contextlib.closing(Peer(silent=True)) as peer:
        (port,) = free_ports(1)
        shell = terminal(*GOSSIPD, "--listen", f"{HOST}:{port}", "--join", peer.address)
        shell.wait(lambda: shell.prompt() == "" and peer.connection_count > 0)
        shell.type(CTRL_D)
        shell.wait(lambda: _pause_if_stopping(shell, port))
        shell.type(CTRL_C)
        shell.child.send_signal(signal.SIGCONT)
        assert shell.wait_exit() == 130
    assert shell.lines()[-1].endswith("gossipd: interrupted")


def _pause_if_stopping(shell: Terminal, port: int) -> bool:
    """Pause the process, and leave it paused if it is in its shutdown, which lasts only a second."""
    shell.child.send_signal(signal.SIGSTOP)
    if shell.modes() == shell.modes_before:
        try:
            socket.create_connection((HOST, port)).close()
        except ConnectionRefusedError:
            return True
    shell.child.send_signal(signal.SIGCONT)
    return False


# The terminal itself.


@pytest.mark.parametrize("args", [[], ["--no-shell"]])
def test_a_closed_terminal_stops_the_node_gracefully(terminal: Open, tmp_path: Path, args: list[str]) -> None:
    log = tmp_path / "log"
    shell = terminal(
        *GOSSIPD, "--listen", f"{HOST}:{free_ports(1)[0]}", "--log-file", str(log), *QUICK, *args
    )
    wait_until(lambda: log.exists() and "listener_started" in log.read_text(), "the start")
    if not args:
        shell.wait(lambda: shell.prompt() == "")
    assert shell.hang_up_and_wait() == 0
    last = log.read_text().splitlines()[-1]
    assert '"event":"node_stopped"' in last
    assert '"exit_status":0' in last


def test_an_ignored_sighup_stays_ignored(terminal: Open) -> None:
    ignoring = ["sh", "-c", 'trap "" HUP; exec "$@"', "sh"]
    port = free_ports(1)[0]
    shell = terminal(*ignoring, *GOSSIPD, "--listen", f"{HOST}:{port}", "--no-shell", *QUICK)
    wait_until(lambda: answers(port), "an answer")
    os.kill(shell.child.pid, signal.SIGHUP)
    for _ in range(20):
        assert answers(port)
    os.kill(shell.child.pid, signal.SIGTERM)
    assert shell.wait_exit() == 0


@pytest.mark.parametrize("file", ["-", "/dev/stdout"])
def test_a_log_on_the_shells_terminal_is_shown_above_the_prompt(terminal: Open, file: str) -> None:
    shell = terminal(*GOSSIPD, "--listen", f"{HOST}:{free_ports(1)[0]}", "--log-file", file, *QUICK)
    shell.wait(lambda: shell.prompt() == "")
    assert any('"event":"listener_started"' in line for line in shell.lines())
    shell.type("member")
    nobody = f"{HOST}:{free_ports(1)[0]}"
    shell.wait(lambda: shell.prompt() == "member")
    shell.type(f"\x15+{nobody}\r")
    shell.wait(lambda: any('"event":"pull_failed"' in line for line in shell.lines()))
    shell.wait(lambda: shell.prompt() == "")
    shell.type("\x04")
    assert shell.wait_exit() == 0


def test_ctrl_d_stops_a_node_whose_output_is_piped_on(terminal: Open) -> None:
    shell = terminal("sh", "-c", '"$@" 2>/dev/null | cat', "sh", *GOSSIPD, HOST, str(free_ports(1)[0]), "3")
    shell.type("?\r")
    shell.wait_line(r"127\.0\.0\.1:\d+ --> 3")
    shell.type("\x04")
    assert shell.wait_exit() == 0


def test_a_failed_join_is_reported_once(terminal: Open) -> None:
    shell = terminal(*GOSSIPD, "--listen", f"{HOST}:{free_ports(1)[0]}", *QUICK)
    nobody = f"{HOST}:{free_ports(1)[0]}"
    shell.wait(lambda: shell.prompt() == "")
    shell.type(f"+{nobody}\r")
    shell.wait_line(f"{nobody} failed: refused")
    shell.wait(lambda: shell.prompt() == "")
    printed = [line for line in shell.lines() if nobody in line and "> " not in line]
    assert printed == [f"{nobody} failed: refused"]


def test_a_node_in_the_background_has_no_shell_but_tells_how_to_open_one(terminal: Open) -> None:
    address = f"{HOST}:{free_ports(1)[0]}"
    shell = terminal("bash", "--norc", "-i")
    shell.type(f"{shlex.join([*GOSSIPD, '--listen', address])} &\r")
    shell.wait_line(rf".*gossipd listens on {address}, state 0")
    printed = shell.wait_line(r"open its shell with:  (\S.*)")[1]
    assert shlex.split(printed)[1:] == [*GOSSIPD[1:], "attach", address]
    shell.type(f"{shlex.join([*GOSSIPD, 'call', 'state', '--socket', address])}\r")
    shell.wait_line(f"{address} --> 0")  # the terminal has not stopped it
    shell.wait(shell.is_child_in_foreground)
    shell.type("fg\r")
    shell.wait(
        lambda: not shell.is_child_in_foreground()
    )  # bash shows the command before it gives it the terminal
    shell.type(CTRL_C)
    shell.wait(shell.is_child_in_foreground)
    shell.type("exit\r")
    assert shell.wait_exit() == 0
