"""What the shell shows, as text: listings, the toolbar, the news. No line contains a control character."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import zip_longest
from shlex import quote
from time import localtime, strftime, time

from msgspec.structs import astuple

from gossip.api import JoinReport
from gossip.config.loader import SettingRow
from gossip.core import events
from gossip.core.membership.tombstones import TOMBSTONE_STATUSES, TombstoneStatus
from gossip.core.redaction import format_setting
from gossip.core.settings import SettingDifference
from gossip.core.text import escape_invisible, format_count, printable
from gossip.core.views import member_text
from gossip.core.views.models import MemberView, NodeStatus
from gossip.core.wire.entry import Entry
from gossip.util.slices import in_slices, yield_if_due
from gossip.util.tables import iter_aligned_rows

HEADER, OWN, BAD, SUSPECT, DATA = "header", "own", "bad", "suspect", "data"  # the kinds of a Line
_TEXT_MAX = 200  # characters of a reason or a source; nobody reads more
_DAY_S = 86_400
_INPUT_MAX = 40  # characters of the user's input that an error repeats
REJECTION_REASONS = {  # why a node that answered isn't a member
    "cluster_mismatch": "it belongs to another cluster",
    "no_own_entry": "it doesn't list itself",
    "rejected_lines": "most of its lines are invalid; pull --raw shows them",
    "table_full": "this node already has gossip.max_members members",
    "too_many_on_ip": "its IP, or its /64, already has gossip.max_members_per_ip members",
    "not_allowed": "gossip.allow has no network with its IP",
}


class StyledLine(str):
    """A line of text with its kind, which tells a terminal how to show it.

    News also says what it is `about`: addresses, names and settings, as users type them.
    """

    __slots__ = ("kind", "subjects")
    kind: str
    subjects: Sequence[str]

    def __new__(cls, text: str, kind: str, subjects: Sequence[str] = ()) -> StyledLine:
        line = super().__new__(cls, text)
        line.kind, line.subjects = kind, subjects
        return line


def line_kind(line: str) -> str:
    return line.kind if isinstance(line, StyledLine) else ""


def escape_text(text: str) -> str:
    """Escape and shorten a name, a reason or a source."""
    return printable(escape_invisible(text), _TEXT_MAX)


def escape_input(text: str) -> str:
    """Escape and shorten what a user typed, to repeat it in an error or a table."""
    return printable(text, _INPUT_MAX)


def format_duration(seconds: float | None) -> str:
    """Render seconds in two units at most: `3s`, `2m05s`, `1h02m`, `4d03h`; `never` for None."""
    if seconds is None or not math.isfinite(seconds):
        return "never"
    sign = "-" if seconds <= -1 else ""  # a member's clock may be ahead of ours
    whole = int(abs(seconds))
    for size_s, unit, part_s, part in ((_DAY_S, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if whole >= size_s:
            return f"{sign}{whole // size_s}{unit}{whole % size_s // part_s:02}{part}"
    return f"{sign}{whole}s"


def format_round_trip(seconds: float | None) -> str:
    """Render how long a pull took: `12ms`, `1.2s`; `-` for None."""
    if seconds is None:
        return "-"
    if seconds < 0.9995:
        return f"{1000 * seconds:.0f}ms" if seconds >= 0.001 else "<1ms"
    return f"{seconds:.1f}s"


def format_state(entry: Entry) -> str:
    """Render an address and its state as Pygossip does: `ip:port --> digit`."""
    return f"{entry.address} --> {entry.state}"


def format_table(
    header: Sequence[str], rows: Iterable[Sequence[str]], kinds: Iterable[str] = ()
) -> list[StyledLine]:
    lines = zip_longest(iter_aligned_rows([header, *rows]), [HEADER, *kinds], fillvalue="")
    return [StyledLine(text, kind) for text, kind in in_slices(lines)]


def format_member_table(members: Sequence[MemberView], *, has_times: bool = False) -> list[StyledLine]:
    """Render `members`: a header, and one aligned line per member.

    There are columns for names and tags only if a member has any. `has_times` shows times instead of tags.
    A member without a name has a `-` there, or scripts would find its address in another column.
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
    columns = {name: [*map(cell, in_slices(members))] for name, cell in cells.items()}
    columns = {name: column for name, column in columns.items() if {*column} - {"", "-"}}
    yield_if_due()
    return format_table(tuple(columns), zip(*columns.values(), strict=True), map(member_line_kind, members))


def format_name_conflicts(members: Iterable[MemberView]) -> list[StyledLine]:
    """Name the live members that have the same name, a line for each name."""
    by_name: dict[str, list[str]] = {}
    for member in in_slices(members):
        if member.name and member.tombstone_status is None:
            by_name.setdefault(member.name, []).append(str(member.entry.address))
    return [
        StyledLine(
            f"{len(same)} members are called {escape_text(name)}: {escape_text(', '.join(same))}", SUSPECT
        )
        for name, same in by_name.items()
        if len(same) > 1
    ]


def format_tags(tags: Mapping[str, str]) -> str:
    """Render tags by name, as a user types them: `rack='a 1' role=db`."""
    typable = {name: quote(value) if " " in value else value for name, value in tags.items()}
    return escape_text(" ".join(f"{name}={typable[name]}" for name in sorted(tags)))


def format_name_and_tags(name: str, tags: Mapping[str, str]) -> str:
    """Render a name and tags: `web-1, role=db`; nothing if there are neither."""
    return ", ".join(filter(None, (escape_text(name), format_tags(tags))))


def format_status_reason(status: str, reason: str) -> str:
    """Render what became of a blacklisted node, and why: `dead: refused`, `left`."""
    return status if reason in ("", status) else f"{status}: {escape_text(reason)}"


def format_status_age(fate: str, since_s: float | None) -> str:
    """Say what became of a node, and when: `left 5s ago`, `dead for 3m05s`."""
    if since_s is None:
        return fate
    since = format_duration(since_s)
    return f"{fate} {since} ago" if fate in ("left", "blocked") else f"{fate} for {since}"


def format_tombstone_counts(counts: Mapping[TombstoneStatus, int]) -> str:
    """Count the nodes that are no members any more, by what became of them: `2 dead, 1 left`."""
    return ", ".join(f"{counts[fate]} {fate}" for fate in TOMBSTONE_STATUSES if counts.get(fate))


def format_source(source: str) -> str:
    """Render the source of an event: `first-hand`, `signed, through ADDRESS`, `from ADDRESS`."""
    return escape_text(source if is_authentic_source(source) else f"from {source}")


def is_authentic_source(source: str) -> bool:
    return source == events.FIRST_HAND or source.startswith(events.SIGNED_PREFIX)


def member_line_kind(member: MemberView) -> str:
    if member.tombstone_status == "left":
        return ""
    if member.tombstone_status is not None:
        return BAD
    if member.failures or format_health(member) != "ok":
        return SUSPECT
    return OWN if member.is_own else ""


def format_last_contact(member: MemberView) -> str:
    """Say how long ago a member answered last; `-` where nobody calls."""
    return "-" if member.is_own or member.tombstone_status else format_duration(member.contact_s)


def format_health(member: MemberView) -> str:
    """Say in a few words how a member is, or what became of it."""
    if member.tombstone_status == "left" and member.blacklisted not in (None, "", "left"):
        return escape_text(member.blacklisted)  # by whom it was replaced
    if member.tombstone_status is not None:
        return format_status_age(member.tombstone_status, member.gone_s)
    if member.failures:
        return f"suspect ({member.failures})"
    return format_live_health(member)


def format_live_health(member: MemberView) -> str:
    """Say in a few words what there is to know of a member that lives; `ok` if nothing speaks against it."""
    if member.distrusted_s is not None:
        return "distrusted"
    if member.strikes:
        return format_count(member.strikes, "strike", "strikes")
    if member.unreachable_s is not None:
        return f"unreachable for {format_duration(member.unreachable_s)}"
    if member.unsteady_s is not None:
        return f"unsteady for {format_duration(member.unsteady_s)}"
    if member.ill is not None:
        at = member.ill_since or 0
        clock = "%H:%M" if time() - at < _DAY_S else "%Y-%m-%d %H:%M"
        return f"{escape_invisible(member_text.format_unhealthy_reason(member))}, since {strftime(clock, localtime(at))}"
    return "lies about this node" if member.contradicts else "ok"


def urgency_key(member: MemberView) -> tuple[int, float]:
    """Return what to sort by, so that people see first what needs them.

    Who died or misbehaved comes first, the last one on top; then who is in doubt, who is well, and who left.
    """
    if member.status in ("dead", "misbehaving"):
        return 0, member.gone_s or 0.0
    if member.status in ("left", "blocked"):
        return 3, member.gone_s or 0.0
    return (1 if member.failures or format_live_health(member) != "ok" else 2), 0.0


def format_blacklist_table(rows: Sequence[MemberView]) -> Sequence[str]:
    """Render `blacklist`: a header and one aligned line per address, or one line if it is empty."""
    if not rows:
        return ["the blacklist is empty"]
    cells = [
        (
            row.address,
            format_status_reason(row.status, row.blacklisted or ""),
            format_duration(row.gone_s),
            "never (blocked)" if row.retry_in_s is None else format_duration(max(0.0, row.retry_in_s)),
            str(row.retries),
        )
        for row in rows
    ]
    return format_table(("address", "status", "since", "next retry", "retries"), cells)


def format_join_report(report: JoinReport) -> str:
    if report.failure is not None:
        blacklisted = "; it is blacklisted" if report.is_blacklisted else ""
        return f"{report.address} failed: {escape_text(report.failure)}{blacklisted}"
    if report.state is None:
        why = f": {format_rejection(report.against, report.detail)}" if report.against else ""
        entries = format_count(report.entries, "entry", "entries")
        return f"{report.address} answered with {entries} but isn't a member{why}"
    but = f", but {format_rejection(report.against, report.detail)}" if report.against else ""
    return f"{report.address} --> {report.state}: a member{but}"


def format_rejection(reason: str, detail: str | None) -> str:
    if reason in REJECTION_REASONS:
        return escape_text(detail or REJECTION_REASONS[reason])
    return escape_text(f"{reason}: {detail}" if detail else reason)


def format_setting_change(each: SettingDifference) -> str:
    return f"{each.setting}: {format_setting(each.previous)} -> {format_setting(each.value)}"


def format_settings_table(views: Iterable[SettingRow]) -> list[StyledLine]:
    """Render `set`: a line per setting, with the default if it differs; all others fit 80 columns."""
    rows = [
        (
            setting.key,
            escape_input(format_setting(value)),
            escape_input(format_setting(default)) if value != default else "",
            "" if setting.restart is None else "restart",
        )
        for setting, value, default in views
    ]
    columns = zip(("setting", "value", "default", "needs"), *rows, strict=True)
    header, *rows = zip(*(column for column in columns if any(column[1:])), strict=True)
    return format_table(header, rows)


def format_setting_details(view: SettingRow) -> list[str]:
    """Render one setting: its value, the allowed values, and what a change needs."""
    own, value, default = view.type, format_setting(view.value), format_setting(view.default)
    as_default = "the default" if view.value == view.default else f"by default {default}"
    choices = f": {', '.join(own.choices)}" if own.choices and own.choices[0] not in own.allowed else ""
    instead = f"; {own.restart.instead} takes effect at once" if own.restart and own.restart.instead else ""
    change = f"needs a restart{instead}" if own.restart else "takes effect at once"
    return [f"{own.key} is {value}, {as_default}", f"allowed: {own.allowed}{choices}", f"a change {change}"]


def format_toolbar(status: NodeStatus, *, has_round: bool = False) -> str:
    """Render the node and what is unusual, the least important part last: narrow terminals cut it.

    `has_round` adds what changes all the time.
    """
    parts = (
        format_state(status.own),
        format_count(status.members, "member", "members"),
        format_tombstone_counts(status.tombstones),
        escape_text(status.unhealthy_reason or ""),
        "" if status.is_reachable else "no member calls it",
        "cut off" if status.is_partitioned else "",
        "" if status.clock_ahead_s is None else "its clock is wrong",
        *format_lab_modes(status.strategy, status.trust),
        f"round {status.round}" if has_round else "",
    )
    is_well = (
        status.is_reachable
        and not (status.is_partitioned or status.unhealthy_reason)
        and status.clock_ahead_s is None
    )
    kind = BAD if status.strategy is not None else "" if is_well else SUSPECT
    return StyledLine(" | ".join(filter(None, parts)), kind)


def format_lab_modes(strategy: str | None, trust: str) -> tuple[str, str]:
    """Say whether a node lies, and whether it believes others about a third; mostly it does neither."""
    return (
        "" if strategy is None else f"ADVERSARIAL: {escape_text(strategy)}",
        "" if trust == "verify" else f"trust {escape_text(trust)}",
    )


def event_fields(event: events.Event) -> dict[str, object]:
    """Return an event's values, in order, keyed by their released field names."""
    return dict(zip(event.__struct_encode_fields__, astuple(event), strict=True))


def style_event_line(event: events.Event, text: str) -> StyledLine:
    """Return the line of an event, which stands out if the log would warn."""
    fields = event_fields(event)
    about = (fields.get(field) for field in ("setting", "member", "peer", "sender", "name"))
    kind = SUSPECT if events.get_log_level(event) == "warning" else ""
    return StyledLine(text, kind, tuple(str(each) for each in about if each))


def format_clock_skew(ahead_s: float) -> str:
    """Say how far this node's clock is ahead of the others', or behind."""
    where = "ahead of" if ahead_s > 0 else "behind"
    return (
        f"this machine's clock is {format_duration(abs(ahead_s))} {where} the others': they refuse this node"
    )
