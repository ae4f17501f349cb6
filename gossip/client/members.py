"""Members and events, as programs get them. All are frozen and can be hashed, compared and pickled."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from time import time
from typing import TYPE_CHECKING, Any, Literal, NoReturn, TypeAlias

RESERVED_TAG_PREFIX = "gossipd."  # the node's program says these itself; they are no tags of its user
_STARTED_TAG = "gossipd.since"  # released nodes pass it on as an ordinary tag


class Tags(dict[str, str]):
    """A member's tags: a dict that can't be changed, so that it can be hashed."""

    def _refuse(self, *args: object, **kwargs: object) -> NoReturn:
        raise TypeError("a member's tags can't be changed here; set_tags changes those of your own node")

    __setitem__ = __delitem__ = __ior__ = _refuse
    clear = pop = popitem = setdefault = update = _refuse

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))

    def __reduce__(self) -> tuple[type[Tags], tuple[dict[str, str]]]:
        return Tags, (dict(self),)


@dataclass(frozen=True, slots=True)
class Member:
    """A member, as this node knew it when you asked. Two are equal if their addresses are.

    address: `ip:port`, which no other member has.
    name: what it calls itself, or "". Others may use the same name.
    state: its digit, 0 to 9.
    tags: what else it says about itself.
    health: `ok`, or `suspect` if it did not answer the last call; `dead` or `left` in the event that says so.
    since: when it set its state, in Unix seconds by its own clock.
    started: when its process started, by the same clock; 0 if it doesn't say so.
    unreachable_since: since when this node can't call it, though it lives, in Unix seconds; or None.
    unsteady_since: since when it dies and comes back all the time, or None.
    ill: why it says that its machine should not be used now, such as a failing service; or "".

    >>> Member("10.0.0.7:5001", tags=Tags(role="cache")).host
    '10.0.0.7'
    """

    address: str
    name: str = field(default="", compare=False)
    state: int = field(default=0, compare=False)
    tags: Mapping[str, str] = field(default=Tags(), compare=False)
    health: Literal["ok", "suspect", "dead", "left"] = field(default="ok", compare=False)
    since: int = field(default=0, compare=False)
    started: int = field(default=0, compare=False)
    unreachable_since: float | None = field(default=None, compare=False, repr=False)
    unsteady_since: float | None = field(default=None, compare=False, repr=False)
    ill: str = field(default="", compare=False, repr=False)

    @property
    def host(self) -> str:
        """Its IP, without brackets."""
        return self.address.rpartition(":")[0].strip("[]")

    @property
    def unreachable_s(self) -> float | None:
        """How long this node has not been able to call it, though it lives; None if it can."""
        return _age_s(self.unreachable_since)

    @property
    def unsteady_s(self) -> float | None:
        """How long it has been dying and coming back; None if it is steady."""
        return _age_s(self.unsteady_since)

    def has(self, tags: Mapping[str, str]) -> bool:
        """Tell whether it has all these tags. An empty value is for members without the tag.

        >>> Member("10.0.0.7:5001", tags=Tags(role="cache", zone="eu")).has({"role": "cache"})
        True
        """
        return all(self.tags.get(name, "") == value for name, value in tags.items())


if TYPE_CHECKING:  # so type checkers find what a `match` forgets
    _Base = object
    Event: TypeAlias = "MemberJoined | MemberUpdated | MemberLeft | MemberDead | UserEvent | EventsLost"
else:

    class Event:
        """The base of all events."""

        __slots__ = ()

    _Base = Event


@dataclass(frozen=True, slots=True)
class MemberJoined(_Base):
    """A node became a member, or is one again."""

    member: Member


@dataclass(frozen=True, slots=True)
class MemberUpdated(_Base):
    """A member has another state, name, tags or health than `before`, or is unreachable or unsteady now."""

    member: Member
    before: Member


@dataclass(frozen=True, slots=True)
class MemberLeft(_Base):
    """A member stopped in order, or was blocked by hand. `member` is the last that was known of it."""

    member: Member


@dataclass(frozen=True, slots=True)
class MemberDead(_Base):
    """A member died: it went away without a word. `reason` is why this node thinks so, such as `refused`.

    It is `restarted` if another process has taken its place already. A MemberJoined follows at once.
    """

    member: Member
    reason: str


@dataclass(frozen=True, slots=True)
class UserEvent(_Base):
    """A member sent an event with `send_event`; `sender` is its address."""

    name: str
    text: str
    sender: str


@dataclass(frozen=True, slots=True)
class EventsLost(_Base):
    """Events are missing here; `members()` has what they led to.

    count: how many; 0 if nobody knows, as the node was away.
    """

    count: int


@dataclass(frozen=True, slots=True)
class Move:
    """A key has another `owner` than `before`. Either is None if no live member has the tags."""

    key: Any
    before: Member | None
    owner: Member | None


@dataclass(frozen=True, slots=True)
class Question:
    """What a member asks, for a function that `answers` it; `sender` is its address."""

    name: str
    text: str
    sender: str


@dataclass(frozen=True, slots=True)
class Answer:
    """What a member answered to a question; `problem` says why there is no answer, or is ""."""

    address: str
    name: str
    text: str
    problem: str
    took_s: float


def member_from_row(row: Mapping[str, Any]) -> Member:
    """Return the member that a row of the control socket describes."""
    tags, started = row["tags"], row.get("started")
    if any(name.startswith(RESERVED_TAG_PREFIX) for name in tags):
        since = tags.get(_STARTED_TAG, "")
        started = started or (int(since) if since.isascii() and since.isdigit() else 0)
        tags = {name: value for name, value in tags.items() if not name.startswith(RESERVED_TAG_PREFIX)}
    return Member(
        row["address"],
        row["name"] or "",
        row["state"] or 0,
        Tags(tags),
        "suspect" if row["status"] == "suspect" else "ok",
        row["timestamp"] or 0,
        started or 0,
        _age_to_timestamp(row.get("unreachable_s")),
        _age_to_timestamp(row.get("unsteady_s")),
        row.get("ill") or "",
    )


def _age_to_timestamp(age_s: float | None) -> float | None:
    return None if age_s is None else time() - age_s


def _age_s(since: float | None) -> float | None:
    return None if since is None else max(0.0, time() - since)


# What can go wrong for a program that uses a Cluster. The text of each says what to do.

CLOSED_MESSAGE = "this Cluster is closed; make a new one"
ENDED_MESSAGE = "the node at {} has ended; make a new Cluster"


class GossipError(Exception):
    """The base of all errors of this library."""


class NodeFailed(GossipError):
    """The node didn't start; the text is what it said."""


class NodeGone(GossipError):
    """The node can't be reached."""


class Refused(GossipError):
    """The node refused to do something; the text is why."""


class NoMember(GossipError, LookupError):
    """No live member has the tags that a key's owner must have."""


class TooFew(GossipError, TimeoutError):
    """There weren't enough members in time; the text is how many there are."""
