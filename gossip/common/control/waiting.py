"""Read a node's decision whether its member list is complete, for `follow`, `roll` and the library."""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import Any

from gossip.common.control.rows import read_view
from gossip.core.dissemination.completeness import FIRST_PEER_S


def why_waiting(reply: Mapping[str, Any], known: Set[str] | None) -> str | None:
    """Return why the list in a `look` reply should not replace the client's own yet, or None.

    `known` has the addresses of the other members in the client's list, or is None if the client cannot tell.
    A client that knows of none has nothing to lose, and waits only for a join.
    """
    if known is not None and not known and not reply.get("incomplete"):
        return None
    return reply["waiting"] if "waiting" in reply else _guess_for_older_node(reply, known)


def _guess_for_older_node(reply: Mapping[str, Any], known: Set[str] | None) -> str | None:
    """Decide for a node up to 0.9.0, which may be a restarted seed that its peers have not all found yet."""
    own, *others = read_view(reply).rows
    if not own.started or own.timestamp + own.age_s - own.started >= FIRST_PEER_S:
        return None
    if known is None:
        is_found = any(row.learned_from in ("join", "user") for row in others)  # it is not the seed
    else:
        is_found = known <= {row.address for row in (own, *others)}
    reason = None if is_found else "the node has just started, and may not have found all members"
    return reply.get("incomplete") or reason
