"""Survey which nodes the members consider alive, for `disagree` and the web UI.

Nodes of every version serve their table to any client, so the survey needs no protocol support.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import sample

from gossip.common.util.slices import enable_time_slicing, in_slices
from gossip.core.views.disagreement import LivenessSurvey
from gossip.core.views.inspection import LineSubject
from gossip.core.views.models import filter_former_members
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.reply import TRUNCATING_ENDS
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
    asked = [view.entry.address for view in sample(others, sample_size)]
    alive = {view.entry.address: view.name or "" for view in (own, *others)}
    parsed = {str(address).encode("ascii"): address for address in in_slices(alive)}

    def ask(member: Address) -> frozenset[Address] | None:
        enable_time_slicing()
        try:
            return _listed_addresses(node.read_table(member), parsed)
        except CommandError:  # it has just departed, and the client may only read
            return None

    pool = Pool(_CONCURRENT_PULLS)
    try:
        tables = dict(zip(asked, pool.map(ask, asked), strict=True))
    finally:
        pool.kill()  # in case the caller was interrupted
    return LivenessSurvey(
        own.entry.address,
        alive,
        {
            view.entry.address: view.name or ""
            for view in filter_former_members(node.blacklist())
            if view.tombstone_status != "left" and not view.displaced
        },
        {address: listed for address, listed in tables.items() if listed is not None},
        [address for address, listed in tables.items() if listed is None],
        len(others),
    )


def _listed_addresses(result: TableReadResult, parsed: Mapping[bytes, Address]) -> frozenset[Address] | None:
    """Return the addresses in a peer's table, or None if the read failed or was truncated.

    `parsed` maps the encoded addresses of known members to their `Address`, which saves parsing them again.
    """
    if result.inspection is None or result.end in TRUNCATING_ENDS:
        return None
    verdicts = in_slices(result.inspection.verdicts)
    entries = (each.line for each in verdicts if each.subject is not LineSubject.NOBODY)
    named = (line.partition(b",")[0] for line in entries if not line.startswith(b"#"))
    found = (parsed.get(text) or try_parse_address(text.decode("ascii")) for text in named)
    return frozenset(filter(None, found))
