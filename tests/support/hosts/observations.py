"""Reads from the logs of running nodes what each says of the others, while a test goes on."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from itertools import permutations
from math import inf
from pathlib import Path

from tests.support.hosts.systems import MembershipSystem, Observation


class ObservationLog:
    """The facts so far. Each method reads first what is new in the logs."""

    def __init__(self, system: MembershipSystem) -> None:
        self._system = system
        self._logs: dict[Path, tuple[str, int]] = {}  # whose it is, and how far it was read
        self._observations: list[Observation] = []
        self._latest: dict[tuple[str, str], Observation] = {}

    def follow(self, observer: str, log: Path) -> None:
        """Read the log of a node that has just started and knows nobody."""
        for pair in [pair for pair in self._latest if pair[0] == observer]:
            del self._latest[pair]
        self._logs[log] = observer, 0

    def read(self) -> None:
        """Read what is new."""
        for path, (observer, at) in self._logs.items():
            with path.open("rb") as log:
                log.seek(at)
                lines = log.read().rpartition(b"\n")[0]  # the last one may be unfinished
            if lines:
                self._logs[path] = observer, at + len(lines) + 1
                for fact in self._system.parse_log(observer, lines.split(b"\n")):
                    self._observations.append(fact)
                    pair = observer, fact.member
                    if fact.status != "suspect" or self._latest_status(*pair) in (
                        "alive",
                        "suspect",
                    ):  # Serf also suspects the dead
                        self._latest[pair] = fact

    def find(
        self,
        status: str = "",
        members: Collection[str] = (),
        observers: Collection[str] = (),
        since: float = 0.0,
    ) -> list[Observation]:
        """Return the facts of one kind, in the order of each log; nobody named means all."""
        self.read()
        return [
            fact
            for fact in self._observations
            if fact.at >= since
            and status in ("", fact.status)
            and (not members or fact.member in members)
            and (not observers or fact.observer in observers)
        ]

    def count(self, status: str, since: float = 0.0) -> int:
        """Return how often nodes said this, with the repeats that their logs only count."""
        return sum(fact.times for fact in self.find(status, since=since))

    def get_status(self, observer: str, member: str) -> str:
        """Return what a node says of another one now."""
        self.read()
        return self._latest_status(observer, member)

    def _latest_status(self, observer: str, member: str) -> str:
        fact = self._latest.get((observer, member))
        return "unknown" if fact is None else fact.status

    def describe_disagreements(self, living: Collection[str]) -> Iterator[str]:
        """Tell who of the living doesn't say of whom of them that it is alive, and what it says."""
        self.read()
        for observer, member in permutations(living, 2):
            fact = self._latest.get((observer, member))
            if fact is None or fact.status != "alive":
                yield f"{observer} says {fact.status if fact else 'unknown'} of {member}"

    def converged_at(self, living: Collection[str]) -> float:
        """Return since when all of these say of each other that they are alive; infinity if they don't."""
        if any(self.describe_disagreements(living)):
            return inf
        return max(self._latest[pair].at for pair in permutations(living, 2))

    def format_summary(self) -> str:
        """Return the record as text, for a test that failed."""
        self.read()
        counted = Counter((fact.observer, fact.status, fact.member) for fact in self._observations[-200:])
        return "\n".join(f"{one} said {what} of {other}, {n}x" for (one, what, other), n in counted.items())
