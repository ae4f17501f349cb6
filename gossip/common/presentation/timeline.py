"""The cluster's recent history as lines for display.

Consecutive history entries of the same kind within a few seconds are merged into one line, so that the loss
of a rack reads as one event.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from gossip.common.presentation import member_text
from gossip.common.presentation.outage import (
    NO_RESPONSE_REASONS,
    DomainCensus,
    HostViews,
    find_ambiguous_names,
    find_covering_domain,
)
from gossip.common.presentation.outage_text import capitalize_first
from gossip.common.util.slices import in_slices
from gossip.core.views.models import HistoryEntry

_MERGE_WINDOW_S: Final = 10.0  # entries within this time of each other may share a line
_MAX_NAMED_PER_LINE: Final = 3


class TimelineLine(Struct, frozen=True):
    """One line of the timeline. The web UI reads these field names.

    Attributes:
        number: The id of the line's first history entry.
        at: Its time in Unix seconds.
        who, what: The subject and the predicate of the sentence.
        what_each: The predicate for any one of the hosts, in the singular.
        about: The `HostId` of each host concerned.
        kind: The `HistoryKind` of the entries, or "undrained" for the end of a drain.
    """

    number: int
    at: int
    who: str
    what: str
    what_each: str
    about: Sequence[str]
    kind: str


def build_timeline(history: Mapping[int, HistoryEntry], hosts: HostViews = ()) -> list[TimelineLine]:
    """Return the lines for history entries given by id, oldest first.

    `hosts` are all currently known hosts. They are used to name the failure domain of hosts that died or
    returned together. May yield, but not while it reads `history`.
    """
    past_names = [(each.name, str(each.member)) for each in history.values()]
    groups: list[list[tuple[int, HistoryEntry]]] = []
    for number, each in history.items():
        latest = groups[-1:]
        if latest and latest[0][0][1].kind == "unsteady":  # it may come between the deaths of one rack
            latest = groups[-2:]
        if group := next((group for group in latest if _can_merge(group[-1][1], each)), None):
            group.append((number, each))
        else:
            groups.append([(number, each)])
    by_id = {str(view.host_id): view for view in in_slices(hosts)}
    ambiguous_names = find_ambiguous_names([*past_names, *((view.name, view.address) for view in hosts)])
    census = DomainCensus(hosts)
    lines = []
    for (number, first), *others in groups:
        entries = [first, *(each for _, each in others)]
        named: dict[str, str] = {}  # by `HostId`
        for each in entries:
            address = str(each.member)
            named[str(each.host_id)] = (
                f"{each.name} ({address})" if each.name in ambiguous_names else each.name or address
            )
        is_many = len(named) > 1
        what_each = member_text.format_history_entry(first)
        what = member_text.format_history_entry(first, plural=is_many)
        who = (
            member_text.join_with_and([*named.values()])
            if len(named) <= _MAX_NAMED_PER_LINE
            else f"{len(named)} hosts"
        )
        if is_many and first.kind in ("dead", "back") and named.keys() <= by_id.keys():
            lost = [by_id[host] for host in named]
            domain = find_covering_domain(census.find_failure_domains(lost), lost)
            is_silent = {each.detail for each in entries} <= {*NO_RESPONSE_REASONS}
            partitioned = f"is unresponsive: no response from {len(named)} hosts"
            if domain:
                who = capitalize_first(domain)
                what = partitioned if is_silent else what_each
        kind = "undrained" if first.undrained else first.kind
        lines.append(TimelineLine(number, round(first.at), who, what, what_each, [*named], kind))
    return lines


def _can_merge(one: HistoryEntry, other: HistoryEntry) -> bool:
    """Return whether two history entries have the same kind and cause, and are close in time."""
    is_same = one.detail == other.detail or {one.detail, other.detail} <= {*NO_RESPONSE_REASONS}
    is_same = is_same and one.affects == other.affects and one.undrained == other.undrained
    is_same = is_same and one.kind != "command"  # each has its own user
    is_same = is_same and (one.kind != "described" or one.failing == other.failing)  # why a role was lost
    return is_same and one.kind == other.kind and abs(other.at - one.at) < _MERGE_WINDOW_S
