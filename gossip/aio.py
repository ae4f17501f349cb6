"""`gossip.aio.Cluster`: what `gossip.Cluster` does, for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from os import PathLike
from types import TracebackType
from typing import Any, Self, TypeVar, overload

from gossip.client import cluster
from gossip.client.events import Stream
from gossip.client.members import Answer, Event, GossipError, Member, Move, NodeGone, Question
from gossip.client.process import install_signal_handlers
from gossip.client.session import Session

__all__ = ["Cluster", "Events", "Moves"]

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")
_Function = TypeVar("_Function", bound=Callable[[Question], object])


class Cluster(cluster.Members):
    """A node of this program's own, and what it knows of all members; `async with` starts and ends it.

    The arguments are those of `gossip.Cluster`. `me`, `members`, `owner`, `owners` and `oldest` need no
    `await`.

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
        join_s: float = 2.0,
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
    def attach(cls, where: str | None = None) -> Self:
        """Use a node that runs already, and leave it running: `async with Cluster.attach() as cluster`."""
        return cls._from_factory(partial(cluster.Cluster.attach, where))

    @classmethod
    def over(cls, opened: cluster.Cluster) -> Self:
        """Use a `gossip.Cluster` that is there already, such as one of `gossip.testing.World`."""
        return cls._from_factory(lambda: opened)

    @classmethod
    def _from_factory(cls, open: Callable[[], cluster.Cluster]) -> Self:
        made = cls()
        made._open, made._join_s = open, 0.0
        return made

    async def start(self) -> Self:
        """Start the node, as `async with` does; then call `close` at the end.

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
        if self._opened._process is not None:
            install_signal_handlers()
        try:
            for name in self._query_handlers:
                await _run_in_thread(self._register_handler, asyncio.get_running_loop(), name)
            if self._join_s:
                await _run_in_thread(self._opened._session.wait_until_joined, self._join_s)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """End this, as `gossip.Cluster.close` does. If it has not started, there is nothing to end."""
        if self._opened is not None:
            await _run_in_thread(self._opened.close)

    async def leave(self) -> None:
        """Stop the node, also one that this is only attached to. It tells the others that it leaves."""
        await _run_in_thread(self._cluster.leave)

    @property
    def _cluster(self) -> cluster.Cluster:
        if self._opened is None:
            raise NodeGone("this Cluster has no node yet; begin with `async with Cluster() as cluster`")
        return self._opened

    @property
    def _session(self) -> Session:  # type: ignore[override]
        return self._cluster._session

    def __repr__(self) -> str:
        return "<Cluster, not started>" if self._opened is None else repr(self._opened)

    # What this node knows.

    async def wait_for(self, count: int, /, *, timeout_s: float = 30.0, **tags: str) -> list[Member]:
        """Wait until so many live members have these tags, and return them; raise TooFew, a TimeoutError."""
        events = self.events()
        with suppress(TimeoutError):
            async with asyncio.timeout(None if timeout_s == math.inf else timeout_s):
                while len(found := self.members(**tags)) < count:
                    await anext(events, None)
                return found
        raise cluster.too_few_error(self.members(**tags), count, timeout_s, tags)

    def events(self, size: int = 1000, **tags: str) -> Events:
        """Return what happens from now on, for `async for`. The latest `size` wait for the reader."""
        return Events(lambda wake: self._cluster.events(size, wake, **tags))

    def moves(self, keys: Iterable[Any], /, **tags: str) -> Moves:
        """Return the keys that get another owner from now on, for `async for`."""
        return Moves(lambda wake: self._cluster._moves(keys, tags, wake))

    # What this node says.

    async def set_state(self, state: int) -> None:
        """Set this node's state, a digit."""
        await _run_in_thread(self._cluster.set_state, state)

    async def set_tags(self, **tags: str | None) -> None:
        """Set some of this node's tags; None takes one away."""
        await _run_in_thread(partial(self._cluster.set_tags, **tags))

    async def send_event(self, name: str, text: str = "", /, **tags: str) -> None:
        """Send an event to all members that have these tags."""
        await _run_in_thread(partial(self._cluster.send_event, name, text, **tags))

    def answers(self, name: str, /) -> Callable[[_Function], _Function]:
        """Let the decorated function answer the questions of this name that members `ask`.

        It may be `async`, and runs in the event loop. It can be decorated before the start.
        """

        def decorate(function: _Function) -> _Function:
            self._query_handlers[name] = function
            if self._opened is not None:
                _submit_to_new_thread(partial(self._register_handler, asyncio.get_running_loop(), name))
            return function

        return decorate

    def _register_handler(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        function = self._query_handlers[name]

        async def find(question: Question) -> object:
            found = function(question)
            return await found if inspect.isawaitable(found) else found

        def answer(question: Question) -> object:
            return asyncio.run_coroutine_threadsafe(find(question), loop).result()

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
        """Ask all members that have these tags, or `to` one member, and return what they answer."""
        return await _run_in_thread(partial(self._cluster.ask, name, text, timeout_s=timeout_s, **tags))


def _submit_to_new_thread(function: Callable[[], _Result]) -> Future[_Result]:
    """Call a function in a thread of its own: those of asyncio may be busy with the program's work."""
    executor = ThreadPoolExecutor(1, "gossip")
    try:
        return executor.submit(function)
    finally:
        executor.shutdown(wait=False)


async def _run_in_thread(function: Callable[..., _Result], *args: object) -> _Result:
    return await asyncio.wrap_future(_submit_to_new_thread(partial(function, *args)))


def _close_abandoned(opening: Future[cluster.Cluster]) -> None:
    """End a Cluster that nobody waits for any more, once it has begun."""
    with suppress(GossipError, CancelledError):
        opening.result().close()


class _Stream(AsyncIterator[_Item]):
    """What happens from the moment this was made, in order."""

    def __init__(self, subscribe: Callable[[Callable[[], None]], Stream[_Item]]) -> None:
        self._loop = asyncio.get_running_loop()
        self._changed = asyncio.Event()
        self._source = subscribe(self._wake)

    def _wake(self) -> None:
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._changed.set)

    async def __anext__(self) -> _Item:
        """Wait for the next one; raise NodeGone if the node has ended by itself."""
        while True:
            self._changed.clear()
            is_over = self._source.is_over
            item = self._source.take(0)
            if item is not None:
                return item
            if is_over:
                raise StopAsyncIteration
            await self._changed.wait()


class Events(_Stream[Event]):
    """What happens from the moment this was made, in order."""


class Moves(_Stream[Move]):
    """Each change of a key's owner, from the moment this was made."""
