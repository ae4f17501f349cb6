"""Text files read the same however they were saved; otherwise the error names the cause."""

import gzip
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
}
NOT_UTF8 = {
    "Latin-1": "Köln".encode("latin-1"),
    **{name: "name".encode(name) for name in ("utf-16", "utf-16-le", "utf-16-be", "utf-32")},
    "gzip": gzip.compress(PLAIN),
    "zeros": bytes(100),
    "text and zeros": PLAIN + bytes(100),
}


@pytest.mark.parametrize("how", SAVED)
def test_a_text_is_the_same_however_it_was_saved(how: str, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(SAVED[how])
    assert read_text(file, 1000) == TEXT
    if how != "cr":
        assert list(read_lines(str(file), 1000)) == PLAIN.splitlines()


@pytest.mark.parametrize("how", NOT_UTF8)
def test_any_other_file_is_refused_with_the_encoding_to_use(how: str, tmp_path: Path) -> None:
    (tmp_path / "file.gz").write_bytes(NOT_UTF8[how])
    with pytest.raises(UnreadableError, match="expected uncompressed text in UTF-8"):
        read_text(tmp_path / "file.gz", 1000)


def test_the_error_names_the_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"\xef\xbb\xbfa\nb\n\xf6")
    with pytest.raises(UnreadableError, match="line 3"):
        read_text(tmp_path / "file", 1000)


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


def test_a_pem_file_in_utf16_is_refused(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_text("-----BEGIN", "utf-16")
    with pytest.raises(UnreadableError, match="in UTF-8"):
        read_pem(tmp_path / "ca.pem")
