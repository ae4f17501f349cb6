"""The one door for text that people bring: files and streams, whatever program saved them.

Out come UTF-8 and plain line ends. In may go UTF-8 with or without a byte-order mark, UTF-16 with one, CRLF,
and a file packed by gzip, xz or bzip2. What can't be read is refused with its cause and its place.
"""

from __future__ import annotations

import codecs
import os
import sys
import zlib
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from importlib import import_module
from itertools import chain
from pathlib import Path
from typing import Any, Final

from gossip.core.text import describe_error, format_size
from gossip.util.paths import expand_path

SETTINGS_MAX: Final = 4 << 20  # 50,000 addresses take 1 MiB
SECRET_MAX: Final = 1 << 20  # a bundle of all public CAs has a quarter of that
TEMPLATE_MAX: Final = 1 << 20
LINE_MAX: Final = 1 << 20
_CHUNK: Final = 1 << 18
_UTF8_BOM: Final = codecs.BOM_UTF8
_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_UTF32: Final = (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)
_COMPRESSION_MODULES: Final = {b"\x1f\x8b": "gzip", b"\xfd7zXZ\0": "lzma", b"BZh": "bz2"}  # by which module
_UNSUPPORTED_FORMATS: Final = {
    b"PK\x03\x04": "a ZIP archive, or a document of Excel or Word",
    b"\x28\xb5\x2f\xfd": "packed by zstd: unpack it first",
    b"\x04\x22\x4d\x18": "packed by lz4: unpack it first",
    b"7z\xbc\xaf": "a 7-Zip archive",
    b"%PDF": "a PDF",
    b"{\\rtf": "RTF: save it as plain text",
    b"\xd0\xcf\x11\xe0": "a document of an old Excel or Word",
}
_MAGIC_NUMBERS: Final = (_UTF8_BOM, *_UTF16, *_UTF32, *_UNSUPPORTED_FORMATS)


class UnreadableError(Exception):
    """A text can't be read; the message says why, and where in the text."""


def read_text(path: str | Path, limit: int) -> str:
    """Return the text of a file, or raise Unreadable. It may have `limit` bytes, also when it is unpacked."""
    data = _read_bytes(path, limit)
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        byte = data[error.start]
        meant = bytes([byte]).decode("cp1252", "replace")
        seen = f", {meant} in Latin-1" if meant.isalpha() else ""
        raise UnreadableError(f"not UTF-8 at line {line} (byte {byte:02X}{seen})") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_pem(path: str | Path) -> bytes:
    """Return the content of a PEM file, or raise Unreadable. Any bytes may stand between its blocks."""
    return _read_bytes(path, SECRET_MAX)


def read_verbatim(path: str | Path, limit: int) -> str:
    """Return a file's text as it is, line ends and all; `surrogateescape` writes the same bytes again."""
    with open(path, "rb") as file:
        data = b"".join(_limit_size(_chunks_of(file), limit))
    return data.decode("utf-8", "surrogateescape")


def read_lines(path: str, limit: int, max_line_bytes: int = LINE_MAX) -> Iterator[bytes | None]:
    """Yield the lines of a file, or of standard input for `-`; None stands for one that is too long.

    Only a piece of the file is in memory. Raise Unreadable.
    """
    try:
        if path == "-" and sys.stdin is None:
            raise ValueError("standard input is closed")
        with nullcontext(sys.stdin.buffer) if path == "-" else open(expand_path(path), "rb") as file:
            yield from split_lines(_limit_size(_decompress(file), limit), max_line_bytes)
    except (OSError, ValueError) as error:
        raise UnreadableError(f"cannot be read ({_reason(error)})") from None


def split_lines(chunks: Iterable[bytes], max_line_bytes: int) -> Iterator[bytes | None]:
    """Yield each line of a stream as soon as it has come, or None if it is too long; raise Unreadable."""
    pending, is_skipping = b"", False
    for chunk in _to_utf8(iter(chunks)):
        # A log that was cut while its program wrote on begins with zero bytes.
        *ended, pending = (line.lstrip(b"\0") for line in (pending + chunk).split(b"\n"))
        for line in ended:
            yield None if is_skipping or len(line) > max_line_bytes else line.removesuffix(b"\r")
            is_skipping = False
        if len(pending) > max_line_bytes:
            is_skipping = True
        if is_skipping:
            pending = b""
    if is_skipping or pending:
        yield None if is_skipping else pending.removesuffix(b"\r")


def _reason(error: Exception) -> str:
    """Return why a file can't be read; a service or a container may run as somebody else than its owner."""
    reason = describe_error(error)
    return f"{reason} for user {os.geteuid()}" if isinstance(error, PermissionError) else reason


def _read_bytes(path: str | Path, limit: int) -> bytes:
    try:
        with open(expand_path(str(path)), "rb") as file:
            data = b"".join(_to_utf8(_limit_size(_decompress(file), limit)))
    except (OSError, ValueError) as error:  # ValueError: a NUL in the path, or what the locale can't write
        raise UnreadableError(f"cannot be read ({_reason(error)})") from None
    if data and not data.strip(b"\0"):
        raise UnreadableError("damaged: it has only zero bytes, as after a power cut")
    return data


def _chunks_of(file: Any) -> Iterator[bytes]:
    while chunk := file.read(_CHUNK):
        yield chunk


def _decompress(file: Any) -> Iterator[bytes]:
    """Yield what is in a file, without what gzip, xz or bzip2 has made of it."""
    head = file.peek(1)
    packer = next((name for begins, name in _COMPRESSION_MODULES.items() if head.startswith(begins)), "")
    if not packer:
        yield from _chunks_of(file)
        return
    module = import_module(packer)
    try:
        yield from _chunks_of(module.open(file))
    except (EOFError, OSError, zlib.error, getattr(module, "LZMAError", OSError)) as error:
        raise UnreadableError(f"damaged ({error})") from None


def _limit_size(chunks: Iterator[bytes], limit: int) -> Iterator[bytes]:
    size = 0
    for chunk in chunks:
        size += len(chunk)
        if size > limit:
            raise UnreadableError(f"longer than {format_size(limit)}, the most that is read")
        yield chunk


def _peek_magic(chunks: Iterator[bytes]) -> tuple[bytes, Iterator[bytes]]:
    """Return enough of a stream to tell what it is, and all of it. Wait for no byte that isn't needed."""
    head = b""
    for chunk in chunks:
        head += chunk
        if not any(len(head) < len(known) and known.startswith(head) for known in _MAGIC_NUMBERS):
            break
    return head, chain((head,), chunks)


def _to_utf8(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Take the byte-order mark off a stream, and turn UTF-16 into UTF-8."""
    head, chunks = _peek_magic(chunks)
    for begins, what in _UNSUPPORTED_FORMATS.items():
        if head.startswith(begins):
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
    decoder = codecs.getincrementaldecoder("utf-16")()
    try:
        for chunk in chunks:
            yield decoder.decode(chunk).encode()
        decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise UnreadableError(
            f"damaged: this begins as UTF-16, but goes on otherwise ({error.reason})"
        ) from None
