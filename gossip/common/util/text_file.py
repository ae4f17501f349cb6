"""Read the small text files that users supply, such as settings and secrets.

Text is UTF-8, with or without a byte-order mark, and with any line endings. Logs and pipes are read by
`gossip.common.util.text_lines`.
"""

import codecs
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import IO, Final

from gossip.common.util.disk import call_disk
from gossip.common.util.paths import expand_path
from gossip.core.text import describe_error, format_size

SETTINGS_MAX: Final = 4 << 20  # 50,000 addresses take 1 MiB
SECRET_MAX: Final = 1 << 20  # a bundle of all public CAs is a quarter of this size
TEMPLATE_MAX: Final = 1 << 20
_CHUNK_BYTES: Final = 1 << 18
NOT_UTF8: Final = "expected uncompressed text in UTF-8"

_awaits_pipes = False


class UnreadableError(Exception):
    """Input cannot be read. The message gives the cause and position, but not the file's name."""


def read_text(path: str | Path, limit: int) -> str:
    """Return the text of a file that has at most `limit` bytes. Raises UnreadableError."""
    data = _read_bytes(path, limit)
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UnreadableError(f"{NOT_UTF8}, but line {line} is not") from None
    if "\0" in text:  # UTF-16 without a byte-order mark decodes too, and so does what a power failure leaves
        raise UnreadableError(f"{NOT_UTF8}, but found zero bytes")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_pem(path: str | Path, limit: int = SECRET_MAX) -> bytes:
    """Return a PEM file's bytes undecoded, as PEM allows any bytes between blocks. Raises UnreadableError."""
    data = _read_bytes(path, limit)
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):  # it looks right in an editor
        raise UnreadableError(NOT_UTF8)
    return data.removeprefix(codecs.BOM_UTF8)


def read_verbatim(path: str | Path, limit: int) -> str:
    """Return a file's text without any conversion; encoding it with `surrogateescape` restores the bytes.

    Raises OSError, or UnreadableError if the file has more than `limit` bytes.
    """
    return _read_at_most(path, limit).decode("utf-8", "surrogateescape")


@contextmanager
def explain_read_errors() -> Iterator[None]:
    """Turn the errors of opening and reading into UnreadableError."""
    try:
        yield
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
    """Read a path as a user wrote it, without waiting for a hung disk. Raises UnreadableError."""
    with explain_read_errors():
        expanded = expand_path(str(path))
        if _awaits_pipes and not call_disk(path, partial(os.path.isfile, expanded)):
            return _read_at_most(expanded, limit)
        return call_disk(path, partial(_read_at_most, expanded, limit))


def _read_at_most(path: str | Path, limit: int) -> bytes:
    with open(path, "rb") as file:
        return b"".join(read_chunks(file, limit))


def read_chunks(file: IO[bytes], limit: int) -> Iterator[bytes]:
    """Yield a file's contents in chunks; raise UnreadableError once they exceed `limit` bytes in total."""
    size = 0
    while chunk := file.read(_CHUNK_BYTES):
        size += len(chunk)
        if size > limit:
            raise UnreadableError(f"longer than {format_size(limit)}, which is the limit")
        yield chunk
