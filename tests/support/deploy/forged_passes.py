"""What a compromised host with a pass can put into its file, to get a pass for another host's IP."""

import re
import ssl
from collections.abc import Callable

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from gossip.common.config.secret_file import Secret, generate_secret
from gossip.server.net.tls.secret import derive_ca, issue_pass

OWN_IP = "10.0.0.2"
VICTIM_IP = "10.0.0.5"


def _blocks(text: str) -> list[str]:
    """Return the PEM blocks of a pass: its key, its certificate and its CAs."""
    return re.findall(r"-----BEGIN .*?-----END [A-Z ]+-----\n", text, re.DOTALL)


def _edit_address(secret: Secret) -> str:
    key, cert, ca = _blocks(issue_pass([OWN_IP], [secret]))
    edited = ssl.PEM_cert_to_DER_cert(cert).replace(b"\x87\x04\x0a\0\0\x02", b"\x87\x04\x0a\0\0\x05")
    return key + ssl.DER_cert_to_PEM_cert(edited) + ca


def _copy_certificate(secret: Secret) -> str:
    """Use the victim's genuine certificate, which every handshake reveals."""
    own_key = _blocks(issue_pass([OWN_IP], [secret]))[0]
    return "".join([own_key, *_blocks(issue_pass([VICTIM_IP], [secret]))[1:]])


def _imitate_ca(secret: Secret) -> str:
    """Sign with a CA that has the genuine name and another key."""
    other = generate_secret()
    name = derive_ca(secret).cert.subject
    key, *certificates = _blocks(issue_pass([VICTIM_IP], [other]))
    for pem in certificates:
        cert = x509.load_pem_x509_certificate(pem.encode())
        validity = (cert.not_valid_before_utc, cert.not_valid_after_utc)
        builder = x509.CertificateBuilder(name, name, cert.public_key(), 1, *validity, list(cert.extensions))
        key += builder.sign(derive_ca(other).key, hashes.SHA256()).public_bytes(Encoding.PEM).decode()
    return key


def _append_genuine_ca(secret: Secret) -> str:
    """Sign with a secret of one's own, and claim to accept the cluster's as well."""
    return issue_pass([VICTIM_IP], [generate_secret(secret.number - 1), secret])


FORGERIES: dict[str, Callable[[Secret], str]] = {
    "edited address": _edit_address,
    "copied certificate": _copy_certificate,
    "imitated CA": _imitate_ca,
    "appended CA": _append_genuine_ca,
    "truncated": lambda secret: issue_pass([VICTIM_IP], [secret])[:600],
}
