"""`gossipd.py sim --node FILE`: run a student's node among real nodes, faults and liars, and grade it.

The node passes if it never accepts a false entry, and if in the end its table has the current state of every
live honest member and lists no dead one. The report explains each mistake.
"""

import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import mean
from typing import Any, NamedTuple

from gossip.common.config.loader import ConfigError
from gossip.core import events as ev
from gossip.core.text import printable
from gossip.core.wire.address import DEFAULT_PORT, Address
from gossip.core.wire.entry import Entry
from gossip.lab.sim.invariants import GroundTruth, InvariantViolation
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.recorder import format_virtual_time, open_recording
from gossip.lab.sim.scenario import Scenario
from gossip.lab.sim.simulation import ProgressCallback, run_scenario
from gossip.lab.sim.student.node import (
    STUDENT_ADDRESS,
    PullReport,
    StudentNode,
    StudentProgram,
    record_student_node,
)
from gossip.lab.sim.world import SimulatedWorld

DEFAULT_SCENARIO = "own_node"  # unless the user names another


class Remark(NamedTuple):
    """A line of feedback, with the round and the virtual time that it refers to."""

    round: int
    at: float
    text: str


_REMARKS_MAX = 8
_GAPS_MAX = 4
_PRINTED_MAX = 20
_LINE_MAX = 200  # characters


class Grader:
    """Compares the table of a student's node with the ground truth.

    Attributes:
        remarks: The mistakes during the run.
        printed: The last lines that the program printed.
        gaps: What was still wrong with the table at the end.
        mistake: The error that ended the program, if any.
        violation: The simulator's own invariant that failed, if any.
        lies: How many false entries the node accepted.
        lost: How often the node removed a live honest member.
        learned_s: How many seconds the node took to learn of each change.
    """

    def __init__(self, world: SimulatedWorld, student: StudentNode) -> None:
        self.remarks: list[Remark] = []
        self.printed: deque[Remark] = deque(maxlen=_PRINTED_MAX)
        self.gaps: list[str] = []
        self.mistake: str | None = None
        self.violation: str | None = None
        self.lies = self.lost = 0
        self.learned_s: list[float] = []
        self._world = world
        self._student = student
        self._truth = GroundTruth(set())
        self._died: dict[Address, int] = {}  # in which round
        self._pending_changes: dict[
            Address, list[tuple[Entry, float]]
        ] = {}  # changes, and when they were made
        self._source: dict[Entry, Address] = {}  # the peer that first supplied each entry
        student.listeners.append(self._on_pull)
        student.on_mistake = self._on_mistake
        world.on_announce.append(self._on_announce)
        world.on_aliases.append(self._truth.add_aliases)
        world.on_start.append(lambda sim_node: self._died.pop(sim_node.address, None))
        world.on_stop.append(
            lambda sim_node: self._died.setdefault(sim_node.address, self.make_remark("").round)
        )
        world.observe(lambda sim_node, _, __: self._truth.liars.add(sim_node.address), ev.AdversarySet)

    @property
    def has_passed(self) -> bool:
        """Whether the run had no mistake, gap or violation."""
        return not (self.remarks or self.gaps or self.violation)

    def make_remark(self, text: str) -> Remark:
        """Return a remark stamped with the current time and round. Rounds count from 1."""
        now = self._world.now
        return Remark(1 + int(now / self._student.settings.gossip.interval_s), now, text)

    def finish(self, rounds: int) -> None:
        """Give the node up to `rounds` more rounds to catch up, then record the remaining `gaps`."""
        world = self._world
        student = self._student
        for _ in range(rounds):
            if not student.alive or not any(self._find_gaps()):
                break
            world.run_until(world.now + student.settings.gossip.interval_s)
        if student.alive:
            self.gaps = [*self._find_gaps()]

    def _find_gaps(self) -> Iterator[str]:
        """Yield a message for each honest node that is missing, outdated, or listed though dead."""
        for address, sim_node in self._world.nodes.items():
            entry = self._student.believed.get(address)
            state = sim_node.node.local_record.state
            name = _format_address(address)
            if address in self._truth.liars:
                continue
            if entry is None:
                if sim_node.alive:
                    yield f"your node doesn't know {name}"
            elif not sim_node.alive:
                yield f"your node still lists {name}, which died in round {self._died[address]}"
            elif entry.state != state:
                yield f"your node believes that {name} has state {entry.state}; it has state {state}"

    # Callbacks.

    def _on_mistake(self, mistake: str) -> None:
        """Record the error that ended the program."""
        self.mistake = mistake
        self.remarks.append(self.make_remark(mistake))

    def _on_announce(self, sim_node: SimNode) -> None:
        """Add a node's new record to the ground truth, and start timing its arrival."""
        own = sim_node.node.local_record
        self._truth.add_record(own)
        if self._world.now > 0:
            self._pending_changes.setdefault(own.address, []).append((own.entry, self._world.now))

    def _on_pull(self, report: PullReport) -> None:
        """Grade the changes after a pull: remark on false entries, time true ones, count removals."""
        for entry in report.table.values():
            self._source.setdefault(entry, report.peer)
        lies: dict[Address | None, list[Entry]] = {}
        for entry in report.updates:
            is_own = entry.address == self._student.address
            if entry != self._student.own if is_own else self._truth.is_false(entry):
                lies.setdefault(self._source.get(entry), []).append(entry)
            else:
                self._time_changes(entry)
        for source, entries in lies.items():
            self.lies += len(entries)
            others = len(entries) - 1
            more = f", with {others} more {'lie' if others == 1 else 'lies'}" if others else ""
            text = f"{self._describe_false_entry(entries[0])}; {self._describe_source(source)}{more}"
            self.remarks.append(self.make_remark(text))
        nodes = self._world.nodes
        liars = self._truth.liars
        self.lost += sum(each in nodes and nodes[each].alive and each not in liars for each in report.removed)

    def _time_changes(self, entry: Entry) -> None:
        """Record the latency of each pending change that `entry` includes or supersedes."""
        changes = self._pending_changes.get(entry.address, [])
        self.learned_s += (self._world.now - at for change, at in changes if not change.supersedes(entry))
        self._pending_changes[entry.address] = [
            (change, at) for change, at in changes if change.supersedes(entry)
        ]

    def _describe_false_entry(self, entry: Entry) -> str:
        """Explain to the student why an accepted entry is false."""
        address, since, state = entry
        name = _format_address(address)
        sim_node = self._world.nodes.get(address)
        if address == self._student.address:
            return f"your node lists itself with state {state}, which it never announced"
        if sim_node is None:
            return f"your node lists {name}, which does not exist"
        when = f" since {since}" if state == sim_node.node.local_record.state else ""
        return f"your node believes that {name} has state {state}{when}; {name} never said that"

    def _describe_source(self, source: Address | None) -> str:
        """Tell the student which peer supplied a false entry; None means that no peer did."""
        if source is None:
            return "nobody else did, either"
        if source in self._truth.liars:
            return f"it came from the liar {_format_address(source)}"
        return f"it came from {_format_address(source)}, which believes it, too"


def _format_address(address: Address) -> str:
    """Format an address, omitting the default port."""
    return address.host if address.port == DEFAULT_PORT else str(address)


def grade_program(
    path: Path, scenario: Scenario, on_progress: ProgressCallback, recording: Path | None = None
) -> Grader:
    """Run the program at `path` in a scenario, and return the grader with the results.

    If `recording` is given, the run's log is written there. Raise ConfigError if the program does not exist
    or the recording cannot be written.
    """
    if not os.path.isfile(path):
        raise ConfigError(f"--node {printable(str(path))}: there is no such file")
    graders: list[Grader] = []

    def note_printed(lines: Sequence[str]) -> None:
        graders[0].printed.extend(graders[0].make_remark(printable(line, _LINE_MAX)) for line in lines)

    def on_setup(world: SimulatedWorld) -> None:
        recorder = record(world)  # first, so that it misses nothing
        student = StudentNode(world, program, scenario.settings, Random(f"{scenario.seed} guest"))
        graders.append(Grader(world, student))
        if recorder:
            record_student_node(world, recorder, student)

    with (
        open_recording(recording or None) as record,
        closing(StudentProgram(path, scenario.seed, note_printed)) as program,
    ):
        violation = run_scenario(scenario, on_progress, on_setup).violation
        (grader,) = graders
        try:
            grader.finish(rounds=10 + 3 * scenario.nodes)  # the node pulls from one member per round
        except InvariantViolation as found:
            violation = violation or str(found)
    grader.violation = violation
    return grader


def format_grade(grader: Grader, scenario: Scenario, *, is_recorded: bool) -> Iterator[str]:
    """Yield the report for the student. If `is_recorded`, remarks include their time in the recording."""
    remarks = grader.remarks
    gaps = grader.gaps
    liars = f"{scenario.liar_count} of them liars ({scenario.attack})"
    yield f"Your node is {STUDENT_ADDRESS.host}, among {scenario.nodes} others, {liars}; seed {scenario.seed}"
    yield ""
    for number, at, text in remarks[:_REMARKS_MAX]:
        time = f" ({format_virtual_time(at)[11:19]})" if is_recorded else ""
        yield f"round {number}{time}: {text}"
    if len(remarks) > _REMARKS_MAX:
        yield f"... and {len(remarks) - _REMARKS_MAX} times more, the last time in round {remarks[-1].round}"
    for text in gaps[:_GAPS_MAX]:
        yield f"in the end {text}"
    if len(gaps) > _GAPS_MAX:
        yield f"... and {len(gaps) - _GAPS_MAX} more"
    if grader.printed:
        yield "What it printed last:"
        yield from (f"round {number}: {line}" for number, _, line in grader.printed)
    if remarks or gaps or grader.printed:
        yield ""
    if grader.violation is not None:
        yield f"A check of the simulator failed, which isn't your node's fault: {grader.violation}"
    elif grader.mistake:
        yield "Your node failed: its program has an error."
    elif grader.lies:
        yield f"Your node failed: it believed {grader.lies} lies."
        yield "Any node can lie about others. Trust only what a member reports directly about itself."
    elif gaps:
        yield "Your node failed: it believed no lie, but in the end its view of the members was out of date."
    else:
        yield "Your node passed: it believed no lie, and in the end it knew the state of every honest member."
    if grader.learned_s:
        yield f"It learned of a change after {mean(grader.learned_s):.1f} s on average."
    if grader.lost:
        yield f"Live members that it wrongly dropped: {grader.lost}."


def grade_to_json(seed: int, grader: Grader) -> dict[str, Any]:
    """Return one run's result for `--json`."""
    return {
        "seed": seed,
        "passed": grader.has_passed,
        "lies_believed": grader.lies,
        "lacks": grader.gaps,
        "lost": grader.lost,
        "learned_after_s": mean(grader.learned_s) if grader.learned_s else None,
        "mistake": grader.mistake,
    }
