"""The library's public value types and exceptions.

Members and events are immutable, and can be hashed, compared and pickled. `Member` is a released interface
with other fields than the one of templates (`gossip.common.control.members`), so the two cannot be merged.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from time import time
from typing import TYPE_CHECKING, Any, Literal, NoReturn

from gossip.client.values import format_tag
from gossip.common.control.rows import MemberRow
from gossip.core.views.selection import (
    AVAILABLE,
    Availability,
    Policy,
    find_availability,
)

_RESERVED_PREFIX = "gossipd."  # tags that gossipd sets itself; the library hides them
NOBODY_ADDRESS = "nobody.invalid:0"  # never resolves (RFC 6761); an empty host would mean this host


class Tags(dict[str, str]):
    """A member's tags: an immutable, hashable dict. Any attempt to change it raises TypeError."""

    def _refuse(self, *args: object, **kwargs: object) -> NoReturn:
        raise TypeError("a member's tags can't be changed here; use set_tags to change your own node's tags")

    __setitem__ = __delitem__ = __ior__ = _refuse
    clear = pop = popitem = setdefault = update = _refuse

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))

    def __reduce__(self) -> tuple[type[Tags], tuple[dict[str, str]]]:
        return Tags, (dict(self),)


@dataclass(frozen=True, slots=True)
class FailingCheck:
    """A member's failing health check.

    why: the reason, such as `HTTP 503`; "" if it did not fit in the member's record.
    affects: the tags whose queries omit the member, such as `("redis", "role=cache")`. None means the whole
        host, and an empty tuple that the failure has no effect on `discover`.
    """

    name: str
    why: str = ""
    affects: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Member:
    """A snapshot of one member, as this node saw it. Two Members are equal if their addresses are.

    address: the member's `ip:port`, unique in the cluster.
    name: its name, or "". Names need not be unique.
    state: a digit from 0 to 9 whose meaning is up to you. Liveness is in `health`.
    tags: its tags, as an immutable mapping.
    health: `ok`, or `suspect` if it failed the last probe. For a former member, `dead` or `left`.
    since: when it set its state, in Unix seconds by its own clock.
    started: when its process started, by the same clock; 0 if it does not report that.
    unreachable_since: when it became unreachable from this node although alive, in Unix seconds; or None.
    unsteady_since: when it began flapping (dying or pausing repeatedly), in Unix seconds; or None.
    ill: why it reports itself as unhealthy, such as a failing health check; "" if it does not.
    failing: its failing health checks, including those that affect nothing and therefore leave `ill` empty.
    availability, policy, certified_tags: the input of `discover` and `instances`; not a stable interface.

    >>> Member("10.0.0.7:5001", tags={"role": "cache"}).host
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
    failing: tuple[FailingCheck, ...] = field(default=(), compare=False, repr=False)
    availability: Availability = field(default=AVAILABLE, compare=False, repr=False)
    policy: Policy = field(default=Policy(), compare=False, repr=False)
    certified_tags: Mapping[str, str] = field(default=Tags(), compare=False, repr=False)

    def __bool__(self) -> bool:
        """False only for the placeholder that `owner` and `oldest` return while nobody is in service."""
        return self.address != NOBODY_ADDRESS

    @property
    def host(self) -> str:
        """The IP address without the port. An IPv6 address has no brackets."""
        return self.address.rpartition(":")[0].strip("[]")

    @property
    def unreachable_s(self) -> float | None:
        """For how many seconds the member has been alive but not directly reachable; otherwise None."""
        return _age_s(self.unreachable_since)

    @property
    def unsteady_s(self) -> float | None:
        """For how many seconds the member has been flapping; None if it is stable."""
        return _age_s(self.unsteady_since)

    def has(self, tags: Mapping[str, str]) -> bool:
        """Return whether the member has all these tags. An empty value matches a missing tag.

        >>> Member("10.0.0.7:5001", tags={"role": "cache", "zone": "eu"}).has({"role": "cache"})
        True
        """
        return all(self.tags.get(name, "") == format_tag(value) for name, value in tags.items())


@dataclass(frozen=True, slots=True)
class Instance:
    """One instance of a named service, as `Cluster.instances` returns it.

    member: the member that runs it.
    port_tag, port: the tag that holds its port, and that port; "" and 0 if the service has no `port_tag`.

    >>> Instance(Member("10.0.0.7:5001"), "http", 8080).address
    '10.0.0.7:8080'
    """

    member: Member
    port_tag: str
    port: int

    @property
    def host(self) -> str:
        """The IP address without the port. An IPv6 address has no brackets."""
        return self.member.host

    @property
    def address(self) -> str:
        """The `ip:port` of the instance. An IPv6 address has brackets."""
        return f"{self.member.address.rpartition(':')[0]}:{self.port}"


if TYPE_CHECKING:  # a union lets type checkers verify that a `match` is exhaustive
    _Base = object
    type Event = MemberJoined | MemberUpdated | MemberLeft | MemberDead | UserEvent | EventsLost
else:

    class Event:
        """The base class of all events."""

        __slots__ = ()

    _Base = Event


@dataclass(frozen=True, slots=True)
class MemberJoined(_Base):
    """A node joined the cluster, or rejoined it."""

    member: Member


@dataclass(frozen=True, slots=True)
class MemberUpdated(_Base):
    """A member changed; `before` is its previous value.

    Reported are changes of `name`, `state`, `tags`, `health`, `ill` and `failing`, and the start or end of
    being unreachable or flapping.
    """

    member: Member
    before: Member


@dataclass(frozen=True, slots=True)
class MemberLeft(_Base):
    """A member left gracefully, or was blocked by an operator. `member` is its last known value."""

    member: Member


@dataclass(frozen=True, slots=True)
class MemberDead(_Base):
    """A member failed without leaving. `reason` is this node's evidence, such as `refused`.

    The reason is `restarted` if a new process already runs at the address, and `address_taken` if that
    process is on another host. A MemberJoined then follows at once. The reason is `replaced` if the host
    already runs at another address. It is `unknown` if the node no longer knows the member, as after the
    node's restart without data. Such a member may have crashed or left.
    """

    member: Member
    reason: str


@dataclass(frozen=True, slots=True)
class UserEvent(_Base):
    """An event that a member sent with `send_event`; `sender` is that member's address.

    Any member can send one, so do not treat it as an authorisation.
    """

    name: str
    text: str
    sender: str


@dataclass(frozen=True, slots=True)
class EventsLost(_Base):
    """Events were dropped at this point of the stream. Call `members()` for the current state.

    count: how many were dropped; 0 if that is unknown because the node was disconnected.
    """

    count: int


@dataclass(frozen=True, slots=True)
class Move:
    """`key` moved from the member `before` to `owner`. Either is None if the key had no owner."""

    key: Any
    before: Member | None
    owner: Member | None


@dataclass(frozen=True, slots=True)
class Question:
    """A query, as passed to a handler registered with `Cluster.answers`. `sender` is an address."""

    name: str
    text: str
    sender: str


@dataclass(frozen=True, slots=True)
class Answer:
    """One member's reply to `Cluster.ask`.

    address, name: the member that was queried.
    text: its answer; "" if there is a problem.
    problem: why there is no answer, such as a timeout; "" on success.
    took_s: how long the query took, in seconds.
    is_truncated: `text` has only the first 8,192 bytes of a hook's output.
    """

    address: str
    name: str
    text: str
    problem: str
    took_s: float
    is_truncated: bool = False


def member_from_row(row: MemberRow) -> Member:
    """Convert a live member's row from the control socket into a Member, hiding reserved tags."""
    return Member(
        address=row.address,
        name=row.name,
        state=row.state or 0,
        tags=Tags({name: value for name, value in row.tags.items() if not name.startswith(_RESERVED_PREFIX)}),
        health="suspect" if row.status == "suspect" else "ok",
        since=row.timestamp,
        started=row.started or 0,
        unreachable_since=_age_to_timestamp(row.unreachable_s),
        unsteady_since=_age_to_timestamp(row.flapping_s),
        ill=row.unhealthy_reason,
        failing=tuple([FailingCheck(each.name, each.why, each.affects) for each in row.failing]),
        availability=find_availability(row),
        policy=row.policy,
        certified_tags=Tags(row.certified_tags),
    )


def _age_to_timestamp(age_s: float | None) -> float | None:
    """Return the Unix time `age_s` seconds ago, or None for None."""
    return None if age_s is None else time() - age_s


def _age_s(since: float | None) -> float | None:
    """Return the seconds since a Unix time (never negative), or None for None."""
    return None if since is None else max(0.0, time() - since)


# Exceptions.

CLOSED_MESSAGE = "this Cluster is closed; create a new one"
ENDED_MESSAGE = "the node at {} has stopped; create a new Cluster"


class GossipError(Exception):
    """The base class of this library's exceptions."""


class NodeFailed(GossipError):
    """The node could not start. The message includes the node's own error, if it printed one."""


class NodeGone(GossipError):
    """The node does not respond or has exited, or the Cluster is closed."""


class Refused(GossipError):
    """The node rejected a request. The message gives the reason."""


class NoMember(GossipError, LookupError):
    """No live member has the tags given to `owner` or `oldest`."""


class NoService(GossipError, LookupError):
    """The node defines no service of the name given to `instances`."""


class TooFew(GossipError, TimeoutError):
    """`wait_for` timed out. The message states how many members were found."""
