"""What `explain` shows: a node's story in plain words or, for experts, what this node heard of it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from time import localtime, strftime
from typing import NamedTuple

from gossip.api import NodeApi
from gossip.commands import as_json, as_text
from gossip.commands.as_text import (
    StyledLine,
    escape_text,
    format_duration,
    format_name_and_tags,
    format_source,
    member_line_kind,
)
from gossip.core.text import format_count
from gossip.core.views import member_text, outage, timeline
from gossip.core.views.history import HistoryEntry
from gossip.core.views.member_text import Condition
from gossip.core.views.models import MemberReport, MemberView, filter_former_members
from gossip.core.views.outage import Outage
from gossip.core.views.provenance import ProvenanceEntry
from gossip.util.tables import align_columns

_HISTORY_LINES = 12  # of what happened to a node; it may have sent many events


class ClusterState(NamedTuple):
    """What a node knows of all machines, those that are no members any more included, and what is wrong."""

    members: Sequence[MemberView]
    tombstones: Sequence[MemberView]
    outages: Sequence[Outage]
    wall: float


def read_cluster_state(console: NodeApi, wall: float) -> ClusterState:
    members, gone = console.members(), filter_former_members(console.blacklist())
    is_cut_off, past = console.status().is_partitioned, console.history.entries_for
    return ClusterState(
        members, gone, outage.detect_outages(members, gone, wall, past, is_partitioned=is_cut_off), wall
    )


def outage_condition(console: NodeApi, found: MemberReport) -> Condition | None:
    """Return how a lost machine is in the light of the others, such as cut off with its rack."""
    if found.row is None or found.row.tombstone_status is None:
        return None
    return outage.infer_conditions(read_cluster_state(console, found.wall).outages).get(found.address)


def format_report(found: MemberReport, condition: Condition | None = None) -> list[str]:
    """Render how a node is and what happened to it, the latest last. Of strangers there are only records.

    `among` is as in `plain.story`.
    """
    head, *more = member_text.format_member_report(found, _format_day_and_time, condition) or [""]
    if not head:
        return format_provenance(found)
    row = found.row
    about = (
        [] if row is None or row.state is None else [f"state {row.state}", format_name_and_tags("", row.tags)]
    )
    latest = found.history[-_HISTORY_LINES:]
    earlier = len(found.history) - len(latest)
    happened = align_columns(
        [(_format_time(each.at), member_text.format_history_entry(each)) for each in latest] or [("", "")]
    )
    if earlier:
        happened.insert(0, f"({earlier} more before; history {found.address} --all shows them)")
    return [
        StyledLine(head, "" if row is None else member_line_kind(row)),
        *more,
        *filter(None, [", ".join(filter(None, about))]),
        *(f"  {line}" for line in happened if line),
    ]


def report_fields(found: MemberReport, condition: Condition | None) -> as_json.JsonObject:
    """Return the same for programs: `story` is in sentences, and `happened` has times in Unix seconds."""
    is_gone = found.row is not None and found.row.tombstone_status is not None
    return {
        "address": str(found.address),
        "member": None if found.row is None or is_gone else as_json.member_fields(found.row),
        "blacklisted": as_json.tombstone_fields(found.row) if found.row is not None and is_gone else None,
        "records": [
            {
                "first_timestamp": record.first,
                "last_timestamp": record.last,
                "count": record.count,
                "what": record.what,
                "source": record.source or None,
                "detail": record.detail or None,
            }
            for record in found.provenance
        ],
        "story": member_text.format_member_report(found, inferred=condition),
        "happened": [*map(history_entry_fields, found.history)],
    }


def history_entry_fields(each: HistoryEntry) -> as_json.JsonObject:
    return {"timestamp": int(each.at), "kind": each.kind, "what": member_text.format_history_entry(each)}


def format_history(happenings: Iterable[HistoryEntry], machines: Sequence[MemberView]) -> list[str]:
    """Render what happened to several nodes, `machines` being all that are known.

    What happened to several at once has one line.
    """
    lines = timeline.build_timeline(dict(enumerate(happenings)), machines)
    return align_columns([(_format_time(each.at), escape_text(each.who), each.what) for each in lines])


def _format_day_and_time(at: float, wall: float) -> str:
    """Say when something was within the last day, by this machine's clock, as news and `members` have it."""
    is_today = localtime(at).tm_yday == localtime(wall).tm_yday
    return f"{'' if is_today else 'yesterday '}at {_format_time(at)}"


def _format_time(at: float) -> str:
    return strftime("%H:%M", localtime(at))


def format_provenance(found: MemberReport) -> list[str]:
    """Render where this node's knowledge of an address comes from, then what it heard, oldest first."""
    row = found.row
    if row is None:
        known = "not a member" if found.provenance else "nothing is known about it"
        head = f"{found.address}: {known}"
    elif row.tombstone_status is None:
        head = StyledLine(_format_member_summary(row, found.wall), member_line_kind(row))
    else:
        what = f"blocked by hand {_format_ago(row.gone_s)}"
        if row.retry_in_s is not None:
            why = "" if row.blacklisted == row.status else f": {escape_text(row.blacklisted or '')}"
            ended = as_text.format_status_age(row.status, row.gone_s)
            what = f"{ended}{why}; next retry in {format_duration(row.retry_in_s)}"
        was = format_name_and_tags(row.name or "", row.tags)
        head = StyledLine(f"{found.address}: {was and f'{was}; '}{what}", member_line_kind(row))
    rows = [_provenance_row(found, record) for record in found.provenance]
    return [head, *([f"  {line}" for line in align_columns(rows)] if rows else [])]


def _format_member_summary(member: MemberView, wall: float) -> str:
    """Say in a line what a member said, and how it behaves."""
    parts = [
        format_name_and_tags(member.name or "", member.tags),
        "" if member.distrusted_s is None else f"distrusted for {format_duration(member.distrusted_s)}",
        format_count(member.strikes, "strike", "strikes") if member.strikes else "",
        "this node itself" if member.is_own else f"learned from {escape_text(member.learned_from or '')}",
    ]
    told = f" ({format_source(member.told_by)})" if member.told_by else ""
    more = [f"said {_format_ago(member.age_s)}{told}"]
    if not member.is_own:
        failed = f"{format_count(member.failures, 'failed pull', 'failed pulls')} in a row"
        more += [f"last contact {_format_ago(member.contact_s)}", failed if member.failures else "answering"]
    if member.started is not None:
        more.append(f"running for {format_duration(max(0.0, wall - member.started))}")
    return f"{as_text.format_state(member.entry)}: {', '.join(['; '.join(filter(None, parts)), *more])}"


def _provenance_row(found: MemberReport, record: ProvenanceEntry) -> tuple[str, ...]:
    began, ended = _format_ago(found.wall - record.first), _format_ago(found.wall - record.last)
    when = began if began == ended else f"{began} to {ended}"
    if record.count > 1:
        when = f"{when}, {record.count} times"
    source = "from itself" if record.source == str(found.address) else format_source(record.source)
    return (
        when,
        record.what,
        ", ".join(filter(None, [escape_text(record.detail), source if record.source else ""])),
    )


def _format_ago(seconds: float | None) -> str:
    return "never" if seconds is None else f"{format_duration(seconds)} ago"
