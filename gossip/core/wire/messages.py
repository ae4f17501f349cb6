"""The protocol messages: lines that begin with `#` (PROTOCOL.md, section 2).

A *request* is one line on a short TCP connection. A *stream* stays open and carries lines both ways.

    request                           reply
    #ask [NONCES [uptime]]            direct probe: the peer's record, an ack, and on request #uptime RUN MS
    #pull DIGESTS [EVENTS]            anti-entropy: #same, or differing buckets; then #uptime RUN MS [STAGES]
    #stream FROM TO TIME KEY SIG      opens a stream: the peer's record

    on a stream
    (empty line)                      heartbeat; sent and consumed by the driver
    #word ...                         a record (`record.py`)
    #suspect ADDRESS NONCES [relayed] indirect probe
    #alive ADDRESS TIME NONCES SIG    ack
    #refute ADDRESS RUN MS KEY SIG    a suspect's proof of life for all nodes
    #binding ADDRESS DIGEST           the sender has seen a member's certificate change, or be contradicted
    #audit ADDRESS                    the sender has caught a member lying; also in the reply to #pull
    #pull, #compared same|other       anti-entropy without a new connection
    #end                              the sender has replaced this stream

Node A probes T after a missed heartbeat, a broken stream, or a peer's suspicion:

    A                           T
    |---------- #ask ---------->|     direct probe
    |<----- #word, #alive ------|     the suspicion is cleared

If the direct probe fails, A draws a nonce n and sends an indirect probe to every stream neighbour R:

    A                           R                           T
    |---------- #ask -----------------------------X         |     refused, or timed out
    |------ #suspect T n ------>|                           |
    |                           |-- #suspect T n, #ask n -->|     on a stream, or as R's own probe
    |                           |<----- #alive T .. n ------|     signed by T
    |<----- #alive T .. n ------|                           |     relayed once, unchanged

These correspond to SWIM's ping, ping-req and ack. Unlike in SWIM, the ack is signed and repeats the nonce, so
R can neither forge nor replay it. With an ack, T stays a member although A cannot reach it. Without one, A
declares T dead when the suspicion times out (`detection/failure_detector.py`).

If several of T's own neighbours suspect it, the fault is T's, and the suspicion reaches every node. T then
floods one refutation, which settles all those suspicions at once (`detection/refutation.py`).

The parsers accept untrusted input and **do not verify signatures**. They skip fields that later versions may
add: before the key or signature in signed lines, and at the end of other lines. Lines are passed and returned
without a newline unless a docstring says otherwise.
"""

import re
import struct
from base64 import b64decode, b64encode
from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from gossip.core.text import printable
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.record import EXTRA_FIELDS_PATTERN
from gossip.core.wire.signing import (
    KEY_PATTERN,
    SIGNATURE_PATTERN,
    SignatureScheme,
    decode_base64,
    encode_base64,
    sign_line,
    signing_input,
)

ASK: Final = b"#ask"
SAME: Final = b"#same"
MAX_SUSPECTS_PER_REPLY = 64
BUCKETS: Final = 64
MAX_REQUEST_BYTES: Final = 1024
_DIGESTS = struct.Struct(f">{BUCKETS}I")
ALIVE: Final = b"#alive "
SUSPECT: Final = b"#suspect "
REFUTE: Final = b"#refute "
BINDING: Final = b"#binding "
AUDIT: Final = b"#audit "
PULL: Final = b"#pull "
COMPARED: Final = b"#compared "
END: Final = b"#end"  # the last line on a stream that is closed only because another replaces it
CLUSTER: Final = b"#cluster "
_STREAM = b"#stream "
_NAME_MAX = 64
_FIRST_LINE_BYTES = 256  # how much of a reply is searched for the cluster header
_NAME = re.compile(rf"[A-Za-z0-9._-]{{1,{_NAME_MAX}}}", re.ASCII)
_HELLO = re.compile(
    rb"#stream (\S+) (\S+) ([1-9][0-9]{0,14})" + EXTRA_FIELDS_PATTERN + rb" ([0-9a-f]{64}) ([0-9a-f]{128})"
)
_BINDING = re.compile(rb"#binding (\S+) (-|[0-9a-f]{16})" + EXTRA_FIELDS_PATTERN)
MAX_NONCES: Final = 32  # per ack
_ALIVE = re.compile(
    rb"#alive (\S+) ([1-9][0-9]{0,14}) (\S+)" + EXTRA_FIELDS_PATTERN + b" " + SIGNATURE_PATTERN
)
_NONCES = re.compile(rb"[0-9]{1,20}(?:,[0-9]{1,20}){0,%d}" % (MAX_NONCES - 1))
_NO_NONCES = b"-"
_RELAYED, _WANTS_UPTIME = b"relayed", b"uptime"
_READING = rb"([1-9][0-9]{0,14}) (0|[1-9][0-9]{0,14})"
_UPTIME = re.compile(rb"#uptime " + _READING + rb"(?: .*)?")
_REFUTATION = re.compile(
    rb"#refute (\S+) " + _READING + EXTRA_FIELDS_PATTERN + b" (" + KEY_PATTERN + b") " + SIGNATURE_PATTERN
)


class StreamHello(NamedTuple):
    """The first line of a stream: who dials whom and when, with the client's key and signature."""

    client: Address
    server: Address
    time_ms: int
    key: bytes
    line: bytes

    def verify(self, cluster: str, signatures: SignatureScheme) -> bool:
        """Return whether the signature is valid for the key that the line itself names."""
        unsigned, _, signature = self.line.rpartition(b" ")
        raw_signature = bytes.fromhex(signature.decode("ascii"))
        return signatures.verify(self.key, signing_input(unsigned, cluster), raw_signature)


def encode_hello(
    client: Address, server: Address, time_ms: int, cluster: str, secret: bytes, signatures: SignatureScheme
) -> bytes:
    """Build and sign the `#stream` line with which `client` opens a stream to `server`."""
    key = signatures.public_key(secret).hex()
    unsigned = _STREAM + f"{client} {server} {time_ms} {key}".encode("ascii")
    return unsigned + b" " + signatures.sign(secret, signing_input(unsigned, cluster)).hex().encode("ascii")


def parse_hello(line: bytes) -> StreamHello | None:
    """Parse a `#stream` line, or return None. The signature, time and addresses are not verified."""
    fields = _HELLO.fullmatch(line)
    if fields is None:
        return None
    client, server = (try_parse_address(text.decode("ascii", "replace")) for text in fields.group(1, 2))
    if client is None or server is None:
        return None
    return StreamHello(client, server, int(fields[3]), bytes.fromhex(fields[4].decode("ascii")), line)


class Digest(NamedTuple):
    """A peer's anti-entropy digests, one per bucket: of its members, and of its user events if any."""

    members: Sequence[int]
    events: Sequence[int] = ()


def encode_pull(members: Sequence[int], events: Sequence[int] = ()) -> bytes:
    """Build the `#pull` line that asks for the buckets that differ from these digests."""
    return PULL + b" ".join(b64encode(_DIGESTS.pack(*digests)) for digests in (members, events) if digests)


def parse_pull(line: bytes) -> Digest | None:
    """Parse a `#pull` line, or return None."""
    if not line.startswith(PULL):
        return None
    members, events, *_ = (line.removeprefix(PULL) + b" ").split(b" ")
    try:
        return Digest(_unpack_digests(members), _unpack_digests(events) if events else [])
    except ValueError, struct.error:
        return None


def _unpack_digests(text: bytes) -> list[int]:
    """Decode one digest per bucket. Raise ValueError or struct.error for malformed input."""
    return [*_DIGESTS.unpack(b64decode(text, validate=True))]


def encode_ask(nonces: Sequence[bytes] = ()) -> bytes:
    """Build a direct probe, which asks for a record, an ack of the last MAX_NONCES nonces and the uptime."""
    return b" ".join((ASK, *(_nonce_field(nonces) or [_NO_NONCES]), _WANTS_UPTIME))


def asks_for_uptime(request: bytes) -> bool:
    """Return whether the reply to an `#ask` request must end with `#uptime`."""
    return _WANTS_UPTIME in request.split(b" ")[2:]


def encode_suspect(member: Address, nonces: Sequence[bytes] = ()) -> bytes:
    """Build a suspicion of `member`. With nonces (the last MAX_NONCES), it is an indirect probe."""
    return SUSPECT + b" ".join((str(member).encode("ascii"), *_nonce_field(nonces)))


def encode_relayed_probe(target: Address, nonces: Sequence[bytes]) -> bytes:
    """Build the `#suspect` line with which a relay passes nonces to their target, without accusing it."""
    return b" ".join((encode_suspect(target, nonces or [_NO_NONCES]), _RELAYED))


def is_relayed_probe(line: bytes) -> bool:
    """Return whether a `#suspect` line only passes on the nonces of other nodes."""
    return _RELAYED in line.split(b" ")[3:]


def _nonce_field(nonces: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the last MAX_NONCES nonces as one field, or no field if there are none."""
    return (b",".join(nonces[-MAX_NONCES:]),) if nonces else ()


def parse_suspect(line: bytes) -> Address | None:
    """Return the address in a `#suspect` line, or None for any other line."""
    return _parse_subject(line) if line.startswith(SUSPECT) else None


def encode_audit(member: Address) -> bytes:
    """Build the line that asks peers to pull from `member`, and see for themselves that it lies."""
    return AUDIT + str(member).encode("ascii")


def parse_audit(line: bytes) -> Address | None:
    """Return the address in an `#audit` line, or None for any other line."""
    return _parse_subject(line) if line.startswith(AUDIT) else None


def _parse_subject(line: bytes) -> Address | None:
    return try_parse_address(line.split(b" ")[1].decode("ascii", "replace"))


def encode_binding_report(member: Address, digest: bytes) -> bytes:
    """Build the line that asks peers to probe `member`, unless they know the binding with this digest."""
    return BINDING + b"%s %s" % (str(member).encode("ascii"), digest)


def parse_binding_report(line: bytes) -> tuple[Address, bytes] | None:
    """Return the address and digest in a `#binding` line, or None for any other line."""
    found = _BINDING.fullmatch(line)
    address = try_parse_address(found[1].decode("ascii", "replace")) if found else None
    return (address, found[2]) if found and address else None


def parse_nonces(line: bytes) -> tuple[bytes, ...]:
    """Return the nonces in an `#ask` or `#suspect` line; none if the field is missing or malformed."""
    index = 2 if line.startswith(SUSPECT) else 1
    fields = line.split(b" ")
    return (
        tuple(fields[index].split(b",")) if len(fields) > index and _NONCES.fullmatch(fields[index]) else ()
    )


class Ack(NamedTuple):
    """A node's signed proof of liveness."""

    address: Address
    time_ms: int
    nonces: tuple[bytes, ...]
    line: bytes


def encode_ack(
    address: Address,
    time_ms: int,
    cluster: str,
    secret: bytes,
    signatures: SignatureScheme,
    nonces: Sequence[bytes] = (),
) -> bytes:
    """Build and sign an `#alive` line that repeats `nonces`."""
    unsigned = ALIVE + f"{address} {time_ms} ".encode("ascii") + (b",".join(nonces) or _NO_NONCES)
    return sign_line(unsigned, cluster, secret, signatures)


def parse_ack(line: bytes) -> Ack | None:
    """Parse an `#alive` line, or return None. The signature is not verified here; see `verify_line`."""
    fields = _ALIVE.fullmatch(line) if len(line) <= MAX_REQUEST_BYTES else None
    address = try_parse_address(fields[1].decode("ascii", "replace")) if fields is not None else None
    if fields is None or address is None:
        return None
    return Ack(address, int(fields[2]), tuple(fields[3].split(b",")), line)


class Uptime(NamedTuple):
    """A reading of a node's monotonic clock. `run` identifies the process, and `ms` counts from its start."""

    run: int
    ms: int


class SyncStage(Enum):
    """How far a node is whose member list is not complete yet (`dissemination/initial_sync.py`)."""

    PROBING = b"probing"  # it expects more members
    IDLE = b"idle"  # it expects none, but no peer has vouched for that


class JoinStage(Enum):
    """How far a node is that has not joined its cluster yet (`dissemination/join_progress.py`)."""

    ISOLATED = b"isolated"  # it has met none of its seeds
    MET = b"met"  # it has met only seeds on its own host that were isolated


def encode_uptime(uptime: Uptime, *stages: SyncStage | JoinStage | None) -> bytes:
    """Build the `#uptime` line. A SyncStage must come first."""
    return b" ".join([b"#uptime %d %d" % uptime, *(stage.value for stage in stages if stage)])


def parse_join_stage(line: bytes) -> JoinStage | None:
    """Return the join stage in an `#uptime` line, or None if it has none."""
    fields = line.split(b" ")[3:5] if _UPTIME.fullmatch(line) else []
    return next((stage for stage in JoinStage if stage.value in fields), None)


def parse_sync_stage(line: bytes) -> SyncStage | None:
    """Return the stage in an `#uptime` line, or None if it has none."""
    field = line.split(b" ")[3:4] if _UPTIME.fullmatch(line) else []
    return next((stage for stage in SyncStage if stage.value in field), None)


def find_uptime(reply: bytes) -> Uptime | None:
    """Return the reading in the last line of a reply, or None if that is no whole `#uptime` line."""
    fields = _UPTIME.fullmatch(reply, reply.rfind(b"\n", 0, -1) + 1, len(reply) - 1)
    return Uptime(int(fields[1]), int(fields[2])) if fields is not None and reply.endswith(b"\n") else None


class Refutation(NamedTuple):
    """A node's signed statement that it was alive at this uptime."""

    address: Address
    uptime: Uptime
    key: bytes
    line: bytes


def encode_refutation(address: Address, uptime: Uptime, key: bytes) -> bytes:
    """Build a `#refute` line, which the caller must sign."""
    return REFUTE + f"{address} {uptime.run} {uptime.ms} {encode_base64(key)}".encode("ascii")


def parse_refutation(line: bytes) -> Refutation | None:
    """Parse a `#refute` line, or return None. The signature is not verified here; see `verify_line`."""
    fields = _REFUTATION.fullmatch(line) if len(line) <= MAX_REQUEST_BYTES else None
    address = try_parse_address(fields[1].decode("ascii", "replace")) if fields is not None else None
    if fields is None or address is None:
        return None
    return Refutation(address, Uptime(int(fields[2]), int(fields[3])), decode_base64(fields[4]), line)


def encode_cluster_header(name: str) -> bytes:
    """Return the `#cluster` line, with its newline, or b"" for a cluster without a name."""
    return CLUSTER + name.encode("ascii") + b"\n" if name else b""


def parse_cluster_name(reply: bytes) -> str:
    """Return the cluster that a reply's first line names, made safe to print, or "" for none."""
    first = reply[:_FIRST_LINE_BYTES].partition(b"\n")[0].rstrip(b"\r")
    if not first.startswith(CLUSTER):
        return ""
    name = first.split(b" ")[1][: 2 * _NAME_MAX]
    return printable(name.decode("ascii", "backslashreplace"), _NAME_MAX + 3)


def describe_cluster_mismatch(theirs: str, ours: str) -> str:
    """Return the end of a sentence about a peer in another cluster. "" means an unnamed cluster."""
    whose = f"cluster {theirs}" if theirs else "an unnamed cluster"
    return f"is in {whose}, but this node is in {ours or 'an unnamed cluster'}; node.cluster must match"


def is_cluster_name(text: str) -> bool:
    """Return whether `text` is a valid cluster name: 1 to 64 letters, digits, `.`, `_` or `-`."""
    return _NAME.fullmatch(text) is not None
