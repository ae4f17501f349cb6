"""Shrink a counterexample by delta debugging."""

from collections.abc import Callable
from typing import Any, Protocol


class _HasSteps(Protocol):
    @property
    def steps(self) -> tuple[Any, ...]: ...


def remove_steps[Found: _HasSteps](
    found: Found, replay: Callable[[tuple[Any, ...]], Found | None], max_runs: int
) -> Found:
    """Remove ever smaller runs of steps while `replay` still returns a counterexample, within `max_runs`."""
    size = (len(found.steps) + 1) // 2
    while size and max_runs > 0:
        start = 0
        while start < len(found.steps) and max_runs > 0:
            fewer = replay((*found.steps[:start], *found.steps[start + size :]))
            max_runs -= 1
            if fewer is None:
                start += size
            else:
                found = fewer
        size //= 2
    return found
