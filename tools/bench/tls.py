"""What TLS costs both ends of a pull, compared with plain text: `python -m tools.bench.tls`."""

from __future__ import annotations

import tempfile
from pathlib import Path
from time import process_time

from gossip.config.secret_file import new_secret, written
from gossip.core.settings import PullSettings, TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import Failure
from gossip.load.target import HOST
from gossip.net.client import call
from gossip.net.tls.policy import Tls
from gossip.util import terminal
from tools.bench.rows import Row, as_markdown, compared, us
from tools.bench.servers import BenchError, Server, node

_ROUNDS, _CALLS, _MEMBERS = 15, 60, 250


def measure(folder: Path, rounds: int = _ROUNDS, calls: int = _CALLS) -> list[Row]:
    """Pull from a node with a secret and from one without, in turns, and compare the CPU time."""
    secret = folder / "secret"
    secret.write_text(written([new_secret()]), "utf-8")
    secret.chmod(0o600)
    tls = Tls(TlsSettings(mode="require", secret=(str(secret),)), Address(HOST, 1), lambda _: None)
    settings = f"tls.secret={secret}", "tls.mode=require", "tls.hello_wait_s=0.01"
    with node(_MEMBERS) as plain, node(_MEMBERS, *settings) as closed:
        turns = [(_cpu_s(closed, tls, calls), _cpu_s(plain, None, calls)) for _ in range(rounds)]
    by_tls, in_plain = zip(*turns, strict=True)
    return [
        compared(f"{end}, by TLS, {_MEMBERS} members", ours, theirs, us, "in plain text")
        for end, ours, theirs in zip(
            ("listener", "puller"), zip(*by_tls, strict=True), zip(*in_plain, strict=True), strict=True
        )
    ]


def _cpu_s(server: Server, tls: Tls | None, calls: int) -> tuple[float, float]:
    """Pull again and again; return the CPU seconds per pull of the listener's process, and of this one."""
    before, began, limits = server.cpu_s, process_time(), PullSettings()
    for _ in range(calls):
        result = call(server.address, b"", b"", limits, limits.pull_timeout_s, None, tls)
        if isinstance(result, Failure):
            raise BenchError(f"{server.address}: {result.reason}: {result.detail}")
    return (server.cpu_s - before) / calls, (process_time() - began) / calls


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="gossipd-bench-") as name:
        terminal.put([as_markdown(measure(Path(name)))])
