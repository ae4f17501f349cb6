"""TODO: split from gossip/client/events.py."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TypeVar

# Calls functions that the program gave. Nothing that they do may end a thread of this library.

LOG = logging.getLogger("gossip")
_Result = TypeVar("_Result")


def run_callback(function: Callable[[], _Result], description: str) -> tuple[_Result | None, str]:
    """Call a function, and return what it returns; if it fails, log `what` it was, and return how."""
    try:
        return function(), ""
    except BaseException as error:  # also a sys.exit() in it
        LOG.exception("%s failed", description)
        return None, type(error).__name__
