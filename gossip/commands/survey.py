"""TODO: split from gossip/commands/pull.py."""

from __future__ import annotations

from collections.abc import Mapping
from random import sample

from gossip.api import NodeApi, TableReadResult
from gossip.core.views.disagreement import LivenessSurvey
from gossip.core.views.inspection import LineSubject
from gossip.core.views.models import filter_former_members
from gossip.core.wire.address import Address, try_parse_address
from gossip.core.wire.reply import TRUNCATING_ENDS
from gossip.util.slices import enable_time_slicing, in_slices

# `disagree`: asks the members whom they call alive, and shows who differs.
#
# Nodes of every version send their table to any caller, so all can be asked.

SURVEY_PEERS_MAX = 50
_LINES_MAX = 100_000  # each answer has one for every member
_CONCURRENT_PULLS = 8


def survey_members(node: NodeApi) -> LivenessSurvey:
    """Ask the members whom they call alive; of very many only some, chosen at random."""
    from gevent.pool import Pool  # 30 ms and 5 MiB, for programs without it

    own, *others = node.members()
    most = min(SURVEY_PEERS_MAX, 1 + _LINES_MAX // (len(others) + 1), len(others))
    asked = [view.entry.address for view in sample(others, most)]
    alive = {view.entry.address: view.name or "" for view in (own, *others)}
    known = {str(address).encode("ascii"): address for address in in_slices(alive)}

    def ask(member: Address) -> frozenset[Address] | None:
        enable_time_slicing()
        return _listed_addresses(node.read_table(member), known)

    pool = Pool(_CONCURRENT_PULLS)
    try:
        answers = dict(zip(asked, pool.map(ask, asked), strict=True))
    finally:
        pool.kill()  # the user has stopped waiting
    return LivenessSurvey(
        own.entry.address,
        alive,
        {
            view.entry.address: view.name or ""
            for view in filter_former_members(node.blacklist())
            if view.tombstone_status != "left"
        },
        {address: listed for address, listed in answers.items() if listed is not None},
        [address for address, listed in answers.items() if listed is None],
        len(others),
    )


def _listed_addresses(reading: TableReadResult, known: Mapping[bytes, Address]) -> frozenset[Address] | None:
    """Return whom a table lists, or None if there is no whole one. `known` has most of them already."""
    if reading.inspection is None or reading.end in TRUNCATING_ENDS:
        return None
    verdicts = in_slices(reading.inspection.verdicts)
    entries = (each.line for each in verdicts if each.subject is not LineSubject.NOBODY)
    named = (line.partition(b",")[0] for line in entries if not line.startswith(b"#"))
    found = (known.get(text) or try_parse_address(text.decode("ascii")) for text in named)
    return frozenset(filter(None, found))
