"""What a node knows about a certificate: its fields, why it was rejected, and the secret behind its CA.

OpenSSL decides whether a certificate is valid. This module only turns its verdict into a `TlsError`.
"""

import re
import ssl
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from msgspec import Struct

from gossip.core.text import printable
from gossip.core.wire.binding import UNBOUND, Binding
from gossip.server.net.tls.errors import TlsError, TlsReason

TEXT_MAX: Final = 120  # for text that others chose
ANY_ADDRESS: Final = "*"  # a DNS name in the certificate of a node that holds the secret
_CA_NAME: Final = re.compile(r"CN=gossipd secret (([0-9]+) \([0-9a-f]{8}\))", re.ASCII)
_NAMES_LISTED_MAX = 4
_NO_NAMES = "no IP and no name (wildcards and the CN do not count)"

# Verification error codes, from openssl/x509_vfy.h.
_NOT_YET_VALID = 9
_EXPIRED = 10
_WRONG_PURPOSE = 26
_WRONG_CA = frozenset({2, 7, 18, 19, 20, 21, 30})  # no issuer was found, or its key did not sign the leaf


class Certificate(Struct, frozen=True):
    """A certificate's subject, issuer and validity period, its binding, and its IPs and DNS names.

    `dns` omits wildcards.
    """

    subject: str
    issuer: str
    ips: frozenset[str]
    dns: tuple[str, ...]
    has_wildcard: bool  # it lists ANY_ADDRESS
    not_before: datetime
    not_after: datetime
    binding: Binding = UNBOUND


class LoadedCertificate(Struct, frozen=True):
    """A certificate in DER, with its parsed fields."""

    der: bytes
    parsed: Certificate


class VerifiedCertificate(LoadedCertificate, frozen=True):
    """A peer's certificate, with the CAs through which OpenSSL verified it."""

    intermediates: tuple[bytes, ...]  # in DER
    anchor: LoadedCertificate  # the trusted CA at which the chain ends


class Pass(NamedTuple):
    """A private key in PEM, its certificate, and the CAs to trust. None of them is verified."""

    key: str
    leaf: LoadedCertificate
    cas: tuple[LoadedCertificate, ...]


IssuerReply = Pass | str  # from the child of `issuer.py`; a string says what is wrong with its input
DELIMITER_VARIABLE: Final = "GOSSIPD_REPLY_DELIMITER"


class Crl(Struct, frozen=True):
    """A CRL with a verified signature."""

    issuer: str  # for display, so possibly shortened
    issuer_id: str  # from `_comparable_name`
    serial_numbers: frozenset[int]
    this_update: datetime
    next_update: datetime | None

    @property
    def next_update_text(self) -> str:
        """`next_update` in ISO 8601, or "" if the list has none."""
        return format_utc(self.next_update) if self.next_update else ""

    @property
    def summary(self) -> str:
        """A short description, for reporting what a reload changed."""
        until = f", until {self.next_update_text}" if self.next_update else ""
        return f"{len(self.serial_numbers)} revoked by {self.issuer}{until}"

    def is_expired(self, now: float) -> bool:
        """Return whether the CA promised a newer list by the Unix time `now`."""
        return self.next_update is not None and self.next_update.timestamp() <= now


def format_utc(when: datetime) -> str:
    """Format a datetime that is already in UTC as ISO 8601, to the second."""
    return f"{when:%Y-%m-%dT%H:%M:%SZ}"


def wrong_name_error(cert: Certificate, host: str) -> TlsError:
    """Return the error for a certificate that does not cover the IP `host`."""
    names = [printable(name, TEXT_MAX) for name in (*sorted(cert.ips), *cert.dns)]
    listed = ", ".join(names[:_NAMES_LISTED_MAX]) + (", …" if len(names) > _NAMES_LISTED_MAX else "")
    detail = f"the certificate of {cert.subject} is for {listed or _NO_NAMES}, not for {host}"
    return TlsError(TlsReason.WRONG_NAME, detail)


def verification_error(
    error: ssl.SSLCertVerificationError, cas: Sequence[Certificate], own_chain: Sequence[Certificate] = ()
) -> TlsError:
    """Translate OpenSSL's verify code. `cas` are the CAs that this node trusts.

    Python does not expose a rejected certificate, so a message about a peer cannot name it. `own_chain` is
    given if the rejected chain is this node's own.
    """
    code = error.verify_code
    what = f"the certificate of {own_chain[0].subject}" if own_chain else "its certificate"
    if code in (_EXPIRED, _NOT_YET_VALID):
        now = datetime.now(UTC)
        state = "has expired" if code == _EXPIRED else "is not valid yet"
        detail = describe_invalid_dates(own_chain, now) or (
            f"{what}, or a CA in its chain, {state}; the local time is {format_utc(now)}"
        )
        return TlsError(TlsReason.EXPIRED if code == _EXPIRED else TlsReason.NOT_YET_VALID, detail)
    if code == _WRONG_PURPOSE:
        needs = "needs extendedKeyUsage serverAuth and clientAuth, or none"
        return TlsError(TlsReason.WRONG_PURPOSE, f"{what} is not for this side of a connection: it {needs}")
    if code in _WRONG_CA:
        secrets = " or ".join(known.text for ca in cas if (known := parse_secret_name(ca.subject)))
        if secrets and not own_chain:
            return TlsError(
                TlsReason.OTHER_SECRET, f"another secret: that node does not sign with secret {secrets}"
            )
        trusted = "; ".join(ca.subject for ca in cas[:_NAMES_LISTED_MAX])
        return TlsError(TlsReason.WRONG_CA, f"{what} is not from our CA; this node trusts {trusted}")
    why = printable(error.verify_message, TEXT_MAX)
    return TlsError(TlsReason.BAD_CERTIFICATE, f"{what} is not valid: {why} (OpenSSL {code})")


def describe_invalid_dates(chain: Sequence[Certificate], now: datetime) -> str | None:
    """Describe the first certificate in `chain` that is outside its validity period at `now`, if any."""
    for cert in chain:
        if now >= cert.not_after:
            state = f"expired on {format_utc(cert.not_after)}"
        elif now < cert.not_before:
            state = f"is not valid until {format_utc(cert.not_before)}"
        else:
            continue
        return f"the certificate of {cert.subject} {state}, and the local time is {format_utc(now)}"
    return None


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


def is_for_any_address(cert: Certificate) -> bool:
    """Return whether a verified certificate is valid at any IP, as its owner holds the secret."""
    return cert.has_wildcard and parse_secret_name(cert.issuer) is not None
