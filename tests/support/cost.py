"""Measure work by counting function calls. Unlike CPU time, the count does not depend on the host's load."""

import cProfile
import pstats
from collections.abc import Callable


def count_calls(function: Callable[..., object], *args: object) -> int:
    """Return how many Python and built-in functions `function(*args)` calls, directly or indirectly."""
    with cProfile.Profile() as profile:
        function(*args)
    return pstats.Stats(profile).total_calls
