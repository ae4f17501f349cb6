"""A second implementation of the protocol, written from docs/PROTOCOL.md: plain sockets, threads and PyNaCl.

It imports nothing of gossip/. It joins, says its word, answers callers, keeps streams, and believes what a
node said itself or signed. It leaves out what hurts only itself: rounds, limits, and looking for the dead.
"""

from __future__ import annotations

import socket
import time
from base64 import b64decode, b64encode, urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from hashlib import blake2b
from threading import RLock, Thread

from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

TIMEOUT_S = 5.0
PARTS = 64


class SecondNode:
    """A member at `address`. `records` holds each member's accepted record, including its own."""

    def __init__(self, address: str, cluster: str = "") -> None:
        self.address, self._cluster = address, cluster
        self._secret = SigningKey.generate()
        self._time_ms = 0
        self._lock = RLock()
        self.records: dict[str, bytes] = {}
        self.streams: dict[socket.socket, str] = {}  # and who is at the other end
        self.announce(0)
        self._listener = socket.create_server(_pair(address))
        for work in (self._serve, self._send_heartbeats):
            Thread(target=work, daemon=True).start()

    def announce(self, state: int, presence: str = "here") -> None:
        """Sign a record with a higher incarnation, and send it on all streams."""
        self._time_ms = max(self._time_ms + 1, time.time_ns() // 1_000_000)
        key = _text(bytes(self._secret.verify_key))
        unsigned = f"#word {self.address} {self._time_ms} {state} {presence} - - a-later-field {key}"
        self._accept(f"{unsigned} {_text(self._sign(unsigned))}".encode())

    def meet(self, address: str) -> list[str]:
        """Fetch a node's legacy table, accept its own record, and return the addresses that it lists."""
        lines = self._request(address, b"")
        for line in lines:
            if line.startswith(f"#word {address} ".encode()) and self._is_signed(line):
                self._accept(line)
        return [line.partition(b",")[0].decode() for line in lines if not line.startswith(b"#")]

    def pull(self, address: str) -> list[bytes]:
        """Return what a node holds that this one doesn't."""
        return self._request(address, b"#pull " + b64encode(b"".join(self._digests())) + b"\n")

    def open_stream(self, address: str) -> None:
        """Open a stream to a native peer, and send this node's record."""
        key = bytes(self._secret.verify_key).hex()
        unsigned = f"#stream {self.address} {address} {time.time_ns() // 1_000_000} {key}"
        stream = _dial(address, f"{unsigned} {self._sign(unsigned).hex()}\n".encode())
        stream.sendall(self.records[self.address] + b"\n")
        self._keep(stream, address)

    def close(self) -> None:
        """Stop abruptly, like a killed process."""
        for sock in (self._listener, *self.streams):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)  # which ends the thread that waits for it
        self._listener.close()

    # Records.

    def _sign(self, text: str) -> bytes:
        return self._secret.sign(f"{self._cluster}\n{text}".encode()).signature

    def _ack(self, nonces: str = "-") -> bytes:
        unsigned = f"#alive {self.address} {time.time_ns() // 1_000_000} {nonces} a-later-field"
        return f"{unsigned} {_text(self._sign(unsigned))}".encode()

    def _is_signed(self, record: bytes) -> bool:
        unsigned, _, signature = record.rpartition(b" ")
        try:
            VerifyKey(_bytes(_key(record))).verify(
                self._cluster.encode() + b"\n" + unsigned, _bytes(signature)
            )
        except (BadSignatureError, ValueError):
            return False
        return True

    def _accept(self, record: bytes, source: socket.socket | None = None) -> None:
        """Store and forward a record, unless a newer one with the same key is stored."""
        _, address, time_ms, *_ = record.split()
        with self._lock:
            held = self.records.get(address.decode())
            if held and _key(held) == _key(record) and (int(held.split()[2]), held) >= (int(time_ms), record):
                return
            self.records[address.decode()] = record
            for stream in self.streams.keys() - {source}:
                with suppress(OSError):  # the thread that reads it notices
                    stream.sendall(record + b"\n")

    def _digests(self) -> list[bytes]:
        digests = [0] * PARTS
        for address, line in list(self.records.items()):
            digests[_bucket(address)] ^= int.from_bytes(blake2b(line, digest_size=8).digest()[:4], "big")
        return [digest.to_bytes(4, "big") for digest in digests]

    # Connections.

    def _request(self, address: str, request: bytes) -> list[bytes]:
        with _dial(address, request) as sock, sock.makefile("rb") as answer:
            return answer.read().splitlines()

    def _serve(self) -> None:
        with suppress(OSError):  # closed
            while True:
                sock, _ = self._listener.accept()
                said = b""
                with suppress(BlockingIOError):  # the client sends nothing
                    said = sock.recv(1024, socket.MSG_DONTWAIT)
                header = f"#cluster {self._cluster}\n" if self._cluster else ""
                sock.sendall(header.encode() + b"\n".join([*self._answer(said), b""]))
                if said.startswith(b"#stream "):
                    self._keep(sock, said.split()[1].decode())
                else:
                    sock.close()

    def _answer(self, request: bytes) -> list[bytes]:
        others = dict(self.records)
        own = others.pop(self.address)
        if request.startswith(b"#pull "):
            theirs, ours = b64decode(request.split()[1]), self._digests()
            differ = {part for part in range(PARTS) if ours[part] != theirs[4 * part :][:4]}
            return (
                [own, *(others[each] for each in others if _bucket(each) in differ)] if differ else [b"#same"]
            )
        if request.startswith((b"#ask", b"#stream ")):
            return [own, self._ack(*_nonces(request, 1))] if request.startswith(b"#ask") else [own]
        return [_entry(own), own, *map(_entry, others.values())]

    def _keep(self, stream: socket.socket, peer: str) -> None:
        self.streams[stream] = peer
        Thread(target=self._read, args=(stream,), daemon=True).start()

    def _read(self, stream: socket.socket) -> None:
        """Handle a stream's lines until it ends."""
        stream.settimeout(TIMEOUT_S)
        with suppress(OSError), stream, stream.makefile("rb") as lines:
            for record in map(bytes.rstrip, lines):
                if record.split()[:2] == [b"#suspect", self.address.encode()]:
                    stream.sendall(self._ack(*_nonces(record, 2)) + b"\n")
                if not record.startswith(b"#word "):
                    continue
                address = record.split()[1].decode()
                if address not in self.records or _key(self.records[address]) != _key(record):
                    with suppress(OSError):
                        self.meet(address)  # only the node itself can present its key
                elif self._is_signed(record):
                    self._accept(record, stream)
        del self.streams[stream]

    def _send_heartbeats(self) -> None:
        while self._listener.fileno() >= 0:
            for stream in list(self.streams):
                with suppress(OSError):
                    stream.sendall(b"\n")
            time.sleep(1.0)


def _nonces(line: bytes, at: int) -> list[str]:
    """Return the field with the nonces that an ack must repeat, if there is one."""
    return [field.decode() for field in line.split()[at : at + 1]]


def _dial(address: str, line: bytes) -> socket.socket:
    """Connect, and send a line with the last packet of the TCP handshake."""
    sock = socket.socket()
    sock.settimeout(TIMEOUT_S)
    if line:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
    sock.connect(_pair(address))
    sock.sendall(line)
    return sock


def _pair(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


def _bucket(address: str) -> int:
    return blake2b(address.encode(), digest_size=8).digest()[0] % PARTS


def _key(record: bytes) -> bytes:
    return record.split()[-2]  # before it there may be fields of later versions


def _entry(record: bytes) -> bytes:
    """Return a record's legacy entry."""
    _, address, time_ms, state, *_ = record.split()
    return b"%s,%d,%s" % (address, int(time_ms) // 1000, state)


def _text(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _bytes(text: bytes) -> bytes:
    return urlsafe_b64decode(text + b"=" * (-len(text) % 4))
