"""Parse certificates and check their signatures, with `cryptography`.

OpenSSL alone decides whether a chain is valid.
"""

import warnings
from binascii import a2b_base64
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.utils import CryptographyDeprecationWarning

from gossip.core.text import printable
from gossip.server.net.tls.certificates import TEXT_MAX, Certificate, LoadedCertificate, Pass
from gossip.server.net.tls.description import build_description, printable_name
from gossip.server.net.tls.pem import find_certificates, find_private_keys, normalize_pem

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
        return build_description(
            subject=format_name(cert.subject),
            issuer=format_name(cert.issuer),
            ips=[str(name.value) for name in names if isinstance(name, x509.IPAddress)],
            dns=[name.value for name in names if isinstance(name, x509.DNSName)],
            uris=[name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)],
            validity=(cert.not_valid_before_utc, cert.not_valid_after_utc),
        )
    except PARSE_ERRORS as error:
        raise ValueError(printable(str(error), TEXT_MAX)) from None


def parse_certificates(text: str, *, has_leaf: bool) -> tuple[LoadedCertificate, ...]:
    """Parse all certificates in a PEM text. Raise ValueError if there is none, or if one is malformed.

    With `has_leaf`, the first one is a node's. All others are CAs, whose addresses do not matter.
    """
    certificates = []
    for number, data in enumerate(find_certificates(text), 1):
        try:
            der = a2b_base64(data)
            parsed = parse_certificate(der, with_addresses=has_leaf and number == 1)
        except ValueError as error:
            raise ValueError(f"certificate {number} cannot be read ({error})") from None
        certificates.append(LoadedCertificate(der, parsed))
    return tuple(certificates)


def split_pass(text: str) -> Pass:
    """Parse a pass. Raise ValueError if its key or certificate is missing, or a certificate is malformed."""
    pem = normalize_pem(text.encode())
    (key,) = find_private_keys(pem)
    leaf, *cas = parse_certificates(pem, has_leaf=True)
    return Pass(key, leaf, tuple(cas))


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


def names_other_issuer(certificate: bytes, ca: bytes) -> bool:
    """Return whether the authorityKeyIdentifier of `certificate` has another serial or key ID than the CA.

    OpenSSL then refuses the CA, even a renewal with the same name and key. Easy-RSA adds the serial number.
    Both arguments are in DER. Return False for anything that cannot be parsed.
    """
    try:
        with warnings.catch_warnings(action="ignore"):  # such as about serial 0, or the country "USA"
            issuer = load_certificate(ca)
            extensions = load_certificate(certificate).extensions
            authority = extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
            if authority.authority_cert_serial_number not in (None, issuer.serial_number):
                return True
            key_id = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
            return authority.key_identifier not in (None, key_id)
    except (x509.ExtensionNotFound, *PARSE_ERRORS):
        return False


def format_name(name: x509.Name) -> str:
    """Format a distinguished name as in RFC 4514, shortened and made printable."""
    return printable_name(name.rfc4514_string())
