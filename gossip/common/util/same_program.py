"""Decide whether an edited hook or alert receiver still runs the same program."""

import os
import shutil
from collections.abc import Sequence

from gossip.common.util.disk import call_disk


def is_same_program(before: Sequence[str], after: Sequence[str]) -> bool:
    """Return whether two commands have the same first word, and the edit has replaced no file among the rest.

    In `sudo sh deploy.sh`, nothing marks the word that is the script, but the script is a file. Its queued
    events must not go to `sudo sh rollback.sh`. A new token, or an added `--config FILE`, replaces no file.
    """
    if before[0] != after[0]:
        return False
    removed = set(before) - set(after)
    added = set(after) - set(before)
    return not (removed and added) or _find_files(removed) == _find_files(added)


def _find_files(words: set[str]) -> set[str]:
    """Return the paths of the words that name a file with content, unlike a lock, or a program on PATH."""

    def locate() -> set[str]:
        paths = {word if os.path.isfile(word) else shutil.which(word) for word in words}
        return {os.path.abspath(path) for path in paths if path and os.path.getsize(path)}

    try:
        return call_disk(min(words), locate, may_yield=False)
    except OSError:  # such as a hung disk; any of the words may then be a file
        return words
