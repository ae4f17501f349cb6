"""A node answers pulls and probes while one of its greenlets waits for ten seconds.

Nothing is monkey-patched, so one call of the standard library in place of gevent's would stall the node.
"""

import fcntl
import json
import signal
import socket
import struct
import sys
import termios
import time

import pytest

from gossip.common.control.sockets import connect
from gossip.common.util.system import defer_handshake_ack
from gossip.core.wire.messages import parse_ack
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import (
    GOSSIPD,
    HOST,
    ROOT,
    HeadlessNode,
    Peer,
    answers,
    free_ports,
    settings,
)
from tests.support.terminal.emulator import Terminal

WAIT_S = 10
ANSWER_S = 5  # less than any of the waits, of which a name lookup's is the shortest


def request(port, line):
    with socket.socket() as sock:
        sock.settimeout(ANSWER_S)
        if line:
            defer_handshake_ack(sock)  # as nodes do, so that the line arrives with the connection
        sock.connect((HOST, port))
        sock.sendall(line)
        with sock.makefile("rb") as reply:
            return reply.read().splitlines()


def check_answers(port):
    """Pull from the node and probe it for `WAIT_S`. Every request must get an answer."""
    ends_at = time.monotonic() + WAIT_S
    is_acked = []
    while time.monotonic() < ends_at:
        assert f":{port},".encode() in request(port, b"")[0]
        nonce = str(len(is_acked)).encode()
        acks = filter(None, map(parse_ack, request(port, b"#ask " + nonce + b"\n")))
        is_acked.append([ack.nonces for ack in acks] == [(nonce,)])
        time.sleep(0.1)
    # If this test is descheduled before it sends its line, the protocol lets the node reply with its table.
    assert is_acked.count(True) > is_acked.count(False)


@pytest.fixture
def port():
    return free_ports(1)[0]


@pytest.fixture
def silent():
    peer = Peer(silent=True)
    yield peer
    peer.close()


@pytest.fixture
def screen(tmp_path, port):
    pager = "PAGER=sh -c 'echo paging; read key </dev/tty'"
    opened = Terminal(tmp_path, ["env", pager, *GOSSIPD, "--listen", f"{HOST}:{port}"], rows=24, columns=80)
    try:
        opened.wait(lambda: opened.prompt() == "")
        yield opened
    finally:
        opened.close()


def test_an_open_prompt(screen, port):
    screen.type("memb")
    check_answers(port)
    screen.type("ers\r")
    screen.wait_line(f"{HOST}:{port} .*")


def test_an_open_pager(screen, port):
    screen.type("set\r")
    screen.wait_line("paging")
    check_answers(port)
    screen.type("\r")
    screen.wait(lambda: screen.prompt() == "")


def test_a_slow_pipe_at_the_prompt(screen, port):
    screen.type("members | echo be$((1))gun; sleep 10; echo en$((1))ded\r")
    screen.wait_line("be1gun")
    check_answers(port)
    screen.wait_line("en1ded")


class NodeWithSilentNameServer(HeadlessNode):
    """Names that end in .test resolve to this host, but lookups hang while the file `silent` exists."""

    program = (
        sys.executable,
        "-c",
        f"""
import _socket, os, sys, time
sys.path.insert(0, {str(ROOT)!r})
look_up = _socket.getaddrinfo

def getaddrinfo(host, port, family=0, kind=0, protocol=0, flags=0):
    if str(host).endswith(".test") and not flags & _socket.AI_NUMERICHOST:
        while os.path.exists("silent"):
            open(host, "w").close()
            time.sleep(0.05)
        host = {HOST!r}
    return look_up(host, port, family, kind, protocol, flags)

_socket.getaddrinfo = getaddrinfo
import gossipd
sys.exit(gossipd.run())
""",
    )

    def list_first_arguments(self, state):
        """The node chooses its own IP, and so keeps looking for the route to its seed."""
        return ["--listen", f":{self.port}"]


def test_a_name_server_that_does_not_answer(spawn, port, tmp_path):
    closed = free_ports(1)[0]
    options = settings(
        checks__web=f"tcp://check.test:{closed}",
        log__sinks=f"stdout,tcp://logs.test:{closed}",
        node__data_dir=tmp_path / "data",
    )
    node = spawn(NodeWithSilentNameServer, port, "--join", f"seed.test:{closed}", *options)
    node.wait_event("control_opened")
    (node.home / "silent").touch()
    wait_until((node.home / "seed.test").exists)
    check_answers(port)
    wait_until(lambda: (node.home / "check.test").exists() and (node.home / "logs.test").exists())
    assert node.stop() == 0


class NodeWithSlowIssuer(HeadlessNode):
    """The issuer inherits this node's `sys.path`, and so loads a `sitecustomize.py` of the node's home."""

    program = (
        sys.executable,
        "-c",
        f"import os, sys; sys.path[:0] = [os.getcwd(), {str(ROOT)!r}]; "
        "import gossipd; sys.exit(gossipd.run())",
    )


def test_a_slow_issuer_during_a_reload(spawn, port, tmp_path):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(launch.run([*GOSSIPD, "secret"]).stdout)
    node = spawn(NodeWithSlowIssuer, port, "--secret", str(secret), *settings(tls__mode="prefer"))
    node.wait_event("control_opened")
    waiting = node.home / "waiting"
    (node.home / "sitecustomize.py").write_text(
        "import os, time\nopen('waiting', 'w').close()\nwhile os.path.exists('waiting'): time.sleep(0.05)\n"
    )
    secret.write_text(f"{secret.read_text()}\n# edited\n")
    node.popen.send_signal(signal.SIGHUP)
    wait_until(waiting.exists)
    try:
        check_answers(port)
    finally:
        waiting.unlink()
    node.wait_event("user_command", outcome="ok")


def test_a_hanging_check(spawn, port, silent):
    options = settings(
        checks__program="exec:sh -c 'touch begun; exec sleep 60'",
        checks__web=f"http://{silent.address}/",
        health__every_s=60,
        health__timeout_s=60,
    )
    node = spawn(HeadlessNode, port, *options)
    wait_until(lambda: (node.home / "begun").exists() and silent.connection_count and answers(port))
    check_answers(port)
    assert node.stop() == 0


def test_a_hanging_hook(spawn, port):
    options = settings(hooks__run="member-join=sh -c 'touch begun; exec sleep 60'", hooks__timeout_s=60)
    node = spawn(HeadlessNode, port, *options)
    spawn(HeadlessNode, free_ports(1)[0], "--join", node.address)
    wait_until((node.home / "begun").exists)
    check_answers(port)
    assert node.stop() == 0


def test_a_hanging_receiver(spawn, port, silent):
    node = spawn(HeadlessNode, port, *settings(notify__urls=f"http://{silent.address}/"))
    peer = spawn(HeadlessNode, free_ports(1)[0], "--join", node.address)
    node.wait_event("member_added")
    peer.kill()
    wait_until(lambda: silent.connection_count)
    check_answers(port)


@pytest.mark.parametrize("scheme", ["http", "https", "relp"])
def test_a_hanging_collector(spawn, port, silent, tmp_path, scheme):
    sinks = f"stdout,{scheme}://{silent.address}"
    spawn(HeadlessNode, port, *settings(log__sinks=sinks, node__data_dir=tmp_path / "data"))
    wait_until(lambda: silent.connection_count and answers(port))
    check_answers(port)


def count_unread_bytes(sock):
    return struct.unpack("i", fcntl.ioctl(sock, termios.FIONREAD, bytes(4)))[0]


def test_a_control_client_that_does_not_read(spawn, port, tmp_path):
    path = tmp_path / "s"
    spawn(HeadlessNode, port, *settings(control__socket=path)).wait_event("control_opened")
    requests = (json.dumps({"do": "run", "id": number, "line": "set"}) for number in range(1, 201))
    with connect(path) as sock:
        sock.sendall("".join(f"{each}\n" for each in requests).encode())  # for megabytes of responses
        wait_until(lambda: count_unread_bytes(sock) > 4096)
        check_answers(port)
