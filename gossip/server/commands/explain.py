"""Formatting for `explain` and `history`: a member's condition, its history, and its provenance log.

The provenance log, shown by `explain --records`, lists what the local node received about an address and from
which peer.
"""

from collections.abc import Sequence
from time import localtime, strftime

from gossip.common.presentation import member_text, outage, timeline
from gossip.common.presentation.member_text import Condition
from gossip.common.presentation.phrases import escape_text, format_duration
from gossip.common.util.tables import align_columns
from gossip.core.text import format_count
from gossip.core.views.models import HistoryEntry, MemberReport, MemberView
from gossip.core.views.provenance import ProvenanceEntry
from gossip.server.api import NodeApi
from gossip.server.commands import as_json, as_text
from gossip.server.commands.as_text import StyledLine, format_name_and_tags, format_source, member_line_kind
from gossip.server.problems.cluster_state import read_cluster_state

_HISTORY_LINES = 12  # a node may have sent many user events


def outage_condition(node: NodeApi, report: MemberReport) -> Condition | None:
    """Return a tombstone's condition as part of an outage, such as an unresponsive rack.

    Return None for a live member, an unknown address, or a tombstone that belongs to no outage.
    """
    if report.row is None or report.row.tombstone_status is None:
        return None
    return outage.infer_conditions(read_cluster_state(node, report.wall).outages).get(report.row.host_id)


def format_report(report: MemberReport, condition: Condition | None = None) -> list[str]:
    """Format the output of `explain`: a node's condition, then its latest history entries, oldest first.

    `condition` is the result of `outage_condition`. For an address that was never listed, the provenance log
    is returned instead.
    """
    head, *more = member_text.format_member_report(report, _format_day_and_time, condition) or [""]
    if not head:
        return format_provenance(report)
    row = report.row
    lines = [StyledLine(head, "" if row is None else member_line_kind(row)), *more]
    if row is not None and row.state is not None:
        tags = format_name_and_tags("", row.tags)
        lines.append(f"state {row.state}, {tags}" if tags else f"state {row.state}")
    latest = report.history[-_HISTORY_LINES:]
    if earlier := len(report.history) - len(latest):
        lines.append(f"  ({earlier} earlier; history {report.address} --all shows them)")
    return lines + _indent_table(
        [(_format_time(each.at), member_text.format_history_entry(each)) for each in latest]
    )


def _indent_table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Align rows in columns, below a heading."""
    return [f"  {line}" for line in align_columns(rows)]


def report_fields(report: MemberReport, condition: Condition | None) -> as_json.JsonObject:
    """Return the JSON object for `explain --json`. `story` holds sentences, `happened` the history."""
    row = report.row
    member = None
    tombstone = None
    if row is not None and row.tombstone_status is None:
        member = as_json.member_fields(row)
    elif row is not None:
        tombstone = as_json.tombstone_fields(row)
    return {
        "address": str(report.address),
        "member": member,
        "blacklisted": tombstone,
        "records": [
            {
                "first_timestamp": record.first,
                "last_timestamp": record.last,
                "count": record.count,
                "what": record.what,
                "source": record.source or None,
                "detail": record.detail or None,
            }
            for record in report.provenance
        ],
        "story": member_text.format_member_report(report, inferred=condition),
        "happened": [*map(history_entry_fields, report.history)],
    }


def history_entry_fields(entry: HistoryEntry) -> as_json.JsonObject:
    """Return the JSON object for a history entry: its Unix timestamp, kind, description and any user."""
    fields = {"timestamp": int(entry.at), "kind": entry.kind, "what": member_text.format_history_entry(entry)}
    return fields | ({"user": entry.user, "sudo_user": entry.sudo_user} if entry.kind == "command" else {})


def select_latest(entries: Sequence[HistoryEntry], count: int) -> list[HistoryEntry]:
    """Return the last `count` entries, and the last `count` that are neither commands nor user events.

    Otherwise a monitor that runs `ask load` every minute would soon hide that a host has died.
    """
    numbers = range(len(entries))
    changes = [number for number in numbers if entries[number].kind not in ("command", "event")]
    return [entries[number] for number in sorted({*numbers[-count:], *changes[-count:]})]


def format_history(entries: Sequence[HistoryEntry], members: Sequence[MemberView]) -> list[str]:
    """Format the history of several nodes as aligned lines, merging changes that happened together.

    `members` holds all known nodes, current and former.
    """
    lines = timeline.build_timeline(dict(enumerate(entries)), members)
    times = [strftime("%H:%M:%S", localtime(each.at)) for each in entries]
    return align_columns([(times[each.number], escape_text(each.who), each.what) for each in lines])


def _format_day_and_time(at: float, wall: float) -> str:
    """Format a Unix time within a day before `wall` in local time: `at 18:39` or `yesterday at 18:39`."""
    is_today = localtime(at).tm_yday == localtime(wall).tm_yday
    return f"{'' if is_today else 'yesterday '}at {_format_time(at)}"


def _format_time(at: float) -> str:
    """Format a Unix time as local `HH:MM`."""
    return strftime("%H:%M", localtime(at))


def format_provenance(report: MemberReport) -> list[str]:
    """Format `explain --records`: a summary of the node, then its provenance log, oldest first."""
    row = report.row
    if row is None:
        summary = "not a member" if report.provenance else "nothing is known about it"
        head = f"{report.address}: {summary}"
    elif row.tombstone_status is None:
        head = StyledLine(_format_member_summary(row, report.wall), member_line_kind(row))
    else:
        head = StyledLine(f"{report.address}: {_format_tombstone_summary(row)}", member_line_kind(row))
    return [head, *_indent_table([_provenance_row(report, record) for record in report.provenance])]


def _format_tombstone_summary(row: MemberView) -> str:
    """Summarise a tombstone in one line: its name and tags, how it ended, and when it is retried."""
    if row.tombstone_status == "blocked":
        summary = f"blocked manually {_format_ago(row.tombstone_age_s)}"
    else:
        summary = as_text.format_status_age(row.status, row.tombstone_age_s)
        if row.blacklisted != row.status:
            summary += f": {escape_text(row.blacklisted or '')}"
        if not row.displaced:
            summary += f"; next retry in {format_duration(row.retry_in_s)}"
    identity = format_name_and_tags(row.name or "", row.tags)
    return f"{identity}; {summary}" if identity else summary


def _format_member_summary(member: MemberView, wall: float) -> str:
    """Summarise a live member in one line: its record, where that came from, and its recent probes."""
    facts = []
    if identity := format_name_and_tags(member.name or "", member.tags):
        facts.append(identity)
    if member.distrusted_s is not None:
        facts.append(f"reports ignored for {format_duration(member.distrusted_s)}")
    if member.strikes:
        facts.append(format_count(member.strikes, "strike", "strikes"))
    facts.append(
        "this node itself" if member.is_own else f"learned from {escape_text(member.learned_from or '')}"
    )
    source = f" ({format_source(member.update_source)})" if member.update_source else ""
    parts = ["; ".join(facts), f"announced {_format_ago(member.age_s)}{source}"]
    if not member.is_own:
        failed = f"{format_count(member.failures, 'failed pull', 'failed pulls')} in a row"
        parts += [f"last contact {_format_ago(member.contact_s)}", failed if member.failures else "answering"]
    if member.started is not None:
        parts.append(f"running for {format_duration(max(0.0, wall - member.started))}")
    return f"{as_text.format_state(member.entry)}: {', '.join(parts)}"


def _provenance_row(report: MemberReport, record: ProvenanceEntry) -> tuple[str, ...]:
    """Return the cells for one provenance entry: when and how often, what happened, detail and source."""
    began = _format_ago(report.wall - record.first)
    ended = _format_ago(report.wall - record.last)
    when = began if began == ended else f"{began} to {ended}"
    if record.count > 1:
        when = f"{when}, {record.count} times"
    details = [escape_text(record.detail)] if record.detail else []
    if record.source == str(report.address):
        details.append("from the node itself")
    elif record.source:
        details.append(format_source(record.source))
    return when, record.what, ", ".join(details)


def _format_ago(seconds: float | None) -> str:
    """Format an age as `3s ago`, or `never` for None."""
    return "never" if seconds is None else f"{format_duration(seconds)} ago"
