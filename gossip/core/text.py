"""Normalise text that users type, and format untrusted text so that it is safe to print."""

import re
from math import floor, isfinite, log10
from unicodedata import normalize

# Whitespace, and the zero-width characters that come along with text copied from a web page.
_STRIPPED_CHARACTERS = "".join(
    map(chr, (*range(9, 14), *range(28, 33), 0x85, 0xA0, 0x1680, *range(0x2000, 0x200C)))
)
_STRIPPED_CHARACTERS += "\u200e\u200f\u2028\u2029\u202f\u205f\u2060\u3000\ufeff"
# The patterns below are rarely needed, so they are compiled on first use. `_INVISIBLE` matches characters
# that have no glyph although Python calls them printable. U+FE0F is left alone after an emoji.
_INVISIBLE = (
    r"[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0e\uffa0\U000e0100-\U000e01ef]"
    r"|(?<![\u203c-\u3299\U0001f000-\U0001faff])\ufe0f"
)
_RTL_WORD = r"[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\U00010800-\U00010fff\U0001e800-\U0001efff]+"
_RTL_RUN = rf"{_RTL_WORD}(?:[ ._-]{_RTL_WORD})*"
_SURROGATE = r"[\ud800-\udfff]"  # Python's stand-ins for bytes that are not valid UTF-8
# Characters that form a mention, a link or markup in some chat become their full-width look-alikes.
_MARKUP = {ord(character): ord(character) + 0xFEE0 for character in "@#<>&*_~`|[]()\\!$"}
_LINK = r"\.(?=[^\W\d])|:(?=//)"
_INNER_UNDERSCORE = r"(?<=[^\W_])_(?=[^\W_])"  # not markup, so it is kept
_CHAT_NAME_CHARS = 40  # of a name or tag
MAX_CAUSE_CHARS = 400  # of the cause of a problem, on the host that has the problem
# An absolute path, or the path of a URL. The host and the query stay, because either may be the cause.
_PATH = r"""(?a)(?:^|[ "'(=]|://[\w.:-]+)((?:/[\w.~%@+-]+)+)"""
_FILE_NAME_CHARS = 20  # what a shortened path keeps of a longer file name
TAG_SEPARATORS = ",;&"  # users put them between tags, but they are valid in a value
_SECOND_TAG = re.compile(rf"(?:[{TAG_SEPARATORS}]\s*|\s+)(?=[A-Za-z][\w.-]*=)")


def normalize_text(text: str) -> str:
    """Return `text` in Unicode NFC, without leading or trailing whitespace and zero-width characters."""
    return text.strip() if text.isascii() else normalize("NFC", text).strip(_STRIPPED_CHARACTERS)


def split_key_value(text: str) -> tuple[str, str] | None:
    """Split `KEY=VALUE` or `KEY=` into normalised parts. Return None without a key or `=`."""
    key, equals, value = map(normalize_text, text.partition("="))
    return (key, value) if key and equals else None


def printable(text: str, limit: int | None = None) -> str:
    """Escape characters that could break a line or control a terminal.

    A result longer than `limit` is truncated to that length and ends with `...`.
    """
    head = text if limit is None else text[: limit + 1]
    escaped = head if head.isprintable() else "".join(map(_escape_character, head))
    return escaped if limit is None or len(escaped) <= limit else escaped[: limit - 3] + "..."


def escape_for_chat(text: str, limit: int = 0) -> str:
    """Return untrusted text with its markup, mention and link characters replaced by look-alikes.

    The text is truncated at `limit` characters. Without a limit it is treated as a name and shortened in the
    middle, because long names often differ only at the end.
    """
    cleaned = printable(escape_invisible(printable(text, limit or None)), limit or None)
    if not limit and len(cleaned) > _CHAT_NAME_CHARS:
        cleaned = f"{cleaned[: _CHAT_NAME_CHARS // 2]}\u2026{cleaned[1 - _CHAT_NAME_CHARS // 2 :]}"
    parts = [part.translate(_MARKUP) for part in re.split(_INNER_UNDERSCORE, cleaned)]
    return re.sub(_LINK, lambda found: "\u2024" if found[0] == "." else "\uff1a", "_".join(parts))


def shorten_middle(text: str, limit: int) -> str:
    """Escape text as `printable` does, and replace its middle with `...` if it is longer than `limit`.

    This suits an error message, which names its subject first and its cause last.
    """
    escaped = printable(text)
    if len(escaped) <= limit:
        return escaped
    head = (limit - 3) // 2
    tail = limit - 3 - head
    return f"{escaped[:head]}...{escaped[len(escaped) - tail :]}"


def shorten_reason(text: str, limit: int) -> str:
    """Like `shorten_middle`, but if it is enough to cut the beginning of the longest path, cut only that."""
    escaped = printable(text)
    excess = len(escaped) - limit
    if excess <= 0:
        return escaped
    found = max(re.finditer(_PATH, escaped), key=lambda each: len(each[1]), default=None)
    if found is None:
        return shorten_middle(escaped, limit)
    path = found[1]
    end = path[excess + len("...") :]
    if "/" in end:
        end = end[end.index("/") :]
    elif len(end) < _FILE_NAME_CHARS:
        return shorten_middle(escaped, limit)
    return f"{escaped[: found.start(1)]}...{end}{escaped[found.end(1) :]}"


def _escape_character(character: str) -> str:
    return character if character.isprintable() else character.encode("unicode_escape").decode("ascii")


def is_encodable(text: str) -> bool:
    """Return whether `text` can be encoded as UTF-8, that is, has no surrogates."""
    return re.search(_SURROGATE, text) is None


def replace_surrogates(value: object, replacement: str) -> object:
    """Return a copy of a JSON-like value with each surrogate in its strings replaced."""
    if isinstance(value, str):
        return re.sub(_SURROGATE, replacement, value)
    if isinstance(value, dict):
        return {
            replace_surrogates(key, replacement): replace_surrogates(inner, replacement)
            for key, inner in value.items()
        }
    if isinstance(value, list | tuple):
        return [replace_surrogates(inner, replacement) for inner in value]
    return value


def escape_invisible(text: str) -> str:
    """Escape invisible characters, so that different names also look different."""
    return text if text.isascii() else re.sub(_INVISIBLE, lambda found: ascii(found[0])[1:-1], text)


def isolate_rtl(line: str) -> str:
    """Add a left-to-right mark after right-to-left text, so that terminals keep columns in order."""
    return line if line.isascii() else re.sub(_RTL_RUN, "\\g<0>\u200e", line)


def describe_error(error: Exception) -> str:
    """Return an error's message; for an OSError, without the errno and path."""
    return getattr(error, "strerror", None) or str(error)


def format_count(number: int, singular: str, plural: str) -> str:
    """Return a number with its noun, such as `1 member` or `2 members`."""
    return f"{number} {singular if number == 1 else plural}"


def format_size(size: int) -> str:
    """Format a number of bytes in the largest unit that divides it exactly, such as `4 MiB`."""
    for unit, power in (("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size and not size % (1 << power):
            return f"{size >> power} {unit}"
    return f"{size} bytes"


def split_at_second_tag(value: str) -> tuple[str, str] | None:
    """Split a tag's value where a second tag seems to begin, as in `web,http=8080`, or return None."""
    second = _SECOND_TAG.search(value)
    return None if second is None else (value[: second.start()], value[second.end() :])


def format_significant(value: float, digits: int = 3) -> str:
    """Format a number with `digits` significant digits, never with an exponent. The integer part is exact."""
    if not value or not isfinite(value):
        return f"{value:g}"
    decimals = max(0, digits - 1 - floor(log10(abs(value))))
    text = f"{value:,.{decimals}f}"
    return text.rstrip("0").removesuffix(".") if decimals else text
