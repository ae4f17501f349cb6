"""TODO: split from gossip/util/text_file.py."""

from __future__ import annotations

import os
import re
from typing import Final

_HOME: Final = re.compile(r"^\$(?:HOME|\{HOME\})(?=/|$)")


def with_tilde(path: str) -> str:
    """Return a path with `~` at its beginning where it has `$HOME`, which only a shell knows."""
    return _HOME.sub("~", path)


def place(path: str) -> str:
    """Return a path as the system takes it: `~` and `$HOME` at its beginning are the user's folder."""
    return native(os.path.expanduser(with_tilde(path)))


def native(text: str) -> str:
    """Return a path or an argument that any locale can give to the system: in UTF-8, if it lacks a letter."""
    try:
        os.fsencode(text)
    except UnicodeEncodeError:
        return os.fsdecode(text.encode("utf-8", "surrogateescape"))
    return text
