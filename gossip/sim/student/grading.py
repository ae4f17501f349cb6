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
from gossip.core.wire.address import DEFAULT_PORT, Address
from gossip.core.wire.entry import Entry
from gossip.log.logger import format_timestamp
from gossip.sim.clock import EPOCH
from gossip.sim.invariants import GroundTruth, InvariantViolation
from gossip.sim.node import SimNode
from gossip.sim.recorder import Recorder
from gossip.sim.scenario import Scenario
from gossip.sim.simulation import ProgressCallback, run_scenario
from gossip.sim.student.node import (
    STUDENT_ADDRESS,
    PullReport,
    StudentNode,
    StudentProgram,
    record_student_node,
)
from gossip.sim.world import World

DEFAULT_SCENARIO = "own_node"  # unless the user names another


class Remark(NamedTuple):
    round: int
    at: float
    text: str


_REMARKS_MAX, _LACKS_MAX, _PRINTED_MAX = 8, 4, 20
_LINE_MAX = 200  # characters


class Grader:
    """Collects `remarks` while the world goes on, and what the node `lacks` in the end.

    It counts the `lies` that the node believed, and the live members that it `lost`. `learned_s` is after how
    many seconds it knew of each change. `mistake` is why its program ended, `printed` what that printed last,
    and `violation` which check of the simulator itself failed.
    """

    def __init__(self, world: World, guest: StudentNode) -> None:
        self.remarks: list[Remark] = []
        self.printed: deque[Remark] = deque(maxlen=_PRINTED_MAX)
        self.gaps: list[str] = []
        self.mistake: str | None = None
        self.violation: str | None = None
        self.lies = self.lost = 0
        self.learned_s: list[float] = []
        self._world = world
        self._student = guest
        self._truth = GroundTruth(set())
        self._died: dict[Address, int] = {}  # in which round
        self._pending_changes: dict[
            Address, list[tuple[Entry, float]]
        ] = {}  # changes, and when they were made
        self._source: dict[Entry, Address] = {}  # who told the node first
        guest.listeners.append(self._on_pull)
        guest.on_mistake = self._on_mistake
        world.on_announce.append(self._on_announce)
        world.on_aliases.append(self._truth.add_aliases)
        world.on_start.append(lambda actor: self._died.pop(actor.address, None))
        world.on_stop.append(lambda actor: self._died.setdefault(actor.address, self.make_remark("").round))
        world.observe(lambda actor, _, __: self._truth.liars.add(actor.address), ev.AdversarySet)

    @property
    def has_passed(self) -> bool:
        return not (self.remarks or self.gaps or self.violation)

    def make_remark(self, text: str) -> Remark:
        """Return a remark about what happens now. Rounds count from 1."""
        now = self._world.now
        return Remark(1 + int(now / self._student.settings.gossip.interval_s), now, text)

    def finish(self, rounds: int) -> None:
        """Give the node some rounds to learn what it lacks; then note what it still lacks."""
        world, guest = self._world, self._student
        for _ in range(rounds):
            if not guest.alive or not any(self._find_gaps()):
                break
            world.run_until(world.now + guest.settings.gossip.interval_s)
        if guest.alive:
            self.gaps = [*self._find_gaps()]

    def _find_gaps(self) -> Iterator[str]:
        """Yield what the node doesn't know, or still believes, of those who tell the truth."""
        for address, actor in self._world.nodes.items():
            held, state, name = (
                self._student.believed.get(address),
                actor.node.local_record.state,
                _format_address(address),
            )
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

    def _on_mistake(self, mistake: str) -> None:
        self.mistake = mistake
        self.remarks.append(self.make_remark(mistake))

    def _on_announce(self, actor: SimNode) -> None:
        own = actor.node.local_record
        self._truth.add_record(own)
        if self._world.now > 0:
            self._pending_changes.setdefault(own.address, []).append((own.entry, self._world.now))

    def _on_pull(self, heard: PullReport) -> None:
        for entry in heard.table.values():
            self._source.setdefault(entry, heard.peer)
        lies: dict[Address | None, list[Entry]] = {}
        for entry in heard.updates:
            is_own = entry.address == self._student.address
            if entry != self._student.own if is_own else self._truth.is_false(entry):
                lies.setdefault(self._source.get(entry), []).append(entry)
            else:
                self._time_changes(entry)
        for source, entries in lies.items():
            self.lies += len(entries)
            others = len(entries) - 1
            more = f", with {others} more {'lie' if others == 1 else 'lies'}" if others else ""
            self.remarks.append(
                self.make_remark(
                    f"{self._describe_false_entry(entries[0])}; {self._describe_source(source)}{more}"
                )
            )
        actors, liars = self._world.nodes, self._truth.liars
        self.lost += sum(
            each in actors and actors[each].alive and each not in liars for each in heard.removed
        )

    def _time_changes(self, entry: Entry) -> None:
        changes = self._pending_changes.get(entry.address, [])
        self.learned_s += (self._world.now - at for change, at in changes if not change.supersedes(entry))
        self._pending_changes[entry.address] = [
            (change, at) for change, at in changes if change.supersedes(entry)
        ]

    def _describe_false_entry(self, entry: Entry) -> str:
        address, since, state = entry
        name, actor = _format_address(address), self._world.nodes.get(address)
        if address == self._student.address:
            return f"your node believes of itself that it has state {state}; it never said that"
        if actor is None:
            return f"your node believes in {name}; there is no such node"
        when = f" since {since}" if state == actor.node.local_record.state else ""
        return f"your node believes that {name} has state {state}{when}; {name} never said that"

    def _describe_source(self, source: Address | None) -> str:
        if source is None:
            return "nobody else did, either"
        if source in self._truth.liars:
            return f"it came from the liar {_format_address(source)}"
        return f"it came from {_format_address(source)}, which believes it, too"


def _format_address(address: Address) -> str:
    return address.host if address.port == DEFAULT_PORT else str(address)


def grade_program(
    path: Path, scenario: Scenario, on_progress: ProgressCallback, recording: Path | None = None
) -> Grader:
    """Play a program's node in a scenario, and record it if there is a file for it; raise ConfigError."""
    if not os.path.isfile(path):
        raise ConfigError(f"--node {printable(str(path))}: there is no such file")
    judges: list[Grader] = []

    def note_printed(lines: Sequence[str]) -> None:
        judges[0].printed.extend(judges[0].make_remark(printable(line, _LINE_MAX)) for line in lines)

    def attend(world: World) -> None:
        recorder = Recorder(world, file.write) if file else None  # first, so that it misses nothing
        guest = StudentNode(world, program, scenario.settings, Random(f"{scenario.seed} guest"))
        judges.append(Grader(world, guest))
        if recorder:
            record_student_node(world, recorder, guest)

    try:
        with (
            recording.open("wb") if recording else nullcontext() as file,
            closing(StudentProgram(path, scenario.seed, note_printed)) as program,
        ):
            violation = run_scenario(scenario, on_progress, attend).violation
            (judge,) = judges
            try:
                judge.finish(rounds=10 + 3 * scenario.nodes)  # it asks one member in each
            except InvariantViolation as found:
                violation = violation or str(found)
    except OSError as error:
        raise ConfigError(f"--record {recording}: can't be written ({error.strerror})") from None
    judge.violation = violation
    return judge


def format_grade(grader: Grader, scenario: Scenario, *, is_recorded: bool) -> Iterator[str]:
    """Yield the report for the screen, with the times of the film if there is one."""
    remarks, lacks = grader.remarks, grader.gaps
    liars = f"{scenario.liar_count} of them liars ({scenario.attack})"
    yield f"Your node is {STUDENT_ADDRESS.host}, among {scenario.nodes} others, {liars}; seed {scenario.seed}"
    yield ""
    for number, at, text in remarks[:_REMARKS_MAX]:
        time = f" ({format_timestamp(round((EPOCH + at) * 1e9))[11:19]})" if is_recorded else ""
        yield f"round {number}{time}: {text}"
    if len(remarks) > _REMARKS_MAX:
        yield f"... and {len(remarks) - _REMARKS_MAX} times more, the last time in round {remarks[-1].round}"
    for text in lacks[:_LACKS_MAX]:
        yield f"in the end {text}"
    if len(lacks) > _LACKS_MAX:
        yield f"... and {len(lacks) - _LACKS_MAX} more"
    if grader.printed:
        yield "What it printed last:"
        yield from (f"round {number}: {line}" for number, _, line in grader.printed)
    if remarks or lacks or grader.printed:
        yield ""
    if grader.violation is not None:
        yield f"A check of the simulator failed, which isn't your node's fault: {grader.violation}"
    elif grader.mistake:
        yield "Your node failed: its program has a mistake."
    elif grader.lies:
        yield f"Your node failed: it believed {grader.lies} lies."
        yield "Anybody can say anything of others. Believe only what a member says of itself when you ask it."
    elif lacks:
        yield "Your node failed: it believed no lie, but in the end it didn't know how all members are."
    else:
        yield "Your node passed: it believed no lie, and in the end it knew how all honest members are."
    if grader.learned_s:
        yield f"It knew of a change after {mean(grader.learned_s):.1f} s on average."
    if grader.lost:
        yield f"It gave up live members: {grader.lost}."


def grade_to_json(seed: int, grader: Grader) -> dict[str, Any]:
    return {
        "seed": seed,
        "passed": grader.has_passed,
        "lies_believed": grader.lies,
        "lacks": grader.gaps,
        "lost": grader.lost,
        "learned_after_s": mean(grader.learned_s) if grader.learned_s else None,
        "mistake": grader.mistake,
    }
