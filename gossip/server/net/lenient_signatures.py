"""Recognise the Ed25519 signatures that libsodium rejects but another library may accept.

RFC 8032 leaves room: libraries differ on points of small order, on non-canonical encodings of points, and on
whether the verification equation is multiplied by the cofactor 8. The cofactored equation without any check
of the points holds whenever one of those variants does. It is evaluated here with libsodium's group
operations.

The result only decides whether a peer that forwarded a rejected line is blamed for it. No line is ever
accepted because it passes this check.
"""

from __future__ import annotations

from hashlib import sha512

from nacl.bindings import (
    crypto_core_ed25519_add,
    crypto_core_ed25519_scalar_reduce,
    crypto_scalarmult_ed25519_base_noclamp,
    crypto_scalarmult_ed25519_noclamp,
)
from nacl.exceptions import CryptoError

_ELEMENT_BYTES = 32  # of a point or a scalar
_IDENTITY = b"\x01" + bytes(31)
_ZERO = bytes(_ELEMENT_BYTES)


def passes_lenient_check(key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether [8][S]B = [8]R + [8][k]A, in the notation of RFC 8032, and S is less than L.

    The RFC leaves no room on the range of S. Without that limit, anyone could derive a passing signature from
    a valid one.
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
