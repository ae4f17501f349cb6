"""Read what certificates say, without a library: `cryptography` would take a fifth of a node's memory.

OpenSSL alone decides whether a certificate is valid. Here are only names, times and addresses.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final

from msgspec import Struct

from gossip.core.text import printable

TEXT_MAX: Final = 120  # for text that others chose
_SUBJECT_ALT_NAME: Final = "2.5.29.17"
_SHORT: Final = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}
_TEXTS: Final = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}  # by tag; all others are UTF-8
_VERSION, _EXTENSIONS, _SHORT_YEAR, _DNS, _IP = 0xA0, 0xA3, 0x17, 0x82, 0x87
_ANY_ADDRESS: Final = "*"
_OID_BYTES_MAX: Final = 64


class Certificate(Struct, frozen=True):
    """A certificate's subject, issuer and validity period, and its IPs and DNS names other than wildcards."""

    subject: str
    issuer: str
    ips: frozenset[str]
    dns: tuple[str, ...]
    has_wildcard: bool  # as a node's own that has the cluster's secret
    not_before: datetime
    not_after: datetime


def parse_certificate(der: bytes) -> Certificate:
    """Parse the names, validity period and addresses of a DER certificate. Raise ValueError if it is
    malformed.

    The signature is not verified.
    """
    try:
        ((_, whole),) = _split(der)
        fields = _split(_split(whole)[0][1])
        version = int.from_bytes(_split(fields.pop(0)[1])[0][1], "big") if fields[0][0] == _VERSION else 0
        if version not in (0, 2):
            raise ValueError(f"{version} is not a valid X509 version")
        _, _, (_, issuer), (_, times), (_, subject), *more = fields
        since, until = (_time(*each) for each in _split(times))
        names = _names(next((data for tag, data in more if tag == _EXTENSIONS), b""))
        dns = [data.decode("ascii", "backslashreplace") for tag, data in names if tag == _DNS]
        return Certificate(
            _name(subject),
            _name(issuer),
            frozenset(str(ip_address(data)) for tag, data in names if tag == _IP),
            tuple(name for name in dns if "*" not in name),
            _ANY_ADDRESS in dns,
            since,
            until,
        )
    except (IndexError, OverflowError) as error:
        raise ValueError(f"it is truncated or damaged ({error})") from None


def _split(data: bytes) -> list[tuple[int, bytes]]:
    """Return the tag and the content of each element in DER."""
    parts, at = [], 0
    while at < len(data):
        tag, size, at = data[at], data[at + 1], at + 2
        if size > 0x80:
            count = size - 0x80
            size, at = int.from_bytes(data[at : at + count], "big"), at + count
        if at + size > len(data):
            raise ValueError("it is truncated")
        parts.append((tag, data[at : at + size]))
        at += size
    return parts


def _names(extensions: bytes) -> Sequence[tuple[int, bytes]]:
    """Return the names in the subjectAltName, if there is exactly one."""
    found = []
    for _, extension in _split(_split(extensions)[0][1]) if extensions else ():
        (_, oid), *_, (_, value) = _split(extension)
        if _dotted(oid) == _SUBJECT_ALT_NAME:
            found.append(value)
    return _split(_split(found[0])[0][1]) if len(found) == 1 else ()


def _name(data: bytes) -> str:
    """Return a name as RFC 4514 writes it."""
    parts = []
    for _, together in reversed(_split(data)):
        pairs = [_split(pair) for _, pair in _split(together)]
        known = [(_dotted(oid), _escaped(tag, text)) for (_, oid), (tag, text) in pairs]
        parts.append("+".join(f"{_SHORT.get(kind, kind)}={text}" for kind, text in known))
    return printable(",".join(parts), TEXT_MAX) or "(no name)"


def _escaped(tag: int, data: bytes) -> str:
    text = data.decode(_TEXTS.get(tag, "utf-8"), "replace")
    text = "".join(f"\\{each}" if each in '\\",+;<>' else each for each in text).replace("\0", "\\00")
    if text.startswith(("#", " ")):
        text = f"\\{text}"
    return f"{text[:-1]}\\ " if text.endswith(" ") else text


def _dotted(oid: bytes) -> str:
    if len(oid) > _OID_BYTES_MAX:
        raise ValueError("it has an unknown field type")
    numbers, number = [], 0
    for byte in oid:
        number = number << 7 | byte & 0x7F
        if byte < 0x80:
            numbers.append(number)
            number = 0
    first = min(numbers[0] // 40, 2)
    return ".".join(map(str, (first, numbers[0] - 40 * first, *numbers[1:])))


def _time(tag: int, data: bytes) -> datetime:
    text = data.decode("ascii", "replace")
    if tag == _SHORT_YEAR:
        text = ("19" if text >= "50" else "20") + text
    return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
