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
from gossip.core.effects import RequestPurpose, SendRequest
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import EntryRules, parse_entry
from gossip.core.wire.record import Record
from gossip.sim.node import SimNode
from gossip.sim.world import World

_PERMISSIVE_RULES = EntryRules(4096, float("inf"), loopback_ok=True)
# The events that change what a node believes about a member.
UPDATE_EVENTS = (ev.MemberAdded, ev.StateChanged, ev.EntryRefreshed, ev.MemberRejoined)
_REMOVAL_EVENTS = (ev.MemberBlacklisted, ev.MemberBlocked)


class InvariantViolation(Exception):
    """A safety check failed; the text says what happened, and on which node."""


class GroundTruth:
    """Everything that each node ever said about itself. About a liar any claim counts as true."""

    def __init__(self, liars: set[Address]) -> None:
        self.liars = liars
        self.lines: set[bytes] = {b""}  # everything that was said, as table lines, and the empty line
        self._announced: dict[Address, set[tuple[int, int]]] = {}

    def add_record(self, own: Record) -> None:
        self._announced.setdefault(own.address, set()).add(own.entry[1:])
        self.lines |= {own.entry.line, own.line}

    def is_false(self, entry: Entry) -> bool:
        """Return whether an entry is false: an honest member never said it, or there is no such member."""
        said = self._announced.get(entry.address)
        return said is None or (entry[1:] not in said and entry.address not in self.liars)

    def add_aliases(self, addresses: Iterable[Address]) -> None:
        """Note that a liar also answers at these addresses."""
        self.liars.update(addresses)
        for address in addresses:
            self._announced.setdefault(address, set())


class SafetyChecker:
    """What must hold in every run. With `strict`, one false entry in a table is a Violation."""

    def __init__(self, world: World, liars: set[Address], *, strict: bool) -> None:
        self._world = world
        self.truth = GroundTruth(liars)
        self._strict = strict
        self._last_record: dict[Address, Record] = {}
        self._last_pull_round: dict[Address, int] = {}  # the last round in which a node did
        self._poisoned: dict[Address, set[Address]] = {}
        world.on_announce.append(self._on_announce)
        world.on_start.append(self._on_start)
        world.on_request.append(self._on_request)
        world.observe(self._on_member_update, *UPDATE_EVENTS)
        world.observe(self._on_member_removed, *_REMOVAL_EVENTS)

    def poisoned_share(self) -> float:
        """Return the share of false entries among all that live honest nodes hold about others."""
        honest = self._world.live_nodes(exclude=self.truth.liars)
        entries = sum(actor.node.views.status().members - 1 for actor in honest)
        return sum(len(self._poisoned[actor.address]) for actor in honest) / max(1, entries)

    def audit_table(self, actor: SimNode) -> None:
        if self._strict and actor.address not in self.truth.liars:
            for line in sorted(set(actor.node.table.render().split(b"\n")) - self.truth.lines):
                entry = parse_entry(line, _PERMISSIVE_RULES)
                if isinstance(entry, Entry):
                    self._check_entry(actor, entry)

    def _on_announce(self, actor: SimNode) -> None:
        own, last = actor.node.local_record, self._last_record.get(actor.address)
        is_reminded = actor.up_since > 0 and actor.snapshot  # after a crash others know more than it does
        if (
            last is not None
            and own.key == last.key
            and own.incarnation_ms <= last.incarnation_ms
            and not is_reminded
        ):
            raise InvariantViolation(
                f"{actor.address} said a word of {own.incarnation_ms} after one of {last.incarnation_ms}"
            )
        self._last_record[actor.address] = own
        self.truth.add_record(own)

    def _on_start(self, actor: SimNode) -> None:
        self._last_pull_round.pop(actor.address, None)
        # At time 0 the nodes already know entries that their owners are about to say.
        kept = actor.snapshot.members if actor.snapshot and self._world.now > 0 else ()
        false = {member.entry.address for member in kept if self.truth.is_false(member.entry)}
        self._poisoned[actor.address] = false

    def _on_request(self, actor: SimNode, call: SendRequest) -> None:
        address, current = actor.address, actor.node.views.status().round
        if call.purpose is RequestPurpose.ROUND:
            if self._last_pull_round.get(address) == current:
                raise InvariantViolation(f"{address} made two pulls in round {current}")
            self._last_pull_round[address] = current
        limit = actor.settings.attention.max_open_pulls
        if actor.open_requests > limit:
            raise InvariantViolation(f"{address} has {actor.open_requests} calls open, of {limit} allowed")

    def _on_member_update(self, actor: SimNode, event: ev.Event, _: float) -> None:
        assert isinstance(event, UPDATE_EVENTS)
        if actor.address not in self.truth.liars:
            if not isinstance(event, ev.MemberRejoined):
                self._check_entry(actor, Entry(event.member, event.timestamp, event.state))
            elif (entry := actor.node.table.entry_of(event.member)) is not None:
                self._check_entry(actor, entry)

    def _check_entry(self, actor: SimNode, entry: Entry) -> None:
        poisoned = self._poisoned[actor.address]
        if not self.truth.is_false(entry):
            poisoned.discard(entry.address)
            return
        poisoned.add(entry.address)
        if self._strict:
            line = entry.line.decode()
            raise InvariantViolation(f"{actor.address} believes {line}, which {entry.address} never said")

    def _on_member_removed(self, actor: SimNode, event: ev.Event, _: float) -> None:
        assert isinstance(event, _REMOVAL_EVENTS)
        self._poisoned[actor.address].discard(event.member)
