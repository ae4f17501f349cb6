"""`python gossipd.py sim --node FILE`: a student's node among real ones, with their faults and liars.

The node is three functions in a file, and the simulated network around them. It does what the node of
docs/READING.md does with real sockets. It asks one peer after the other, and gives everybody who calls the
table of what it believes. The student hears what it did wrong.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext
from pathlib import Path
from random import Random
from statistics import mean
from typing import Any, NamedTuple

from gossip.config.loader import ConfigError
from gossip.core import events as ev
from gossip.core.text import printable
from gossip.core.wire.address import PORT, Address
from gossip.core.wire.entry import Entry
from gossip.log.logger import timestamp
from gossip.sim.clock import EPOCH
from gossip.sim.invariants import Truth, Violation
from gossip.sim.node import Actor
from gossip.sim.recorder import Recorder
from gossip.sim.scenario import Scenario
from gossip.sim.simulation import Progress, run
from gossip.sim.student.node import ADDRESS, Guest, Heard, Program, film
from gossip.sim.world import World

SCENARIO = "own_node"  # unless the user names another


class Remark(NamedTuple):
    round: int
    at: float
    text: str


_REMARKS_MAX, _LACKS_MAX, _PRINTED_MAX = 8, 4, 20
_LINE_MAX = 200  # characters


class Judge:
    """Collects `remarks` while the world goes on, and what the node `lacks` in the end.

    It counts the `lies` that the node believed, and the live members that it `lost`. `learned_s` is after how
    many seconds it knew of each change. `mistake` is why its program ended, `printed` what that printed last,
    and `violation` which check of the simulator itself failed.
    """

    def __init__(self, world: World, guest: Guest) -> None:
        self.remarks: list[Remark] = []
        self.printed: deque[Remark] = deque(maxlen=_PRINTED_MAX)
        self.lacks: list[str] = []
        self.mistake: str | None = None
        self.violation: str | None = None
        self.lies = self.lost = 0
        self.learned_s: list[float] = []
        self._world = world
        self._guest = guest
        self._truth = Truth(set())
        self._died: dict[Address, int] = {}  # in which round
        self._unknown: dict[Address, list[tuple[Entry, float]]] = {}  # changes, and when they were made
        self._source: dict[Entry, Address] = {}  # who told the node first
        guest.listeners.append(self._heard)
        guest.on_mistake = self._failed
        world.on_word.append(self._said)
        world.on_aliases.append(self._truth.add_aliases)
        world.on_start.append(lambda actor: self._died.pop(actor.address, None))
        world.on_stop.append(lambda actor: self._died.setdefault(actor.address, self.remark("").round))
        world.observe(lambda actor, _, __: self._truth.liars.add(actor.address), ev.AdversarySet)

    @property
    def has_passed(self) -> bool:
        return not (self.remarks or self.lacks or self.violation)

    def remark(self, text: str) -> Remark:
        """Return a remark about what happens now. Rounds count from 1."""
        now = self._world.now
        return Remark(1 + int(now / self._guest.settings.gossip.interval_s), now, text)

    def finish(self, rounds: int) -> None:
        """Give the node some rounds to learn what it lacks; then note what it still lacks."""
        world, guest = self._world, self._guest
        for _ in range(rounds):
            if not guest.alive or not any(self._lacking()):
                break
            world.run_until(world.now + guest.settings.gossip.interval_s)
        if guest.alive:
            self.lacks = [*self._lacking()]

    def _lacking(self) -> Iterator[str]:
        """Yield what the node doesn't know, or still believes, of those who tell the truth."""
        for address, actor in self._world.actors.items():
            held, state, name = self._guest.believed.get(address), actor.node.own.state, _name(address)
            if address in self._truth.liars:
                continue
            if held is None:
                if actor.alive:
                    yield f"your node doesn't know {name}"
            elif not actor.alive:
                yield f"your node still lists {name}, which died in round {self._died[address]}"
            elif held.state != state:
                yield f"your node believes that {name} has state {held.state}; it has state {state}"

    # What happens.

    def _failed(self, mistake: str) -> None:
        self.mistake = mistake
        self.remarks.append(self.remark(mistake))

    def _said(self, actor: Actor) -> None:
        own = actor.node.own
        self._truth.record(own)
        if self._world.now > 0:
            self._unknown.setdefault(own.address, []).append((own.entry, self._world.now))

    def _heard(self, heard: Heard) -> None:
        for entry in heard.table.values():
            self._source.setdefault(entry, heard.peer)
        lies: dict[Address | None, list[Entry]] = {}
        for entry in heard.news:
            is_own = entry.address == self._guest.address
            if entry != self._guest.own if is_own else self._truth.is_false(entry):
                lies.setdefault(self._source.get(entry), []).append(entry)
            else:
                self._learned(entry)
        for source, entries in lies.items():
            self.lies += len(entries)
            others = len(entries) - 1
            more = f", with {others} more {'lie' if others == 1 else 'lies'}" if others else ""
            self.remarks.append(self.remark(f"{self._belief(entries[0])}; {self._origin(source)}{more}"))
        actors, liars = self._world.actors, self._truth.liars
        self.lost += sum(each in actors and actors[each].alive and each not in liars for each in heard.gone)

    def _learned(self, entry: Entry) -> None:
        changes = self._unknown.get(entry.address, [])
        self.learned_s += (self._world.now - at for change, at in changes if not change.beats(entry))
        self._unknown[entry.address] = [(change, at) for change, at in changes if change.beats(entry)]

    def _belief(self, entry: Entry) -> str:
        address, since, state = entry
        name, actor = _name(address), self._world.actors.get(address)
        if address == self._guest.address:
            return f"your node believes of itself that it has state {state}; it never said that"
        if actor is None:
            return f"your node believes in {name}; there is no such node"
        when = f" since {since}" if state == actor.node.own.state else ""
        return f"your node believes that {name} has state {state}{when}; {name} never said that"

    def _origin(self, source: Address | None) -> str:
        if source is None:
            return "nobody else did, either"
        if source in self._truth.liars:
            return f"it came from the liar {_name(source)}"
        return f"it came from {_name(source)}, which believes it, too"


def _name(address: Address) -> str:
    return address.host if address.port == PORT else str(address)


def play(path: Path, scenario: Scenario, on_progress: Progress, recording: Path | None = None) -> Judge:
    """Play a program's node in a scenario, and record it if there is a file for it; raise ConfigError."""
    if not os.path.isfile(path):
        raise ConfigError(f"--node {printable(str(path))}: there is no such file")
    judges: list[Judge] = []

    def note_printed(lines: Sequence[str]) -> None:
        judges[0].printed.extend(judges[0].remark(printable(line, _LINE_MAX)) for line in lines)

    def attend(world: World) -> None:
        recorder = Recorder(world, file.write) if file else None  # first, so that it misses nothing
        guest = Guest(world, program, scenario.settings, Random(f"{scenario.seed} guest"))
        judges.append(Judge(world, guest))
        if recorder:
            film(world, recorder, guest)

    try:
        with (
            recording.open("wb") if recording else nullcontext() as file,
            closing(Program(path, scenario.seed, note_printed)) as program,
        ):
            violation = run(scenario, on_progress, attend).violation
            (judge,) = judges
            try:
                judge.finish(rounds=10 + 3 * scenario.nodes)  # it asks one member in each
            except Violation as found:
                violation = violation or str(found)
    except OSError as error:
        raise ConfigError(f"--record {recording}: can't be written ({error.strerror})") from None
    judge.violation = violation
    return judge


def as_lines(judge: Judge, scenario: Scenario, *, is_filmed: bool) -> Iterator[str]:
    """Yield the report for the screen, with the times of the film if there is one."""
    remarks, lacks = judge.remarks, judge.lacks
    liars = f"{scenario.liars_count} of them liars ({scenario.attack})"
    yield f"Your node is {ADDRESS.host}, among {scenario.nodes} others, {liars}; seed {scenario.seed}"
    yield ""
    for number, at, text in remarks[:_REMARKS_MAX]:
        time = f" ({timestamp(round((EPOCH + at) * 1e9))[11:19]})" if is_filmed else ""
        yield f"round {number}{time}: {text}"
    if len(remarks) > _REMARKS_MAX:
        yield f"... and {len(remarks) - _REMARKS_MAX} times more, the last time in round {remarks[-1].round}"
    for text in lacks[:_LACKS_MAX]:
        yield f"in the end {text}"
    if len(lacks) > _LACKS_MAX:
        yield f"... and {len(lacks) - _LACKS_MAX} more"
    if judge.printed:
        yield "What it printed last:"
        yield from (f"round {number}: {line}" for number, _, line in judge.printed)
    if remarks or lacks or judge.printed:
        yield ""
    if judge.violation is not None:
        yield f"A check of the simulator failed, which isn't your node's fault: {judge.violation}"
    elif judge.mistake:
        yield "Your node failed: its program has a mistake."
    elif judge.lies:
        yield f"Your node failed: it believed {judge.lies} lies."
        yield "Anybody can say anything of others. Believe only what a member says of itself when you ask it."
    elif lacks:
        yield "Your node failed: it believed no lie, but in the end it didn't know how all members are."
    else:
        yield "Your node passed: it believed no lie, and in the end it knew how all honest members are."
    if judge.learned_s:
        yield f"It knew of a change after {mean(judge.learned_s):.1f} s on average."
    if judge.lost:
        yield f"It gave up live members: {judge.lost}."


def as_json(seed: int, judge: Judge) -> dict[str, Any]:
    return {
        "seed": seed,
        "passed": judge.has_passed,
        "lies_believed": judge.lies,
        "lacks": judge.lacks,
        "lost": judge.lost,
        "learned_after_s": mean(judge.learned_s) if judge.learned_s else None,
        "mistake": judge.mistake,
    }
