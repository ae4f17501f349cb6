"""The library's logger, and a guard that keeps a user's callback from killing a library thread."""

import logging
from collections.abc import Callable

LOG = logging.getLogger("gossip")


def run_callback[Result](function: Callable[[], Result], description: str) -> tuple[Result | None, str]:
    """Call a user's function and return `(result, "")`.

    If it raises anything, log the traceback under `description` and return `(None, the exception's class
    name)`.
    """
    try:
        return function(), ""
    except BaseException as error:  # including SystemExit
        LOG.exception("%s failed", description)
        return None, type(error).__name__
