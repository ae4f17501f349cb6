"""Benchmark the CPU cost of TLS at both ends of a pull, against plain text: `python -m tools.bench.tls`."""

from __future__ import annotations

import tempfile
from pathlib import Path
from time import process_time

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.util import terminal
from gossip.core.settings import PullSettings, TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RequestFailure
from gossip.lab.load.target import HOST
from gossip.server.net.client import send_request
from gossip.server.net.tls.policy import TlsPolicy
from tools.bench.rows import BenchRow, format_table, format_us, row_with_baseline
from tools.bench.servers import BenchError, BenchServer, run_node

_ROUNDS = 15
_CALLS = 60
_MEMBERS = 250


def measure(directory: Path, rounds: int = _ROUNDS, calls: int = _CALLS) -> list[BenchRow]:
    """Pull from a node with a secret and from one without, in turns, and compare the CPU time."""
    secret = directory / "secret"
    secret.write_text(format_secrets([generate_secret()]), "utf-8")
    secret.chmod(0o600)
    tls = TlsPolicy(TlsSettings(mode="require", secret=(str(secret),)), Address(HOST, 1), lambda _: None)
    settings = f"tls.secret={secret}", "tls.mode=require", "tls.hello_wait_s=0.01"
    with run_node(_MEMBERS) as plain, run_node(_MEMBERS, *settings) as secured:
        turns = [(_cpu_s(secured, tls, calls), _cpu_s(plain, None, calls)) for _ in range(rounds)]
    by_tls, in_plain = zip(*turns, strict=True)
    return [
        row_with_baseline(
            f"{end}, CPU time per TLS pull of {_MEMBERS} members", ours, theirs, format_us, "in plaintext"
        )
        for end, ours, theirs in zip(
            ("server", "client"), zip(*by_tls, strict=True), zip(*in_plain, strict=True), strict=True
        )
    ]


def _cpu_s(server: BenchServer, tls: TlsPolicy | None, requests: int) -> tuple[float, float]:
    """Make `requests` pulls. Return the CPU seconds per pull of the server, and of this process."""
    limits = PullSettings()
    before = server.cpu_s
    began = process_time()
    for _ in range(requests):
        result = send_request(server.address, b"", b"", limits, limits.pull_timeout_s, None, tls)
        if isinstance(result, RequestFailure):
            raise BenchError(f"{server.address}: {result.reason}: {result.detail}")
    return (server.cpu_s - before) / requests, (process_time() - began) / requests


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        terminal.print_lines([format_table(measure(Path(name)))])
