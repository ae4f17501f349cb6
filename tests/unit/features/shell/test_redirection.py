"""The targets of a redirection: their completion, and their errors."""

import pytest

from gossip.features.shell.redirection import complete_file_name, redirect_output
from gossip.server.commands.registry import parse_line


@pytest.mark.parametrize(
    ("typed", "paths"),
    [
        ("", ["'a b'", "logs/"]),
        (".", [".hidden"]),
        ("'a ", ["'a b'"]),
        (r"a\ ", ["'a b'"]),
        ("logs/", ["logs/x"]),
        ("~/l", ["~/logs/"]),
        ("logs ", []),
        ("none/", []),
    ],
)
def test_file_names_are_completed(typed, paths, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "logs").mkdir()
    for name in ("a b", ".hidden", "logs/x", "bell\a"):
        (tmp_path / name).touch()
    assert [(each.text, each.replaces) for each in complete_file_name(typed)] == [
        (path, len(typed)) for path in paths
    ]


def test_an_impossible_file_name_is_reported():
    assert "can't be written" in redirect_output(["a"], parse_line("members > a\0b"))


@pytest.mark.parametrize(
    "rest",
    [
        "> a-$B",
        '> "$B"',
        "> `b`",
        ">b|cat",
        "> a;b",
        "> a&",
        "> a>b",
        ">>>a",
        "> *.txt",
        "> (cat)",
        "2>a",
        "&>a",
        "2>&1",
        "> a b",
    ],
)
def test_shell_syntax_in_a_redirection_is_refused(rest):
    assert parse_line(f"members {rest}").problem


@pytest.mark.parametrize(
    ("rest", "name"),
    [("> '$a|b'", "$a|b"), (r"> \$a", "$a"), ('> "a; b"', "a; b"), ("5002>a(1)", "a(1)"), ("2 >a", "a")],
)
def test_a_quoted_or_plain_name_is_a_file(rest, name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    parsed = parse_line(f"members {rest}")
    assert (parsed.problem, redirect_output(["x"], parsed)) == ("", "")
    assert (tmp_path / name).read_text() == "x\n"
    assert not parse_line(f"members > {complete_file_name('')[0].text}").problem
