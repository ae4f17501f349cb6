"""Listing many members holds up nobody, and what must not be interrupted runs in one piece."""

from __future__ import annotations

from collections.abc import Callable

import gevent
import pytest

from gossip.util import slices
from gossip.util.slices import enable_time_slicing, in_slices


@pytest.fixture(autouse=True)
def _short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slices, "_SLICE_S", 0.0)


def _turns_of_others(work: Callable[[], None]) -> int:
    """Return how often another greenlet has its turn while one does some work."""
    turns = 0

    def other() -> None:
        nonlocal turns
        while True:
            turns += 1
            gevent.sleep(1e-6)

    waiting = gevent.spawn(other)
    gevent.sleep(0)
    gevent.spawn(work).join()
    waiting.kill()
    return turns


def _list_many() -> None:
    assert list(in_slices(range(10_000))) == list(range(10_000))


def test_others_have_their_turn_while_somebody_lists_many_members() -> None:
    def serve() -> None:
        enable_time_slicing()
        _list_many()

    assert _turns_of_others(serve) > 100


def test_a_greenlet_that_serves_nobody_is_not_interrupted_nor_those_that_a_server_starts() -> None:
    def serve() -> None:
        enable_time_slicing()
        gevent.spawn(_list_many).join()

    assert _turns_of_others(_list_many) < 10
    assert _turns_of_others(serve) < 10
