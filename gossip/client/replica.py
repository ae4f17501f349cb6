"""TODO: split from gossip/client/snapshot.py."""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from gossip.client.events import Events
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
from gossip.client.snapshot import MemberSnapshot
from gossip.control.client import LIVE_STATUSES, ControlMessage

if TYPE_CHECKING:
    pass


_LEFT_STATUSES = ("left", "blocked", "unknown")


class Replica:
    """What is known of all members now, and those who want to hear what changes.

    One thread at a time changes it; `known`, `add` and `readers` are for any.

    address: the node's own.
    is_held: whether the copy stays as it is: a node that has started again will know more soon.
    """

    def __init__(self, address: str, snapshot: MemberSnapshot | None = None) -> None:
        self.address = address
        self.snapshot = snapshot or MemberSnapshot()
        self.is_frozen = False
        self._rows_since_request: dict[str, ControlMessage] | None = (
            None  # since a picture was asked for that isn't here yet
        )
        # Threads add some while another one tells all; each single step on a dict is whole.
        self._subscribers: dict[int, weakref.ref[Events]] = {}

    def subscribe(self, events: Events) -> None:
        """Tell these events what happens from now on, as long as somebody holds them."""
        readers, key = self._subscribers, id(events)
        readers[key] = weakref.ref(events, lambda _: readers.pop(key, None))

    @property
    def subscribers(self) -> list[Events]:
        found = (reader() for reader in list(self._subscribers.values()))
        return [events for events in found if events is not None]

    # What the node says.

    @property
    def is_sync_pending(self) -> bool:
        return self._rows_since_request is not None

    def begin_full_sync(self) -> None:
        """Remember what comes from now on: the picture that was just asked for may be older."""
        self._rows_since_request = {}

    def apply_full_sync(self, rows: Iterable[ControlMessage]) -> None:
        now = {row["address"]: row for row in rows} | (self._rows_since_request or {})
        self._rows_since_request = None
        if self.is_frozen:
            return
        gone = [member for address, member in self.snapshot.members.items() if address not in now]
        changes: dict[str, Member | None] = {member.address: None for member in gone}
        events: list[Event] = [MemberLeft(replace(member, health="left")) for member in gone]
        for row in now.values():
            events += self._diff_row(row, changes)
        self._publish(changes, events)

    def apply_event(self, message: ControlMessage) -> None:
        """Take an event, and what is known of its member now."""
        if message["lost"]:
            self.emit(EventsLost(message["lost"]))
        row, event = message["member"], message["event"]
        if row is not None:
            if self._rows_since_request is not None:
                self._rows_since_request[row["address"]] = row
            if not self.is_frozen:
                changes: dict[str, Member | None] = {}
                has_new_key = event is not None and event["event"] == "key_changed"
                self._publish(changes, [*self._diff_row(row, changes, has_new_key)])
        if event is not None and event["event"] == "user_event_heard":
            self.emit(UserEvent(event["name"], event["text"], event["sender"]))

    def mark_node_suspect(self) -> None:
        """Show that the node itself doesn't answer, so that what is known of all others is old."""
        before = self.snapshot.members.get(self.address)
        if before is not None and before.health != "suspect":
            now = replace(before, health="suspect")
            self._publish({self.address: now}, [MemberUpdated(now, before)])

    def _diff_row(
        self, row: ControlMessage, changes: dict[str, Member | None], is_replaced: bool = False
    ) -> Iterator[Event]:
        """Yield what has changed at an address, and put into `changes` who is there now."""
        address = row["address"]
        before = self.snapshot.members.get(address)
        if row["status"] not in LIVE_STATUSES:
            if before is not None:
                changes[address] = None
                has_left = row["status"] in _LEFT_STATUSES
                dead = MemberDead(replace(before, health="dead"), row["blacklisted"] or "")
                yield MemberLeft(replace(before, health="left")) if has_left else dead
            return
        now = member_from_row(row)
        if before is None or _compared_fields(before) != _compared_fields(now):
            changes[address] = now
        if before is not None and (is_replaced or self._has_restarted(before, now)):
            yield MemberDead(replace(before, health="dead"), "restarted")
            before = None
        if before is None:
            yield MemberJoined(now)
        elif _event_fields(before) != _event_fields(now):
            yield MemberUpdated(now, before)

    def _has_restarted(self, before: Member, now: Member) -> bool:
        """Tell whether another process runs there now, with the key of the first."""
        is_known = bool(before.started and now.started) and now.address != self.address
        return is_known and before.started != now.started

    # What others hear of it.

    def _publish(self, changes: Mapping[str, Member | None], events: Iterable[Event]) -> None:
        """Change the copy, and then tell of it: who hears of a change finds it in the copy."""
        if changes:
            self.snapshot = self.snapshot.with_changes(changes, self.address)
        for event in events:
            self.emit(event)

    def emit(self, event: Event) -> None:
        about = self._members_concerned(event)
        for events in self.subscribers:
            events.put(event, about)

    def end_subscriptions(self, problem: GossipError | None) -> None:
        for events in self.subscribers:
            events.end(problem)

    def _members_concerned(self, event: Event) -> list[Member] | None:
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


def _event_fields(member: Member) -> tuple[object, ...]:
    """Return what events tell changes of."""
    in_doubt = member.unreachable_since is None, member.unsteady_since is None
    return member.name, member.state, member.tags, member.health, in_doubt, member.ill


def _compared_fields(member: Member) -> tuple[object, ...]:
    return *_event_fields(member), member.since, member.started
