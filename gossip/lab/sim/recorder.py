"""Record a run in the log format of real nodes, at all levels and in virtual time, for `gossipd.py replay`.

To make the recording self-contained, each node's log begins with a `picture` line that holds its whole table
(see `gossip/features/web/static/state.js`). A `node_stopped` line marks a killed node.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from gossip.common.config.loader import ConfigError
from gossip.common.util.paths import open_private
from gossip.core.events import Event, to_json_fields
from gossip.core.wire.address import Address
from gossip.lab.sim.clock import EPOCH
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.world import SimulatedWorld
from gossip.server.log.daemon_events import NodeStopped
from gossip.server.log.logger import encode_line, format_timestamp

type LineWriter = Callable[[bytes], object]
# Address, state, timestamp, status, name, tags.
type PictureRow = tuple[str, int, int, str, str, Mapping[str, str]]


class Recorder:
    """Passes the log lines of all of a world's nodes to `write`, from its construction onwards."""

    def __init__(self, world: SimulatedWorld, write: LineWriter) -> None:
        self._world = world
        self._write = write
        self._line_counts: Counter[Address] = Counter()
        for sim_node in world.nodes.values():
            self._on_start(sim_node)
        world.on_start.append(self._on_start)
        world.on_stop.append(self._on_stop)
        world.observe(self._on_event)

    def _on_start(self, sim_node: SimNode) -> None:
        """Write a `picture` line with the node's current table."""
        rows = []
        views = sim_node.node.views
        for view in views.members(self._world.read_clock(sim_node)):
            address, since, state = view.entry
            rows.append((str(address), state, since, view.status, view.name or "", view.tags))
        status = views.status()
        self.write_picture(sim_node.address, sim_node.alive, status.strategy, status.trust, rows)

    def _on_stop(self, sim_node: SimNode) -> None:
        """Write the `node_stopped` line of a killed node."""
        self._on_event(sim_node, NodeStopped(sim_node.node.views.status().round, 1), self._world.now)

    def write_picture(
        self, node: Address, runs: bool, strategy: str | None, trust: str, rows: Sequence[PictureRow]
    ) -> None:
        """Write a `picture` line: a node's whole table, with the node itself as the first row."""
        head = {"ts": format_virtual_time(self._world.now), "event": "picture", "node": str(node)}
        picture = {"runs": runs, "strategy": strategy, "trust": trust, "rows": rows}
        self._write(msgspec.json.encode(head | picture) + b"\n")

    def _on_event(self, sim_node: SimNode, event: Event, at: float) -> None:
        self.write_event(sim_node.address, event, at, sim_node.generation)

    def write_event(self, node: Address, event: Event, at: float, generation: int = 1) -> None:
        """Write the log line of an event at the virtual time `at`. `generation` goes into its id."""
        self._line_counts[node] += 1
        line = {
            "ts": format_virtual_time(at),
            "level": event.level,
            "event": event.log_name,
            "node": str(node),
            "id": f"{node}/{generation:x}/{self._line_counts[node]}",
        }
        self._write(encode_line(line | to_json_fields(event)))


def format_virtual_time(at: float) -> str:
    """Format a virtual time as a log timestamp."""
    return format_timestamp(round((EPOCH + at) * 1_000_000) * 1000)


@contextmanager
def open_recording(path: Path | None) -> Iterator[Callable[[SimulatedWorld], Recorder | None]]:
    """Yield a function that records a world to `path`, if any. Raise ConfigError if it cannot be written."""
    if path is None:
        yield lambda _: None
        return
    try:
        with open(path, "wb", opener=open_private) as file:
            yield lambda world: Recorder(world, file.write)
    except OSError as error:
        raise ConfigError(f"--record {path}: can't be written ({error.strerror})") from None
