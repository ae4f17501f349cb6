"""TODO: split from gossip/core/wire/record.py."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Protocol

# The last character carries fewer bits. Only one spelling is a word: a relay could use the others to make
# lines that beat the original.
KEY_PATTERN = rb"[A-Za-z0-9_-]{42}[AEIMQUYcgkosw048]"
SIGNATURE_PATTERN = rb"[A-Za-z0-9_-]{85}[AQgw]"


class SignatureScheme(Protocol):
    def new_secret(self) -> bytes: ...

    def public_key(self, secret: bytes) -> bytes: ...

    def sign(self, secret: bytes, message: bytes) -> bytes: ...

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool: ...


def sign_line(unsigned: bytes, cluster: str, secret: bytes, signatures: SignatureScheme) -> bytes:
    signature = signatures.sign(secret, signing_input(unsigned, cluster))
    return unsigned + b" " + encode_base64(signature).encode("ascii")


def verify_line(line: bytes, key: bytes, cluster: str, signatures: SignatureScheme) -> bool:
    unsigned, _, signature = line.rpartition(b" ")
    return signatures.verify(key, signing_input(unsigned, cluster), decode_base64(signature))


def signing_input(unsigned: bytes, cluster: str) -> bytes:
    """Return what is signed of a line. So one of this cluster says nothing in another."""
    return b"%s\n%s" % (cluster.encode("ascii"), unsigned)


def encode_base64(data: bytes) -> str:
    """Write a key, a signature or a text as lines have them: base64url without padding."""
    return urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def decode_base64(text: bytes) -> bytes:
    return urlsafe_b64decode(text + b"=" * (-len(text) % 4))
