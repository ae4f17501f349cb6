"""Notice that a background write hangs, without giving the write up."""

from collections.abc import Callable
from typing import Final

from gevent import get_hub

from gossip.common.util import disk

# Ticks are counted instead of seconds, so that a pause of the whole process is not blamed on the disk.
_TICKS: Final = 10


class HangWatch:
    """A context manager that calls `on_hang` when its block has made no progress for `disk.HUNG_S`.

    `on_hang` runs in the hub, and must not block.
    """

    def __init__(self, on_hang: Callable[[OSError], object]) -> None:
        self._on_hang = on_hang
        self._ticks = 0

    def __enter__(self) -> HangWatch:
        tick_s = disk.HUNG_S / _TICKS
        self._timer = get_hub().loop.timer(tick_s, tick_s, ref=False)
        self._timer.start(self._tick)
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.stop()
        self._timer.close()

    def note_progress(self) -> None:
        """Start counting again. May be called from any thread."""
        self._ticks = 0

    def _tick(self) -> None:
        self._ticks += 1
        if self._ticks == _TICKS:
            self._on_hang(disk.DiskHungError())
