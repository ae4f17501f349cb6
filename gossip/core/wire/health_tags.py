"""Why a machine should not be used, as a value, and as two tags of the node's word (PROTOCOL.md, section 2).

`gossipd.ill` is a text, which released versions show, and `gossipd.failing` a table.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import product
from typing import Final
from urllib.parse import quote, unquote_plus

from msgspec import Struct

from gossip.core.text import clean, printable

ILL: Final = "gossipd.ill"
FAILING: Final = "gossipd.failing"
WHY_MAX: Final = 80  # characters
_NAME_MAX: Final = 64
_DRAINED: Final = "drained"
_USER: Final = ""  # instead of a service's name in the row of a drained machine
_SECONDS = re.compile(r"[0-9]{1,12}", re.ASCII)
_MARKS: Final = {ord(" "): "+"} | {ord(mark): quote(mark) for mark in "+%,;"}


class Service(Struct, frozen=True):
    """A service that fails, by the name of its check, since when in Unix seconds, and why."""

    name: str
    since: int
    why: str = ""


class Ill(Struct, frozen=True, array_like=True):
    """Why a machine should not be used. Snapshots have it as a list, always with the first two."""

    since: int  # when the first of it began, in Unix seconds
    why: str  # all of it as released versions read it
    failing: tuple[Service, ...] = ()  # the services that fail,
    more_failing: int = 0  # and how many others do
    drained: str | None = None  # why its user keeps it out of use, perhaps ""; None if nobody does


def ill_of(failing: Sequence[Service], drained: Service | None = None) -> Ill | None:
    parts = [f"{each.name} fails: {each.why}" for each in failing]
    if drained is not None:
        parts.insert(0, f"{_DRAINED}: {drained.why}" if drained.why else _DRAINED)
    since = min((each.since for each in (*failing, *filter(None, [drained]))), default=None)
    if since is None:
        return None
    return Ill(since, "; ".join(parts), tuple(failing), 0, None if drained is None else drained.why)


def least(ill: Ill) -> dict[str, str]:
    """Return the shortest tag that says this."""
    return {ILL: str(ill.since) if ill.drained is None else f"{ill.since} {_DRAINED}"}


def written(ill: Ill, fits: Callable[[Mapping[str, str]], bool]) -> dict[str, str]:
    """Return the tags that say this. Where they don't all fit, reasons are left out first, then names."""
    tags = least(ill)
    if not fits(tags):
        return {}
    for explained, named in product(({_USER}, set[str]()), range(len(ill.failing), -1, -1)):
        table = {FAILING: _table(ill, named, explained)}
        if fits(tags | table):
            tags |= table
            break
    why = printable(clean(ill.why), WHY_MAX)
    for size in range(len(why), 0, -8):
        text = {ILL: f"{ill.since} {why[:size].rstrip(':; ')}"}
        if len(text[ILL]) > len(tags[ILL]) and fits(tags | text):
            tags |= text
            break
    for each in ill.failing[:named] if FAILING in tags else ():
        table = {FAILING: _table(ill, named, explained | {each.name})}
        if fits(tags | table):
            tags |= table
            explained.add(each.name)
    return tags


def _table(ill: Ill, named: int, explained: set[str]) -> str:
    drained = [] if ill.drained is None else [Service(_USER, ill.since, ill.drained)]
    rows = []
    for each in (*drained, *ill.failing[:named]):
        why = printable(clean(each.why), WHY_MAX) if each.name in explained else ""
        rows.append(f"{_marked(each.name)},{each.since - ill.since},{_marked(why)}")
    more = ill.more_failing + len(ill.failing) - named
    return ";".join([*rows, *([str(more)] if more else [])])


def _marked(text: str) -> str:
    return text.translate(_MARKS)


def read(tags: Mapping[str, str]) -> Ill | None:
    """Read what a node says of its machine. Strangers write it, too."""
    begin, _, text = tags.get(ILL, "").partition(" ")
    if not _SECONDS.fullmatch(begin):
        return None
    since, why = int(begin), printable(clean(text), WHY_MAX)
    if FAILING not in tags:
        return released(since, why)
    failing, more, drained = list[Service](), 0, None
    for row in tags[FAILING].split(";"):
        name, *rest = (printable(clean(unquote_plus(part)), WHY_MAX) for part in row.split(","))
        after = rest[0] if rest else name
        if not _SECONDS.fullmatch(after) or len(rest) > 2:
            continue
        if not rest:
            more = int(after)
        elif name:
            failing.append(Service(name[:_NAME_MAX], since + int(after), rest[-1] if rest[1:] else ""))
        else:
            drained = rest[-1] if rest[1:] else ""
    if not (failing or more or drained is not None):
        return released(since, why)
    return Ill(since, why, tuple(failing), more, drained)


def released(since: int, why: str) -> Ill:
    """Read what versions without the table say: nothing but its first part, as any text may follow that."""
    if why == _DRAINED or why.startswith((f"{_DRAINED}: ", f"{_DRAINED}; ")):
        return Ill(since, why, drained=why[len(_DRAINED) + 2 :])
    what, _, reason = why.partition(": ")
    name, fails, _ = what.partition(" fails")
    service = (Service(name, since, reason),) if name and fails else ()
    return Ill(since, why, service, 0 if service else 1)
