"""Ed25519 signatures from libsodium, behind the signing interface that the core expects."""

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

from gossip.server.net.lenient_signatures import passes_lenient_check

_SECRET_BYTES = 32


@lru_cache(maxsize=8)
def _key_pair(secret: bytes) -> tuple[bytes, bytes]:
    """Return the public key and libsodium's expanded private key. Deriving costs as much as signing."""
    return crypto_sign_seed_keypair(secret)


@lru_cache(maxsize=256)  # a record is verified before its node is probed, and again in the node's reply
def _verify_cached(key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether the signature is valid. A key or signature of the wrong length is invalid."""
    try:
        crypto_sign_open(signature + message, key)
    except (BadSignatureError, ValueError):  # ValueError: a key or signature of another length
        return False
    return True


class Ed25519:
    """Sign and verify with Ed25519. A secret is a 32-byte seed, which the caller passes to each method."""

    def new_secret(self) -> bytes:
        return os.urandom(_SECRET_BYTES)

    def public_key(self, secret: bytes) -> bytes:
        key, _ = _key_pair(secret)
        return key

    def sign(self, secret: bytes, message: bytes) -> bytes:
        _, private_key = _key_pair(secret)
        return crypto_sign(message, private_key)[:crypto_sign_BYTES]

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool:
        return _verify_cached(key, message, signature)

    def is_disputed(self, key: bytes, message: bytes, signature: bytes) -> bool:
        return passes_lenient_check(key, message, signature)
