"""Split a line of a `--machines` file into words.

Words are quoted as in a shell, but without backslash escapes. The exception is a setting's list or table in
TOML syntax: that is one word, and keeps its quotes and spaces.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple, get_origin

from gossip.common.config.loader import SETTINGS, find_setting_type
from gossip.common.config.setting_types import CHECKS_PREFIX, SERVICES_PREFIX, VerbatimFloat
from gossip.common.util.formatting import abbreviate
from gossip.common.util.text_file import UnreadableError
from gossip.common.util.toml_file import parse_toml
from gossip.core.settings import OPEN_TABLES
from gossip.core.text import normalize_text

_FIXED_SECTIONS: Final = {key.partition(".")[0] for key in SETTINGS}
SECTIONS: Final = {*_FIXED_SECTIONS, *OPEN_TABLES}
_WORD: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|[“”„][^“”„]*[“”„]|[^\s"'“”„])+\s*""")
_QUOTED: Final = re.compile(r""""([^"]*)"|'([^']*)'|[“”„]([^“”„]*)[“”„]""")
_KEY: Final = re.compile(r"""((?:"[^"=]*"|'[^'=]*'|[^\s"'“”„=])+)=""")
_TOML_TOKEN: Final = re.compile(
    r"""
    "{3} (?:\\.|[^"\\]|"(?!""))*+ "{3,5} | '{3} (?:[^']|'(?!''))*+ '{3,5}  # strings in triple quotes
    | " (?:\\.|[^"\\])*+ " | '[^']*+'
    | [\[\]{}] | [^\[\]{}"'\\]++
    """,
    re.VERBOSE | re.DOTALL,
)
_AFTER_VALUE: Final = re.compile(r"\s+|$|(?=#)")
_NESTING_MAX: Final = 32  # or each of many unclosed brackets would be followed to the end of the line


class Word(NamedTuple):
    """A word's unquoted `text`. `written` is the value as the line has it, after a bare `=`."""

    text: str
    written: str = ""


def is_setting(key: str) -> bool:
    """Return whether a key is meant as a setting, known or not, rather than as the name of a tag."""
    section, dot, _ = key.partition(".")
    return find_setting_type(key) is not None or bool(dot and section in _FIXED_SECTIONS)


def takes_collection(key: str) -> bool:
    """Return whether the value of a setting may be a list or a table."""
    if key.startswith((CHECKS_PREFIX, SERVICES_PREFIX)):
        return True
    return key in SETTINGS and get_origin(SETTINGS[key].base) in (tuple, Mapping)


def read_toml_value(text: str) -> object:
    """Return what `text` means after the `=` in a settings file, or None if it is invalid there."""
    try:
        return parse_toml(f"value = {text}", VerbatimFloat)["value"]
    except UnreadableError:
        return None


def split_line(line: str) -> Iterator[Word]:
    """Yield the words of a normalized line, up to its comment. Raises ValueError for an unclosed quote."""
    position = 0
    while position < len(line) and line[position] != "#":
        found = _WORD.match(line, position)
        if found is None:
            raise ValueError(f"{abbreviate(line[position:])}: missing closing quote")
        word = Word(_unquote(found[0]))
        end = found.end()
        if assignment := _KEY.match(line, position):
            key = _unquote(assignment[1])
            start = assignment.end()
            toml = _take_toml_value(line, start)
            word = Word(word.text, (toml or line[start:end]).strip())
            if toml.startswith(("[", "{")) and takes_collection(key) and not is_quoted_twice(word):
                word = Word(f"{key}={word.written}", word.written)
                end = start + len(toml)
        yield word
        position = end


def _unquote(text: str) -> str:
    return normalize_text(_QUOTED.sub(lambda quoted: "".join(quoted.groups("")), text))


def _take_toml_value(line: str, start: int) -> str:
    """Return the TOML string, list or table that begins at `start`, and the spaces after it; or "".

    Quotes and brackets show where the value ends, so that it is parsed only once.
    """
    if not line.startswith(('"', "'", "[", "{"), start):
        return ""
    depth = 0
    end = start
    while depth <= _NESTING_MAX and (token := _TOML_TOKEN.match(line, end)):
        end = token.end()
        if token[0] in ("[", "{"):
            depth += 1
        elif token[0] in ("]", "}"):
            depth -= 1
        if depth == 0:
            after = _AFTER_VALUE.match(line, end)
            if after and read_toml_value(line[start : after.end()]) is not None:
                return line[start : after.end()]
            break
    return ""


def is_quoted_twice(word: Word) -> bool:
    """Return whether outer quotes protect those of TOML, as a shell needs: `node.join=['"a"','"b"']`."""
    value = word.text.partition("=")[2]
    return _QUOTED.search(value) is not None and read_toml_value(value) is not None
