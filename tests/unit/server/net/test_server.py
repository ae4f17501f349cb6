"""The wildcard `::` serves every IP version that the kernel has."""

import errno

import pytest
from gevent import socket

from gossip.server.net.server import open_listening_socket


def test_only_the_wildcard_falls_back_to_ipv4_on_a_kernel_without_ipv6(monkeypatch):
    class Ipv4Socket(socket.socket):
        def __init__(self, family, kind):
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "not supported")
            super().__init__(family, kind)

    monkeypatch.setattr(socket, "socket", Ipv4Socket)
    with open_listening_socket("::", 0, 1) as sock:
        assert sock.getsockname()[0] == "0.0.0.0"
    with pytest.raises(OSError, match="not supported"):
        open_listening_socket("::1", 0, 1)
