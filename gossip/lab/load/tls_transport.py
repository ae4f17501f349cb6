"""The load tester's TLS transport: a node's own handshake, with the credentials of `--secret`."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

from gevent import socket

from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.lab.load.target import HOST, TargetError
from gossip.server.net.tls.connection import TlsConnection
from gossip.server.net.tls.files import TlsFileError
from gossip.server.net.tls.identity import load_identity
from gossip.server.net.tls.policy import Transport


def make_tls_transport(key_and_certificate: str, trusted_cas: str) -> Transport:
    """Return a transport that presents and trusts these PEM texts. Raise TargetError if they are unusable.

    Unlike a node's `TlsPolicy`, the transport does not check which IPs the target's certificate covers, so a
    node can be tested at any of its addresses.
    """
    with TemporaryDirectory(prefix="gossipd-load-") as directory:  # only its owner can enter it
        own = Path(directory, "certificate.pem")
        own.write_text(key_and_certificate, "ascii")
        cas = Path(directory, "cas.pem")
        cas.write_text(trusted_cas, "ascii")
        try:
            identity = load_identity(
                TlsSettings(mode="require", cert=str(own), key=str(own), ca=str(cas)), HOST
            )
        except TlsFileError as error:
            raise TargetError(f"--secret: its certificate cannot be used: {error}") from None

    def handshake(sock: socket.socket, _peer: Address, deadline: float) -> TlsConnection:
        connection = TlsConnection(sock, identity, is_server=False)
        connection.settimeout(deadline - monotonic())
        connection.handshake()
        return connection

    return handshake
