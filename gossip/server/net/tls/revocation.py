"""Certificate revocation lists (CRLs, RFC 5280) for a CA of one's own.

The lists are applied after OpenSSL has verified the chain, in the same way to new and to open connections.
OpenSSL's own CRL check does not fit: it covers only handshakes, needs a CRL from every key of every CA (a
secret's has none), and refuses every peer once a CRL expires, which would partition the whole cluster. Here
an expired CRL stays in force.

A CRL covers every certificate that bears its issuer's name, whichever key signed the certificate: a CA that
changes its key keeps its name, and lists the certificates of all its keys in one CRL.
"""

import re
from collections.abc import Sequence
from typing import Final

from cryptography import x509

from gossip.common.util.slices import in_slices
from gossip.server.net.tls.certificates import Crl, VerifiedCertificate
from gossip.server.net.tls.errors import TlsError, TlsReason
from gossip.server.net.tls.parsing import PARSE_ERRORS, format_name, is_issued_by, load_certificate

_PEM_BEGIN: Final = "-----BEGIN X509 CRL-----"
_PEM_BLOCK: Final = re.compile(f"{_PEM_BEGIN}[^-]*-----END X509 CRL-----")


def parse_crls(data: bytes, pem: str, cas: Sequence[bytes]) -> tuple[Crl, ...]:
    """Parse and verify the CRLs in a file: `data` is its content, and `pem` the same as normalised text.

    Raise ValueError unless the file has at least one CRL, and each is complete and signed by one of `cas`.
    """
    blocks = _PEM_BLOCK.findall(pem)
    if len(blocks) != pem.count(_PEM_BEGIN):
        raise ValueError("a CRL in it is truncated")
    try:
        lists = [x509.load_pem_x509_crl(block.encode()) for block in blocks] or [x509.load_der_x509_crl(data)]
        is_partial = any(map(_is_delta_or_indirect, lists))
        unsigned = [crl for crl in lists if not any(_is_signed_by(crl, load_certificate(ca)) for ca in cas)]
        untrusted_issuers = [format_name(crl.issuer) for crl in unsigned]
        crls = tuple(map(_describe_crl, lists))
    except PARSE_ERRORS:
        raise ValueError("contains no readable CRL") from None
    if is_partial:
        raise ValueError("delta CRLs and indirect CRLs are not supported")
    if untrusted_issuers:
        raise ValueError(f"the CRL of {untrusted_issuers[0]} is not signed by a CA that this node trusts")
    return crls


def find_revocation(peer: VerifiedCertificate, crls: Sequence[Crl], cas: Sequence[bytes]) -> TlsError | None:
    """Return the error with which `crls` refuse `peer` or a CA in its chain, or None.

    OpenSSL ends a chain at the first trusted CA, so the known `cas` (DER) above that CA are checked too.
    """
    chain = [peer.der, *peer.intermediates, peer.anchor.der]
    for der in chain:  # grows by each known issuer
        chain += [ca for ca in cas if ca not in chain and is_issued_by(der, ca)]
    try:
        for depth, cert in enumerate(map(load_certificate, chain)):
            issuer_id = _comparable_name(cert.issuer)
            if any(crl.issuer_id == issuer_id and cert.serial_number in crl.serial_numbers for crl in crls):
                what = f"the certificate of {format_name(cert.subject)} (serial {cert.serial_number:X})"
                role = ", a CA in its chain," if depth else ""
                return TlsError(TlsReason.REVOKED, f"{what}{role} is revoked by tls.crl")
    except PARSE_ERRORS:  # OpenSSL accepts some encodings that `cryptography` does not
        return TlsError(TlsReason.BAD_CERTIFICATE, "its chain has a malformed certificate; reissue it")
    return None


def _describe_crl(crl: x509.CertificateRevocationList) -> Crl:
    """Extract what a node needs from `crl`, without verifying it. A time-sliced greenlet yields meanwhile."""
    return Crl(
        issuer=format_name(crl.issuer),
        issuer_id=_comparable_name(crl.issuer),
        serial_numbers=frozenset(entry.serial_number for entry in in_slices(crl)),
        this_update=crl.last_update_utc,
        next_update=crl.next_update_utc,
    )


def _comparable_name(name: x509.Name) -> str:
    """Return a distinguished name in full, ignoring case and extra spaces (RFC 5280, section 7.1)."""
    return repr([(each.oid.dotted_string, str(each.value).casefold().split()) for each in name])


def _is_signed_by(crl: x509.CertificateRevocationList, ca: x509.Certificate) -> bool:
    # `is_signature_valid` raises TypeError for a key that cannot sign, which its annotation excludes.
    return crl.issuer == ca.subject and crl.is_signature_valid(ca.public_key())  # type: ignore[arg-type]


def _is_delta_or_indirect(crl: x509.CertificateRevocationList) -> bool:
    """Return whether `crl` lists only changes, or lists the certificates of other CAs."""
    return any(
        isinstance(extension.value, x509.DeltaCRLIndicator)
        or (isinstance(extension.value, x509.IssuingDistributionPoint) and extension.value.indirect_crl)
        for extension in crl.extensions
    )
