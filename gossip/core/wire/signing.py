"""Ed25519 signatures on protocol lines.

A signed line ends with a space and the signature. The signature covers the cluster's name and every byte
before that space, so a relay cannot alter a line, and a line from one cluster is invalid in another.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Protocol

# The last base64 character has spare bits, which must be zero. Otherwise a relay could respell a record into
# a greater line, which would supersede the original.
KEY_PATTERN = rb"[A-Za-z0-9_-]{42}[AEIMQUYcgkosw048]"
SIGNATURE_PATTERN = rb"[A-Za-z0-9_-]{85}[AQgw]"


class SignatureScheme(Protocol):
    """Ed25519, from the daemon or the simulator. Secrets and public keys have 32 bytes, signatures 64."""

    def new_secret(self) -> bytes:
        """Return a new unpredictable secret key."""

    def public_key(self, secret: bytes) -> bytes: ...

    def sign(self, secret: bytes, message: bytes) -> bytes: ...

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool:
        """Return whether the owner of the public key `key` signed `message`."""

    def is_disputed(self, key: bytes, message: bytes, signature: bytes) -> bool:
        """Return whether another Ed25519 library may accept a signature that `verify` has rejected."""


def sign_line(unsigned: bytes, cluster: str, secret: bytes, signatures: SignatureScheme) -> bytes:
    """Return the line with a space and its signature appended, without a newline."""
    signature = signatures.sign(secret, signing_input(unsigned, cluster))
    return unsigned + b" " + encode_base64(signature).encode("ascii")


def verify_line(line: bytes, key: bytes, cluster: str, signatures: SignatureScheme) -> bool:
    """Return whether the signature at the end of `line` is valid for `key` in this cluster.

    The line must already have been parsed: a last field that is not base64 may raise ValueError.
    """
    unsigned, _, signature = line.rpartition(b" ")
    return signatures.verify(key, signing_input(unsigned, cluster), decode_base64(signature))


def is_line_disputed(line: bytes, key: bytes, cluster: str, signatures: SignatureScheme) -> bool:
    """Return whether another implementation may accept a line that `verify_line` has rejected.

    Only the key's owner can make such a signature, so a peer that forwards the line is not to blame.
    """
    unsigned, _, signature = line.rpartition(b" ")
    return signatures.is_disputed(key, signing_input(unsigned, cluster), decode_base64(signature))


def signing_input(unsigned: bytes, cluster: str) -> bytes:
    """Return the bytes to sign: the cluster's name, a newline, and the line without its signature."""
    return b"%s\n%s" % (cluster.encode("ascii"), unsigned)


def encode_base64(data: bytes) -> str:
    """Encode as base64url without padding."""
    return urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def decode_base64(text: bytes) -> bytes:
    """Decode base64url without padding."""
    return urlsafe_b64decode(text + b"=" * (-len(text) % 4))
