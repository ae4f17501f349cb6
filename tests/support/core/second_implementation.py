"""A second implementation of the protocol, written from PROTOCOL.md with plain sockets and threads.

It imports nothing of gossip/, and verifies signatures by the page's equations instead of with libsodium. The
functions implement the wire format, and pass the test vectors. `SecondNode` joins, announces its record,
answers requests and keeps streams. It omits rounds, limits, relaying, failure detection and TLS.
"""

import re
import socket
import time
from base64 import b64decode, b64encode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from hashlib import blake2b, sha256
from ipaddress import ip_address, ip_network
from os import urandom
from threading import RLock, Thread
from typing import Any
from urllib.parse import unquote

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from nacl.signing import SigningKey

from tools.vectors import curve

TIMEOUT_S = 5.0
BUCKETS = 64
_TIME = r"([1-9][0-9]{0,14})"
_LATER = r"(?: [!-~]+)*"
_SIGNATURE = r"[\w-]{85}[AQgw]"
_RECORD = re.compile(
    rf"#word (\S+) {_TIME} ([0-9]) (here|leaving) ([!-~]{{1,64}}) ([!-~]{{1,512}}){_LATER} "
    rf"([\w-]{{42}}[AEIMQUYcgkosw048]) {_SIGNATURE}",
    re.ASCII,
)
_HELLO = re.compile(rf"(#stream (\S+) (\S+) {_TIME}{_LATER} ([0-9a-f]{{64}})) ([0-9a-f]{{128}})")
_ACK = re.compile(rf"#alive \S+ {_TIME} (\S+){_LATER} {_SIGNATURE}", re.ASCII)
_READING = rf"{_TIME} (0|[1-9][0-9]{{0,14}})"
_REFUTATION = re.compile(rf"#refute \S+ {_READING}{_LATER} [\w-]{{43}} {_SIGNATURE}", re.ASCII)
_INVALID = "0.0.0.0/8 224.0.0.0/4 255.255.255.255 :: fe80::/10 ff00::/8 ::ffff:0:0/96"
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def is_address(text: str) -> bool:
    found = re.fullmatch(r"\[?([0-9a-f.:]+)\]?:([1-9][0-9]{0,4})", text)
    if found is None or int(found[2]) > 65_535:
        return False
    try:
        ip = ip_address(found[1])
    except ValueError:
        return False
    canonical = f"[{ip}]:{found[2]}" if ip.version == 6 else f"{ip}:{found[2]}"
    return text == canonical and not any(ip in ip_network(network) for network in _INVALID.split())


@cache
def judge_signature(key: bytes, message: bytes, signature: bytes) -> str:
    """Return "valid", "disputed" or "forged"."""
    a, r = curve.decode_point(key), curve.decode_point(signature[:32])
    s = int.from_bytes(signature[32:], "little")
    if a is None or r is None or s >= curve.L:
        return "forged"
    k = curve.challenge(signature[:32], key, message)
    expected = curve.add(curve.multiply(s, curve.BASE), curve.multiply(k, (-a[0], a[1])))
    is_small = curve.IDENTITY in (curve.multiply(8, a), curve.multiply(8, r))
    if curve.encode_point(a) == key and not is_small and curve.encode_point(expected) == signature[:32]:
        return "valid"
    return "disputed" if curve.multiply(8, expected) == curve.multiply(8, r) else "forged"


def _judge_line(line: str, key: bytes, cluster: str) -> str:
    unsigned, _, signature = line.rpartition(" ")
    return judge_signature(key, f"{cluster}\n{unsigned}".encode(), _bytes(signature))


def _sign(unsigned: str, seed: bytes, cluster: str) -> bytes:
    return SigningKey(seed).sign(f"{cluster}\n{unsigned}".encode()).signature


def read_record(line: str) -> dict[str, Any] | None:
    """Return a record's fields, named as in the vectors, or None if it is malformed."""
    found = _RECORD.fullmatch(line)
    if found is None or len(line) > 1024 or not is_address(found[1]):
        return None
    pairs = [pair.partition("=") for pair in found[6].split("&") if found[6] != "-"]
    tags = {unquote(name): unquote(value) for name, _, value in pairs}
    name = "" if found[5] == "-" else unquote(found[5]) + _bytes(tags.pop("gossipd.name", "")).decode()
    return {
        "address": found[1],
        "time": int(found[2]),
        "state": int(found[3]),
        "leaving": found[4] == "leaving",
        "name": name,
        "tags": tags,
        "key": _bytes(found[7]).hex(),
    }


def judge_record(line: str, cluster: str) -> str:
    """Return "malformed", or the verdict on the record's signature."""
    fields = read_record(line)
    return "malformed" if fields is None else _judge_line(line, bytes.fromhex(fields["key"]), cluster)


def _escape(text: str) -> str:
    if text == "-":
        return "%2D"
    literal = set(range(0x21, 0x7F)) - set(b'"#%&=\\')
    return "".join(chr(byte) if byte in literal else f"%{byte:02X}" for byte in text.encode())


def write_record(fields: dict[str, Any], seed: bytes, cluster: str, later: str = "") -> str:
    """Sign a record. `later` is a field of a later version."""
    name, tags = fields["name"], dict(fields["tags"])
    fitting = max(size for size in range(len(name) + 1) if len(_escape(name[:size])) <= 64)
    if name[fitting:]:
        tags["gossipd.name"] = _text(name[fitting:].encode())
    parts = (
        f"#word {fields['address']} {fields['time']} {fields['state']}",
        "leaving" if fields["leaving"] else "here",
        _escape(name[:fitting]) or "-",
        "&".join(f"{_escape(tag)}={_escape(tags[tag])}" for tag in sorted(tags)) or "-",
        later,
        _text(bytes(SigningKey(seed).verify_key)),
    )
    unsigned = " ".join(filter(None, parts))
    return f"{unsigned} {_text(_sign(unsigned, seed, cluster))}"


def supersedes(record: str, other: str) -> bool:
    return (int(record.split()[2]), record) > (int(other.split()[2]), other)


def entry_of(record: str) -> str:
    """Return a record's legacy entry."""
    _, address, time_ms, state, *_ = record.split()
    return f"{address},{int(time_ms) // 1000},{state}"


def bucket_of(line: str) -> int:
    """Return the bucket of a record, an entry or an event."""
    if line.startswith("#event "):
        return int(line.split()[2]) // 1000 % BUCKETS
    address = line.split()[1] if line.startswith("#word ") else line.partition(",")[0]
    return blake2b(address.encode(), digest_size=8).digest()[0] % BUCKETS


def _digests(lines: Iterable[str]) -> list[bytes]:
    digests = [0] * BUCKETS
    for line in lines:
        digests[bucket_of(line)] ^= int.from_bytes(blake2b(line.encode(), digest_size=8).digest()[:4], "big")
    return [digest.to_bytes(4, "big") for digest in digests]


def write_pull(members: list[str], events: list[str]) -> str:
    fields = [b64encode(b"".join(_digests(lines))).decode() for lines in (members, events) if lines]
    return " ".join(["#pull", *fields])


def write_hello(client: str, listener: str, now_ms: int, seed: bytes, cluster: str) -> str:
    unsigned = f"#stream {client} {listener} {now_ms} {bytes(SigningKey(seed).verify_key).hex()}"
    return f"{unsigned} {_sign(unsigned, seed, cluster).hex()}"


def accepts_hello(line: str, source_ip: str, own: str, now_ms: int, cluster: str) -> bool:
    found = _HELLO.fullmatch(line)
    if found is None:
        return False
    unsigned, client, listener, time_ms, key, signature = found.groups()
    verdict = judge_signature(bytes.fromhex(key), f"{cluster}\n{unsigned}".encode(), bytes.fromhex(signature))
    is_from_client = is_address(client) and client != own and _pair(client)[0] == source_ip
    return verdict == "valid" and is_from_client and listener == own and abs(int(time_ms) - now_ms) <= 65_000


def write_ack(question: str, own: str, now_ms: int, seed: bytes, cluster: str, later: str = "") -> str:
    """Answer an `#ask` or `#suspect` line. `later` is a field of a later version."""
    found = re.match(r"(?:#ask|#suspect \S+) ([0-9]{1,20}(?:,[0-9]{1,20}){0,31})(?: |$)", question)
    unsigned = f"#alive {own} {now_ms} {found[1] if found else '-'} {later}".rstrip()
    return f"{unsigned} {_text(_sign(unsigned, seed, cluster))}"


def ack_counts(line: str, nonce: str, key: bytes, cluster: str) -> bool:
    found = _ACK.fullmatch(line)
    return found is not None and nonce in found[2].split(",") and _judge_line(line, key, cluster) == "valid"


def write_uptime(request: str, run: int, ms: int) -> str | None:
    """Return the line that ends the reply to an `#ask` or `#pull`, or None if an `#ask` wants none."""
    is_wanted = request.startswith("#pull ") or "uptime" in request.split()[2:]
    return f"#uptime {run} {ms}" if is_wanted else None


def read_uptime(line: str) -> dict[str, int] | None:
    found = re.fullmatch(rf"#uptime {_READING}{_LATER}", line)
    return {"run": int(found[1]), "ms": int(found[2])} if found else None


def accuses(line: str, own: str) -> bool:
    fields = line.split()
    return fields[:2] == ["#suspect", own] and "relayed" not in fields[3:]


def write_refutation(own: str, run: int, ms: int, seed: bytes, cluster: str) -> str:
    unsigned = f"#refute {own} {run} {ms} {_text(bytes(SigningKey(seed).verify_key))}"
    return f"{unsigned} {_text(_sign(unsigned, seed, cluster))}"


class RefutationJudge:
    """Judges one member's refutations at one moment, given the reply to a request `requested_ms_ago`."""

    def __init__(self, uptime_line: str, requested_ms_ago: int, key: bytes, cluster: str) -> None:
        self._reading = read_uptime(uptime_line)
        self._requested_ms_ago = requested_ms_ago
        self._key = key
        self._cluster = cluster
        self._last_age_ms = float("inf")

    def counts(self, line: str) -> bool:
        found = _REFUTATION.fullmatch(line)
        if found is None or self._reading is None or int(found[1]) != self._reading["run"]:
            return False
        elapsed_ms = int(found[2]) - self._reading["ms"]
        age_ms = self._requested_ms_ago - elapsed_ms + abs(elapsed_ms) * 200 / 1_000_000
        is_timely = -1000 <= age_ms < 5000 and age_ms <= self._last_age_ms - 500
        if not is_timely or _key(line) != _text(self._key):
            return False
        if _judge_line(line, self._key, self._cluster) != "valid":
            return False
        self._last_age_ms = age_ms
        return True


def derive_authorities(file: str) -> list[dict[str, str]] | None:
    """Return the CA of each secret in a file, described as in the vectors, or None if the file is invalid."""
    authorities = []
    for line in map(str.strip, file.splitlines()):
        if not line or line.startswith("#"):
            continue
        found = re.fullmatch(r"gossipd-secret-([1-9][0-9]{0,5})-([0-9a-f]{64})", line)
        if found is None:
            return None
        derived = HKDF(hashes.SHA256(), 48, None, b"gossipd CA").derive(bytes.fromhex(found[2]))
        scalar = int.from_bytes(derived, "big") % (_P256_ORDER - 1) + 1
        key = ec.derive_private_key(scalar, ec.SECP256R1()).public_key()
        point = key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        authorities.append(
            {
                "derived": derived.hex(),
                "private_key": f"{scalar:064x}",
                "public_key": point.hex(),
                "common_name": f"gossipd secret {found[1]} ({sha256(point).hexdigest()[:8]})",
            }
        )
    return authorities or None


class SecondNode:
    """A member at `address`. `records` holds each member's accepted record, including its own."""

    def __init__(self, address: str, cluster: str = "") -> None:
        self.address = address
        self._cluster = cluster
        self._seed = urandom(32)
        self._time_ms = 0
        self._lock = RLock()
        self.records: dict[str, str] = {}
        self.streams: dict[socket.socket, str] = {}  # and the peer of each
        self.announce(0)
        self._listener = socket.create_server(_pair(address))
        for work in (self._serve, self._send_heartbeats):
            Thread(target=work, daemon=True).start()

    def announce(self, state: int, *, leaving: bool = False) -> None:
        """Sign a record with a higher incarnation, and send it on all streams."""
        self._time_ms = max(self._time_ms + 1, _now_ms())
        fields = {"address": self.address, "time": self._time_ms, "state": state, "leaving": leaving}
        self._accept(write_record(fields | {"name": "", "tags": {}}, self._seed, self._cluster, "later"))

    def meet(self, address: str) -> list[str]:
        """Fetch a node's legacy table, accept its own record, and return the addresses that it lists."""
        lines = self._request(address, "")
        for line in lines:
            if line.startswith(f"#word {address} ") and judge_record(line, self._cluster) == "valid":
                self._accept(line)
        return [line.partition(",")[0] for line in lines if not line.startswith("#")]

    def pull(self, address: str) -> list[str]:
        """Return a node's reply to this node's digests."""
        return self._request(address, write_pull([*self.records.values()], []))

    def open_stream(self, address: str) -> None:
        """Open a stream to a native peer, and send this node's record."""
        stream = _dial(address, write_hello(self.address, address, _now_ms(), self._seed, self._cluster))
        stream.recv(1, socket.MSG_PEEK)  # wait for the reply
        _send(stream, self.records[self.address])
        self._keep(stream, address)

    def close(self) -> None:
        """Stop abruptly, like a killed process."""
        for sock in (self._listener, *self.streams):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)  # which ends the thread that waits for it
        self._listener.close()

    # Records.

    def _ack(self, question: str) -> str:
        return write_ack(question, self.address, _now_ms(), self._seed, self._cluster, "later")

    def _accept(self, record: str, source: socket.socket | None = None) -> None:
        """Store and forward a record, unless a newer one with the same key is stored."""
        address = record.split()[1]
        with self._lock:
            held = self.records.get(address)
            if held and _key(held) == _key(record) and not supersedes(record, held):
                return
            self.records[address] = record
            for stream in self.streams.keys() - {source}:
                _send(stream, record)

    # Connections.

    def _request(self, address: str, request: str) -> list[str]:
        with _dial(address, request) as sock, sock.makefile("rb") as reply:
            return reply.read().decode().splitlines()

    def _serve(self) -> None:
        with suppress(OSError):  # closed
            while True:
                sock, (source_ip, _) = self._listener.accept()
                request = ""
                with suppress(BlockingIOError):  # the client sends nothing
                    request = sock.recv(1024, socket.MSG_DONTWAIT).decode().rstrip()
                header = [f"#cluster {self._cluster}"] if self._cluster else []
                if accepts_hello(request, source_ip, self.address, _now_ms(), self._cluster):
                    _send(sock, *header, self.records[self.address])
                    self._keep(sock, request.split()[1])
                    continue
                if not request.startswith("#stream "):
                    _send(sock, *header, *self._reply(request))
                sock.close()

    def _reply(self, request: str) -> list[str]:
        others = dict(self.records)
        own = others.pop(self.address)
        if request.startswith("#pull "):
            theirs = b64decode(request.split()[1])
            ours = _digests([own, *others.values()])
            differ = {bucket for bucket in range(BUCKETS) if ours[bucket] != theirs[4 * bucket :][:4]}
            return (
                [own, *(line for line in others.values() if bucket_of(line) in differ)]
                if differ
                else ["#same"]
            )
        if request.startswith("#ask"):
            return [own, self._ack(request)]
        return [entry_of(own), own, *map(entry_of, others.values())]

    def _keep(self, stream: socket.socket, peer: str) -> None:
        self.streams[stream] = peer
        Thread(target=self._read, args=(stream,), daemon=True).start()

    def _read(self, stream: socket.socket) -> None:
        """Handle a stream's lines until it ends."""
        stream.settimeout(TIMEOUT_S)
        with suppress(OSError), stream, stream.makefile("rb") as lines:
            for data in lines:
                line = data.decode().rstrip()
                if line.split()[:2] == ["#suspect", self.address]:
                    _send(stream, self._ack(line))
                if read_record(line) is None:
                    continue
                address = line.split()[1]
                if address not in self.records or _key(self.records[address]) != _key(line):
                    with suppress(OSError):
                        self.meet(address)  # only the node itself can present its key
                elif judge_record(line, self._cluster) == "valid":
                    self._accept(line, stream)
        del self.streams[stream]

    def _send_heartbeats(self) -> None:
        while self._listener.fileno() >= 0:
            for stream in list(self.streams):
                _send(stream, "")
            time.sleep(1.0)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _send(sock: socket.socket, *lines: str) -> None:
    with suppress(OSError):  # the reader notices a broken connection
        sock.sendall("".join(f"{line}\n" for line in lines).encode())


def _dial(address: str, line: str) -> socket.socket:
    """Connect, and send any line with the last packet of the TCP handshake."""
    sock = socket.socket()
    sock.settimeout(TIMEOUT_S)
    if line:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
    sock.connect(_pair(address))
    if line:
        _send(sock, line)
    return sock


def _pair(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _key(record: str) -> str:
    return record.split()[-2]  # before it there may be fields of later versions


def _text(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _bytes(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))
