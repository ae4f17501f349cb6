"""`Cluster`, the blocking API with which a program joins a cluster, reads its members and messages them."""

import json
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from os import PathLike
from types import TracebackType
from typing import Any, NoReturn, Self, overload

from gossip.client.arguments import merge_settings, normalize_tags
from gossip.client.connection import NodeNotListening, connect_to_node
from gossip.client.event_queue import Events
from gossip.client.members import (
    NOBODY_ADDRESS,
    Answer,
    GossipError,
    Instance,
    Member,
    NoMember,
    NoService,
    Refused,
    Tags,
    TooFew,
)
from gossip.client.moves import Moves
from gossip.client.process import NodeProcess, refuse_reimported_main
from gossip.client.queries import QueryHandler, QueryHandlers
from gossip.client.rendezvous import MemberSelection
from gossip.client.session import NodeSession, Session
from gossip.client.snapshot import MemberSnapshot, narrow_by_name
from gossip.client.timeouts import Deadline
from gossip.client.values import format_tag, to_plain
from gossip.common.control.client import ControlClient
from gossip.core.text import normalize_text
from gossip.core.views.selection import build_query, select

_CHANGE_VISIBLE_TIMEOUT_S = 1.0
_ATTACH_POLL_S = 0.1
_NO_WAIT_RESOLVE_TIMEOUT_S = 0.1  # the longest that DNS may block `Cluster(wait=False)`
_QUERY_TIMEOUT_MAX_S = 600.0  # the longest timeout that a node accepts for a query
_NOBODY_PROBLEM = "no member is in service"


class Members:
    """The read-only API shared by `gossip.Cluster` and `gossip.aio.Cluster`.

    All methods read a local snapshot of the members and send no request to the node. They raise NodeGone once
    the Cluster is closed or its own node has exited, and while a limit of the node refuses this process.
    """

    session: Session  # the backend, shared with `gossip.aio` and `gossip.testing`; not a stable interface

    @property
    def address(self) -> str:
        """This node's address, `ip:port`."""
        return self.session.address

    @property
    def me(self) -> Member:
        """This node's own Member.

        >>> cluster.me.name
        'web-1'
        """
        snapshot = self.session.snapshot
        return snapshot.members[snapshot.own_address or self.address]

    def members(self, **tags: str) -> list[Member]:
        """Return the live members that have these tags, this node included.

        Suspect and unhealthy members count as live. An empty tag value selects members without that tag.
        `name` selects by the members' names, unless a member has a tag `name`.
        The call does not block, except for a few milliseconds the first time in a forked process.

        >>> len(cluster.members(role="cache")), len(cluster.members(role="db"))
        (1, 0)
        """
        return [*self.session.snapshot.select(tags).tagged]

    def discover(self, port_tag: str = "", **tags: str) -> list[Member]:
        """Return the members that should get traffic, by the same rule as DNS and templates.

        Unlike `members`, this omits failing, drained and starting members. If no healthy member matches, it
        falls back to hosts whose state is uncertain, such as one that has just left. With `port_tag`, only
        members with a port number in that tag count.

        >>> cluster.discover(role="cache") == [cluster.me]
        True
        """
        hosts, required = narrow_by_name(self.session.snapshot.list_discoverable(), normalize_tags(tags))
        return select(hosts, build_query(required, format_tag(port_tag)), self.me.policy)

    def instances(self, service: str) -> list[Instance]:
        """Return the instances of a named service that should get traffic, by the same rule as `discover`.

        The node defines its services under `[services]`. Raise NoService if it has none of this name. An
        instance's member may be `dead` or `left`.

        >>> settings = {"services": {"shop": {"port_tag": "http"}}}
        >>> with Cluster(tags={"http": "8080"}, settings=settings) as shop:
        ...     [each.port for each in shop.instances("shop")]
        [8080]
        """
        policy = self.me.policy
        definition = policy.find_service(service)
        if definition is None:
            raise NoService(policy.describe_unknown_service(service))
        from gossip.core.views.services import list_instances, select_instances

        snapshot = self.session.snapshot
        fallbacks = {address: each.fallback for address, each in snapshot.retained.items()}
        hosts = snapshot.list_discoverable()
        found = list_instances(definition, hosts, lambda member: fallbacks.get(member.address))
        chosen = select_instances(definition, found, policy)
        return [Instance(each.member, each.port_tag, each.port) for each in chosen]

    def owner(self, key: object, /, **tags: str) -> Member:
        """Return the owner of `key` among the members in service that have these tags.

        A member is in service unless it is failing, drained or starting; this node must also have joined. If
        none is, choose among those that are only failing. Without those too, return a placeholder that is
        false and equals no member. Its host is `nobody.invalid`, so connections to it fail. Raise NoMember
        if no live member has the tags.

        Owners are chosen by rendezvous hashing, so all nodes with the same view agree. This is not a lock:
        while views differ, for example during a partition, two nodes can name different owners.

        A key is a string, a number, bytes, or a tuple of these; "a" and b"a" are different keys. Raise
        TypeError for a key whose text differs between processes, such as a set or a plain object.

        >>> cluster.owner("user:42", role="cache") == cluster.me
        True
        """
        selection = self.session.snapshot.select(tags)
        owner = selection.owner(key)
        return _build_placeholder(selection, tags) if owner is None else owner

    def owners(self, key: object, /, **tags: str) -> list[Member]:
        """Return the members among which `owner` chooses, in their order of preference for `key`.

        The first is the `owner`. If it does not respond, try the next member, which inherits the key if the
        owner is dead. The list can be empty.

        >>> cluster.owners("user:42", role="cache")[:2] == [cluster.me]
        True
        """
        return self.session.snapshot.select(tags).owners(key)

    def oldest(self, **tags: str) -> Member:
        """Return the longest-running member in service with these tags. Without one, act as `owner` does.

        Use it as a simple leader election: the result normally changes only when that member goes out of
        service or an older one returns to it, not when another joins. It is not a lock. Members report their
        start time by their own clocks. Those that report none, such as Pygossip nodes, come last.

        >>> cluster.oldest(role="cache") == cluster.me
        True
        """
        selection = self.session.snapshot.select(tags)
        if isinstance(self.session, NodeSession):
            self.session.warn_once_if_forked()
        return selection.oldest() or _build_placeholder(selection, tags)


class Cluster(Members):
    """A gossipd node owned by this program, and its view of the cluster.

    The node runs in a child process. It leaves the cluster gracefully when the Cluster is closed or garbage
    collected, or when the program exits or is stopped by a signal. If the program is killed, the node dies
    too.

    >>> with Cluster(name="web-1", tags={"role": "cache"}) as cluster:
    ...     [member.name for member in cluster.members(role="cache")]
    ['web-1']

    The examples in the methods use this `cluster`.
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
        join_s: float | None = None,
        wait: bool = True,
    ) -> None:
        """Start a node, and wait until it has joined the cluster.

        join: seed members, as `host:port`. One reachable seed is enough.
        listen: this node's `ip:port`. `:5001` listens on all interfaces, and `10.0.0.5:5001-5008` takes the
            first free port of the range. The default is the interface that routes to the seeds, or loopback
            without seeds and secret; and a free port, the same at each start with the same name and seeds.
            For an interface or a network, such as `wg0` or `100.64.0.0/10:5001`, the call waits up to a
            minute for an address.
        name, state, tags: what the node announces about itself. The state is a digit from 0 to 9.
        secret: the path of a file with the cluster secret, or with a pass for this host.
        settings: other settings by section, as in docs/SETTINGS.md: `{"gossip": {"interval_s": 1.0}}`.
            The arguments above override them.
        join_s: the longest wait for the join, and for the first result of each health check. The default is
            two seconds, or until the first attempt at joining has ended. A node that has not joined by then
            logs a warning and keeps trying.
        wait: if False, return at once. Until the node is up, `members()` lists only this node, as `suspect`.

        Raise NodeFailed if the node cannot start. With `wait=False`, a later call raises it instead.
        Raise it at once while `multiprocessing` imports the main module again.
        """
        refuse_reimported_main()
        merged = merge_settings(settings, tags, secret, join=join, listen=listen, name=name, state=state)
        process = (
            NodeProcess(merged) if wait else NodeProcess(merged, resolve_timeout_s=_NO_WAIT_RESOLVE_TIMEOUT_S)
        )
        link = process.start() if wait else None
        session = NodeSession(process.where, process.address, process)
        self._bind_session(session)
        if link is not None:
            _start_session(session, link, join_s)
            return
        own_tags = Tags({tag: value for tag, value in merged["tags"].items() if value})
        me = Member(process.address, to_plain(name), to_plain(state), own_tags, health="suspect")
        session.start(process.start, MemberSnapshot({me.address: me}, own_address=me.address))

    @classmethod
    def attach(cls, where: str | PathLike[str] | None = None, *, wait_s: float = 5.0) -> Self:
        """Connect to a node that is already running. Closing the Cluster leaves the node running.

        where: the node's `ip:port`, or the path of its control socket. The default is the only running
            node: one of this user's, or the host's gossipd service.
        wait_s: the longest wait for a node that is not running, as during its restart, to start and join.

        Raise NodeGone if the node cannot be reached or has too many clients. If the node goes down later, the
        Cluster logs a warning and reconnects when it is back, even at another address. Meanwhile `members()`
        returns the last known members, and `me.health` is `suspect`.

        >>> with Cluster.attach(cluster.address) as same:
        ...     same.members() == cluster.members()
        True
        """
        deadline = Deadline(wait_s)
        has_waited = False
        while True:
            try:
                link = connect_to_node(to_plain(where))
                break
            except NodeNotListening:
                if not deadline.remaining_s:
                    raise
            has_waited = True
            time.sleep(_ATTACH_POLL_S)
        session = NodeSession(link.target, link.address)
        cluster = cls.from_session(session)
        _start_session(session, link, join_s=deadline.remaining_s if has_waited else 0.0)
        return cluster

    @classmethod
    def from_session(cls, session: Session) -> Self:
        """Return a Cluster that is backed by `session`, and start no node. This is not a stable interface."""
        self = cls.__new__(cls)
        self._bind_session(session)
        return self

    def _bind_session(self, session: Session) -> None:
        """Back this Cluster by `session`. A real session is abandoned when the Cluster is collected."""
        self.session = session
        self._query_handlers = QueryHandlers()
        if isinstance(session, NodeSession):
            weakref.finalize(self, session.abandon).atexit = False

    def __reduce__(self) -> NoReturn:
        attach_call = f"Cluster.attach({self.session.where!r})"
        raise TypeError(f"a Cluster can't be sent to another process; use {attach_call} in that one")

    def __repr__(self) -> str:
        try:
            count = len(self.session.snapshot.members)
        except GossipError as error:
            return f"<Cluster {self.address}: {error}>"
        return f"<Cluster {self.address}, {count} member{'s' if count != 1 else ''}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.session.process is not None:
            self.session.process.exit_error = error
        self.close()

    def close(self) -> None:
        """Disconnect from the node. Calling this again does nothing.

        If this Cluster started the node, wait until the node has left the cluster gracefully. An attached
        node keeps running.

        >>> other = Cluster.attach(cluster.address)
        >>> other.close()
        """
        self.session.close()

    def leave(self) -> None:
        """Make the node leave the cluster gracefully and stop, even if this program only attached to it.

        If this Cluster started the node, its peers do not expect it back, unless the caller is handling an
        `Exception`, as in `finally`. The Cluster is closed afterwards.

        >>> Cluster().leave()
        """
        self.session.leave(sys.exception())

    # Watching the cluster.

    def wait_for(self, count: int, /, *, timeout_s: float = 30.0, **tags: str) -> list[Member]:
        """Wait until at least `count` live members have these tags, this node included, and return them.

        Raise TooFew, a TimeoutError, after `timeout_s` seconds.

        >>> cluster.wait_for(1, role="cache") == [cluster.me]
        True
        """
        events = self.events()
        deadline = Deadline(timeout_s)
        while len(found := self.members(**tags)) < count:
            if not deadline.remaining_s:
                raise too_few_error(found, count, timeout_s, tags)
            events.take(deadline.remaining_s)
        return found

    def moves(self, keys: Iterable[Any], /, **tags: str) -> Moves:
        """Subscribe to ownership changes: a Move for each of `keys` whose `owner(key, **tags)` changes.

        Iterate over the result, or call its `take` with a timeout. A collection, such as a list or a dict, is
        read again after each membership change, so you may add and remove keys. Any other iterable is read
        once.

        >>> cluster.moves({"user:42": "some data"}, role="cache").take(0) is None
        True
        """
        return Moves(self.session, keys, normalize_tags(tags), holds=self)

    def events(self, size: int = 1000, wake: Callable[[], None] = lambda: None, **tags: str) -> Events:
        """Subscribe to future events. Iterate over the result, or call its `take` with a timeout.

        Each call returns an independent queue. To miss no change, call this before `members()`.

        size: how many unread events are buffered. Older ones are replaced by an EventsLost.
        wake: called in a library thread after each new event and when the stream ends. It must not block.
        tags: deliver only events about members that have these tags, or had them before the event.

        >>> events = cluster.events()
        >>> cluster.send_event("deploy", "v42")
        >>> next(events).text
        'v42'
        """
        events = Events(size, wake, normalize_tags(tags), holds=self)
        self.session.subscribe(events)
        return events

    # Changing this node, and messaging other members.

    def set_state(self, state: int) -> None:
        """Set this node's state, a digit from 0 to 9. Raise Refused for any other value.

        >>> cluster.set_state(7)
        """
        digit = str(to_plain(state))
        self._update_own_member(lambda me: str(me.state) == digit, "state", digit)

    def set_tags(self, **tags: str | None) -> None:
        """Set the given tags of this node and keep its other tags. A value of None removes the tag.

        Raise Refused if the node rejects a name or a value.

        >>> cluster.set_tags(zone="eu", rack=None)
        """
        wanted = normalize_tags(tags)
        assignments = [f"{name}={value}" for name, value in wanted.items()]
        self._update_own_member(
            lambda me: wanted == {name: me.tags.get(name, "") for name in wanted}, "tags", "--", *assignments
        )

    def send_event(self, name: str, text: str = "", /, **tags: str) -> None:
        """Broadcast an event to all members that have these tags. Delivery is not confirmed.

        Their programs receive a UserEvent, and their hooks run. Raise Refused if the node rejects the event,
        for example because `text` exceeds 512 bytes.

        >>> cluster.send_event("deploy", "v42", role="cache")
        """
        self.session.run_command("event", *_tag_options(self, tags), "--", name, text)

    def answers[Function: QueryHandler](self, name: str, /) -> Callable[[Function], Function]:
        """Return a decorator that registers a function as the handler for queries called `name`.

        The handler receives a Question, and `str()` of its result is the answer (None is ""). It runs in a
        library thread, for one query at a time. An exception is logged, and reported to the sender as a
        `problem`. Only this node and the networks in the setting `hooks.accept_from` may send queries.

        The decorator raises ValueError for an invalid name, and Refused if this user has read-only access to
        the node.

        >>> @cluster.answers("size")
        ... def size(question):
        ...     return len(question.text)
        >>> [answer.text for answer in cluster.ask("size", "four")]
        ['4']
        """

        def decorate(function: Function) -> Function:
            self._query_handlers.add(name, function)
            self.session.register_handlers(self._query_handlers)
            return function

        return decorate

    @overload
    def ask(self, name: str, text: str = "", /, *, timeout_s: float = 5.0, **tags: str) -> list[Answer]: ...

    @overload
    def ask(self, name: str, text: str = "", /, *, to: Member, timeout_s: float = 5.0) -> Answer: ...

    def ask(
        self, name: str, text: str = "", /, *, timeout_s: float = 5.0, **tags: Any
    ) -> list[Answer] | Answer:
        """Send a query to all members that have these tags, and return one Answer per member.

        With `to`, query only that member and return a single Answer. A member that fails or does not reply
        within `timeout_s` (at most 600) gets an Answer whose `problem` explains why, and so does the
        placeholder from `owner`. Queries are answered by handlers registered with `answers`, and by hooks
        (docs/HOOKS.md). Raise Refused if the node rejects the query.

        >>> [answer.problem for answer in cluster.ask("load")]
        ['it has no hook for load']
        >>> cluster.ask("size", "four", to=cluster.me).text
        '4'
        """
        recipient = tags.pop("to") if isinstance(tags.get("to"), Member) else None
        if recipient is not None and not recipient:
            return Answer(recipient.address, name="", text="", problem=_NOBODY_PROBLEM, took_s=0.0)
        options = [] if recipient is None else [f"--to={recipient.address}"]
        options += [f"--timeout={min(timeout_s, _QUERY_TIMEOUT_MAX_S):g}", *_tag_options(self, tags)]
        lines = self.session.run_command("ask", "--json", *options, "--", name, text, is_slow=True)
        answers = [
            Answer(
                address=row["address"],
                name=row["name"] or "",
                text=row["text"] or "",
                problem=row["problem"] or "",
                took_s=row["took_s"],
                is_truncated=row["is_truncated"],
            )
            for row in map(json.loads, lines)
        ]
        return answers if recipient is None else answers[0]

    def _update_own_member(self, is_applied: Callable[[Member], bool], *command: str) -> None:
        """Run a command that changes this node, then wait briefly until `is_applied(self.me)` is true.

        This lets the caller read its own write. A timeout is not an error, because another thread may have
        overwritten the change.
        """
        events = self.events()
        self.session.run_command(*command)
        deadline = Deadline(_CHANGE_VISIBLE_TIMEOUT_S)
        while not is_applied(self.me) and deadline.remaining_s:
            events.take(deadline.remaining_s)


def _start_session(session: NodeSession, link: ControlClient, join_s: float | None) -> None:
    """Start `session` on an open connection; wait for the member list, then up to `join_s` to join.

    Close the session if this fails or is interrupted.
    """
    try:
        session.start(lambda: link)
        session.wait_for_first_sync()
        if join_s != 0:
            session.wait_until_joined(join_s)
    except BaseException:  # such as Ctrl-C
        session.close()
        raise


def _build_placeholder(selection: MemberSelection, tags: Mapping[str, object]) -> Member:
    """Return the Member that stands for nobody, or raise NoMember if no live member has `tags`.

    A drain or a slow join is an ordinary state, so it must not end a loop such as `if owner(key) == me`. The
    placeholder has a real member's tags for a like reason: a program that builds a URL from its port tag then
    gets the connection error that it already handles for a dead owner.
    """
    if not selection.tagged:
        raise NoMember(f"no live member has {_format_tags(tags)}; use set_tags to tag this node")
    return Member(NOBODY_ADDRESS, tags=selection.tagged[0].tags, health="dead", ill=_NOBODY_PROBLEM)


def too_few_error(
    found: Sequence[Member], count: int, timeout_s: float, tags: Mapping[str, object]
) -> TooFew:
    """Build the error for a `wait_for` that timed out with only `found` of `count` members."""
    wanted = f" with {_format_tags(tags)}" if tags else ""
    return TooFew(f"found {len(found)} of {count} members{wanted} after {timeout_s:g} s")


def _format_tags(tags: Mapping[str, object]) -> str:
    """Format tags for an error message: `role=db and zone=eu`."""
    return " and ".join(f"{name}={value}" for name, value in tags.items())


def _tag_options(cluster: Cluster, tags: Mapping[str, object]) -> list[str]:
    """Return the `--tag=NAME=VALUE` options with which a shell command selects members.

    The library's tags are exact. The node would read `role="w*"` as a pattern unless a member has that very
    value, so in that case raise Refused, as for any other tag that no member has.
    """
    options = []
    for name, value in normalize_tags(tags).items():
        is_special = name.rstrip().endswith("!") or value.lstrip().startswith("=") or {*value} & {*"*?"}
        if is_special and not any(
            member.has({normalize_text(name): normalize_text(value)}) for member in cluster.members()
        ):
            raise Refused(f"no member has {name}={value}")
        options.append(f"--tag={name}={value}")
    return options
