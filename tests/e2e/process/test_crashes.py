"""A node reports every crash, and takes no fault of a client for one."""

import json
import signal
import socket
import struct
import sys
from urllib.request import urlopen

import pytest

from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, ROOT, HeadlessNode, answers, free_ports, settings

WITH_BUG = f"""
import signal, sys
sys.path.insert(0, {str(ROOT)!r})
import gossipd
import gevent
gevent.signal_handler(signal.SIGUSR1, gevent.spawn_later, 0, lambda: 1 / 0)
sys.exit(gossipd.run())
"""
BAD_INPUT = (b"", b"\xff\x00" * 500, b"#question \n", b'{"do":"run"}\n', b"GET /%ff HTTP/9\r\n\r\n")


class BuggyNode(HeadlessNode):
    """On SIGUSR1, it starts a timer that raises and that nothing waits for."""

    program = (sys.executable, "-c", WITH_BUG)


def test_a_crash_in_any_greenlet_is_logged_and_fails_the_test(tmp_path):
    node = BuggyNode(tmp_path, *free_ports(1))
    try:
        node.wait_event("control_opened")
        wait_until(lambda: answers(node.port), "the end of the start")
        node.popen.send_signal(signal.SIGUSR1)
        (crash,) = node.wait_event("greenlet_crashed")
        assert "ZeroDivisionError" in crash["traceback"]
        assert node.stop() == 1
    finally:
        with pytest.raises(AssertionError, match="greenlet_crashed"):
            node.kill()


def send_and_reset(address, data):
    with socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET) as sock:
        sock.connect(address)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.sendall(data)


def test_bad_requests_and_clients_that_disconnect_leave_the_node_healthy(spawn):
    port, http, dns = free_ports(3)
    options = settings(
        http__listen=f"{HOST}:{http}",
        dns__listen=f"{HOST}:{dns}",
        hooks__run="query=seq 100",
        services__shop__port_tag="http",
    )
    node = spawn(HeadlessNode, port, *options)
    control = node.wait_event("control_opened")[0]["socket"]
    for address in ((HOST, port), (HOST, http), (HOST, dns), control):
        for data in BAD_INPUT:
            send_and_reset(address, data)
    for page in ("/metrics", "/page/events", "/page/machines", "/v1/health/service/shop?index=1"):
        send_and_reset((HOST, http), f"GET {page} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
    with socket.socket(socket.AF_UNIX) as sock:  # stops reading, so that the answer cannot be sent
        sock.connect(control)
        assert sock.recv(4096)
        sock.shutdown(socket.SHUT_RD)
        sock.sendall(json.dumps({"do": "run", "id": 1, "line": "ask load", "live": True}).encode() + b"\n")
        node.wait_event("hook_finished")
    with urlopen(f"http://{HOST}:{http}/healthz", timeout=DEADLINE_S) as response:
        assert response.status == 200
    assert node.stop() == 0
