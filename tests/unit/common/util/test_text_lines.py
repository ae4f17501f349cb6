"""Logs and pipes are read line by line, in bounded memory."""

import bz2
import gzip
import lzma
from codecs import BOM_UTF8
from collections.abc import Iterator
from itertools import batched, product, repeat
from pathlib import Path

import pytest

from gossip.common.util.text_file import UnreadableError
from gossip.common.util.text_lines import read_lines, split_chunks

PACKERS = {"log": bytes, "log.gz": gzip.compress, "log.1.XZ": lzma.compress, "log.bz2": bz2.compress}


def split_lines(chunks, max_line_bytes, **limits):
    return (line for lines, _ in split_chunks(chunks, max_line_bytes, **limits) for line in lines)


def cut_in_every_way(data: bytes) -> Iterator[list[bytes]]:
    """Yield `data` as single bytes, and as two chunks for each place at which it can be cut."""
    yield [data[at : at + 1] for at in range(len(data))]
    for at in range(len(data)):
        yield [data[:at], data[at:]]


@pytest.mark.parametrize(
    "start", [BOM_UTF8 + bytes(9), bytes(9) + BOM_UTF8, 3 * BOM_UTF8, 3 * (BOM_UTF8 + b"\0")]
)
def test_zero_bytes_and_marks_before_a_line_are_dropped_in_any_order(start: bytes) -> None:
    for chunks in cut_in_every_way(start + b"a\0\n" + start + b"b" + BOM_UTF8):
        assert list(split_lines(chunks, 4)) == [b"a\0", b"b" + BOM_UTF8]


def test_lines_do_not_depend_on_where_chunks_end() -> None:
    pieces = (BOM_UTF8, BOM_UTF8[:2], b"\xff\xfe", b"\0", b"\r", b"\n", b"x")
    for data in map(b"".join, product(pieces, repeat=4)):
        whole = list(split_lines([data], 3))
        for chunks in cut_in_every_way(data):
            assert list(split_lines(chunks, 3)) == whole, chunks


def test_the_limit_of_an_endless_line_does_not_depend_on_where_chunks_end() -> None:
    for size in range(1, 9):
        short, endless = (
            [bytes(chunk) for chunk in batched(b"a\n" + b"x" * length + b"\n", size, strict=False)]
            for length in (7, 8)
        )
        assert list(split_lines(short, 3, endless_bytes=8)) == [b"a", None]
        with pytest.raises(UnreadableError, match="no line ending"):
            list(split_lines(endless, 3, endless_bytes=8))


@pytest.mark.parametrize("name", PACKERS)
def test_the_suffix_chooses_the_decompression(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_bytes(PACKERS[name](b"\xef\xbb\xbfBZh\r\n\xf6\0\n"))
    assert list(read_lines(str(tmp_path / name), 1000)) == [b"BZh", b"\xf6\0"]


@pytest.mark.parametrize(
    "data",
    [gzip.compress(b"a\n", mtime=0), "a\n".encode("utf-16"), "ab\n".encode("utf-16-be")],
    ids=["gzip", "utf-16", "utf-16-be"],  # gzip's header differs between versions of Python
)
def test_an_archive_without_its_suffix_or_utf16_is_refused(data: bytes, tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(data)
    with pytest.raises(UnreadableError, match="expected uncompressed text in UTF-8"):
        list(read_lines(str(tmp_path / "log"), 1000))


@pytest.mark.parametrize("first", [b'{"ts":"20' + bytes(500) + b"{}", b'{"name":"K\xc3\0'])
def test_a_first_line_that_a_crash_has_cut_is_no_error(first: bytes, tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(first + b"\n{}\n")
    assert list(read_lines(str(tmp_path / "log"), 1000)) == [first, b"{}"]


@pytest.mark.parametrize("name", ["log.gz", "log.xz", "log.bz2"])
def test_a_suffix_that_does_not_fit_is_an_error(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_bytes(b"plain text, and enough of it\n")
    with pytest.raises(UnreadableError, match=r"^damaged"):
        list(read_lines(str(tmp_path / name), 1000))


def test_a_truncated_archive_is_explained(tmp_path: Path) -> None:
    (tmp_path / "log.gz").write_bytes(gzip.compress(b"a\nb\n")[:-9])
    with pytest.raises(UnreadableError, match=r"^damaged \(Compressed file ended"):
        list(read_lines(str(tmp_path / "log.gz"), 1000))


def test_a_line_is_yielded_before_the_stream_ends() -> None:
    """Commands typed into a pipe must be answered immediately."""
    asked = []

    def typed() -> Iterator[bytes]:
        for chunk in (b"7\n", b"B", b"Z\n", b"\xef\xbb", b"\n!"):
            asked.append(chunk)
            yield chunk

    got = split_lines(typed(), 100)
    assert next(got) == b"7" and asked == [b"7\n"]
    assert next(got) == b"BZ" and asked[-1] == b"Z\n"
    assert list(got) == [b"\xef\xbb", b"!"]


@pytest.mark.parametrize("name", ["log", "log.gz"])
def test_too_long_a_line_is_left_out(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_bytes(PACKERS[name](b"a\n" + b"x" * 3_000_000 + b"\nb\n" + b"y" * 3_000_000))
    assert list(read_lines(str(tmp_path / name), 10_000_000, max_line_bytes=1000)) == [
        b"a",
        None,
        b"b",
        None,
    ]


def test_a_log_truncated_while_it_was_written_is_readable(tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(bytes(5_000_000) + b"a\nb")
    assert list(read_lines(str(tmp_path / "log"), 10_000_000, max_line_bytes=1000)) == [b"a", b"b"]


def test_standard_input_may_be_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", None)
    with pytest.raises(UnreadableError, match="standard input is closed"):
        list(read_lines("-", 10))


@pytest.mark.parametrize(("byte", "found"), [(b"\0", "only zero bytes"), (b"x", "no line ending")])
def test_a_stream_that_never_ends_its_line_is_refused(byte, found):
    with pytest.raises(UnreadableError, match=f"not text: found {found} in 1 MiB"):
        list(split_lines(repeat(byte * 4096), 100, endless_bytes=1 << 20))


@pytest.mark.parametrize(("device", "error"), [("zero", "only zero bytes"), ("urandom", "longer than|UTF-8")])
def test_an_endless_device_is_refused(device, error, monkeypatch):
    monkeypatch.setattr("gossip.common.util.text_lines._ENDLESS_BYTES", 1 << 20)
    with pytest.raises(UnreadableError, match=error):
        list(read_lines(f"/dev/{device}", 16 << 30))


@pytest.mark.parametrize("lines", [[], [b"a"]])
def test_the_hole_in_a_sparse_file_is_not_read(lines, tmp_path):
    with open(tmp_path / "log", "wb") as file:
        file.truncate(1 << 30)
        file.seek(1 << 30)
        file.write(b"".join(lines))
    assert list(read_lines(str(tmp_path / "log"), 10_000_000)) == lines
