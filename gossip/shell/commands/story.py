"""What `explain` shows: a node's story in plain words or, for experts, what this node heard of it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from time import localtime, strftime
from typing import Any, NamedTuple

from gossip.config.screen import aligned
from gossip.core import events as ev
from gossip.core.lines.address import Address
from gossip.core.lines.text import count
from gossip.core.shown import outage, plain
from gossip.core.shown.history import Happening
from gossip.core.shown.outage import Outage
from gossip.core.shown.plain import Condition
from gossip.core.shown.provenance import Record
from gossip.core.shown.views import MemberView, Story, former
from gossip.shell.commands import as_json, as_text
from gossip.shell.commands.as_text import Line, described, duration, member_kind, shown, source_text
from gossip.shell.commands.node_api import Console

_LATEST = 12  # of what happened to a node; it may have sent many events


class Now(NamedTuple):
    """What a node knows of all machines, those that are no members any more included, and what is wrong."""

    members: Sequence[MemberView]
    gone: Sequence[MemberView]
    outages: Sequence[Outage]
    wall: float


def now_of(console: Console, wall: float) -> Now:
    members, gone = console.members(), former(console.blacklist())
    is_cut_off, past = console.status().is_cut_off, console.history.of
    return Now(members, gone, outage.seen(members, gone, wall, past, is_cut_off=is_cut_off), wall)


def among(console: Console, found: Story) -> Condition | None:
    """Return how a lost machine is in the light of the others, such as cut off with its rack."""
    if found.row is None or found.row.fate is None:
        return None
    return outage.conditions(now_of(console, found.wall).outages).get(found.address)


def story(found: Story, among: Condition | None = None) -> list[str]:
    """Render how a node is and what happened to it, the latest last. Of strangers there are only records.

    `among` is as in `plain.story`.
    """
    head, *more = plain.story(found, _when, among) or [""]
    if not head:
        return records(found)
    row = found.row
    about = [] if row is None or row.state is None else [f"state {row.state}", described("", row.tags)]
    latest = found.happened[-_LATEST:]
    earlier = len(found.happened) - len(latest)
    happened = aligned([(_clock(each.at), plain.what(each)) for each in latest] or [("", "")])
    if earlier:
        happened.insert(0, f"({earlier} more before; history {found.address} --all shows them)")
    return [
        Line(head, "" if row is None else member_kind(row)),
        *more,
        *filter(None, [", ".join(filter(None, about))]),
        *(f"  {line}" for line in happened if line),
    ]


def fields(found: Story, among: Condition | None) -> as_json.Fields:
    """Return the same for programs: `story` is in sentences, and `happened` has times in Unix seconds."""
    is_gone = found.row is not None and found.row.fate is not None
    return {
        "address": str(found.address),
        "member": None if found.row is None or is_gone else as_json.member(found.row),
        "blacklisted": as_json.blacklisted(found.row) if found.row is not None and is_gone else None,
        "records": [
            {
                "first_timestamp": record.first,
                "last_timestamp": record.last,
                "count": record.count,
                "what": record.what,
                "source": record.source or None,
                "detail": record.detail or None,
            }
            for record in found.records
        ],
        "story": plain.story(found, among=among),
        "happened": [*map(happening, found.happened)],
    }


def happening(each: Happening) -> as_json.Fields:
    return {"timestamp": int(each.at), "kind": each.kind, "what": plain.what(each)}


def happened(happenings: Iterable[Happening], machines: Sequence[MemberView]) -> list[str]:
    """Render what happened to several nodes, `machines` being all that are known.

    What happened to several at once has one line.
    """
    lines = outage.lines_of(dict(enumerate(happenings)), machines)
    return aligned([(_clock(each.at), shown(each.who), each.what) for each in lines])


def _when(at: float, wall: float) -> str:
    """Say when something was within the last day, by this machine's clock, as news and `members` have it."""
    is_today = localtime(at).tm_yday == localtime(wall).tm_yday
    return f"{'' if is_today else 'yesterday '}at {_clock(at)}"


def _clock(at: float) -> str:
    return strftime("%H:%M", localtime(at))


def records(found: Story) -> list[str]:
    """Render where this node's knowledge of an address comes from, then what it heard, oldest first."""
    row = found.row
    if row is None:
        known = "not a member" if found.records else "nothing is known about it"
        head = f"{found.address}: {known}"
    elif row.fate is None:
        head = Line(_knowledge(row, found.wall), member_kind(row))
    else:
        what = f"blocked by hand {_ago(row.gone_s)}"
        if row.retry_in_s is not None:
            why = "" if row.blacklisted == row.status else f": {shown(row.blacklisted or '')}"
            ended = as_text.fate_text(row.status, row.gone_s)
            what = f"{ended}{why}; next retry in {duration(row.retry_in_s)}"
        was = described(row.name or "", row.tags)
        head = Line(f"{found.address}: {was and f'{was}; '}{what}", member_kind(row))
    rows = [_story_row(found, record) for record in found.records]
    return [head, *([f"  {line}" for line in aligned(rows)] if rows else [])]


def _knowledge(member: MemberView, wall: float) -> str:
    """Say in a line what a member said, and how it behaves."""
    parts = [
        described(member.name or "", member.tags),
        "" if member.distrusted_s is None else f"distrusted for {duration(member.distrusted_s)}",
        count(member.strikes, "strike", "strikes") if member.strikes else "",
        "this node itself" if member.is_own else f"learned from {shown(member.learned_from or '')}",
    ]
    told = f" ({source_text(member.told_by)})" if member.told_by else ""
    more = [f"said {_ago(member.age_s)}{told}"]
    if not member.is_own:
        failed = f"{count(member.failures, 'failed pull', 'failed pulls')} in a row"
        more += [f"last contact {_ago(member.contact_s)}", failed if member.failures else "answering"]
    if member.started is not None:
        more.append(f"running for {duration(max(0.0, wall - member.started))}")
    return f"{as_text.state_line(member.entry)}: {', '.join(['; '.join(filter(None, parts)), *more])}"


def _story_row(found: Story, record: Record) -> tuple[str, ...]:
    began, ended = _ago(found.wall - record.first), _ago(found.wall - record.last)
    when = began if began == ended else f"{began} to {ended}"
    if record.count > 1:
        when = f"{when}, {record.count} times"
    source = "from itself" if record.source == str(found.address) else source_text(record.source)
    return when, record.what, ", ".join(filter(None, [shown(record.detail), source if record.source else ""]))


def _ago(seconds: float | None) -> str:
    return "never" if seconds is None else f"{duration(seconds)} ago"


# What `trace` shows: the events about one address, as lines.

_ABOUT_ITSELF = (ev.OwnStateSet, ev.OwnEntryRefuted, ev.ClockJumped, ev.AdversarySet)  # without an address
_NAME_WIDTH = 18
_TITLES = {"member_blacklisted": "member gone", "member_forgiven": "member back"}

# How to show a field where "name value" would read badly.
_SHOWN: Mapping[str, Callable[[Any], str]] = {
    "against": str,
    "bytes": lambda value: f"{value} bytes",
    "detail": str,
    "duration_ms": lambda value: f"{value} ms",
    "end": lambda value: "" if value == "closed" else f"ended by {str(value).replace('_', ' ')}",
    "failures": lambda value: f"failures in a row: {value}",
    "lines": lambda value: count(value, "line", "lines"),
    "member": lambda value: f"about {value}",
    "previous": lambda value: f"before {value}",
    "purpose": lambda value: f"for {value}",
    "reason": str,
    "rejected": lambda value: (
        f"rejected {' '.join(f'{reason} {number}' for reason, number in value.items())}"
    ),
    "sample": lambda value: f'such as "{value}"',
    "source": lambda value: as_text.source_text(str(value)),
    "tags": as_text.tags_text,
    "taken": lambda value: f"{value} taken",
    "timestamp": lambda value: f"of {value}",
}


def traced(event: ev.Event, wall: float, about: Address, own: Address, *, json: bool = False) -> str | None:
    """Return the line of an event at `wall` (Unix seconds), or None if it isn't about this address."""
    if not concerns(event, about, own):
        return None
    return json_line(event, wall, own) if json else as_text.event_line(event, as_line(event, about, wall))


def is_news(event: ev.Event) -> bool:
    """Tell whether a program that follows a node gets an event: all but pulls and details."""
    is_pull = isinstance(event, ev.PullFinished | ev.PullFailed)
    return isinstance(event, ev.EntryRestamped | ev.KeyChanged) or (event.level != "debug" and not is_pull)


def subject(event: ev.Event, own: Address) -> Address:
    values = as_text.event_fields(event)
    found = (values.get(name) for name in ("member", "sender", "peer"))
    return next((value for value in found if isinstance(value, Address)), own)


def concerns(event: ev.Event, address: Address, own: Address) -> bool:
    """Tell whether an event is about an address or came from it; `own` is this node's address."""
    if address == own and isinstance(event, _ABOUT_ITSELF):
        return True
    names = (address, str(address), ev.signed_through(address))
    return any(value in names for value in as_text.event_fields(event).values())


def as_line(event: ev.Event, address: Address, wall: float) -> str:
    """Render an event about an address: the time of day, what happened, and details."""
    details = (_detail(field, value, address) for field, value in as_text.event_fields(event).items())
    shown = ", ".join(filter(None, details))
    clock = strftime("%H:%M:%S", localtime(wall))
    what = _TITLES.get(name(event), name(event).replace("_", " "))
    return f"{clock}  {what:{_NAME_WIDTH}}  {shown}".rstrip()


def json_line(event: ev.Event, wall: float, own: Address) -> str:
    """Render an event as one JSON object, as the log does: without fields that are None."""
    at = f"{datetime.fromtimestamp(wall, UTC):%Y-%m-%dT%H:%M:%S.%f}Z"
    head = {"ts": at, "level": ev.level_of(event), "event": name(event), "node": str(own)}
    return as_json.line(head | ev.json_fields(event))


def name(event: ev.Event) -> str:
    return event.log_name


def _detail(field: str, value: object, address: Address) -> str:
    """Render a field; nothing if it is empty or the traced address."""
    if value in (None, "") or value is False or value == {}:
        return ""
    if value in (address, str(address)):
        return "it said so" if field == "source" else ""
    if field.endswith("_s") and isinstance(value, int | float):
        return f"{field[:-2].replace('_', ' ')} {as_text.duration(value)}"
    if value is True:
        return field.replace("_", " ")
    return as_text.shown(_SHOWN[field](value) if field in _SHOWN else f"{field.replace('_', ' ')} {value}")
