"""A node keeps gossiping, and stops gracefully, while its shell cannot write."""

import os
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from gossip.features.shell.notice_queue import NoticeQueue, NoticeStream
from tests.support.processes import GOSSIPD, QUICK, Node, Spawn, free_ports
from tests.support.terminal.emulator import Terminal


@dataclass
class Pair:
    """A node with its shell on `screen`, and a peer."""

    screen: Terminal
    peer: Node
    log: Path

    def check_gossip(self) -> None:
        """Change the peer's state twice, and wait each time until the node has logged the change."""
        for count, state in enumerate("78", 1):
            self.peer.ask(state)
            self.screen.wait(lambda count=count: self.log.read_text().count('"state_changed"') >= count)

    def check_graceful_stop(self) -> None:
        self.screen.child.send_signal(signal.SIGTERM)
        self.screen.wait(lambda: self.screen.child.poll() is not None)
        assert self.screen.child.wait() == 0
        assert self.screen.modes() == self.screen.modes_before
        self.peer.wait_event("member_blacklisted", status="left")


@pytest.fixture
def pair(tmp_path: Path, spawn: Spawn) -> Iterator[Pair]:
    own, other = free_ports(2)
    log = tmp_path / "node.log"
    peer = spawn(Node, other)
    command = [
        *GOSSIPD,
        "--listen",
        f"127.0.0.1:{own}",
        "--join",
        peer.address,
        "--log-file",
        str(log),
        *QUICK,
    ]
    screen = Terminal(tmp_path, command, rows=40, columns=200)
    try:
        screen.wait(lambda: screen.prompt() == "" and "2 members" in "".join(screen.lines()))
        yield Pair(screen, peer, log)
    finally:
        screen.close()


def test_the_shell_resumes_after_a_stopped_terminal(pair: Pair) -> None:
    pair.screen.set_output_stopped(True)
    pair.screen.type("state 3\r")
    pair.check_gossip()
    pair.screen.set_output_stopped(False)
    pair.screen.wait_line(f"..:..:.. {pair.peer.address} --> 8")
    pair.screen.wait_line(r"127.0.0.1:\d+ --> 3")
    pair.screen.set_output_stopped(True)
    pair.check_graceful_stop()


@pytest.mark.parametrize(
    ("command", "shown"),
    [("watch", "q quit"), ("trace {peer}", "tracing"), ("set | echo pa$((1))ger; exec sleep 600", "pa1ger")],
)
def test_a_stopped_terminal_blocks_no_view(pair: Pair, command: str, shown: str) -> None:
    pair.screen.type(command.format(peer=pair.peer.address) + "\r")
    pair.screen.wait_line(f".*{shown}.*")
    pair.screen.set_output_stopped(True)
    pair.check_gossip()
    pair.check_graceful_stop()


def test_a_redirection_to_a_fifo_waits_for_its_reader_or_for_ctrl_c(pair: Pair, tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    pair.screen.type(f"help > {fifo}\r")
    pair.screen.wait_line(".* waiting for .*")
    pair.check_gossip()
    pair.screen.type("\x03")
    pair.screen.wait_line(".*interrupted")
    pair.screen.type(f"members > {fifo}\r")
    with subprocess.Popen(["cat", str(fifo)], stdout=subprocess.PIPE) as reader:
        pair.screen.wait(lambda: reader.poll() is not None)
        assert reader.communicate()[0].startswith(b"address ")


def test_notices_for_a_stopped_terminal_are_bounded() -> None:
    notices = NoticeQueue()
    stray = NoticeStream(notices.add, 1)
    for number in range(600):
        print("warning", number, file=stray)
    assert notices.drain() == ["(100 notices dropped)", *(f"warning {number}" for number in range(100, 600))]


def test_a_piped_shell_with_a_full_pipe_stops_gracefully(spawn: Spawn) -> None:
    own, other = free_ports(2)
    reading, writing = os.pipe()
    with open(reading, "rb"), open(writing, "wb", buffering=0) as pipe:
        os.set_blocking(writing, False)
        pipe.write(bytes(1 << 22))
        os.set_blocking(writing, True)
        node = spawn(Node, own, stdout=pipe)
        node.type(b"7\n")
        node.wait_event("own_state_set")
        peer = spawn(Node, other, "--join", node.address)
        peer.wait_event("member_added")
        assert node.stop() == 0
        node.wait_event("node_stopped")


def test_a_demo_runs_and_stops_on_a_terminal_that_is_stopped_from_the_start(tmp_path: Path) -> None:
    log = tmp_path / "demo.log"
    log.touch()
    listen = f"127.0.0.1:{free_ports(2)[0]}"
    screen = Terminal(
        tmp_path, [*GOSSIPD, "demo", "--nodes", "2", "--listen", listen, "--log-file", str(log)]
    )
    try:
        screen.set_output_stopped(True)
        screen.wait(lambda: log.read_text().count('"member_added"') >= 2)
        screen.child.send_signal(signal.SIGTERM)
        screen.wait(lambda: screen.child.poll() is not None)
        assert screen.child.wait() == 0
        assert log.read_text().count('"node_stopped"') == 2
    finally:
        screen.close()


@pytest.mark.parametrize("name", ["STOP", "TSTP", "QUIT"])
def test_a_program_that_signals_its_job_does_not_reach_the_node(pair: Pair, name: str) -> None:
    """Editors read Ctrl-Z themselves, and then signal their process group."""
    pair.screen.type(
        f"members | ulimit -c 0; trap : QUIT; kill -{name} 0; read a </dev/tty; echo got ${{#a}}\r"
    )
    pair.screen.wait(lambda: not pair.screen.is_child_in_foreground())
    pair.screen.type("\x1a\x1ckey\r")  # Ctrl-Z and Ctrl-\ send no signal
    pair.screen.wait_line("got 5")
    pair.screen.wait(lambda: pair.screen.prompt() == "")
    pair.check_gossip()
    pair.check_graceful_stop()
