"""The load tester's TLS: a node's own credentials and handshake."""

from time import monotonic
from typing import NamedTuple

from gevent import socket

from gossip.common.addressing.own_address import detect_own_ip
from gossip.core.settings import TlsSettings
from gossip.core.wire.address import Address
from gossip.server.net.source_ip import choose_source_ip, source_ip_for
from gossip.server.net.tls.connection import TlsConnection
from gossip.server.net.tls.errors import TlsFileError
from gossip.server.net.tls.files import Credentials
from gossip.server.net.tls.identity import build_identity, load_identity
from gossip.server.net.tls.policy import Transport


class ClientTls(NamedTuple):
    """What a client needs for TLS. Unlike an SSL context, it can be pickled for a worker."""

    credentials: Credentials
    source_ip: str | None
    is_optional: bool  # tls.mode = "prefer"

    def make_transport(self) -> Transport:
        """Return a transport that, unlike a node's, accepts a trusted certificate at any address."""
        identity = build_identity(self.credentials)

        def handshake(sock: socket.socket, _peer: Address, deadline: float) -> TlsConnection:
            connection = TlsConnection(sock, identity, is_server=False)
            connection.settimeout(deadline - monotonic())
            connection.handshake()
            return connection

        return handshake


def load_client_tls(settings: TlsSettings, target: Address) -> ClientTls:
    """Read a secret, a pass or PEM files as a node does. Raise ValueError if they are unusable."""
    own_ip = detect_own_ip([str(target)])
    try:
        identity = load_identity(settings, own_ip)
    except TlsFileError as error:
        raise ValueError(str(error)) from None
    # A pass is valid only from its IPs, and on a host with several IPs the kernel may choose another.
    covered = [] if own_ip in identity.cert.ips else sorted(identity.cert.ips)
    sources = (source_ip_for(target, choose_source_ip("::", Address(ip, 0))) for ip in covered)
    return ClientTls(identity.credentials, next(filter(None, sources), None), settings.mode == "prefer")
