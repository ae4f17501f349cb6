"""Decide whether an edited hook or alert receiver still runs the same program."""

import os
import shutil
from collections.abc import Sequence

from gossip.common.util.disk import call_disk


def is_same_program(before: Sequence[str], after: Sequence[str]) -> bool:
    """Return whether two commands have the same first word, which is a script or is given the same files.

    In `sudo sh deploy.sh`, nothing marks the word that is the script, but the script is a file. Its queued
    events must not go to `sudo sh rollback.sh`. A wrong "no" loses those events, so a file may move to
    another directory, and the arguments of a script never count.
    """
    if before[0] != after[0]:
        return False
    removed = _list_own_arguments(before, after)
    added = _list_own_arguments(after, before)

    def has_replaced_file() -> bool:
        # An empty file is a lock, as for `flock`.
        return any(os.path.isfile(word) and os.path.getsize(word) for word in removed + added)

    try:
        return not (removed and added) or call_disk(
            after[0], lambda: not has_replaced_file() or _is_script(after[0]), may_yield=False
        )
    except OSError:  # such as a hung disk; any of the words may then be a script
        return False


def _list_own_arguments(command: Sequence[str], other: Sequence[str]) -> list[str]:
    """Return the arguments whose base names `other` lacks."""
    names = {*map(os.path.basename, other)}
    return [word for word in command[1:] if os.path.basename(word) not in names]


def _is_script(program: str) -> bool:
    with open(shutil.which(program) or program, "rb") as file:
        return file.read(2) == b"#!"
