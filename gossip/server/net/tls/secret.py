"""Derive a CA from the cluster secret, and issue node certificates with it.

Every node that holds the secret derives the same CA key, and signs its own certificate. Such a certificate is
valid at any address, since its owner could sign one for any address anyway; this makes NAT and multi-homed
hosts work. A pass is a key and certificate issued in advance. It cannot sign, and is valid only for the
addresses that it lists. It may also bind a name and tags.

Nothing expires: rotating the secret revokes everything, and clocks may be wrong.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import cache
from hashlib import sha256
from ipaddress import ip_address
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from gossip.common.config.secret_file import Secret
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.server.net.tls.certificates import ANY_ADDRESS, SecretName

# The derivation and the CA's name are the same in every release; existing secrets and passes depend on them.
_P256_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
_DERIVED_BYTES: Final = 48  # 16 more than the group order has, so that the modulo bias is negligible
_PURPOSE: Final = b"gossipd CA"
_NOT_BEFORE: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_AFTER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # "no expiry" in RFC 5280
_COMMON_NAME_MAX: Final = 64


class CertificateAndKey(NamedTuple):
    """A certificate and its private key."""

    cert: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def der(self) -> bytes:
        """The certificate in DER."""
        return self.cert.public_bytes(Encoding.DER)


def identify_secret(secret: Secret) -> SecretName:
    """Return a secret's public name: its generation and a fingerprint of its CA's key."""
    point = _derive_ca_key(secret).public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    return SecretName(f"{secret.number} ({sha256(point).hexdigest()[:8]})", secret.number)


@cache
def derive_ca(secret: Secret) -> CertificateAndKey:
    """Return the CA of a secret. Its key and subject are the same on every node."""
    key = _derive_ca_key(secret)
    name = _distinguished_name(f"gossipd secret {identify_secret(secret).text}")
    builder = _start_certificate(issuer=name, subject=name, key=key)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    return CertificateAndKey(builder.sign(key, hashes.SHA256()), key)


def issue_certificate(
    secret: Secret, hosts: Sequence[str], *, is_pass: bool, binding: Binding = UNBOUND
) -> CertificateAndKey:
    """Generate a key, and a certificate for `hosts` (IPs or DNS names) signed by the secret's CA.

    Unless `is_pass`, the certificate also carries the wildcard that makes it valid at any address.
    """
    ca = derive_ca(secret)
    key = ec.generate_private_key(ec.SECP256R1())
    names = [_general_name(host) for host in (hosts if is_pass else (*hosts, ANY_ADDRESS))]
    names += map(x509.UniformResourceIdentifier, binding.uris)
    subject = _distinguished_name(hosts[0][:_COMMON_NAME_MAX])
    builder = _start_certificate(issuer=ca.cert.subject, subject=subject, key=key)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return CertificateAndKey(builder.sign(ca.key, hashes.SHA256()), key)


def issue_pass(
    hosts: Sequence[str], secrets: Sequence[Secret], *, is_pass: bool = True, binding: Binding = UNBOUND
) -> str:
    """Return the PEM text of a pass: a key, its certificate from the first secret, and each secret's CA."""
    own = issue_certificate(secrets[0], hosts, is_pass=is_pass, binding=binding)
    key = own.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    certificates = (own.cert, *(derive_ca(secret).cert for secret in secrets))
    pem = key + b"".join(cert.public_bytes(Encoding.PEM) for cert in certificates)
    binds = "".join(f"# It binds {uri}\n" for uri in binding.uris)  # in ASCII, like the rest of the file
    return f"# A pass for {', '.join(hosts)}\n{binds}{pem.decode('ascii')}"


@cache
def _derive_ca_key(secret: Secret) -> ec.EllipticCurvePrivateKey:
    material = HKDF(hashes.SHA256(), _DERIVED_BYTES, salt=None, info=_PURPOSE).derive(secret.key)
    return ec.derive_private_key(int.from_bytes(material, "big") % (_P256_ORDER - 1) + 1, ec.SECP256R1())


def _start_certificate(
    *, issuer: x509.Name, subject: x509.Name, key: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    """Return a builder for a certificate of `key` that never expires, still without extensions."""
    return (
        x509.CertificateBuilder()
        .issuer_name(issuer)
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
    )


def _distinguished_name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])


def _general_name(host: str) -> x509.GeneralName:
    """Return an IP or a DNS name as an entry of subjectAltName."""
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
