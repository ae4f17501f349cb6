"""TODO: split from gossip/client/events.py."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable

from gossip.client.callbacks import run_callback
from gossip.client.members import Question

QueryHandler = Callable[[Question], object]
_QUERY_NAME = re.compile(r"[A-Za-z0-9._:-]{1,64}", re.ASCII)  # as nodes take it


class QueryHandlers:
    """Functions by the name of what they answer. Each answers one question after the other."""

    def __init__(self) -> None:
        self._handlers: dict[str, tuple[QueryHandler, threading.Lock]] = {}

    @property
    def names(self) -> list[str]:
        return list(self._handlers)

    def add(self, name: str, function: QueryHandler) -> None:
        """Let a function answer questions of this name, instead of an earlier one."""
        if not _QUERY_NAME.fullmatch(name):
            raise ValueError(f"{name!r}: the name of a question has 1 to 64 letters, digits, or . _ : -")
        self._handlers[name] = function, threading.Lock()

    def handle_query(self, question: Question) -> tuple[str, str]:
        """Return the answer to a question, or "" and why there is none."""
        function, turn = self._handlers[question.name]

        def answer() -> str:
            with turn:
                found = function(question)
            return "" if found is None else str(found)

        text, problem = run_callback(answer, f"the function that answers {question.name}")
        return text or "", problem and f"its function failed: {problem}"
