"""Terminal output works for any text, in any locale, and after the reader has exited."""

import io
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from gossip.common.util import terminal
from tests.support.processes import GOSSIPD, ROOT

EVERYTHING = 'web-1 Köln 東京 😀 \udcf6 …’ "'


@pytest.mark.parametrize(
    ("encoding", "written"),
    [
        ("utf-8", 'web-1 Köln 東京 😀 \\udcf6 …’ "'),
        ("latin-1", "web-1 Köln \\u6771\\u4eac \\ud83d\\ude00 \\udcf6 ...' \""),
        ("ascii", "web-1 K\\u00f6ln \\u6771\\u4eac \\ud83d\\ude00 \\udcf6 ...' \""),
    ],
)
def test_unencodable_characters_are_substituted(encoding: str, written: str) -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding)
    terminal.write_lines(stream, [EVERYTHING, "next"])
    assert stream.buffer.getvalue().decode(encoding) == f"{written}\nnext\n"


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1", "ascii", "cp1252", "shift-jis"])
def test_json_stays_json(encoding: str) -> None:
    said = {"name": "Köln “東京” 😀…"}
    stream = io.TextIOWrapper(io.BytesIO(), encoding)
    terminal.write_lines(stream, [json.dumps(said, ensure_ascii=False)])
    assert json.loads(stream.buffer.getvalue().decode("utf-8")) == said


def test_a_closed_stream_is_no_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout", None)
    monkeypatch.setattr("sys.stderr", None)
    terminal.print_lines(["x"])
    terminal.print_error("x")


@pytest.mark.parametrize(
    "arguments", [["settings"], ["--help"], ["--check-config", "--name", "東京"], ["x…"]]
)
def test_commands_work_in_a_limited_locale(arguments: list[str], tmp_path: Path) -> None:
    env = os.environ | {"PYTHONIOENCODING": "latin-1:strict", "LC_ALL": "C.UTF-8", "HOME": str(tmp_path)}
    done = subprocess.run([*GOSSIPD, *arguments], env=env, capture_output=True, check=False)
    assert b"Traceback" not in done.stderr
    assert done.returncode == (2 if arguments == ["x…"] else 0)
    assert b"\\u6771\\u4eac" in done.stdout or "東京" not in arguments


def test_the_reader_may_exit_early(tmp_path: Path) -> None:
    """As `head` does."""
    reading, writing = os.pipe()
    os.close(reading)
    done = subprocess.run([*GOSSIPD, "settings"], stdout=writing, stderr=subprocess.PIPE, check=False)
    os.close(writing)
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.parametrize("arguments", [["settings"], ["--help"], ["secret"]])
def test_a_full_disk_is_a_one_line_error(arguments: list[str]) -> None:
    with open("/dev/full", "wb") as full:
        done = subprocess.run([*GOSSIPD, *arguments], stdout=full, stderr=subprocess.PIPE, check=False)
    assert done.stderr == b"gossipd: the output can't be written (No space left on device)\n"
    assert done.returncode == 1


@pytest.fixture(scope="module")
def latin1(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Build a Latin-1 locale. From Python 3.15, UTF-8 is used regardless."""
    folder = tmp_path_factory.mktemp("locale")
    localedef = shutil.which("localedef")
    command = [str(localedef), "-i", "en_US", "-f", "ISO-8859-1", str(folder / "en_US.ISO-8859-1")]
    if localedef is None or subprocess.run(command, capture_output=True, check=False).returncode > 1:
        pytest.skip("needs localedef and its sources")
    return os.environ | {"LOCPATH": str(folder), "LC_ALL": "en_US.ISO-8859-1", "PYTHONUTF8": "0"}


def test_hooks_and_paths_get_characters_outside_the_locale(latin1: dict[str, str], tmp_path: Path) -> None:
    """A hook may be run for a member called 東京, and paths in the settings may have such names too."""
    (tmp_path / "東京.toml").write_text("[node]\nname = '東京'\n", "utf-8")
    (tmp_path / "try.py").write_text(
        r"""
import sys
from gossip.common.config.hooks import parse_hook
from gossip.common.config.loader import load_settings
from gossip.common.util.terminal import make_encodable
from gossip.common.util.child_process import run_program
assert sys.getfilesystemencoding() == "iso8859-1"
name = load_settings("東京.toml").node.name
fit = make_encodable(name, sys.getfilesystemencoding())
problem, output = run_program(parse_hook("sh -c 'echo $NAME 京'").program, {"NAME": fit}, b"", 30.0, 99)
assert (problem, output.decode()) == ("", "\\u6771\\u4eac 京\n"), output
""",
        "utf-8",
    )
    env = latin1 | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run([sys.executable, "try.py"], cwd=tmp_path, env=env, capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
