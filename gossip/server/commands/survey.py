"""Survey which nodes the members consider alive, for `disagree` and the web UI.

Every node, Pygossip included, serves its table to any client, so the survey needs no protocol support.
"""

from collections.abc import Mapping
from random import sample

from gossip.common.util.slices import enable_time_slicing, in_slices
from gossip.core.views.disagreement import LivenessSurvey, TableFlaw
from gossip.core.views.inspection import OK, LineSubject, TableInspection
from gossip.core.views.models import MemberView, filter_former_members
from gossip.core.wire.address import Address
from gossip.core.wire.reply import TRUNCATING_ENDS, ReplyEnd
from gossip.server.api import NodeApi, TableReadResult
from gossip.server.commands.registry import CommandError

SURVEY_PEERS_MAX = 50
_LINES_MAX = 100_000  # in all tables together; each has a line per member
_CONCURRENT_PULLS = 8


def survey_members(node: NodeApi) -> LivenessSurvey:
    """Read the other members' tables, eight at a time, and return which nodes each one lists.

    In a large cluster only a random sample is read: at most `SURVEY_PEERS_MAX` members, and about 100,000
    lines in total. Blocks until every pull has finished or timed out. Nothing is merged into the local table.
    """
    from gevent.pool import Pool  # saves 30 ms and 5 MiB in programs that do not use gevent

    own, *others = node.members()
    sample_size = min(SURVEY_PEERS_MAX, 1 + _LINES_MAX // (len(others) + 1), len(others))
    asked = sample(others, sample_size)
    former = [
        view
        for view in filter_former_members(node.blacklist())
        if view.tombstone_status != "left" and not view.displaced
    ]
    known = {view.address.encode("ascii"): view for view in in_slices((*former, own, *others))}

    def ask(peer: MemberView) -> frozenset[Address] | TableFlaw | None:
        enable_time_slicing()
        try:
            return _read_vote(peer, node.read_table(peer.entry.address), known)
        except CommandError:  # it has just departed, and the client may only read
            return None

    pool = Pool(_CONCURRENT_PULLS)
    try:
        votes = {peer.entry.address: vote for peer, vote in zip(asked, pool.map(ask, asked), strict=True)}
    finally:
        pool.kill()  # in case the caller was interrupted
    return LivenessSurvey(
        own=own.entry.address,
        alive={view.entry.address: view.name or "" for view in (own, *others)},
        dead={view.entry.address: view.name or "" for view in former},
        alive_by_peer={peer: vote for peer, vote in votes.items() if isinstance(vote, frozenset)},
        unresponsive=[peer for peer, vote in votes.items() if vote is None],
        peer_count=len(others),
        flaws={peer: vote for peer, vote in votes.items() if isinstance(vote, TableFlaw)},
        banned={view.entry.address for view in former if view.tombstone_status != "dead"},
    )


def _read_vote(
    peer: MemberView, result: TableReadResult, known: Mapping[bytes, MemberView]
) -> frozenset[Address] | TableFlaw | None:
    """Return the known nodes that a peer's table lists, or the table's flaw, or None if the read failed.

    `known` has the current and former members, by encoded address.
    """
    table = result.inspection
    if table is None:
        return None
    if result.end in TRUNCATING_ENDS:
        return TableFlaw.INCOMPLETE
    # An honest peer with a fast clock has a rejected entry of its own, and still a view worth comparing.
    has_own_line = any(each.subject is LineSubject.PEER for each in table.verdicts)
    if not has_own_line or table.rejection in ("cluster_mismatch", "rejected_lines"):
        return TableFlaw.INVALID
    if _is_cut_short(peer, table, result.end):
        return TableFlaw.INCOMPLETE
    if peer.is_distrusted:
        return TableFlaw.DISTRUSTED
    listed = set()
    contradicted = set()
    for verdict in in_slices(table.verdicts):
        view = known.get(verdict.line.partition(b",")[0])
        if view is None or verdict.subject not in (LineSubject.THIS_NODE, LineSubject.OTHER):
            continue
        listed.add(view.entry.address)
        if verdict.finding == OK and _contradicts(verdict.line, view):
            contradicted.add(view.entry.address)
    if not listed:
        return TableFlaw.EMPTY
    if len(contradicted) > max(1, len(listed) // 2):  # a few may be changes that are still spreading
        return TableFlaw.CONTRADICTORY
    return frozenset({peer.entry.address, *listed})


def _contradicts(line: bytes, view: MemberView) -> bool:
    """Return whether a valid entry claims a newer state than a live member has announced to this node."""
    _, timestamp, state = line.split(b",")
    is_current = view.tombstone_status is None and int(timestamp) >= view.entry.timestamp
    return is_current and int(state) != view.entry.state


def _is_cut_short(peer: MemberView, table: TableInspection, end: str) -> bool:
    """Return whether a table with at least one line stops before its end.

    gossipd sends whole, valid lines and then closes the connection. Pygossip promises neither.
    """
    is_legacy_peer = peer.started is None
    if is_legacy_peer:
        return False
    last = table.verdicts[-1]
    return end == ReplyEnd.QUIET or (last.is_refused and last.subject is LineSubject.NOBODY)
