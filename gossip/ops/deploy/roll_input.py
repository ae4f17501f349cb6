"""Notice input that is meant for a roll's command, as in `-- bash <deploy.sh`. The command never gets it.

Forwarding would consume the input. `roll` would then end a `while read host` loop after its first host, or
swallow the rest of a CI script that comes through a pipe. Refusing all input would break those uses too. So
only a file that nobody has read from is refused, and input for an interpreter that has no other script. With
any other command, waiting data causes a warning, and a host fails if its command tries to read.
"""

import fcntl
import os
import re
import select
import shlex
import stat
import termios
from collections.abc import Sequence
from typing import Final

INPUT_ADVICE: Final = (
    'standard input is not passed to the command; run a local script with -- "$(cat deploy.sh)", '
    "or add </dev/null if the input is not meant for the command"
)
# These match a command's words, joined by spaces. A miss is harmless, because the read is still detected.
_WRAPPERS: Final = (
    r"(?:\w+=\S* )*"
    r"(?:(?:\S*/)?(?:sudo|doas|env|exec|nice|nohup|timeout) "
    r"(?:(?:-\w*[ug]|--user|--group) \S+ |-\S+ |\w+=\S* |\d\S* )*+)*"
)
_FROM_INPUT: Final = r" (?:-|/dev/stdin)(?: .*)?"
_SHELL: Final = (
    r"(?:ba|da|a|k|z)?sh(?: [-+][eEfilpuvx]*o \w+| [-+][eEfilpuvx]+| --(?:login|noprofile|norc|posix)?)*"
    rf"(?: -[eEfilpuvx]*s[eEfilopuvx]*(?: .*)?|{_FROM_INPUT})?"
)
_LANGUAGE: Final = rf"(?:python|perl|ruby|node|php)[\d.]*(?: -[BIOuw]+)*(?:{_FROM_INPUT})?"
_BARE_INTERPRETER: Final = re.compile(rf"{_WRAPPERS}(?:\S*/)?(?:{_SHELL}|{_LANGUAGE})")


def is_input_for_command(command: Sequence[str]) -> bool:
    """Return whether standard input is evidently meant for `command`, the words after `--`.

    A pipe without data counts only for an interpreter. Its writer may be slow, as in `curl URL | gossipd
    roll`, but CI runners and `ssh HOST gossipd roll` also keep a pipe open and never write.
    """
    if has_data() and stat.S_ISREG(os.fstat(0).st_mode) and os.lseek(0, 0, os.SEEK_CUR) == 0:
        return True
    return (_is_silent_pipe() or has_data()) and is_bare_interpreter(command)


def is_bare_interpreter(command: Sequence[str]) -> bool:
    """Return whether `command` would read its script from standard input, like `cd /srv && sudo sh -s`."""
    words = list(command)
    if len(command) == 1:
        if re.search("[<\n]", command[0]):  # it may supply its own input
            return False
        lexer = shlex.shlex(command[0], posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = []
        try:
            for word in lexer:
                words = [] if word in ("&&", ";") else [*words, word]
        except ValueError:  # the host's shell will report that
            return False
    return bool(_BARE_INTERPRETER.fullmatch(" ".join(words)))


def has_data() -> bool:
    """Return whether data is waiting in a file or pipe on standard input."""
    try:
        return not os.isatty(0) and any(fcntl.ioctl(0, termios.FIONREAD, bytes(4)))
    except OSError:  # closed, or /dev/null
        return False


def _is_silent_pipe() -> bool:
    try:
        return not os.isatty(0) and not select.select([0], [], [], 0)[0]
    except OSError:  # closed
        return False
