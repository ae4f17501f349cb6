"""Text formatting for the shell: tables, durations, member health and the toolbar.

Names, tags and reasons come from other nodes and are escaped here, so that no line contains a control
character.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from heapq import nsmallest
from itertools import zip_longest
from shlex import quote
from time import localtime, strftime, time

from msgspec.structs import astuple

from gossip.common.presentation import member_text
from gossip.common.presentation.phrases import (
    REJECTION_REASONS,
    escape_text,
    format_duration,
    format_tombstone_counts,
)
from gossip.common.util.folding import DEAD_EARLIER, LEFT_EARLIER
from gossip.common.util.slices import in_slices, yield_if_due
from gossip.common.util.tables import iter_aligned_rows
from gossip.core import events
from gossip.core.host import HostId
from gossip.core.redaction import format_setting
from gossip.core.settings import SettingDifference
from gossip.core.text import escape_invisible, format_count, printable
from gossip.core.views.models import MemberView, NodeStatus
from gossip.core.wire.entry import Entry
from gossip.server.api import JoinReport

# Line kinds.
HEADER = "header"
OWN = "own"
BAD = "bad"
SUSPECT = "suspect"
DATA = "data"
HEALTHY = "healthy"  # the health column of a member without a problem; JSON has the status "ok"
_DAY_S = 86_400
_INPUT_MAX = 40  # characters of user input to quote in an error
_RECENT_DEPARTURES = 5  # a terminal shows this many deaths, and as many leaves, of the last hour
_RECENT_S = 3600.0
_FRESH_DEATH_S = 600.0  # it shows all deaths of this period, which may be an outage


class StyledLine(str):
    """A line of text with a `kind`, such as `HEADER` or `BAD`, which selects its style in a terminal.

    For a notice, `subjects` lists the addresses, names and settings that it concerns, as a user would type
    them.
    """

    __slots__ = ("kind", "subjects")
    kind: str
    subjects: Sequence[str]

    def __new__(cls, text: str, kind: str, subjects: Sequence[str] = ()) -> StyledLine:
        line = super().__new__(cls, text)
        line.kind = kind
        line.subjects = subjects
        return line


def line_kind(line: str) -> str:
    """Return the kind of a `StyledLine`, or "" for a plain string."""
    return line.kind if isinstance(line, StyledLine) else ""


def escape_input(text: str) -> str:
    """Escape user input and cut it to 40 characters, for quoting in an error message or a table."""
    return printable(text, _INPUT_MAX)


def format_round_trip(seconds: float | None) -> str:
    """Format a round-trip time: `<1ms`, `12ms`, `1.2s`, or `-` for None."""
    if seconds is None:
        return "-"
    if seconds < 0.9995:
        return f"{1000 * seconds:.0f}ms" if seconds >= 0.001 else "<1ms"
    return f"{seconds:.1f}s"


def format_state(entry: Entry) -> str:
    """Format an address and its state as Pygossip does: `ip:port --> digit`."""
    return f"{entry.address} --> {entry.state}"


def format_table(
    header: Sequence[str], rows: Iterable[Sequence[str]], kinds: Iterable[str] = ()
) -> list[StyledLine]:
    """Align a header and rows in columns. `kinds` gives the line kind of each row. Cells are not escaped."""
    lines = zip_longest(iter_aligned_rows([header, *rows]), [HEADER, *kinds], fillvalue="")
    return [StyledLine(text, kind) for text, kind in in_slices(lines)]


def format_member_table(
    members: Sequence[MemberView], *, has_times: bool = False, may_fold: bool = False
) -> list[StyledLine]:
    """Format the output of `members`: a header and one aligned line per member.

    `has_times` shows age, last contact and round-trip time instead of tags. Columns that are empty for all
    members are omitted. A missing name is shown as `-`, so that scripts find each address in the same column.
    With `may_fold`, the rows of long-departed members get a line kind that `fold_departed` recognises.
    """
    cells: dict[str, Callable[[MemberView], str]] = {
        "name": lambda member: escape_text(member.name or "-"),
        "address": lambda member: member.address,
        "state": lambda member: str(member.state),
        "health": format_health,
    }
    if has_times:
        cells |= {
            "age": lambda member: format_duration(member.age_s),
            "contact": format_last_contact,
            "round-trip": lambda member: format_round_trip(member.round_trip_s),
        }
    else:
        cells["tags"] = lambda member: format_tags(member.tags)
        cells["certified"] = lambda member: escape_text(",".join(member.certified_fields))
    columns = {name: [*map(cell, in_slices(members))] for name, cell in cells.items()}
    columns = {name: column for name, column in columns.items() if {*column} - {"", "-"}}
    yield_if_due()
    foldable = _find_long_departed(members) if may_fold else {}
    kinds = (foldable.get(member.host_id) or member_line_kind(member) for member in members)
    return format_table(tuple(columns), zip(*columns.values(), strict=True), kinds)


def _find_long_departed(members: Sequence[MemberView]) -> dict[HostId, str]:
    """Return the line kinds of the dead and departed members that a terminal need not show."""
    kinds: dict[HostId, str] = {}
    for status, kind, fresh_s in (("dead", DEAD_EARLIER, _FRESH_DEATH_S), ("left", LEFT_EARLIER, 0.0)):
        ages = {
            member.host_id: member.tombstone_age_s or 0.0 for member in members if member.status == status
        }
        latest = nsmallest(_RECENT_DEPARTURES, ages, key=ages.__getitem__)
        recent = {host for host in latest if ages[host] < _RECENT_S}
        kinds |= {host: kind for host, age_s in ages.items() if age_s >= fresh_s and host not in recent}
    return kinds


def format_name_conflicts(members: Iterable[MemberView]) -> list[StyledLine]:
    """Return one warning line for each name that several live members share."""
    return [
        StyledLine(
            f"{len(addresses)} members are named {escape_text(name)}: {escape_text(', '.join(addresses))}",
            SUSPECT,
        )
        for name, addresses in member_text.find_name_conflicts(members).items()
    ]


def format_tags(tags: Mapping[str, str]) -> str:
    """Format tags as a user types them, sorted by key and escaped: `rack='a 1' role=db`."""
    typable = {name: quote(value) if " " in value else value for name, value in tags.items()}
    return escape_text(" ".join(f"{name}={typable[name]}" for name in sorted(tags)))


def format_name_and_tags(name: str, tags: Mapping[str, str]) -> str:
    """Format a name and tags, escaped: `web-1, role=db`. Return "" if both are empty."""
    return ", ".join(filter(None, (escape_text(name), format_tags(tags))))


def format_status_reason(status: str, reason: str) -> str:
    """Format a tombstone's status with its reason, if that adds anything: `dead: refused`, `left`."""
    return status if reason in ("", status) else f"{status}: {escape_text(reason)}"


def format_status_age(status: str, since_s: float | None) -> str:
    """Format a tombstone's status with its age, if known: `left 5s ago`, `dead for 3m05s`."""
    if since_s is None:
        return status
    since = format_duration(since_s)
    return f"{status} {since} ago" if status in ("left", "blocked") else f"{status} for {since}"


def format_source(source: str) -> str:
    """Format the `source` field of an event: `first-hand`, `signed, through ADDRESS` or `from ADDRESS`."""
    return escape_text(source if is_authentic_source(source) else f"from {source}")


def is_authentic_source(source: str) -> bool:
    """Return whether an event's `source` is the member itself, directly or through a signed record."""
    return source == events.FIRST_HAND or source.startswith(events.SIGNED_PREFIX)


def member_line_kind(member: MemberView) -> str:
    """Return the line kind for a member's row: `BAD` for a tombstone, `SUSPECT` if it has any problem.

    A node that left gracefully gets no style, and the healthy local node gets `OWN`.
    """
    if member.tombstone_status == "left":
        return ""
    if member.tombstone_status is not None:
        return BAD
    if member.failures or format_health(member) != HEALTHY:
        return SUSPECT
    return OWN if member.is_own else ""


def format_last_contact(member: MemberView) -> str:
    """Format the time since a member last answered, or `-` for the local node and for tombstones."""
    return "-" if member.is_own or member.tombstone_status else format_duration(member.contact_s)


def format_health(member: MemberView) -> str:
    """Format the `health` column for a member or a tombstone: `healthy`, `suspect (2)`, `dead for 3m05s`."""
    if member.tombstone_status == "left" and member.blacklisted not in (None, "", "left"):
        return escape_text(member.blacklisted)  # names the node that replaced it
    if member.tombstone_status is not None:
        return format_status_age(member.tombstone_status, member.tombstone_age_s)
    if member.failures:
        return f"suspect ({member.failures})"
    return format_live_health(member)


def format_live_health(member: MemberView) -> str:
    """Describe a live member's most serious problem in a few words, or return `HEALTHY`.

    Failed probes are not considered here; `format_health` covers them.
    """
    if member.distrusted_s is not None:
        return "distrusted"
    if member.strikes:
        return format_count(member.strikes, "strike", "strikes")
    if member.unreachable_s is not None:
        return f"unreachable for {format_duration(member.unreachable_s)}"
    if member.flapping_s is not None:
        return f"flapping for {format_duration(member.flapping_s)}"
    if member.unhealthy_reason is not None or member.failing:
        at = member.unhealthy_since or 0
        clock = "%H:%M" if time() - at < _DAY_S else "%Y-%m-%d %H:%M"
        reason = escape_invisible(member_text.format_unhealthy_reason(member))
        return f"{reason}, since {strftime(clock, localtime(at))}"
    return "lies about this node" if member.contradicts else HEALTHY


def urgency_key(member: MemberView) -> tuple[int, float]:
    """Return a sort key that puts the members that need attention first.

    The order is: dead or misbehaving nodes, most recent first; members with a problem; healthy members; nodes
    that left or are blocked.
    """
    if member.status in ("dead", "misbehaving"):
        return 0, member.tombstone_age_s or 0.0
    if member.status in ("left", "blocked"):
        return 3, member.tombstone_age_s or 0.0
    return (1 if member.failures or format_live_health(member) != HEALTHY else 2), 0.0


def format_blacklist_table(rows: Sequence[MemberView]) -> Sequence[str]:
    """Format the output of `blacklist`: a header and one line per address, or a note that it is empty."""
    if not rows:
        return ["the blacklist is empty"]
    cells = [
        (
            row.address,
            format_status_reason(row.status, row.blacklisted or ""),
            format_duration(row.tombstone_age_s),
            "never (blocked)" if row.retry_in_s is None else format_duration(max(0.0, row.retry_in_s)),
            str(row.retries),
        )
        for row in rows
    ]
    return format_table(("address", "status", "since", "next retry", "retries"), cells)


def format_join_report(report: JoinReport) -> str:
    """Format the result of `join` as one line: whether the peer is now a member and, if not, why."""
    if report.failure is not None:
        return f"{report.address} failed: {escape_text(report.failure)}"
    if report.state is None:
        why = f": {format_rejection(report.against, report.detail)}" if report.against else ""
        entries = format_count(report.entries, "entry", "entries")
        return f"{report.address} answered with {entries} but isn't a member{why}"
    but = f", but {format_rejection(report.against, report.detail)}" if report.against else ""
    return f"{report.address} --> {report.state}: a member{but}"


def format_rejection(reason: str, detail: str | None) -> str:
    """Explain why a peer was not admitted, given the reason code and an optional detail."""
    if reason in REJECTION_REASONS:
        return escape_text(detail or REJECTION_REASONS[reason])
    return escape_text(f"{reason}: {detail}" if detail else reason)


def format_unsaved_warning(error: str) -> str:
    """Warn that a change has taken effect but could not be saved, because of `error`."""
    return f"warning: this change is not saved yet, so a restart would undo it: {printable(error)}"


def format_setting_change(change: SettingDifference) -> str:
    """Format a changed setting: `section.key: old -> new`."""
    return (
        f"{escape_text(change.setting)}: {format_setting(change.previous)} -> {format_setting(change.value)}"
    )


def format_toolbar(status: NodeStatus, *, is_ready: bool = True) -> str:
    """Summarise the local node and its problems in one line, with parts separated by ` | `.

    The least important parts come first, because narrow terminals drop them.
    """
    problems = (
        "" if is_ready else "not ready",
        escape_text(status.unhealthy_reason or ""),
        "" if status.is_reachable else "no inbound connections",
        "partitioned" if status.is_partitioned else "",
        "" if status.clock_ahead_s is None else "clock skew",
    )
    parts = (
        format_state(status.own),
        format_count(status.members, "member", "members"),
        format_tombstone_counts(status.tombstones),
        *problems,
        *format_lab_modes(status.strategy, status.trust),
    )
    kind = BAD if status.strategy is not None else SUSPECT if any(problems) else ""
    return StyledLine(" | ".join(filter(None, parts)), kind)


def format_lab_modes(strategy: str | None, trust: str) -> tuple[str, str]:
    """Return labels for the adversarial strategy and the trust mode. Each is "" in normal operation."""
    return (
        "" if strategy is None else f"ADVERSARIAL: {escape_text(strategy)}",
        "" if trust == "verify" else f"trust {escape_text(trust)}",
    )


def event_fields(event: events.Event) -> dict[str, object]:
    """Return an event's values, in order, keyed by their released field names."""
    return dict(zip(event.__struct_encode_fields__, astuple(event), strict=True))


def style_event_line(event: events.Event, text: str) -> StyledLine:
    """Return `text` as a line with the event's subjects, highlighted if the event is a warning."""
    fields = event_fields(event)
    subjects = (fields.get(field) for field in ("setting", "member", "peer", "sender", "name"))
    kind = SUSPECT if events.get_log_level(event) == "warning" else ""
    return StyledLine(text, kind, tuple(str(each) for each in subjects if each))
