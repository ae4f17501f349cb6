"""TODO: split from gossip/commands/as_json.py."""

from __future__ import annotations

from functools import partial

import msgspec

from gossip.api import NodeApi
from gossip.commands import notices
from gossip.commands.as_text import StyledLine, escape_text
from gossip.core.events import Event
from gossip.core.membership.tombstones import TombstoneStatus
from gossip.core.views.models import ConvergenceView, MemberView
from gossip.core.wire.address import Address
from gossip.util.slices import in_slices

# A snapshot of a node as data: what `watch` shows, and what the control socket sends for it.


class NodeOverview(msgspec.Struct, frozen=True):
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
    tombstone_counts: dict[TombstoneStatus, int] = msgspec.field(default_factory=dict, name="gone")


def build_overview(console: NodeApi) -> NodeOverview:
    now, members, gone = console.status(), console.members(), console.blacklist()
    rows = *in_slices(members), *in_slices(gone)
    return NodeOverview(
        address=str(now.own.address),
        state=now.own.state,
        members=now.members,
        blacklisted=now.blacklisted,
        strategy=now.strategy,
        round=now.round,
        trust=now.trust,
        rows=rows,
        convergence=console.convergence(),
        tombstone_counts={**now.tombstones},
    )


def member_view_of(console: NodeApi, address: Address) -> MemberView:
    """Return the row of any address, whatever became of it."""
    return console.explain(address).row or MemberView(str(address), status="unknown")


def notice_for_event(console: NodeApi, event: Event) -> StyledLine | None:
    """Render an event as a line above the prompt, or return None if a user needn't know."""
    return notices.format_notice(event, partial(member_view_of, console))


def local_name(console: NodeApi) -> str:
    return member_view_of(console, console.status().own.address).name or ""


def local_display_name(console: NodeApi) -> str:
    """Return the node's name as a screen shows it, or else its address."""
    return escape_text(local_name(console)) or str(console.status().own.address)
