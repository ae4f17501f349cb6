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
from gossip.core.wire.health_tags import released
from gossip.core.wire.record import Word

KEPT = 500
_KEPT_OF_ONE = 50  # or fewer, if many happen much: nobody can push out what happened to others
DAY_S = 86_400.0
_SETTLING_S = 60.0  # so long after its start, or after the last one, a node meets members that are older
_LATE_S = 10.0
_DETAIL_MAX = 200  # characters
_NAME = "name"

_Came = Literal["started", "joined", "back", "restarted", "steady", "well", "unblocked"]
_Went = Literal["dead", "left", "misbehaving", "blocked"]
_Is = Literal["unreachable", "unsteady", "false", "ill", "state", "described", "event", "cut off", "in touch"]
Kind = Literal[_Came, _Went, _Is]
_OFTEN = frozenset({"state", "false"})  # of several in a row only the last is kept


class Happening(Struct, frozen=True):
    """Something that happened to a member, or that it did.

    name: what people called it then.
    detail: the reason, or what is new.
    after_s: how long it had been away, or unsteady.
    failing, more_failing, drained: what is wrong with its machine, as in `MemberView`.
    is_renamed: the detail begins with its new name.
    """

    at: float
    kind: Kind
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
        word_of: Callable[[Address], Word | None],
        began: float,
        kept: Iterable[Happening] = (),
        members: Iterable[Address] = (),
        was_member: Callable[[Address], bool] = lambda member: True,
    ) -> None:
        self.version = 0
        self._own = own
        self._word_of = word_of
        self._was_member = was_member
        self._began = self._met_at = began
        self._numbers = count(1)
        self._happened: dict[int, Happening] = {}
        self._of: dict[Address, list[int]] = {}  # the numbers of what happened to each
        self._started: dict[Address, int] = {}  # when each process began, as the member says
        self._well_since: dict[Address, float] = {}
        for each in kept:
            if each.kind == "ill" and not (each.failing or each.more_failing) and each.drained is None:
                ill = released(0, each.detail)  # the release of December 2026 kept only the text
                failing = {service.name: service.why for service in ill.failing}
                each = replace(each, failing=failing, more_failing=ill.more_failing, drained=ill.drained)
            self._add(each)
        for member in members:
            self._is_restarted(member)

    def __iter__(self) -> Iterator[Happening]:
        return iter(self._happened.values())

    def numbered(self) -> Mapping[int, Happening]:
        """Return what happened, oldest first, each with a number that it keeps."""
        return self._happened

    def of(self, member: Address) -> list[Happening]:
        """Return what happened to a member, oldest first."""
        return [self._happened[number] for number in self._of.get(member, ())]

    def well_since(self, member: Address) -> float | None:
        """Return when a member came, or came back; None if it has been there for as long as this node."""
        return self._well_since.get(member)

    def note(
        self, kind: Kind, member: Address, at: float, detail: str = "", after_s: float | None = None
    ) -> None:
        self._add(Happening(at, kind, member, self._name_of(member), detail, after_s))

    def take(self, event: ev.Event, at: float) -> None:
        match event:
            case ev.PullFinished() | ev.PullFailed():  # by far the most
                return
            case ev.MemberSuspected() | ev.MemberAnswered():
                self.version += 1
            case ev.MemberForgotten(member) | ev.MemberExcluded(member):
                self._forget(member)
                self.version += 1
            case ev.MemberAdded(member):
                self._is_restarted(member)
                self.version += 1
                if not self._was_here_before(member, at):
                    self.note("joined", member, at)
            case ev.StateChanged(member) | ev.EntryRestamped(member) if self._is_restarted(member):
                self.note("restarted", member, at)
            case ev.StateChanged(member, previous, state):
                self.note("state", member, at, f"{state}, before {previous}")
            case ev.OwnStateSet(previous, state):
                self.note("state", self._own, at, f"{state}, before {previous}")
            case ev.MemberDescribed(member, name, tags, _, before, previous_tags):
                if previous_tags is not None:
                    detail = _changes(before or "", name, previous_tags, tags)
                    is_renamed = bool(name) and name != before
                    called = self._name_of(member)
                    self._add(Happening(at, "described", member, called, detail, is_renamed=is_renamed))
            case ev.UserEventHeard(sender, name, text):
                self.note("event", sender, at, printable(f"{name} {text}".strip(), _DETAIL_MAX))
            case ev.CutOff(lost):
                self.note("cut off", self._own, at, str(lost))
            case ev.BackInTouch(after_s):
                self.note("in touch", self._own, at, after_s=after_s)
            case _:
                self._take_fate(event, at)

    def _take_fate(self, event: ev.Event, at: float) -> None:
        match event:
            case ev.MemberBlacklisted(member, "misbehaving"):
                self.note("misbehaving", member, at)
            case ev.MemberBlacklisted(member, reason) if reason == "left" or self._is_drained(member):
                self.note("left", member, at)
            case ev.MemberBlacklisted(member, reason) if self._was_member(member):
                self.note("dead", member, at, reason)
            case ev.MemberForgiven(member, _, after_s):
                self._is_restarted(member)
                if self._of.get(member):
                    self.note("back", member, at, after_s=after_s)
                else:  # it was called in vain before it ever was a member
                    self.note("joined", member, at)
            case ev.MemberUnreachable(member):
                self.note("unreachable", member, at)
            case ev.MemberUnsteady(member, changes):
                self.note("unsteady", member, at, str(changes))
            case ev.MemberSteady(member, after_s):
                self.note("steady", member, at, after_s=after_s)
            case ev.PeerDistrusted(member) | ev.StrikeGiven(member) | ev.OwnEntryRefuted(member):
                self.note("false", member, at)
            case ev.MemberIll(member, why):
                what = event.failing, event.more_failing, event.drained
                self._add(Happening(at, "ill", member, self._name_of(member), why, None, *what))
            case ev.MemberWell(member, after_s):
                self.note("well", member, at, after_s=after_s)
            case ev.MemberBlocked(member):
                self.note("blocked", member, at)
            case ev.MemberUnblocked(member):
                fates = [each.kind for each in self.of(member) if each.kind in get_args(_Went)]
                self.note("unblocked", member, at, "" if fates[-1:] in ([], ["blocked"]) else "forgotten")
                self._forget(member)
            case _:
                pass

    def _forget(self, member: Address) -> None:
        """Drop the state of a node that is neither a member nor a tombstone any more."""
        self._well_since.pop(member, None)
        self._started.pop(member, None)

    def _name_of(self, member: Address) -> str:
        word, before = self._word_of(member), self._of.get(member)
        if word is None and before:  # it has just been forgotten
            return self._happened[before[-1]].name
        return word.name if word is not None else ""

    def _is_drained(self, member: Address) -> bool:
        """Tell whether a member was kept out of use: then its end is no trouble."""
        word = self._word_of(member)
        return word is not None and word.ill is not None and word.ill.drained is not None

    def _was_here_before(self, member: Address, at: float) -> bool:
        """Tell whether a new member is new only to this node, which has just started."""
        word = self._word_of(member)
        since = word.since if word is not None else None
        # Nodes that start together are up within a minute of each other.
        was_here = at - self._met_at < _SETTLING_S and (since is None or since < self._began - _SETTLING_S)
        if was_here and since is not None:
            self._met_at = at  # it takes minutes to meet 10,000
        return was_here

    def _is_restarted(self, member: Address) -> bool:
        """Note when a member's process began; return whether it is another process than before."""
        word = self._word_of(member)
        if word is None or word.since is None:
            return False
        before = self._started.get(member)
        self._started[member] = word.since
        return before is not None and word.since > before

    def _add(self, new: Happening) -> None:
        for number in self._of.get(new.member, ())[-1:]:
            last = self._happened[number]
            if last.kind == "left" and new.kind == "back":
                # It left and came back at once, so it was restarted: show one line, not two.
                new = Happening(new.at, "restarted", new.member, new.name, "", new.after_s)
                self._drop(number)
            elif new.kind == "restarted" and last.kind in get_args(_Came) and new.at < last.at + _LATE_S:
                if new.member != self._own:
                    return  # it is back, and its new word came a moment later
            elif last.kind == new.kind == "ill" and _services_of(last) == _services_of(new):
                # Only what a check prints is new. Some print another number each time.
                self._happened[number] = replace(new, at=last.at)
                self.version += 1
                return
            elif last.kind == new.kind and new.kind in _OFTEN:
                self._drop(number)
        is_forgotten = new.kind == "steady" and new.member not in self._well_since  # while it was flapping
        if new.kind in get_args(_Came) and not is_forgotten:
            self._well_since[new.member] = new.at
        number = next(self._numbers)
        self._happened[number] = new
        own = self._of.setdefault(new.member, [])
        own.append(number)
        self.version += 1
        if len(own) > _KEPT_OF_ONE:
            self._drop_most_frequent(own)
        if len(self._happened) > KEPT:
            self._drop_most_frequent(max(self._of.values(), key=len))
        while next(iter(self._happened.values())).at < new.at - DAY_S:
            self._drop(next(iter(self._happened)))

    def _drop_most_frequent(self, numbers: list[int]) -> None:
        """Drop the oldest of what happens to a member most often, so that its one death stays."""
        kinds = Counter(self._happened[number].kind for number in numbers)
        ((often, _),) = kinds.most_common(1)
        self._drop(next(number for number in numbers if self._happened[number].kind == often))

    def _drop(self, number: int) -> None:
        member = self._happened.pop(number).member
        self._of[member].remove(number)
        if not self._of[member]:
            del self._of[member]


def _services_of(each: Happening) -> tuple[object, ...]:
    return each.failing.keys(), each.more_failing, each.drained


def _changes(before: str, name: str, old: Mapping[str, str], new: Mapping[str, str]) -> str:
    """Say what is new in a name and tags: `version 2.4.2, before 2.4.1`."""
    pairs = {_NAME: (before, name)} | {tag: (old.get(tag), new.get(tag)) for tag in sorted({*old, *new})}
    changed = []
    for what, (was, now) in pairs.items():
        if was != now:
            said = (now if what == _NAME else f"{what} {now}") if now else f"no {what} any more"
            changed.append(f"{said}, before {was}" if was and now else said)
    return printable("; ".join(changed), _DETAIL_MAX)
