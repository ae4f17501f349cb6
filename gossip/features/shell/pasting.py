"""Accept a command at the prompt in the form in which `status` and the manual print it: `gossipd members`."""

import re
from typing import Final

_PROGRAM: Final = re.compile(
    r"""\s* (?:\$\s+)? (?:sudo\s+)?
    (?: (?:\S*/)? python[\d.]* \s+ (?:-m\s+)? )?
    (?: (?:\S*/)? gossipd(?:\.py)? | '[^']*/gossipd(?:\.py)?' ) \s+
    (?:call\s+)? (?=[^\s-])""",
    re.VERBOSE,
)


def strip_program(line: str) -> str:
    """Remove the program's name, in any form that `program_command` returns, from before a command."""
    found = _PROGRAM.match(line)
    return line[found.end() :] if found else line
