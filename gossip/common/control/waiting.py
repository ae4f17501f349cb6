"""Read a node's decision whether its member list is complete, for `follow`, `roll` and the library."""

from collections.abc import Mapping, Set
from typing import Any


def why_waiting(reply: Mapping[str, Any], known: Set[str] | None) -> str | None:
    """Return why the list in a `look` reply should not replace the client's own yet, or None.

    `known` has the addresses of the other members in the client's list, or is None if the client cannot tell.
    A client that knows of none has nothing to lose, and waits only for a join.
    """
    if known is not None and not known and not reply.get("incomplete"):
        return None
    return reply.get("waiting")
