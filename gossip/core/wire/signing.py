"""TODO: split from gossip/core/wire/record.py."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Protocol

# The last character carries fewer bits. Only one spelling is a word: a relay could use the others to make
# lines that beat the original.
KEY = rb"[A-Za-z0-9_-]{42}[AEIMQUYcgkosw048]"
SIGNATURE = rb"[A-Za-z0-9_-]{85}[AQgw]"


class Signatures(Protocol):
    def new_secret(self) -> bytes: ...

    def key_of(self, secret: bytes) -> bytes: ...

    def sign(self, secret: bytes, message: bytes) -> bytes: ...

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool: ...


def signed(unsigned: bytes, cluster: str, secret: bytes, signatures: Signatures) -> bytes:
    signature = signatures.sign(secret, message_of(unsigned, cluster))
    return unsigned + b" " + encoded(signature).encode("ascii")


def is_signed(line: bytes, key: bytes, cluster: str, signatures: Signatures) -> bool:
    unsigned, _, signature = line.rpartition(b" ")
    return signatures.verify(key, message_of(unsigned, cluster), decoded(signature))


def message_of(unsigned: bytes, cluster: str) -> bytes:
    """Return what is signed of a line. So one of this cluster says nothing in another."""
    return b"%s\n%s" % (cluster.encode("ascii"), unsigned)


def encoded(data: bytes) -> str:
    """Write a key, a signature or a text as lines have them: base64url without padding."""
    return urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def decoded(text: bytes) -> bytes:
    return urlsafe_b64decode(text + b"=" * (-len(text) % 4))
