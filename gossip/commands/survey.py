"""TODO: split from gossip/commands/pull.py."""

from __future__ import annotations

from collections.abc import Mapping
from random import sample

from gossip.api import Console, Reading
from gossip.core.views.disagreement import Opinions
from gossip.core.views.inspection import About
from gossip.core.views.models import former
from gossip.core.wire.address import Address, parse_cached
from gossip.core.wire.reply import CUT
from gossip.util.slices import in_slices, work_in_slices

# `disagree`: asks the members whom they call alive, and shows who differs.
#
# Nodes of every version send their table to any caller, so all can be asked.

ASKED_MAX = 50
_LINES_MAX = 100_000  # each answer has one for every member
_ASKED_AT_ONCE = 8


def opinions_of(node: Console) -> Opinions:
    """Ask the members whom they call alive; of very many only some, chosen at random."""
    from gevent.pool import Pool  # 30 ms and 5 MiB, for programs without it

    own, *others = node.members()
    most = min(ASKED_MAX, 1 + _LINES_MAX // (len(others) + 1), len(others))
    asked = [view.entry.address for view in sample(others, most)]
    alive = {view.entry.address: view.name or "" for view in (own, *others)}
    known = {str(address).encode("ascii"): address for address in in_slices(alive)}

    def ask(member: Address) -> frozenset[Address] | None:
        work_in_slices()
        return _listed(node.read(member), known)

    pool = Pool(_ASKED_AT_ONCE)
    try:
        answers = dict(zip(asked, pool.map(ask, asked), strict=True))
    finally:
        pool.kill()  # the user has stopped waiting
    return Opinions(
        own.entry.address,
        alive,
        {view.entry.address: view.name or "" for view in former(node.blacklist()) if view.fate != "left"},
        {address: listed for address, listed in answers.items() if listed is not None},
        [address for address, listed in answers.items() if listed is None],
        len(others),
    )


def _listed(reading: Reading, known: Mapping[bytes, Address]) -> frozenset[Address] | None:
    """Return whom a table lists, or None if there is no whole one. `known` has most of them already."""
    if reading.inspection is None or reading.end in CUT:
        return None
    verdicts = in_slices(reading.inspection.verdicts)
    entries = (each.line for each in verdicts if each.about is not About.NOBODY)
    named = (line.partition(b",")[0] for line in entries if not line.startswith(b"#"))
    found = (known.get(text) or parse_cached(text.decode("ascii")) for text in named)
    return frozenset(filter(None, found))
