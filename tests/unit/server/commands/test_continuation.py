"""Which typed lines continue on the next one. `test_piped.py` covers scripts."""

import pytest

from gossip.server.commands.continuation import find_typed_start


@pytest.mark.parametrize(
    "ending",
    [
        " \\",
        "\\",
        "\\  ",
        " \\\\",
        " \\ # note",
        "\\ # web",
        " \\ #note",
        " # note \\",
    ],
)
@pytest.mark.parametrize("command", ["event deploy v42", "event deploy 'a # b'", "event x it's", "tags a=b"])
def test_an_unquoted_backslash_continues_and_separates_words(command, ending):
    assert find_typed_start(command + ending) == f"{command} "


@pytest.mark.parametrize(
    "line",
    [
        "drain 'C:\\'",
        'drain "C:\\"',
        "drain 'a \\ # b'",
        "drain a\\b",
        "drain C:\\ #4711",
        "event run grep -v ^\\# /etc/hosts",
        "# note \\",
        "? | grep \\#",
        "",
    ],
)
def test_other_backslashes_are_text(line):
    assert find_typed_start(line) is None


def test_an_open_quote_continues_with_its_hash():
    assert find_typed_start("drain 'new # \\") == "drain 'new # "
