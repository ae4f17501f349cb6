"""How `members`, `watch`, `history` and `retire` read the bare words of a selection.

First, each word narrows what the previous ones have left: `members 'web-*' '*-1'` lists only web-1. If that
leaves nobody, as for `web-1 db-1`, the words are alternatives, as in any `Selector`.

In `members` and `watch`, a word that names no host selects by health. If it is no state or known check
either, it may be a host that has not joined, or a check that passes everywhere. `selection.py` decides by
the harm of a wrong guess:

- A question about trouble hides no host in trouble. States and checks are alternatives, so `http disk` and
  `dead disk` list the hosts that match either word, even if one host matches both or disk is unknown.
  Only `unhealthy` and `failing` are no alternatives to a check: `failing disk` says which check must fail.
- A question about health does not pass for an unknown host. `db-1 healthy` and `cache dead` list nobody.

The price is that `db-1 http` and `dead db-1` ignore an unknown db-1, with a warning.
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
    """Return the result of `narrow` or, if that has no rows, of `unite`. Raise SelectorError."""
    # Narrowing would read `KEY!=` as the absence of a tag named `KEY!`, which holds for every host.
    if all(term.is_literal_in(hosts) for term in selector.tags if term.is_negated and not term.value):
        narrowed = narrow()
        if narrowed.rows:
            return narrowed
    selector.require_sound_exclusions(hosts)
    return unite()


def narrow_members(members: Sequence[MemberView], word: str) -> list[MemberView]:
    """Return the members that one word leaves. A pattern matches names, but no address."""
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
    """Return the members that a term leaves, taking `!` and a second `=` for a part of the tag."""
    return term.read_literally()._replace(is_pattern=term.is_pattern).select(members)


def may_select_more(selector: Selector) -> bool:
    """Return whether a selector has an operator, alternatives, or a pattern that could match addresses."""
    if any((term.key, term.value) != split_key_value(term.word) for term in selector.tags):
        return True
    if len(selector.names) > 1 or len(selector.group_tags()) < len(selector.tags):
        return True
    return any(has_wildcard(name) and may_match_address(name) for name in selector.names)
