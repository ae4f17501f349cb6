"""What the commands that list add to a `Selector`: parts of names, and words about health or history.

Names, patterns and tags select exactly what they select in `roll`. Any other word is a *condition*, which
narrows the list: `members web-1 web-2 dead`. Commands that act refuse such words, so a list is a preview.

The difficulty is a word that this node does not know. Checks are gossiped only while they fail, so `disk` may
be a check that passes on other hosts, a host that has not joined, or the user's guess at a health word. The
rules below choose by the harm of a wrong guess. The web UI repeats them in `selector.js`.
"""

import re
from collections.abc import Callable, Collection, Iterable, Sequence, Set
from typing import Final, get_args

from gossip.common.presentation.health_words import (
    HEALTHY_WORDS,
    STATE_WORDS,
    STATES,
    find_failing_checks,
    find_health_words,
    suggest_health_word,
)
from gossip.common.presentation.member_text import format_history_entry
from gossip.common.usage.selector import (
    Selector,
    compile_name_pattern,
    is_about_hosts,
    parse_selector,
    select_containing,
)
from gossip.common.util.slices import in_slices
from gossip.common.util.typos import did_you_mean, find_filter_typo, find_quote_typo
from gossip.core.text import normalize_text
from gossip.core.views.models import HistoryEntry, HistoryKind, MemberView
from gossip.core.wire.health_tags import OTHER_CHECKS
from gossip.server.api import NodeApi
from gossip.server.commands.as_text import escape_input
from gossip.server.commands.completion import Suggestion
from gossip.server.commands.registry import CommandError, UsageError

_ANY_CHECK: Final = ("unhealthy", "failing")
_TROUBLE: Final = frozenset({"dead", "absent", "failing", "flapping", "unreachable", "misbehaving"})
_LIST_PATTERN_OR_OPTION: Final = re.compile(r"[,|*?=!]|^-")


def list_members(
    node: NodeApi,
    everyone: Sequence[MemberView],
    eligible: Sequence[MemberView],
    words: Sequence[str],
    *,
    name: str,
    tags: Sequence[str],
    health: Sequence[str],
) -> tuple[list[MemberView], str]:
    """Return the `eligible` hosts that are selected, and any warning. Raise CommandError or SelectorError.

    The words are read against `everyone`, or `--alive db-1` would find db-10 while db-1 is dead.
    """
    checks = _list_known_checks(node, everyone) if words or health else set()
    selector, conditions = _parse_member_selection(everyone, words, tags, checks)
    candidates = selector.select(everyone, allow_parts=True)
    if name:
        matches = compile_name_pattern(normalize_text(name))
        candidates = [view for view in in_slices(candidates) if matches(view.name or "")]
    typos = (find_filter_typo(each, "--tag ") for each in tags)
    if not candidates and (typo := next(filter(None, [find_quote_typo(name), *typos]), "")):
        wanted = " and ".join(map(escape_input, filter(None, [name, *tags])))
        raise UsageError(f"no member has {wanted}: {typo}")
    eligible_ids = {*map(id, eligible)}
    candidates = [view for view in candidates if id(view) in eligible_ids]
    found = _filter_by_health(_filter_by_health(candidates, conditions), health)
    if not HEALTHY_WORDS.isdisjoint([*conditions, *health]) and not found:
        return [], ""  # a script is waiting for a host, and takes an empty list for bad news
    # A bare word may also be a group of hosts that is empty now, so it counts only if it resembles a state.
    guesses = [word for word in conditions if suggest_health_word(word, ())]
    warnings = _review_health_words([*guesses, *health], checks, candidates, is_empty=not found)
    for word in STATE_WORDS.intersection(selector.names):
        warnings.append(f"{word} is a host's name, so it does not select by health; use --health {word}")
    if found or conditions:
        idle = selector
        if found or _filter_by_health(candidates, [*_TROUBLE]):
            unknown = [word for word in conditions if word not in STATE_WORDS | checks]
            idle = selector._replace(names=(*selector.names, *unknown))
        warnings.append(idle.describe_idle_words(everyone, allow_parts=True))
    if not found and _find_conditions(everyone, selector):  # `disk dead` took a check for a host
        hidden = _filter_by_health(selector._replace(names=()).select(eligible), conditions)
        if hidden:
            warnings.append("the list omits other hosts that match the remaining words; add '*' to list them")
    return found, "; ".join(filter(None, warnings))


def select_members(
    hosts: Sequence[MemberView], words: Sequence[str], format_row: Callable[[MemberView], str]
) -> list[MemberView]:
    """Return the hosts that `list_members` would, for a live view. Raise SelectorError.

    If unknown words select nobody, search the text from `format_row` instead, so that a tag's value finds its
    hosts. A state is never searched for: the tag `queue=dead` does not make a host dead.
    """
    selector, conditions = _parse_member_selection(hosts, words)
    found = _filter_by_health(selector.select(hosts, allow_parts=True), conditions)
    others = _find_conditions(hosts, parse_selector(words))
    if found or STATE_WORDS.issuperset(others) or not HEALTHY_WORDS.isdisjoint(others):
        return found
    for word in map(normalize_text, words):
        if word in STATE_WORDS:
            hosts = _filter_by_health(hosts, [word])
        else:
            hosts = [view for view in in_slices(hosts) if word in format_row(view)]
    return [*hosts]


def select_to_read(hosts: Sequence[MemberView], words: Sequence[str]) -> list[MemberView]:
    """Return the hosts that the values of `--on` select. An unknown word is a name. Raise SelectorError.

    Hosts that have left for good, such as yesterday's workers, count only if the words select nobody else.
    """
    selector, conditions = _parse_member_selection(hosts, words)
    unknown = {*conditions} - STATE_WORDS - find_failing_checks(hosts)
    named = selector._replace(names=(*selector.names, *unknown)).select(hosts, allow_parts=True)
    found = _filter_by_health(named, [*{*conditions} - unknown])
    return [view for view in found if view.status != "left" or view.expected_back] or found


def _parse_member_selection(
    hosts: Sequence[MemberView], words: Sequence[str], tags: Sequence[str] = (), checks: Collection[str] = ()
) -> tuple[Selector, list[str]]:
    """Split `words` and `--tag` values into a selector, and conditions of which a host must meet one."""
    selector = parse_selector(words, tags).prepare_for_acting(hosts)
    conditions = _find_conditions(hosts, selector)
    states = [word for word in conditions if word in STATE_WORDS]
    if not HEALTHY_WORDS.isdisjoint(states):
        # A script that waits with `members redis healthy` must get nobody until a redis host has joined,
        # not even the hosts whose advisory check `redis` fails.
        conditions = states
    elif states and _begins_with_host(selector.names[0], conditions, {*checks, *find_failing_checks(hosts)}):
        conditions = conditions[1:]
    names = tuple(word for word in selector.names if word not in conditions)
    if not STATE_WORDS.issuperset(conditions):  # `failing disk` says which check must fail
        conditions = [word for word in conditions if word not in _ANY_CHECK]
    return selector._replace(names=names), conditions


def _begins_with_host(first: str, conditions: Sequence[str], checks: Set[str]) -> bool:
    """Return whether an unknown first word, beside a state, is a host that has not joined.

    People name a host before its state, so `cache dead` must not list the other dead hosts. But in `failed
    left` or `disk http dead`, they list kinds of trouble, and no kind must hide the others.
    """
    is_unknown = first in conditions and first not in STATE_WORDS
    return is_unknown and checks.isdisjoint(conditions) and not suggest_health_word(first, checks)


def _find_conditions(hosts: Sequence[MemberView], selector: Selector) -> list[str]:
    """Return the words that are not about hosts. A health word is no part of a name, as `ok` of broker-1."""
    return [
        word
        for word in dict.fromkeys(selector.names)
        if not is_about_hosts(hosts, word) and (word in STATE_WORDS or not select_containing(hosts, word))
    ]


def _filter_by_health(hosts: Sequence[MemberView], words: Sequence[str]) -> list[MemberView]:
    """Return the hosts for which any word is a state or a failing check, or all hosts if there is no word.

    A host whose record has no room to name all its failing checks may be failing any check.
    """
    wanted = {*words}
    if not wanted <= STATE_WORDS:
        wanted.add(OTHER_CHECKS)
    return [view for view in in_slices(hosts) if not wanted or wanted & find_health_words(view)]


def _review_health_words(
    words: Iterable[str], checks: Collection[str], candidates: Sequence[MemberView], *, is_empty: bool
) -> list[str]:
    """Return a warning for each word that is no state or known check.

    Raise CommandError if the word resembles a state, and the list `is_empty` although the word may mean one
    of `candidates`. A monitor that asks for `offline` hosts must not hear of none while a host is dead.
    """
    warnings = []
    for word in sorted({*words} - STATE_WORDS - {*checks}):
        problem = f"{escape_input(word)} is no health word, and no check that this node knows"
        if _LIST_PATTERN_OR_OPTION.search(word):
            raise UsageError(f"{problem}; give one exact word at a time, as in --health dead --health left")
        suggestion = suggest_health_word(word, checks)
        advice = did_you_mean(escape_input(suggestion), "try dead or failing, or ask a node with that check")
        if is_empty and suggestion in STATE_WORDS and _filter_by_health(candidates, [*_TROUBLE, suggestion]):
            raise CommandError(f"{problem}, so the list could omit a host that you mean; {advice}")
        warnings.append(f"{problem}; {advice}")
    return warnings


def _list_known_checks(node: NodeApi, hosts: Iterable[MemberView]) -> set[str]:
    """Return the names of this node's checks, and of those that fail on `hosts` or did in the last day."""
    recent = (name for entry in node.history for name in entry.failing)
    return {*node.config.current.checks, *find_failing_checks(hosts), *recent}


def complete_health(node: NodeApi, before: Sequence[str]) -> list[Suggestion]:
    """Suggest the states, then the known checks."""
    states = [Suggestion(word, meaning) for word, meaning in STATES.items()]
    checks = sorted(filter(str.isprintable, _list_known_checks(node, node.members()) - STATE_WORDS))
    return [*states, *(Suggestion(name, "hosts that fail this check") for name in checks)]


def suggest_health_option(value: str) -> str:
    """Return the advice for a health word that was given to `--state`, or "" for any other value."""
    word = value.lower()
    return f"to select by health, use members --health {word}" if word in STATE_WORDS else ""


def list_history(
    entries: Sequence[HistoryEntry], hosts: Sequence[MemberView], words: Sequence[str]
) -> tuple[list[HistoryEntry], str]:
    """Return the entries that `words` select, and any warning about the words. Raise SelectorError.

    A condition is searched for in the text. Only states are alternatives: any other word may be a host that
    has not joined yet, and `history db-1 dead` must not list all deaths.
    """
    selector = parse_selector(words).prepare_for_acting(hosts)
    known = {view.host_id: view for view in in_slices(hosts)}
    if not selector.tags:  # a retired host is only in the history, which does not have its tags
        for each in entries:
            known.setdefault(each.host_id, MemberView(str(each.member), name=each.name))
    hosts = [*known.values()]
    texts = _find_conditions(hosts, selector)
    selector = selector._replace(names=tuple(word for word in selector.names if word not in texts))
    selected = {view.host_id for view in selector.select(hosts, allow_parts=True)}
    found = [each for each in entries if each.host_id in selected]
    if states := STATE_WORDS.intersection(texts):
        found = [each for each in found if any(_has_text(each, state) for state in states)]
    for text in {*texts} - STATE_WORDS:
        found = [each for each in found if _has_text(each, text)]
    warnings = [selector.describe_idle_words(hosts, allow_parts=True)] if found or texts else []
    if not found:
        warnings += [_describe_unknown_text(entries, text) for text in texts]
    return found, "; ".join(filter(None, warnings))


def _describe_unknown_text(entries: Sequence[HistoryEntry], text: str) -> str:
    """Return a warning if `text` may be a wrong guess, as `down` is for `dead`. Otherwise return ""."""
    if text in STATE_WORDS or text in get_args(HistoryKind):
        return ""
    suggestion = suggest_health_word(text, ())
    if not suggestion and any(_has_text(each, text) for each in entries):
        return ""
    advice = did_you_mean(suggestion, "history without it lists all changes")
    return f"{escape_input(text)} is no member or health word, and no selected entry contains it; {advice}"


def _has_text(entry: HistoryEntry, text: str) -> bool:
    if text == "unhealthy" and entry.kind == "ill" and (entry.failing or entry.more_failing):
        return True  # the entry reads "is failing health check"
    if text == "banned":
        text = "blacklisted"
    return text == entry.kind or text in format_history_entry(entry)
