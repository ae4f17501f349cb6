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

from gossip.core.text import normalize_text, printable

UNHEALTHY_TAG: Final = "gossipd.ill"
FAILING_TAG: Final = "gossipd.failing"
MAX_REASON_CHARS: Final = 80  # characters
_NAME_MAX: Final = 64
_DRAINED: Final = "drained"
_DRAIN_ROW_NAME: Final = ""  # instead of a service's name in the row of a drained machine
_SECONDS = re.compile(r"[0-9]{1,12}", re.ASCII)
_ESCAPES: Final = {ord(" "): "+"} | {ord(mark): quote(mark) for mark in "+%,;"}


class FailingCheck(Struct, frozen=True):
    """A service that fails, by the name of its check, since when in Unix seconds, and why."""

    name: str
    since: int
    why: str = ""


class HealthFailure(Struct, frozen=True, array_like=True):
    """Why a machine should not be used. Snapshots have it as a list, always with the first two."""

    since: int  # when the first of it began, in Unix seconds
    why: str  # all of it as released versions read it
    failing: tuple[FailingCheck, ...] = ()  # the services that fail,
    more_failing: int = 0  # and how many others do
    drained: str | None = None  # why its user keeps it out of use, perhaps ""; None if nobody does


def build_health_failure(
    failing: Sequence[FailingCheck], drained: FailingCheck | None = None
) -> HealthFailure | None:
    parts = [f"{each.name} fails: {each.why}" for each in failing]
    if drained is not None:
        parts.insert(0, f"{_DRAINED}: {drained.why}" if drained.why else _DRAINED)
    since = min((each.since for each in (*failing, *filter(None, [drained]))), default=None)
    if since is None:
        return None
    return HealthFailure(since, "; ".join(parts), tuple(failing), 0, None if drained is None else drained.why)


def minimal_health_tags(failure: HealthFailure) -> dict[str, str]:
    """Return the shortest tag that says this."""
    return {UNHEALTHY_TAG: str(failure.since) if failure.drained is None else f"{failure.since} {_DRAINED}"}


def encode_health_tags(failure: HealthFailure, fits: Callable[[Mapping[str, str]], bool]) -> dict[str, str]:
    """Return the tags that say this. Where they don't all fit, reasons are left out first, then names."""
    tags = minimal_health_tags(failure)
    if not fits(tags):
        return {}
    for explained, named in product(({_DRAIN_ROW_NAME}, set[str]()), range(len(failure.failing), -1, -1)):
        table = {FAILING_TAG: _encode_failing_tag(failure, named, explained)}
        if fits(tags | table):
            tags |= table
            break
    why = printable(normalize_text(failure.why), MAX_REASON_CHARS)
    for size in range(len(why), 0, -8):
        text = {UNHEALTHY_TAG: f"{failure.since} {why[:size].rstrip(':; ')}"}
        if len(text[UNHEALTHY_TAG]) > len(tags[UNHEALTHY_TAG]) and fits(tags | text):
            tags |= text
            break
    for each in failure.failing[:named] if FAILING_TAG in tags else ():
        table = {FAILING_TAG: _encode_failing_tag(failure, named, explained | {each.name})}
        if fits(tags | table):
            tags |= table
            explained.add(each.name)
    return tags


def _encode_failing_tag(failure: HealthFailure, named: int, explained: set[str]) -> str:
    drained = (
        [] if failure.drained is None else [FailingCheck(_DRAIN_ROW_NAME, failure.since, failure.drained)]
    )
    rows = []
    for each in (*drained, *failure.failing[:named]):
        why = printable(normalize_text(each.why), MAX_REASON_CHARS) if each.name in explained else ""
        rows.append(f"{_escape(each.name)},{each.since - failure.since},{_escape(why)}")
    more = failure.more_failing + len(failure.failing) - named
    return ";".join([*rows, *([str(more)] if more else [])])


def _escape(text: str) -> str:
    return text.translate(_ESCAPES)


def parse_health_tags(tags: Mapping[str, str]) -> HealthFailure | None:
    """Read what a node says of its machine. Strangers write it, too."""
    begin, _, text = tags.get(UNHEALTHY_TAG, "").partition(" ")
    if not _SECONDS.fullmatch(begin):
        return None
    since, why = int(begin), printable(normalize_text(text), MAX_REASON_CHARS)
    if FAILING_TAG not in tags:
        return parse_health_summary(since, why)
    failing, more, drained = list[FailingCheck](), 0, None
    for row in tags[FAILING_TAG].split(";"):
        name, *rest = (
            printable(normalize_text(unquote_plus(part)), MAX_REASON_CHARS) for part in row.split(",")
        )
        after = rest[0] if rest else name
        if not _SECONDS.fullmatch(after) or len(rest) > 2:
            continue
        if not rest:
            more = int(after)
        elif name:
            failing.append(FailingCheck(name[:_NAME_MAX], since + int(after), rest[-1] if rest[1:] else ""))
        else:
            drained = rest[-1] if rest[1:] else ""
    if not (failing or more or drained is not None):
        return parse_health_summary(since, why)
    return HealthFailure(since, why, tuple(failing), more, drained)


def parse_health_summary(since: int, why: str) -> HealthFailure:
    """Read what versions without the table say: nothing but its first part, as any text may follow that."""
    if why == _DRAINED or why.startswith((f"{_DRAINED}: ", f"{_DRAINED}; ")):
        return HealthFailure(since, why, drained=why[len(_DRAINED) + 2 :])
    what, _, reason = why.partition(": ")
    name, fails, _ = what.partition(" fails")
    service = (FailingCheck(name, since, reason),) if name and fails else ()
    return HealthFailure(since, why, service, 0 if service else 1)
