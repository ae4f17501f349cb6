"""Errors that prevent the process from starting, with advice for the user."""

from __future__ import annotations

import errno
from typing import Final

from gossip.common.control import sockets
from gossip.common.util.program import option_for_setting, program_command


class StartError(Exception):
    """The process cannot start. The message states the `problem` and, if one is known, the `remedy`."""

    def __init__(self, problem: str, remedy: str = "") -> None:
        super().__init__(f"{problem}; {remedy}" if remedy else problem)
        self.problem = problem
        self.remedy = remedy


_LISTEN_ERRORS: Final = {
    errno.EADDRINUSE: ("the port is in use", "stop {}, or choose another with"),
    errno.EADDRNOTAVAIL: ("this host has no such address", "choose a local address with"),
    errno.EACCES: ("not allowed to listen there", "choose port 1024 or higher with"),
}


def listen_error(key: str, address: str, error: OSError) -> StartError:
    """Return the StartError for failing to listen at `address`, which is the value of the setting `key`."""
    listen = address if key == "node.listen" else f"{key} = {address}"
    if error.errno not in _LISTEN_ERRORS:
        return StartError(f"{listen}: cannot listen there ({error.strerror or error})")
    problem, remedy = _LISTEN_ERRORS[error.errno]
    name = sockets.local_target_at(address) if error.errno == errno.EADDRINUSE else ""
    occupant = (
        f"your node {name}, open its shell with `{program_command()} attach {name}`"
        if name
        else "the process using it"
    )
    return StartError(f"{listen}: {problem}", f"{remedy.format(occupant)} {option_for_setting(key)}")
