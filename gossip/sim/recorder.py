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
from gossip.core.events import Event, json_fields
from gossip.core.wire.address import Address
from gossip.log.catalogue import CATALOGUE
from gossip.log.daemon_events import NodeStopped
from gossip.log.logger import render, timestamp
from gossip.sim.clock import EPOCH
from gossip.sim.node import Actor
from gossip.sim.results import Result
from gossip.sim.scenario import Scenario
from gossip.sim.simulation import Progress, run
from gossip.sim.world import World

_KINDS = {kind.event: kind for kind in CATALOGUE.values()}
Write = Callable[[bytes], object]
Row = tuple[str, int, int, str, str, Mapping[str, str]]  # address, state, timestamp, status, name, tags


class Recorder:
    """Writes the lines of all nodes of a world, from now on."""

    def __init__(self, world: World, write: Write) -> None:
        self._world = world
        self._write = write
        self._numbers: Counter[Address] = Counter()
        for actor in world.actors.values():
            self._started(actor)
        world.on_start.append(self._started)
        world.on_stop.append(self._stopped)
        world.observe(self._log)

    def _started(self, actor: Actor) -> None:
        rows, shown = [], actor.node.shown
        for view in shown.members(self._world.instant(actor)):
            address, since, state = view.entry
            rows.append((str(address), state, since, view.status, view.name or "", view.tags))
        status = shown.status()
        self.picture(actor.address, actor.alive, status.strategy, status.trust, rows)

    def _stopped(self, actor: Actor) -> None:
        self._log(actor, NodeStopped(actor.node.shown.status().round, 1), self._world.now)

    def picture(
        self, node: Address, runs: bool, strategy: str | None, trust: str, rows: Sequence[Row]
    ) -> None:
        """Write all that a node knows now; the first row is the node itself."""
        head = {"ts": self._ts(self._world.now), "event": "picture", "node": str(node)}
        picture = {"runs": runs, "strategy": strategy, "trust": trust, "rows": rows}
        self._write(msgspec.json.encode(head | picture) + b"\n")

    def _log(self, actor: Actor, event: Event, at: float) -> None:
        self.log(actor.address, event, at, actor.life)

    def log(self, node: Address, event: Event, at: float, life: int = 1) -> None:
        kind = _KINDS[type(event)]
        self._numbers[node] += 1
        line = {
            "ts": self._ts(at),
            "level": kind.level,
            "event": kind.name,
            "node": str(node),
            "id": f"{node}/{life:x}/{self._numbers[node]}",
        }
        self._write(render(None, kind.level, line | json_fields(event)))

    def _ts(self, at: float) -> str:
        return timestamp(round((EPOCH + at) * 1_000_000) * 1000)


def record_to(path: Path, scenario: Scenario, on_progress: Progress) -> Result:
    """Run a scenario, write its log to a file, and return the result; raise ConfigError if that fails."""
    try:
        with path.open("wb") as file:
            return run(scenario, on_progress, lambda world: Recorder(world, file.write))
    except OSError as error:
        raise ConfigError(f"--record {path}: can't be written ({error.strerror})") from None
