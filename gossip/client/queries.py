"""The registry of the functions with which a program answers queries (`Cluster.answers`)."""

import re
import threading
from collections.abc import Callable

from gossip.client.callbacks import run_callback
from gossip.client.members import Question

QueryHandler = Callable[[Question], object]
_QUERY_NAME = re.compile(r"[A-Za-z0-9._:-]{1,64}", re.ASCII)  # the same rule as in the node


class QueryHandlers:
    """Query handlers by query name. Each handler has a lock, so it handles one query at a time."""

    def __init__(self) -> None:
        self._handlers: dict[str, tuple[QueryHandler, threading.Lock]] = {}

    @property
    def names(self) -> list[str]:
        """The query names that have a handler, in order of first registration."""
        return list(self._handlers)

    def add(self, name: str, function: QueryHandler) -> None:
        """Register or replace the handler for `name`. Raise ValueError for an invalid name."""
        if not _QUERY_NAME.fullmatch(name):
            raise ValueError(f"{name!r}: a query name must be 1 to 64 letters, digits, or . _ : -")
        self._handlers[name] = function, threading.Lock()

    def handle_query(self, question: Question) -> tuple[str, str]:
        """Run the query's handler and return `(answer, "")`, or `("", problem)` if it raised.

        Blocks while the handler is busy with another query. Raise KeyError if the name has no handler.
        """
        function, lock = self._handlers[question.name]

        def answer() -> str:
            with lock:
                result = function(question)
            return "" if result is None else str(result)

        text, problem = run_callback(answer, f"the handler for query {question.name}")
        return text or "", problem and f"its function failed: {problem}"
