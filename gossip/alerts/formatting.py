"""What people read when machines are lost, and when they are back: one sentence that names the cause.

Members choose their names and tags. In a chat they stay text: they call nobody, link nowhere, and are short.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from gossip.alerts.scheduler import Send
from gossip.config.receivers import TEXT_BYTES
from gossip.core.text import count, distinct, printable
from gossip.core.views import member_text, outage, outage_text
from gossip.core.views.models import MemberView
from gossip.core.views.outage import Outage, Trouble
from gossip.core.wire.address import Address

_SHOWN_MAX: Final = 40  # characters of a name or tag
_LISTED_MAX: Final = 100  # for programs
_AROUND_BYTES: Final = 600  # who told it first, since when, how many more there are, and what was left out
# What makes a mention, a link or markup in any chat becomes the wide letter that looks like it.
_MARKUP: Final = {ord(character): ord(character) + 0xFEE0 for character in "@#<>&*_~`|[]()\\!$"}
_LINK: Final = re.compile(r"\.(?=[^\W\d])|:(?=//)")
_INNER: Final = re.compile(r"(?<=[^\W_])_(?=[^\W_])")  # marks nothing


class Message(NamedTuple):
    """A message to people, with the same in `fields` for programs."""

    text: str
    fields: Mapping[str, object]


class Sight(NamedTuple):
    """What the sender sees: all members, the time in Unix seconds, and what happened to each machine."""

    members: Sequence[MemberView]
    wall: float
    gone: Sequence[MemberView] = ()  # machines that are dead or have left
    past: outage.Past = lambda _: ()


def inert(text: str, limit: int = 0) -> str:
    """Return what a member has chosen as a short text that means nothing to a chat.

    Without a `limit` it is a name. Of long ones, often only the ends differ.
    """
    shown = printable(distinct(printable(text, limit or None)), limit or None)
    if not limit and len(shown) > _SHOWN_MAX:
        shown = f"{shown[: _SHOWN_MAX // 2]}\u2026{shown[1 - _SHOWN_MAX // 2 :]}"
    parts = [part.translate(_MARKUP) for part in _INNER.split(shown)]
    return _LINK.sub(lambda found: "\u2024" if found[0] == "." else "\uff1a", "_".join(parts))


def message(order: Send, sight: Sight) -> Message:
    """Say what is lost or back; nothing if the node has just forgotten these machines."""
    is_back = order.kind == "back"
    # A dead machine is perhaps back at another address, or another one has its name.
    rows = {view.entry.address: view for view in (*sight.gone, *sight.members)}
    concerned = {each.member for each in order.incidents}
    others = [view for view in sight.members if view.entry.address not in concerned]
    heirs = {view.name or "": view for view in others if is_back}
    views = {
        address: heirs.get(view.name or "") if view.fate == "left" else view for address, view in rows.items()
    }
    known = [(each, view) for each in order.incidents if (view := views.get(each.member))]
    since = min((each.since for each, _ in known), default=sight.wall)
    troubles = []
    for each, view in known:
        often = None if is_back else outage.often_since(sight.past(each.member), each.service, sight.wall)
        is_unsteady = outage.is_unsteady(view) or each.comes_and_goes(order.at)
        if each.service:
            is_unsteady = often is not None or each.back is not None  # it works just now
        troubles.append(Trouble(view, often or each.since, each.service, is_unsteady and not is_back))
    # After a cut of the network, no side was away for everybody.
    is_alone = all(each.is_few for each, _ in known) if is_back else order.is_few
    about = {(each.machine.address, each.service) for each in troubles}
    if order.kind == "lost":  # an outage is described as a whole, also if people know of a part
        seen = outage.troubles(others, sight.gone, sight.wall, sight.past)
        troubles += [each for each in seen if (each.machine.address, each.service) not in about]
    found = outage.outages(troubles, others, sight.gone, sight.wall, is_alone=is_alone)
    found = [each for each in found if any((view.address, each.service) in about for view in each.machines)]
    if is_back:
        began = min((each.began for each, _ in known), default=0.0)
        lasted = member_text.duration(
            max((each.back or each.began for each, _ in known), default=began) - began
        )
        text = _fitted(found, lambda each: _back(each, lasted), (), 0, "works again", "work again")
    else:
        there = [row for row in rows.values() if row.fate in (None, "dead") or row.entry.address in concerned]
        text = _lost(found, () if is_alone else there)
    if order.kind == "again":
        text = f"Still so after {member_text.duration(sight.wall - since)}: {text}"
        if order.first is not None:
            text += f" {_name_of(order.first, rows)} says that it told you."
    if order.left_out:  # too many for a message each
        number, (member, *rest) = sum(order.left_out.values()), order.left_out
        more = f" and {count(len(rest), 'other machine', 'other machines')}" if rest else ""
        what, were = count(number, "other failure", "other failures"), "was" if number == 1 else "were"
        text += f" {what} on {_name_of(member, rows)}{more} {were} left out."
    machines = []
    for each, view in known[:_LISTED_MAX]:
        why = (
            member_text.services(view).get(each.service, "")
            if each.service
            else member_text.condition(view).note
        )
        row = {"address": view.address, "name": view.name or "", "service": each.service or None, "why": why}
        machines.append(row)
    fields = {
        "event": order.kind,
        "since": datetime.fromtimestamp(since, UTC).isoformat(timespec="seconds"),
        "place": next(iter(outage.shared([view for _, view in known], others)), None),
        "machines": machines,
        "alive": len(others),
    }
    return Message(text, fields)


def _fitted(
    found: Sequence[Outage], say: Callable[[Outage], str], work: Sequence[str], more: int, does: str, do: str
) -> str:
    """Say it of the outages for which any chat has room, of one at least, and count the others.

    `work` follows what is said of machines. There are `more` services that no outage is about.
    """
    said: list[str] = []
    room, machines = TEXT_BYTES - _AROUND_BYTES - len(" ".join(work).encode()), 0
    for each in found:
        sentence = say(each) if room > 0 or not said else ""
        room -= len(f" {sentence}".encode())
        if not said or room >= 0:
            said.append(sentence)
        elif each.service:
            more += 1
        else:
            machines += len(each.machines)
    others = f"And {count(machines, 'other machine', 'other machines')}." if machines else ""
    end = sum(not each.service for each in found[: len(said)]) or 1
    said[end:end] = [others, *work]
    return " ".join(filter(None, [*said, outage_text.more_services(more, does, do)]))


def _lost(found: Sequence[Outage], machines: Sequence[MemberView]) -> str:
    """Say what is lost, and since when, what these do, and which of all `machines` still do that."""
    known: set[str] = set()

    def said(each: Outage) -> str:
        lost = {view.address for view in each.machines}
        where = "" if each.how == "silent" or lost <= known else outage_text.about(each, inert)
        known.update(lost)
        return f"{outage_text.sentence(each, inert)} {where}".rstrip()

    return _fitted(
        found, said, outage_text.work(found, machines, inert), outage_text.unnamed(found), "fails", "fail"
    )


def _back(each: Outage, lasted: str) -> str:
    if each.how == "silent" and (reached := outage_text.reaches(each, inert)):
        return f"{reached} after {lasted}."
    if not each.service:
        are = "is" if len(each.machines) == 1 or each.place else "are"
        return f"{outage_text.subject(each, inert)} {are} back after {lasted}."
    others = "other " * any(view.failing for view in each.machines)
    is_unnamed = each.service == member_text.A_SERVICE
    works = f"All {others}services work" if is_unnamed else f"{inert(each.service)} works"
    return f"{works} again on {outage_text.listed(each, inert)} after {lasted}."


def _name_of(address: Address, rows: Mapping[Address, MemberView]) -> str:
    return outage_text.name(rows[address], inert) if address in rows else str(address)
