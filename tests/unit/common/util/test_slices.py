"""Test time slicing: long listings yield to other greenlets, but only where that is enabled."""

from collections.abc import Callable

import gevent
import pytest

from gossip.common.util import slices
from gossip.common.util.slices import enable_time_slicing, in_slices


@pytest.fixture(autouse=True)
def _short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slices, "_SLICE_S", 0.0)


def _count_switches(work: Callable[[], None]) -> int:
    """Return how often another greenlet runs while one does the given work."""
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


def test_other_greenlets_run_during_a_sliced_listing() -> None:
    def serve() -> None:
        enable_time_slicing()
        _list_many()

    assert _count_switches(serve) > 100


def test_slicing_is_off_by_default_and_is_not_inherited() -> None:
    def serve() -> None:
        enable_time_slicing()
        gevent.spawn(_list_many).join()

    assert _count_switches(_list_many) < 10
    assert _count_switches(serve) < 10
