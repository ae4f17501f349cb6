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
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.record import EXTRA_FIELDS_PATTERN
from gossip.core.wire.signing import SIGNATURE_PATTERN, SignatureScheme, sign_line, signing_input

ASK: Final = b"#ask"
SAME: Final = b"#same"
BUCKETS: Final = 64
MAX_REQUEST_BYTES: Final = 1024
_DIGESTS = struct.Struct(f">{BUCKETS}I")
ALIVE: Final = b"#alive "
SUSPECT: Final = b"#suspect "
PULL: Final = b"#pull "
COMPARED: Final = b"#compared "
END: Final = b"#end"  # the last line on a stream that ends only because another replaces it
_STREAM, _CLUSTER = b"#stream ", b"#cluster "
_NAME_MAX = 64
_FIRST_LINE_BYTES = 256  # in which the name is looked for
_NAME = re.compile(rf"[A-Za-z0-9._-]{{1,{_NAME_MAX}}}", re.ASCII)
_HELLO = re.compile(
    rb"#stream (\S+) (\S+) ([1-9][0-9]{0,14})" + EXTRA_FIELDS_PATTERN + rb" ([0-9a-f]{64}) ([0-9a-f]{128})"
)
MAX_NONCES: Final = 32  # that one sign of life repeats
_ALIVE = re.compile(
    rb"#alive (\S+) ([1-9][0-9]{0,14})(?: (\S+))?" + EXTRA_FIELDS_PATTERN + b" " + SIGNATURE_PATTERN
)
_NONCES = re.compile(rb"[0-9]{1,20}(?:,[0-9]{1,20}){0,%d}" % (MAX_NONCES - 1))
_NO_NONCES = b"-"


class StreamHello(NamedTuple):
    client: Address
    server: Address
    time_ms: int
    key: bytes
    line: bytes

    def verify(self, cluster: str, signatures: SignatureScheme) -> bool:
        unsigned, _, signature = self.line.rpartition(b" ")
        said = bytes.fromhex(signature.decode("ascii"))
        return signatures.verify(self.key, signing_input(unsigned, cluster), said)


def encode_hello(
    client: Address, server: Address, time_ms: int, cluster: str, secret: bytes, signatures: SignatureScheme
) -> bytes:
    key = signatures.public_key(secret).hex()
    unsigned = _STREAM + f"{client} {server} {time_ms} {key}".encode("ascii")
    return unsigned + b" " + signatures.sign(secret, signing_input(unsigned, cluster)).hex().encode("ascii")


def parse_hello(line: bytes) -> StreamHello | None:
    fields = _HELLO.fullmatch(line)
    if fields is None:
        return None
    caller, callee = (try_parse_address(text.decode("ascii", "replace")) for text in fields.group(1, 2))
    if caller is None or callee is None:
        return None
    return StreamHello(caller, callee, int(fields[3]), bytes.fromhex(fields[4].decode("ascii")), line)


class Digest(NamedTuple):
    """The digests that a caller names: of the lines of its members and, if it has any, of user events."""

    members: Sequence[int]
    events: Sequence[int] = ()


def encode_pull(members: Sequence[int], events: Sequence[int] = ()) -> bytes:
    return PULL + b" ".join(b64encode(_DIGESTS.pack(*digests)) for digests in (members, events) if digests)


def parse_pull(line: bytes) -> Digest | None:
    if not line.startswith(PULL):
        return None
    members, events, *_ = (line.removeprefix(PULL) + b" ").split(b" ")
    try:
        return Digest(_unpack_digests(members), _unpack_digests(events) if events else [])
    except (ValueError, struct.error):
        return None


def _unpack_digests(text: bytes) -> list[int]:
    return [*_DIGESTS.unpack(b64decode(text, validate=True))]


def encode_ask(nonces: Sequence[bytes] = ()) -> bytes:
    """Ask a peer for its word, and for a sign of life that repeats the last of these numbers."""
    return b" ".join((ASK, *_nonce_field(nonces)))


def encode_suspect(member: Address, nonces: Sequence[bytes] = ()) -> bytes:
    """Say that a try to reach a member has failed, and ask for a sign of life with the last numbers."""
    return SUSPECT + b" ".join((str(member).encode("ascii"), *_nonce_field(nonces)))


def _nonce_field(nonces: Sequence[bytes]) -> tuple[bytes, ...]:
    return (b",".join(nonces[-MAX_NONCES:]),) if nonces else ()


def parse_suspect(line: bytes) -> Address | None:
    if not line.startswith(SUSPECT):
        return None
    return try_parse_address(line.split(b" ")[1].decode("ascii", "replace"))


def parse_nonces(line: bytes) -> tuple[bytes, ...]:
    at = 2 if line.startswith(SUSPECT) else 1
    fields = line.split(b" ")
    return tuple(fields[at].split(b",")) if len(fields) > at and _NONCES.fullmatch(fields[at]) else ()


class Ack(NamedTuple):
    """A sign of life. `numbers`, which it repeats, is None in those of a release that knew of none."""

    address: Address
    time_ms: int
    nonces: tuple[bytes, ...] | None
    line: bytes


def encode_ack(
    address: Address,
    time_ms: int,
    cluster: str,
    secret: bytes,
    signatures: SignatureScheme,
    nonces: Sequence[bytes] = (),
) -> bytes:
    said = ALIVE + f"{address} {time_ms} ".encode("ascii") + (b",".join(nonces) or _NO_NONCES)
    return sign_line(said, cluster, secret, signatures)


def parse_ack(line: bytes) -> Ack | None:
    """Read a sign of life, or return None; `is_signed` tells whether its signature fits."""
    fields = _ALIVE.fullmatch(line) if len(line) <= MAX_REQUEST_BYTES else None
    address = try_parse_address(fields[1].decode("ascii", "replace")) if fields is not None else None
    if fields is None or address is None:
        return None
    return Ack(address, int(fields[2]), tuple(fields[3].split(b",")) if fields[3] else None, line)


def encode_cluster_header(name: str) -> bytes:
    """Return the first line of a table whose cluster has a name, newline included, or nothing."""
    return _CLUSTER + name.encode("ascii") + b"\n" if name else b""


def parse_cluster_name(reply: bytes) -> str:
    """Return the cluster that the first line of an answer names, or "" for none."""
    first = reply[:_FIRST_LINE_BYTES].partition(b"\n")[0].rstrip(b"\r")
    if not first.startswith(_CLUSTER):
        return ""
    name = first.split(b" ")[1][: 2 * _NAME_MAX]
    return printable(name.decode("ascii", "backslashreplace"), _NAME_MAX + 3)


def describe_cluster_mismatch(theirs: str, ours: str) -> str:
    """Say to which cluster a peer belongs, and to which other one this node; "" is the name of none."""
    whose = f"of cluster {theirs}" if theirs else "of no cluster"
    return f"is {whose}, this node of {ours or 'none'}; node.cluster must match"


def is_cluster_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None
