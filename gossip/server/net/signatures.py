"""Ed25519 signatures from libsodium, behind the signing interface that the core expects.

`Ed25519.is_disputed` recognises the signatures that libsodium rejects but another library may accept.
RFC 8032 leaves room: libraries differ on points of small order, on non-canonical encodings of points, and on
whether the verification equation is multiplied by the cofactor 8. The cofactored equation without any check
of the points holds whenever one of those variants does. It is evaluated here with libsodium's group
operations.

The result only decides whether a peer that forwarded a rejected line is blamed for it. No line is ever
accepted because it passes this check.
"""

import os
from functools import lru_cache
from hashlib import sha512

from nacl.bindings import (
    crypto_core_ed25519_add,
    crypto_core_ed25519_scalar_reduce,
    crypto_scalarmult_ed25519_base_noclamp,
    crypto_scalarmult_ed25519_noclamp,
)
from nacl.bindings.crypto_sign import (
    crypto_sign,
    crypto_sign_BYTES,
    crypto_sign_open,
    crypto_sign_seed_keypair,
)
from nacl.exceptions import BadSignatureError, CryptoError

_SECRET_BYTES = 32
_ELEMENT_BYTES = 32  # of a point or a scalar
_IDENTITY = b"\x01" + bytes(31)
_ZERO = bytes(_ELEMENT_BYTES)


@lru_cache(maxsize=8)
def _key_pair(secret: bytes) -> tuple[bytes, bytes]:
    """Return the public key and libsodium's expanded private key. Deriving costs as much as signing."""
    return crypto_sign_seed_keypair(secret)


@lru_cache(maxsize=256)  # a record is verified before its node is probed, and again in the node's reply
def _verify_cached(key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether the signature is valid. A key or signature of the wrong length is invalid."""
    try:
        crypto_sign_open(signature + message, key)
    except BadSignatureError, ValueError:  # ValueError: a key or signature of another length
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
        """Return whether [8][S]B = [8]R + [8][k]A, in the notation of RFC 8032, and S is less than L.

        The RFC leaves no room on the range of S. Without that limit, anyone could derive a passing signature
        from a valid one.
        """
        if len(key) != _ELEMENT_BYTES or len(signature) != 2 * _ELEMENT_BYTES:
            return False
        commitment = signature[:_ELEMENT_BYTES]  # R
        response = signature[_ELEMENT_BYTES:]  # S
        if crypto_core_ed25519_scalar_reduce(response + _ZERO) != response:
            return False
        challenge = crypto_core_ed25519_scalar_reduce(sha512(commitment + key + message).digest())  # k
        try:
            # libsodium's multiplications refuse to take or return the identity.
            left = _IDENTITY if response == _ZERO else crypto_scalarmult_ed25519_base_noclamp(response)
            key_term = _multiply_by_cofactor(key)
            if key_term != _IDENTITY:
                key_term = crypto_scalarmult_ed25519_noclamp(challenge, key_term)
            right = crypto_core_ed25519_add(_multiply_by_cofactor(commitment), key_term)
            return _multiply_by_cofactor(left) == right
        except CryptoError:  # R or A is not a point on the curve
            return False


def _multiply_by_cofactor(point: bytes) -> bytes:
    """Return [8]`point`, which has no component of small order. Raise CryptoError for a non-point."""
    for _ in range(3):
        point = crypto_core_ed25519_add(point, point)
    return point
