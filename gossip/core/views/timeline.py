"""TODO: split from gossip/core/views/outage.py."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from gossip.core.views import member_text
from gossip.core.views.history import Happening
from gossip.core.views.outage import SILENT_REASONS, Machines, _namesakes, _whole, shared
from gossip.core.views.outage_text import upper

_SAME_S: Final = 10.0  # what happens to several within this time is one line
_LISTED_MAX: Final = 3  # so many are named in a line


# What happened.


class Line(Struct, frozen=True):
    """Something that happened to the machines `about`; `who` says which these are, `what` follows that."""

    number: int
    at: int
    who: str
    what: str
    about: Sequence[str]
    kind: str


def lines_of(happened: Mapping[int, Happening], machines: Machines = ()) -> list[Line]:
    """Return what happened, oldest first; what happened to several at once is one line.

    `machines` are all that are known now: they tell what those that died together have in common.
    """
    by_address = {view.address: view for view in machines}
    called = [(each.name, str(each.member)) for each in happened.values()]
    namesakes = _namesakes([*called, *((view.name, view.address) for view in machines)])
    groups: list[list[tuple[int, Happening]]] = []
    for number, each in happened.items():
        if groups and _is_one(groups[-1][-1][1], each):
            groups[-1].append((number, each))
        else:
            groups.append([(number, each)])
    lines = []
    for (number, first), *others in groups:
        together, named = [first, *(each for _, each in others)], dict[str, str]()
        for each in together:
            address = str(each.member)
            named[address] = f"{each.name} ({address})" if each.name in namesakes else each.name or address
        is_many, what = len(named) > 1, member_text.what(first, is_many=len(named) > 1)
        who = member_text.listed([*named.values()]) if len(named) <= _LISTED_MAX else f"{len(named)} machines"
        if is_many and first.kind in ("dead", "back") and named.keys() <= by_address.keys():
            lost = [by_address[address] for address in named]
            place = _whole(shared(lost, [view for view in machines if view.address not in named]), lost)
            is_silent = {each.detail for each in together} <= {*SILENT_REASONS}
            cut_off = f"is cut off: {len(named)} machines don't answer"
            if place:
                who, what = upper(place), cut_off if is_silent else member_text.what(first)
        lines.append(Line(number, round(first.at), who, what, [*named], first.kind))
    return lines


def _is_one(one: Happening, other: Happening) -> bool:
    """Tell whether two things that happened have one line."""
    is_same = one.detail == other.detail or {one.detail, other.detail} <= {*SILENT_REASONS}
    return is_same and one.kind == other.kind and abs(other.at - one.at) < _SAME_S
