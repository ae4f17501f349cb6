"""What `--json` prints: one JSON value on one line of printable ASCII. And a node as a picture, for programs.

Fields never change their meaning. Those that end in `_s` are seconds, a `timestamp` is in Unix seconds, and
unknown values are null.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from gossip.commands.as_text import DATA, Line
from gossip.core.views.models import MemberView, Status, seconds
from gossip.core.wire.entry import Entry
from gossip.util.slices import in_slices

Fields = dict[str, Any]


def line(value: Fields | Sequence[Fields]) -> Line:
    return Line(json.dumps(value, separators=(",", ":"), ensure_ascii=True).replace("\x7f", "\\u007f"), DATA)


def entry(own: Entry) -> Fields:
    return {"address": str(own.address), "state": own.state, "timestamp": own.timestamp}


def status(now: Status) -> Fields:
    """Return what `status` and a picture have of a node itself."""
    return entry(now.own) | {
        "members": now.members,
        "blacklisted": now.blacklisted,
        "strategy": now.strategy,
        "round": now.round,
        "trust": now.trust,
    }


def member(view: MemberView) -> Fields:
    fields: Fields = msgspec.to_builtins(view)
    del fields["retry_in_s"], fields["retries"]  # only nodes on the blacklist have any
    return fields


def members(views: Iterable[MemberView]) -> Line:
    return Line(f"[{','.join(map(_written, in_slices(views)))}]", DATA)


def _written(view: MemberView) -> str:
    """Write the same as `line` would of `member`, in a tenth of the time."""
    try:
        text = msgspec.json.encode(view).replace(b',"retry_in_s":null,"retries":0', b"").decode("ascii")
        return text.replace("\x7f", "\\u007f")
    except UnicodeError:
        return line(member(view))


def blacklisted(row: MemberView) -> Fields:
    """Return a row of `blacklist`; `retry_in_s` is null for an address blocked by hand."""
    return {
        "address": row.address,
        "status": row.status,
        "reason": row.blacklisted,
        "since_s": seconds(row.gone_s),
        "retry_in_s": seconds(row.retry_in_s),
        "retries": row.retries,
        "state": row.state,
        "name": row.name,
    }
