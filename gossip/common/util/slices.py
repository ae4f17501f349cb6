"""Cooperative time slicing, so that long work such as listing 10,000 members does not stall the node.

gevent runs one greenlet until it blocks. A greenlet that serves a client calls `enable_time_slicing` once.
From then on, iterating over `in_slices(...)` yields to the event loop about every 4 ms. In every other
greenlet `in_slices` has no effect, so code that must not be interleaved, such as event delivery, can call
the same functions.
"""

from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from time import monotonic
from typing import Final

_SLICE_S: Final = 0.004
_PAUSE_S: Final = 1e-6  # with 0, this greenlet could resume before sockets are polled
_ITEMS_PER_CLOCK_CHECK: Final = 32  # a shorter sequence never yields


_slice_deadline: ContextVar[float | None] = ContextVar("ends_at", default=None)  # per greenlet
_pause_s: ContextVar[float] = ContextVar("pause_s", default=_PAUSE_S)


def enable_time_slicing(pause_s: float = _PAUSE_S) -> None:
    """Make `in_slices` and `yield_if_due` yield to the event loop in the current greenlet from now on."""
    _slice_deadline.set(0.0)
    _pause_s.set(pause_s)


def in_slices[T](items: Iterable[T]) -> Iterable[T]:
    """Return the same items, yielding to the event loop between them if this greenlet is time-sliced.

    Other greenlets run during a yield, so the underlying collection may change while it is iterated.
    """
    return items if _slice_deadline.get() is None else _iterate_in_slices(items)


def yield_if_due() -> None:
    """Yield to the event loop if this greenlet is time-sliced and its slice has run out.

    Call this between two long steps that cannot be divided, such as sorts.
    """
    ends_at = _slice_deadline.get()
    if ends_at is not None and monotonic() > ends_at:
        from gevent import sleep  # saves 25 ms and 4 MiB in programs that only format tables

        sleep(_pause_s.get())
        _slice_deadline.set(monotonic() + _SLICE_S)


def _iterate_in_slices[T](items: Iterable[T]) -> Iterator[T]:
    """Yield the items, checking after every `_ITEMS_PER_CLOCK_CHECK` whether the slice has run out."""
    for number, each in enumerate(items, 1):
        yield each
        if not number % _ITEMS_PER_CLOCK_CHECK:
            yield_if_due()
