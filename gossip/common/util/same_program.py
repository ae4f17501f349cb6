"""Decide whether an edited hook or alert receiver still runs the same program."""

import os
import re
import shutil
from collections.abc import Sequence
from itertools import pairwise

from gossip.common.util.disk import call_disk


def is_same_program(before: Sequence[str], after: Sequence[str]) -> bool:
    """Return whether two commands have the same first word, and no operand that is a file was replaced.

    In `sudo sh deploy.sh`, nothing marks the word that is the script, but the script is a file. Its queued
    events must not go to `sudo sh rollback.sh`. A wrong "no" loses those events, so a script may move to
    another directory, and the value of an option, as in `--config FILE`, is no operand.
    """
    if before[0] != after[0]:
        return False
    old, new = _list_operands(before), _list_operands(after)
    removed = [word for name, word in old.items() if name not in new]
    added = [word for name, word in new.items() if name not in old]
    if not (removed and added):
        return True
    try:
        return not call_disk(added[0], lambda: any(map(_is_file, removed + added)), may_yield=False)
    except OSError:  # such as a hung disk; any of the words may then be a file
        return False


def _list_operands(command: Sequence[str]) -> dict[str, str]:
    """Return the arguments that are not the value of a long option, by their base names."""
    words = (word for before, word in pairwise(command) if not re.fullmatch(r"--[\w-]+", before))
    return {os.path.basename(word): word for word in words}


def _is_file(word: str) -> bool:
    """Return whether a word names a file with content, unlike a lock, or a program on PATH."""
    path = word if os.path.isfile(word) else shutil.which(word)
    return bool(path and os.path.getsize(path))
