"""Ed25519 signatures at the edges of RFC 8032, where libraries disagree.

A key is A = [a]B + T and a commitment R = [r]B + U, where T and U have small order. With S = r + k * a, the
cofactored equation always holds. The cofactorless equation holds only if U + [k]T is the identity.
"""

from hashlib import sha512
from itertools import count

from nacl.signing import SigningKey

from tools.vectors import curve
from tools.vectors.curve import BASE, IDENTITY, TORSION, L, P, encode_integer, encode_point

_KEY_SCALAR = 2**200 + 7  # a
_COMMITMENT_SCALAR = 2**220 + 11  # r
_IDENTITY_ABOVE_P = encode_integer(P + 1)
_IDENTITY_WITH_SIGN = encode_integer(2**255 + 1)
_OFF_CURVE = encode_integer(2)


def sign_with_identity_commitment(seed: bytes, message: bytes) -> bytes:
    """Return a signature under an ordinary key whose R is the identity. OpenSSL accepts it, libsodium not."""
    scalar = int.from_bytes(sha512(seed).digest()[:32], "little") & (2**254 - 8) | 2**254
    commitment = encode_point(IDENTITY)
    challenge = curve.challenge(commitment, bytes(SigningKey(seed).verify_key), message)
    return commitment + encode_integer(challenge * scalar % L)


def add_group_order(signature: bytes) -> bytes:
    """Return the signature with S + L in place of S, which anybody can compute."""
    return signature[:32] + encode_integer(int.from_bytes(signature[32:], "little") + L)


def _case(comment: str, verdict: str, key: bytes, message: bytes, signature: bytes) -> dict[str, str]:
    return {
        "comment": comment,
        "key": key.hex(),
        "message": message.hex(),
        "signature": signature.hex(),
        "verdict": verdict,
    }


def _craft(
    key: tuple[int, bytes], commitment: tuple[int, bytes], k_mod_8: int = 0
) -> tuple[bytes, bytes, bytes]:
    """Return a key, a message whose k is `k_mod_8` modulo 8, and its signature.

    `key` and `commitment` are each a scalar and the encoded point.
    """
    (a, encoded_key), (r, encoded_commitment) = key, commitment
    messages = (b"message %d" % number for number in count())
    message = next(m for m in messages if curve.challenge(encoded_commitment, encoded_key, m) % 8 == k_mod_8)
    response = (r + curve.challenge(encoded_commitment, encoded_key, message) * a) % L
    return encoded_key, message, encoded_commitment + encode_integer(response)


def _point(scalar: int, torsion: curve.Point = IDENTITY) -> tuple[int, bytes]:
    return scalar, encode_point(curve.add(curve.multiply(scalar, BASE), torsion))


def build_signature_cases(seed: bytes) -> list[dict[str, str]]:
    """Return ordinary signatures under `seed`, followed by the edge cases."""
    key = bytes(SigningKey(seed).verify_key)
    signature = SigningKey(seed).sign(b"message").signature
    plain_a, mixed_a = _point(_KEY_SCALAR), _point(_KEY_SCALAR, TORSION)
    plain_r, mixed_r = _point(_COMMITMENT_SCALAR), _point(_COMMITMENT_SCALAR, TORSION)
    identity, small = _point(0), _point(0, TORSION)
    return [
        _case("an ordinary signature", "valid", key, b"message", signature),
        _case("another message", "forged", key, b"massage", signature),
        _case("S + L in place of S", "forged", key, b"message", add_group_order(signature)),
        _case("A is not on the curve", "forged", _OFF_CURVE, b"message", signature),
        _case("R is not on the curve", "forged", key, b"message", _OFF_CURVE + signature[32:]),
        _case("A is the identity, and no equation holds", "forged", identity[1], b"message", signature),
        _case("A has mixed order; both equations hold", "valid", *_craft(mixed_a, plain_r)),
        _case("A and R have mixed order; both equations hold", "valid", *_craft(mixed_a, mixed_r, 7)),
        _case("A has mixed order; only the cofactored one holds", "disputed", *_craft(mixed_a, plain_r, 1)),
        _case("R has mixed order; only the cofactored one holds", "disputed", *_craft(plain_a, mixed_r)),
        _case("A is the identity; both equations hold", "disputed", *_craft(identity, plain_r)),
        _case("A has order 8; both equations hold", "disputed", *_craft(small, plain_r)),
        _case("R is the identity; both equations hold", "disputed", *_craft(plain_a, identity)),
        _case("R has order 8, A mixed order; both equations hold", "disputed", *_craft(mixed_a, small, 7)),
        _case("A and R have order 8, and S is 0", "disputed", *_craft(small, small, 7)),
        _case("A is encoded with y = p + 1", "disputed", *_craft((0, _IDENTITY_ABOVE_P), plain_r)),
        _case("A has x = 0 and the sign bit set", "disputed", *_craft((0, _IDENTITY_WITH_SIGN), plain_r)),
        _case("R is encoded with y = p + 1", "disputed", *_craft(plain_a, (0, _IDENTITY_ABOVE_P))),
        _case("R has x = 0 and the sign bit set", "disputed", *_craft(plain_a, (0, _IDENTITY_WITH_SIGN))),
    ]
