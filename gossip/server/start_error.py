"""Errors that prevent the process from starting, with advice for the user."""

import errno
from typing import Final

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


def describe_listen_error(key: str, address: str, error: OSError) -> str:
    """Return why the node cannot listen at `address`, which is the value of the setting `key`."""
    listen = address if key == "node.listen" else f"{key} = {address}"
    if error.errno not in _LISTEN_ERRORS:
        return f"{listen}: cannot listen there ({error.strerror or error})"
    problem, _ = _LISTEN_ERRORS[error.errno]
    return f"{listen}: {problem}"


def listen_error(key: str, address: str, error: OSError) -> StartError:
    """Return the StartError with the text of `describe_listen_error` and, if one is known, a remedy."""
    from gossip.common.control.targets import local_target_at

    problem = describe_listen_error(key, address, error)
    if error.errno not in _LISTEN_ERRORS:
        return StartError(problem)
    _, remedy = _LISTEN_ERRORS[error.errno]
    name = local_target_at(address) if error.errno == errno.EADDRINUSE else ""
    occupant = (
        f"your node {name}, open its shell with `{program_command()} attach {name}`"
        if name
        else "the process using it"
    )
    return StartError(problem, f"{remedy.format(occupant)} {option_for_setting(key)}")
