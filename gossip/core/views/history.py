"""What happened to the members within the last day, for people: at most `KEPT` things.

It is made from the node's events, and kept across a restart. Times are Unix seconds by this node's clock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import count
from typing import Literal, get_args

from msgspec import Struct
from msgspec.structs import replace

from gossip.core import events as ev
from gossip.core.text import printable
from gossip.core.wire.address import Address
from gossip.core.wire.health_tags import parse_health_summary
from gossip.core.wire.record import Record

MAX_HISTORY_ENTRIES = 500
_MAX_ENTRIES_PER_MEMBER = 50  # or fewer, if many happen much: nobody can push out what happened to others
DAY_S = 86_400.0
_SETTLING_S = 60.0  # so long after its start, or after the last one, a node meets members that are older
_RESTART_GRACE_S = 10.0
_DETAIL_MAX = 200  # characters
_NAME = "name"

_ArrivalKind = Literal["started", "joined", "back", "restarted", "steady", "well", "unblocked"]
_DepartureKind = Literal["dead", "left", "misbehaving", "blocked"]
_OtherKind = Literal[
    "unreachable", "unsteady", "false", "ill", "state", "described", "event", "cut off", "in touch"
]
HistoryKind = Literal[_ArrivalKind, _DepartureKind, _OtherKind]
_COALESCED_KINDS = frozenset({"state", "false"})  # of several in a row only the last is kept


class HistoryEntry(Struct, frozen=True):
    """Something that happened to a member, or that it did.

    name: what people called it then.
    detail: the reason, or what is new.
    after_s: how long it had been away, or unsteady.
    failing, more_failing, drained: what is wrong with its machine, as in `MemberView`.
    is_renamed: the detail begins with its new name.
    """

    at: float
    kind: HistoryKind
    member: Address
    name: str = ""
    detail: str = ""
    after_s: float | None = None
    failing: Mapping[str, str] = {}
    more_failing: int = 0
    drained: str | None = None
    is_renamed: bool = False


class History:
    """Takes a node's events; `version` counts what people would see.

    `word_of` returns the last word of a node that is or was a member, if it has one. `kept` and `members` are
    what happened, and who was there, before this node restarted. `was_member` tells whether one that doesn't
    answer ever did: a mistyped address is nobody's death.
    """

    def __init__(
        self,
        own: Address,
        get_record: Callable[[Address], Record | None],
        started_at: float,
        restored: Iterable[HistoryEntry] = (),
        members: Iterable[Address] = (),
        was_member: Callable[[Address], bool] = lambda member: True,
    ) -> None:
        self.version = 0
        self._own = own
        self._get_record = get_record
        self._was_member = was_member
        self._started_at = self._last_discovery_at = started_at
        self._ids = count(1)
        self._entries: dict[int, HistoryEntry] = {}
        self._ids_by_member: dict[Address, list[int]] = {}  # the numbers of what happened to each
        self._process_starts: dict[Address, int] = {}  # when each process began, as the member says
        self._healthy_since: dict[Address, float] = {}
        for each in restored:
            if each.kind == "ill" and not (each.failing or each.more_failing) and each.drained is None:
                ill = parse_health_summary(0, each.detail)  # the release of December 2026 kept only the text
                failing = {service.name: service.why for service in ill.failing}
                each = replace(each, failing=failing, more_failing=ill.more_failing, drained=ill.drained)
            self._add(each)
        for member in members:
            self._detect_restart(member)

    def __iter__(self) -> Iterator[HistoryEntry]:
        return iter(self._entries.values())

    def entries_by_id(self) -> Mapping[int, HistoryEntry]:
        """Return what happened, oldest first, each with a number that it keeps."""
        return self._entries

    def entries_for(self, member: Address) -> list[HistoryEntry]:
        """Return what happened to a member, oldest first."""
        return [self._entries[number] for number in self._ids_by_member.get(member, ())]

    def healthy_since(self, member: Address) -> float | None:
        """Return when a member came, or came back; None if it has been there for as long as this node."""
        return self._healthy_since.get(member)

    def append(
        self, kind: HistoryKind, member: Address, at: float, detail: str = "", after_s: float | None = None
    ) -> None:
        self._add(HistoryEntry(at, kind, member, self._get_name(member), detail, after_s))

    def handle_event(self, event: ev.Event, at: float) -> None:
        match event:
            case ev.PullFinished() | ev.PullFailed():  # by far the most
                return
            case ev.MemberSuspected() | ev.SuspicionCleared():
                self.version += 1
            case ev.MemberForgotten(member) | ev.MemberExcluded(member):
                self._forget(member)
                self.version += 1
            case ev.MemberAdded(member):
                self._detect_restart(member)
                self.version += 1
                if not self._predates_this_node(member, at):
                    self.append("joined", member, at)
            case ev.StateChanged(member) | ev.EntryRefreshed(member) if self._detect_restart(member):
                self.append("restarted", member, at)
            case ev.StateChanged(member, previous, state):
                self.append("state", member, at, f"{state}, before {previous}")
            case ev.OwnStateSet(previous, state):
                self.append("state", self._own, at, f"{state}, before {previous}")
            case ev.MemberDescribed(member, name, tags, _, before, previous_tags):
                if previous_tags is not None:
                    detail = _describe_changes(before or "", name, previous_tags, tags)
                    is_renamed = bool(name) and name != before
                    called = self._get_name(member)
                    self._add(HistoryEntry(at, "described", member, called, detail, is_renamed=is_renamed))
            case ev.UserEventReceived(sender, name, text):
                self.append("event", sender, at, printable(f"{name} {text}".strip(), _DETAIL_MAX))
            case ev.PartitionDetected(lost):
                self.append("cut off", self._own, at, str(lost))
            case ev.PartitionHealed(after_s):
                self.append("in touch", self._own, at, after_s=after_s)
            case _:
                self._handle_status_event(event, at)

    def _handle_status_event(self, event: ev.Event, at: float) -> None:
        match event:
            case ev.MemberBlacklisted(member, "misbehaving"):
                self.append("misbehaving", member, at)
            case ev.MemberBlacklisted(member, reason) if reason == "left" or self._is_drained(member):
                self.append("left", member, at)
            case ev.MemberBlacklisted(member, reason) if self._was_member(member):
                self.append("dead", member, at, reason)
            case ev.MemberRejoined(member, _, after_s):
                self._detect_restart(member)
                if self._ids_by_member.get(member):
                    self.append("back", member, at, after_s=after_s)
                else:  # it was called in vain before it ever was a member
                    self.append("joined", member, at)
            case ev.MemberUnreachable(member):
                self.append("unreachable", member, at)
            case ev.MemberFlapping(member, changes):
                self.append("unsteady", member, at, str(changes))
            case ev.MemberStable(member, after_s):
                self.append("steady", member, at, after_s=after_s)
            case ev.PeerDistrusted(member) | ev.StrikeGiven(member) | ev.OwnEntryRefuted(member):
                self.append("false", member, at)
            case ev.MemberUnhealthy(member, why):
                what = event.failing, event.more_failing, event.drained
                self._add(HistoryEntry(at, "ill", member, self._get_name(member), why, None, *what))
            case ev.MemberHealthy(member, after_s):
                self.append("well", member, at, after_s=after_s)
            case ev.MemberBlocked(member):
                self.append("blocked", member, at)
            case ev.MemberUnblocked(member):
                fates = [
                    each.kind for each in self.entries_for(member) if each.kind in get_args(_DepartureKind)
                ]
                self.append("unblocked", member, at, "" if fates[-1:] in ([], ["blocked"]) else "forgotten")
                self._forget(member)
            case _:
                pass

    def _forget(self, member: Address) -> None:
        """Drop the state of a node that is neither a member nor a tombstone any more."""
        self._healthy_since.pop(member, None)
        self._process_starts.pop(member, None)

    def _get_name(self, member: Address) -> str:
        word, before = self._get_record(member), self._ids_by_member.get(member)
        if word is None and before:  # it has just been forgotten
            return self._entries[before[-1]].name
        return word.name if word is not None else ""

    def _is_drained(self, member: Address) -> bool:
        """Tell whether a member was kept out of use: then its end is no trouble."""
        word = self._get_record(member)
        return (
            word is not None and word.health_failure is not None and word.health_failure.drained is not None
        )

    def _predates_this_node(self, member: Address, at: float) -> bool:
        """Tell whether a new member is new only to this node, which has just started."""
        word = self._get_record(member)
        since = word.started_at if word is not None else None
        # Nodes that start together are up within a minute of each other.
        was_here = at - self._last_discovery_at < _SETTLING_S and (
            since is None or since < self._started_at - _SETTLING_S
        )
        if was_here and since is not None:
            self._last_discovery_at = at  # it takes minutes to meet 10,000
        return was_here

    def _detect_restart(self, member: Address) -> bool:
        """Note when a member's process began; return whether it is another process than before."""
        word = self._get_record(member)
        if word is None or word.started_at is None:
            return False
        before = self._process_starts.get(member)
        self._process_starts[member] = word.started_at
        return before is not None and word.started_at > before

    def _add(self, new: HistoryEntry) -> None:
        for number in self._ids_by_member.get(new.member, ())[-1:]:
            last = self._entries[number]
            if last.kind == "left" and new.kind == "back":
                # It left and came back at once, so it was restarted: show one line, not two.
                new = HistoryEntry(new.at, "restarted", new.member, new.name, "", new.after_s)
                self._drop(number)
            elif (
                new.kind == "restarted"
                and last.kind in get_args(_ArrivalKind)
                and new.at < last.at + _RESTART_GRACE_S
            ):
                if new.member != self._own:
                    return  # it is back, and its new word came a moment later
            elif last.kind == new.kind == "ill" and _failure_signature(last) == _failure_signature(new):
                # Only what a check prints is new. Some print another number each time.
                self._entries[number] = replace(new, at=last.at)
                self.version += 1
                return
            elif last.kind == new.kind and new.kind in _COALESCED_KINDS:
                self._drop(number)
        is_forgotten = new.kind == "steady" and new.member not in self._healthy_since  # while it was flapping
        if new.kind in get_args(_ArrivalKind) and not is_forgotten:
            self._healthy_since[new.member] = new.at
        number = next(self._ids)
        self._entries[number] = new
        own = self._ids_by_member.setdefault(new.member, [])
        own.append(number)
        self.version += 1
        if len(own) > _MAX_ENTRIES_PER_MEMBER:
            self._drop_most_frequent(own)
        if len(self._entries) > MAX_HISTORY_ENTRIES:
            self._drop_most_frequent(max(self._ids_by_member.values(), key=len))
        while next(iter(self._entries.values())).at < new.at - DAY_S:
            self._drop(next(iter(self._entries)))

    def _drop_most_frequent(self, numbers: list[int]) -> None:
        """Drop the oldest of what happens to a member most often, so that its one death stays."""
        kinds = Counter(self._entries[number].kind for number in numbers)
        ((often, _),) = kinds.most_common(1)
        self._drop(next(number for number in numbers if self._entries[number].kind == often))

    def _drop(self, number: int) -> None:
        member = self._entries.pop(number).member
        self._ids_by_member[member].remove(number)
        if not self._ids_by_member[member]:
            del self._ids_by_member[member]


def _failure_signature(each: HistoryEntry) -> tuple[object, ...]:
    return each.failing.keys(), each.more_failing, each.drained


def _describe_changes(before: str, name: str, old: Mapping[str, str], new: Mapping[str, str]) -> str:
    """Say what is new in a name and tags: `version 2.4.2, before 2.4.1`."""
    pairs = {_NAME: (before, name)} | {tag: (old.get(tag), new.get(tag)) for tag in sorted({*old, *new})}
    changed = []
    for what, (was, now) in pairs.items():
        if was != now:
            said = (now if what == _NAME else f"{what} {now}") if now else f"no {what} any more"
            changed.append(f"{said}, before {was}" if was and now else said)
    return printable("; ".join(changed), _DETAIL_MAX)
