"""Textbook arithmetic on edwards25519, for signatures that no library would produce. Not constant-time."""

from hashlib import sha512

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493  # the order of the base point
_D = -121665 * pow(121666, -1, P) % P
type Point = tuple[int, int]
type _Projective = tuple[int, int, int]
IDENTITY: Point = (0, 1)


def _add_projective(first: _Projective, second: _Projective) -> _Projective:
    """Apply the Edwards addition law to points (X, Y, Z), which stand for (X/Z, Y/Z), without dividing."""
    x1, y1, z1 = first
    x2, y2, z2 = second
    z = z1 * z2 % P
    xx = x1 * x2 % P
    yy = y1 * y2 % P
    x_denominator = (z * z + _D * xx * yy) % P
    y_denominator = (2 * z * z - x_denominator) % P
    x = z * (x1 * y2 + x2 * y1) * y_denominator
    y = z * (xx + yy) * x_denominator
    return x % P, y % P, x_denominator * y_denominator % P


def _to_affine(point: _Projective) -> Point:
    x, y, z = point
    inverse = pow(z, -1, P)
    return x * inverse % P, y * inverse % P


def add(first: Point, second: Point) -> Point:
    return _to_affine(_add_projective((*first, 1), (*second, 1)))


def multiply(scalar: int, point: Point) -> Point:
    """Return [scalar]point, for a scalar that is not negative."""
    result = (*IDENTITY, 1)
    for bit in f"{scalar:b}":
        result = _add_projective(result, result)
        if bit == "1":
            result = _add_projective(result, (*point, 1))
    return _to_affine(result)


def encode_integer(number: int) -> bytes:
    return number.to_bytes(32, "little")


def encode_point(point: Point) -> bytes:
    """Return the canonical encoding of a point."""
    x, y = point
    return encode_integer(y | (x & 1) << 255)


def decode_point(data: bytes) -> Point | None:
    """Decode a point, or return None if it is not on the curve. Non-canonical encodings are accepted."""
    sign, y = divmod(int.from_bytes(data, "little"), 2**255)
    square = (y * y - 1) * pow(_D * y * y + 1, -1, P) % P
    root = pow(square, (P + 3) // 8, P)
    for x in (root, root * pow(2, (P - 1) // 4, P) % P):
        if x * x % P == square:
            return (x if x & 1 == sign else -x % P), y % P
    return None


def challenge(commitment: bytes, key: bytes, message: bytes) -> int:
    """Return k = SHA-512(R || A || message) mod L."""
    return int.from_bytes(sha512(commitment + key + message).digest(), "little") % L


def _require_point(y: int) -> Point:
    point = decode_point(encode_integer(y))
    assert point is not None
    return point


BASE = _require_point(4 * pow(5, -1, P) % P)
TORSION = multiply(L, _require_point(3))  # a point of order 8
