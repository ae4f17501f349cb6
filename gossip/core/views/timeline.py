"""TODO: split from gossip/core/views/outage.py."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from gossip.core.views import member_text
from gossip.core.views.history import HistoryEntry
from gossip.core.views.outage import (
    NO_RESPONSE_REASONS,
    HostViews,
    find_ambiguous_names,
    find_covering_domain,
    find_failure_domains,
)
from gossip.core.views.outage_text import capitalize_first

_MERGE_WINDOW_S: Final = 10.0  # what happens to several within this time is one line
_MAX_NAMED_PER_LINE: Final = 3  # so many are named in a line


# What happened.


class TimelineLine(Struct, frozen=True):
    """Something that happened to the machines `about`; `who` says which these are, `what` follows that."""

    number: int
    at: int
    who: str
    what: str
    about: Sequence[str]
    kind: str


def build_timeline(history: Mapping[int, HistoryEntry], hosts: HostViews = ()) -> list[TimelineLine]:
    """Return what happened, oldest first; what happened to several at once is one line.

    `machines` are all that are known now: they tell what those that died together have in common.
    """
    by_address = {view.address: view for view in hosts}
    called = [(each.name, str(each.member)) for each in history.values()]
    namesakes = find_ambiguous_names([*called, *((view.name, view.address) for view in hosts)])
    groups: list[list[tuple[int, HistoryEntry]]] = []
    for number, each in history.items():
        if groups and _can_merge(groups[-1][-1][1], each):
            groups[-1].append((number, each))
        else:
            groups.append([(number, each)])
    lines = []
    for (number, first), *others in groups:
        together, named = [first, *(each for _, each in others)], dict[str, str]()
        for each in together:
            address = str(each.member)
            named[address] = f"{each.name} ({address})" if each.name in namesakes else each.name or address
        is_many, what = len(named) > 1, member_text.format_history_entry(first, plural=len(named) > 1)
        who = (
            member_text.join_with_and([*named.values()])
            if len(named) <= _MAX_NAMED_PER_LINE
            else f"{len(named)} machines"
        )
        if is_many and first.kind in ("dead", "back") and named.keys() <= by_address.keys():
            lost = [by_address[address] for address in named]
            place = find_covering_domain(
                find_failure_domains(lost, [view for view in hosts if view.address not in named]), lost
            )
            is_silent = {each.detail for each in together} <= {*NO_RESPONSE_REASONS}
            cut_off = f"is cut off: {len(named)} machines don't answer"
            if place:
                who, what = (
                    capitalize_first(place),
                    cut_off if is_silent else member_text.format_history_entry(first),
                )
        lines.append(TimelineLine(number, round(first.at), who, what, [*named], first.kind))
    return lines


def _can_merge(one: HistoryEntry, other: HistoryEntry) -> bool:
    """Tell whether two things that happened have one line."""
    is_same = one.detail == other.detail or {one.detail, other.detail} <= {*NO_RESPONSE_REASONS}
    return is_same and one.kind == other.kind and abs(other.at - one.at) < _MERGE_WINDOW_S
