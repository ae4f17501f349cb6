"""Insert the values of variables into a URL without changing its structure.

The URL is parsed first, with a placeholder for each variable. A value in the credentials or in an option is
then percent-encoded, so that the URL's consumer decodes it to what the variable held. Any other value, such
as a host, a path or a whole URL, is inserted as it is.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

_PLACEHOLDER: Final = "x"
_SEPARATORS: Final = ",; \t\n"  # one string may hold several URLs
_FILE: Final = r"file:|[~.]?/"
_ITEM_START: Final = rf"[\w+]{{1,20}}://|std(?:out|err)\b|exec:|{_FILE}"
_URL_PARTS: Final = re.compile(
    rf"(?<![^{_SEPARATORS}])(?:{_FILE})[^,;]*"  # matched only so that it is skipped
    r"|(?::/{1,2}|^)(?P<credentials>[^/?#\s]*)@"
    rf"|[?&#][^=?&#\s]*=(?P<option>(?:(?![,;](?:{_ITEM_START}))[^&#\s])*)"
)
_DELIMITERS: Final = {"credentials": re.compile(r"[/?#\[\]\s]"), "option": re.compile(r"[&#\s]")}
# No encoder escapes a letter or a digit, so `%41` is no sign of encoding.
_NEEDED_ESCAPE: Final = re.compile(r"%(?!3[0-9]|[46][1-9a-f]|[57][0-9a])[0-9a-f]{2}", re.IGNORECASE)


class Variable(NamedTuple):
    """The value of a variable. `is_literal` is set by `${literal:NAME}`: a `%` never begins an escape."""

    name: str
    value: str
    is_literal: bool = False


class Insertion(NamedTuple):
    """The `text` that stands for a variable in a URL.

    is_data: whether the variable is in the credentials or in an option's value.
    was_encoded: whether it is data that was taken to be percent-encoded already.
    """

    variable: Variable
    text: str
    is_data: bool = False
    was_encoded: bool = False


def insert_into_url(pieces: Sequence[str | Variable]) -> Iterator[str | Insertion]:
    """Yield the pieces of a string of URLs, each variable as an `Insertion`. Does not validate the URLs."""
    outline = ""
    offsets = []
    for piece in pieces:
        offsets.append(len(outline))
        if isinstance(piece, str):
            outline += piece
        else:
            outline += piece.value if _begins_item(piece, outline[-1:]) else _PLACEHOLDER
    part_by_offset = {
        offset: found.lastgroup
        for found in _URL_PARTS.finditer(outline)
        if found.lastgroup
        for offset in range(*found.span(found.lastgroup))
    }
    for piece, offset in zip(pieces, offsets, strict=True):
        if isinstance(piece, str):
            yield piece
        elif _begins_item(piece, outline[offset - 1 : offset]):
            yield _encode_value(piece, "")
        else:
            yield _encode_value(piece, part_by_offset.get(offset, ""))


def _begins_item(variable: Variable, previous_character: str) -> bool:
    """Return whether a variable holds the start of a URL, or of another item in a list of URLs."""
    return previous_character in _SEPARATORS and re.match(_ITEM_START, variable.value) is not None


def _encode_value(variable: Variable, part: str) -> Insertion:
    """Encode a value for a `part` in `_DELIMITERS`, or "" for any other. A final newline is dropped."""
    value = variable.value.rstrip("\r\n")
    if not part:
        return Insertion(variable, value)
    if not variable.is_literal and _NEEDED_ESCAPE.search(value) and not _DELIMITERS[part].search(value):
        return Insertion(variable, value, is_data=True, was_encoded=True)
    # The colon stays, because one variable may hold `user:password`.
    text = quote(value, safe=":/" if part == "option" else ":", errors="surrogateescape")
    return Insertion(variable, text, is_data=True)
