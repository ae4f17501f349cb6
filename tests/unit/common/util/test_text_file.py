"""Text files read the same however they were saved; otherwise the error names the cause."""

from __future__ import annotations

import bz2
import gzip
import lzma
from pathlib import Path

import pytest

from gossip.common.util.paths import expand_path
from gossip.common.util.text_file import UnreadableError, read_pem, read_text, read_verbatim
from gossip.common.util.text_lines import read_lines

TEXT = "name = 東京\n\nund Köln\n"
PLAIN = TEXT.encode()
SAVED = {
    "plain": PLAIN,
    "mark": b"\xef\xbb\xbf" + PLAIN,
    "crlf": PLAIN.replace(b"\n", b"\r\n"),
    "cr": PLAIN.replace(b"\n", b"\r"),
    "utf-16-le": b"\xff\xfe" + TEXT.encode("utf-16-le"),
    "utf-16-be": b"\xfe\xff" + TEXT.encode("utf-16-be"),
    "gz": gzip.compress(PLAIN),
    "gz of two parts": gzip.compress(PLAIN[:9]) + gzip.compress(PLAIN[9:]),
    "xz": lzma.compress(PLAIN),
    "bz2": bz2.compress(PLAIN),
    "gz of a Windows file": gzip.compress(b"\xff\xfe" + TEXT.replace("\n", "\r\n").encode("utf-16-le")),
}
UNREADABLE = {
    "not UTF-8 at line 3 (byte F6, ö in Latin-1)": b"a\nb\nK\xf6ln",
    "this is UTF-16 without a byte-order mark; save it as UTF-8": "name".encode("utf-16-le"),
    "this is UTF-16 without a byte-order mark; save": "name".encode("utf-16-be"),
    "this is UTF-32; save it as UTF-8": "name".encode("utf-32"),
    "damaged: starts as UTF-16, but is not valid UTF-16 (truncated data)": b"\xff\xfen\0a",
    "damaged: it contains only zero bytes, possibly after a power failure": bytes(100),
    "damaged (Compressed file ended before the end-of-stream marker was": gzip.compress(PLAIN)[:-9],
    "damaged (Error -3 while decompressing data": gzip.compress(PLAIN)[:10] + b"\xff" * 20,
    "damaged (Corrupt input data)": lzma.compress(PLAIN)[:40] + b"x" * 40,
    "damaged (Invalid data stream)": bz2.compress(PLAIN)[:20] + b"x" * 40,
    "this is a ZIP archive, or an Excel or Word document": b"PK\x03\x04...",
    "this is compressed with zstd: decompress it first": b"\x28\xb5\x2f\xfd...",
    "longer than 1000 bytes, which is the limit": b"x" * 1001,
    "longer than 1000 bytes, which is": gzip.compress(bytes(10**7)),
}


@pytest.mark.parametrize("how", SAVED)
def test_a_text_is_the_same_however_it_was_saved(how: str, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(SAVED[how])
    assert read_text(file, 1000) == TEXT
    if how != "cr":
        assert list(read_lines(str(file), 1000)) == PLAIN.splitlines()


@pytest.mark.parametrize("reason", UNREADABLE)
def test_unreadable_input_is_explained(reason: str, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(UNREADABLE[reason])
    with pytest.raises(UnreadableError) as refused:
        read_text(tmp_path / "file", 1000)
    assert str(refused.value).startswith(reason)


@pytest.mark.parametrize("path", ["/no/such", "a\0b", "/"])
def test_a_path_that_cannot_be_opened(path: str) -> None:
    with pytest.raises(UnreadableError, match=r"^cannot be read \(.+\)$"):
        read_text(path, 1000)


def test_an_endless_file_stops_at_the_limit() -> None:
    with pytest.raises(UnreadableError, match="longer than 1 MiB"):
        read_text("/dev/zero", 1 << 20)


def test_home_is_found_however_it_is_written(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "file").write_text("x")
    for path in ("~/file", "$HOME/file", "${HOME}/file"):
        assert read_text(path, 10) == "x"
    assert expand_path("$HOMER/file") == "$HOMER/file" and expand_path("a/$HOME") == "a/$HOME"


def test_read_verbatim_preserves_all_bytes(tmp_path: Path) -> None:
    data = b"\xef\xbb\xbf127.0.0.1 localhost\r\n# gr\xf6\xdfe\n"
    (tmp_path / "hosts").write_bytes(data)
    assert read_verbatim(tmp_path / "hosts", 1000).encode("utf-8", "surrogateescape") == data


def test_a_pem_file_may_have_any_text_between_its_blocks(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes(b"\xef\xbb\xbfS=K\xf6ln\n-----BEGIN")
    assert read_pem(tmp_path / "ca.pem") == b"S=K\xf6ln\n-----BEGIN"


def test_text_that_begins_like_an_archive_is_not_decompressed(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("BZh91AYrandom\n")
    assert read_text(tmp_path / "token", 1000) == "BZh91AYrandom\n"
