"""The safety invariants of every simulation. The first violation ends the run.

The checker sees all nodes, so it can compare their tables with the ground truth:

- With `gossip.trust = "verify"`, or without liars, no honest node accepts an entry that its owner never
  announced.
- A node's incarnation only increases under one key.
- No node sends more requests than its settings allow.
"""

from collections.abc import Iterable

from gossip.core import events as ev
from gossip.core.effects import SendRequest
from gossip.core.events import RequestPurpose
from gossip.core.wire.address import Address
from gossip.core.wire.entry import Entry
from gossip.core.wire.legacy_table import EntryRules, parse_entry
from gossip.core.wire.record import Record
from gossip.lab.sim.node import SimNode
from gossip.lab.sim.world import SimulatedWorld

_PERMISSIVE_RULES = EntryRules(4096, float("inf"), loopback_ok=True)
# The events that report a new entry for a member.
UPDATE_EVENTS = (ev.MemberAdded, ev.StateChanged, ev.EntryRefreshed, ev.MemberRejoined)
_REMOVAL_EVENTS = (ev.MemberBlacklisted, ev.MemberBlocked)


class InvariantViolation(Exception):
    """A safety check failed. The message says what happened, and on which node."""


class GroundTruth:
    """Everything that each node has announced about itself. Any entry about a liar counts as true."""

    def __init__(self, liars: set[Address]) -> None:
        self.liars = liars
        self.lines: set[bytes] = {b""}  # all genuine table lines, and the empty line
        self._announced: dict[Address, set[tuple[int, int]]] = {}

    def add_record(self, own: Record) -> None:
        """Register a record that its owner really announced."""
        self._announced.setdefault(own.address, set()).add(own.entry[1:])
        self.lines |= {own.entry.line, own.line}

    def is_false(self, entry: Entry) -> bool:
        """Return whether an entry names no real node, or an honest node that never announced it."""
        announced = self._announced.get(entry.address)
        return announced is None or (entry[1:] not in announced and entry.address not in self.liars)

    def add_aliases(self, addresses: Iterable[Address]) -> None:
        """Register further addresses as liars, so that any entry about them counts as true."""
        self.liars.update(addresses)
        for address in addresses:
            self._announced.setdefault(address, set())


class SafetyChecker:
    """Observes a world and raises InvariantViolation from its callbacks.

    With `strict`, a false entry in an honest node's table is a violation. Otherwise it is only counted.
    """

    def __init__(self, world: SimulatedWorld, liars: set[Address], *, strict: bool) -> None:
        self._world = world
        self.truth = GroundTruth(liars)
        self._strict = strict
        self._last_record: dict[Address, Record] = {}
        self._last_pull_round: dict[Address, int] = {}  # of anti-entropy
        self._poisoned: dict[Address, set[Address]] = {}
        world.on_announce.append(self._on_announce)
        world.on_start.append(self._on_start)
        world.on_request.append(self._on_request)
        world.observe(self._on_member_update, *UPDATE_EVENTS)
        world.observe(self._on_member_removed, *_REMOVAL_EVENTS)

    def poisoned_share(self) -> float:
        """Return the share of false entries in the tables of all live honest nodes."""
        honest = self._world.live_nodes(exclude=self.truth.liars)
        entries = sum(sim_node.node.views.status().members - 1 for sim_node in honest)
        return sum(len(self._poisoned[sim_node.address]) for sim_node in honest) / max(1, entries)

    def audit_table(self, sim_node: SimNode) -> None:
        """In strict mode, check an honest node's whole table for entries that no event reported."""
        if self._strict and sim_node.address not in self.truth.liars:
            for line in sorted(set(sim_node.node.table.legacy.render().split(b"\n")) - self.truth.lines):
                entry = parse_entry(line, _PERMISSIVE_RULES)
                if isinstance(entry, Entry):
                    self._check_entry(sim_node, entry)

    def _on_announce(self, sim_node: SimNode) -> None:
        """Check that a node's incarnation increased, and add its record to the ground truth."""
        own = sim_node.node.local_record
        last = self._last_record.get(sim_node.address)
        is_restored = sim_node.up_since > 0 and sim_node.snapshot  # the snapshot may predate its last record
        if (
            last is not None
            and own.key == last.key
            and own.incarnation_ms <= last.incarnation_ms
            and not is_restored
        ):
            raise InvariantViolation(
                f"{sim_node.address} announced incarnation {own.incarnation_ms} after {last.incarnation_ms}"
            )
        self._last_record[sim_node.address] = own
        self.truth.add_record(own)

    def _on_start(self, sim_node: SimNode) -> None:
        """Reset a starting node's bookkeeping, counting the false entries in its snapshot."""
        self._last_pull_round.pop(sim_node.address, None)
        # At time 0, snapshots hold entries that their owners are only about to announce.
        restored = sim_node.snapshot.members if sim_node.snapshot and self._world.now > 0 else ()
        false = {member.entry.address for member in restored if self.truth.is_false(member.entry)}
        self._poisoned[sim_node.address] = false

    def _on_request(self, sim_node: SimNode, request: SendRequest) -> None:
        """Check the limits of one anti-entropy pull per round and of concurrent requests."""
        address = sim_node.address
        current = sim_node.node.views.status().round
        if request.purpose is RequestPurpose.ROUND:
            if self._last_pull_round.get(address) == current:
                raise InvariantViolation(f"{address} made two pulls in round {current}")
            self._last_pull_round[address] = current
        limit = sim_node.settings.attention.max_open_pulls
        if len(sim_node.open_requests) > limit:
            raise InvariantViolation(
                f"{address} has {len(sim_node.open_requests)} requests open, of {limit} allowed"
            )

    def _on_member_update(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Check the entry that an honest node has just accepted."""
        assert isinstance(event, UPDATE_EVENTS)
        if sim_node.address not in self.truth.liars:
            if not isinstance(event, ev.MemberRejoined):
                self._check_entry(sim_node, Entry(event.member, event.timestamp, event.state))
            elif (entry := sim_node.node.table.entry_of(event.member)) is not None:
                self._check_entry(sim_node, entry)

    def _check_entry(self, sim_node: SimNode, entry: Entry) -> None:
        """Track whether a node's entry is false. In strict mode, raise if it is."""
        poisoned = self._poisoned[sim_node.address]
        if not self.truth.is_false(entry):
            poisoned.discard(entry.address)
            return
        poisoned.add(entry.address)
        if self._strict:
            line = entry.line.decode()
            raise InvariantViolation(
                f"{sim_node.address} believes {line}, never announced by {entry.address}"
            )

    def _on_member_removed(self, sim_node: SimNode, event: ev.Event, _: float) -> None:
        """Stop counting a false entry whose member was removed from the table."""
        assert isinstance(event, _REMOVAL_EVENTS)
        self._poisoned[sim_node.address].discard(event.member)
