"""The bundled files: the names by which `gossipd files` finds them, and how messages refer to them."""

from pathlib import Path

import pytest

from gossip.common.util import program
from gossip.common.util.program import ROOT, adapt_references, list_bundled_files, read_bundled_file


@pytest.mark.parametrize(
    ("name", "path"),
    [
        *(
            (name, "docs/internals/PROTOCOL.md")
            for name in (
                "PROTOCOL",
                "PROTOCOL.md",
                "docs/PROTOCOL.md",
                "internals/PROTOCOL.md",
                "docs/internals/PROTOCOL.md#records",
            )
        ),
        ("docs/WEB.md", "docs/WEB.md"),
        ("../WEB.md", "docs/WEB.md"),
        ("examples/cache.py", "docs/examples/cache.py"),
        ("../config/events.schema.json", "config/events.schema.json"),
        ("hosts", "config/templates/hosts.j2"),
    ],
)
def test_a_file_is_found_by_its_name_or_by_a_link(name: str, path: str) -> None:
    assert read_bundled_file(name) == (ROOT / path).read_text("utf-8")


def test_every_listed_name_finds_its_own_file() -> None:
    for name, path in list_bundled_files().items():
        assert name == "gossipd.service" or read_bundled_file(name) == path.read_text("utf-8"), name


def test_the_unit_has_this_installations_paths_under_any_name() -> None:
    assert f" {ROOT}/gossipd.py " in read_bundled_file("config/gossipd.service")


@pytest.mark.parametrize("name", ["", "docs/", "EB.md", "../pyproject.toml", "/etc/hosts", "ring.png"])
def test_other_names_are_refused(name: str) -> None:
    with pytest.raises(ValueError, match="no file is called"):
        read_bundled_file(name)


def test_of_two_pages_with_one_name_the_guide_wins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("TWO-SITES.md", "internals/TWO-SITES.md", "internals/RULES.md", "other/RULES.md"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name)
    monkeypatch.setattr(program, "MANUAL_DIR", tmp_path)
    assert read_bundled_file("TWO-SITES") == "TWO-SITES.md"
    assert read_bundled_file("internals/TWO-SITES.md") == "internals/TWO-SITES.md"
    with pytest.raises(ValueError, match="several files are called RULES"):
        read_bundled_file("RULES")


@pytest.mark.parametrize("page", ["WEB.md", "TWO-SITES.md", "internals/ATTACKS.md"])
def test_an_installed_program_names_the_command_for_a_page(
    page: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    message = f"See docs/{page}."
    assert adapt_references(message) == message
    monkeypatch.setattr(program, "_IS_INSTALLED", True)
    monkeypatch.setattr(program, "program_command", lambda: "gossipd")
    assert adapt_references(message) == f"See `gossipd files {page}`."


def test_the_lock_file_of_an_editor_is_no_bundled_file(tmp_path, monkeypatch):
    (tmp_path / ".#SHELL.md").symlink_to("nowhere")
    monkeypatch.setattr(program, "MANUAL_DIR", tmp_path)
    assert ".#SHELL.md" not in program.list_bundled_files()
