"""Test certificates from private CAs, and listeners and pulls that use them."""

import ssl
from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address
from pathlib import Path
from typing import Any, NamedTuple

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ec import (
    ECDSA,
    SECP256R1,
    EllipticCurvePrivateKey,
    generate_private_key,
)
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from msgspec.structs import replace

from gossip.core.events import Event
from gossip.core.settings import ListenerSettings, PullSettings, TlsSettings
from gossip.core.wire.address import Address
from gossip.core.wire.reply import RawReply, RequestFailure
from gossip.server.net.listener import ListenerReply
from gossip.server.net.tls.events import TlsRefused
from gossip.server.net.tls.policy import TlsPolicy
from tests.support.daemons import pull_once, running_listener

HOST = "127.0.0.1"
NOW = datetime.now(UTC)
PAST, FUTURE = NOW - timedelta(days=30), NOW + timedelta(days=30)
LIMITS = PullSettings(pull_timeout_s=5.0)

# By TLS reason: the options that issue a certificate rejected for it, and a pattern for the error message.
CLOCK_PATTERN = r"; the local time is \d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"
SUBJECT_PATTERN = "its certificate, or a CA in its chain,"
INVALID_CERTIFICATES: dict[str, tuple[dict[str, Any], str]] = {
    "tls_wrong_ca": (
        {"issuer": "Theirs"},
        r"its certificate is not from our CA; this node trusts .*O=Ours",
    ),
    "tls_expired": (
        {"not_before": PAST, "not_after": PAST},
        rf"{SUBJECT_PATTERN} has expired{CLOCK_PATTERN}",
    ),
    "tls_not_yet_valid": (
        {"not_before": FUTURE, "not_after": FUTURE},
        rf"{SUBJECT_PATTERN} is not valid yet{CLOCK_PATTERN}",
    ),
}


@cache
def named_ca(name: str) -> trustme.CA:
    return trustme.CA(organization_name=name)


def write_tls_files(
    directory: Path,
    *names: str,
    issuer: str = "Ours",
    trusts: str = "Ours",
    mode: Any = "require",
    **issued: Any,
) -> TlsSettings:
    """Issue a certificate for names (by default for loopback), and write the three files."""
    directory.mkdir(parents=True, exist_ok=True)
    settings = TlsSettings(
        mode=mode,
        cert=str(directory / "cert.pem"),
        key=str(directory / "key.pem"),
        ca=str(directory / "ca.pem"),
        handshake_timeout_s=5.0,
        hello_wait_s=0.1,
    )
    write_leaf(
        settings, named_ca(issuer).issue_cert(*(names or (HOST,)), common_name=directory.name, **issued)
    )
    Path(settings.ca).write_bytes(named_ca(trusts).cert_pem.bytes())
    return settings


def write_leaf(settings: TlsSettings, leaf: trustme.LeafCert) -> None:
    """Replace the certificate, with its intermediate CAs, and the key."""
    Path(settings.cert).write_bytes(b"".join(blob.bytes() for blob in leaf.cert_chain_pems))
    Path(settings.key).write_bytes(leaf.private_key_pem.bytes())


def ca_with_subject(
    subject: str, parent: trustme.CA | None = None, not_after: datetime = FUTURE
) -> trustme.CA:
    """Return a CA with a new key and exactly this subject. Its leaves come without a chain."""
    key = generate_private_key(SECP256R1())
    name = issuer = x509.Name.from_rfc4514_string(subject)
    signer = key
    if parent is not None:
        issuer = x509.load_pem_x509_certificate(parent.cert_pem.bytes()).subject
        signer = load_pem_private_key(parent.private_key_pem.bytes(), None)
    cert = (
        x509.CertificateBuilder(issuer, name, key.public_key(), x509.random_serial_number(), PAST, not_after)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(signer, hashes.SHA256())
    )
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return trustme.CA.from_pem(cert.public_bytes(Encoding.PEM), key_pem)


class Issued(NamedTuple):
    cert: x509.Certificate
    key: EllipticCurvePrivateKey


def issue(
    subject: str,
    parent: Issued | None = None,
    *,
    days: tuple[float, float] = (-300, 300),
    key_of: Issued | None = None,
    is_ca: bool = True,
    names_serial: bool = False,
    key_id: bytes = b"",
) -> Issued:
    """Return a certificate for loopback. `days` are its start and end, counted from now."""
    key = key_of.key if key_of else generate_private_key(SECP256R1())
    name = x509.Name.from_rfc4514_string(subject)
    issuer, signer = (parent.cert.subject, parent.key) if parent else (name, key)
    start, end = (NOW + timedelta(each) for each in days)
    builder = x509.CertificateBuilder(issuer, name, key.public_key(), x509.random_serial_number(), start, end)
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    if parent and names_serial:
        names = [x509.DirectoryName(parent.cert.issuer)]
        authority = x509.AuthorityKeyIdentifier(authority.key_identifier, names, parent.cert.serial_number)
    for extension in (
        x509.BasicConstraints(ca=is_ca, path_length=None),
        x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))]),
        x509.SubjectKeyIdentifier(key_id)
        if key_id
        else x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        authority,
    ):
        builder = builder.add_extension(extension, critical=False)
    return Issued(builder.sign(signer, hashes.SHA256()), key)


def write_chain(directory: Path, chain: list[Issued], cas: list[Issued]) -> TlsSettings:
    """Write the three files, with exactly these certificates."""
    settings = write_tls_files(directory)
    Path(settings.key).write_bytes(
        chain[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    for path, certificates in ((settings.cert, chain), (settings.ca, cas)):
        Path(path).write_bytes(b"".join(each.cert.public_bytes(Encoding.PEM) for each in certificates))
    return settings


def trust_also(settings: TlsSettings, *cas: trustme.CA) -> None:
    with Path(settings.ca).open("ab") as file:
        file.writelines(ca.cert_pem.bytes() for ca in cas)


def stdlib_context(settings: TlsSettings, purpose: ssl.Purpose) -> ssl.SSLContext:
    """Return a standard library context that verifies the peer's chain, but not its names."""
    context = ssl.create_default_context(purpose, cafile=settings.ca)
    context.check_hostname = False
    context.load_cert_chain(settings.cert, settings.key)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def with_short_handshake(settings: TlsSettings) -> TlsSettings:
    return replace(settings, handshake_timeout_s=0.3)


class TlsParty:
    """A `TlsPolicy`, and the events that it has emitted."""

    def __init__(self, settings: TlsSettings, own: str = HOST, **others: Any) -> None:
        self.events: list[Event] = []
        self.tls = TlsPolicy(settings, Address(own, 5001), self.events.append, **others)

    def refusals(self) -> list[TlsRefused]:
        return [event for event in self.events if isinstance(event, TlsRefused)]

    def check_expiry(self) -> None:
        """Check twice, which is enough to load files that have changed."""
        self.tls.check_expiry()
        self.tls.check_expiry()

    def pull(self, peer: Address, request: bytes = b"") -> RawReply | RequestFailure:
        return pull_once(peer, LIMITS, None, request, self.tls)


def running_tls_listener(
    party: TlsParty,
    answer: Callable[[str, bytes], ListenerReply | None],
    *settings: ListenerSettings,
    **others: Any,
) -> AbstractContextManager[Address]:
    """Run a TLS listener for `party`; see `running_listener`."""
    return running_listener(answer, *settings, tls=party.tls, **others)


def reissue(settings: TlsSettings, old: bytes, new: bytes) -> None:
    """Replace `old` by `new`, of the same length, in the certificate, and have the CA sign it again."""
    file = Path(settings.cert)
    cert = x509.load_pem_x509_certificate(file.read_bytes())
    tbs, whole = cert.tbs_certificate_bytes, cert.public_bytes(Encoding.DER)
    assert len(old) == len(new) and tbs.count(old) == 1
    algorithm = whole[whole.index(tbs) + len(tbs) :][:12]  # ecdsa-with-SHA256
    signer = load_pem_private_key(named_ca("Ours").private_key_pem.bytes(), None)
    assert isinstance(signer, EllipticCurvePrivateKey)
    changed = tbs.replace(old, new)
    signature = signer.sign(changed, ECDSA(hashes.SHA256()))
    inner = changed + algorithm + bytes([3, len(signature) + 1, 0]) + signature
    file.write_text(ssl.DER_cert_to_PEM_cert(b"\x30\x82" + len(inner).to_bytes(2, "big") + inner))


def write_server_only_files(folder: Path) -> TlsSettings:
    """Issue a certificate that is valid for servers but not for clients."""
    settings = write_tls_files(folder)
    ca = x509.load_pem_x509_certificate(named_ca("Ours").cert_pem.bytes())
    signer = load_pem_private_key(named_ca("Ours").private_key_pem.bytes(), None)
    own = load_pem_private_key(Path(settings.key).read_bytes(), None)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, folder.name)])
    leaf = (
        x509.CertificateBuilder(ca.subject, name, own.public_key(), 1, PAST, FUTURE)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))]), critical=False)
        .add_extension(x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(signer, hashes.SHA256())
    )
    Path(settings.cert).write_bytes(leaf.public_bytes(Encoding.PEM))
    return settings


def serial_of(settings: TlsSettings) -> int:
    return x509.load_pem_x509_certificate(Path(settings.cert).read_bytes()).serial_number


def crl_of(
    *serials: int,
    ca: trustme.CA | None = None,
    until: datetime = FUTURE,
    encoding: Encoding = Encoding.PEM,
    extension: x509.ExtensionType | None = None,
) -> bytes:
    ca = ca or named_ca("Ours")
    issuer = x509.load_pem_x509_certificate(ca.cert_pem.bytes()).subject
    entries = [x509.RevokedCertificateBuilder(serial, PAST).build() for serial in serials]
    builder = x509.CertificateRevocationListBuilder(issuer, PAST, until, [], entries)
    if extension is not None:
        builder = builder.add_extension(extension, critical=True)
    key = load_pem_private_key(ca.private_key_pem.bytes(), None)
    return builder.sign(key, hashes.SHA256()).public_bytes(encoding)


def with_crl(settings: TlsSettings, data: bytes) -> TlsSettings:
    file = Path(settings.cert).with_name("crl.pem")
    file.write_bytes(data)
    return replace(settings, crl=str(file))
