"""`gossip.aio.Cluster`: the asyncio version of `gossip.Cluster`.

This is a thin wrapper around the blocking API. Each blocking call runs in a thread of its own, and event
streams wake the event loop with `call_soon_threadsafe`.
"""

import asyncio
import inspect
import math
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from os import PathLike
from types import TracebackType
from typing import Any, Self, overload

from gossip.client import cluster
from gossip.client.arguments import normalize_tags
from gossip.client.callbacks import run_callback
from gossip.client.event_queue import BlockingIterator
from gossip.client.members import Answer, Event, GossipError, Member, Move, NodeGone, Question
from gossip.client.moves import Moves as BlockingMoves
from gossip.client.process import install_signal_handlers
from gossip.client.session import Session

__all__ = ["Cluster", "Events", "Moves"]


class Cluster(cluster.Members):
    """A gossipd node owned by this program, and its view of the cluster; `async with` starts and stops it.

    The arguments are those of `gossip.Cluster`, but the node starts only in `async with` or `start`. Until
    then, reading members or sending requests raises NodeGone. `me`, `members`, `discover`, `instances`,
    `owner`, `owners` and `oldest` read a local snapshot and need no `await`.

    >>> async def main():
    ...     async with Cluster(tags={"role": "cache"}) as cluster:
    ...         return len(cluster.members(role="cache"))
    >>> asyncio.run(main())
    1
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
        self._opened: cluster.Cluster | None = None
        self._query_handlers: dict[str, Callable[[Question], object]] = {}
        self._open: Callable[[], cluster.Cluster] = partial(
            cluster.Cluster,
            join,
            listen=listen,
            name=name,
            state=state,
            tags=tags,
            secret=secret,
            settings=settings,
            join_s=0.0,
            wait=wait,
        )
        self._join_s = join_s if wait else 0.0

    @classmethod
    def attach(cls, where: str | PathLike[str] | None = None, *, wait_s: float = 5.0) -> Self:
        """Use a node that is already running: `async with Cluster.attach() as cluster`.

        Closing the Cluster leaves the node running. See `gossip.Cluster.attach` for the arguments.
        """
        return cls._from_factory(partial(cluster.Cluster.attach, where, wait_s=wait_s))

    @classmethod
    def over(cls, opened: cluster.Cluster) -> Self:
        """Wrap an existing `gossip.Cluster`, such as one from `gossip.testing.World.join`.

        Start the result as usual. Closing it also closes `opened`.
        """
        return cls._from_factory(lambda: opened)

    @classmethod
    def _from_factory(cls, factory: Callable[[], cluster.Cluster]) -> Self:
        """Return an unstarted Cluster that gets its blocking Cluster from `factory` and skips the join."""
        instance = cls()
        instance._open = factory
        instance._join_s = 0.0
        return instance

    async def start(self) -> Self:
        """Start the node and return `self`, as `async with` does. The caller must `close` it later.

        Raise NodeFailed if the node cannot start, or NodeGone if there is no node to attach to. If the task
        is cancelled, a node that is still starting is stopped again.

        >>> async def main():
        ...     cluster = await Cluster().start()
        ...     await cluster.close()
        >>> asyncio.run(main())
        """
        opening = _submit_to_new_thread(self._open)
        try:
            self._opened = await asyncio.wrap_future(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(_close_abandoned)
            raise
        if self._opened.session.process is not None:
            install_signal_handlers()  # the thread that started the node was not allowed to
        try:
            for name in self._query_handlers:
                await _run_in_thread(self._register_handler, asyncio.get_running_loop(), name)
            if self._join_s != 0:
                await _run_in_thread(self._opened.session.wait_until_joined, self._join_s)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.session.process is not None:
            self.session.process.exit_error = error
        await self.close()

    async def close(self) -> None:
        """Close the Cluster, as `gossip.Cluster.close` does. Do nothing if it was never started."""
        if self._opened is not None:
            await _run_in_thread(self._opened.close)

    async def leave(self) -> None:
        """Make the node leave the cluster gracefully and stop, even if this program only attached to it."""
        await _run_in_thread(self._cluster.session.leave, sys.exception())

    @property
    def _cluster(self) -> cluster.Cluster:
        """The wrapped blocking Cluster. Raises NodeGone before `start`."""
        if self._opened is None:
            raise NodeGone("this Cluster is not started; use `async with Cluster() as cluster`")
        return self._opened

    @property
    def session(self) -> Session:  # type: ignore[override]
        return self._cluster.session

    def __repr__(self) -> str:
        return "<Cluster, not started>" if self._opened is None else repr(self._opened)

    # Watching the cluster.

    async def wait_for(self, count: int, /, *, timeout_s: float = 30.0, **tags: str) -> list[Member]:
        """Wait until at least `count` live members have these tags, this node included, and return them.

        Raise TooFew, a TimeoutError, after `timeout_s` seconds.
        """
        events = self.events()
        with suppress(TimeoutError):
            async with asyncio.timeout(None if timeout_s == math.inf else timeout_s):
                while len(found := self.members(**tags)) < count:
                    await anext(events, None)
                return found
        raise cluster.too_few_error(self.members(**tags), count, timeout_s, tags)

    def events(self, size: int = 1000, **tags: str) -> Events:
        """Subscribe to future events, for use with `async for`.

        Up to `size` unread events are buffered; older ones are replaced by an EventsLost. With tags, only
        events about members that have or had these tags are delivered. Call this inside the running event
        loop.
        """
        return Events(lambda wake: self._cluster.events(size, wake, **tags))

    def moves(self, keys: Iterable[Any], /, **tags: str) -> Moves:
        """Subscribe to ownership changes of `keys`, for use with `async for`. See `gossip.Cluster.moves`."""
        wanted = normalize_tags(tags)
        return Moves(lambda wake: BlockingMoves(self.session, keys, wanted, wake, holds=self._cluster))

    # Changing this node, and messaging other members.

    async def set_state(self, state: int) -> None:
        """Set this node's state, a digit from 0 to 9. Raise Refused for any other value."""
        await _run_in_thread(self._cluster.set_state, state)

    async def set_tags(self, **tags: str | None) -> None:
        """Set the given tags of this node and keep its other tags. A value of None removes the tag."""
        await _run_in_thread(partial(self._cluster.set_tags, **tags))

    async def send_event(self, name: str, text: str = "", /, **tags: str) -> None:
        """Broadcast a UserEvent to all members that have these tags. Delivery is not confirmed."""
        await _run_in_thread(partial(self._cluster.send_event, name, text, **tags))

    def answers[Function: Callable[[Question], object]](self, name: str, /) -> Callable[[Function], Function]:
        """Return a decorator that registers a function as the handler for queries called `name`.

        The handler may be a coroutine function, and runs in the event loop. It may be registered before the
        Cluster starts. If the node refuses it, `start` raises the error; a later refusal is logged.
        See `gossip.Cluster.answers` for the rest.
        """

        def decorate(function: Function) -> Function:
            self._query_handlers[name] = function
            if self._opened is not None:
                register = partial(self._register_handler, asyncio.get_running_loop(), name)
                _submit_to_new_thread(
                    partial(run_callback, register, f"registering the handler for query {name}")
                )
            return function

        return decorate

    def _register_handler(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        """Register the handler for `name` with the blocking Cluster, so that it runs in `loop`. Blocks."""
        function = self._query_handlers[name]

        async def call_handler(question: Question) -> object:
            result = function(question)
            return await result if inspect.isawaitable(result) else result

        def answer(question: Question) -> object:
            return asyncio.run_coroutine_threadsafe(call_handler(question), loop).result()

        self._cluster.answers(name)(answer)

    @overload
    async def ask(
        self, name: str, text: str = "", /, *, timeout_s: float = 5.0, **tags: str
    ) -> list[Answer]: ...

    @overload
    async def ask(self, name: str, text: str = "", /, *, to: Member, timeout_s: float = 5.0) -> Answer: ...

    async def ask(
        self, name: str, text: str = "", /, *, timeout_s: float = 5.0, **tags: Any
    ) -> list[Answer] | Answer:
        """Send a query to all members that have these tags, and return one Answer per member.

        With `to`, query only that member and return a single Answer. See `gossip.Cluster.ask`.
        """
        return await _run_in_thread(partial(self._cluster.ask, name, text, timeout_s=timeout_s, **tags))


def _submit_to_new_thread[Result](function: Callable[[], Result]) -> Future[Result]:
    """Call `function` in a new thread. The loop's default executor may be busy with the program's work."""
    executor = ThreadPoolExecutor(1, "gossip")
    try:
        return executor.submit(function)
    finally:
        executor.shutdown(wait=False)


async def _run_in_thread[Result](function: Callable[..., Result], *args: object) -> Result:
    """Await a blocking call in a new thread. Cancelling the task does not interrupt the call."""
    return await asyncio.wrap_future(_submit_to_new_thread(partial(function, *args)))


def _close_abandoned(opening: Future[cluster.Cluster]) -> None:
    """Close a Cluster that finished starting after its `start` was cancelled."""
    with suppress(GossipError, CancelledError):
        opening.result().close()


class _Stream[Item](AsyncIterator[Item]):
    """An async iterator over a blocking Stream.

    `subscribe` receives a wake-up callback, which any thread may call, and returns the Stream to read.
    """

    def __init__(self, subscribe: Callable[[Callable[[], None]], BlockingIterator[Item]]) -> None:
        self._loop = asyncio.get_running_loop()
        self._changed = asyncio.Event()
        self._source = subscribe(self._wake)

    def _wake(self) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._changed.set)

    async def __anext__(self) -> Item:
        """Wait for the next item. Stop once the Cluster is closed; raise NodeGone if the node exited."""
        while True:
            self._changed.clear()
            is_over = self._source.is_over  # read first, or a last item could be missed
            item = self._source.take(0)
            if item is not None:
                return item
            if is_over:
                raise StopAsyncIteration
            await self._changed.wait()


class Events(_Stream[Event]):
    """The events since `Cluster.events` was called, in order, for `async for`."""


class Moves(_Stream[Move]):
    """The changes of key ownership since `Cluster.moves` was called, for `async for`."""
