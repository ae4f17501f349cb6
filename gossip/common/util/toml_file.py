"""Read TOML, and explain common syntax errors such as missing or typographic quotes."""

import re
import tomllib
import unicodedata
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from gossip.common.util.formatting import abbreviate
from gossip.common.util.text_file import SETTINGS_MAX, UnreadableError, read_text
from gossip.common.util.typos import TYPOGRAPHIC_QUOTES

_ERROR_POSITION: Final = re.compile(r"\(at line (\d+), column (\d+)\)")
_STRING: Final = re.compile(r""""(?:[^"\\\n]|\\.)*+"|'[^'\n]*+'""")
# A match starts at a dot. Starting at each quote would take quadratic time in a string of escaped quotes.
_MANY_PARTS: Final = re.compile(rf"\.(?:[ \t]*+(?:[\w-]++|{_STRING.pattern})[ \t]*+\.){{99}}")
# Skipping escapes keeps each quote in an unclosed string from starting another search to the end of the line.
_ESCAPE_OR_STRING: Final = re.compile(rf'(\\["\\])|{_STRING.pattern}')
# Hints for syntax errors. Each pattern is matched against tomllib's message, a tab, and the offending line
# with ‸ at the error's position.
_SYNTAX_HINTS: Final = (
    (r"Illegal character '\\n'.*\t", "the closing quote is missing"),
    (r"Unclosed array.*\t", "a comma or ] is missing before this position"),
    (r"twice.*\t", "put the settings of a section together"),
    (
        r"Cannot overwrite.*\t\s*[\w-]+\.[\w.-]+ *=",
        "this key is defined twice; a tag's name with a dot needs quotes",
    ),
    (r"Cannot overwrite.*\t", "this key is defined twice"),
    (r"(?:Unescaped|hex value).*\t", "a string with \\ needs single quotes"),
    (r"= *‸[:/~$*]|=.*\d‸[.:/-]", "a string needs quotes"),  # an address, a path or a date
    (r"‸True$", "write true"),
    (r"‸False$", "write false"),
    (r"Invalid value.*\t.*‸[^\W\d_]|\d‸[^\W\d_]", "a string needs quotes"),
    (r"\d‸,\d", "use a decimal point, not a comma"),
    (r"after a key.*\t.*‸[^\0-\x7f]", "a name with {} needs quotes"),
    (r"‸[;/]", "a comment begins with #"),
    (r"‸:", 'TOML has "=" between a name and its value'),
    (r"‸,", "put each setting on its own line, without a comma"),
)


def read_toml(
    path: str | Path, parse_float: Callable[[str], Any] = float, *, may_be_empty: bool = True
) -> dict[str, Any]:
    """Read and parse a TOML file; raise UnreadableError with the cause and position.

    Unless `may_be_empty`, a file with only whitespace is an error.
    """
    text = read_text(path, SETTINGS_MAX)
    if not (may_be_empty or text.strip()):
        raise UnreadableError(
            "is empty, possibly after a failed save; to use only the defaults, add a comment to it"
        )
    return parse_toml(text, parse_float)


def has_overlong_name(text: str) -> bool:
    """Return whether a dotted name has over 100 parts. tomllib would take quadratic time and memory."""
    return _MANY_PARTS.search(text) is not None


def parse_toml(text: str, parse_float: Callable[[str], Any] = float) -> dict[str, Any]:
    """Parse TOML text; raise UnreadableError with the position and, if possible, a hint."""
    if has_overlong_name(text):
        raise UnreadableError("not valid TOML: a name has more than 100 parts")
    try:
        return tomllib.loads(text, parse_float=parse_float)
    except (ValueError, RecursionError) as error:  # also an over-long number or excessive nesting
        raise UnreadableError(f"not valid TOML: {_explain_syntax_error(text, str(error))}") from None


def _explain_syntax_error(text: str, message: str) -> str:
    """Improve tomllib's error `message` for `text`: name a stray character, or append a hint."""
    found = _ERROR_POSITION.search(message)
    number, column = (int(found[1]), int(found[2])) if found else (0, 1)
    lines = text.split("\n")
    # An unclosed string or array is reported at the end of the file, without a line: search all lines.
    for at, line in [(number, lines[number - 1])] if number else enumerate(lines, 1):
        if stray := _describe_stray_character(line, column - 1 if number else 0):
            return f"line {at} has {stray}"
    line = lines[number - 1] if number else ""
    before = line[: column - 1][-99:]
    rest = line[column - 1 :].strip()[:99]
    context = f"{message}\t{before}‸{rest}"
    hint = next((hint.format(rest[:1]) for pattern, hint in _SYNTAX_HINTS if re.search(pattern, context)), "")
    return f"{abbreviate(message)}; {hint}" if hint else abbreviate(message)


def _describe_stray_character(line: str, column: int) -> str:
    """Describe the first typographic quote or non-ASCII symbol in a line of TOML, or return "".

    Looks at the character at `column`, then at everything outside strings and comments.
    """
    code = _ESCAPE_OR_STRING.sub(r"\1", line).partition("#")[0]
    for character in line[column : column + 1] + code:
        if character in TYPOGRAPHIC_QUOTES:
            return f"{character}, which is not a valid quote in TOML"
        if not (character.isascii() or character.isalnum()):
            called = unicodedata.name(character, "non-printing character").lower()
            return f"a {called} (U+{ord(character):04X})"
    return ""
