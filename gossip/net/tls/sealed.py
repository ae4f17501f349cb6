"""Sealed requests: encrypted requests without a TLS handshake, between nodes that share a key.

PROTOCOL.md, section 6, gives the rationale and the format. If the peer cannot decrypt a request, the
handshake continues, or the next attempt starts with one.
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
    """Derive the key for sealed requests from a shared secret."""
    return hmac.digest(secret, _PURPOSE, "sha256")


class SealedRequest(NamedTuple):
    """An encrypted request, with the keys needed to decrypt its reply."""

    text: bytes
    key: bytes
    private_key: bytes  # the private key of this call

    @property
    def line(self) -> bytes:
        """The request as a `#sealed` line, without its newline."""
        return SEALED + self.text

    @property
    def name(self) -> bytes | None:
        """The request as an SNI host name for a ClientHello, or None if it is too long for that."""
        name = self.text + b".gossipd"
        return name if len(name) <= _NAME_BYTES else None

    def reply_reader(self, source: Readable, received: bytes = b"") -> SealedReplyReader:
        """Wrap `source` to decrypt the reply. `received` is the part of the reply that was already read."""
        return SealedReplyReader(source, self, received)

    def decrypt_reply(self, answer: bytes) -> bytes:
        """Decrypt a complete reply. Raise CryptoError."""
        peer_key = answer[len(SEALED) : -_SIZE_BYTES + _HEAD_BYTES]
        key = _answer_key(self.key, crypto_scalarmult(self.private_key, peer_key), peer_key)
        return crypto_secretbox_open(answer[_HEAD_BYTES:], _NONCE, key)


def seal_request(key: bytes, request: bytes) -> SealedRequest:
    """Encrypt a request for nodes that have `key`."""
    private_key = os.urandom(_KEY_BYTES)
    public = crypto_scalarmult_base(private_key)
    text = request if len(request) < _KEY_BYTES else zlib.compress(request, 1)
    box = crypto_secretbox(text, _NONCE, _request_key(key, public))
    return SealedRequest(urlsafe_b64encode(public + box).rstrip(b"="), key, private_key)


def answer_sealed_request(key: bytes, received: bytes, answer: Callable[[bytes], object]) -> bytes:
    """Return the encrypted reply to a client's first line or ClientHello, or b"" if a handshake is needed.

    `key` is the sealing key, or b"" if there is none. `answer` maps the decrypted request to its reply. A
    reply other than plain bytes takes longer to send, and is left to a TLS connection.
    """
    found = (_LINE.match(received) or _NAME.search(received)) if key else None
    if found is None:
        return b""
    private_key = os.urandom(_KEY_BYTES)
    try:
        sealed = urlsafe_b64decode(found[1] + b"==")
        peer_key, box = sealed[:_KEY_BYTES], sealed[_KEY_BYTES:]
        request = crypto_secretbox_open(box, _NONCE, _request_key(key, peer_key))
        if not request.startswith(b"#"):
            request = zlib.decompressobj().decompress(request, MAX_REQUEST_BYTES)
        shared = crypto_scalarmult(
            private_key, peer_key
        )  # not for keys with which everybody knows the result
    except (CryptoError, ValueError, zlib.error):
        return b""
    text = answer(request) if request.startswith((ASK, PULL)) else None
    if not isinstance(text, bytes):
        return b""
    public = crypto_scalarmult_base(private_key)
    box = crypto_secretbox(text, _NONCE, _answer_key(key, shared, public))
    return b"".join((SEALED, public, len(box).to_bytes(_SIZE_BYTES, "big"), box))


def _request_key(key: bytes, client_key: bytes) -> bytes:
    return hmac.digest(key, b"request" + client_key, "sha256")


def _answer_key(key: bytes, shared: bytes, server_key: bytes) -> bytes:
    return hmac.digest(key, b"answer" + shared + server_key, "sha256")


class SealedReplyReader:
    """A read-only connection that decrypts the reply to a sealed request."""

    def __init__(self, source: Readable, request: SealedRequest, received: bytes) -> None:
        self._source = source
        self._request: SealedRequest | None = request
        self._text = received
        self._until = 0.0

    def settimeout(self, timeout_s: float, /) -> None:
        """Set one deadline for the whole answer, in seconds from now."""
        self._until = monotonic() + timeout_s

    def sendall(self, data: bytes, /) -> None:
        """Do nothing: the request has already been sent."""

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Return the decrypted reply, then b"". Raise TlsError if the peer sent no valid sealed reply."""
        if self._request is not None:
            self._text, self._request = self._read(self._request), None
        data, self._text = self._text[:size], self._text[size:]
        return data

    def shutdown(self, how: int, /) -> None:
        """Do nothing: the peer closes the connection."""

    def close(self) -> None:
        self._source.close()

    def _read(self, request: SealedRequest) -> bytes:
        received = bytearray(self._text)
        while len(received) < _size_of(received):
            self._source.settimeout(seconds_left(self._until))
            chunk = self._source.recv(_CHUNK)
            received += chunk
            if not chunk or not received.startswith(SEALED[: len(received)]):
                raise TlsError(TlsReason.NO_ANSWER, "the peer cannot decrypt requests made with this secret")
        try:
            return request.decrypt_reply(bytes(received))
        except CryptoError:
            raise TlsError(TlsReason.NO_ANSWER, "the reply is not encrypted with this secret") from None


def _size_of(answer: bytearray) -> int:
    """Return how long the whole answer is that begins like this, as far as it says so yet."""
    if len(answer) < _HEAD_BYTES:
        return _HEAD_BYTES
    size = int.from_bytes(answer[_HEAD_BYTES - _SIZE_BYTES : _HEAD_BYTES], "big")
    return _HEAD_BYTES + min(size, _ANSWER_BYTES_MAX)
