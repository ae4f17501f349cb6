"""Socket features differ between systems; an option that is only an optimisation may fail."""

import errno
import socket

import pytest

from gossip.common.util import system
from tests.support.processes import HOST


class Emulated(socket.socket):
    """A socket under an emulator for another architecture, which supports few options."""

    def setsockopt(self, *_: object) -> None:
        raise OSError(errno.ENOPROTOOPT, "Protocol not available")


def test_request_works_where_options_are_refused() -> None:
    with socket.create_server((HOST, 0)) as server, Emulated() as sock:
        system.bind_source_ip(sock, HOST)
        system.defer_handshake_ack(sock)
        sock.connect(server.getsockname())
        client, (ip, _) = server.accept()
        with client:
            sock.sendall(b"#ask\n")
            assert (ip, client.recv(5)) == (HOST, b"#ask\n")


@pytest.mark.portable
def test_what_was_read_is_acknowledged() -> None:
    with socket.create_server((HOST, 0)) as server, socket.create_connection(server.getsockname()) as sock:
        client, _ = server.accept()
        with client:
            sock.setblocking(False)
            sent = sock.send(bytes(4 * 1024 * 1024))
            assert 0 < system.unacknowledged_bytes(sock) <= sent
            while sent > 0:
                sent -= len(client.recv(65_536))
            while system.unacknowledged_bytes(sock):
                pass
