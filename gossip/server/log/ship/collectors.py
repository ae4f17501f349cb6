"""The remote sinks of a process: their common spool, and one shipper for each.

A sink whose URL and options stay the same keeps its shipper across a reload. For any other, a reload does
what a restart would do: the old shipper stops, and a new one continues at the saved position. A removed
sink still counts as a reader of the spool, so a sink that was removed by mistake finds its backlog again.
"""

import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import gevent

from gossip.common.config.loader import advertised_address
from gossip.common.config.sinks import Sink, sink_display_name
from gossip.core.settings import Settings
from gossip.server.log.ship.shipper import Deadlines, Shipper
from gossip.server.log.ship.spool import Spool, SpoolPosition, adopt_former_spools, remove_stale_offsets
from gossip.server.log.ship.stream_shipper import create_shipper
from gossip.server.log.writer import LogWriter

_LINGER_S: Final = 0.02  # batches writes to the spool; `kill -9` loses at most this much of the log


class _RemovedSink(NamedTuple):
    """What remains of a stopped Shipper. The Shipper itself may hold a whole batch, and its former spool."""

    sink: Sink
    saved_position: SpoolPosition


class Collectors:
    """An open spool, the `writer` that fills it, and the `shippers` that read it."""

    def __init__(
        self, directory: Path, settings: Settings, sinks: Sequence[Sink], lock_wait_s: float
    ) -> None:
        """Open the spool for `sinks`, without any shipper yet. Raises LogOpenError."""
        log = self._settings = settings.log
        if not log.spool_dir:
            adopt_former_spools(directory, advertised_address(settings), log.spool_max_bytes, sinks)
        self.spool = Spool(directory, log.spool_max_bytes, lock_wait_s)
        self.spool.readers = self._list_positions
        self.shippers: Sequence[Shipper] = ()  # in use
        self._prepared: list[Shipper] = []
        # Replaced, never mutated: the writer's thread reads it.
        self._readers: Sequence[Shipper | _RemovedSink] = ()
        self.writer = LogWriter(
            self.spool,
            log.buffer_max_events,
            linger_s=_LINGER_S,
            on_written=self._wake_shippers,
            name=f"file:{directory}",
            is_on_disk=True,
        )

    def keep_backlogs(self, closed: Collectors) -> None:
        """Keep the backlogs of the sinks that an earlier instance had in the same directory."""
        if closed.spool.directory == self.spool.directory:
            self._readers = closed._readers

    def forget_former_sinks(self) -> None:
        """Remove the offset files of all sinks that are not in use."""
        remove_stale_offsets(self.spool.directory, [each.sink.key for each in self.shippers])

    def prepare(self, sinks: Sequence[Sink]) -> None:
        """Create a shipper for each URL that has none. The spool then keeps its backlog until `settle`."""
        for sink in sinks:
            existing = [*self.shippers, *self._prepared]
            if all(each.sink.name != sink.name for each in existing):
                name = sink_display_name(sink, [each.view().name for each in existing if each.sink in sinks])
                shipper = create_shipper(
                    name, sink, self.spool, self._find_start(sink, sinks), self._settings
                )
                self._prepared.append(shipper)
                self._readers = [*self._readers, shipper]

    def _find_start(self, sink: Sink, sinks: Sequence[Sink]) -> SpoolPosition:
        """Return where one of the `sinks` begins if it has no offset file: usually at the oldest event.

        But after a typo in a URL was corrected weeks ago, the spool still has those weeks. The next change of
        that URL must not send them again, so it gets only the backlog of the sinks in use.
        """
        stopped = [each for each in self._readers if each not in (*self.shippers, *self._prepared)]
        for former in stopped:
            if former.sink.name == sink.name:
                return former.saved_position
        is_replacement = any(each.sink not in sinks for each in self.shippers)
        if stopped and is_replacement:
            return min(each.saved_position for each in self.shippers)
        return self.spool.segment_starts[0]

    def settle(self, sinks: Sequence[Sink], timeout_s: float) -> list[str]:
        """Make `shippers` match `sinks`, and return the display names of those that were stopped.

        A shipper whose collector works gets `timeout_s` to catch up first. New ones are not started.
        """
        unused = [each for each in self._prepared if each.sink not in sinks]  # the reload was refused
        removed = [each for each in self.shippers if each.sink not in sinks]
        if working := [each for each in removed if not each.is_retrying]:
            deadline = time.monotonic() + timeout_s
            self.writer.wait_until_written(timeout_s)
            for shipper in working:
                shipper.finish(Deadlines(deadline, deadline, deadline))
            _wait_until_finished(working)
        for shipper in (*unused, *removed):
            shipper.close()
        self.shippers = [each for each in self.shippers if each not in removed]
        self._prepared = [each for each in self._prepared if each not in unused]
        self.prepare(sinks)  # those whose options have changed
        self.shippers = [*self.shippers, *self._prepared]
        self._prepared = []
        latest = {each.sink.name: each for each in self._readers if each not in unused}
        stopped = [each for each in latest.values() if each not in self.shippers]
        self._readers = [*self.shippers, *(_RemovedSink(each.sink, each.saved_position) for each in stopped)]
        return [each.view().name for each in removed]

    def close(self, deadline: float, confirm_s: float = 0.0, ship_by: float | None = None) -> None:
        """Ship the backlog, then stop and unlock the spool. Close `writer` first. Times are monotonic.

        Sinks have until `deadline`, and `confirm_s` more for a TCP confirmation. Sinks with acknowledgements
        may make progress until `ship_by`.
        """
        acknowledged = [each for each in self.shippers if each.sink.is_acknowledged]
        others = [each for each in self.shippers if not each.sink.is_acknowledged]
        for shipper in acknowledged:
            shipper.finish(Deadlines(deadline, ship_by or deadline, deadline))
        for shipper in others:
            shipper.finish(Deadlines(deadline, deadline, deadline + confirm_s))
        # The others close first. What they sent while the stop is prolonged could be lost or repeated.
        for group in (others, acknowledged):
            _wait_until_finished(group)
            for shipper in group:
                shipper.close()
        for shipper in self._prepared:
            shipper.close()
        self.spool.release()

    def _list_positions(self) -> Sequence[SpoolPosition]:
        """Return the readers' positions. Without a reader, as after a refused reload, everything stays."""
        return [each.saved_position for each in self._readers] or self.spool.segment_starts[:1]

    def _wake_shippers(self) -> None:
        for shipper in self.shippers:
            shipper.on_spool_grown()


def _wait_until_finished(shippers: Collection[Shipper]) -> None:
    gevent.joinall([gevent.spawn(each.wait_until_finished) for each in shippers])
