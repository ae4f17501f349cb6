"""A certificate is described alike from a file and from a handshake; malformed input is refused."""

import ssl
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from hypothesis import given
from hypothesis import strategies as st

from gossip.core.text import printable
from gossip.server.net.tls.certificates import TEXT_MAX
from gossip.server.net.tls.description import describe_peer
from gossip.server.net.tls.identity import load_identity
from gossip.server.net.tls.parsing import parse_certificate
from tests.support.tls import HOST, write_tls_files

KEY = ec.generate_private_key(ec.SECP256R1())
KINDS = (NameOID.COMMON_NAME, NameOID.ORGANIZATION_NAME, NameOID.LOCALITY_NAME, NameOID.TITLE)
texts = st.text(st.characters(codec="utf-8", exclude_categories=["Cc"]), min_size=1, max_size=20)
attributes = st.builds(x509.NameAttribute, st.sampled_from(KINDS), texts)
names = st.lists(attributes, max_size=3).map(x509.Name)


def signed(subject: x509.Name, issuer: x509.Name, *alternatives: x509.GeneralName) -> x509.Certificate:
    since, until = datetime(2049, 12, 31, tzinfo=UTC), datetime(2050, 1, 1, tzinfo=UTC)
    unsigned = x509.CertificateBuilder(issuer, subject, KEY.public_key(), 300, since, until)
    if alternatives:
        unsigned = unsigned.add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
    return unsigned.sign(KEY, hashes.SHA256())


@given(names, names)
def test_names_are_written_as_rfc_4514_has_them(subject: x509.Name, issuer: x509.Name) -> None:
    cert = signed(subject, issuer)
    parsed = parse_certificate(cert.public_bytes(Encoding.DER))
    for ours, theirs in ((parsed.subject, subject), (parsed.issuer, issuer)):
        assert ours == (printable(theirs.rfc4514_string(), TEXT_MAX) or "(no name)")
    assert (parsed.not_before, parsed.not_after) == (cert.not_valid_before_utc, cert.not_valid_after_utc)
    assert (parsed.ips, parsed.dns, parsed.has_wildcard) == (frozenset(), (), False)


def test_ips_and_names_are_listed_without_wildcards() -> None:
    ips = ("10.0.0.7", "2001:db8::1")
    alternatives = (
        *(x509.DNSName(name) for name in ("web-7", "*.example.org", "*")),
        *(x509.IPAddress(ip_address(ip)) for ip in ips),
        x509.RFC822Name("admin@example.org"),
    )
    parsed = parse_certificate(signed(x509.Name([]), x509.Name([]), *alternatives).public_bytes(Encoding.DER))
    assert (parsed.ips, parsed.dns, parsed.has_wildcard) == (frozenset(ips), ("web-7",), True)


@pytest.mark.parametrize("name", ["web-7", " a,b+c;d ", "#müller"])
def test_a_verified_peer_is_described_like_its_file(tmp_path: Path, name: str) -> None:
    settings = write_tls_files(tmp_path / name, HOST, "2001:db8::1", "web-7", "*.example.org")
    identity = load_identity(settings, HOST)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = identity.new_endpoint(to_client, to_server, is_server=False)
    server = identity.new_endpoint(to_server, to_client, is_server=True)
    for waiting in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            waiting.do_handshake()
    client.do_handshake()
    assert describe_peer(client) == identity.cert


@pytest.mark.filterwarnings("error")
def test_an_invalid_serial_number_is_read_without_a_warning() -> None:
    """Some public root CAs have one."""
    negative = DER.replace(b"\x02\x02\x01\x2c", b"\x02\x02\x81\x2c", 1)
    assert negative != DER and parse_certificate(negative) == parse_certificate(DER)


@given(st.lists(st.tuples(st.integers(0, 10_000), st.integers(0, 255)), max_size=4), st.integers(0, 10_000))
def test_a_damaged_certificate_is_read_or_refused(changes: list[tuple[int, int]], end: int) -> None:
    data = bytearray(DER)
    for place, byte in changes:
        data[place % len(data)] = byte
    try:
        parse_certificate(bytes(data[: end if end % 4 == 0 else None]))
    except ValueError as error:
        assert str(error)


@pytest.mark.parametrize("data", [b"", b"0", b"\x30\x82", b"\x30\x03\x02\x01\x00", bytes(999), b"\xff" * 999])
def test_what_is_no_certificate_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse_certificate(data)


DER = signed(
    x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "web-7")]),
    x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Ours")]),
    x509.DNSName("web-7"),
    x509.IPAddress(ip_address("10.0.0.7")),
).public_bytes(Encoding.DER)
