"""The TLS contexts for third-party servers."""

import ssl
from pathlib import Path

import pytest
import trustme

from gossip.common.config.secret_file import Secret
from gossip.server.net.outbound.https import TlsOptions, UnusableFileError, client_context
from gossip.server.net.tls.secret import derive_ca
from tests.support.tls import HOST, named_ca, write_tls_files

CA = derive_ca(Secret(number=1, key=bytes(32))).der


@pytest.mark.parametrize("prefix", ["# Főtanúsítvány\n", "\ufeff"], ids=["comment", "byte order mark"])
def test_a_ca_file_may_contain_text_that_is_not_ascii(tmp_path: Path, prefix: str) -> None:
    path = tmp_path / "ca.pem"
    path.write_text(prefix + ssl.DER_cert_to_PEM_cert(CA), "utf-8")
    assert client_context(TlsOptions(ca_file=str(path))).cert_store_stats()["x509"] == 1


def test_a_ca_file_in_der_is_reported_as_unusable(tmp_path: Path) -> None:
    path = tmp_path / "ca.der"
    path.write_bytes(CA)
    with pytest.raises(UnusableFileError):
        client_context(TlsOptions(ca_file=str(path)))


def shake_hands(options: TlsOptions, leaf: trustme.LeafCert) -> None:
    """Verify a server that presents `leaf`, in memory. Raise if the client refuses it."""
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    leaf.configure_cert(server_context)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context(options).wrap_bio(to_client, to_server, server_hostname=HOST)
    for end in (client, server_context.wrap_bio(to_server, to_client, server_side=True)):
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    client.do_handshake()


@pytest.mark.parametrize("source", ["ca=FILE", "the system"])
def test_an_intermediate_ca_is_trusted_without_its_root_or_its_siblings(tmp_path, monkeypatch, source):
    issuing, sibling = named_ca("Ours").create_child_ca(), named_ca("Ours").create_child_ca()
    path = str(tmp_path / "issuing.pem")
    issuing.cert_pem.write_to_path(path)
    if source == "the system":
        monkeypatch.setenv("SSL_CERT_FILE", path)
    options = TlsOptions(ca_file=path if source == "ca=FILE" else "")
    shake_hands(options, issuing.issue_cert(HOST))
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(options, sibling.issue_cert(HOST))


def test_an_error_about_a_client_certificate_names_the_file_at_fault(tmp_path):
    ours, other = write_tls_files(tmp_path / "n1"), write_tls_files(tmp_path / "n2")
    missing = str(tmp_path / "missing")
    for cert, key, named in (
        (ours.cert, missing, missing),
        (missing, ours.key, missing),
        (ours.cert, other.key, f"{ours.cert} with {other.key}"),
    ):
        with pytest.raises(UnusableFileError) as caught:
            client_context(TlsOptions(ca_file=ours.ca, cert_file=cert, key_file=key))
        assert caught.value.strerror.startswith(f"{named}: ")
