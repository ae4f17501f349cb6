"""What a node shows about itself: plain, immutable values for the shell, HTTP and the tests."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from itertools import islice
from math import isfinite
from typing import TYPE_CHECKING, Any, cast

from msgspec import Struct

from gossip.core.belief.gone import Fate
from gossip.core.effects import Instant
from gossip.core.lines.address import Address, Entry
from gossip.core.lines.ill import Service
from gossip.core.lines.word import BETWEEN, Word
from gossip.core.shown.history import Happening
from gossip.core.shown.provenance import Record

if TYPE_CHECKING:  # programs that only read what nodes show do without the rest
    from gossip.core.adversary import Adversary
    from gossip.core.belief.hearsay import Reputation
    from gossip.core.belief.membership import Membership
    from gossip.core.contact.calls import Calls
    from gossip.core.contact.join_schedule import JoinSchedule
    from gossip.core.contact.standing import Standing
    from gossip.core.contact.streams import Streams
    from gossip.core.settings import LiveSettings
    from gossip.core.shown.convergence import Convergence
    from gossip.core.shown.provenance import Provenance

DEAD_NAMED = 100  # dead members that the metrics name: each is a series
_NOT_IN_LABELS = re.compile(r"[^a-zA-Z0-9_]")


class MemberView(Struct, frozen=True, dict=True):
    """A member, as `members --json`, `watch` and the HTTP pages show it. None is null there: nobody knows."""

    address: str
    state: int | None = None
    timestamp: int | None = None
    age_s: float | None = None  # since it set its state
    contact_s: float | None = None  # since it last answered a pull,
    round_trip_s: float | None = None  # which took so long
    learned_from: str | None = None  # where this node heard of it first
    failures: int = 0  # failed pulls in a row
    is_own: bool = False
    blacklisted: str | None = None  # why it is no member any more, for `gone_s`
    strikes: int = 0
    distrusted_s: float | None = None  # how much longer its hints are ignored
    retry_in_s: float | None = None  # of a blacklisted one; None if the user blocked it
    retries: int = 0  # that failed
    status: str = "ok"  # or `suspect`, what became of it (`fate`), or `unknown`
    name: str | None = None
    tags: Mapping[str, str] = {}
    told_by: str | None = None  # how its last word came: in person, or signed and through whom
    gone_s: float | None = None
    contradicts: bool = False  # whether it said something false about this node lately
    started: int | None = None  # when its process did, in Unix seconds by its own clock
    unreachable_s: float | None = None  # how long this node has not been able to call it, though it lives
    unsteady_s: float | None = None  # how long it has been coming and going
    ill: str | None = None  # why it says that its machine should not be used,
    ill_since: int | None = None  # and since when, in Unix seconds
    usable: bool = True  # whether other programs should be led to it
    notifies: bool = False  # whether it has `notify.urls`, and can tell people of an outage
    failing: tuple[Service, ...] = ()  # its services that fail,
    more_failing: int = 0  # and how many others do
    drained: str | None = None  # why its user keeps it out of use, perhaps ""; None if nobody does

    @cached_property
    def entry(self) -> Entry:
        return Entry(Address.parse(self.address), self.timestamp or 0, self.state or 0)

    @property
    def fate(self) -> Fate | None:
        """What became of it, or None for a member."""
        return None if self.status in ("ok", "suspect") else cast(Fate, self.status)


class Status(Struct, frozen=True):
    """The node in one line."""

    own: Entry
    round: int
    members: int  # the node itself included
    gone: Mapping[Fate, int]  # how many members are off the table, by what became of them
    strategy: str | None  # None for an honest node
    trust: str
    version: int = 0  # another number whenever a member comes or goes, or says something new
    is_called: bool = True  # False while no member has called for so long that perhaps none can reach it
    is_cut_off: bool = False  # whether it lost so many members at once that it is probably cut off itself
    clock_ahead_s: float | None = None  # of the others' clocks, if they refuse its words for that
    is_first: bool = False  # whether the names in `node.join` lead only to this node
    ill: str | None = None  # why it says that its machine should not be used
    strangers: int = 0  # how many are listed that never were members, such as a mistyped address

    @property
    def blacklisted(self) -> int:
        return sum(self.gone.values()) + self.strangers


class ConvergenceView(Struct, frozen=True):
    """How many members are known to have the latest change of a state, which the one at `address` made."""

    address: str
    state: int
    timestamp: int
    since_s: float  # this node learned of the change so long ago
    known: int  # so many members have it,
    members: int  # of so many
    took_s: float | None = None  # until all had it; None while some don't


class Figures(Struct, frozen=True):
    """Counts and sizes that `Status` leaves out."""

    suspects: int
    open_pulls: int
    streams: int
    checks_waiting: int
    table_bytes: int  # as last rendered
    callers: int  # whose connections are open now
    accepted: int  # connections since the start
    unreachable: int = 0  # members that live, but can't be called from here
    unsteady: int = 0  # nodes that come and go all the time


class Story(Struct, frozen=True):
    """What `explain` shows: everything that this node knows about an address."""

    address: Address
    row: MemberView | None  # in `members` or in `blacklist`
    records: tuple[Record, ...]  # what this node heard and found out, oldest first
    wall: float  # now, in Unix seconds
    happened: tuple[Happening, ...] = ()  # to it within a day, oldest first
    well_since: float | None = None  # when it came or came back; None if it was there before this node


class Shown(Struct, eq=False):
    """What a node shows about itself and others. It may go on before all of an iterator is read."""

    _settings: LiveSettings
    _membership: Membership
    _reputation: Reputation
    _calls: Calls
    _streams: Streams
    _standing: Standing
    _joining: JoinSchedule
    _adversary: Adversary
    _convergence: Convergence
    _provenance: Provenance

    def status(self) -> Status:
        membership, standing, own = self._membership, self._standing, self._membership.table.own
        listed = [record for record in membership.gone if record.entry is not None or record.is_barred]
        return Status(
            own=own.entry,
            round=self._calls.rounds,
            members=len(membership.table) + 1,
            gone=Counter(record.fate for record in listed),
            strategy=self._adversary.strategy,
            trust=self._settings.now.gossip.trust,
            version=membership.table.version + membership.detector.version + membership.steadiness.version,
            is_called=standing.is_called,
            is_cut_off=standing.is_cut_off,
            clock_ahead_s=standing.clock_ahead_s,
            is_first=self._joining.leads_to_itself,
            ill=None if own.ill is None else own.ill.why,
            strangers=len(membership.gone) - len(listed),
        )

    def figures(self, callers: int, accepted: int) -> Figures:
        """Return how much there is of what `status` does not count; of callers, what is given."""
        membership = self._membership
        return Figures(
            len(membership.detector),
            len(self._calls),
            len(self._streams),
            len(membership.queue),
            membership.table.rendered_bytes,
            callers,
            accepted,
            membership.detector.unreachable,
            membership.steadiness.unsteady,
        )

    def members(self, now: Instant) -> list[MemberView]:
        """Return all members: the node itself first, then by address."""
        return list(self.each_member(now))

    def each_member(self, now: Instant) -> Iterator[MemberView]:
        """Yield the same. A member that has gone by its turn is left out."""
        table = self._membership.table
        for address in (table.own.address, *sorted(table, key=lambda a: a.sort_key)):
            view = self.member(address, now)
            if view is not None:
                yield view

    def member(self, address: Address, now: Instant) -> MemberView | None:
        """Return a member, the node itself included, or None."""
        membership = self._membership
        own, member = membership.table.own, membership.table.get(address)
        keeps_ill = self._settings.now.health.keep_ill
        if address == own.address:
            usable = own.ill is None or keeps_ill
            said = {"learned_from": "self", "is_own": True, "usable": usable, **_said_in(own)}
            return _row(own.entry, now, own.time_ms / 1000, **said)
        if member is None:
            return None
        strikes, distrusted_s = self._reputation.standing(address, now.mono)
        unreachable_since = membership.detector.unreachable_since(address)
        unsteady_since = membership.steadiness.unsteady_since(address)
        failures = 0 if unreachable_since is not None else membership.detector.tries(address)
        is_fit = member.word is None or member.word.ill is None or keeps_ill
        return _row(
            member.entry,
            now,
            member.entry.timestamp,
            contact_s=_since(member.contacted, now),
            round_trip_s=seconds(member.took_s),
            learned_from=member.source or None,
            failures=failures,
            strikes=strikes,
            distrusted_s=seconds(distrusted_s),
            status="suspect" if failures else "ok",
            told_by=member.told_by,
            contradicts=self._reputation.contradicts(address, now.mono),
            unreachable_s=_since(unreachable_since, now),
            unsteady_s=_since(unsteady_since, now),
            usable=unreachable_since is None and unsteady_since is None and is_fit,
            **_said_in(member.word),
        )

    def senders(self, mark: str) -> list[Address]:
        """Return this node, then the others that send messages to the recipient with this mark."""
        table = self._membership.table
        words = (member.word for member in table.members.values())
        marked = [word.address for word in words if word and mark in word.notifies.split(BETWEEN)]
        return [table.own.address, *sorted(marked, key=lambda address: address.sort_key)]

    def blacklist(self, now: Instant) -> list[MemberView]:
        return list(self.each_blacklisted(now))

    def each_blacklisted(self, now: Instant) -> Iterator[MemberView]:
        for address in sorted((record.address for record in self._membership.gone), key=lambda a: a.sort_key):
            view = self.blacklisted(address, now)
            if view is not None:
                yield view

    def blacklisted(self, address: Address, now: Instant) -> MemberView | None:
        record = self._membership.gone.get(address)
        if record is None:
            return None
        reason = record.failure or record.reason
        fields: dict[str, Any] = {
            "blacklisted": reason if record.successor is None else f"replaced by {record.successor}",
            "retry_in_s": None if record.retry_at is None else seconds(max(0.0, record.retry_at - now.mono)),
            "retries": record.retries,
            "status": record.fate,
            "gone_s": _since(record.since, now),
        }
        if record.entry is None:
            return MemberView(str(address), **fields)
        ill = record.word.ill if record.word else None
        return _row(
            record.entry,
            now,
            record.entry.timestamp,
            name=record.word.name or None if record.word else None,
            tags=record.word.tags if record.word else {},
            unsteady_s=_since(self._membership.steadiness.unsteady_since(address), now),
            drained=None if ill is None else ill.drained,  # then nobody misses it
            ill_since=None if ill is None or ill.drained is None else ill.since,
            **fields,
        )

    def dead(self, now: Instant) -> list[MemberView]:
        """Return the members that were found dead last, the latest first, up to `DEAD_NAMED`."""
        listed = reversed(list(self._membership.gone))
        dead = (each.address for each in listed if each.entry is not None and each.fate == "dead")
        views = (self.blacklisted(address, now) for address in islice(dead, DEAD_NAMED))
        return [view for view in views if view is not None]

    def convergence(self, now: Instant) -> ConvergenceView | None:
        return self._convergence.view(now)

    def explain(self, address: Address, now: Instant) -> Story:
        row = self.member(address, now) or self.blacklisted(address, now)
        return Story(address, row, tuple(self._provenance.of(address)), now.wall)


def _row(entry: Entry, now: Instant, since: float, **fields: Any) -> MemberView:
    """Return the row of a node that said this, `since` in Unix seconds."""
    address, timestamp, state = entry
    age_s = seconds(max(0.0, now.wall - since))
    view = MemberView(str(address), state, timestamp, age_s, **fields)
    view.__dict__["entry"] = entry  # or each reader would parse the address again
    return view


def _said_in(word: Word | None) -> dict[str, Any]:
    if word is None:
        return {}
    said = {"name": word.name or None, "tags": word.tags, "started": word.since}
    said["notifies"] = bool(word.notifies)
    if word.ill is None:
        return said
    return said | {
        "ill": word.ill.why,
        "ill_since": word.ill.since,
        "failing": word.ill.failing,
        "more_failing": word.ill.more_failing,
        "drained": word.ill.drained,
    }


def _since(at: float | None, now: Instant) -> float | None:
    return None if at is None else seconds(max(0.0, now.mono - at))


def seconds(value: float | None) -> float | None:
    """Round to milliseconds; None if the value is unknown or infinite."""
    if value is None or not isfinite(value):
        return None
    return round(1000 * value) / 1000  # in half the time of round(value, 3)


def usable(members: Sequence[MemberView]) -> list[MemberView]:
    """Return the members that this node's own clients can rely on.

    It can call them, they are steady, and their machines are in use.
    If there would be none, return all: better one that may not answer than nobody.
    """
    return [view for view in members if view.usable] or list(members)


def former(rows: Iterable[MemberView]) -> list[MemberView]:
    """Leave out the blacklisted that never were members, such as a mistyped address."""
    return [row for row in rows if row.state is not None]


def prometheus_labels(
    address: str, name: str, state: int | None, status: str, tags: Mapping[str, str]
) -> dict[str, str]:
    """Return what Prometheus can use to relabel a member, from `/sd` and templates."""
    found = {
        "__meta_gossipd_address": address,
        "__meta_gossipd_name": name,
        "__meta_gossipd_state": str(state),
        "__meta_gossipd_status": status,
    }
    for tag, value in sorted(tags.items()):
        found[_tag_label(tag)] = value
    return found


@lru_cache(maxsize=256)  # a cluster uses few names
def _tag_label(tag: str) -> str:
    return "__meta_gossipd_tag_" + _NOT_IN_LABELS.sub("_", tag)
