"""Logs and pipes are read line by line, in bounded memory."""

from __future__ import annotations

import gzip
import lzma
from collections.abc import Callable, Iterator
from itertools import repeat
from pathlib import Path

import pytest

from gossip.common.util.text_file import UnreadableError
from gossip.common.util.text_lines import read_lines, split_lines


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


@pytest.mark.parametrize("pack", [gzip.compress, lzma.compress, bytes])
def test_too_long_a_line_is_left_out(pack: Callable[[bytes], bytes], tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(pack(b"a\n" + b"x" * 3_000_000 + b"\nb\n" + b"y" * 3_000_000))
    assert list(read_lines(str(tmp_path / "log"), 10_000_000, max_line_bytes=1000)) == [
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


@pytest.mark.parametrize(("device", "error"), [("zero", "only zero bytes"), ("urandom", "longer than 1 MiB")])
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
