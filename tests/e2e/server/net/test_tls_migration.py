"""Real nodes with TLS: migrating a running cluster, and starts that must fail."""

import subprocess
import sys
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path

from gossip.common.control.sockets import connect
from tests.support.control_socket import RawControlClient
from tests.support.metrics import parse_samples
from tests.support.polling import wait_until
from tests.support.processes import DEADLINE_S, HOST, HeadlessNode, fetch, free_ports, settings, starting
from tests.support.tls import write_tls_files

NODES = 5


def run(node: HeadlessNode, command: str) -> None:
    """Run a command on a node, as `gossipd.py call` would."""
    node.wait_event("control_opened")
    client = RawControlClient(connect(node.home / f"{node.port}.sock"))
    assert client.run(command)["ok"]
    client.close()


def all_run(nodes: Sequence[HeadlessNode], command: str) -> None:
    """Run a command on each node."""
    for node in nodes:
        run(node, command)


def have_pulled(clients: Sequence[HeadlessNode], peers: Sequence[HeadlessNode], since: str) -> bool:
    """Return whether each client has pulled from each peer since the given time."""
    wanted = {peer.address for peer in peers}
    return all(
        wanted - {node.address}
        <= {event["peer"] for event in node.events("pull_finished") if event["ts"] > since}
        for node in clients
    )


def test_five_nodes_move_from_plain_text_to_required_tls_one_restart_at_a_time(tmp_path: Path) -> None:
    """By the book (docs/SECURITY.md), and with the default thresholds of blacklisting.

    Five failed pulls in a row take one and a half rounds at the least, so a restart has to be shorter. Rounds
    are long here, so that it is on a busy machine, too.
    """
    *ports, http = free_ports(NODES + 1)
    files = [write_tls_files(tmp_path / f"n{n}") for n in range(NODES)]
    nodes: list[HeadlessNode] = []
    past: list[HeadlessNode] = []

    with starting(tmp_path) as start:

        def begin(n: int, mode: str) -> HeadlessNode:
            tls = {name: getattr(files[n], name) for name in ("cert", "key", "ca")}
            own = settings(
                tls__mode=mode,
                **{f"tls__{name}": path for name, path in tls.items()},
                tls__handshake_timeout_s=10,
                tls__hello_wait_s=0.5,  # a busy client is slow to send its hello
                control__socket=tmp_path / f"{ports[n]}.sock",
                gossip__interval_s=10,
                log__levels="pull=debug",
                pull__pull_timeout_s=30,  # a busy host is slow to reply
                node__data_dir=tmp_path / f"n{n}",
                http__listen="" if n else f":{http}",
            )
            node: HeadlessNode = start(
                HeadlessNode, ports[n], "--join", f"{HOST}:{ports[0 if n else 1]}", *own, state=n
            )
            return node

        nodes += [begin(n, "off") for n in range(NODES)]
        all_run(nodes, "set gossip.interval_s 0.1")
        wait_until(lambda: have_pulled(nodes, nodes, ""), "the plain cluster")
        all_run(nodes, "set gossip.interval_s 10")
        for mode in ("prefer", "require"):
            for n in range(NODES):
                assert nodes[n].stop() == 0
                past.append(nodes[n])
                nodes[n] = begin(n, mode)
                nodes[n].wait_event("pull_finished")  # ready means that it has rejoined the cluster
        assert b"127.0.0.1" not in fetch(ports[0])  # a plaintext client gets no table
        nodes[0].wait_event("tls_refused", reason="tls_plain_caller", caller=HOST)
        with urllib.request.urlopen(f"http://{HOST}:{http}/metrics", timeout=DEADLINE_S) as answer:
            found = parse_samples(answer.read().decode())
        assert found["gossipd_tls_certificate_expiry_timestamp_seconds"] > time.time()
        assert found["gossipd_tls_certificate_start_timestamp_seconds"] <= time.time()
        all_run(nodes, "set gossip.interval_s 0.1")
        since = max(node.wait_event("setting_changed")[-1]["ts"] for node in nodes)
        wait_until(lambda: have_pulled(nodes, nodes, since), "a cluster that requires TLS")
        for node in [*past, *nodes]:
            assert {event["reason"] for event in node.events("member_blacklisted")} <= {"left"}
            for never in ("strike_given", "greenlet_crashed", "tls_reload_failed"):
                assert node.events(never) == []
            for failed in node.events("pull_failed"):  # any restart fails the requests in flight
                was_closed = "the peer closed the connection" in failed.get("detail", "")
                assert was_closed or not failed["reason"].startswith("tls"), failed
        assert [node.stop() for node in nodes] == [0] * NODES


def test_reload_warns_of_a_new_world_readable_key(tmp_path: Path) -> None:
    files = write_tls_files(tmp_path / "n1")
    tls = {f"tls__{name}": getattr(files, name) for name in ("mode", "cert", "key", "ca")}
    Path(files.key).chmod(0o600)
    with starting(tmp_path) as start:
        port = free_ports(1)[0]
        node = start(HeadlessNode, port, *settings(control__socket=tmp_path / f"{port}.sock", **tls), state=1)
        run(node, "reload")
        assert not node.events("key_exposed")
        Path(files.key).chmod(0o644)
        run(node, "reload")
        node.wait_event("key_exposed", setting="tls.key")


def test_node_with_an_unusable_file_fails_to_start_and_names_it(tmp_path: Path) -> None:
    with starting(tmp_path) as start:
        node = start(HeadlessNode, free_ports(1)[0], *settings(tls__mode="require", tls__cert="no.pem"))
        assert node.wait_exit() == 2
        cannot = "cannot be read (No such file or directory); expected a PEM file"
        assert node.stderr == f'gossipd: tls.cert = "no.pem": {cannot}\n'


def test_a_node_without_tls_imports_none_of_it() -> None:
    # Use a new process, because this one has already imported TLS.
    code = "import sys, gossip.server.daemon; sys.exit('gossip.server.net.tls.policy' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
