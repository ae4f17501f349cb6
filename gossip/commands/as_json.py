"""What `--json` prints: one JSON value on one line of printable ASCII. And a node as a picture, for programs.

Fields never change their meaning. Those that end in `_s` are seconds, a `timestamp` is in Unix seconds, and
unknown values are null.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from gossip.commands.as_text import DATA, StyledLine
from gossip.core.views.models import MemberView, NodeStatus, round_seconds
from gossip.core.wire.entry import Entry
from gossip.util.slices import in_slices

JsonObject = dict[str, Any]


def encode_line(value: JsonObject | Sequence[JsonObject]) -> StyledLine:
    return StyledLine(
        json.dumps(value, separators=(",", ":"), ensure_ascii=True).replace("\x7f", "\\u007f"), DATA
    )


def entry_fields(own: Entry) -> JsonObject:
    return {"address": str(own.address), "state": own.state, "timestamp": own.timestamp}


def status_fields(now: NodeStatus) -> JsonObject:
    """Return what `status` and a picture have of a node itself."""
    return entry_fields(now.own) | {
        "members": now.members,
        "blacklisted": now.blacklisted,
        "strategy": now.strategy,
        "round": now.round,
        "trust": now.trust,
    }


def member_fields(view: MemberView) -> JsonObject:
    fields: JsonObject = msgspec.to_builtins(view)
    del fields["retry_in_s"], fields["retries"]  # only nodes on the blacklist have any
    return fields


def encode_members(views: Iterable[MemberView]) -> StyledLine:
    return StyledLine(f"[{','.join(map(_encode_member, in_slices(views)))}]", DATA)


def _encode_member(view: MemberView) -> str:
    """Write the same as `line` would of `member`, in a tenth of the time."""
    try:
        text = msgspec.json.encode(view).replace(b',"retry_in_s":null,"retries":0', b"").decode("ascii")
        return text.replace("\x7f", "\\u007f")
    except UnicodeError:
        return encode_line(member_fields(view))


def tombstone_fields(row: MemberView) -> JsonObject:
    """Return a row of `blacklist`; `retry_in_s` is null for an address blocked by hand."""
    return {
        "address": row.address,
        "status": row.status,
        "reason": row.blacklisted,
        "since_s": round_seconds(row.gone_s),
        "retry_in_s": round_seconds(row.retry_in_s),
        "retries": row.retries,
        "state": row.state,
        "name": row.name,
    }
