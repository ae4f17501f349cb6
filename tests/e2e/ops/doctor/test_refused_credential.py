"""What a node reports when a peer's CRL revokes its certificate."""

import signal

import pytest

from gossip.cli.main import main
from tests.support import launch
from tests.support.polling import wait_until
from tests.support.processes import GOSSIPD, LONG_TIMEOUTS, HeadlessNode, free_ports, settings
from tests.support.tls import crl_of, serial_of, with_crl, write_tls_files


def start_node(spawn, tls, *args, kind=HeadlessNode):
    options = settings(
        tls__mode=tls.mode, tls__cert=tls.cert, tls__key=tls.key, tls__ca=tls.ca, tls__crl=tls.crl
    )
    node = spawn(kind, free_ports(1)[0], *options, *LONG_TIMEOUTS, *args)
    node.wait_event("listener_started")
    return node


@pytest.fixture
def revoked(tmp_path):
    return write_tls_files(tmp_path / "revoked")


@pytest.fixture
def peer(spawn, tmp_path, revoked):
    return start_node(spawn, with_crl(write_tls_files(tmp_path / "peer"), crl_of(serial_of(revoked))))


def test_doctor_names_the_peer_although_the_seed_lacks_the_crl(spawn, tmp_path, revoked, peer):
    seed = start_node(spawn, write_tls_files(tmp_path / "seed"), "--join", peer.address)
    node = start_node(spawn, revoked, "--join", seed.address)
    node.wait_event("pull_failed", peer=peer.address, reason="tls_rejected_as_revoked")
    doctor = [*GOSSIPD, "doctor", "--socket", str(node.port)]
    report = launch.run(doctor).stdout
    assert f"{peer.address} refuses this node's credential: the peer's tls.crl revokes" in report
    assert "give this node a new certificate" in report

    write_tls_files(tmp_path / "revoked")
    node.popen.send_signal(signal.SIGHUP)
    wait_until(lambda: len(node.events("member_added")) == 2, node.log)
    report = launch.run(doctor).stdout
    assert "is running" in report and "refuses this node's credential" not in report


def test_a_seed_that_does_not_allow_this_host_is_not_said_to_answer(spawn, capsys) -> None:
    seed_port, port = free_ports(2)
    seed = spawn(HeadlessNode, seed_port, "--set", "gossip.allow=127.0.0.1")
    seed.wait_event("listener_started")
    assert main(["doctor", "--listen", f"127.0.2.1:{port}", "--join", seed.address]) == 1
    assert "gossip.allow on that node" in " ".join(capsys.readouterr().out.split())
