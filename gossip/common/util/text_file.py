"""Read the small text files that users supply, such as settings and secrets, whichever editor saved them.

Input may be UTF-8 with or without a byte-order mark, or UTF-16 with one, and may have CRLF line endings.
Anything else raises UnreadableError, which names the cause and, if known, the line.

Text is never decompressed. As a last resort, a file that is not UTF-8 is, because released versions accept
compressed files everywhere. Logs and pipes are read by `gossip.common.util.text_lines`.
"""

from __future__ import annotations

import codecs
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from io import BufferedReader, BytesIO
from itertools import chain
from pathlib import Path
from typing import Final

from gossip.common.util.compression import DamagedError, read_chunks, read_decompressed
from gossip.common.util.disk import call_disk
from gossip.common.util.paths import expand_path
from gossip.core.text import describe_error, format_size

SETTINGS_MAX: Final = 4 << 20  # 50,000 addresses take 1 MiB
SECRET_MAX: Final = 1 << 20  # a bundle of all public CAs is a quarter of this size
TEMPLATE_MAX: Final = 1 << 20
_UTF8_BOM: Final = codecs.BOM_UTF8
_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_UTF32: Final = (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)
_UNSUPPORTED_FORMATS: Final = {
    b"PK\x03\x04": "a ZIP archive, or an Excel or Word document",
    b"\x28\xb5\x2f\xfd": "compressed with zstd: decompress it first",
    b"\x04\x22\x4d\x18": "compressed with lz4: decompress it first",
    b"7z\xbc\xaf": "a 7-Zip archive",
    b"%PDF": "a PDF",
    b"{\\rtf": "RTF: save it as plain text",
    b"\xd0\xcf\x11\xe0": "a legacy Excel or Word document",
}
_MAGIC_NUMBERS: Final = (_UTF8_BOM, *_UTF16, *_UTF32, *_UNSUPPORTED_FORMATS)

_awaits_pipes = False


class UnreadableError(Exception):
    """Input cannot be read. The message gives the cause and position, but not the file's name."""


def read_text(path: str | Path, limit: int) -> str:
    """Return a file's text, of at most `limit` bytes after decompression. Raises UnreadableError."""
    data = _read_bytes(path, limit)
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        byte = data[error.start]
        latin1 = bytes([byte]).decode("cp1252", "replace")
        seen = f", {latin1} in Latin-1" if latin1.isalpha() else ""
        raise UnreadableError(f"not UTF-8 at line {line} (byte {byte:02X}{seen})") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_pem(path: str | Path, limit: int = SECRET_MAX) -> bytes:
    """Return a PEM file's bytes undecoded, as PEM allows any bytes between blocks. Raises UnreadableError."""
    return _read_bytes(path, limit)


def read_verbatim(path: str | Path, limit: int) -> str:
    """Return a file's text without any conversion; encoding it with `surrogateescape` restores the bytes.

    Raises OSError, or UnreadableError if the file has more than `limit` bytes.
    """
    return _read_raw(path, limit).decode("utf-8", "surrogateescape")


@contextmanager
def explain_read_errors() -> Iterator[None]:
    """Turn the errors of opening, reading and decompressing into UnreadableError."""
    try:
        yield
    except DamagedError as error:
        raise UnreadableError(str(error)) from None
    except (OSError, ValueError) as error:  # ValueError: a NUL or an unencodable character in the path
        # The user ID may be unexpected in a service.
        user = f" for user {os.geteuid()}" if isinstance(error, PermissionError) else ""
        raise UnreadableError(f"cannot be read ({describe_error(error)}{user})") from None


@contextmanager
def awaiting_pipes() -> Iterator[None]:
    """Exempt pipes and terminals from `limit_disk_waits`, because a person may be typing a passphrase.

    Reading one then blocks the whole process, so this is not for a running node.
    """
    global _awaits_pipes
    _awaits_pipes = True
    try:
        yield
    finally:
        _awaits_pipes = False


def _read_bytes(path: str | Path, limit: int) -> bytes:
    """Return a file's contents, converted from UTF-16 if needed. Raises UnreadableError."""
    with explain_read_errors():
        read = partial(_read_raw, expand_path(str(path)), limit)
        is_awaited = _awaits_pipes and not call_disk(path, partial(os.path.isfile, expand_path(str(path))))
        data = read() if is_awaited else call_disk(path, read)
        if not _is_utf8(data):
            data = b"".join(limit_size(read_decompressed(BufferedReader(BytesIO(data))), limit))
        data = b"".join(convert_to_utf8(iter([data])))
    if data and not data.strip(b"\0"):
        raise UnreadableError("damaged: it contains only zero bytes, possibly after a power failure")
    return data


def _read_raw(path: str | Path, limit: int) -> bytes:
    with open(path, "rb") as file:
        return b"".join(limit_size(read_chunks(file), limit))


def _is_utf8(data: bytes) -> bool:
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return True


def limit_size(chunks: Iterator[bytes], limit: int) -> Iterator[bytes]:
    """Pass chunks through; raise UnreadableError once they exceed `limit` bytes in total."""
    size = 0
    for chunk in chunks:
        size += len(chunk)
        if size > limit:
            raise UnreadableError(f"longer than {format_size(limit)}, which is the limit")
        yield chunk


def _peek_magic(chunks: Iterator[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Return enough leading bytes to identify a stream's format, and an iterator over the whole stream.

    Reads no more chunks than needed, so an interactive stream is not held up.
    """
    head = b""
    for chunk in chunks:
        head += chunk
        if not any(len(head) < len(known) and known.startswith(head) for known in _MAGIC_NUMBERS):
            break
    return head, chain((head,), chunks)


def convert_to_utf8(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Strip a byte-order mark and convert UTF-16 to UTF-8; raise UnreadableError for unsupported formats."""
    head, chunks = _peek_magic(chunks)
    for magic, what in _UNSUPPORTED_FORMATS.items():
        if head.startswith(magic):
            raise UnreadableError(f"this is {what}")
    if head.startswith(_UTF32):
        raise UnreadableError("this is UTF-32; save it as UTF-8")
    if head.startswith(_UTF16):
        yield from _from_utf16(chunks)
        return
    if 0 in head[:2] and 0 < max(head[:2]) < 128:
        raise UnreadableError("this is UTF-16 without a byte-order mark; save it as UTF-8")
    yield next(chunks, b"").removeprefix(_UTF8_BOM)
    yield from chunks


def _from_utf16(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Convert a UTF-16 stream with a byte-order mark to UTF-8; raise UnreadableError if it is malformed."""
    decoder = codecs.getincrementaldecoder("utf-16")()
    try:
        for chunk in chunks:
            yield decoder.decode(chunk).encode()
        decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise UnreadableError(
            f"damaged: starts as UTF-16, but is not valid UTF-16 ({error.reason})"
        ) from None
