"""Follow the logs of running nodes, to learn which status each node assigns to the others."""

import time
from collections import Counter
from collections.abc import Collection, Iterator
from itertools import permutations
from math import inf
from pathlib import Path

from tests.support.hosts.systems import MembershipSystem
from tools.observations import Observation


class ObservationLog:
    """All observations so far. Each query first reads what is new in the logs."""

    def __init__(self, system: MembershipSystem) -> None:
        self._system = system
        self._logs: dict[Path, tuple[str, int]] = {}  # the observer, and the offset read so far
        self._observations: list[Observation] = []
        self._latest: dict[tuple[str, str], Observation] = {}

    def follow(self, observer: str, log: Path) -> None:
        """Follow the log of a node that has just started and knows no members."""
        for pair in [pair for pair in self._latest if pair[0] == observer]:
            del self._latest[pair]
        self._logs[log] = observer, 0

    def read(self) -> None:
        """Parse the complete lines that were added to the logs."""
        for path, (observer, at) in self._logs.items():
            with path.open("rb") as log:
                log.seek(at)
                lines = log.read().rpartition(b"\n")[0]  # the last one may be unfinished
            if lines:
                self._logs[path] = observer, at + len(lines) + 1
                for observation in self._system.parse_log(observer, lines.split(b"\n"), time.time()):
                    if observation.status is None:
                        continue
                    self._observations.append(observation)
                    pair = observer, observation.member
                    if observation.status != "suspect" or self._latest_status(*pair) in (
                        "alive",
                        "suspect",
                    ):  # Serf also suspects the dead
                        self._latest[pair] = observation

    def find(
        self,
        status: str = "",
        members: Collection[str] = (),
        observers: Collection[str] = (),
        since: float = 0.0,
    ) -> list[Observation]:
        """Return the matching observations, in each log's order. An empty filter matches all."""
        self.read()
        return [
            observation
            for observation in self._observations
            if observation.at >= since
            and status in ("", observation.status)
            and (not members or observation.member in members)
            and (not observers or observation.observer in observers)
        ]

    def count(self, status: str, since: float = 0.0) -> int:
        """Count the observations of a status, including repeats that the logs only count."""
        return sum(observation.times for observation in self.find(status, since=since))

    def get_status(self, observer: str, member: str) -> str:
        """Return the status that `observer` currently assigns to `member`."""
        self.read()
        return self._latest_status(observer, member)

    def _latest_status(self, observer: str, member: str) -> str:
        observation = self._latest.get((observer, member))
        return "unknown" if observation is None else observation.status

    def describe_disagreements(self, living: Collection[str]) -> Iterator[str]:
        """Yield a line for each of these nodes that does not see another as alive."""
        self.read()
        for observer, member in permutations(living, 2):
            observation = self._latest.get((observer, member))
            if observation is None or observation.status != "alive":
                yield f"{observer} lists {member} as {observation.status if observation else 'unknown'}"

    def is_complete(self, living: Collection[str]) -> bool:
        """Return whether these nodes all list each other. Suspects count: Serf logs no end of a suspicion."""
        self.read()
        return all(self._latest_status(*pair) in ("alive", "suspect") for pair in permutations(living, 2))

    def converged_at(self, living: Collection[str]) -> float:
        """Return since when all these nodes see each other as alive, or infinity."""
        if any(self.describe_disagreements(living)):
            return inf
        return max(self._latest[pair].at for pair in permutations(living, 2))

    def format_summary(self) -> str:
        """Summarise the latest observations, for the message of a failed test."""
        self.read()
        counted = Counter(
            (observation.observer, observation.status, observation.member)
            for observation in self._observations[-200:]
        )
        return "\n".join(f"{one} logged {other} as {what}, {n}x" for (one, what, other), n in counted.items())
