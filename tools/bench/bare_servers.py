"""The baselines in Python: servers that only send a file to each client, as a library's manual would.

Usage: `python -m tools.bench.bare_servers [SECRET] PORT FILE`. Prints a line once it listens on loopback.
"""

import socket
import sys
from pathlib import Path

from gevent.server import StreamServer

from gossip.core.settings import ListenerSettings, TlsSettings
from gossip.lab.load.target import HOST
from gossip.server.net.tls.identity import load_identity

BARE_SERVER_COMMAND = (sys.executable, "-m", "tools.bench.bare_servers")


def _serve_plaintext(port: int, table: bytes) -> None:
    """Run gevent's `StreamServer` forever."""
    server = StreamServer((HOST, port), lambda sock, _: sock.sendall(table), ListenerSettings().backlog)
    server.start()
    print("listening", flush=True)
    server.serve_forever()


def _serve_tls(port: int, table: bytes, secret: str) -> None:
    """Serve one client at a time with blocking `ssl` sockets, and a node's certificates and TLS options."""
    context = load_identity(TlsSettings(mode="require", secret=(secret,)), HOST).server_context
    with context.wrap_socket(socket.create_server((HOST, port)), server_side=True) as listener:
        print("listening", flush=True)
        while True:
            client, _ = listener.accept()
            with client:
                client.recv(1)  # the empty request line
                client.sendall(table)


if __name__ == "__main__":
    *secrets, port, file = sys.argv[1:]
    if secrets:
        _serve_tls(int(port), Path(file).read_bytes(), secrets[0])
    else:
        _serve_plaintext(int(port), Path(file).read_bytes())
