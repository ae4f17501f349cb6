"""Decide whether an edited hook or alert receiver still runs the same program."""

import os
import shutil
from collections.abc import Sequence

from gossip.common.util.disk import call_disk


def is_same_program(before: Sequence[str], after: Sequence[str]) -> bool:
    """Return whether two commands have the same first word, and the edit has not replaced their script.

    The queued events of `sudo sh deploy.sh` must not go to `sudo sh rollback.sh`. But a wrong "no" loses
    them, so a script may move to another directory, and its own arguments never count.
    """
    if before[0] != after[0]:
        return False
    removed = _list_own_arguments(before, after)
    added = _list_own_arguments(after, before)
    if not (removed and added):
        return True
    try:
        old, new = call_disk(after[0], lambda: (_find_script(before), _find_script(after)), may_yield=False)
    except OSError:  # such as a hung disk; any of the words may then be the script
        return False
    return old not in removed and new not in added


def _list_own_arguments(command: Sequence[str], other: Sequence[str]) -> list[str]:
    """Return the arguments whose base names `other` lacks."""
    names = {*map(os.path.basename, other)}
    return [word for word in command[1:] if os.path.basename(word) not in names]


def _find_script(command: Sequence[str]) -> str | None:
    """Return the first word that names a program with `#!`, or a file that is neither empty nor a program.

    An empty file is a lock, as for `flock`. A program without `#!` may be a launcher, such as `/bin/sh`.
    """
    for word in command:
        if program := shutil.which(word):
            with open(program, "rb") as file:
                if file.read(2) == b"#!":
                    return word
        elif os.path.isfile(word) and os.path.getsize(word):
            return word
    return None
