"""What the commands that list add to a `Selector`: parts of names, and words about health or history."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from gossip.common.presentation.member_text import format_history_entry
from gossip.common.usage.selector import (
    Selector,
    has_wildcard,
    parse_selector,
    read_ip,
    select_named,
)
from gossip.common.util.slices import in_slices
from gossip.core.text import normalize_text
from gossip.core.views.models import HistoryEntry, MemberView
from gossip.server.commands import as_text
from gossip.server.commands.narrowing import Listing, may_select_more, narrow_members, select_for_listing

_HEALTH_SYNONYMS: Final = {"unsteady": "flapping"}  # the former word still selects members
# These are about health even if they are part of a name: `members web-1 ok` must not list broker-1.
_HEALTH_WORDS: Final = (
    *("ok", "healthy", "unhealthy", "failing", "starting", "drained", "suspect", "unreachable"),
    *("flapping", "unsteady", "distrusted", "dead", "left", "misbehaving", "banned", "blocked"),
)
_NUMBER: Final = re.compile("[0-9]+")
_NARROWED_NOTE: Final = "roll may select more hosts with these words; check with roll --dry-run"


def list_members(
    members: Sequence[MemberView], words: Sequence[str], tags: Sequence[str] = ()
) -> Listing[MemberView]:
    """Return the members that `words` and `--tag` values select. Raise SelectorError."""
    selector = parse_selector(words, tags)
    return select_for_listing(
        selector,
        members,
        narrow=lambda: _narrow_members(members, selector, [*tags, *words]),
        unite=lambda: _unite_members(members, selector),
    )


def list_history(
    entries: Sequence[HistoryEntry], hosts: Sequence[MemberView], words: Sequence[str]
) -> Listing[HistoryEntry]:
    """Return the entries about the hosts that `words` select. Raise SelectorError.

    A word that names no host is searched for in the text.
    """
    selector = parse_selector(words)
    if not entries:
        return Listing([])
    return select_for_listing(
        selector,
        hosts,
        narrow=lambda: _narrow_history(entries, hosts, words),
        unite=lambda: _unite_history(entries, hosts, selector),
    )


def _narrow_members(
    members: Sequence[MemberView], selector: Selector, words: Sequence[str]
) -> Listing[MemberView]:
    narrowed = list(members)
    names = []  # without the words about health
    for word in map(normalize_text, words):
        found = narrow_members(narrowed, word)
        if found and word in selector.names:
            names.append(word)
        narrowed = found or _select_by_health(narrowed, [word])
    is_ambiguous = len(narrowed) < len(members) and may_select_more(Selector(tuple(names), selector.tags))
    return Listing(narrowed, hint=_NARROWED_NOTE if is_ambiguous else "")


def _unite_members(members: Sequence[MemberView], selector: Selector) -> Listing[MemberView]:
    if not may_select_more(selector):
        return Listing([])
    selector, conditions = _split_conditions(members, selector)
    found = selector.select(members, allow_parts=True)
    if conditions:
        found = _select_by_health(found, conditions)
    return Listing(found, warning=selector.describe_idle_words(members, allow_parts=True) if found else "")


def _narrow_history(
    entries: Sequence[HistoryEntry], hosts: Sequence[MemberView], words: Sequence[str]
) -> Listing[HistoryEntry]:
    for word in map(normalize_text, words):
        named = {view.host_id for view in narrow_members(hosts, word)}
        entries = [each for each in entries if each.host_id in named or _has_text(each, word)]
    return Listing(list(entries))


def _unite_history(
    entries: Sequence[HistoryEntry], hosts: Sequence[MemberView], selector: Selector
) -> Listing[HistoryEntry]:
    known = {view.host_id: view for view in in_slices(hosts)}
    if not selector.tags:  # a retired host is only in the history, which does not have its tags
        for each in entries:
            known.setdefault(each.host_id, MemberView(str(each.member), name=each.name))
    hosts = [*known.values()]
    selector, texts = _split_conditions(hosts, selector)
    selected = {view.host_id for view in selector.select(hosts, allow_parts=True)}
    found = [each for each in entries if each.host_id in selected]
    for text in texts:
        found = [each for each in found if _has_text(each, text)]
    return Listing(found, warning=selector.describe_idle_words(hosts, allow_parts=True) if found else "")


def _has_text(entry: HistoryEntry, text: str) -> bool:
    return text == entry.kind or text in format_history_entry(entry)


def _split_conditions(hosts: Sequence[MemberView], selector: Selector) -> tuple[Selector, list[str]]:
    """Split off the words that narrow a list by health or text, instead of naming more hosts.

    `members web http` lists the web hosts whose check `http` fails. It must list nobody once they have
    recovered, so a word that names no host is a condition. The exceptions are a pattern, and a word such
    as `web-9`, which differs from a host's name or address only in its numbers.
    """

    def is_condition(word: str) -> bool:
        if has_wildcard(word) or select_named(hosts, word, allow_parts=word not in _HEALTH_WORDS):
            return False
        shape = _NUMBER.sub("0", word)
        known = (text for host in in_slices(hosts) for text in (host.name, host.address, read_ip(host)))
        return not any(text and _NUMBER.sub("0", text) == shape for text in known)

    conditions = list(filter(is_condition, selector.names))
    names = tuple(word for word in selector.names if word not in conditions)
    return selector._replace(names=names), conditions


def _select_by_health(members: Sequence[MemberView], words: Sequence[str]) -> list[MemberView]:
    found = [view for word in words for view in in_slices(members) if _has_health(view, word)]
    wanted = {*map(id, found)}
    return [view for view in members if id(view) in wanted] if found else []


def _has_health(view: MemberView, text: str) -> bool:
    """Return whether `text` is a member's tombstone status, or the start of its health column.

    A healthy member needs the whole word, or `ok`, because `members health` looks for a failing check.
    """
    health = as_text.format_health(view)
    if health == as_text.HEALTHY:
        return text == health or "ok".startswith(text)
    return health.startswith(_HEALTH_SYNONYMS.get(text, text)) or text == view.tombstone_status
