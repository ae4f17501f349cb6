"""Daemons with TLS: renewal without traffic, and which credentials may `retire`."""

from datetime import timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from msgspec.structs import replace

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import GossipSettings, NodeSettings, Settings
from gossip.server.commands.registry import run_command
from gossip.server.daemon import Daemon
from gossip.server.net.tls.events import TlsCertificate
from gossip.server.net.tls.secret import issue_pass
from tests.support.daemons import RecordingLog
from tests.support.peers import ON_LOOPBACK, free_addresses
from tests.support.polling import wait_until
from tests.support.tls import HOST, NOW, PAST, ca_with_subject, named_ca, write_leaf, write_tls_files

pytestmark = ON_LOOPBACK

SECRET = generate_secret()


@pytest.fixture
def start_with_tls():
    """Return a function that starts a daemon, which joins the first one, and returns it with its log."""
    addresses = free_addresses(3)
    daemons = []

    def start(tls):
        node = NodeSettings(listen=str(addresses[len(daemons)]), join=(str(addresses[0]),), shutdown_s=1.0)
        log = RecordingLog()
        daemons.append(Daemon(Settings(node=node, gossip=GossipSettings(interval_s=0.05), tls=tls), log))
        daemons[-1].start()
        return daemons[-1], log

    yield start
    for daemon in daemons:
        daemon.shut_down()
    assert not any(daemon.exit_status for daemon in daemons)


def test_a_node_without_peers_loads_a_renewed_certificate(tmp_path, start_with_tls):
    directory = tmp_path / "n1"
    daemon, log = start_with_tls(
        write_tls_files(directory, not_before=PAST, not_after=NOW + timedelta(days=1))
    )
    write_tls_files(directory)
    wait_until(lambda: len(log.of_type(TlsCertificate)) == 2, "the renewal")
    assert daemon.tls.certificate_expiry() > (NOW + timedelta(days=2)).timestamp()


def test_a_certificate_of_the_operators_ca_binds_tags_and_its_renewal_changes_them(tmp_path, start_with_tls):
    def issue(role, **dates):
        settings = write_tls_files(tmp_path / "web")
        write_leaf(settings, issue_with_uris(f"gossipd://tag/role={role}", "spiffe://example.org/a", **dates))
        return settings

    observer, log = start_with_tls(write_tls_files(tmp_path / "observer"))
    node, _ = start_with_tls(issue("web", not_after=NOW + timedelta(days=1)))
    wait_until(
        lambda: (view := observer.member(node.address)) and view.certified_tags == {"role": "web"}, "web"
    )
    issue("db", not_after=NOW + timedelta(days=300))
    wait_until(lambda: observer.member(node.address).tags == {"role": "db"}, "the new role")
    assert observer.member(node.address).certified_tags == {"role": "db"}
    assert not log.named("member_blacklisted")


def issue_with_uris(*uris, not_after):
    """Return a certificate for HOST with these URI names too, which trustme cannot issue."""
    ca = named_ca("Ours")
    key = ec.generate_private_key(ec.SECP256R1())
    issuer = x509.load_pem_x509_certificate(ca.cert_pem.bytes()).subject
    subject = x509.Name.from_rfc4514_string("CN=web")
    names = [x509.IPAddress(ip_address(HOST)), *map(x509.UniformResourceIdentifier, uris)]
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 7, PAST, not_after)
    builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    cert = builder.sign(serialization.load_pem_private_key(ca.private_key_pem.bytes(), None), SHA256())
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return trustme.LeafCert(key_pem, cert.public_bytes(pem), [])


def write_credentials(directory, kind):
    """Return settings that present the credential `kind`, and trust both the CA and the secret."""
    files = write_tls_files(directory)
    secret = directory / "cluster.secret"
    secret.write_text(issue_pass([HOST], [SECRET]) if kind == "pass" else format_secrets([SECRET]))
    if kind == "certificate from a CA named like a secret":
        namesake = ca_with_subject("CN=gossipd secret 2 (0123abcd)", named_ca("Ours"))
        write_leaf(files, namesake.issue_cert(HOST))
        Path(files.cert).write_bytes(Path(files.cert).read_bytes() + namesake.cert_pem.bytes())
    both = replace(files, secret=(str(secret),))
    return replace(both, cert="", key="") if kind in ("secret", "pass") else both


@pytest.mark.parametrize(
    ("kind", "may_retire"),
    [
        ("secret", True),
        ("pass", True),
        ("certificate", False),
        ("certificate from a CA named like a secret", False),
    ],
)
def test_the_presented_credential_decides_who_may_retire(tmp_path, start_with_tls, kind, may_retire):
    keeper, _ = start_with_tls(write_credentials(tmp_path / "keeper", "certificate"))
    asker, _ = start_with_tls(write_credentials(tmp_path / "asker", kind))
    gone, _ = start_with_tls(write_credentials(tmp_path / "gone", "certificate"))
    wait_until(lambda: all(len(each.members()) == 3 for each in (keeper, asker, gone)), "three members")
    gone.shut_down()
    wait_until(lambda: keeper.blacklist() and asker.blacklist(), "the leave")
    lines = run_command(asker, f"retire {gone.address}").lines
    assert lines[0] == f"{2 if may_retire else 1} of 2 nodes forgot {gone.address}"
    assert bool(keeper.blacklist()) is not may_retire
