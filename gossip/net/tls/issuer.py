"""Verify which CA signed a certificate, for connections that outlive a change of the trusted CAs."""

from __future__ import annotations


def is_issued_by(certificate: bytes, ca: bytes) -> bool:
    """Return whether `ca` directly signed `certificate`; both are in DER.

    Validity periods and extensions are not checked. Return False for anything that cannot be parsed, and for
    an issuer name that is not spelled exactly like the subject of the CA.
    """
    # Imported here because a node needs `cryptography` only when it stops trusting a CA.
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    try:
        issuer = x509.load_der_x509_certificate(ca)
        x509.load_der_x509_certificate(certificate).verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion):
        return False
    return True
