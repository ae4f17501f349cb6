"""The library's logger, and a guard that keeps a user's callback from killing a library thread."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TypeVar

LOG = logging.getLogger("gossip")
_Result = TypeVar("_Result")


def run_callback(function: Callable[[], _Result], description: str) -> tuple[_Result | None, str]:
    """Call a user's function and return `(result, "")`.

    If it raises anything, log the traceback under `description` and return `(None, the exception's class
    name)`.
    """
    try:
        return function(), ""
    except BaseException as error:  # including SystemExit
        LOG.exception("%s failed", description)
        return None, type(error).__name__
