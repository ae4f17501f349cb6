"""Calls without a handshake, between nodes that show themselves by the same secret.

PROTOCOL.md, section 6, has the reason and the lines. With a node that can't read them, the handshake goes on,
or the next call begins with one.
"""

from __future__ import annotations

import hmac
import os
import re
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from nacl.bindings import (
    crypto_scalarmult,
    crypto_scalarmult_base,
    crypto_secretbox,
    crypto_secretbox_open,
)
from nacl.exceptions import CryptoError

from gossip.core.wire.messages import ASK, MAX_REQUEST_BYTES, PULL
from gossip.net.tls.errors import TlsError, TlsReason
from gossip.util.system import seconds_left

if TYPE_CHECKING:
    from gossip.net.connection import Readable

SEALED: Final = b"#sealed "
_PURPOSE: Final = b"gossipd call"
_KEY_BYTES: Final = 32
_NONCE: Final = bytes(24)  # each key encrypts one text
_BLOB: Final = rb"([A-Za-z0-9_-]{64,})"
_LINE: Final = re.compile(SEALED + _BLOB)
_NAME: Final = re.compile(rb"\0\0." + _BLOB + rb"\.gossipd", re.DOTALL)  # after its type and length
_NAME_BYTES: Final = 255
_SIZE_BYTES: Final = 4
_HEAD_BYTES: Final = len(SEALED) + _KEY_BYTES + _SIZE_BYTES
_ANSWER_BYTES_MAX: Final = 2**20
_CHUNK: Final = 65_536


def derive_sealing_key(secret: bytes) -> bytes:
    """Return the key by which nodes with a secret call each other."""
    return hmac.digest(secret, _PURPOSE, "sha256")


class SealedRequest(NamedTuple):
    """A request on its way, encrypted, and what it takes to read the answer."""

    text: bytes
    key: bytes
    private_key: bytes  # the private key of this call

    @property
    def line(self) -> bytes:
        """The request for a node that takes it, without its newline."""
        return SEALED + self.text

    @property
    def name(self) -> bytes | None:
        """The request as the name of a server; None if it is too long for that."""
        name = self.text + b".gossipd"
        return name if len(name) <= _NAME_BYTES else None

    def reply_reader(self, source: Readable, received: bytes = b"") -> SealedReplyReader:
        """Return the connection on which the answer comes, of which something may have come already."""
        return SealedReplyReader(source, self, received)

    def decrypt_reply(self, answer: bytes) -> bytes:
        """Return what a whole answer says; raise CryptoError."""
        theirs = answer[len(SEALED) : -_SIZE_BYTES + _HEAD_BYTES]
        key = _answer_key(self.key, crypto_scalarmult(self.private_key, theirs), theirs)
        return crypto_secretbox_open(answer[_HEAD_BYTES:], _NONCE, key)


def seal_request(key: bytes, request: bytes) -> SealedRequest:
    """Encrypt a request to nodes with this key."""
    own = os.urandom(_KEY_BYTES)
    public = crypto_scalarmult_base(own)
    text = request if len(request) < _KEY_BYTES else zlib.compress(request, 1)
    box = crypto_secretbox(text, _NONCE, _request_key(key, public))
    return SealedRequest(urlsafe_b64encode(public + box).rstrip(b"="), key, own)


def answer_sealed_request(key: bytes, received: bytes, answer: Callable[[bytes], object]) -> bytes:
    """Return what to answer to a caller's first line or ClientHello, or b"" if it takes a handshake.

    `key` is of the secret by which this node shows itself, b"" if by none. `answer` returns what this node
    answers to a request. What isn't just bytes takes longer, and is worth a handshake.
    """
    found = (_LINE.match(received) or _NAME.search(received)) if key else None
    if found is None:
        return b""
    own = os.urandom(_KEY_BYTES)
    try:
        sealed = urlsafe_b64decode(found[1] + b"==")
        theirs, box = sealed[:_KEY_BYTES], sealed[_KEY_BYTES:]
        request = crypto_secretbox_open(box, _NONCE, _request_key(key, theirs))
        if not request.startswith(b"#"):
            request = zlib.decompressobj().decompress(request, MAX_REQUEST_BYTES)
        shared = crypto_scalarmult(own, theirs)  # not for keys with which everybody knows the result
    except (CryptoError, ValueError, zlib.error):
        return b""
    text = answer(request) if request.startswith((ASK, PULL)) else None
    if not isinstance(text, bytes):
        return b""
    public = crypto_scalarmult_base(own)
    box = crypto_secretbox(text, _NONCE, _answer_key(key, shared, public))
    return b"".join((SEALED, public, len(box).to_bytes(_SIZE_BYTES, "big"), box))


def _request_key(key: bytes, caller: bytes) -> bytes:
    return hmac.digest(key, b"request" + caller, "sha256")


def _answer_key(key: bytes, shared: bytes, callee: bytes) -> bytes:
    return hmac.digest(key, b"answer" + shared + callee, "sha256")


class SealedReplyReader:
    """A connection on which the answer to a request comes."""

    def __init__(self, source: Readable, request: SealedRequest, received: bytes) -> None:
        self._source = source
        self._request: SealedRequest | None = request
        self._text = received
        self._until = 0.0

    def settimeout(self, timeout_s: float, /) -> None:
        """Set one deadline for the whole answer, in seconds from now."""
        self._until = monotonic() + timeout_s

    def sendall(self, data: bytes, /) -> None:
        """Do nothing: the request is on its way."""

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Return what the answer says, then b""; raise TlsProblem if it is none."""
        if self._request is not None:
            self._text, self._request = self._read(self._request), None
        data, self._text = self._text[:size], self._text[size:]
        return data

    def shutdown(self, how: int, /) -> None:
        """Do nothing: the peer ends it."""

    def close(self) -> None:
        self._source.close()

    def _read(self, request: SealedRequest) -> bytes:
        received = bytearray(self._text)
        while len(received) < _size_of(received):
            self._source.settimeout(seconds_left(self._until))
            chunk = self._source.recv(_CHUNK)
            received += chunk
            if not chunk or not received.startswith(SEALED[: len(received)]):
                raise TlsError(TlsReason.NO_ANSWER, "it doesn't read what this secret has encrypted")
        try:
            return request.decrypt_reply(bytes(received))
        except CryptoError:
            raise TlsError(TlsReason.NO_ANSWER, "its answer isn't encrypted by this secret") from None


def _size_of(answer: bytearray) -> int:
    """Return how long the whole answer is that begins like this, as far as it says so yet."""
    if len(answer) < _HEAD_BYTES:
        return _HEAD_BYTES
    size = int.from_bytes(answer[_HEAD_BYTES - _SIZE_BYTES : _HEAD_BYTES], "big")
    return _HEAD_BYTES + min(size, _ANSWER_BYTES_MAX)
