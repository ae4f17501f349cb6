"""Read logs and pipes line by line, in bounded memory.

They are UTF-8, and may have byte-order marks and CRLF line endings. A log may also be compressed, or begin
with zero bytes, as log rotation leaves it. Size limits apply after decompression.
"""

import errno
import os
import re
import stat
import sys
import zlib
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from importlib import import_module
from typing import IO, Final

from gossip.common.util.paths import expand_path
from gossip.common.util.text_file import NOT_UTF8, UnreadableError, explain_read_errors, read_chunks
from gossip.core.text import format_size

LINE_MAX: Final = 1 << 20
_ENDLESS_BYTES: Final = 64 << 20  # a line in a pipe, or a device, that is longer is taken to have no end
# A crash can leave one run of zero bytes in a line. UTF-16 has many, and archives have control characters.
_CUT_LINE: Final = re.compile(rb"[ -~][^\0-\x08\x0e-\x1a]*\0+[^\0-\x08\x0e-\x1a]*")
# A log that was truncated while its writer kept its offset begins with zero bytes, and each file of a
# concatenated log may begin with a byte-order mark. An unfinished line is stripped again with each chunk, so
# all of them must go at once, in any order. Otherwise the result would depend on where the chunks end.
_LEADING_ZEROS_AND_MARKS: Final = re.compile(rb"^(?:\0+|\xef\xbb\xbf)*+")
_MODULES_BY_SUFFIX: Final = {".gz": "gzip", ".xz": "lzma", ".bz2": "bz2"}  # a Python may lack the last two


def read_lines(path: str, limit: int, max_line_bytes: int = LINE_MAX) -> Iterator[bytes | None]:
    """Yield the lines of a file, or of standard input for `-`, and None for each line that is too long.

    Reads in chunks, up to `limit` bytes in total, and decompresses as the path's suffix says. A regular file
    may begin with any number of zero bytes. Raises UnreadableError.
    """
    with explain_read_errors():
        if path == "-" and sys.stdin is None:
            raise ValueError("standard input is closed")
        with nullcontext(sys.stdin.buffer) if path == "-" else open(expand_path(path), "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            if stat.S_ISREG(mode):
                _skip_hole(file)
            elif stat.S_ISCHR(mode):  # such as /dev/urandom
                limit = min(limit, _ENDLESS_BYTES)
            endless_bytes = limit if stat.S_ISREG(mode) else _ENDLESS_BYTES
            batches = split_chunks(_decompress(file, path, limit), max_line_bytes, endless_bytes)
            for index, line in enumerate(line for lines, _ in batches for line in lines):
                # UTF-16, or an archive without its suffix, would be skipped as other programs' lines.
                if index == 0 and line and b"\0" in line and not _CUT_LINE.fullmatch(line):
                    raise UnreadableError(NOT_UTF8)
                yield line


def _skip_hole(file: IO[bytes]) -> None:
    """Skip the unallocated zero bytes at the position of a sparse file, if the file system reveals them."""
    try:
        file.seek(file.tell(), os.SEEK_DATA)
    except OSError as error:
        if error.errno == errno.ENXIO:  # no data follows
            file.seek(0, os.SEEK_END)


def _decompress(file: IO[bytes], path: str, limit: int) -> Iterator[bytes]:
    module_name = _MODULES_BY_SUFFIX.get(os.path.splitext(path)[1].lower())
    if module_name is None:
        yield from read_chunks(file, limit)
        return
    module = import_module(module_name)
    try:
        yield from read_chunks(module.open(file), limit)
    except (EOFError, OSError, zlib.error, getattr(module, "LZMAError", OSError)) as error:
        raise UnreadableError(f"damaged ({error})") from None


def split_chunks(
    chunks: Iterable[bytes], max_line_bytes: int, endless_bytes: int = _ENDLESS_BYTES
) -> Iterator[tuple[list[bytes | None], bytes]]:
    """Yield, for each chunk, the lines that it completes and the start of the next line.

    A line has no ending, and is None if it is too long. Raises UnreadableError after `endless_bytes` without
    a line ending. Lines are not decoded, so that one bad line spoils no other.
    """
    pending = b""
    is_skipping = False
    unended_bytes = 0
    for chunk in chunks:
        continuation, line_ending, _ = chunk.partition(b"\n")
        unended_bytes += len(continuation)
        if unended_bytes >= endless_bytes:
            found = "no line ending" if continuation.strip(b"\0") else "only zero bytes"
            raise UnreadableError(f"not text: found {found} in {format_size(endless_bytes)}")
        parts = (pending + chunk).split(b"\n")
        if line_ending:
            unended_bytes = len(parts[-1])
        *ended, pending = (_LEADING_ZEROS_AND_MARKS.sub(b"", part, count=1) for part in parts)
        lines: list[bytes | None] = []
        for line in ended:
            lines.append(None if is_skipping or len(line) > max_line_bytes else line.removesuffix(b"\r"))
            is_skipping = False
        if len(pending) > max_line_bytes:
            is_skipping = True
        if is_skipping:
            pending = b""
        yield lines, pending
    if is_skipping or pending:
        yield [None if is_skipping else pending.removesuffix(b"\r")], b""
