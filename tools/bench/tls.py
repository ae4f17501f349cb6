"""Benchmark the CPU cost of a TLS request, against bare `ssl` sockets: `python -m tools.bench.tls`."""

import socket
import ssl
import tempfile
from collections.abc import Callable
from pathlib import Path
from time import process_time

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.util import terminal
from gossip.core.settings import PullSettings, TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RequestFailure
from gossip.lab.load.target import HOST
from gossip.server.net.client import send_request
from gossip.server.net.tls.identity import load_identity
from gossip.server.net.tls.policy import TlsPolicy
from tools.bench.bare_servers import BARE_SERVER_COMMAND
from tools.bench.rows import BenchRow, alternate, for_manual, format_ms, format_table, row_with_baseline
from tools.bench.servers import BenchError, BenchServer, run_baseline_server, run_node

_ROUNDS = 21
_CALLS = 20
_MEMBERS = 250
_CHUNK = 65_536
_BARE_RATIO_MAX = 1.3  # gevent, admission control and the checks of the peer may add this much to OpenSSL


def measure(directory: Path, rounds: int = _ROUNDS, calls: int = _CALLS) -> list[BenchRow]:
    """Pull from a node with a secret, in turns with a bare client and server that move the same bytes."""
    secret = directory / "secret"
    secret.write_text(format_secrets([generate_secret()]), "utf-8")
    secret.chmod(0o600)
    settings = TlsSettings(mode="require", secret=(str(secret),))
    policy = TlsPolicy(settings, Address(HOST, 1), lambda _: None)
    context = load_identity(settings, HOST).client_context
    table = directory / "tls-table"
    with run_node(_MEMBERS, f"tls.secret={secret}", "tls.mode=require") as node:
        table.write_bytes(_pull(node, policy))
        with run_baseline_server([*BARE_SERVER_COMMAND, str(secret)], table) as bare:
            ours, theirs = alternate(
                rounds,
                lambda: _cpu_s(node, lambda: _pull(node, policy), calls),
                lambda: _cpu_s(bare, lambda: _pull_bare(bare, context), calls),
            )
    label = f"CPU time for a TLS request for {_MEMBERS} members, both ends together"
    row = row_with_baseline(label, ours, theirs, format_ms, "with bare `ssl` sockets", _BARE_RATIO_MAX)
    return [for_manual(row)]


def _pull(server: BenchServer, policy: TlsPolicy) -> bytes:
    """Return the server's table, as a node reads it. Raise BenchError if the request fails."""
    limits = PullSettings()
    result = send_request(server.address, b"", b"", limits, limits.pull_timeout_s, None, policy)
    if isinstance(result, RequestFailure):
        raise BenchError(f"{server.address}: {result.reason}: {result.detail}")
    return result.data


def _pull_bare(server: BenchServer, context: ssl.SSLContext) -> bytes:
    with context.wrap_socket(socket.socket()) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.connect(tuple(server.address))
        sock.sendall(b"\n")
        return b"".join(iter(lambda: sock.recv(_CHUNK), b""))


def _cpu_s(server: BenchServer, pull: Callable[[], bytes], calls: int) -> float:
    """Return the CPU seconds per call of `pull`, of the server and this process together."""
    before = server.cpu_s + process_time()
    for _ in range(calls):
        pull()
    return (server.cpu_s + process_time() - before) / calls


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        terminal.print_lines([format_table(measure(Path(name)))])
