"""A program's local replica of a node's member list.

The node sends rows, each the current description of one member: all of them in a full sync, and one with
each event. The replica compares each row with its snapshot and derives the library's events (MemberJoined,
MemberDead, ...) from the difference, so the events always agree with `members()`.
"""

import weakref
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf

from gossip.client.event_queue import Events
from gossip.client.members import (
    Event,
    EventsLost,
    GossipError,
    Member,
    MemberDead,
    MemberJoined,
    MemberLeft,
    MemberUpdated,
    UserEvent,
    member_from_row,
)
from gossip.client.snapshot import MemberSnapshot, RetainedHost
from gossip.common.control.client import ControlMessage
from gossip.common.control.rows import MemberRow
from gossip.core.views.selection import find_departure_left_s, is_discoverable
from gossip.core.wire.address import Address, is_in_networks


class Replica:
    """The current MemberSnapshot, and the event queues that subscribe to its changes.

    Only one thread at a time may change it. Any thread may use `snapshot`, `subscribe` and `subscribers`.

    address: the address of the node that is replicated.
    is_frozen: while True, member rows are ignored, because a restarted node has not rejoined yet.
    awaited: the members that a restarted node has yet to verify. They are suspect meanwhile.
    """

    def __init__(self, address: str, snapshot: MemberSnapshot | None = None) -> None:
        self.address = address
        self.snapshot = snapshot or MemberSnapshot()
        self.is_frozen = False
        self.awaited: set[str] = set()
        self._rows_since_request: dict[str, MemberRow] | None = None  # set while a sync is pending
        # No lock: threads subscribe while another thread emits, but single dict operations are atomic.
        self._subscribers: dict[int, weakref.ref[Events]] = {}

    def subscribe(self, events: Events) -> None:
        """Deliver future events to `events`, until that queue is garbage collected."""
        subscribers = self._subscribers
        key = id(events)
        subscribers[key] = weakref.ref(events, lambda _: subscribers.pop(key, None))

    @property
    def subscribers(self) -> list[Events]:
        """The subscribed queues that still exist."""
        found = (reader() for reader in list(self._subscribers.values()))
        return [events for events in found if events is not None]

    # Input from the node.

    @property
    def is_sync_pending(self) -> bool:
        """Whether a full sync was requested and has not been applied yet."""
        return self._rows_since_request is not None

    def begin_full_sync(self) -> None:
        """Start recording the rows that arrive with events, which may be newer than the full sync."""
        self._rows_since_request = {}

    def apply_full_sync(
        self,
        rows: Iterable[ControlMessage],
        unverified: Container[str] = (),
        allow: Sequence[str] = (),
        *,
        has_joined: bool = True,
        is_unreached: bool = False,
    ) -> None:
        """Replace the members by the node's full list, and emit events for the differences.

        Rows received since `begin_full_sync` override the list. A member that is not listed is reported as
        dead, unless it is `unverified` or outside the node's `allow`. A frozen replica discards the list.

        `has_joined` is the node's verdict. Once true, it holds for as long as the node's process runs, or a
        first worker would drop its keys while it probes the second. Only `is_unreached` ends it: the cluster
        has grown to other hosts, and they cannot see this member.
        """
        current = {row.address: row for row in map(MemberRow, rows)} | (self._rows_since_request or {})
        self._rows_since_request = None
        if self.is_frozen:
            return
        changes: dict[str, Member | None] = {}
        events: list[Event] = []
        current = {address: row for address, row in current.items() if row.status != "unknown"}
        unlisted = [member for address, member in self.snapshot.members.items() if address not in current]
        self.awaited = {member.address for member in unlisted if member.address in unverified}
        for member in unlisted:
            has_moved = member.address == self.snapshot.own_address
            is_excluded = bool(allow) and not is_in_networks(Address.parse(member.address).host, tuple(allow))
            if has_moved or is_excluded:
                changes[member.address] = None
                events.append(MemberLeft(replace(member, health="left")))
            elif member.address not in self.awaited:
                changes[member.address] = None
                events.append(MemberDead(replace(member, health="dead"), "unknown"))
            elif member.health != "suspect":
                suspect = changes[member.address] = replace(member, health="suspect")
                events.append(MemberUpdated(suspect, member))
        for row in current.values():
            events += self._diff_row(row, changes)
        retained = {address: host for address, row in current.items() if (host := self._read_retained(row))}
        had_joined = self.snapshot.has_joined
        has_joined = has_joined or (had_joined and not is_unreached and not self._has_restarted(changes))
        self._publish(changes, events, retained, has_joined)
        if has_joined != had_joined:
            for subscriber in self.subscribers:
                subscriber.handle_join_change()

    def _has_restarted(self, changes: Mapping[str, Member | None]) -> bool:
        """Return whether `changes` show that the replicated node is another process than before."""
        before = self.snapshot.members.get(self.address)
        now = changes.get(self.address, before)
        return before is None or now is None or before.started != now.started

    @property
    def is_alone(self) -> bool:
        """Whether the node has no peer."""
        return len(self.snapshot.members) < 2

    def apply_event(self, message: ControlMessage) -> None:
        """Apply an `event` message of the control socket, and emit the resulting library events.

        A frozen replica ignores the message's member row, but still emits UserEvent and EventsLost.
        """
        if message["lost"]:
            self.emit(EventsLost(message["lost"]))
        event = message["event"]
        if message["member"] is not None:
            row = MemberRow(message["member"])
            if self._rows_since_request is not None:
                self._rows_since_request[row.address] = row
            if not self.is_frozen:
                changes: dict[str, Member | None] = {}
                events = [*self._diff_row(row, changes, event["event"] if event else "")]
                self._publish(changes, events, self._update_retained(row))
        if event is not None and event["event"] == "user_event_heard":
            self.emit(UserEvent(event["name"], event["text"], event["sender"]))

    def mark_node_suspect(self) -> None:
        """Mark the node's own Member as suspect, to signal that the replica is stale."""
        before = self.snapshot.members.get(self.address)
        if before is not None and before.health != "suspect":
            now = replace(before, health="suspect")
            self._publish({self.address: now}, [MemberUpdated(now, before)])

    def _update_retained(self, row: MemberRow) -> Mapping[str, RetainedHost] | None:
        """Return the snapshot's `retained` with a row applied, or None if the row does not concern it."""
        host = self._read_retained(row)
        if host is None and row.address not in self.snapshot.retained:
            return None
        now = self.snapshot.clock()
        retained = {
            address: each
            for address, each in self.snapshot.retained.items()
            if address != row.address and (each.fallback or now < each.expires_at)
        }
        if host is not None:
            retained[row.address] = host
        return retained

    def _read_retained(self, row: MemberRow) -> RetainedHost | None:
        """Return the host of a row, or None if `members` has all that discovery needs to know of it."""
        if not is_discoverable(row) or (row.is_live and not row.fallback):
            return None
        member = member_from_row(row)
        if not row.is_live:
            member = replace(member, health="left" if row.status == "left" else "dead")
        return RetainedHost(member, row.fallback, self.snapshot.clock() + (find_departure_left_s(row) or inf))

    def _diff_row(
        self, row: MemberRow, changes: dict[str, Member | None], event: str = ""
    ) -> Iterator[Event]:
        """Compare a row with the snapshot: yield the resulting events, and add the update to `changes`.

        `event` names the node's event that came with the row.
        """
        address = row.address
        before = self.snapshot.members.get(address)
        if not row.is_live:
            is_awaited = row.status == "unknown" and address in self.awaited
            if before is not None and not is_awaited:
                changes[address] = None
                yield _describe_departure(before, row, event)
            return
        if before is None and row.unconfirmed:  # only the node's snapshot knows of it
            return
        now = member_from_row(row)
        if before is None or _compared_fields(before) != _compared_fields(now):
            changes[address] = now
        if before is not None and (reason := self._explain_new_process(before, now, event)):
            yield MemberDead(replace(before, health="dead"), reason)
            before = None
        if before is None:
            yield MemberJoined(now)
        elif _event_fields(before) != _event_fields(now):
            yield MemberUpdated(now, before)

    def _explain_new_process(self, before: Member, now: Member, event: str) -> str:
        """Return the reason for a MemberDead if another process has a peer's address now, or else "".

        A new key counts only if a start time is missing. Otherwise a restart with a new key would be reported
        twice, and a running node that changes its key after a clock correction would seem to have restarted.
        """
        if event == "member_displaced":
            return "address_taken"
        is_new = before.started != now.started if before.started and now.started else event == "key_changed"
        return "restarted" if is_new and now.address != self.address else ""

    # Output to subscribers.

    def _publish(
        self,
        changes: Mapping[str, Member | None],
        events: Iterable[Event],
        retained: Mapping[str, RetainedHost] | None = None,
        has_joined: bool | None = None,
    ) -> None:
        """Update the snapshot and then emit `events`, so that a reader finds each change in `members()`."""
        if changes or retained is not None:
            self.snapshot = self.snapshot.with_changes(changes, self.address, retained, has_joined)
        for event in events:
            self.emit(event)

    def emit(self, event: Event) -> None:
        """Offer an event to every subscriber; each applies its own tag filter."""
        about = self._members_concerned(event)
        for events in self.subscribers:
            events.put(event, about)

    def end_subscriptions(self, error: GossipError | None) -> None:
        """End every subscriber's stream. Readers get `error` raised, or a normal end if it is None."""
        for events in self.subscribers:
            events.end(error)

    def _members_concerned(self, event: Event) -> list[Member] | None:
        """Return the members that tag filters are matched against; None if the event is for everyone."""
        match event:
            case EventsLost():
                return None
            case UserEvent():
                sender = self.snapshot.members.get(event.sender)
                return [] if sender is None else [sender]
            case MemberUpdated():
                return [event.member, event.before]
            case MemberJoined() | MemberLeft() | MemberDead():
                return [event.member]


def _describe_departure(member: Member, row: MemberRow, event: str) -> Event:
    """Return MemberLeft only if there is evidence of a leave: programs start a failover for MemberDead."""
    if row.status == "unknown":
        has_left = event == "member_excluded"
        reason = "unknown"
    elif row.status == "left":  # a host that has crashed has this status too, once it has a successor
        has_left = row.blacklisted == "left"
        reason = "replaced"
    else:
        has_left = row.status == "blocked"
        reason = row.blacklisted or ""
    if has_left:
        return MemberLeft(replace(member, health="left"))
    return MemberDead(replace(member, health="dead"), reason)


def _event_fields(member: Member) -> tuple[object, ...]:
    """Return the values whose change causes a MemberUpdated."""
    reachable_and_stable = member.unreachable_since is None, member.unsteady_since is None
    reported = member.ill, member.failing, member.availability
    return member.name, member.state, member.tags, member.health, reachable_and_stable, reported


def _compared_fields(member: Member) -> tuple[object, ...]:
    """Return the values whose change updates the snapshot, with or without an event."""
    return *_event_fields(member), member.since, member.started, member.policy, member.certified_tags
