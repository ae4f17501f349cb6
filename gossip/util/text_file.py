"""Read text files and streams that users supply, whichever program saved them.

Input may be UTF-8 with or without a byte-order mark, or UTF-16 with one, and may have CRLF line endings.
Files may be compressed with gzip, xz or bzip2. Output is UTF-8 with LF line endings. Size limits apply after
decompression. Anything else raises UnreadableError, which names the cause and, if known, the line.
"""

from __future__ import annotations

import codecs
import errno
import os
import stat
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
SECRET_MAX: Final = 1 << 20  # a bundle of all public CAs is a quarter of this size
TEMPLATE_MAX: Final = 1 << 20
LINE_MAX: Final = 1 << 20
_ENDLESS_BYTES: Final = 64 << 20  # a line in a pipe, or a device, that is longer is taken to have no end
_CHUNK: Final = 1 << 18
_UTF8_BOM: Final = codecs.BOM_UTF8
_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_UTF32: Final = (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)
_COMPRESSION_MODULES: Final = {b"\x1f\x8b": "gzip", b"\xfd7zXZ\0": "lzma", b"BZh": "bz2"}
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
    with open(path, "rb") as file:
        data = b"".join(_limit_size(_chunks_of(file), limit))
    return data.decode("utf-8", "surrogateescape")


def read_lines(path: str, limit: int, max_line_bytes: int = LINE_MAX) -> Iterator[bytes | None]:
    """Yield the lines of a file, or of standard input for `-`, and None for each line that is too long.

    Reads in chunks, up to `limit` bytes in total. A regular file may begin with any number of zero bytes.
    Raises UnreadableError.
    """
    try:
        if path == "-" and sys.stdin is None:
            raise ValueError("standard input is closed")
        with nullcontext(sys.stdin.buffer) if path == "-" else open(expand_path(path), "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            if stat.S_ISREG(mode):
                _skip_hole(file)
            elif stat.S_ISCHR(mode):  # such as /dev/urandom
                limit = min(limit, _ENDLESS_BYTES)
            endless_bytes = limit if stat.S_ISREG(mode) else _ENDLESS_BYTES
            yield from split_lines(_limit_size(_decompress(file), limit), max_line_bytes, endless_bytes)
    except (OSError, ValueError) as error:
        raise UnreadableError(f"cannot be read ({_reason(error)})") from None


def _skip_hole(file: Any) -> None:
    """Skip the unallocated zero bytes at the position of a sparse file, if the file system reveals them."""
    start = file.tell()
    try:
        data = file.seek(start, os.SEEK_DATA)
    except OSError as error:
        if error.errno == errno.ENXIO:  # no data follows
            file.seek(0, os.SEEK_END)
        return
    file.seek(max(start, data - 2))  # a single zero byte would look like UTF-16


def split_lines(
    chunks: Iterable[bytes], max_line_bytes: int, endless_bytes: int = _ENDLESS_BYTES
) -> Iterator[bytes | None]:
    """Yield each line of a stream, without its ending, as soon as it is complete; None if it is too long.

    Raises UnreadableError for an unsupported format, or after `endless_bytes` without a line ending. UTF-8
    input is not validated.
    """
    pending = b""
    is_skipping = False
    unended_bytes = 0
    for chunk in _to_utf8(iter(chunks)):
        unended_bytes = 0 if b"\n" in chunk else unended_bytes + len(chunk)
        if unended_bytes >= endless_bytes:
            found = "no line ending" if chunk.strip(b"\0") else "only zero bytes"
            raise UnreadableError(f"not text: found {found} in {format_size(endless_bytes)}")
        # A log that was truncated while its writer kept its offset begins with zero bytes.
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
    """Describe a read error. Permission errors name the user ID, which may be unexpected in a service."""
    reason = describe_error(error)
    return f"{reason} for user {os.geteuid()}" if isinstance(error, PermissionError) else reason


def _read_bytes(path: str | Path, limit: int) -> bytes:
    """Return a file's contents, decompressed and converted from UTF-16 if needed. Raises UnreadableError."""
    try:
        with open(expand_path(str(path)), "rb") as file:
            data = b"".join(_to_utf8(_limit_size(_decompress(file), limit)))
    except (OSError, ValueError) as error:  # ValueError: a NUL or an unencodable character in the path
        raise UnreadableError(f"cannot be read ({_reason(error)})") from None
    if data and not data.strip(b"\0"):
        raise UnreadableError("damaged: it contains only zero bytes, possibly after a power failure")
    return data


def _chunks_of(file: Any) -> Iterator[bytes]:
    while chunk := file.read(_CHUNK):
        yield chunk


def _decompress(file: Any) -> Iterator[bytes]:
    """Yield the contents of a buffered binary file in chunks, decompressing gzip, xz and bzip2."""
    head = file.peek(1)
    module_name = next((name for magic, name in _COMPRESSION_MODULES.items() if head.startswith(magic)), "")
    if not module_name:
        yield from _chunks_of(file)
        return
    module = import_module(module_name)
    try:
        yield from _chunks_of(module.open(file))
    except (EOFError, OSError, zlib.error, getattr(module, "LZMAError", OSError)) as error:
        raise UnreadableError(f"damaged ({error})") from None


def _limit_size(chunks: Iterator[bytes], limit: int) -> Iterator[bytes]:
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


def _to_utf8(chunks: Iterator[bytes]) -> Iterator[bytes]:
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
