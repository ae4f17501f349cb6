"""Removing a CA closes the connections that depend on it, however their certificates spell the issuer."""

from ipaddress import ip_address
from time import monotonic

import gevent
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from gossip.common.config.secret_file import format_secrets, generate_secret
from gossip.core.settings import StreamSettings, TlsSettings
from gossip.server.net.client import connect
from gossip.server.net.stream import PeerStream
from gossip.server.net.tls.errors import TlsFileError
from gossip.server.net.tls.identity import load_identity
from gossip.server.net.tls.parsing import is_issued_by
from gossip.server.net.tls.secret import derive_ca, issue_certificate
from tests.support.peers import ON_LOOPBACK, WAIT_TIMEOUT_S
from tests.support.polling import wait_until
from tests.support.tls import FUTURE, HOST, PAST, TlsParty, running_tls_listener
from tests.support.tls_reload import try_reload

pytestmark = ON_LOOPBACK

OLD, NEW = generate_secret(1), generate_secret(2)
PEM = serialization.Encoding.PEM

# OpenSSL treats each of these as the name of the CA (RFC 5280, section 7.1).
SPELLINGS = {
    "exact": str,
    "upper case": str.upper,
    "doubled spaces": lambda name: name.replace(" ", "  "),
    "leading space": lambda name: f" {name}",
}


def ca_certificate(secret):
    return derive_ca(secret).cert


def ca_name(secret):
    return ca_certificate(secret).subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value


def common_name(text):
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])


def issue(key, issuer, signer):
    builder = x509.CertificateBuilder(
        common_name(issuer), common_name(HOST), key.public_key(), 1, PAST, FUTURE
    )
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))])
    return builder.add_extension(addresses, critical=False).sign(signer, hashes.SHA256())


def peer_signed_by_old_secret(directory, issuer):
    key = ec.generate_private_key(ec.SECP256R1())
    files = {
        "cert": issue(key, issuer, derive_ca(OLD).key).public_bytes(PEM),
        "key": key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        "ca": ca_certificate(OLD).public_bytes(PEM),
    }
    for name, content in files.items():
        (directory / name).write_bytes(content)
    paths = {name: str(directory / name) for name in files}
    return TlsParty(TlsSettings(mode="require", handshake_timeout_s=30, **paths))


@pytest.mark.parametrize("direction", ["inbound", "outbound"])
@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_stream_of_the_old_secret_ends_with_the_rotation(tmp_path, spelling, direction):
    file = tmp_path / "cluster.secret"
    file.write_text(format_secrets([OLD]))
    node = TlsParty(TlsSettings(secret=(str(file),), mode="require", handshake_timeout_s=30))
    peer = peer_signed_by_old_secret(tmp_path, SPELLINGS[spelling](ca_name(OLD)))
    client, server = (peer, node) if direction == "inbound" else (node, peer)
    received, streams, running = [], [], []

    def keep_open(connection, *_):
        streams.append(PeerStream(connection, StreamSettings(silent_s=600)))
        running.append(gevent.spawn(streams[-1].run, received.extend))

    def reload(*secrets):
        file.write_text(format_secrets(secrets))
        assert try_reload(node.tls, node.tls.settings) is None

    with running_tls_listener(server, lambda *_: None, on_stream=keep_open) as address:
        keep_open(connect(address, b"#stream", monotonic() + 60, None, client.tls))
        wait_until(lambda: len(streams) == 2, "the stream")

    reload(OLD, NEW)
    reload(NEW, OLD)
    streams[0].send(b"#still connected\n")
    wait_until(lambda: received == [b"#still connected"], "a line while both secrets are trusted")

    reload(NEW)
    assert len(gevent.joinall(running, WAIT_TIMEOUT_S)) == 2


def test_the_signature_decides_who_issued_a_certificate():
    key = ec.generate_private_key(ec.SECP256R1())
    forged = issue(key, ca_name(NEW), derive_ca(OLD).key).public_bytes(serialization.Encoding.DER)
    genuine = issue_certificate(NEW, [HOST], is_pass=True).der
    assert is_issued_by(genuine, derive_ca(NEW).der)
    assert not is_issued_by(genuine, derive_ca(OLD).der)
    assert not is_issued_by(forged, derive_ca(NEW).der)
    assert not is_issued_by(genuine[:-5], derive_ca(NEW).der)


def test_the_old_secret_cannot_sign_through_an_intermediate_ca_with_the_new_name(tmp_path):
    """`finish_rotation` relies on this, when it reads the signer from the issuer's name."""
    ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    intermediate = (
        x509.CertificateBuilder(
            common_name(ca_name(OLD)), common_name(ca_name(NEW)), ca_key.public_key(), 2, PAST, FUTURE
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(derive_ca(OLD).key, hashes.SHA256())
    )
    chain = (issue(key, ca_name(NEW), ca_key), intermediate, ca_certificate(OLD))
    own_key = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (tmp_path / "chain").write_bytes(own_key + b"".join(cert.public_bytes(PEM) for cert in chain))
    (tmp_path / "ca").write_bytes(ca_certificate(OLD).public_bytes(PEM))
    chain_file = str(tmp_path / "chain")
    with pytest.raises(TlsFileError, match="path length constraint exceeded"):
        load_identity(
            TlsSettings(mode="require", cert=chain_file, key=chain_file, ca=str(tmp_path / "ca")), HOST
        )
