"""How 0.11.0 read a selection, and when that reading still applies.

Up to 0.11.0, each word narrowed what the previous ones had left, so `members 'web-*' '*-1'` listed only
web-1. Scripts rely on that. So `members`, `history` and `retire` narrow first, and read the words as
alternatives only if that leaves nobody, as for `web-1 db-1`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Generic, NamedTuple, TypeVar

from gossip.common.usage.selector import (
    Selector,
    TagTerm,
    compile_pattern,
    has_wildcard,
    may_match_address,
    parse_tag_term,
    read_ip,
    select_containing,
)
from gossip.common.util.slices import in_slices
from gossip.core.text import split_key_value
from gossip.core.views.models import MemberView

_Row = TypeVar("_Row")


class Listing(NamedTuple, Generic[_Row]):
    """Selected members or history entries, with a `hint` and a `warning` as in `CommandResult`."""

    rows: list[_Row]
    hint: str = ""
    warning: str = ""


def select_for_listing(
    selector: Selector,
    hosts: Sequence[MemberView],
    *,
    narrow: Callable[[], Listing[_Row]],
    unite: Callable[[], Listing[_Row]],
) -> Listing[_Row]:
    """Return 0.11.0's result, from `narrow`, or else the result of `unite`. Raise SelectorError."""
    # In 0.11.0, `KEY!=` held for every host, which is no result to keep.
    if all(term.is_literal_in(hosts) for term in selector.tags if term.is_negated and not term.value):
        narrowed = narrow()
        if narrowed.rows:
            return narrowed
    selector.require_sound_exclusions(hosts)
    return unite()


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


def may_select_more(selector: Selector) -> bool:
    """Return whether a selector has an operator, alternatives, or a pattern that could match addresses."""
    if any((term.key, term.value) != split_key_value(term.word) for term in selector.tags):
        return True
    if len(selector.names) > 1 or len(selector.group_tags()) < len(selector.tags):
        return True
    return any(has_wildcard(name) and may_match_address(name) for name in selector.names)
