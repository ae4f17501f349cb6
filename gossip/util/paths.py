"""TODO: split from gossip/util/text_file.py."""

from __future__ import annotations

import os
import re
from typing import Final

_HOME: Final = re.compile(r"^\$(?:HOME|\{HOME\})(?=/|$)")


def replace_home_variable(path: str) -> str:
    """Return a path with `~` at its beginning where it has `$HOME`, which only a shell knows."""
    return _HOME.sub("~", path)


def expand_path(path: str) -> str:
    """Return a path as the system takes it: `~` and `$HOME` at its beginning are the user's folder."""
    return to_filesystem_text(os.path.expanduser(replace_home_variable(path)))


def to_filesystem_text(text: str) -> str:
    """Return a path or an argument that any locale can give to the system: in UTF-8, if it lacks a letter."""
    try:
        os.fsencode(text)
    except UnicodeEncodeError:
        return os.fsdecode(text.encode("utf-8", "surrogateescape"))
    return text
