"""A real HAProxy finds its servers by DNS, drops the dead and the drained, and outlasts a restart."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from gevent import socket
from gevent.server import StreamServer
from msgspec.structs import replace

from gossip.core.settings import DnsSettings, Settings
from gossip.features.dns import DnsServer, DnsZone
from gossip.process.wiring import open_dns
from tests.support.daemons import StartDaemon
from tests.support.doc_samples import shipped
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, free_ports
from tests.support.services import configure

HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin:/sbin")
pytestmark = [
    *ON_LOOPBACK,
    pytest.mark.skipif(HAPROXY is None, reason="haproxy is missing; on Debian: apt-get install haproxy"),
]


@contextmanager
def web_server(port: int) -> Iterator[None]:
    """Answer every request with the port. The server outlives its member, so only DNS can remove it."""

    def answer(sock: Any, _: object) -> None:
        sock.recv(65_536)
        sock.sendall(b"HTTP/1.0 200 OK\r\n\r\n%d" % port)

    with StreamServer((HOST, port), answer) as server:
        server.start()
        yield


@contextmanager
def haproxy(folder: Path, dns_port: int, port: int) -> Iterator[None]:
    """Run HAProxy with the bundled configuration, but with frequent DNS queries."""
    config = shipped("haproxy-dns.cfg")
    faster = {"resolve 1s": "resolve 100ms", "retry 1s": "retry 200ms", "other 2s": "other 500ms"}
    for theirs, ours in {":5301": f":{dns_port}", ":8080": f":{port}", **faster}.items():
        assert theirs in config
        config = config.replace(theirs, ours)
    (folder / "haproxy.cfg").write_text(config)
    assert HAPROXY is not None
    with (folder / "haproxy.log").open("wb") as log:
        command = [HAPROXY, "-db", "-f", str(folder / "haproxy.cfg")]
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        yield
    finally:
        process.kill()
        process.wait()


def served_by(port: int) -> str:
    """Return the port of the server that HAProxy chose, or why there is none."""
    try:
        with socket.create_connection((HOST, port), timeout=DEADLINE_S) as sock:
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return b"".join(iter(lambda: sock.recv(65_536), b"")).decode().split("\r\n\r\n")[-1]
    except OSError as error:
        return str(error)


def test_a_killed_member_gets_no_more_requests(tmp_path: Path, start: StartDaemon) -> None:
    first, second, third = free_addresses(3)
    dns_port, port, one, other = free_ports(4)
    node = start(first, tags={"role": "web", "http": str(one)})
    peer = start(second, first, tags={"role": "web", "http": str(other)})
    start(third, first)  # a node that has lost all peers may be partitioned, and lists none for a while
    settings = replace(Settings(), dns=DnsSettings(listen=f":{dns_port}"))
    with ExitStack() as opened:
        server = open_dns(node.daemon, settings, node.log)
        assert server is not None
        opened.callback(server.close)
        for web in (one, other):
            opened.enter_context(web_server(web))
        opened.enter_context(haproxy(tmp_path, dns_port, port))
        both = {str(one), str(other)}
        wait_until(lambda: {served_by(port) for _ in range(4)} == both, "requests to both")
        peer.vanish()
        wait_until(
            lambda: {served_by(port) for _ in range(4)} == {str(one)}, "requests to the living one only"
        )


def test_servers_outlast_a_starting_node_but_not_an_empty_answer(tmp_path: Path, start: StartDaemon) -> None:
    dns_port, port, web = free_ports(3)
    node = start(*free_addresses(1), tags={"role": "web", "http": str(web)})
    configure(node, "health.fail_open=false")
    why_not = None
    zone = DnsZone("gossip", node.daemon, lambda: why_not)
    server = DnsServer(zone, DnsSettings(listen=f":{dns_port}"))
    server.start()
    log = tmp_path / "haproxy.log"
    with closing(server), web_server(web), haproxy(tmp_path, dns_port, port):
        wait_until(
            lambda: served_by(port) == str(web) and "web_last_known/web1" in log.read_text(), "a server"
        )
        why_not = "it is starting"
        wanted = ("'web' has no server available", "'gossipd' has no server available")
        wait_until(lambda: all(each in log.read_text() for each in wanted), "the reaction to SERVFAIL")
        assert served_by(port) == str(web)
        node.daemon.drain("")
        why_not = None
        wait_until(
            lambda: "No server is available" in served_by(port), "the end of requests to the drained host"
        )
