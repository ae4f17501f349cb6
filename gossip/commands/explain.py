"""What `explain` shows: a node's story in plain words or, for experts, what this node heard of it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from time import localtime, strftime
from typing import NamedTuple

from gossip.api import Console
from gossip.commands import as_json, as_text
from gossip.commands.as_text import Line, described, duration, member_kind, shown, source_text
from gossip.core.text import count
from gossip.core.views import member_text, outage, timeline
from gossip.core.views.history import Happening
from gossip.core.views.member_text import Condition
from gossip.core.views.models import MemberView, Story, former
from gossip.core.views.outage import Outage
from gossip.core.views.provenance import Record
from gossip.util.tables import aligned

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
    head, *more = member_text.story(found, _when, among) or [""]
    if not head:
        return records(found)
    row = found.row
    about = [] if row is None or row.state is None else [f"state {row.state}", described("", row.tags)]
    latest = found.happened[-_LATEST:]
    earlier = len(found.happened) - len(latest)
    happened = aligned([(_clock(each.at), member_text.what(each)) for each in latest] or [("", "")])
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
        "story": member_text.story(found, among=among),
        "happened": [*map(happening, found.happened)],
    }


def happening(each: Happening) -> as_json.Fields:
    return {"timestamp": int(each.at), "kind": each.kind, "what": member_text.what(each)}


def happened(happenings: Iterable[Happening], machines: Sequence[MemberView]) -> list[str]:
    """Render what happened to several nodes, `machines` being all that are known.

    What happened to several at once has one line.
    """
    lines = timeline.lines_of(dict(enumerate(happenings)), machines)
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
