"""Records a run as the log of its nodes: the lines that real nodes write, of every level, in virtual time.

`gossipd.py replay` shows such a file. So that it is complete, each node begins with a `picture`: all that it
knows when it starts (`gossip/web/static/state.js` explains it). A `node_stopped` tells that it was killed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from gossip.config.loader import ConfigError
from gossip.core.events import Event, to_json_fields
from gossip.core.wire.address import Address
from gossip.log.catalogue import CATALOGUE
from gossip.log.daemon_events import NodeStopped
from gossip.log.logger import format_timestamp, render
from gossip.sim.clock import EPOCH
from gossip.sim.node import SimNode
from gossip.sim.results import RunResult
from gossip.sim.scenario import Scenario
from gossip.sim.simulation import ProgressCallback, run_scenario
from gossip.sim.world import World

_KINDS = {kind.event: kind for kind in CATALOGUE.values()}
LineWriter = Callable[[bytes], object]
PictureRow = tuple[
    str, int, int, str, str, Mapping[str, str]
]  # address, state, timestamp, status, name, tags


class Recorder:
    """Writes the lines of all nodes of a world, from now on."""

    def __init__(self, world: World, write: LineWriter) -> None:
        self._world = world
        self._write = write
        self._line_counts: Counter[Address] = Counter()
        for actor in world.nodes.values():
            self._on_start(actor)
        world.on_start.append(self._on_start)
        world.on_stop.append(self._on_stop)
        world.observe(self._on_event)

    def _on_start(self, actor: SimNode) -> None:
        rows, shown = [], actor.node.views
        for view in shown.members(self._world.read_clock(actor)):
            address, since, state = view.entry
            rows.append((str(address), state, since, view.status, view.name or "", view.tags))
        status = shown.status()
        self.write_picture(actor.address, actor.alive, status.strategy, status.trust, rows)

    def _on_stop(self, actor: SimNode) -> None:
        self._on_event(actor, NodeStopped(actor.node.views.status().round, 1), self._world.now)

    def write_picture(
        self, node: Address, runs: bool, strategy: str | None, trust: str, rows: Sequence[PictureRow]
    ) -> None:
        """Write all that a node knows now; the first row is the node itself."""
        head = {"ts": self._format_timestamp(self._world.now), "event": "picture", "node": str(node)}
        picture = {"runs": runs, "strategy": strategy, "trust": trust, "rows": rows}
        self._write(msgspec.json.encode(head | picture) + b"\n")

    def _on_event(self, actor: SimNode, event: Event, at: float) -> None:
        self.write_event(actor.address, event, at, actor.generation)

    def write_event(self, node: Address, event: Event, at: float, life: int = 1) -> None:
        kind = _KINDS[type(event)]
        self._line_counts[node] += 1
        line = {
            "ts": self._format_timestamp(at),
            "level": kind.level,
            "event": kind.name,
            "node": str(node),
            "id": f"{node}/{life:x}/{self._line_counts[node]}",
        }
        self._write(render(None, kind.level, line | to_json_fields(event)))

    def _format_timestamp(self, at: float) -> str:
        return format_timestamp(round((EPOCH + at) * 1_000_000) * 1000)


def record_scenario(path: Path, scenario: Scenario, on_progress: ProgressCallback) -> RunResult:
    """Run a scenario, write its log to a file, and return the result; raise ConfigError if that fails."""
    try:
        with path.open("wb") as file:
            return run_scenario(scenario, on_progress, lambda world: Recorder(world, file.write))
    except OSError as error:
        raise ConfigError(f"--record {path}: can't be written ({error.strerror})") from None
