"""A student's program as a node of the simulated network.

The program is a file with three functions: `start` creates its state, `ask` lists the peers that it may pull
from, and `told` merges a pulled table. `StudentNode` supplies the networking, as the node of READING.md
does with real sockets: it pulls from one peer at a time, and serves the program's table to every client.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from math import inf
from pathlib import Path
from random import Random
from select import select
from typing import Any, NamedTuple

from gossip.common.util.formatting import format_value
from gossip.core import events as ev
from gossip.core.effects import Instant, SendRequest
from gossip.core.events import RequestPurpose
from gossip.core.settings import Settings
from gossip.core.text import printable
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import EntryRules, decode_reply
from gossip.core.wire.reply import RawReply, ReplyEnd, RequestFailure
from gossip.lab.sim.clock import NodeClock
from gossip.lab.sim.node import Endpoint
from gossip.lab.sim.recorder import Recorder
from gossip.lab.sim.student import worker
from gossip.lab.sim.world import SimulatedWorld

STUDENT_ADDRESS = Address("10.9.9.9", 5001)
_WORKER_TIMEOUT_S = 30.0  # a backstop, in case the worker's own time limits fail
_SEEDS = 3
_START_DELAY_S = 0.1  # after the other nodes have started
type EntryTable = dict[Address, Entry]


class StudentError(Exception):
    """The student's program failed or returned an invalid value. The message is for the student."""


class StudentProgram:
    """A student's file, running in a worker process. `on_print` receives the lines that it prints."""

    def __init__(self, path: Path, seed: int, on_print: Callable[[Sequence[str]], object]) -> None:
        self._name = printable(path.name)
        self._on_print = on_print
        self._process = subprocess.Popen(
            [sys.executable, "-P", worker.__file__, str(path.absolute()), str(seed)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=os.environ | {"PYTHONHASHSEED": "0"},  # set order affects the choice of peers
            start_new_session=True,  # Ctrl-C is for the simulator
        )

    def close(self) -> None:
        """Kill the worker process and wait for it."""
        self._process.kill()
        self._process.communicate()

    def call_for_table(self, name: str, *arguments: object) -> EntryTable:
        """Call `start` or `told`, and return the program's new table. Raise StudentError."""
        table: Mapping[str, tuple[int, int]] = self.call(name, *arguments)
        entries = (Entry(parse_student_address(who), when, state) for who, (when, state) in table.items())
        return {entry.address: entry for entry in entries}

    def call(self, name: str, *arguments: object) -> Any:
        """Call one of the program's functions, and return the worker's JSON result.

        Raise StudentError if the function fails, hangs, exits or returns an invalid value.
        """
        requests = self._process.stdin
        replies = self._process.stdout
        assert requests is not None and replies is not None
        try:
            requests.write(json.dumps([name, *arguments]).encode() + b"\n")
            requests.flush()
        except BrokenPipeError:
            pass  # the worker has exited, but may have left an error to read
        if not select([replies], [], [], _WORKER_TIMEOUT_S)[0]:
            raise StudentError(f"{name}() in {self._name} never returns")
        line = replies.readline()
        if not line:
            raise StudentError(f"{name}() in {self._name} ended the whole program, as exit() does")
        reply = json.loads(line)
        if reply["printed"]:
            self._on_print(reply["printed"].splitlines())
        if "problem" in reply:
            subject = f"{reply['function']}() in {self._name}" if reply["function"] else self._name
            where = f" at line {reply['line']}: {printable(reply['code'])}" if reply["line"] else ""
            raise StudentError(f"{subject} {printable(reply['problem'])}{where}")
        return reply["result"]


def parse_student_address(text: str) -> Address:
    """Parse an address that the program returned, or raise StudentError."""
    address = try_parse_address(text)
    if address is None:
        raise StudentError(
            f"your node names {format_value(text)}, which is not an address such as {STUDENT_ADDRESS}"
        )
    return address


class PullReport(NamedTuple):
    """One pull by the student's node: the peer's table (empty on failure), and its own before and after."""

    peer: Address
    table: EntryTable
    took_s: float
    before: EntryTable
    after: EntryTable

    @property
    def updates(self) -> list[Entry]:
        """The entries that the program added or changed."""
        return [entry for address, entry in self.after.items() if self.before.get(address) != entry]

    @property
    def removed(self) -> Set[Address]:
        """The addresses that the program removed."""
        return self.before.keys() - self.after.keys()


class StudentNode(Endpoint):
    """The simulated endpoint of a student's program. `listeners` receive a `PullReport` after each pull.

    On the program's first error, the node dies and `on_mistake` receives the message.
    """

    def __init__(
        self, world: SimulatedWorld, program: StudentProgram, settings: Settings, rng: Random
    ) -> None:
        super().__init__(STUDENT_ADDRESS, settings, NodeClock())
        self.own = Entry(STUDENT_ADDRESS, int(self.clock.read(0.0).wall), 0)
        self.believed: EntryTable = {}
        self.listeners: list[Callable[[PullReport], object]] = []
        self.on_mistake: Callable[[str], object] = lambda _: None
        self._world = world
        self._program = program
        self._rng = rng
        world.call_at(_START_DELAY_S, lambda: self._run_step(self._join))

    def build_reply(self, client_ip: str, request: bytes, now: Instant) -> bytes:
        """Return the program's table in the legacy format, whatever the request."""
        others = (entry for address, entry in self.believed.items() if address != STUDENT_ADDRESS)
        return b"".join(entry.line + b"\n" for entry in (self.own, *others))

    def _run_step(self, step: Callable[[], None]) -> None:
        """Run a step if the node is alive. A StudentError kills the node."""
        if self.alive:
            try:
                step()
            except StudentError as mistake:
                self.alive = False
                self.on_mistake(str(mistake))

    def _join(self) -> None:
        """Start the program, and make its seeds connect to it: an unsigned node cannot announce itself."""
        world = self._world
        world.add_guest(self)
        seeds = self._rng.sample([*world.nodes.values()], min(_SEEDS, len(world.nodes)))
        for seed in seeds:
            world.handle(seed, seed.node.connect, STUDENT_ADDRESS)
        self.believed = self._program.call_for_table(
            "start", str(STUDENT_ADDRESS), [str(seed.address) for seed in seeds]
        )
        self._pull()

    def _pull(self) -> None:
        """Pull from a random one of the peers that the program's `ask` returns, if there are any."""
        peers = [parse_student_address(each) for each in self._program.call("ask")]
        if not peers:
            self._schedule_pull()
            return
        began = self._world.now
        peer = self._rng.choice(peers)

        def done(result: RawReply | RequestFailure) -> None:
            self._run_step(lambda: self._handle_result(peer, result, self._world.now - began))

        self._world.send_request(
            self, SendRequest(peer, RequestPurpose.ROUND, b"", self.settings.pull.pull_timeout_s), done
        )

    def _schedule_pull(self) -> None:
        """Schedule the next pull for one gossip interval from now."""
        world = self._world
        world.call_at(world.now + self.settings.gossip.interval_s, lambda: self._run_step(self._pull))

    def _handle_result(self, peer: Address, result: RawReply | RequestFailure, took_s: float) -> None:
        """Pass a pulled table to the program's `told`, report it, and schedule the next pull."""
        table: EntryTable = {}
        if isinstance(result, RawReply):
            limits = self.settings.pull
            rules = EntryRules(limits.max_line_bytes, inf, loopback_ok=True)
            entries = decode_reply(result, frozenset(), rules, limits.max_lines).entries
            table = {entry.address: entry for entry in entries}
        argument = {str(address): (since, state) for address, since, state in table.values()}
        before = self.believed
        self.believed = self._program.call_for_table("told", str(peer), argument)
        for listener in self.listeners:
            listener(PullReport(peer, table, took_s, before, self.believed))
        self._schedule_pull()


def record_student_node(world: SimulatedWorld, recorder: Recorder, student: StudentNode) -> None:
    """Add the student's node to a recording, from its first pull onwards."""
    has_begun = False

    def record(report: PullReport) -> None:
        nonlocal has_begun
        address, since, state = student.own
        if not has_begun:
            row = (str(address), state, since, "ok", "your node", dict[str, str]())
            recorder.write_picture(address, True, None, student.settings.gossip.trust, [row])
            has_begun = True
        for event in _to_events(report):
            recorder.write_event(address, event, world.now)

    student.listeners.append(record)


def _to_events(report: PullReport) -> Iterator[ev.Event]:
    """Yield the events that a real node would have logged for this pull."""
    peer = report.peer
    purpose = RequestPurpose.ROUND
    took_ms = round(1000 * report.took_s, 3)
    if report.table:
        yield ev.PullFinished(
            peer, purpose, took_ms, 0, len(report.table), len(report.updates), {}, ReplyEnd.CLOSED
        )
    else:
        yield ev.PullFailed(peer, purpose, took_ms, 0, "timeout", 1)
    for address, since, state in report.updates:
        source = ev.FIRST_HAND if address == peer else str(peer)
        previous = report.before.get(address)
        if previous is None:
            yield ev.MemberAdded(address, state, since, source)
        elif previous.state == state:
            yield ev.EntryRefreshed(address, state, since, source)
        else:
            yield ev.StateChanged(address, previous.state, state, since, source)
    for address in sorted(report.removed):
        yield ev.MemberBlacklisted(address, "timeout", 0.0)
