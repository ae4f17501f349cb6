"""Decide whether an edited hook or alert receiver still runs the same program."""

import re
from collections.abc import Sequence

# Programs that only run another one.
_LAUNCHER = re.compile(
    r"(.*/)?(env|sudo|nice|timeout|flock|(ba|da|k|z)?sh|(python|perl|ruby|node|php)[\d.]*)"
)
_SCRIPT = re.compile(r"[\w./~-]+\.(sh|bash|py|pl|rb|js|php)|[\w./~-]*/s?bin/[\w.-]+")
_INLINE_OPTION = re.compile(r"-[a-z]*c")


def is_same_program(before: Sequence[str], after: Sequence[str]) -> bool:
    """Return whether two commands have the same first word and, behind a launcher, the same script."""
    return _find_program(before) == _find_program(after)


def _find_program(command: Sequence[str]) -> tuple[str, ...]:
    """Return the program of a command, and the script behind a launcher if a word clearly names one.

    The events that were queued for `sh deploy.sh` must not go to `sh rollback.sh`. But a wrong guess loses
    events, so any other word counts as an argument: a lock file, a URL, and the inline script of `sh -c`.
    Looking at the files is no better, because a script and a settings file are both text.
    """
    program, *arguments = command
    if _LAUNCHER.fullmatch(program):
        for word in arguments:
            if _INLINE_OPTION.fullmatch(word):
                break
            if _SCRIPT.fullmatch(word) and not _LAUNCHER.fullmatch(word):
                return program, word.rpartition("/")[2]  # another path may lead to the same script
    return (program,)
