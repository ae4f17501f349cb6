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
    member_of,
)
from gossip.client.snapshot import Known
from gossip.control.client import LIVE, Message

if TYPE_CHECKING:
    pass


_LEFT = ("left", "blocked", "unknown")


class Replica:
    """What is known of all members now, and those who want to hear what changes.

    One thread at a time changes it; `known`, `add` and `readers` are for any.

    address: the node's own.
    is_held: whether the copy stays as it is: a node that has started again will know more soon.
    """

    def __init__(self, address: str, known: Known | None = None) -> None:
        self.address = address
        self.known = known or Known()
        self.is_held = False
        self._heard: dict[str, Message] | None = None  # since a picture was asked for that isn't here yet
        # Threads add some while another one tells all; each single step on a dict is whole.
        self._readers: dict[int, weakref.ref[Events]] = {}

    def add(self, events: Events) -> None:
        """Tell these events what happens from now on, as long as somebody holds them."""
        readers, key = self._readers, id(events)
        readers[key] = weakref.ref(events, lambda _: readers.pop(key, None))

    @property
    def readers(self) -> list[Events]:
        found = (reader() for reader in list(self._readers.values()))
        return [events for events in found if events is not None]

    # What the node says.

    @property
    def awaits_picture(self) -> bool:
        return self._heard is not None

    def expect_picture(self) -> None:
        """Remember what comes from now on: the picture that was just asked for may be older."""
        self._heard = {}

    def take_picture(self, rows: Iterable[Message]) -> None:
        now = {row["address"]: row for row in rows} | (self._heard or {})
        self._heard = None
        if self.is_held:
            return
        gone = [member for address, member in self.known.members.items() if address not in now]
        changes: dict[str, Member | None] = {member.address: None for member in gone}
        events: list[Event] = [MemberLeft(replace(member, health="left")) for member in gone]
        for row in now.values():
            events += self._compare(row, changes)
        self._publish(changes, events)

    def take_event(self, message: Message) -> None:
        """Take an event, and what is known of its member now."""
        if message["lost"]:
            self.tell(EventsLost(message["lost"]))
        row, event = message["member"], message["event"]
        if row is not None:
            if self._heard is not None:
                self._heard[row["address"]] = row
            if not self.is_held:
                changes: dict[str, Member | None] = {}
                has_new_key = event is not None and event["event"] == "key_changed"
                self._publish(changes, [*self._compare(row, changes, has_new_key)])
        if event is not None and event["event"] == "user_event_heard":
            self.tell(UserEvent(event["name"], event["text"], event["sender"]))

    def suspect_node(self) -> None:
        """Show that the node itself doesn't answer, so that what is known of all others is old."""
        before = self.known.members.get(self.address)
        if before is not None and before.health != "suspect":
            now = replace(before, health="suspect")
            self._publish({self.address: now}, [MemberUpdated(now, before)])

    def _compare(
        self, row: Message, changes: dict[str, Member | None], is_replaced: bool = False
    ) -> Iterator[Event]:
        """Yield what has changed at an address, and put into `changes` who is there now."""
        address = row["address"]
        before = self.known.members.get(address)
        if row["status"] not in LIVE:
            if before is not None:
                changes[address] = None
                has_left = row["status"] in _LEFT
                dead = MemberDead(replace(before, health="dead"), row["blacklisted"] or "")
                yield MemberLeft(replace(before, health="left")) if has_left else dead
            return
        now = member_of(row)
        if before is None or _all_of(before) != _all_of(now):
            changes[address] = now
        if before is not None and (is_replaced or self._is_another(before, now)):
            yield MemberDead(replace(before, health="dead"), "restarted")
            before = None
        if before is None:
            yield MemberJoined(now)
        elif _shown(before) != _shown(now):
            yield MemberUpdated(now, before)

    def _is_another(self, before: Member, now: Member) -> bool:
        """Tell whether another process runs there now, with the key of the first."""
        is_known = bool(before.started and now.started) and now.address != self.address
        return is_known and before.started != now.started

    # What others hear of it.

    def _publish(self, changes: Mapping[str, Member | None], events: Iterable[Event]) -> None:
        """Change the copy, and then tell of it: who hears of a change finds it in the copy."""
        if changes:
            self.known = self.known.changed(changes, self.address)
        for event in events:
            self.tell(event)

    def tell(self, event: Event) -> None:
        about = self._about(event)
        for events in self.readers:
            events.put(event, about)

    def end(self, problem: GossipError | None) -> None:
        for events in self.readers:
            events.end(problem)

    def _about(self, event: Event) -> list[Member] | None:
        match event:
            case EventsLost():
                return None
            case UserEvent():
                sender = self.known.members.get(event.sender)
                return [] if sender is None else [sender]
            case MemberUpdated():
                return [event.member, event.before]
            case MemberJoined() | MemberLeft() | MemberDead():
                return [event.member]


def _shown(member: Member) -> tuple[object, ...]:
    """Return what events tell changes of."""
    in_doubt = member.unreachable_since is None, member.unsteady_since is None
    return member.name, member.state, member.tags, member.health, in_doubt, member.ill


def _all_of(member: Member) -> tuple[object, ...]:
    return *_shown(member), member.since, member.started
