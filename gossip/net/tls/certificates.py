"""Explain why a certificate was rejected, and identify the cluster secret behind a CA.

OpenSSL decides whether a certificate is valid. This module only turns its verdict into a `TlsError`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from gossip.core.text import printable
from gossip.net.tls.der import TEXT_MAX, Certificate, parse_certificate
from gossip.net.tls.errors import TlsError, TlsReason

_CA_NAME: Final = re.compile(r"CN=gossipd secret (([0-9]+) \([0-9a-f]{8}\))", re.ASCII)
_NAMES_LISTED_MAX = 4
_NO_NAMES = "no IP and no name (wildcards and the CN do not count)"

# Verification error codes, from openssl/x509_vfy.h.
_NOT_YET_VALID = 9
_EXPIRED = 10
_SELF_SIGNED_IN_CHAIN = 19
_WRONG_PURPOSE = 26
_WRONG_CA = frozenset({2, 7, 18, 19, 20, 21, 30})  # no issuer was found, or its key did not sign the leaf
_CA_ERRORS = (24, 25, 79)
_OTHER_ERRORS = {
    24: "it is not a CA",
    25: "its CA's path length constraint is exceeded",
    66: "its key is too small",
    67: "its key is too small",
    68: "it is signed by a digest that is too weak",
    79: "it is not a CA, or its keyUsage does not allow keyCertSign",
    94: "its key does not use a named curve",
}


def format_utc(when: datetime) -> str:
    """Format a datetime that is already in UTC as ISO 8601, to the second."""
    return f"{when:%Y-%m-%dT%H:%M:%SZ}"


def wrong_name_error(cert: Certificate, host: str) -> TlsError:
    """Return the error for a certificate that does not cover the IP `host`."""
    names = [printable(name, TEXT_MAX) for name in (*sorted(cert.ips), *cert.dns)]
    listed = ", ".join(names[:_NAMES_LISTED_MAX]) + (", …" if len(names) > _NAMES_LISTED_MAX else "")
    detail = f"the certificate of {cert.subject} is for {listed or _NO_NAMES}, not for {host}"
    return TlsError(TlsReason.WRONG_NAME, detail)


def unreadable_error(why: object) -> TlsError:
    """Return the error for a certificate that this node cannot parse."""
    text = printable(str(why), TEXT_MAX)
    return TlsError(TlsReason.BAD_CERTIFICATE, f"its certificate cannot be read: {text}")


def verification_error(code: int, presented: Sequence[bytes], cas: Sequence[Certificate]) -> TlsError:
    """Translate OpenSSL's verification error `code`.

    `presented` is the peer's chain in DER, leaf first, and `cas` are the CAs that this node trusts.
    """
    try:
        chain = [parse_certificate(der) for der in presented]
    except ValueError as error:
        return unreadable_error(error)
    depth = _error_depth(code, chain)
    return _describe_verification_error(code, chain[depth] if chain else None, depth, cas)


def _error_depth(code: int, chain: Sequence[Certificate]) -> int:
    """Infer the position in `chain` (0 is the leaf) of the error, which Python does not report."""
    now = datetime.now(UTC)
    for depth, cert in enumerate(chain):
        if (
            (code == _EXPIRED and cert.not_after < now)
            or (code == _NOT_YET_VALID and cert.not_before > now)
            or (code == _SELF_SIGNED_IN_CHAIN and depth and cert.subject == cert.issuer)
            or (code in _CA_ERRORS and depth)
        ):
            return depth
    return 0


def _describe_verification_error(
    code: int, cert: Certificate | None, depth: int, cas: Sequence[Certificate]
) -> TlsError:
    """Build the error for OpenSSL's verification error `code`, found in `cert` at `depth` in the chain.

    `cert` is None if the peer's chain is unknown. `cas` are the CAs that this node trusts.
    """
    if cert is None:
        return TlsError(TlsReason.BAD_CERTIFICATE, f"its certificate cannot be read (OpenSSL {code})")
    subject = f"{cert.subject}, a CA in its chain" if depth else cert.subject
    description = f"the certificate of {subject}, issued by {cert.issuer},"
    clock = f"the local time is {format_utc(datetime.now(UTC))}"
    if code == _EXPIRED:
        return TlsError(TlsReason.EXPIRED, f"{description} expired on {format_utc(cert.not_after)}; {clock}")
    if code == _NOT_YET_VALID:
        since = format_utc(cert.not_before)
        return TlsError(TlsReason.NOT_YET_VALID, f"{description} is not valid until {since}; {clock}")
    if code == _WRONG_PURPOSE:
        needs = "needs extendedKeyUsage serverAuth and clientAuth, or none"
        return TlsError(
            TlsReason.WRONG_PURPOSE, f"{description} is not for this side of a connection: it {needs}"
        )
    if code in _WRONG_CA:
        if other := describe_secret_mismatch(cert.issuer, [ca.subject for ca in cas]):
            return TlsError(TlsReason.OTHER_SECRET, other)
        trusted = [ca.subject for ca in cas]
        our_cas = "; ".join(trusted[:_NAMES_LISTED_MAX])
        if cert.issuer in trusted:
            until = format_utc(cas[trusted.index(cert.issuer)].not_after)
            our_cas = f"a CA of that name with another key, until {until}"
        return TlsError(TlsReason.WRONG_CA, f"{description} is not from our CA; tls.ca holds {our_cas}")
    why = f"{_OTHER_ERRORS.get(code, 'a verification error')} (OpenSSL {code})"
    return TlsError(TlsReason.BAD_CERTIFICATE, f"{description} is not valid: {why}")


# A CA derived from a cluster secret is named after it, so a certificate's issuer identifies the secret.


class SecretName(NamedTuple):
    """The public name of a cluster secret. `number` is its generation, which each rotation increases."""

    text: str  # the generation and a key fingerprint, such as "2 (3fa9c2d1)"
    number: int


def parse_secret_name(ca: str) -> SecretName | None:
    """Return the name of the secret behind the CA subject `ca`, or None if the CA is not derived from one."""
    found = _CA_NAME.fullmatch(ca)
    return None if found is None else SecretName(found[1], int(found[2]))


def is_newer_secret(ca: str, other: str) -> bool:
    """Return whether both CA subjects belong to secrets, and `ca` is of a later generation than `other`."""
    this = parse_secret_name(ca)
    former = parse_secret_name(other)
    return this is not None and former is not None and this.number > former.number


def describe_secret_mismatch(peer_ca: str, local_cas: Sequence[str]) -> str:
    """Describe how the peer's secret differs from ours, given the subjects of its CA and of our CAs.

    Return "" if neither side uses a secret.
    """
    peer_secret = parse_secret_name(peer_ca)
    local_secrets = [known for name in local_cas if (known := parse_secret_name(name))]
    if peer_secret is None and not local_secrets:
        return ""
    message = f"another secret: that node has {peer_secret.text if peer_secret else 'none'}, this one has "
    message += " and ".join(known.text for known in local_secrets) or "none"
    is_newer = (
        peer_secret and local_secrets and peer_secret.number > max(known.number for known in local_secrets)
    )
    return f"{message}, and lacks the new one" if is_newer else message


def is_for_any_address(cert: Certificate) -> bool:
    """Return whether a verified certificate is valid at any IP, as its owner holds the secret."""
    return cert.has_wildcard and parse_secret_name(cert.issuer) is not None
