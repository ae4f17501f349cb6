"""What gossipd promises, even if members lie. The judges know the truth. The first Violation ends the run.

In every run:

- In `verify`, or when nobody lies, no honest node believes what a member never said.
- A node's own timestamps only grow.
- No node pulls more than its settings allow.

And while liars search, by `Promises`:

- Who is dead is known as dead in time, and who lives isn't called dead.
- Nobody is punished for what a liar did.
- No event or question is heard that its sender didn't send, and none twice.
- Nobody's calls, log or memory grow without bound.
"""

from __future__ import annotations

from collections.abc import Iterable

from gossip.core import events as ev
from gossip.core.effects import Call, Purpose
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import Rules, parse_line
from gossip.core.wire.record import Word
from gossip.sim.node import Actor
from gossip.sim.world import World

_ANY = Rules(4096, float("inf"), loopback_ok=True)
# The events that change what a node believes about a member.
LEARNED = (ev.MemberAdded, ev.StateChanged, ev.EntryRestamped, ev.MemberForgiven)
_LOST = (ev.MemberBlacklisted, ev.MemberBlocked)


class Violation(Exception):
    """A safety check failed; the text says what happened, and on which node."""


class Truth:
    """Everything that each node ever said about itself. About a liar any claim counts as true."""

    def __init__(self, liars: set[Address]) -> None:
        self.liars = liars
        self.lines: set[bytes] = {b""}  # everything that was said, as table lines, and the empty line
        self._said: dict[Address, set[tuple[int, int]]] = {}

    def record(self, own: Word) -> None:
        self._said.setdefault(own.address, set()).add(own.entry[1:])
        self.lines |= {own.entry.line, own.line}

    def is_false(self, entry: Entry) -> bool:
        """Return whether an entry is false: an honest member never said it, or there is no such member."""
        said = self._said.get(entry.address)
        return said is None or (entry[1:] not in said and entry.address not in self.liars)

    def add_aliases(self, addresses: Iterable[Address]) -> None:
        """Note that a liar also answers at these addresses."""
        self.liars.update(addresses)
        for address in addresses:
            self._said.setdefault(address, set())


class Checks:
    """What must hold in every run. With `strict`, one false entry in a table is a Violation."""

    def __init__(self, world: World, liars: set[Address], *, strict: bool) -> None:
        self._world = world
        self.truth = Truth(liars)
        self._strict = strict
        self._last: dict[Address, Word] = {}
        self._pulled: dict[Address, int] = {}  # the last round in which a node did
        self._poisoned: dict[Address, set[Address]] = {}
        world.on_word.append(self._said)
        world.on_start.append(self._started)
        world.on_call.append(self._ordered)
        world.observe(self._learned, *LEARNED)
        world.observe(self._lost, *_LOST)

    def poisoned(self) -> float:
        """Return the share of false entries among all that live honest nodes hold about others."""
        honest = self._world.living(but=self.truth.liars)
        entries = sum(actor.node.shown.status().members - 1 for actor in honest)
        return sum(len(self._poisoned[actor.address]) for actor in honest) / max(1, entries)

    def audit(self, actor: Actor) -> None:
        if self._strict and actor.address not in self.truth.liars:
            for line in sorted(set(actor.node.table.render().split(b"\n")) - self.truth.lines):
                entry = parse_line(line, _ANY)
                if isinstance(entry, Entry):
                    self._judge(actor, entry)

    def _said(self, actor: Actor) -> None:
        own, last = actor.node.own, self._last.get(actor.address)
        is_reminded = actor.up_since > 0 and actor.kept  # after a crash others know more than it does
        if last is not None and own.key == last.key and own.time_ms <= last.time_ms and not is_reminded:
            raise Violation(f"{actor.address} said a word of {own.time_ms} after one of {last.time_ms}")
        self._last[actor.address] = own
        self.truth.record(own)

    def _started(self, actor: Actor) -> None:
        self._pulled.pop(actor.address, None)
        # At time 0 the nodes already know entries that their owners are about to say.
        kept = actor.kept.members if actor.kept and self._world.now > 0 else ()
        false = {member.entry.address for member in kept if self.truth.is_false(member.entry)}
        self._poisoned[actor.address] = false

    def _ordered(self, actor: Actor, call: Call) -> None:
        address, current = actor.address, actor.node.shown.status().round
        if call.purpose is Purpose.ROUND:
            if self._pulled.get(address) == current:
                raise Violation(f"{address} made two pulls in round {current}")
            self._pulled[address] = current
        limit = actor.settings.attention.max_open_pulls
        if actor.open > limit:
            raise Violation(f"{address} has {actor.open} calls open, of {limit} allowed")

    def _learned(self, actor: Actor, event: ev.Event, _: float) -> None:
        assert isinstance(event, LEARNED)
        if actor.address not in self.truth.liars:
            if not isinstance(event, ev.MemberForgiven):
                self._judge(actor, Entry(event.member, event.timestamp, event.state))
            elif (entry := actor.node.table.entry_of(event.member)) is not None:
                self._judge(actor, entry)

    def _judge(self, actor: Actor, entry: Entry) -> None:
        poisoned = self._poisoned[actor.address]
        if not self.truth.is_false(entry):
            poisoned.discard(entry.address)
            return
        poisoned.add(entry.address)
        if self._strict:
            line = entry.line.decode()
            raise Violation(f"{actor.address} believes {line}, which {entry.address} never said")

    def _lost(self, actor: Actor, event: ev.Event, _: float) -> None:
        assert isinstance(event, _LOST)
        self._poisoned[actor.address].discard(event.member)
