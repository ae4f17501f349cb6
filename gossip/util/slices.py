"""Long work in slices: somebody who lists 10,000 members holds up nothing else.

The event loop runs one greenlet at a time, until that one waits. So a greenlet that serves somebody calls
`work_in_slices` once, and from then on lets others have their turn while it goes through `in_slices(...)`.
To all others, such as one that tells what has happened, `in_slices` does nothing: nobody may interrupt them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from time import monotonic
from typing import Final, TypeVar

T = TypeVar("T")
_SLICE_S: Final = 0.004
_PAUSE_S: Final = 1e-6  # not 0, or this greenlet could go on before the sockets have their turn
_ITEMS_PER_CLOCK_CHECK: Final = 32  # so often it looks at the clock: a few items never pause


_slice_deadline: ContextVar[float | None] = ContextVar("ends_at", default=None)  # each greenlet has its own


def enable_time_slicing() -> None:
    """Let others have their turn, from now on, while this greenlet goes through `in_slices(...)`."""
    _slice_deadline.set(0.0)


def in_slices(items: Iterable[T]) -> Iterable[T]:
    """Return the same items. What they come from may change while this greenlet pauses."""
    return items if _slice_deadline.get() is None else _iterate_in_slices(items)


def yield_if_due() -> None:
    """Let others have their turn now if this slice is over, as between two steps that can't be divided."""
    ends_at = _slice_deadline.get()
    if ends_at is not None and monotonic() > ends_at:
        from gevent import sleep  # 25 ms and 4 MiB, for programs that only make tables

        sleep(_PAUSE_S)
        _slice_deadline.set(monotonic() + _SLICE_S)


def _iterate_in_slices(items: Iterable[T]) -> Iterator[T]:
    for number, each in enumerate(items, 1):
        yield each
        if not number % _ITEMS_PER_CLOCK_CHECK:
            yield_if_due()
