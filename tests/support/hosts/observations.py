"""Reads from the logs of running nodes what each says of the others, while a test goes on."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from itertools import permutations
from math import inf
from pathlib import Path

from tests.support.hosts.systems import Fact, System


class Record:
    """The facts so far. Each method reads first what is new in the logs."""

    def __init__(self, system: System) -> None:
        self._system = system
        self._logs: dict[Path, tuple[str, int]] = {}  # whose it is, and how far it was read
        self._facts: list[Fact] = []
        self._now: dict[tuple[str, str], Fact] = {}

    def follow(self, observer: str, log: Path) -> None:
        """Read the log of a node that has just started and knows nobody."""
        for pair in [pair for pair in self._now if pair[0] == observer]:
            del self._now[pair]
        self._logs[log] = observer, 0

    def read(self) -> None:
        """Read what is new."""
        for path, (observer, at) in self._logs.items():
            with path.open("rb") as log:
                log.seek(at)
                lines = log.read().rpartition(b"\n")[0]  # the last one may be unfinished
            if lines:
                self._logs[path] = observer, at + len(lines) + 1
                for fact in self._system.facts(observer, lines.split(b"\n")):
                    self._facts.append(fact)
                    pair = observer, fact.member
                    if fact.says != "suspect" or self._last(*pair) in (
                        "alive",
                        "suspect",
                    ):  # Serf also suspects the dead
                        self._now[pair] = fact

    def facts(
        self, says: str = "", of: Collection[str] = (), by: Collection[str] = (), since: float = 0.0
    ) -> list[Fact]:
        """Return the facts of one kind, in the order of each log; nobody named means all."""
        self.read()
        return [
            fact
            for fact in self._facts
            if fact.at >= since
            and says in ("", fact.says)
            and (not of or fact.member in of)
            and (not by or fact.observer in by)
        ]

    def count(self, says: str, since: float = 0.0) -> int:
        """Return how often nodes said this, with the repeats that their logs only count."""
        return sum(fact.times for fact in self.facts(says, since=since))

    def says(self, observer: str, member: str) -> str:
        """Return what a node says of another one now."""
        self.read()
        return self._last(observer, member)

    def _last(self, observer: str, member: str) -> str:
        fact = self._now.get((observer, member))
        return "unknown" if fact is None else fact.says

    def wrong(self, living: Collection[str]) -> Iterator[str]:
        """Tell who of the living doesn't say of whom of them that it is alive, and what it says."""
        self.read()
        for observer, member in permutations(living, 2):
            fact = self._now.get((observer, member))
            if fact is None or fact.says != "alive":
                yield f"{observer} says {fact.says if fact else 'unknown'} of {member}"

    def right_since(self, living: Collection[str]) -> float:
        """Return since when all of these say of each other that they are alive; infinity if they don't."""
        if any(self.wrong(living)):
            return inf
        return max(self._now[pair].at for pair in permutations(living, 2))

    def told(self) -> str:
        """Return the record as text, for a test that failed."""
        self.read()
        counted = Counter((fact.observer, fact.says, fact.member) for fact in self._facts[-200:])
        return "\n".join(f"{one} said {what} of {other}, {n}x" for (one, what, other), n in counted.items())
