"""Convert Python's values into those of a settings file. The keys of `owner` are never converted."""

from collections.abc import Mapping, Set
from enum import Enum
from os import PathLike, fsdecode
from typing import Any


def to_plain(value: object) -> Any:
    """Return `value` as a settings file would have it. Raise TypeError for a value that has no text.

    An Enum is its value. A path is its text, and so is any object that defines one, such as an IP or a UUID.
    """
    match value:
        case Enum():
            return to_plain(value.value)
        case None | str() | int() | float():
            return value
        case PathLike():
            return fsdecode(value)
        case Mapping():
            return {name: to_plain(each) for name, each in value.items()}
        case list() | tuple() | Set():
            return [*map(to_plain, value)]
    if isinstance(value, bytes | bytearray) or type(value).__str__ is object.__str__:
        raise TypeError(f"{value!r} can't be a tag or a setting; pass a string or a number")
    return str(value)


def format_tag(value: object) -> str:
    """Return the text of a tag's value, or "" (no such tag) for None. Raise TypeError as `to_plain` does."""
    if type(value) is str:
        return value
    match plain := to_plain(value):
        case None:
            return ""
        case bool():
            return "true" if plain else "false"
        case dict() | list():
            raise TypeError(f"{value!r} can't be a tag, which has a single value; pass a string or a number")
    return str(plain)
