"""An encrypted cluster that is being upgraded from 0.5.1, whose nodes try to skip the TLS handshake."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from tests.compat.released_version import Version051
from tests.smoke.test_cluster_secret import printed
from tests.support.processes import DEADLINE_S, HOST, LONG_TIMEOUTS, Node, free_ports, starting


@pytest.mark.parametrize("credential", ["secret", "pass"])
def test_both_versions_join_pull_and_exchange_updates(tmp_path: Path, credential: str) -> None:
    file = printed(tmp_path, "cluster.secret", "secret")
    if credential == "pass":
        file = printed(tmp_path, "host.pass", "pass", HOST, "--secret", str(file))
    options = ["--secret", str(file), *LONG_TIMEOUTS]
    ports = free_ports(3)
    with starting(tmp_path) as start:
        new = start(Node, ports[0], *options)
        new.wait_event("listener_started")
        old = start(Version051, ports[1], "--join", new.address, *options)
        new.wait_event("member_added", member=old.address)
        newest = start(Node, ports[2], "--join", old.address, *options)
        nodes = [new, old, newest]
        pairs = [(node, peer) for node in nodes for peer in nodes if peer is not node]
        for node, peer in pairs:
            node.wait_event("member_added", member=peer.address)
        for node, peer in pairs:
            assert "failed" not in " ".join(node.ask(f"pull {peer.address}"))
        for node in nodes:
            node.ask("state 7")
        for node, peer in pairs:
            node.wait_event("state_changed", member=peer.address, state=7)

        # 0.5.1 sends this line if its record of the peer dates from before the peer's upgrade.
        with socket.create_connection((HOST, new.port), DEADLINE_S) as sock:
            sock.sendall(b"#sealed " + b"A" * 80 + b"\n")
            assert sock.recv(1) == b""
        for node in nodes:
            assert node.stop() == 0
            assert "tls_refused" not in node.log()
