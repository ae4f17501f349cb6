"""What the commands that list add to a `Selector`: parts of names, and words about health or history."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence, Set
from functools import partial
from typing import Final

from gossip.common.presentation.health_words import (
    HEALTHY_WORDS,
    STATE_WORDS,
    find_failing_checks,
    find_health_words,
    is_short_for_name,
)
from gossip.common.presentation.member_text import format_history_entry
from gossip.common.usage.selector import (
    Selector,
    has_wildcard,
    parse_selector,
    read_ip,
    select_named,
    unite_subsets,
)
from gossip.common.util.slices import in_slices
from gossip.core.text import format_count, normalize_text, printable
from gossip.core.views.models import HistoryEntry, MemberView
from gossip.server.commands import as_text
from gossip.server.commands.narrowing import Listing, may_select_more, narrow_members, select_for_listing

_ABBREVIATION_MIN: Final = 3
_ANY_CHECK: Final = ("unhealthy", "failing")
_NUMBER: Final = re.compile("[0-9]+")
_NARROWED_NOTE: Final = "roll may select more hosts with these words; check with roll --dry-run"
_PARTIAL_MATCH_HINT: Final = "add '*' to list the hosts that match the other words"


def list_members(
    members: Sequence[MemberView],
    words: Sequence[str],
    tags: Sequence[str] = (),
    checks: Iterable[str] = (),
    *,
    are_named: bool = False,
) -> Listing[MemberView]:
    """Return the members that `words` and `--tag` values select; see `narrowing`. Raise SelectorError.

    `checks` names this node's health checks. Those of other hosts are known only while they fail.
    `are_named` says that `--name` has already selected the `members`.
    """
    selector = parse_selector(words, tags)
    unite = partial(_unite_members, members, selector, checks, are_named=are_named)
    narrow = partial(_narrow_members, members, selector, [*tags, *words], unite)
    return select_for_listing(selector, members, narrow=narrow, unite=unite)


def describe_empty_list(searched: int, words: Sequence[str]) -> str:
    """Say what a selection without result has covered, for a user who has guessed a word such as `failed`."""
    note = f"searched {format_count(searched, 'host', 'hosts')} that this node knows"
    if any("|" in word for word in words):
        return f"{note}; write alternatives as separate words, as in role=web role=db"
    others = [word for word in words if word.isalpha() and word not in STATE_WORDS]
    if others:
        unknown = printable(" and ".join(others), 160)
        return f"{note}, taking {unknown} for a name or check, not for a health word"
    if "misbehaving" in words:  # `status` says this of current members too, but the selection is released
        return f"{note}; for misbehaving members that are not blacklisted yet, type members distrusted"
    return note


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
    members: Sequence[MemberView],
    selector: Selector,
    words: Sequence[str],
    unite: Callable[[], Listing[MemberView]],
) -> Listing[MemberView]:
    states = _find_states(members, selector.names) if selector.names[1:] else []
    # Several states are alternatives. A single one narrows like any word, without a search of all names.
    alternatives = [word for word in states if states[1:] and not _narrow_by_name(members, word)]
    narrowed = list(members)
    names = []  # without the words about health
    health_filters = 0
    warning = ""
    for word in dict.fromkeys(map(normalize_text, words)):
        if word in alternatives:
            if word == alternatives[0]:
                narrowed = _select_by_health(narrowed, alternatives)
                health_filters += 1
            continue
        found = _narrow_by_name(narrowed, word)
        if found and word in selector.names:
            names.append(word)
        if found and word in STATE_WORDS and found != _select_by_health(narrowed, [word]):
            warning = f"{word} matches a host's name, so it does not select by health"
        if not found:
            if word not in states and _asks_for_healthy(selector):
                return Listing([])
            found = _narrow_by_health(narrowed, word, members)
            health_filters += 1
        narrowed = found
    if narrowed and health_filters > 1:
        # After `http disk`, only the hosts that fail both checks are left. They must not hide the others.
        united = unite()
        rows = unite_subsets(members, [narrowed, united.rows])
        return Listing(list(rows), warning=warning or united.warning)
    is_ambiguous = len(narrowed) < len(members) and may_select_more(Selector(tuple(names), selector.tags))
    return Listing(narrowed, hint=_NARROWED_NOTE if is_ambiguous else "", warning=warning)


def _narrow_by_name(members: Sequence[MemberView], word: str) -> list[MemberView]:
    """Apply `narrow_members`, but do not find the word for a state in the middle of another word."""
    if word in STATE_WORDS:
        members = [view for view in in_slices(members) if is_short_for_name(word, view.name)]
    return narrow_members(members, word)


def _narrow_by_health(
    narrowed: Sequence[MemberView], word: str, everyone: Sequence[MemberView]
) -> list[MemberView]:
    """Apply a word that names none of the `narrowed` hosts.

    `members web db` means two groups of hosts, also while a web host fails a check named db. So
    such a word narrows only if it begins the health column.
    """
    found = _select_by_health(narrowed, [word])
    if word in STATE_WORDS or len(narrowed) == len(everyone):
        return found
    by_column = [view for view in in_slices(found) if _begins_health_column(view, (word,))]
    if len(by_column) < len(found) and narrow_members(everyone, word):
        return by_column
    return found


def _asks_for_healthy(selector: Selector) -> bool:
    """Return whether `healthy` stands beside other words, which then do not mean failing checks.

    Until a redis host has joined, an advisory check named redis fails on hosts that count as healthy. A
    script that waits with `members redis healthy` must not get those.
    """
    return len(selector.names) > 1 and not HEALTHY_WORDS.isdisjoint(selector.names)


def _unite_members(
    members: Sequence[MemberView], selector: Selector, own_checks: Iterable[str], *, are_named: bool
) -> Listing[MemberView]:
    """Return the named hosts that have any of the given states or failing checks."""
    if not may_select_more(selector):
        return Listing([])
    asks_for_healthy = _asks_for_healthy(selector)
    selector, conditions = _split_conditions(members, selector)
    found = selector.select(members, allow_parts=True)
    if conditions:
        found = _select_by_health(found, conditions)
    states = _find_states(members, conditions)
    others = [word for word in conditions if word not in states]
    if not found or (others and asks_for_healthy and not selector.names):
        return Listing([])
    checks = {*own_checks, *find_failing_checks(members)}
    unknown = [word for word in others if word not in checks and not _select_by_health(members, [word])]
    with_unknown = selector._replace(names=(*selector.names, *unknown))
    warning = with_unknown.describe_idle_words(members, allow_parts=True)
    if not (selector.names or are_named) and _asks_about_unknown_host(conditions, states, unknown, checks):
        return Listing([], warning=f"{warning}; {_PARTIAL_MATCH_HINT}")
    if others:
        # `db healthy` asks for no failing check, and `db unhealthy` for no check other than db.
        wanted = states if asks_for_healthy else [word for word in conditions if word not in _ANY_CHECK]
        found = _select_by_health(found, wanted)
    return Listing(found, warning=warning)


def _asks_about_unknown_host(
    conditions: Sequence[str], states: Sequence[str], unknown: Sequence[str], checks: Set[str]
) -> bool:
    """Return whether an `unknown` word means a host that has not joined, rather than a check that passes.

    People name a host before its state, as in `cache dead`. In `dead disk` and `disk http dead`, they list
    kinds of trouble, and an empty result would hide the hosts that have the other kinds.
    """
    if not unknown or not states:
        return False
    if any("ok".startswith(state) for state in states):
        return True
    return conditions[0] in unknown and checks.isdisjoint(conditions)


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
    for alternatives in _group_conditions(texts, [text for text in texts if text in STATE_WORDS]):
        found = [each for each in found if any(_has_text(each, text) for text in alternatives)]
    return Listing(found, warning=selector.describe_idle_words(hosts, allow_parts=True) if found else "")


def _has_text(entry: HistoryEntry, text: str) -> bool:
    if text == "unhealthy" and entry.kind == "ill" and (entry.failing or entry.more_failing):
        return True  # the entry reads "is failing health check"
    if entry.kind == "misbehaving" and text in "was banned for sending false information":
        return True  # scripts may search for the former sentence
    return text == entry.kind or text in format_history_entry(entry)


def _split_conditions(hosts: Sequence[MemberView], selector: Selector) -> tuple[Selector, list[str]]:
    """Split off the words that narrow a list by health or text, instead of naming more hosts.

    `members web http` lists the web hosts whose check `http` fails. It must list nobody once they have
    recovered, so a word that names no host is a condition. The exceptions are a pattern, and a word such
    as `web-9`, which differs from a host's name or address only in its numbers.
    """

    def is_condition(word: str) -> bool:
        if has_wildcard(word) or select_named(hosts, word, allow_parts=word not in STATE_WORDS):
            return False
        if not _NUMBER.search(word):
            return True
        shape = _NUMBER.sub("0", word)
        known = (text for host in in_slices(hosts) for text in (host.name, host.address, read_ip(host)))
        return not any(text and _NUMBER.sub("0", text) == shape for text in known)

    conditions = list(filter(is_condition, dict.fromkeys(selector.names)))
    names = tuple(word for word in selector.names if word not in conditions)
    return selector._replace(names=names), conditions


def _group_conditions(conditions: Sequence[str], states: Sequence[str]) -> list[Sequence[str]]:
    """Return groups of alternatives: one with the `states`, and one for each other condition.

    Any other word may be a host that has not joined yet. As an alternative, it would have no effect, and
    `history db-1 dead` would list all deaths.
    """
    others: list[Sequence[str]] = [[word] for word in conditions if word not in states]
    return [*others, states] if states else others


def _find_states(members: Sequence[MemberView], words: Sequence[str]) -> list[str]:
    """Return the words for states and their abbreviations. `b` is one only while it selects somebody."""

    def is_abbreviation(word: str) -> bool:
        # `blacklist` may be the name of a mail server's check, which must narrow the list.
        if not any(state.startswith(word) for state in STATE_WORDS - {"blacklisted"}):
            return False
        return len(word) >= _ABBREVIATION_MIN or bool(_select_by_health(members, [word]))

    return [word for word in dict.fromkeys(words) if word in STATE_WORDS or is_abbreviation(word)]


def _select_by_health(members: Sequence[MemberView], words: Sequence[str]) -> list[MemberView]:
    """Return the members for which any word is a state or a failing check, or begins the health column."""
    wanted = frozenset(words)
    prefixes = tuple(wanted - STATE_WORDS)
    has_states = len(prefixes) < len(wanted)

    def matches(view: MemberView) -> bool:
        if (has_states or view.failing) and not wanted.isdisjoint(find_health_words(view)):
            return True
        return bool(prefixes) and _begins_health_column(view, prefixes)

    return list(filter(matches, in_slices(members)))


def _begins_health_column(view: MemberView, words: tuple[str, ...]) -> bool:
    """A healthy member matches only the start of `ok`, because `members health` looks for a failing check."""
    column = as_text.format_health(view)
    if column == as_text.HEALTHY:
        column = "ok"
    return column.startswith(words)
