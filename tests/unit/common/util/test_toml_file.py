"""Common TOML syntax errors get a hint."""

import time

import pytest

from gossip.common.util.text_file import UnreadableError
from gossip.common.util.toml_file import parse_toml


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('a = 1\n\u00a0 b = "x"', "line 2 has a no-break space (U+00A0)"),
        ("b\u200b = 1", "line 1 has a zero width space (U+200B)"),
        ("b = \u22121", "line 1 has a minus sign (U+2212)"),
        ("b = “x”", "line 1 has “, which is not a valid quote in TOML"),
        ('b = "x”\nc = 1', "line 1 has ”, which is not a valid quote in TOML"),
        ("b = [\n  'a',\n  ‘b’,\n", "line 3 has ‘, which is not a valid quote in TOML"),
        ('b = "it’s"\nc = "x', "Unterminated string (at end of document)"),
        ("b = web", "Invalid value (at line 1, column 5); a string needs quotes"),
        ("b = 5s", "; a string needs quotes"),
        ("b = 10.0.0.1:5001", "; a string needs quotes"),
        ("b = ::1", "; a string needs quotes"),
        ("b = /var/x", "; a string needs quotes"),
        ('b = "x\nc = 1', "; the closing quote is missing"),
        ('b = ["x" "y"]', "; a comma or ] is missing before this position"),
        ('b = "C:\\logs"', "; a string with \\ needs single quotes"),
        ("b = 1\nb = 2", "; this key is defined twice"),
        ("[a]\nb = 1\n[a]\nc = 2", "; put the settings of a section together"),
        ("b = True", "; write true"),
        ("b = 1,5", "; use a decimal point, not a comma"),
        ("b = 1 // x", "; a comment begins with #"),
        ("b: 1", '; TOML has "=" between a name and its value'),
        ("größe = 1", "; a name with ö needs quotes"),
        ("a." * 101 + "b = 1", "a name has more than 100 parts"),
        ('"a".' * 101 + "b = 1", "a name has more than 100 parts"),
        ("[" + r"""'' . "\"." . c.""" * 34 + "b]", "a name has more than 100 parts"),
    ],
)
def test_a_syntax_error_gets_a_hint(text: str, reason: str) -> None:
    with pytest.raises(UnreadableError) as refused:
        parse_toml(text)
    assert str(refused.value).startswith("not valid TOML: ") and str(refused.value).endswith(reason)


def test_long_names_take_no_longer_than_others() -> None:
    """Python's parser needs a second for a name of 6,000 parts, and four for one of 12,000."""
    began = time.process_time()
    for text in ("a." * 200_000, "x" * 400_000, "[" + "a." * 99 + "]\n"):
        with pytest.raises(UnreadableError):
            parse_toml(text)
    assert time.process_time() - began < 2


def test_a_long_list_of_dotted_strings_is_not_a_name() -> None:
    hosts = ["10.0.0.1", "seed.example.com.", "./secret"] * 200
    assert parse_toml(f"a = {hosts}") == {"a": hosts}
