"""Decompress gzip, xz and bzip2, which log rotation produces. Each codec is imported on first use."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import import_module
from typing import Any, Final

_CHUNK: Final = 1 << 18
_MODULES_BY_MAGIC: Final = {b"\x1f\x8b": "gzip", b"\xfd7zXZ\0": "lzma", b"BZh": "bz2"}


class DamagedError(Exception):
    """Compressed data is truncated or corrupt."""


def read_chunks(file: Any) -> Iterator[bytes]:
    """Yield the contents of a binary file in chunks, as they are."""
    while chunk := file.read(_CHUNK):
        yield chunk


def read_decompressed(file: Any) -> Iterator[bytes]:
    """Yield a buffered binary file in chunks, decompressed if it is compressed. Raises DamagedError."""
    head = file.peek(1)
    module_name = next((name for magic, name in _MODULES_BY_MAGIC.items() if head.startswith(magic)), "")
    if not module_name:
        yield from read_chunks(file)
        return
    import zlib

    module = import_module(module_name)
    try:
        yield from read_chunks(module.open(file))
    except (EOFError, OSError, zlib.error, getattr(module, "LZMAError", OSError)) as error:
        raise DamagedError(f"damaged ({error})") from None
