"""Expand paths that users write in settings, where no shell does it for them, and examine files."""

import os
import re
from typing import Final

_HOME: Final = re.compile(r"^\$(?:HOME|\{HOME\})(?=/|$)")


def replace_home_variable(path: str) -> str:
    """Replace a leading `$HOME` or `${HOME}` with `~`."""
    return _HOME.sub("~", path)


def expand_path(path: str) -> str:
    """Expand a leading `~` or `$HOME`, and make the path usable in any locale (see `to_filesystem_text`)."""
    return to_filesystem_text(os.path.expanduser(replace_home_variable(path)))


def to_filesystem_text(text: str) -> str:
    """Return a path or argument that system calls accept: as UTF-8 bytes if the locale cannot encode it."""
    try:
        os.fsencode(text)
    except UnicodeEncodeError:
        return os.fsdecode(text.encode("utf-8", "surrogateescape"))
    return text


def read_file_mode(path: os.PathLike[str]) -> int:
    """Return a file's `st_mode`, or 0 if it does not exist. Raises OSError if it cannot be examined.

    `Path.exists` and `Path.is_file` return False in both cases. That is wrong for a caller that would then
    replace or abandon the file's data, only because the disk failed for a moment.
    """
    try:
        return os.stat(path).st_mode
    except FileNotFoundError, NotADirectoryError:
        return 0


def open_private(path: str, flags: int) -> int:
    """An opener for `open` that gives a new file the mode 0600. An existing file keeps its mode."""
    return os.open(path, flags, 0o600)
