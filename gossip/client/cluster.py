"""`Cluster`: the members of a cluster, for a program that is one of them."""

from __future__ import annotations

import json
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from os import PathLike
from types import TracebackType
from typing import Any, NoReturn, Self, TypeVar, overload

from gossip.client.arguments import merge_settings, normalize_tags
from gossip.client.connection import connect_to_node
from gossip.client.events import Events
from gossip.client.members import Answer, GossipError, Member, NoMember, Tags, TooFew
from gossip.client.moves import Moves
from gossip.client.process import NodeProcess
from gossip.client.queries import QueryHandler, QueryHandlers
from gossip.client.session import NodeSession, Session
from gossip.client.snapshot import MemberSnapshot
from gossip.client.timeouts import Deadline
from gossip.control.client import ControlClient

_CHANGE_VISIBLE_TIMEOUT_S = 1.0
_NO_WAIT_RESOLVE_TIMEOUT_S = 0.1  # how long the names of members may hold up a program that doesn't wait
_QUERY_TIMEOUT_MAX_S = 600.0  # as long as nodes wait for an answer
_Function = TypeVar("_Function", bound=QueryHandler)


class Members:
    """What a node knows of all members, itself included. Nothing here waits for it."""

    _session: Session

    @property
    def address(self) -> str:
        """This node's address, `ip:port`."""
        return self._session.address

    @property
    def me(self) -> Member:
        """This node.

        >>> cluster.me.name
        'web-1'
        """
        known = self._session.snapshot
        return known.members[known.own_address or self.address]

    def members(self, **tags: str) -> list[Member]:
        """Return the live members that have these tags, this node included. It doesn't wait for the node.

        Only the first call in a process that was forked does so, for some milliseconds.

        >>> len(cluster.members(role="cache")), len(cluster.members(role="db"))
        (1, 0)
        """
        return [*self._session.snapshot.select(tags).members]

    def owner(self, key: object, /, **tags: str) -> Member:
        """Return the live member with these tags that is responsible for a key, or raise NoMember.

        All nodes that know the same members name the same one. While they don't, as when the network is
        split, two can name different ones: this is no lock. A key is a text, a number or bytes, or a tuple of
        these; a text and the same as bytes are two keys.

        >>> cluster.owner("user:42", role="cache") == cluster.me
        True
        """
        return _require_member(self._session.snapshot.select(tags).owner(key), tags)

    def owners(self, key: object, /, **tags: str) -> list[Member]:
        """Return all live members with these tags, in the order in which they are responsible for a key.

        If the first one doesn't answer, ask the next: that one will own the key if the first one is dead.

        >>> cluster.owners("user:42", role="cache")[:2] == [cluster.me]
        True
        """
        return self._session.snapshot.select(tags).owners(key)

    def oldest(self, **tags: str) -> Member:
        """Return the live member with these tags whose process runs longest, or raise NoMember.

        So a newcomer changes nothing, and another one follows only when this one is gone. Processes say when
        they started by their own clocks; those of versions that don't say so come last. This is no lock.

        >>> cluster.oldest(role="cache") == cluster.me
        True
        """
        return _require_member(self._session.snapshot.select(tags).oldest(), tags)


class Cluster(Members):
    """A node of this program's own, at `address`, and what it knows of all members.

    The node runs in a process of its own. It leaves the cluster when this is closed, when nothing holds this
    any more, or when the program ends or is stopped. If the program is killed, the node dies with it.

    >>> with Cluster(name="web-1", tags={"role": "cache"}) as cluster:
    ...     [member.name for member in cluster.members(role="cache")]
    ['web-1']

    The examples of the methods go on from there.
    """

    def __init__(
        self,
        join: str | Iterable[str] | None = None,
        *,
        listen: str = "",
        name: str = "",
        state: int = 0,
        tags: Mapping[str, str] | None = None,
        secret: str | PathLike[str] = "",
        settings: Mapping[str, Mapping[str, Any]] | None = None,
        join_s: float = 2.0,
        wait: bool = True,
    ) -> None:
        """Start a node, and wait until it has met the others, but for `join_s` at most.

        join: members to join through, as `host:port`. One that answers is enough.
        listen: this node's `ip:port`; `:5001` is that port of all interfaces, and `10.0.0.5:5001-5008` the
            first free one of these. Without it, the node takes any free port of the interface that leads to
            the others.
        name, state, tags: what the node says about itself.
        secret: the file with the cluster's secret, or with a pass for this machine.
        settings: any others, by section, as in config/gossipd.toml: `{"gossip": {"interval_s": 1.0}}`.
        wait: False returns at once. Until the node has started, `members()` has only this one, as `suspect`.

        Raise NodeFailed if the node doesn't start; without `wait`, the next call raises it.
        """
        given = merge_settings(settings, tags, secret, join=join, listen=listen, name=name, state=state)
        process = (
            NodeProcess(given) if wait else NodeProcess(given, resolve_timeout_s=_NO_WAIT_RESOLVE_TIMEOUT_S)
        )
        if wait:
            link = process.start()
            self._connect_session(NodeSession(process.where, process.address, process), link, join_s)
            return
        session = NodeSession(process.where, process.address, process)
        said = Tags({tag: text for tag, text in given["tags"].items() if text})
        me = Member(process.address, name, state, said, "suspect")
        self._bind_session(session)
        session.start(process.start, MemberSnapshot({me.address: me}))

    @classmethod
    def attach(cls, where: str | None = None) -> Self:
        """Use a node that runs already, and leave it running.

        where: its `ip:port` or control socket; not needed for this user's only one or, if there is none, the
            machine's service. While that node is away, `members()` stays as it was, but `me` is `suspect`.

        >>> with Cluster.attach(cluster.address) as same:
        ...     same.members() == cluster.members()
        True
        """
        cluster, link = cls.__new__(cls), connect_to_node(where)
        cluster._connect_session(NodeSession(link.target, link.address), link, 0.0)
        return cluster

    def _connect_session(self, session: NodeSession, link: ControlClient, join_s: float) -> None:
        self._bind_session(session)
        try:
            session.start(lambda: link)
            session.wait_for_first_sync()
            if join_s:
                session.wait_until_joined(join_s)
        except BaseException:  # such as Ctrl-C
            self.close()
            raise

    def _bind_session(self, session: Session) -> None:
        self._session = session
        self._query_handlers = QueryHandlers()
        if isinstance(session, NodeSession):
            weakref.finalize(self, session.abandon).atexit = False

    def __reduce__(self) -> NoReturn:
        there = f"Cluster.attach({self._session.where!r})"
        raise TypeError(f"a Cluster can't be sent to another process; use {there} in that one")

    def __repr__(self) -> str:
        try:
            count = len(self._session.snapshot.members)
        except GossipError as error:
            return f"<Cluster {self.address}: {error}>"
        return f"<Cluster {self.address}, {count} member{'s' if count != 1 else ''}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """End this. A node that was started for it leaves the cluster in order; another one keeps running.

        >>> other = Cluster.attach(cluster.address)
        >>> other.close()
        """
        self._session.close()

    def leave(self) -> None:
        """Stop the node, also one that this is only attached to. It tells the others that it leaves.

        >>> Cluster().leave()
        """
        self._session.leave()

    @property
    def _process(self) -> NodeProcess | None:
        return getattr(self._session, "process", None)

    # What this node knows.

    def wait_for(self, count: int, /, *, timeout_s: float = 30.0, **tags: str) -> list[Member]:
        """Wait until so many live members have these tags, this node included, and return them.

        Raise TooFew, which is a TimeoutError, if that takes longer than `timeout_s`.

        >>> cluster.wait_for(1, role="cache") == [cluster.me]
        True
        """
        events, deadline = self.events(), Deadline(timeout_s)
        while len(found := self.members(**tags)) < count:
            if not deadline.remaining_s:
                raise too_few_error(found, count, timeout_s, tags)
            events.take(deadline.remaining_s)
        return found

    def moves(self, keys: Iterable[Any], /, **tags: str) -> Moves:
        """Return the keys that get another owner from now on, each with both, as `owner` tells them.

        Iterate over it, or `take` from it with a time limit. Of a list or a dict, the keys count that are in
        it when a member comes or goes.

        >>> cluster.moves({"user:42": "some data"}, role="cache").take(0) is None
        True
        """
        return self._moves(keys, tags)

    def _moves(
        self, keys: Iterable[Any], tags: Mapping[str, str], wake: Callable[[], None] = lambda: None
    ) -> Moves:
        return Moves(self._session, keys, normalize_tags(tags), wake, holds=self)

    def events(self, size: int = 1000, wake: Callable[[], None] = lambda: None, **tags: str) -> Events:
        """Return what happens from now on, to iterate over, or to `take` from with a time limit.

        Each call returns its own events. A reader that falls more than `size` behind gets an EventsLost. With
        tags, it gets what happens to members that have these, or had them before. `wake` is called in another
        thread when there are some.

        >>> events = cluster.events()
        >>> cluster.send_event("deploy", "v42")
        >>> next(events).text
        'v42'
        """
        events = Events(size, wake, normalize_tags(tags), holds=self)
        self._session.subscribe(events)
        return events

    # What this node says.

    def set_state(self, state: int) -> None:
        """Set this node's state, a digit.

        >>> cluster.set_state(7)
        """
        self._update_own_member(lambda me: str(me.state) == str(state), "state", str(state))

    def set_tags(self, **tags: str | None) -> None:
        """Set some of this node's tags; None takes one away.

        >>> cluster.set_tags(zone="eu", rack=None)
        """
        wanted = normalize_tags(tags)
        words = (f"{name}={value}" for name, value in wanted.items())
        self._update_own_member(
            lambda me: wanted == {name: me.tags.get(name, "") for name in wanted}, "tags", "--", *words
        )

    def send_event(self, name: str, text: str = "", /, **tags: str) -> None:
        """Send an event to all members that have these tags: a UserEvent there, and their hooks run.

        >>> cluster.send_event("deploy", "v42", role="cache")
        """
        self._session.run_command("event", *_tag_options(tags), "--", name, text)

    def answers(self, name: str, /) -> Callable[[_Function], _Function]:
        """Let the decorated function answer the questions of this name that members `ask`.

        It gets a Question, and what it returns is the answer, as text. It runs in another thread, for one
        question after the other. `hooks.accept_from` in the settings lists who may ask, besides this node.

        >>> @cluster.answers("size")
        ... def size(question):
        ...     return len(question.text)
        >>> [answer.text for answer in cluster.ask("size", "four")]
        ['4']
        """

        def decorate(function: _Function) -> _Function:
            self._query_handlers.add(name, function)
            self._session.register_handlers(self._query_handlers)
            return function

        return decorate

    @overload
    def ask(self, name: str, text: str = "", /, *, timeout_s: float = 5.0, **tags: str) -> list[Answer]: ...

    @overload
    def ask(self, name: str, text: str = "", /, *, to: Member, timeout_s: float = 5.0) -> Answer: ...

    def ask(
        self, name: str, text: str = "", /, *, timeout_s: float = 5.0, **tags: Any
    ) -> list[Answer] | Answer:
        """Ask all members that have these tags, and return the answer of each; or `to` one member, and its.

        Functions answer that are decorated with `answers`, and hooks; docs/HOOKS.md has more.

        >>> [answer.problem for answer in cluster.ask("load")]
        ['it has no hook for load']
        >>> cluster.ask("size", "four", to=cluster.me).text
        '4'
        """
        one = tags.pop("to") if isinstance(tags.get("to"), Member) else None
        options = [] if one is None else [f"--to={one.address}"]
        options += [f"--timeout={min(timeout_s, _QUERY_TIMEOUT_MAX_S):g}", *_tag_options(tags)]
        lines = self._session.run_command("ask", "--json", *options, "--", name, text, is_slow=True)
        found = [
            Answer(row["address"], row["name"] or "", row["text"] or "", row["problem"] or "", row["took_s"])
            for row in map(json.loads, lines)
        ]
        return found if one is None else found[0]

    def _update_own_member(self, is_said: Callable[[Member], bool], *words: str) -> None:
        """Run a command that changes this node, and wait for a moment until `me` shows it.

        It may never do so, if another thread changes the same.
        """
        events = self.events()
        self._session.run_command(*words)
        deadline = Deadline(_CHANGE_VISIBLE_TIMEOUT_S)
        while not is_said(self.me) and deadline.remaining_s:
            events.take(deadline.remaining_s)


def _require_member(member: Member | None, tags: Mapping[str, object]) -> Member:
    if member is None:
        raise NoMember(f"no live member has {_format_tags(tags)}; set_tags gives this node a tag")
    return member


def too_few_error(
    found: Sequence[Member], count: int, timeout_s: float, tags: Mapping[str, object]
) -> TooFew:
    wanted = f" with {_format_tags(tags)}" if tags else ""
    return TooFew(f"{len(found)} of {count} members{wanted} are there after {timeout_s:g} s")


def _format_tags(tags: Mapping[str, object]) -> str:
    return " and ".join(f"{name}={value}" for name, value in tags.items())


def _tag_options(tags: Mapping[str, object]) -> list[str]:
    return [f"--tag={name}={value}" for name, value in normalize_tags(tags).items()]
