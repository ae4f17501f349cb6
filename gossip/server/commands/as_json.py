"""JSON output for `--json`: one JSON value on one line of printable ASCII.

The keys are a released interface and never change their meaning. Keys that end in `_s` are durations in
seconds, a `timestamp` is in Unix seconds, and unknown values are null.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from gossip.common.util.slices import in_slices
from gossip.core.views.models import MemberView, round_seconds
from gossip.core.wire.entry import Entry
from gossip.server.commands.as_text import DATA, StyledLine

type JsonObject = dict[str, Any]


def encode_line(value: JsonObject | Sequence[JsonObject]) -> StyledLine:
    """Encode a value as one line of compact JSON, escaping everything but printable ASCII."""
    return StyledLine(
        json.dumps(value, separators=(",", ":"), ensure_ascii=True).replace("\x7f", "\\u007f"), DATA
    )


def entry_fields(entry: Entry) -> JsonObject:
    """Return the JSON object for a legacy entry: its address, state and timestamp."""
    return {"address": str(entry.address), "state": entry.state, "timestamp": entry.timestamp}


def member_fields(view: MemberView) -> JsonObject:
    """Return the JSON object for a row of `members`, without the retry keys that only tombstones use."""
    fields: JsonObject = msgspec.to_builtins(view)
    del fields["retry_in_s"], fields["retries"]  # these apply to tombstones only
    return fields


def encode_members(views: Iterable[MemberView]) -> StyledLine:
    """Encode the rows of `members` as one line with a JSON array. May yield to other greenlets."""
    return StyledLine(f"[{','.join(map(_encode_member, in_slices(views)))}]", DATA)


def _encode_member(view: MemberView) -> str:
    """Encode one row of `members` with msgspec, which is ten times faster than `encode_line`.

    The retry keys are dropped if they have their default values, as for every current member. msgspec does
    not escape non-ASCII text, so such a row falls back to `encode_line`, with the same keys.
    """
    try:
        text = msgspec.json.encode(view).decode("ascii").replace("\x7f", "\\u007f")
    except UnicodeError:
        text = encode_line(msgspec.to_builtins(view))
    return text.replace(',"retry_in_s":null,"retries":0', "")


def tombstone_fields(row: MemberView) -> JsonObject:
    """Return the JSON object for a row of `blacklist`. `retry_in_s` is null if the operator blocked it."""
    return {
        "address": row.address,
        "status": row.status,
        "reason": row.blacklisted,
        "since_s": round_seconds(row.tombstone_age_s),
        "retry_in_s": round_seconds(row.retry_in_s),
        "retries": row.retries,
        "state": row.state,
        "name": row.name,
    }
