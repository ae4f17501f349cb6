"""Describe certificates: those in files with `cryptography`, and a verified peer's with what `ssl` reports.

OpenSSL alone decides whether a chain is valid.
"""

from __future__ import annotations

import re
import ssl
import warnings
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import ip_address
from typing import Any, Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.utils import CryptographyDeprecationWarning

from gossip.core.text import printable
from gossip.core.wire.binding import parse_binding
from gossip.net.tls.certificates import ANY_ADDRESS, TEXT_MAX, Certificate
from gossip.net.tls.errors import TlsError, TlsReason

# What `cryptography` raises for malformed or unsupported input.
PARSE_ERRORS: Final = (
    ValueError,
    TypeError,
    KeyError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
_RFC4514_NAMES: Final = {
    "commonName": "CN",
    "countryName": "C",
    "localityName": "L",
    "stateOrProvinceName": "ST",
    "streetAddress": "STREET",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "userId": "UID",
    "domainComponent": "DC",
}
_RFC4514_SPECIAL: Final = re.compile(r'[\\",+;<>]|\A[# ]| \Z')


def load_certificate(der: bytes) -> x509.Certificate:
    """Load a DER certificate without verifying it. Raise one of PARSE_ERRORS."""
    # Some public root CAs have the serial number 0, which `cryptography` warns about on standard error.
    with warnings.catch_warnings(action="ignore", category=CryptographyDeprecationWarning):
        return x509.load_der_x509_certificate(der)


def parse_certificate(der: bytes, *, with_addresses: bool = True) -> Certificate:
    """Describe a DER certificate without verifying it. Raise ValueError if it is malformed.

    Without `with_addresses` the extensions are not read, as those of old CAs are often encoded loosely.
    """
    try:
        cert = load_certificate(der)
        extensions = cert.extensions if with_addresses else ()
        names = [
            name
            for extension in extensions
            if isinstance(extension.value, x509.SubjectAlternativeName)
            for name in extension.value
        ]
        return _build_description(
            subject=format_name(cert.subject),
            issuer=format_name(cert.issuer),
            ips=[str(name.value) for name in names if isinstance(name, x509.IPAddress)],
            dns=[name.value for name in names if isinstance(name, x509.DNSName)],
            uris=[name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)],
            validity=(cert.not_valid_before_utc, cert.not_valid_after_utc),
        )
    except PARSE_ERRORS as error:
        raise ValueError(printable(str(error), TEXT_MAX)) from None


def describe_peer(endpoint: ssl.SSLObject) -> Certificate:
    """Describe the certificate that OpenSSL verified in a handshake. Raise TlsError if it is malformed."""
    try:
        report: Any = endpoint.getpeercert()
        names = report.get("subjectAltName", ())
        return _build_description(
            subject=_format_reported_name(report["subject"]),
            issuer=_format_reported_name(report["issuer"]),
            ips=[value.strip() for kind, value in names if kind == "IP Address"],
            dns=[value for kind, value in names if kind == "DNS"],
            uris=[value for kind, value in names if kind == "URI"],
            validity=(_parse_reported_time(report["notBefore"]), _parse_reported_time(report["notAfter"])),
        )
    except (ValueError, ssl.SSLError) as error:
        why = printable(str(error), TEXT_MAX)
        raise TlsError(TlsReason.BAD_CERTIFICATE, f"its certificate cannot be read: {why}") from None


def is_issued_by(certificate: bytes, ca: bytes) -> bool:
    """Return whether `ca` directly signed `certificate`; both are in DER.

    Validity periods and extensions are not checked. Return False for anything that cannot be parsed, and for
    an issuer name that is not spelled exactly like the subject of the CA.
    """
    try:
        load_certificate(certificate).verify_directly_issued_by(load_certificate(ca))
    except (InvalidSignature, *PARSE_ERRORS):
        return False
    return True


def format_name(name: x509.Name) -> str:
    """Format a distinguished name as in RFC 4514, shortened and made printable."""
    return _printable_name(name.rfc4514_string())


def _format_reported_name(name: Sequence[Sequence[tuple[str, str]]]) -> str:
    """Format a distinguished name from `getpeercert` like `format_name`."""

    def format_attribute(kind: str, value: str) -> str:
        escaped = _RFC4514_SPECIAL.sub(r"\\\g<0>", value)
        return f"{_RFC4514_NAMES.get(kind, kind)}={escaped}"

    parts = ("+".join(format_attribute(*attribute) for attribute in part) for part in reversed(name))
    return _printable_name(",".join(parts))


def _printable_name(text: str) -> str:
    return printable(text, TEXT_MAX) or "(no name)"


@lru_cache(maxsize=256)  # strptime is slow, and all certificates of a secret have the same dates
def _parse_reported_time(text: str) -> datetime:
    return datetime.fromtimestamp(ssl.cert_time_to_seconds(text), UTC)


def _build_description(
    *,
    subject: str,
    issuer: str,
    ips: Iterable[str],
    dns: Sequence[str],
    uris: Iterable[str],
    validity: tuple[datetime, datetime],
) -> Certificate:
    """Normalise the IPs and set wildcards apart. Raise ValueError for a malformed IP or binding."""
    return Certificate(
        subject=subject,
        issuer=issuer,
        ips=frozenset(str(ip_address(ip)) for ip in ips),
        dns=tuple(name for name in dns if "*" not in name),
        has_wildcard=ANY_ADDRESS in dns,
        not_before=validity[0],
        not_after=validity[1],
        binding=parse_binding(uris),
    )
