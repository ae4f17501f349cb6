"""What people read when machines are lost, and when they are back: one sentence that names the cause.

Members choose their names and tags. In a chat they stay text: they call nobody, link nowhere, and are short.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from gossip.alerts.scheduler import PendingAlert
from gossip.config.receivers import ALERT_TEXT_MAX_BYTES
from gossip.core.text import escape_invisible, format_count, printable
from gossip.core.views import member_text, outage, outage_text
from gossip.core.views.models import MemberView
from gossip.core.views.outage import HostProblem, Outage
from gossip.core.wire.address import Address

_NAME_CHARS_MAX: Final = 40  # characters of a name or tag
_LISTED_MAX: Final = 100  # for programs
_RESERVED_BYTES: Final = 600  # who told it first, since when, how many more there are, and what was left out
# What makes a mention, a link or markup in any chat becomes the wide letter that looks like it.
_MARKUP: Final = {ord(character): ord(character) + 0xFEE0 for character in "@#<>&*_~`|[]()\\!$"}
_LINK: Final = re.compile(r"\.(?=[^\W\d])|:(?=//)")
_INNER_UNDERSCORE: Final = re.compile(r"(?<=[^\W_])_(?=[^\W_])")  # marks nothing


class AlertMessage(NamedTuple):
    """A message to people, with the same in `fields` for programs."""

    text: str
    fields: Mapping[str, object]


class AlertContext(NamedTuple):
    """What the sender sees: all members, the time in Unix seconds, and what happened to each machine."""

    members: Sequence[MemberView]
    wall: float
    tombstones: Sequence[MemberView] = ()  # machines that are dead or have left
    history_of: outage.HistoryLookup = lambda _: ()


def escape_for_chat(text: str, limit: int = 0) -> str:
    """Return what a member has chosen as a short text that means nothing to a chat.

    Without a `limit` it is a name. Of long ones, often only the ends differ.
    """
    shown = printable(escape_invisible(printable(text, limit or None)), limit or None)
    if not limit and len(shown) > _NAME_CHARS_MAX:
        shown = f"{shown[: _NAME_CHARS_MAX // 2]}\u2026{shown[1 - _NAME_CHARS_MAX // 2 :]}"
    parts = [part.translate(_MARKUP) for part in _INNER_UNDERSCORE.split(shown)]
    return _LINK.sub(lambda found: "\u2024" if found[0] == "." else "\uff1a", "_".join(parts))


def compose_alert(alert: PendingAlert, context: AlertContext) -> AlertMessage:
    """Say what is lost or back; nothing if the node has just forgotten these machines."""
    is_back = alert.kind == "back"
    # A dead machine is perhaps back at another address, or another one has its name.
    rows = {view.entry.address: view for view in (*context.tombstones, *context.members)}
    concerned = {each.member for each in alert.incidents}
    others = [view for view in context.members if view.entry.address not in concerned]
    heirs = {view.name or "": view for view in others if is_back}
    views = {
        address: heirs.get(view.name or "") if view.tombstone_status == "left" else view
        for address, view in rows.items()
    }
    known = [(each, view) for each in alert.incidents if (view := views.get(each.member))]
    since = min((each.since for each, _ in known), default=context.wall)
    troubles = []
    for each, view in known:
        often = (
            None
            if is_back
            else outage.find_check_flapping_start(context.history_of(each.member), each.service, context.wall)
        )
        is_unsteady = outage.is_host_flapping(view) or each.is_flapping(alert.refreshed_at)
        if each.service:
            is_unsteady = often is not None or each.recovered_at is not None  # it works just now
        troubles.append(HostProblem(view, often or each.since, each.service, is_unsteady and not is_back))
    # After a cut of the network, no side was away for everybody.
    is_alone = all(each.is_minority for each, _ in known) if is_back else alert.is_minority
    about = {(each.host.address, each.service) for each in troubles}
    if alert.kind == "lost":  # an outage is described as a whole, also if people know of a part
        seen = outage.find_problems(others, context.tombstones, context.wall, context.history_of)
        troubles += [each for each in seen if (each.host.address, each.service) not in about]
    found = outage.group_outages(troubles, others, context.tombstones, context.wall, is_isolated=is_alone)
    found = [each for each in found if any((view.address, each.service) in about for view in each.hosts)]
    if is_back:
        began = min((each.began_at for each, _ in known), default=0.0)
        lasted = member_text.format_rough_duration(
            max((each.recovered_at or each.began_at for each, _ in known), default=began) - began
        )
        text = _fit_sentences(
            found, lambda each: _describe_recovery(each, lasted), (), 0, "works again", "work again"
        )
    else:
        there = [
            row
            for row in rows.values()
            if row.tombstone_status in (None, "dead") or row.entry.address in concerned
        ]
        text = _describe_failures(found, () if is_alone else there)
    if alert.kind == "again":
        text = f"Still so after {member_text.format_rough_duration(context.wall - since)}: {text}"
        if alert.first_sender is not None:
            text += f" {_display_name(alert.first_sender, rows)} says that it told you."
    if alert.suppressed:  # too many for a message each
        number, (member, *rest) = sum(alert.suppressed.values()), alert.suppressed
        more = f" and {format_count(len(rest), 'other machine', 'other machines')}" if rest else ""
        what, were = format_count(number, "other failure", "other failures"), "was" if number == 1 else "were"
        text += f" {what} on {_display_name(member, rows)}{more} {were} left out."
    machines = []
    for each, view in known[:_LISTED_MAX]:
        why = (
            member_text.get_failure_reasons(view).get(each.service, "")
            if each.service
            else member_text.describe_condition(view).note
        )
        row = {"address": view.address, "name": view.name or "", "service": each.service or None, "why": why}
        machines.append(row)
    fields = {
        "event": alert.kind,
        "since": datetime.fromtimestamp(since, UTC).isoformat(timespec="seconds"),
        "place": next(iter(outage.find_failure_domains([view for _, view in known], others)), None),
        "machines": machines,
        "alive": len(others),
    }
    return AlertMessage(text, fields)


def _fit_sentences(
    found: Sequence[Outage], say: Callable[[Outage], str], work: Sequence[str], more: int, does: str, do: str
) -> str:
    """Say it of the outages for which any chat has room, of one at least, and count the others.

    `work` follows what is said of machines. There are `more` services that no outage is about.
    """
    said: list[str] = []
    room, machines = ALERT_TEXT_MAX_BYTES - _RESERVED_BYTES - len(" ".join(work).encode()), 0
    for each in found:
        sentence = say(each) if room > 0 or not said else ""
        room -= len(f" {sentence}".encode())
        if not said or room >= 0:
            said.append(sentence)
        elif each.service:
            more += 1
        else:
            machines += len(each.hosts)
    others = f"And {format_count(machines, 'other machine', 'other machines')}." if machines else ""
    end = sum(not each.service for each in found[: len(said)]) or 1
    said[end:end] = [others, *work]
    return " ".join(filter(None, [*said, outage_text.format_more_services(more, does, do)]))


def _describe_failures(found: Sequence[Outage], machines: Sequence[MemberView]) -> str:
    """Say what is lost, and since when, what these do, and which of all `machines` still do that."""
    known: set[str] = set()

    def said(each: Outage) -> str:
        lost = {view.address for view in each.hosts}
        where = (
            ""
            if each.kind == "silent" or lost <= known
            else outage_text.format_host_details(each, escape_for_chat)
        )
        known.update(lost)
        return f"{outage_text.format_outage(each, escape_for_chat)} {where}".rstrip()

    return _fit_sentences(
        found,
        said,
        outage_text.format_remaining_capacity(found, machines, escape_for_chat),
        outage_text.count_unnamed_checks(found),
        "fails",
        "fail",
    )


def _describe_recovery(each: Outage, lasted: str) -> str:
    if each.kind == "silent" and (reached := outage_text.format_reconnection(each, escape_for_chat)):
        return f"{reached} after {lasted}."
    if not each.service:
        are = "is" if len(each.hosts) == 1 or each.failure_domain else "are"
        return f"{outage_text.format_subject(each, escape_for_chat)} {are} back after {lasted}."
    others = "other " * any(view.failing for view in each.hosts)
    is_unnamed = each.service == member_text.UNNAMED_SERVICE
    works = f"All {others}services work" if is_unnamed else f"{escape_for_chat(each.service)} works"
    return f"{works} again on {outage_text.format_affected(each, escape_for_chat)} after {lasted}."


def _display_name(address: Address, rows: Mapping[Address, MemberView]) -> str:
    return outage_text.format_host_name(rows[address], escape_for_chat) if address in rows else str(address)
