"""What `--json` prints: one JSON value on one line of printable ASCII. And a node as a picture, for programs.

Fields never change their meaning. Those that end in `_s` are seconds, a `timestamp` is in Unix seconds, and
unknown values are null.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

import msgspec

from gossip.core.belief.gone import Fate
from gossip.core.events import Event
from gossip.core.lines.address import Address, Entry
from gossip.core.shown.views import ConvergenceView, MemberView, Status, seconds
from gossip.shell.commands import as_text
from gossip.shell.commands.as_text import DATA, Line, shown
from gossip.shell.commands.node_api import Console
from gossip.shell.slices import in_slices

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


# A snapshot of a node as data: what `watch` shows, and what the control socket sends for it.


class Picture(msgspec.Struct, frozen=True):
    """A node and its last state change; `rows` has the node itself, other members, and blacklisted nodes."""

    address: str
    state: int
    members: int
    blacklisted: int
    strategy: str | None
    round: int
    trust: str
    rows: tuple[MemberView, ...]
    convergence: ConvergenceView | None
    gone: dict[Fate, int] = msgspec.field(default_factory=dict, name="gone")


def take(console: Console) -> Picture:
    now, members, gone = console.status(), console.members(), console.blacklist()
    rows = *in_slices(members), *in_slices(gone)
    return Picture(
        address=str(now.own.address),
        state=now.own.state,
        members=now.members,
        blacklisted=now.blacklisted,
        strategy=now.strategy,
        round=now.round,
        trust=now.trust,
        rows=rows,
        convergence=console.convergence(),
        gone={**now.gone},
    )


def row_of(console: Console, address: Address) -> MemberView:
    """Return the row of any address, whatever became of it."""
    return console.explain(address).row or MemberView(str(address), status="unknown")


def news(console: Console, event: Event) -> Line | None:
    """Render an event as a line above the prompt, or return None if a user needn't know."""
    return as_text.news(event, partial(row_of, console))


def own_name(console: Console) -> str:
    return row_of(console, console.status().own.address).name or ""


def own_title(console: Console) -> str:
    """Return the node's name as a screen shows it, or else its address."""
    return shown(own_name(console)) or str(console.status().own.address)
