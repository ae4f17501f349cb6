"""What our own nodes say to each other: the lines that begin with `#` (PROTOCOL.md, section 2).

Later versions may add fields: before KEY in signed lines, at the end of others. This one skips them.
"""

from __future__ import annotations

import re
import struct
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Final, NamedTuple

from gossip.core.text import printable
from gossip.core.wire.address import Address, parse_cached
from gossip.core.wire.record import MORE
from gossip.core.wire.signing import SIGNATURE, Signatures, message_of, signed

ASK: Final = b"#ask"
SAME: Final = b"#same"
PARTS: Final = 64
REQUEST_BYTES: Final = 1024
_DIGESTS = struct.Struct(f">{PARTS}I")
ALIVE: Final = b"#alive "
SUSPECT: Final = b"#suspect "
PULL: Final = b"#pull "
COMPARED: Final = b"#compared "
END: Final = b"#end"  # the last line on a stream that ends only because another replaces it
_STREAM, _CLUSTER = b"#stream ", b"#cluster "
_NAME_MAX = 64
_FIRST_LINE_BYTES = 256  # in which the name is looked for
_NAME = re.compile(rf"[A-Za-z0-9._-]{{1,{_NAME_MAX}}}", re.ASCII)
_HELLO = re.compile(rb"#stream (\S+) (\S+) ([1-9][0-9]{0,14})" + MORE + rb" ([0-9a-f]{64}) ([0-9a-f]{128})")
NUMBERS_MAX: Final = 32  # that one sign of life repeats
_ALIVE = re.compile(rb"#alive (\S+) ([1-9][0-9]{0,14})(?: (\S+))?" + MORE + b" " + SIGNATURE)
_NUMBERS = re.compile(rb"[0-9]{1,20}(?:,[0-9]{1,20}){0,%d}" % (NUMBERS_MAX - 1))
_NONE = b"-"


class Hello(NamedTuple):
    caller: Address
    callee: Address
    time_ms: int
    key: bytes
    line: bytes

    def is_signed(self, cluster: str, signatures: Signatures) -> bool:
        unsigned, _, signature = self.line.rpartition(b" ")
        said = bytes.fromhex(signature.decode("ascii"))
        return signatures.verify(self.key, message_of(unsigned, cluster), said)


def hello(
    caller: Address, callee: Address, time_ms: int, cluster: str, secret: bytes, signatures: Signatures
) -> bytes:
    key = signatures.key_of(secret).hex()
    unsigned = _STREAM + f"{caller} {callee} {time_ms} {key}".encode("ascii")
    return unsigned + b" " + signatures.sign(secret, message_of(unsigned, cluster)).hex().encode("ascii")


def read_hello(line: bytes) -> Hello | None:
    fields = _HELLO.fullmatch(line)
    if fields is None:
        return None
    caller, callee = (parse_cached(text.decode("ascii", "replace")) for text in fields.group(1, 2))
    if caller is None or callee is None:
        return None
    return Hello(caller, callee, int(fields[3]), bytes.fromhex(fields[4].decode("ascii")), line)


class Held(NamedTuple):
    """The digests that a caller names: of the lines of its members and, if it has any, of user events."""

    members: Sequence[int]
    events: Sequence[int] = ()


def pull_line(members: Sequence[int], events: Sequence[int] = ()) -> bytes:
    return PULL + b" ".join(b64encode(_DIGESTS.pack(*digests)) for digests in (members, events) if digests)


def read_pull(line: bytes) -> Held | None:
    if not line.startswith(PULL):
        return None
    members, events, *_ = (line.removeprefix(PULL) + b" ").split(b" ")
    try:
        return Held(_unpacked(members), _unpacked(events) if events else [])
    except (ValueError, struct.error):
        return None


def _unpacked(text: bytes) -> list[int]:
    return [*_DIGESTS.unpack(b64decode(text, validate=True))]


def ask_line(numbers: Sequence[bytes] = ()) -> bytes:
    """Ask a peer for its word, and for a sign of life that repeats the last of these numbers."""
    return b" ".join((ASK, *_joined(numbers)))


def suspect_line(member: Address, numbers: Sequence[bytes] = ()) -> bytes:
    """Say that a try to reach a member has failed, and ask for a sign of life with the last numbers."""
    return SUSPECT + b" ".join((str(member).encode("ascii"), *_joined(numbers)))


def _joined(numbers: Sequence[bytes]) -> tuple[bytes, ...]:
    return (b",".join(numbers[-NUMBERS_MAX:]),) if numbers else ()


def read_suspect(line: bytes) -> Address | None:
    if not line.startswith(SUSPECT):
        return None
    return parse_cached(line.split(b" ")[1].decode("ascii", "replace"))


def read_numbers(line: bytes) -> tuple[bytes, ...]:
    at = 2 if line.startswith(SUSPECT) else 1
    fields = line.split(b" ")
    return tuple(fields[at].split(b",")) if len(fields) > at and _NUMBERS.fullmatch(fields[at]) else ()


class Alive(NamedTuple):
    """A sign of life. `numbers`, which it repeats, is None in those of a release that knew of none."""

    address: Address
    time_ms: int
    numbers: tuple[bytes, ...] | None
    line: bytes


def alive_line(
    address: Address,
    time_ms: int,
    cluster: str,
    secret: bytes,
    signatures: Signatures,
    numbers: Sequence[bytes] = (),
) -> bytes:
    said = ALIVE + f"{address} {time_ms} ".encode("ascii") + (b",".join(numbers) or _NONE)
    return signed(said, cluster, secret, signatures)


def read_alive(line: bytes) -> Alive | None:
    """Read a sign of life, or return None; `is_signed` tells whether its signature fits."""
    fields = _ALIVE.fullmatch(line) if len(line) <= REQUEST_BYTES else None
    address = parse_cached(fields[1].decode("ascii", "replace")) if fields is not None else None
    if fields is None or address is None:
        return None
    return Alive(address, int(fields[2]), tuple(fields[3].split(b",")) if fields[3] else None, line)


def cluster_line(name: str) -> bytes:
    """Return the first line of a table whose cluster has a name, newline included, or nothing."""
    return _CLUSTER + name.encode("ascii") + b"\n" if name else b""


def cluster_of(answer: bytes) -> str:
    """Return the cluster that the first line of an answer names, or "" for none."""
    first = answer[:_FIRST_LINE_BYTES].partition(b"\n")[0].rstrip(b"\r")
    if not first.startswith(_CLUSTER):
        return ""
    name = first.split(b" ")[1][: 2 * _NAME_MAX]
    return printable(name.decode("ascii", "backslashreplace"), _NAME_MAX + 3)


def apart(theirs: str, ours: str) -> str:
    """Say to which cluster a peer belongs, and to which other one this node; "" is the name of none."""
    whose = f"of cluster {theirs}" if theirs else "of no cluster"
    return f"is {whose}, this node of {ours or 'none'}; node.cluster must match"


def is_cluster_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None
