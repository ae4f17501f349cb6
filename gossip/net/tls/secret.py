"""Derive a CA from the cluster secret, and issue node certificates with it.

Every node that holds the secret derives the same CA key, and signs its own certificate. Such a certificate is
valid at any address, since its owner could sign one for any address anyway; this makes NAT and multi-homed
hosts work. A pass is a key and certificate issued in advance. It cannot sign, and is valid only for the
addresses that it lists. Nothing expires: rotating the secret revokes everything, and clocks may be wrong.

A node runs this module in a child process (see `files.py`), so it imports little. `cryptography` does the key
operations; importing its X.509 support would take three times as long as encoding the certificates here.
"""

from __future__ import annotations

import hmac
import os
import sys
from base64 import b64encode
from collections.abc import Sequence
from functools import cache
from hashlib import sha256
from ipaddress import ip_address
from typing import Final, NamedTuple

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from gossip.config.secret_file import Secret, parse_secrets

_P256_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
_DERIVED_BYTES: Final = 48  # 16 more than the group order has, so that the modulo bias is negligible
_PURPOSE: Final = b"gossipd CA"
_ANY_ADDRESS: Final = "*"
_LINE: Final = 64  # characters per line of PEM

# DER tags and object identifiers.
_BOOLEAN, _INTEGER, _BITS, _BYTES, _TEXT, _SEQUENCE, _SET = 1, 2, 3, 4, 12, 48, 49
_VERSION, _PUBLIC, _EXTENSIONS, _DNS, _IP = 0xA0, 0xA1, 0xA3, 0x82, 0x87
_COMMON_NAME, _CONSTRAINTS, _ALT_NAME = (bytes.fromhex(f"060355{each}") for each in ("0403", "1d13", "1d11"))
_EC_KEY, _P256 = bytes.fromhex("06072a8648ce3d0201"), bytes.fromhex("06082a8648ce3d030107")
_ECDSA_SHA256: Final = bytes.fromhex("300a06082a8648ce3d040302")
_TRUE: Final = bytes((_BOOLEAN, 1, 0xFF))
_TIMES: Final = b"\x30\x20\x17\x0d700101000000Z\x18\x0f99991231235959Z"  # from 1970 to 9999


class CertificateAndKey(NamedTuple):
    """A certificate in DER, and its private key."""

    cert: bytes  # in DER
    key: ec.EllipticCurvePrivateKey


@cache
def derive_ca(secret: Secret) -> CertificateAndKey:
    """Return the CA of a secret. Its key and subject are the same on every node."""
    derived = int.from_bytes(_hkdf(secret.key), "big")
    key = ec.derive_private_key(derived % (_P256_ORDER - 1) + 1, ec.SECP256R1())
    name = _ca_name(secret, key)
    cert = _build_certificate(
        issuer=name, signer=key, subject=name, key=key, extensions=_basic_constraints(0)
    )
    return CertificateAndKey(cert, key)


def issue_certificate(secret: Secret, hosts: Sequence[str], *, is_pass: bool) -> CertificateAndKey:
    """Generate a key, and a certificate for `hosts` (IPs or DNS names) signed by the secret's CA.

    Unless `is_pass`, the certificate also carries the wildcard that makes it valid at any address.
    """
    ca_key = derive_ca(secret).key
    key = ec.generate_private_key(ec.SECP256R1())
    names = [_general_name(host) for host in (hosts if is_pass else (*hosts, _ANY_ADDRESS))]
    alternatives = _der(_SEQUENCE, _ALT_NAME, _der(_BYTES, _der(_SEQUENCE, *names)))
    extensions = _basic_constraints(None) + alternatives
    cert = _build_certificate(
        issuer=_ca_name(secret, ca_key),
        signer=ca_key,
        subject=_distinguished_name(hosts[0][:64]),
        key=key,
        extensions=extensions,
    )
    return CertificateAndKey(cert, key)


def issue_pass(hosts: Sequence[str], secrets: Sequence[Secret], *, is_pass: bool = True) -> str:
    """Return the PEM text of a pass: a key, its certificate from the first secret, and each secret's CA."""
    own = issue_certificate(secrets[0], hosts, is_pass=is_pass)
    blocks = [_pem("CERTIFICATE", cert) for cert in (own.cert, *(derive_ca(each).cert for each in secrets))]
    return "".join(
        (f"# A pass for {', '.join(hosts)}\n", _pem("PRIVATE KEY", _encode_private_key(own.key)), *blocks)
    )


def _hkdf(key: bytes) -> bytes:
    """Derive the CA's key material with HKDF-SHA256 (RFC 5869), without salt."""
    extracted = hmac.digest(bytes(32), key, "sha256")
    first = hmac.digest(extracted, _PURPOSE + b"\1", "sha256")
    return (first + hmac.digest(extracted, first + _PURPOSE + b"\2", "sha256"))[:_DERIVED_BYTES]


def _ca_name(secret: Secret, key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return the CA's subject in DER: the secret's generation and a fingerprint of the CA's key."""
    return _distinguished_name(
        f"gossipd secret {secret.number} ({sha256(_public_point(key)).hexdigest()[:8]})"
    )


def _build_certificate(
    issuer: bytes,
    signer: ec.EllipticCurvePrivateKey,
    subject: bytes,
    key: ec.EllipticCurvePrivateKey,
    extensions: bytes,
) -> bytes:
    """Return an X.509 v3 certificate for `key`, signed by `signer`. Names, extensions and result are DER."""
    unsigned = _der(
        _SEQUENCE,
        _der(_VERSION, _integer(2)),
        _integer(int.from_bytes(os.urandom(20), "big") >> 1),
        _ECDSA_SHA256,
        issuer,
        _TIMES,
        subject,
        _der(_SEQUENCE, _der(_SEQUENCE, _EC_KEY, _P256), _der(_BITS, b"\0", _public_point(key))),
        _der(_EXTENSIONS, _der(_SEQUENCE, extensions)),
    )
    signature = signer.sign(unsigned, ec.ECDSA(hashes.SHA256()))
    return _der(_SEQUENCE, unsigned, _ECDSA_SHA256, _der(_BITS, b"\0", signature))


def _basic_constraints(path_length: int | None) -> bytes:
    """Encode the basicConstraints extension: a CA with this path length, or a leaf for None."""
    fields = b"" if path_length is None else _TRUE + _integer(path_length)
    return _der(_SEQUENCE, _CONSTRAINTS, _TRUE, _der(_BYTES, _der(_SEQUENCE, fields)))


def _distinguished_name(text: str) -> bytes:
    """Encode a distinguished name that has only the common name `text`."""
    return _der(_SEQUENCE, _der(_SET, _der(_SEQUENCE, _COMMON_NAME, _der(_TEXT, text.encode()))))


def _general_name(host: str) -> bytes:
    """Encode an IP or a DNS name as an entry of subjectAltName."""
    try:
        return _der(_IP, ip_address(host).packed)
    except ValueError:
        return _der(_DNS, host.encode("ascii"))


def _encode_private_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Encode a private key as PKCS #8."""
    secret = _der(_BYTES, key.private_numbers().private_value.to_bytes(32, "big"))
    inner = _der(_SEQUENCE, _integer(1), secret, _der(_PUBLIC, _der(_BITS, b"\0", _public_point(key))))
    return _der(_SEQUENCE, _integer(0), _der(_SEQUENCE, _EC_KEY, _P256), _der(_BYTES, inner))


def _public_point(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return the public key as an uncompressed curve point."""
    numbers = key.public_key().public_numbers()
    return b"\x04" + numbers.x.to_bytes(32, "big") + numbers.y.to_bytes(32, "big")


def _integer(number: int) -> bytes:
    """Encode a non-negative DER INTEGER."""
    return _der(_INTEGER, number.to_bytes(number.bit_length() // 8 + 1, "big"))


def _der(tag: int, *parts: bytes) -> bytes:
    """Encode one DER element: the tag, the length, and the concatenated `parts`."""
    data = b"".join(parts)
    if len(data) < 0x80:
        return bytes((tag, len(data))) + data
    size = len(data).to_bytes((len(data).bit_length() + 7) // 8, "big")
    return bytes((tag, 0x80 | len(size))) + size + data


def _pem(kind: str, data: bytes) -> str:
    """Wrap DER `data` in a PEM block labelled `kind`."""
    text = b64encode(data).decode()
    lines = (text[at : at + _LINE] for at in range(0, len(text), _LINE))
    return "\n".join((f"-----BEGIN {kind}-----", *lines, f"-----END {kind}-----", ""))


def main() -> None:
    """As the signing child, read secrets from stdin, and print credentials for the IP in `argv`."""
    pem = issue_pass(sys.argv[1:], parse_secrets(sys.stdin.read()), is_pass=False)
    os.write(sys.stdout.fileno(), pem.encode())
