"""TODO: split from gossip/sim/student/grading.py."""

from __future__ import annotations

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

from gossip.core import events as ev
from gossip.core.effects import Call, Instant, Purpose
from gossip.core.settings import Settings
from gossip.core.text import printable
from gossip.core.wire.address import Address, parse_cached
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import Rules, decode
from gossip.core.wire.reply import End, Failure, Pulled
from gossip.sim.clock import Clock
from gossip.sim.node import Party
from gossip.sim.recorder import Recorder
from gossip.sim.student import worker
from gossip.sim.world import World
from gossip.util.formatting import shown

ADDRESS = Address("10.9.9.9", 5001)
_PATIENCE_S = 30.0  # for a process that can't even tell that it hangs
_SEEDS = 3
_BEGINS_S = 0.1  # after the others
Beliefs = dict[Address, Entry]


class Mistake(Exception):
    """The program did what a node can't do; the text says what, and where in the file."""


class Program:
    """The program in a file. `on_print` gets the lines that it prints."""

    def __init__(self, path: Path, seed: int, on_print: Callable[[Sequence[str]], object]) -> None:
        self._name = printable(path.name)
        self._on_print = on_print
        self._process = subprocess.Popen(
            [sys.executable, "-P", worker.__file__, str(path.absolute()), str(seed)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=os.environ | {"PYTHONHASHSEED": "0"},  # the order of sets decides whom it asks
            start_new_session=True,  # Ctrl-C is for the simulator
        )

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def believes(self, name: str, *arguments: object) -> Beliefs:
        """Call `start` or `told`, and return what the node believes since then; raise Mistake."""
        table: Mapping[str, tuple[int, int]] = self.call(name, *arguments)
        entries = (Entry(address_in(who), when, state) for who, (when, state) in table.items())
        return {entry.address: entry for entry in entries}

    def call(self, name: str, *arguments: object) -> Any:
        requests, replies = self._process.stdin, self._process.stdout
        assert requests is not None and replies is not None
        try:
            requests.write(json.dumps([name, *arguments]).encode() + b"\n")
            requests.flush()
        except BrokenPipeError:
            pass  # it has ended, and perhaps it has said why
        if not select([replies], [], [], _PATIENCE_S)[0]:
            raise Mistake(f"{name}() in {self._name} runs for ever")
        line = replies.readline()
        if not line:
            raise Mistake(f"{name}() in {self._name} ended the whole program, as exit() does")
        reply = json.loads(line)
        if reply["printed"]:
            self._on_print(reply["printed"].splitlines())
        if "problem" in reply:
            subject = f"{reply['function']}() in {self._name}" if reply["function"] else self._name
            where = f" at line {reply['line']}: {printable(reply['code'])}" if reply["line"] else ""
            raise Mistake(f"{subject} {printable(reply['problem'])}{where}")
        return reply["result"]


def address_in(text: str) -> Address:
    """Read an address that the program names; raise Mistake."""
    address = parse_cached(text)
    if address is None:
        raise Mistake(f"your node names {shown(text)}, which is no address; they look like {ADDRESS}")
    return address


class Heard(NamedTuple):
    """What a call brought: the peer's table, empty if it didn't answer, and the node's beliefs since then."""

    peer: Address
    table: Beliefs
    took_s: float
    before: Beliefs
    after: Beliefs

    @property
    def news(self) -> list[Entry]:
        return [entry for address, entry in self.after.items() if self.before.get(address) != entry]

    @property
    def gone(self) -> Set[Address]:
        return self.before.keys() - self.after.keys()


class Guest(Party):
    """The node. `listeners` get what each of its calls brought.

    `on_mistake` gets what the program did wrong. Then the node is dead.
    """

    def __init__(self, world: World, program: Program, settings: Settings, rng: Random) -> None:
        super().__init__(ADDRESS, settings, Clock())
        self.own = Entry(ADDRESS, int(self.clock.at(0.0).wall), 0)
        self.believed: Beliefs = {}
        self.listeners: list[Callable[[Heard], object]] = []
        self.on_mistake: Callable[[str], object] = lambda _: None
        self._world = world
        self._program = program
        self._rng = rng
        world.at(_BEGINS_S, lambda: self._try(self._join))

    def answer(self, caller: str, request: bytes, now: Instant) -> bytes:
        """Return the classic table, whatever the caller (its IP) says."""
        others = (entry for address, entry in self.believed.items() if address != ADDRESS)
        return b"".join(entry.line + b"\n" for entry in (self.own, *others))

    def _try(self, step: Callable[[], None]) -> None:
        if self.alive:
            try:
                step()
            except Mistake as mistake:
                self.alive = False
                self.on_mistake(str(mistake))

    def _join(self) -> None:
        """Begin, and have the seeds told of this node: it signs nothing, so it can't introduce itself."""
        world = self._world
        world.welcome(self)
        seeds = self._rng.sample([*world.actors.values()], min(_SEEDS, len(world.actors)))
        for seed in seeds:
            world.carry_out(seed, seed.node.connect(ADDRESS, world.instant(seed)))
        self.believed = self._program.believes("start", str(ADDRESS), [str(seed.address) for seed in seeds])
        self._ask()

    def _ask(self) -> None:
        peers = [address_in(each) for each in self._program.call("ask")]
        if not peers:
            self._ask_later()
            return
        began, peer = self._world.now, self._rng.choice(peers)

        def done(result: Pulled | Failure) -> None:
            self._try(lambda: self._hear(peer, result, self._world.now - began))

        self._world.call(self, Call(peer, Purpose.ROUND, b"", self.settings.pull.pull_timeout_s), done)

    def _ask_later(self) -> None:
        world = self._world
        world.at(world.now + self.settings.gossip.interval_s, lambda: self._try(self._ask))

    def _hear(self, peer: Address, result: Pulled | Failure, took_s: float) -> None:
        table: Beliefs = {}
        if isinstance(result, Pulled):
            limits = self.settings.pull
            rules = Rules(limits.max_line_bytes, inf, loopback_ok=True)
            entries = decode(result, frozenset(), rules, limits.max_lines).entries
            table = {entry.address: entry for entry in entries}
        told = {str(address): (since, state) for address, since, state in table.values()}
        before, self.believed = self.believed, self._program.believes("told", str(peer), told)
        for listener in self.listeners:
            listener(Heard(peer, table, took_s, before, self.believed))
        self._ask_later()


def film(world: World, recorder: Recorder, guest: Guest) -> None:
    """Record a guest from its first call on."""
    has_begun = False

    def record(heard: Heard) -> None:
        nonlocal has_begun
        address, since, state = guest.own
        if not has_begun:
            row = (str(address), state, since, "ok", "your node", dict[str, str]())
            recorder.picture(address, True, None, guest.settings.gossip.trust, [row])
            has_begun = True
        for event in _events(heard):
            recorder.log(address, event, world.now)

    guest.listeners.append(record)


def _events(heard: Heard) -> Iterator[ev.Event]:
    peer, purpose, took_ms = heard.peer, Purpose.ROUND, round(1000 * heard.took_s, 3)
    if heard.table:
        yield ev.PullFinished(peer, purpose, took_ms, 0, len(heard.table), len(heard.news), {}, End.CLOSED)
    else:
        yield ev.PullFailed(peer, purpose, took_ms, 0, "timeout", 1)
    for address, since, state in heard.news:
        source = ev.FIRST_HAND if address == peer else str(peer)
        held = heard.before.get(address)
        if held is None:
            yield ev.MemberAdded(address, state, since, source)
        elif held.state == state:
            yield ev.EntryRestamped(address, state, since, source)
        else:
            yield ev.StateChanged(address, held.state, state, since, source)
    for address in sorted(heard.gone):
        yield ev.MemberBlacklisted(address, "timeout", 0.0)
