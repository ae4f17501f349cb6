"""Text formatting for the responses to a query, shared by `ask` and `retire`."""

from collections.abc import Iterable, Iterator

from gossip.common.presentation.phrases import escape_text
from gossip.core.text import printable
from gossip.core.user_messages import MAX_ANSWER_BYTES
from gossip.server.api import QueryResponse
from gossip.server.commands.as_text import DATA, StyledLine

_SAME_FAILURE_MAX = 3  # up to this many members with the same failure get a line each


def format_query_response(response: QueryResponse) -> list[StyledLine]:
    """Format a response to a query: the member's name or address, then the escaped text."""
    name = _responder_name(response)
    text_lines = [printable(line) for line in response.text.splitlines()] or ["(no text)"]
    if response.is_truncated:
        text_lines.append(f"(truncated: an answer has at most {MAX_ANSWER_BYTES} bytes)")
    if len(text_lines) == 1:
        return [StyledLine(f"{name}: {text_lines[0]}", DATA)]
    return [StyledLine(f"{name}:", DATA), *(StyledLine(f"  {line}", DATA) for line in text_lines)]


def format_query_failures(failed: Iterable[QueryResponse]) -> Iterator[str]:
    """Yield why each member did not respond. More than three with the same reason share two lines."""
    by_problem: dict[str, list[str]] = {}
    for response in failed:
        by_problem.setdefault(escape_text(response.problem), []).append(_responder_name(response))
    for problem, names in by_problem.items():
        listed_names = names if len(names) <= _SAME_FAILURE_MAX else names[:1]
        yield from (f"{name}: {problem}" for name in listed_names)
        if len(names) > len(listed_names):
            yield f"{len(names) - 1} others: same error"


def _responder_name(response: QueryResponse) -> str:
    """Return the responding member's escaped name, or its address if it has none."""
    return escape_text(response.name) or str(response.member)
