"""Ed25519 signatures by libsodium, as the core wants them (`gossip/core/wire/record.py`)."""

from __future__ import annotations

import os
from functools import lru_cache

from nacl.bindings.crypto_sign import (
    crypto_sign,
    crypto_sign_BYTES,
    crypto_sign_open,
    crypto_sign_seed_keypair,
)
from nacl.exceptions import BadSignatureError

_SECRET_BYTES = 32


@lru_cache(maxsize=8)
def _key_pair(secret: bytes) -> tuple[bytes, bytes]:
    """Return the public key of a secret, and both together; that takes as long as to sign."""
    return crypto_sign_seed_keypair(secret)


@lru_cache(maxsize=256)  # a word is checked before its node is asked, and again as that node's answer
def _verify_cached(key: bytes, message: bytes, signature: bytes) -> bool:
    try:
        crypto_sign_open(signature + message, key)
    except (BadSignatureError, ValueError):  # ValueError: a key or signature of another length
        return False
    return True


class Ed25519:
    """Signs with the secret that is given and keeps none."""

    def new_secret(self) -> bytes:
        return os.urandom(_SECRET_BYTES)

    def public_key(self, secret: bytes) -> bytes:
        key, _ = _key_pair(secret)
        return key

    def sign(self, secret: bytes, message: bytes) -> bytes:
        _, both = _key_pair(secret)
        return crypto_sign(message, both)[:crypto_sign_BYTES]

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool:
        return _verify_cached(key, message, signature)
