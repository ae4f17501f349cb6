"""Describe a certificate without `cryptography`: a verified peer's from what `ssl` reports."""

import re
import ssl
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import ip_address
from typing import Any, Final

from gossip.core.text import printable
from gossip.core.wire.binding import parse_binding
from gossip.server.net.tls.certificates import ANY_ADDRESS, TEXT_MAX, Certificate
from gossip.server.net.tls.errors import TlsError, TlsReason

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


def describe_peer(endpoint: ssl.SSLObject) -> Certificate:
    """Describe the certificate that OpenSSL verified in a handshake. Raise TlsError if it is malformed."""
    try:
        report: Any = endpoint.getpeercert()
        names = report.get("subjectAltName", ())
        return build_description(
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


def _format_reported_name(name: Sequence[Sequence[tuple[str, str]]]) -> str:
    """Format a distinguished name from `getpeercert` like `parsing.format_name`."""

    def format_attribute(kind: str, value: str) -> str:
        escaped = _RFC4514_SPECIAL.sub(r"\\\g<0>", value)
        return f"{_RFC4514_NAMES.get(kind, kind)}={escaped}"

    parts = ("+".join(format_attribute(*attribute) for attribute in part) for part in reversed(name))
    return printable_name(",".join(parts))


def printable_name(text: str) -> str:
    """Return a distinguished name shortened and made printable."""
    return printable(text, TEXT_MAX) or "(no name)"


@lru_cache(maxsize=256)  # strptime is slow, and all certificates of a secret have the same dates
def _parse_reported_time(text: str) -> datetime:
    return datetime.fromtimestamp(ssl.cert_time_to_seconds(text), UTC)


def build_description(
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
