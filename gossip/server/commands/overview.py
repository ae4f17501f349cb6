"""Lookups on a running node: the overview that `watch` displays, a member's view, the node's own name."""

from functools import partial

import msgspec

from gossip.common.presentation.phrases import escape_text
from gossip.common.util.slices import in_slices
from gossip.core.events import Event, NoInboundConnections
from gossip.core.membership.tombstones import TombstoneStatus
from gossip.core.views.models import ConvergenceView, MemberView, filter_former_members
from gossip.core.wire.address import Address
from gossip.server.api import NodeApi
from gossip.server.commands import notices
from gossip.server.commands.as_text import BAD, StyledLine


class NodeOverview(msgspec.Struct, frozen=True):
    """A node's view of the cluster at one moment. The control socket sends it as `picture`.

    `rows` holds the local node, then the other members, then the tombstones. `members` and `blacklisted` are
    counts, and `convergence` tracks the latest state change in the cluster. Clients index `rows` by address,
    so the hosts that have lost theirs are in `displaced`.
    """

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
    displaced: tuple[MemberView, ...] = ()


def build_overview(node: NodeApi) -> NodeOverview:
    """Collect the node's status, members and tombstones. May yield to other greenlets."""
    status = node.status()
    members = node.members()
    tombstones = node.blacklist()
    rows = *in_slices(members), *(view for view in in_slices(tombstones) if not view.displaced)
    return NodeOverview(
        address=str(status.own.address),
        state=status.own.state,
        members=status.members,
        blacklisted=status.blacklisted,
        strategy=status.strategy,
        round=status.round,
        trust=status.trust,
        rows=rows,
        convergence=node.convergence(),
        tombstone_counts={**status.tombstones},
        displaced=tuple(view for view in tombstones if view.displaced),
    )


def list_known_hosts(node: NodeApi) -> list[MemberView]:
    """Return the current members, and then the former ones. May yield to other greenlets."""
    return [*node.members(), *filter_former_members(node.blacklist())]


def member_view_of(node: NodeApi, address: Address) -> MemberView:
    """Return the view of a member or tombstone, or a view with status `unknown` for any other address."""
    return node.explain(address).row or MemberView(str(address), status="unknown")


def notice_for_event(node: NodeApi, event: Event) -> StyledLine | None:
    """Format an event as a notice, with member names from `node`. Return None if it is not worth showing."""
    if isinstance(event, NoInboundConnections):
        for each in node.own_problems():
            if each.kind == "no_inbound" and each.reason:  # the cause is known
                return StyledLine(f"{each.message}; {each.remedy}", BAD)
    return notices.format_notice(event, partial(member_view_of, node))


def local_name(node: NodeApi) -> str:
    """Return the local node's name, unescaped, or "" if it has none."""
    return member_view_of(node, node.status().own.address).name or ""


def local_display_name(node: NodeApi) -> str:
    """Return the local node's name, escaped for a terminal, or its address if it has no name."""
    return escape_text(local_name(node)) or str(node.status().own.address)
