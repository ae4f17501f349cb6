"""What the commands that list add to a `Selector`: words about health, and the results of 0.11.0.

Up to 0.11.0, each word narrowed what the previous ones had left, so `members 'web-*' '*-1'` listed only
web-1. Scripts rely on that. So the commands try `narrow_members` first, and read the words as alternatives
only if it leaves nobody, as for `web-1 db-1`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from gossip.common.usage.selector import (
    Selector,
    TagTerm,
    compile_pattern,
    has_wildcard,
    may_match_address,
    parse_selector,
    parse_tag_term,
    read_ip,
    select_containing,
    select_named,
)
from gossip.common.util.slices import in_slices
from gossip.core.text import normalize_text, split_key_value
from gossip.core.views.models import MemberView
from gossip.server.commands import as_text

_HEALTH_SYNONYMS: Final = {"unsteady": "flapping"}  # the former word still selects members
# These are about health even if they are part of a name: `members web-1 ok` must not list broker-1.
_HEALTH_WORDS: Final = (
    *("ok", "healthy", "unhealthy", "failing", "starting", "drained", "suspect", "unreachable"),
    *("flapping", "unsteady", "distrusted", "dead", "left", "misbehaving", "banned", "blocked"),
)
_NUMBER: Final = re.compile("[0-9]+")
_NARROWED_NOTE: Final = "roll may select more hosts with these words; check with roll --dry-run"


class MemberListing(NamedTuple):
    """Selected members, with a `hint` and a `warning` as in `CommandResult`."""

    members: list[MemberView]
    hint: str = ""
    warning: str = ""


def list_members(
    members: Sequence[MemberView], words: Sequence[str], tags: Sequence[str] = ()
) -> MemberListing:
    """Return the members that `words` and `--tag` values select. Raise SelectorError."""
    selector = parse_selector(words, tags)
    narrowed = list(members) if may_narrow(selector, members) else []
    names = []  # without the words about health
    for word in map(normalize_text, (*tags, *words)):
        found = narrow_members(narrowed, word)
        if found and word in selector.names:
            names.append(word)
        narrowed = found or _select_by_health(narrowed, [word])
    if not narrowed and _may_select_more(selector):
        return _select_alternatives(members, selector)
    is_ambiguous = len(narrowed) < len(members) and _may_select_more(Selector(tuple(names), selector.tags))
    return MemberListing(narrowed, hint=_NARROWED_NOTE if is_ambiguous else "")


def may_narrow(selector: Selector, members: Sequence[MemberView]) -> bool:
    """Return False if 0.11.0 dropped a word: `KEY!=` held for every host, which is no result to keep."""
    return all(term.is_literal_in(members) for term in selector.tags if term.is_negated and not term.value)


def narrow_members(members: Sequence[MemberView], word: str) -> list[MemberView]:
    """Return the members that one word selected in 0.11.0, where a pattern matched no address."""
    if "=" in word:
        return narrow_by_tag(members, parse_tag_term(word))
    matches = compile_pattern(word)

    def is_at(view: MemberView) -> bool:
        return word in (view.address, read_ip(view), view.address.rpartition(":")[2])

    exact = [
        view
        for view in in_slices(members)
        if matches(view.name or "") or (word in view.address and is_at(view))
    ]
    return exact or select_containing(members, word)


def narrow_by_tag(members: Sequence[MemberView], term: TagTerm) -> list[MemberView]:
    """Return the members that a term selected in 0.11.0, where `!` and a second `=` were part of the tag."""
    return term.read_literally()._replace(is_pattern=term.is_pattern).select(members)


def _may_select_more(selector: Selector) -> bool:
    """Return whether a selector has an operator, alternatives, or a pattern that could match addresses."""
    if any((term.key, term.value) != split_key_value(term.word) for term in selector.tags):
        return True
    if len(selector.names) > 1 or len(selector.group_tags()) < len(selector.tags):
        return True
    return any(has_wildcard(name) and may_match_address(name) for name in selector.names)


def _select_alternatives(members: Sequence[MemberView], selector: Selector) -> MemberListing:
    """Apply a selector, in which the words about health count as the values of one more key."""
    selector.require_sound_exclusions(members)
    health = find_conditions(members, selector.names)
    selector = selector._replace(names=tuple(word for word in selector.names if word not in health))
    found = selector.select(members, allow_parts=True)
    if health:
        found = _select_by_health(found, health)
    return MemberListing(
        found, warning=selector.describe_idle_words(members, allow_parts=True) if found else ""
    )


def find_conditions(hosts: Sequence[MemberView], words: Sequence[str]) -> list[str]:
    """Return the words that narrow a list by its health column or its text, instead of naming more hosts.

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

    return list(filter(is_condition, words))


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
