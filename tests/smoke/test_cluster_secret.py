"""Real nodes with a cluster secret: who may join, who may read, and which errors the others get."""

import shutil
import signal
import socket
import ssl
import sys
import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.common.control.sockets import connect
from gossip.server.net.tls.secret import issue_pass
from tests.support import launch
from tests.support.control_socket import RawControlClient
from tests.support.hosts.network import Host, create_network, find_skip_reason
from tests.support.polling import wait_until
from tests.support.processes import (
    GOSSIPD,
    HOST,
    LONG_TIMEOUTS,
    HeadlessNode,
    ImportLoggingNode,
    fetch,
    free_ports,
    starting,
)

HOSTS = 4


def printed(directory: Path, name: str, *command: str) -> Path:
    """Save a command's output in a file."""
    file = directory / name
    with file.open("wb") as output:
        assert launch.run([*GOSSIPD, *command], stdout=output, cwd=directory).returncode == 0
    return file


def signed_by(stolen: Path) -> Path:
    """Sign a certificate with the key of a pass, although only the secret may sign."""
    signer = serialization.load_pem_private_key(stolen.read_bytes(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    own, ca = x509.load_pem_x509_certificates(stolen.read_bytes())
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([])
    leaf = x509.CertificateBuilder(
        own.subject, name, key.public_key(), 7, own.not_valid_before_utc, own.not_valid_after_utc
    ).add_extension(own.extensions.get_extension_for_class(x509.SubjectAlternativeName).value, critical=False)
    pem = serialization.Encoding.PEM
    chain = b"".join(cert.public_bytes(pem) for cert in (leaf.sign(signer, hashes.SHA256()), own, ca))
    own_key = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    forged = stolen.with_suffix(".forged")
    forged.write_bytes(own_key + chain)
    return forged


def read_with(file: Path, port: int) -> bytes:
    """Read a node's table with this key and certificate. The node's own certificate isn't checked."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(file)
    try:
        with socket.create_connection((HOST, port), 30) as sock, context.wrap_socket(sock) as tls:
            return b"".join(iter(lambda: tls.recv(65_536), b""))
    except OSError:
        return b""


def test_a_node_with_a_secret_or_a_pass_never_imports_cryptography(tmp_path: Path) -> None:
    """That includes the end of a key rotation, when each open connection is checked against the last CA."""
    old, new = generate_secret(1), generate_secret(2)
    secret, own_pass = tmp_path / "cluster.secret", tmp_path / "host.pass"
    secret.write_text(format_secrets([new, old]))
    own_pass.write_text(issue_pass([HOST], [new, old]))
    ports = free_ports(2)
    with starting(tmp_path) as start:
        holder = start(ImportLoggingNode, ports[0], "--secret", str(secret))
        holder.wait_event("listener_started")
        guest = start(ImportLoggingNode, ports[1], "--secret", str(own_pass), "--join", holder.address)
        holder.wait_event("member_added", member=guest.address)
        guest.wait_event("tls_certificate", count=2)  # it has dropped the old CA
        secret.write_text(format_secrets([new]))
        holder.popen.send_signal(signal.SIGHUP)
        holder.wait_event("settings_reloaded", changed=["tls.secret"])
        holder.wait_event("user_command", command="reload", interface="signal", outcome="ok")
        for node in (holder, guest):
            assert "gossip.server.net.tls.policy" in node.imported()
            assert "cryptography" not in node.imported()


def test_the_issuer_ignores_the_packages_that_its_node_ignores(tmp_path: Path) -> None:
    (tmp_path / "cryptography.py").write_text("raise SystemExit('the wrong package')")
    secret = tmp_path / "cluster.secret"
    secret.write_text(format_secrets([generate_secret()]))
    check = [*GOSSIPD[1:], "--check-config", "--listen", HOST, "--secret", str(secret)]
    done = launch.run(["env", f"PYTHONPATH={tmp_path}", sys.executable, "-I", *check])
    assert (done.returncode, done.stderr) == (0, "")


def test_only_the_secret_or_a_pass_grants_access(tmp_path: Path) -> None:
    secret, other = (printed(tmp_path, f"{name}.secret", "secret") for name in ("cluster", "other"))
    here = printed(tmp_path, "here.pass", "pass", HOST, "--secret", str(secret))
    elsewhere = printed(tmp_path, "elsewhere.pass", "pass", "10.0.0.9", "--secret", str(secret))
    assert {file.stat().st_mode & 0o777 for file in (secret, here)} == {0o600}
    ports = free_ports(5)
    with starting(tmp_path) as start:

        def join(port: int, *args: str) -> HeadlessNode:
            node: HeadlessNode = start(HeadlessNode, port, "--join", f"{HOST}:{ports[0]}", *args)
            return node

        first = start(HeadlessNode, ports[0], "--secret", str(secret), "--set", "tls.handshake_timeout_s=1")
        first.wait_event("listener_started")
        guest = join(ports[1], "--secret", str(here))
        guest.wait_event("member_added", member=first.address)
        first.wait_event("member_added", member=guest.address)

        stranger = join(ports[2], "--secret", str(other))
        (failed, *_) = stranger.wait_event("join_failed", reason="tls_other_secret")
        assert failed["detail"].startswith("another secret: ")
        stranger.wait_event("control_opened")
        control = RawControlClient(connect(Path(stranger.events("control_opened")[0]["socket"])))
        (line,) = control.run(f"pull {first.address}")["lines"]
        control.close()
        assert f"{first.address} failed: tls_other_secret: another secret: " in line
        (failed, *_) = join(ports[3]).wait_event("join_failed", reason="tls_required")
        assert "start this node with the cluster's secret (--secret FILE)" in failed["detail"]
        thief = join(ports[4], "--secret", str(elsewhere))
        assert thief.wait_exit() == 2
        assert "expected a pass for 127.0.0.1" in thief.stderr

        assert first.address.encode() in read_with(here, ports[0])
        assert read_with(elsewhere, ports[0]) == b"#tls not from 127.0.0.1\n"  # and nothing else
        assert read_with(signed_by(here), ports[0]) == b""
        assert first.address.encode() not in fetch(ports[0])
        for reason in ("tls_other_secret", "tls_plain_caller", "tls_wrong_name", "tls_bad_certificate"):
            first.wait_event("tls_refused", reason=reason)
        assert {event["member"] for event in first.events("member_added")} == {guest.address}


def reloaded(host: Host) -> list[str]:
    wait_until(host.control.exists, "its control socket")  # opens last
    return host.run_command("reload")


def test_secret_rotation_in_a_running_cluster_raises_no_suspicion(tmp_path: Path) -> None:
    if reason := find_skip_reason():
        pytest.skip(reason)
    secret = printed(tmp_path, "cluster.secret", "secret")
    with create_network() as lan:
        hosts = lan.add(HOSTS)
        for host in hosts:
            shutil.copy(secret, host.home)
            host.run(
                hosts[0], "--secret", secret.name, "--set", f"http.listen={host.ip}:5101", *LONG_TIMEOUTS
            )
        lan.wait_all_agree()
        *present, away = hosts
        away.stop()
        began = time.time()
        for _ in range(3):
            assert launch.run([*GOSSIPD, "secret", "--next", str(secret)]).returncode == 0
            for host in present:
                shutil.copy(secret, host.home)
                (control,) = reloaded(host)
                assert control.startswith("tls.secret: ")
        lan.wait_all_agree()
        observations = lan.observations.find(members=[host.address for host in present], since=began)
        assert not [fact for fact in observations if fact.status in ("suspect", "dead")]
        away.run(hosts[0], "--secret", secret.name, "--set", f"http.listen={away.ip}:5101")
        lacks = "another secret: that node does not sign with secret 1 ("
        wait_until(
            lambda: lacks in away.fetch(f"http://{away.ip}:5101/readyz"), lan.observations.format_summary
        )
        shutil.copy(secret, away.home)
        reloaded(away)
        lan.wait_all_agree()
